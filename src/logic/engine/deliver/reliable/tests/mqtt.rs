//! MQTT sessions with a home in region-b, with a site in region-a, and with the same client id at other brokers.

use bytes::Bytes;
use glocal_core::limits::LINK_COST_MICROS;
use glocal_core::mqtt::stored::Enqueued;

use super::*;
use crate::limits::{MQTT_COMMIT_MS_MAX, MQTT_TAKEOVER_MS_MAX, MQTT_WILL_POLL_MS};
use crate::session::home_port::{Port, Response};
use crate::session::mqtt::testing::{Device, Hello, V3, V5};
use crate::shared::home_queues::Request;

mod expiry;
mod jobs;
mod once;
mod repeats;
mod stored;
mod subscribers;
mod wills;

const NONE: [&str; 0] = [];
const STORED: &str = r#"{"stream":"S","seq":1}"#;
const FULL: &str = r#"{"error":{"code":503,"err_code":10077,"description":"full"},"stream":"S","seq":0}"#;

impl Line {
    fn device(&mut self, at: usize, hello: Hello<'_>, filters: &[(&str, u8)]) -> Device {
        let device = Device::with(&mut self.nodes[at], hello, filters);
        self.carry();
        device
    }

    /// Returns the packets for a device of region-a, after all brokers have done their work.
    fn got(&mut self, device: &mut Device) -> Vec<String> {
        self.carry();
        self.nodes[A].now = self.now;
        device.read(&mut self.nodes[A])
    }

    /// Returns the one request that the store at a broker has got.
    fn request_at(&mut self, at: usize) -> Request {
        self.carry();
        let [request] = self.requests_at(at).try_into().unwrap();
        request
    }

    fn confirm_queued(&self, at: usize, request: &Request) {
        self.nodes[at].shared.notify_publisher(request.reply.as_ref().unwrap(), Enqueued::default());
    }

    fn answer(&mut self, at: usize, port: &mut Port, request: Request, payload: impl Into<Bytes>) {
        let (to, headers, payload) = (request.reply.unwrap(), Bytes::new(), payload.into());
        let answer = Response { to, shown: None, reply: String::new(), headers, payload, is_delivery: false };
        let mut batch = Batch::default();
        port.send(&self.nodes[at].shared, answer, self.now, &mut batch);
        flush(&mut batch, &self.nodes[at].shared, self.now);
    }
}

#[test]
fn a_stored_publish_is_acknowledged_after_its_commit_in_order_and_never_after_a_refusal() {
    let (mut line, mut home) = Line::homed();
    let mut device = line.device(A, V5, &[]);
    let mut far = line.client(B, "far");
    line.say(B, &mut far, subscribe(1, ">"));
    assert_eq!(device.publish(&mut line.nodes[A], "other=0", 1, 1), NONE, "the other broker does not have it yet");
    assert_eq!(line.got(&mut device), ["PUBACK #1"]);

    device.publish_with(&mut line.nodes[A], "x/y=1", 1, 2, b"\x08\0\x01r");
    device.publish(&mut line.nodes[A], "other=2", 1, 3);
    let request = line.request_at(B);
    assert_eq!(line.got(&mut device), NONE, "the home has it, but has not committed it");
    assert!(matches!(&far.read()[1], Got::Message { reply, .. } if reply == "r"), "subscribers get the response topic");
    line.answer(B, &mut home, request, STORED);
    assert_eq!(line.got(&mut device), ["PUBACK #2", "PUBACK #3"]);

    for (answer, wanted) in [(FULL, "PUBREC #4 97"), ("{}", "PUBREC #4 80"), ("", "PUBREC #4")] {
        device.publish(&mut line.nodes[A], "x/y=3", 2, 4);
        let request = line.request_at(B);
        line.answer(B, &mut home, request, answer);
        assert_eq!(line.got(&mut device), [wanted]);
    }
    device.publish(&mut line.nodes[A], "x/y=unanswered", 1, 5);
    line.request_at(B);
    line.pass(MQTT_COMMIT_MS_MAX);
    assert_eq!(line.got(&mut device), ["PUBACK #5 80"]);

    let mut old = line.device(A, V3, &[]);
    old.publish(&mut line.nodes[A], "x/y=4", 1, 1);
    let request = line.request_at(B);
    line.answer(B, &mut home, request, FULL);
    assert_eq!((line.got(&mut old), old.session.is_over()), (vec![], true));

    // The stream is deleted while a message for it is on its way.
    line.store(B, &mut home, Some("z"));
    device.publish(&mut line.nodes[A], "x/y=5", 1, 6);
    assert_eq!(line.got(&mut device), ["PUBACK #6"]);
}

