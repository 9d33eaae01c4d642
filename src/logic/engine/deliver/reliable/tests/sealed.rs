//! A sealed tenant whose members are region-a and region-b. The global broker between them is hostile.

use glocal_core::access::bundle::Sealing;
use glocal_core::limits::{RELIABLE_IDLE_MS, SEAL_OLD_KEY_MS};
use glocal_core::name::TenantId;
use glocal_wire::data::{DataFrame, DataHead, DataKind};
use glocal_wire::ext::ExtBuilder;
use glocal_wire::frame::{FrameLimits, Next, next_frame};
use glocal_wire::slice::{SliceEvent, SliceReader};

use super::home::PULL;
use super::*;
use crate::fixtures::node;
use crate::test_leaves::Leaves;
use crate::testing::{NODES, slice};

const CANARY: &[u8] = b"canary-5f1d";
const HEADERS: &[u8] = b"NATS/1.0\r\nSecret: canary-5f1d\r\n\r\n";

/// The keys of one test.
struct Keys {
    leaves: Leaves,
    tenant: TenantId,
    sealing: Sealing,
}

impl Keys {
    fn new(tenant: &str, members: &[usize]) -> Self {
        let leaves = Leaves::new(NODES.map(node));
        let tenant = TenantId::parse(tenant).unwrap();
        let sealing = leaves.seal(&tenant, |one| members.iter().any(|member| node(NODES[*member]) == *one));
        Self { leaves, tenant, sealing }
    }

    /// Seals tenantA at both ends of a line.
    fn on(line: &Line) -> Self {
        let keys = Self::new("tenantA", &[A, B]);
        keys.give_all(line);
        keys
    }

    fn rotate(&mut self) {
        self.sealing = self.leaves.seal(&self.tenant, |one| self.sealing.member(one).is_some());
    }

    fn give_all(&self, line: &Line) {
        line.nodes.iter().for_each(|node| self.give(node, line.now));
    }

    /// Installs the sealed section on one broker.
    fn give(&self, node: &Node, now: Time) {
        let tenants = node.shared.tenants();
        let mut section = (**node.tenant(self.tenant.as_str()).section()).clone();
        section.set_sealing(&self.sealing);
        tenants.renew([Arc::new(section)]).unwrap();
        let own = &node.shared.node;
        tenants.unlock(own, now, |tenant, sealing| self.leaves.unwrap(own, tenant, sealing));
    }
}

/// What the global broker would send to region-b in one lane: announcements, and then one message.
#[derive(Clone)]
struct Caught {
    class: Class,
    announced: Vec<Control>,
    frame: Vec<u8>,
}

/// The parts of a relayed frame that the tests forge.
struct Parts {
    seal: Option<Vec<u8>>,
    groups: Vec<String>,
    target_incarnation: Option<u64>,
    name: Vec<u8>,
    payload: Vec<u8>,
}

impl Caught {
    fn bytes(&self) -> Vec<u8> {
        self.announced.iter().flat_map(encode).chain(self.frame.iter().copied()).collect()
    }

    /// Returns a copy with other announcements.
    fn announcing(&self, change: impl FnMut(&mut Control)) -> Self {
        let mut forged = self.clone();
        forged.announced.iter_mut().for_each(change);
        assert_ne!(forged.announced, self.announced);
        forged
    }

    /// Returns a copy with another frame, which is well-formed.
    fn with(&self, change: impl FnOnce(&mut Parts)) -> Self {
        let frame = DataFrame::decode(&self.frame).unwrap();
        let fields = frame.ext.fields();
        let target = fields.targets.unwrap().iter().next().unwrap();
        let mut parts = Parts {
            seal: fields.seal.map(<[u8]>::to_vec),
            groups: target.groups.iter().map(str::to_owned).collect(),
            target_incarnation: fields.incarnations.and_then(|all| all.iter().next()),
            name: frame.name.to_vec(),
            payload: frame.payload.to_vec(),
        };
        change(&mut parts);

        let mut ext = ExtBuilder::new();
        ext.origin(fields.origin.unwrap()).sender(fields.sender.unwrap()).groups_only(fields.groups_only);
        fields.incarnation.map(|incarnation| ext.incarnation(incarnation));
        fields.reply_token.map(|token| ext.reply_token(token));
        fields.steps.map(|steps| ext.steps(steps.iter()));
        parts.target_incarnation.map(|incarnation| ext.incarnations([incarnation]));
        parts.seal.map(|seal| ext.seal(&seal));
        let mut targets = ext.targets();
        targets.target(target.handle);
        for group in &parts.groups {
            targets.group(group);
        }
        drop(targets);
        let mut out = BytesMut::new();
        let ext = ext.bytes().unwrap();
        frame.head().encode_into(&mut out, ext, &parts.name, frame.reply, frame.headers, &parts.payload).unwrap();
        Self { frame: out.to_vec(), ..self.clone() }
    }
}

