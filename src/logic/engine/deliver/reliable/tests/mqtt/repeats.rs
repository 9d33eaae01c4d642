//! Publishes that a client sends again, because it has got no answer.

use super::*;
use crate::session::mqtt::DisconnectKind;

/// Clients that repeat their messages: with a persistent session, with a clean one, and without a client id.
const CLIENTS: [Hello<'_>; 3] = [Hello { is_clean: false, ..V3 }, V3, Hello { id: "", ..V3 }];

impl Line {
    fn reopen(&mut self, hello: Hello<'_>) -> Device {
        let mut device = Device::open(&mut self.nodes[A], hello);
        assert_eq!(self.got(&mut device).len(), 1);
        device
    }

    /// Answers each message at the home, and returns their payloads. The home refuses the payload `bad`.
    fn store_all(&mut self, home: &mut Port, device: &mut Device) -> (Vec<Bytes>, Vec<String>) {
        self.carry();
        let mut payloads = Vec::new();
        let mut packets = Vec::new();
        for request in self.requests_at(B) {
            payloads.push(request.payload.clone());
            let answer = if request.payload == "bad" { FULL } else { STORED };
            self.answer(B, home, request, answer);
            packets.extend(self.got(device));
        }
        (payloads, packets)
    }
}

#[test]
fn the_messages_behind_a_refused_one_are_stored_and_delivered_once() {
    const SENT: [&str; 6] = ["x/y=bad", "x/y=2", "x/y=3", "x/y=4", "x/y=5", "other=6"];
    for (hello, qos) in CLIENTS.into_iter().flat_map(|hello| [(hello, 1), (hello, 2)]) {
        let (mut line, mut home) = Line::homed();
        let mut watcher = line.device(A, V5, &[("#", 0x20)]);
        let mut device = line.device(A, hello, &[]);
        for (id, message) in (1..).zip(SENT) {
            device.publish(&mut line.nodes[A], message, qos, id);
        }
        assert_eq!(line.store_all(&mut home, &mut device).0, ["bad", "2", "3", "4", "5"]);

        for is_last in [false, false, true] {
            assert!(device.end.is_some());
            device = line.reopen(hello);
            for (id, message) in (1..).zip(SENT) {
                assert_eq!(device.repeat(&mut line.nodes[A], message, qos, id), NONE);
            }
            let request = line.request_at(B);
            assert_eq!(request.payload, "bad");
            line.answer(B, &mut home, request, if is_last { STORED } else { FULL });
            let name = if qos == 1 { "PUBACK" } else { "PUBREC" };
            let answers: Vec<_> = (1..=6).filter(|_| is_last).map(|id| format!("{name} #{id}")).collect();
            assert_eq!(line.got(&mut device), answers);
        }
        assert_eq!(line.got(&mut watcher), SENT);
    }
}

#[test]
fn an_order_for_a_stream_behind_a_cut_reaches_its_machine_once() {
    for hello in CLIENTS {
        let (mut line, _home, _site) = Line::with_site(Some("s.>"));
        let mut machine = line.device(A, V5, &[("x/#", 2)]);
        let mut device = line.device(A, hello, &[]);
        line.cut_region_a();
        line.follow_for(RELIABLE_GIVE_UP_MS);
        device.publish(&mut line.nodes[A], "x/order=1", 2, 1);
        for _ in 0..3 {
            assert_eq!((line.got(&mut device), device.end.is_some()), (vec![], true));
            device = line.reopen(hello);
            device.repeat(&mut line.nodes[A], "x/order=1", 2, 1);
        }
        assert_eq!(line.got(&mut machine), ["x/order=1 q2 #1"]);
    }
}

#[test]
fn only_the_same_message_of_the_same_client_is_a_repeat() {
    let other_agent = Hello { agent: "bob", ..V3 };
    for (hello, message, is_duplicate) in
        [(V3, "x/y=other", true), (V3, "x/z=2", true), (V3, "x/y=2", false), (other_agent, "x/y=2", true)]
    {
        let (mut line, mut home) = Line::homed();
        let mut device = line.device(A, V3, &[]);
        device.publish(&mut line.nodes[A], "x/y=bad", 1, 1);
        device.publish(&mut line.nodes[A], "x/y=2", 1, 2);
        line.store_all(&mut home, &mut device);
        let mut device = line.reopen(hello);
        let send = if is_duplicate { Device::repeat } else { Device::publish };
        send(&mut device, &mut line.nodes[A], message, 1, 2);
        let (stored, answers) = line.store_all(&mut home, &mut device);
        assert_eq!((stored.len(), answers), (1, vec!["PUBACK #2".to_owned()]), "{message}");
    }
}

#[test]
fn a_repeat_of_qos_1_on_a_new_connection_gets_the_result_of_the_first_attempt() {
    let hello = Hello { is_clean: false, properties: b"\x11\0\0\0\x09", ..V5 };
    let (mut line, mut home) = Line::homed();
    let mut old = line.device(A, hello, &[]);
    old.publish(&mut line.nodes[A], "x/y=bad", 1, 1);
    old.publish(&mut line.nodes[A], "x/y=2", 1, 2);
    old.part(&mut line.nodes[A], DisconnectKind::Lost);
    let mut new = line.reopen(hello);
    new.repeat(&mut line.nodes[A], "x/y=bad", 1, 1);
    new.repeat(&mut line.nodes[A], "x/y=2", 1, 2);
    let (stored, answers) = line.store_all(&mut home, &mut new);
    assert_eq!((stored.len(), answers), (2, vec!["PUBACK #1 97".to_owned(), "PUBACK #2".to_owned()]));
}

#[test]
fn a_site_names_the_streams_of_the_home_for_which_its_devices_publish() {
    let (mut line, _home, mut site) = Line::with_site(Some("s.>"));
    let subjects =
        |line: &Line| Vec::from_iter(line.nodes[A].shared.far_topics.subjects(&line.nodes[A].tenant("tenantA")));
    let mut device = line.device(A, V5, &[]);
    for (message, qos) in [("s/a=1", 1), ("other=2", 1), ("x/y=3", 0)] {
        device.publish(&mut line.nodes[A], message, qos, 1);
    }
    assert_eq!(subjects(&line), NONE);
    device.publish(&mut line.nodes[A], "x/y=4", 1, 2);
    assert_eq!(subjects(&line), ["x.>"]);
    line.store(A, &mut site, Some("x.>"));
    assert_eq!(subjects(&line), NONE);
}