#[test]
fn in_a_cut_a_site_acknowledges_after_its_commit_and_the_homes_streams_refuse() {
    let (mut line, _home, mut site) = Line::with_site(Some("s.>"));
    let mut device = line.device(A, V5, &[("x/#", 0)]);
    let mut far = line.client(B, "far");
    line.say(B, &mut far, subscribe(1, "s.>"));
    line.cut_region_a();
    for _ in 0..2 {
        device.publish(&mut line.nodes[A], "s/a=1", 1, 1);
        assert_eq!(line.got(&mut device), NONE);
        let request = line.request_at(A);
        line.answer(A, &mut site, request, STORED);
        assert_eq!(line.got(&mut device), ["PUBACK #1"], "it does not wait for the subscriber behind the cut");
        line.follow_for(RELIABLE_GIVE_UP_MS);
    }
    assert_eq!(device.publish(&mut line.nodes[A], "x/y=2", 1, 2), ["PUBACK #2 80", "x/y=2"]);
    assert_eq!(device.publish(&mut line.nodes[A], "x/y=3", 0, 0), ["x/y=3"]);
}

#[test]
fn stored_publishes_do_not_wait_for_the_window_of_a_broker_that_is_cut_off() {
    let (mut line, _home, mut site) = Line::with_site(Some("s.>"));
    let mut far = line.client(B, "far");
    line.say(B, &mut far, subscribe(1, "s.>"));
    let mut devices = ["a", "b", "c", "d", "e", "f"].map(|id| line.device(A, Hello { id, ..V5 }, &[]));
    devices[0].publish(&mut line.nodes[A], "other=0", 0, 0);
    line.carry();
    line.cut_region_a();

    // The first four messages fill the window, and the others are kept beyond it.
    let large = format!("s/a={}", "x".repeat(RELIABLE_WINDOW_BYTES_FIRST / 4 - 2_000));
    for device in &mut devices {
        device.publish(&mut line.nodes[A], &large, 1, 1);
        let request = line.request_at(A);
        line.answer(A, &mut site, request, STORED);
    }
    assert_eq!(devices.each_mut().map(|device| line.got(device).len()), [1; 6]);

    line.follow_for(RELIABLE_GIVE_UP_MS);
    line.pass(0);
    line.pass(RELIABLE_GIVE_UP_MS);
    assert_eq!(line.drops(A, Class::Ctrl, DropReason::TargetGone), 6);
}

#[test]
fn stored_publishes_for_a_broker_that_is_cut_off_leave_most_memory_to_other_brokers() {
    let (mut line, _home, mut site) = Line::with_site(Some("s.>"));
    let mut far = line.client(B, "far");
    line.say(B, &mut far, subscribe(1, "s.>"));
    let mut publishers: Vec<_> = (0..80).map(|_| line.publisher("camera")).collect();
    let memory_bytes = 8 << 20;
    let bounds = glocal_core::quota::memory::MemoryLimits { node_bytes: 1 << 30, tenant_bytes: memory_bytes };
    line.nodes[A].shared.reliable.memory.set(bounds);
    line.cut_region_a();

    for publisher in &mut publishers {
        publisher.send(&mut line.nodes[A], &publish(Some(Class::Ctrl), None, "s.a", "_INBOX.a", &[0; 60_000]));
        let request = line.request_at(A);
        line.answer(A, &mut site, request, STORED);
    }
    line.follow_for(RELIABLE_GIVE_UP_MS);
    for publisher in &mut publishers {
        publisher.feed_at(&mut line.nodes[A], b"", line.now).unwrap();
        assert!(!publisher.effects.waits);
    }
    assert!(line.nodes[A].shared.reliable.kept_bytes() <= memory_bytes / 8);
    line.pass(0);
    line.pass(RELIABLE_GIVE_UP_MS);
    assert_eq!(line.drops(A, Class::Ctrl, DropReason::TargetGone), 80);
}