impl Line {
    /// Returns a sealed line with a publisher in region-a and a subscriber to `x.>` in region-b.
    fn sealed() -> (Self, Keys, Client, Client) {
        let (line, alice, far) = Self::subscribed();
        let keys = Keys::on(&line);
        (line, keys, alice, far)
    }

    /// Publishes the canary in headers and payload, without transferring it.
    fn publish_canary(&mut self, client: &mut Client, class: Class, payload: &[u8]) {
        let mut frame = BytesMut::new();
        let head = DataHead::new(DataKind::Publish, Some(class));
        head.encode_into(&mut frame, &[], b"x.y", b"_INBOX.a", HEADERS, payload).unwrap();
        client.feed_at(&mut self.nodes[A], &frame, self.now).unwrap();
    }

    /// Lets the global broker keep the message that region-a has queued.
    fn catch(&mut self) -> Caught {
        self.forget_announcements();
        self.carry_one(A_TO_G);
        let relay = &self.nodes[G];
        let link = relay.link(1);
        let writer = &mut self.ways[G_TO_B].writer;
        let writes = link.inbox().with(|lanes| writer.fill(&link, lanes, &relay.shared, self.now, 1 << 24));
        self.forget_announcements();
        let mut written = writes.iter().flat_map(|write| write.parts.concat()).collect();
        let mut slices = SliceReader::new();
        let mut lane = Vec::new();
        while let Some(event) = slices.next_event(&mut written).unwrap() {
            if let SliceEvent::Data { bytes, .. } = event {
                lane.extend_from_slice(&bytes);
            }
        }

        let mut announced = Vec::new();
        let mut rest = &lane[..];
        loop {
            match next_frame(rest, &FrameLimits::open(1 << 20)).unwrap() {
                Next::Need(_) => panic!("no message"),
                Next::Control { kind, body, frame_bytes } => {
                    announced.push(Control::decode(kind, body, 1 << 16).unwrap().unwrap());
                    rest = &rest[frame_bytes..];
                }
                Next::Data { frame, frame_bytes } => {
                    return Caught { class: frame.class.unwrap(), announced, frame: rest[..frame_bytes].to_vec() };
                }
            }
        }
    }

    /// Makes the global broker open its lanes to region-b anew.
    fn forget_announcements(&mut self) {
        let relay = &self.nodes[G];
        relay.link(1).inbox().with(|lanes| lanes.clear(&relay.shared.tenants()));
        self.ways[G_TO_B].writer = LaneWriter::default();
        self.ways[G_TO_B].readers = self.readers(1, B);
    }

    fn caught(&mut self, client: &mut Client, class: Class) -> Caught {
        self.publish_canary(client, class, CANARY);
        self.catch()
    }

    /// Sends bytes to region-b on a new bridge, so that earlier frames have left nothing in the lane.
    fn send_bytes(&mut self, class: Class, bytes: &[u8]) {
        let target = &mut self.nodes[B];
        target.now = self.now;
        let mut reader = target.reader(1);
        let open = |number| (number == 0).then_some((class, "tenantA"));
        let slices = bytes.chunks(8_000).enumerate().flat_map(|(number, part)| slice(1, open(number), part));
        // A frame that cannot be parsed ends the bridge.
        let _ = arrive(target, &mut reader, &slices.collect::<Vec<_>>());
    }

    fn send(&mut self, caught: &Caught) {
        self.send_bytes(caught.class, &caught.bytes());
    }

