//! Granted messages have lanes and acknowledgements of their own, on every edge of their path (attack 32).

use glocal_core::keys::TenantKey;

use super::*;

/// A subscriber of the tenant `private` in region-b, and two publishers in region-a.
struct Cast {
    line: Line,
    reader: Client,
    /// Agent of the tenant.
    own: Client,
    /// Agent of another tenant, with a grant.
    guest: Client,
}

impl Cast {
    fn new() -> Self {
        let mut line = Line::new();
        let mut reader = line.nodes[B].client("private", "reader");
        line.say(B, &mut reader, subscribe(1, "intake.>"));
        let [own, guest] = ["private", "tenantB"].map(|tenant| {
            let mut client = line.nodes[A].client(tenant, "writer");
            send(&mut line, &mut client, Class::Live, 1, "before", b"");
            line.carry();
            client
        });
        assert_eq!(reader.read().len(), 2);
        Self { line, reader, own, guest }
    }

    fn key(&self) -> TenantKey {
        self.line.nodes[A].tenant("private").key()
    }

    /// Returns the bytes in the lanes of one class from the global broker to region-b: own and granted messages.
    fn queued(&self, class: Class) -> [usize; 2] {
        let link = self.line.nodes[G].link(1);
        link.inbox().with(|lanes| self.key().both().map(|key| lanes.sched().lane_backlog(key, class)))
    }
}

/// Publishes `intake.<name>` of the tenant `private`.
fn send(line: &mut Line, client: &mut Client, class: Class, number: u64, name: &str, payload: &[u8]) {
    let name = format!("T.private.{}.intake.{name}", class.as_str());
    client.feed_at(&mut line.nodes[A], &publish(Some(class), Some(number), &name, "", payload), line.now).unwrap();
}

#[test]
fn own_and_granted_messages_arrive_once_and_in_order_over_bridges_that_break() {
    for class in [Class::Ctrl, Class::Bulk] {
        let mut cast = Cast::new();
        for number in 1..=60u64 {
            let Cast { line, own, guest, .. } = &mut cast;
            let payload = number.to_string();
            send(line, own, class, number, "own", payload.as_bytes());
            send(line, guest, class, number, "guest", payload.as_bytes());
            if number == 1 {
                assert!(line.carry_one(A_TO_G));
                let queued = cast.queued(class);
                assert!(queued.iter().all(|bytes| *bytes > 0), "each has a lane at the next hop: {queued:?}");
            } else if number % 7 == 0 {
                // The data in transit is lost.
                line.cut = true;
                line.carry();
                line.cut = false;
                line.reconnect(usize::from(number % 2 == 0), [7, 7]);
            } else if number % 3 == 0 {
                line.carry();
            }
        }
        let Cast { mut line, mut reader, mut own, mut guest } = cast;
        for _ in 0..8 {
            line.pass(RELIABLE_TIMEOUT_MS_FIRST);
        }
        let got = messages(&reader.read());
        for (name, client) in [("own", &mut own), ("guest", &mut guest)] {
            let expected: Vec<_> = (1..=60).map(|number| format!("intake.{name}={number}")).collect();
            let of_client: Vec<_> = got.iter().filter(|text| text.contains(name)).cloned().collect();
            assert_eq!(of_client, expected);
            let acked = acks(&client.read());
            assert!(acked.iter().map(|(number, _)| *number).eq(1..=60) && acked.iter().all(|(_, told)| *told == 1));
        }
        assert!(line.is_idle());
    }
}

/// Floods both edges with messages of an agent: of another tenant with a grant, or of the tenant itself. Then sends one
/// message of the tenant's agent. Returns the number of bytes that the last edge carries before this message.
fn bytes_before_own(class: Class, is_granted: bool) -> usize {
    let Cast { mut line, mut reader, mut own, mut guest } = Cast::new();
    let flooder = if is_granted { &mut guest } else { &mut own };
    for number in 1..=100 {
        send(&mut line, flooder, class, number, "flood", &[b'f'; 2_000]);
        if number == 50 {
            line.carry_one(A_TO_G);
        }
    }
    send(&mut line, &mut own, class, 101, "own", b"now");
    let mut carried = 0;
    while !messages(&reader.read()).contains(&"intake.own=now".to_owned()) {
        let moved = [A_TO_G, G_TO_B].map(|way| line.carry_bytes(way, 1));
        assert_ne!(moved, [0; 2], "it never arrives");
        carried += moved[1];
        line.carry_one(B_TO_G);
        line.carry_one(G_TO_A);
    }
    carried
}

#[test]
fn own_messages_pass_a_flood_of_granted_ones_in_every_class() {
    for class in Class::ALL {
        let after = bytes_before_own(class, true);
        assert!(after < 40_000, "{class}: after {after} bytes");
        // Without a lane of their own, granted messages would delay it like this flood of the same tenant.
        let after = bytes_before_own(class, false);
        assert!(after > 180_000, "{class}: after {after} bytes");
    }
}