#[test]
fn a_subscriber_does_not_stand_in_for_a_store_that_cannot_read_its_streams() {
    let (mut line, _home, mut site) = Line::with_site(None);
    let mut device = line.device(A, V5, &[("s/#", 0)]);
    assert_eq!(device.publish(&mut line.nodes[A], "s/a=1", 1, 1), ["s/a=1"]);
    let request = line.request_at(A);
    line.answer(A, &mut site, request, r#"{"error":{"code":503,"err_code":10008,"description":"unavailable"}}"#);
    assert_eq!(line.got(&mut device), ["PUBACK #1 80"]);
}

#[test]
fn a_repeat_of_qos_2_on_a_new_connection_waits_for_the_first_commit() {
    let (mut line, mut home) = Line::homed();
    let hello = Hello { is_clean: false, ..V3 };
    let mut old = line.device(A, hello, &[]);
    old.publish(&mut line.nodes[A], "x/y=1", 2, 1);
    old.part(&mut line.nodes[A], crate::session::mqtt::DisconnectKind::Lost);
    let mut new = Device::open(&mut line.nodes[A], hello);
    assert_eq!(new.publish(&mut line.nodes[A], "x/y=1", 2, 1), ["CONNACK 01 00"]);
    let request = line.request_at(B);
    line.answer(B, &mut home, request, STORED);
    assert_eq!(line.got(&mut new), ["PUBREC #1"]);
}

#[test]
fn a_session_at_another_broker_ends_with_its_will_before_the_new_one_begins() {
    let mut line = Line::new();
    line.nodes.iter_mut().for_each(Node::end_startup);
    let hello = Hello { will: Some(("will", b"")), ..V5 };
    let mut watcher = line.device(A, Hello { agent: "bob", ..V5 }, &[("#", 0)]);
    let mut old = line.device(B, hello, &[]);
    let mut other = line.device(B, Hello { id: "other", ..hello }, &[]);
    let mut spy = line.client(B, "alice");
    line.say(B, &mut spy, subscribe(1, "inbox.>"));

    let mut new = Device::open(&mut line.nodes[A], hello);
    assert_eq!(line.got(&mut new), NONE);
    assert_eq!(old.read(&mut line.nodes[B]), ["DISCONNECT 8e"]);
    assert_eq!([line.got(&mut watcher), line.got(&mut new)].concat(), ["will=gone"]);
    line.pass(MQTT_WILL_POLL_MS);
    line.nodes[B].now = line.now;
    old.run(&mut line.nodes[B]);
    assert_eq!(line.got(&mut new), ["CONNACK 00 00"]);
    assert_eq!((other.read(&mut line.nodes[B]), spy.read()), (vec![], vec![]));

    // Another agent cannot end the session, and an older session that does not answer delays the client only for a
    // moment.
    let name =
        glocal_core::mqtt::session_name(&crate::fixtures::label("region-a"), &crate::fixtures::label("alice"), "v5");
    line.client(B, "mallory").publish(&mut line.nodes[B], &name, b"cv5");
    assert_eq!(line.got(&mut new), NONE);
    let mut late = Device::open(&mut line.nodes[A], Hello { id: "other", ..V5 });
    assert_eq!(line.got(&mut late), NONE);
    line.pass(MQTT_TAKEOVER_MS_MAX + LINK_COST_MICROS / 1000);
    assert_eq!(line.got(&mut late), ["CONNACK 00 00"]);
}

#[test]
fn a_stored_publish_is_not_refused_while_it_crosses_a_slow_path() {
    let (mut line, mut home) = Line::homed();
    let mut device = line.device(A, V5, &[]);
    device.publish(&mut line.nodes[A], "other=0", 0, 0);
    line.carry();
    device.publish(&mut line.nodes[A], "x/y=1", 1, 1);
    for _ in 0..MQTT_COMMIT_MS_MAX / 1000 + 5 {
        line.hold_for_a_second();
    }
    assert_eq!(line.got(&mut device), NONE);
    let request = line.request_at(B);
    line.answer(B, &mut home, request, STORED);
    assert_eq!(line.got(&mut device), ["PUBACK #1"]);
}

#[test]
fn a_broker_that_is_no_store_of_a_tenant_with_a_home_admits_none_of_its_clients() {
    let (mut line, _home) = Line::homed();
    for (hello, wanted) in [(V3, "CONNACK 00 03"), (V5, "CONNACK 00 88")] {
        let mut device = Device::open_without_stub(&mut line.nodes[A], hello);
        assert_eq!(line.got(&mut device), [wanted]);
    }
}