    /// Replaces region-b by a broker that remembers nothing.
    fn restart(&mut self, keys: &Keys, incarnation: u64) {
        self.nodes[B] = Node::new(B);
        self.nodes[B].shared.set_incarnation(incarnation);
        self.nodes[B].up(1, 0);
        keys.give(&self.nodes[B], self.now);
    }

    /// Sends a frame to region-b, which must drop it for this reason.
    #[track_caller]
    fn refuses(&mut self, caught: &Caught, reason: DropReason) {
        let before = self.drops(B, caught.class, reason);
        self.send(caught);
        assert_eq!(self.drops(B, caught.class, reason), before + 1, "{:?}", caught.class);
    }
}

fn count(bytes: &[u8], part: &[u8]) -> usize {
    bytes.windows(part.len()).filter(|window| *window == part).count()
}

#[test]
fn the_relay_carries_every_class_and_size_and_sees_neither_headers_nor_payload() {
    let large = [CANARY, &[0; 40_000]].concat();
    for is_sealed in [false, true] {
        let (mut line, mut alice, mut far) = Line::subscribed();
        let _keys = is_sealed.then(|| Keys::on(&line));
        for (class, payload) in Class::ALL.into_iter().flat_map(|class| [(class, CANARY), (class, &large[..])]) {
            // Later messages of a name could use prepared copies.
            for _ in 0..3 {
                line.publish_canary(&mut alice, class, payload);
                let caught = line.catch();
                assert_eq!(count(&caught.frame, CANARY), if is_sealed { 0 } else { 2 });
                line.send(&caught);
                line.carry();
                assert!(far.read_bytes().ends_with(&[HEADERS, payload].concat()), "{class:?}");
            }
        }
        assert!(line.is_idle());
    }
}

#[test]
fn a_member_in_the_middle_opens_its_copy_and_passes_the_sealed_one_on() {
    let (mut line, mut alice, mut far) = Line::subscribed();
    Keys::new("tenantA", &[G, A, B]).give_all(&line);
    let mut near = line.client(G, "near");
    line.say(G, &mut near, subscribe(1, "x.>"));
    for payload in [CANARY, &[CANARY, &[0; 40_000]].concat()] {
        line.publish_canary(&mut alice, Class::Live, payload);
        let caught = line.catch();
        assert_eq!(count(&caught.frame, CANARY), 0);
        line.send(&caught);
        assert_eq!([&mut near, &mut far].map(|client| count(&client.read_bytes(), CANARY)), [2, 2]);
    }
}

// tier: complete
#[test]
fn no_changed_bit_changes_what_is_delivered() {
    for class in [Class::Live, Class::Ctrl] {
        let (mut line, _keys, mut alice, mut far) = Line::sealed();
        line.say(B, &mut far, subscribe(2, ">"));
        let caught = line.caught(&mut alice, class);
        line.send(&caught);
        line.carry();
        let right = far.read_bytes();
        assert_eq!(count(&right, CANARY), 2);

        // The classes differ in a few fields only, so the second one skips bits.
        for bit in (0..8 * caught.bytes().len()).step_by(if class == Class::Live { 1 } else { 7 }) {
            let caught = line.caught(&mut alice, class);
            let mut changed = caught.bytes();
            changed[bit / 8] ^= 1 << (bit % 8);
            line.send_bytes(class, &changed);
            line.send(&caught);
            line.carry();
            if !line.is_idle() {
                line.pass(RELIABLE_BACKOFF_MS_MAX);
            }
            assert_eq!(far.read_bytes(), right, "{class:?}, bit {bit}: the true message, once");
        }
        assert!(line.drops(B, class, DropReason::BadSeal) > 100);
    }
}

#[test]
fn a_stripped_seal_and_a_swapped_sender_are_refused() {
    for class in Class::ALL {
        let (mut line, _keys, mut alice, mut far) = Line::sealed();
        let mut worker = line.client(B, "worker");
        let caught = line.caught(&mut alice, class);
        line.say(B, &mut worker, in_group(1, "x.>", "w"));

        line.refuses(&caught.with(|parts| parts.seal = None), DropReason::Unsealed);
        line.refuses(&caught.with(|parts| parts.groups.push("w".into())), DropReason::BadSeal);
        line.refuses(&caught.with(|parts| parts.name = b"x.z".to_vec()), DropReason::BadSeal);
        let as_bob = caught.announcing(|control| {
            if let Control::AnnounceSender(sender) = control {
                sender.agent = Some("bob".into());
            }
        });
        line.refuses(&as_bob, DropReason::BadSeal);
        let from_relay = caught.announcing(|control| {
            if let Control::AnnounceBroker(broker) = control
                && broker.node == NODES[A]
            {
                broker.node = NODES[G].into();
            }
        });
        line.refuses(&from_relay, DropReason::BadSeal);
        assert!(far.read().is_empty() && worker.read().is_empty());

        // None of this has used the message up.
        line.send(&caught.with(|_| ()));
        assert_eq!(messages(&far.read()).len(), 1);
    }
}

#[test]
fn the_home_serves_members_and_takes_no_request_from_the_relay() {
    let (mut line, mut port) = Line::homed();
    let _keys = Keys::on(&line);
    let (mut alice, address) = line.puller(A);
    line.deliver(&mut port, &address, CANARY);
    line.carry();
    assert_eq!(messages(&alice.read()), ["_INBOX.a=canary-5f1d"]);

    alice.publish(&mut line.nodes[A], "$JS.API.STREAM.INFO.S", b"{}");
    let caught = line.catch();
    let delete = |parts: &mut Parts| parts.name = b"$JS.API.STREAM.DELETE.S".to_vec();
    line.refuses(&caught.with(delete), DropReason::BadSeal);
    let clear = caught.with(delete).with(|parts| (parts.seal, parts.payload) = (None, b"{}".to_vec()));
    line.refuses(&clear, DropReason::Unsealed);
    assert!(line.requests().is_empty());
    line.send(&caught);
    line.refuses(&caught, DropReason::Replayed);
    assert_eq!(line.requests().len(), 1);

    // A relay that treats the tenant as clear, and seals nothing, gets no further with its own clients.
    let mut section = (**line.nodes[G].tenant("tenantA").section()).clone();
    section.extensions.clear();
    line.nodes[G].shared.tenants().renew([Arc::new(section)]).unwrap();
    let mut eve = line.client(G, "eve");
    line.is_unanswered(G, &mut eve, PULL);
    assert!(line.requests().is_empty());
    assert_eq!(line.drops(B, Class::Ctrl, DropReason::Unsealed), 2);
}

#[test]
fn a_replay_is_not_delivered_before_or_after_a_restart() {
    for class in Class::ALL {
        let (mut line, keys, mut alice, mut far) = Line::sealed();
        let caught = line.caught(&mut alice, class);
        line.send(&caught);
        line.refuses(&caught, DropReason::Replayed);
        assert_eq!(messages(&far.read()).len(), 1);

        // A broker that could start in its old incarnation would take the frame. This shows that nothing else refuses
        // it.
        for (incarnation, copies) in [(7, 1), (8, 0)] {
            line.restart(&keys, incarnation);
            let mut far = line.client(B, "far");
            far.say(&mut line.nodes[B], subscribe(1, "x.>"));
            line.send(&caught);
            assert_eq!(messages(&far.read()).len(), copies, "{class:?}");
        }
        if class.is_reliable() {
            line.restart(&keys, 8);
            line.refuses(&caught.with(|parts| parts.target_incarnation = Some(8)), DropReason::BadSeal);
        }
    }
}

#[test]
fn a_retransmission_that_the_relay_holds_back_stays_a_repeat() {
    let (mut line, _keys, mut alice, mut far) = Line::sealed();
    let first = line.caught(&mut alice, Class::Ctrl);
    line.routed((G, 7), Overflowed { class: Class::Ctrl.code(), incarnation: 7, seq: 1 }.into());
    line.now = line.now.plus_millis(RELIABLE_BACKOFF_MS_MAX);
    let mut batch = Batch::default();
    tick(&line.nodes[A].shared, line.now, &mut batch);
    flush(&mut batch, &line.nodes[A].shared, line.now);
    let second = line.catch();
    assert_ne!(first.frame, second.frame, "it has a seal of its own");

    line.send(&first);
    line.carry();
    line.pass(RELIABLE_IDLE_MS);
    line.pass(RELIABLE_IDLE_MS);
    line.refuses(&second, DropReason::Repeat);
    assert_eq!(messages(&far.read()).len(), 1);
}

#[test]
fn the_old_key_opens_for_a_short_time_and_a_late_bundle_loses_no_ctrl_message() {
    let (mut line, mut keys, mut alice, mut far) = Line::sealed();
    let [early, late] = [Class::Live; 2].map(|class| line.caught(&mut alice, class));
    keys.rotate();
    keys.give_all(&line);
    line.pass(SEAL_OLD_KEY_MS - 1);
    line.send(&early);
    line.pass(1);
    line.refuses(&late, DropReason::NoKey);
    assert_eq!(messages(&far.read()).len(), 1);

    keys.rotate();
    keys.give(&line.nodes[A], line.now);
    line.publish(&mut alice, Class::Ctrl, 1, b"new");
    line.carry();
    assert_eq!(line.drops(B, Class::Ctrl, DropReason::NoKey), 1);
    keys.give_all(&line);
    line.pass(RELIABLE_BACKOFF_MS_MAX);
    assert_eq!(messages(&far.read()), ["x.y=new"]);
    assert_eq!(acks(&alice.read()), [(1, 1)]);
}

#[test]
fn the_relay_serves_no_client_of_the_tenant_and_gets_no_copy() {
    let (mut line, mut alice, _far) = Line::subscribed();
    // This subscription stands for interest that the relay invents.
    let mut spy = line.client(G, "spy");
    line.say(G, &mut spy, subscribe(1, "x.>"));
    let _keys = Keys::on(&line);
    let mut root = line.nodes[G].client("cresco-system", "root");
    assert!(denied(&line.say(G, &mut root, subscribe(1, "T.*.>"))).is_empty());
    for class in Class::ALL {
        line.publish(&mut alice, class, 1, CANARY);
        line.carry();
        assert_eq!(line.drops(A, class, DropReason::SealedElsewhere), 1);
    }
    assert!(messages(&spy.read()).is_empty() && messages(&root.read()).is_empty());
    line.pass(RELIABLE_TICK_MS);
    assert!(line.is_idle());

    let code = |got: Vec<Got>| denied(&got).remove(0).2;
    assert_eq!(code(line.say(G, &mut spy, subscribe(2, "y"))), "sealed-elsewhere");
    assert_eq!(code(spy.publish(&mut line.nodes[G], "x.y", b"")), "sealed-elsewhere");
    assert_eq!(code(line.say(G, &mut root, subscribe(2, "T.tenantA.>"))), "sealed-elsewhere");
    assert_eq!(code(root.publish(&mut line.nodes[G], "T.tenantA.live.x.y", b"")), "sealed-elsewhere");
}

#[test]
fn a_member_without_a_copy_of_the_key_sends_nothing_in_clear() {
    let (mut line, mut alice, mut far) = Line::subscribed();
    let mut keys = Keys::new("tenantA", &[A, B]);
    keys.sealing.members[0].copy = None;
    keys.give_all(&line);
    assert_eq!(denied(&line.publish(&mut alice, Class::Ctrl, 1, CANARY)), [(1, 1, "no-key".to_owned())]);
    assert!(!line.carry_one(A_TO_G) && far.read().is_empty());
}

#[test]
fn granted_messages_are_sealed_too() {
    let mut line = Line::new();
    Keys::new("private", &[A, B]).give_all(&line);
    let mut reader = line.nodes[B].client("private", "reader");
    line.say(B, &mut reader, subscribe(1, "intake.>"));
    let mut guest = line.nodes[A].client("tenantB", "writer");
    for _ in 0..2 {
        guest.publish(&mut line.nodes[A], "T.private.ctrl.intake.x", CANARY);
        line.carry();
    }
    assert_eq!(count(&reader.read_bytes(), CANARY), 2);
    guest.publish(&mut line.nodes[A], "T.private.ctrl.intake.x", CANARY);
    assert_eq!(count(&line.catch().frame, CANARY), 0);
}
