//! The place of a will among the messages of its client, and its way into a session store.

use glocal_core::limits::LINK_COST_MICROS;
use glocal_core::mqtt::message::Message as QueuedMessage;
use glocal_core::mqtt::stored::{self as requests, Event, Interest, Opened, StoreState, StoredReceivers};

use super::stored::with_sessions;
use super::*;
use crate::limits::{MQTT_TAKEOVER_MS_MAX, MQTT_WILL_CONFIRM_MS_MAX, MQTT_WILL_WAIT_MS_MAX};
use crate::session::mqtt::DisconnectKind;

const PRESS: Hello<'_> = Hello { will: Some(("s/state", b"")), ..V3 };
const RETAINED: u8 = 0x20;

impl Line {
    /// Returns a line with a subscriber in region-b, and a device in region-a that has published before.
    fn watched(hello: Hello<'_>, qos: u8) -> (Self, Device, Device) {
        let mut line = Self::new();
        line.nodes.iter_mut().for_each(Node::end_startup);
        line.nodes[A].open_stub_store();
        let watcher = line.device(B, Hello { agent: "bob", ..V5 }, &[("s/#", qos)]);
        let mut press = line.device(A, hello, &[]);
        press.publish(&mut line.nodes[A], "before=", 0, 0);
        line.carry();
        (line, watcher, press)
    }

    /// Lets time pass in region-a, in which its edge sends nothing.
    fn stall(&mut self, millis: u64, devices: &mut [&mut Device]) {
        self.now = self.now.plus_millis(millis);
        self.nodes[A].now = self.now;
        for device in devices {
            device.run(&mut self.nodes[A]);
        }
    }

    /// Lets a slow edge send the frames of region-a.
    fn trickle(&mut self, devices: &mut [&mut Device]) {
        for _ in 0..80 {
            self.carry_bytes(A_TO_G, 1);
            (0..self.ways.len()).filter(|way| *way != A_TO_G).for_each(|way| _ = self.carry_one(way));
            self.stall(MQTT_WILL_POLL_MS, devices);
        }
    }

    /// Returns the first four bytes of the payloads that a device of region-b has got.
    fn seen(&mut self, watcher: &mut Device) -> Vec<String> {
        self.carry();
        watcher.read(&mut self.nodes[B]).iter().map(|packet| packet["s/state=".len()..][..4].to_owned()).collect()
    }

    /// Returns the requests about wills that the session store of region-a has got.
    fn wills(&self) -> Vec<requests::Request> {
        let all = self.requests_at(A).into_iter().filter_map(|request| request.mqtt.as_deref().cloned());
        all.filter(|request| matches!(request, requests::Request::Will { .. } | requests::Request::EndWill { .. }))
            .collect()
    }
}

#[test]
fn a_will_follows_the_messages_that_wait_in_another_lane() {
    for (qos, will_flags) in [(0, 0x08), (1, 0)] {
        let (mut line, mut watcher, mut press) = Line::watched(Hello { will_flags, ..PRESS }, 1);
        for id in 1..=5 {
            press.publish(&mut line.nodes[A], &format!("s/state=born{}", "x".repeat(30_000)), qos, id);
            if qos == 1 {
                break;
            }
        }
        press.part(&mut line.nodes[A], DisconnectKind::Lost);
        line.trickle(&mut [&mut press]);
        let seen = line.seen(&mut watcher);
        assert_eq!((seen.len(), seen.last().unwrap().as_str()), (if qos == 0 { 6 } else { 2 }, "gone"), "{seen:?}");
        assert!(press.session.is_over());
    }
}

#[test]
fn a_stalled_edge_delays_the_will_and_the_next_connection_only_for_a_while() {
    let (mut line, _watcher, mut press) = Line::watched(PRESS, 1);
    let mut near = line.device(A, Hello { agent: "carol", ..V5 }, &[("s/state", 0)]);
    press.publish(&mut line.nodes[A], "s/other=", 0, 0);
    press.part(&mut line.nodes[A], DisconnectKind::Lost);
    let mut next = Device::open(&mut line.nodes[A], PRESS);
    for (millis, wanted) in [
        (MQTT_WILL_WAIT_MS_MAX - MQTT_WILL_POLL_MS, &[][..]),
        (MQTT_WILL_POLL_MS, &["s/state=gone"]),
        (MQTT_WILL_CONFIRM_MS_MAX - 1, &[]),
        (1, &["CONNACK 00 00"]),
    ] {
        line.stall(millis, &mut [&mut press]);
        assert_eq!([near.read(&mut line.nodes[A]), next.read(&mut line.nodes[A])].concat(), wanted);
    }

    next.publish(&mut line.nodes[A], "s/other=", 0, 0);
    next.part(&mut line.nodes[A], DisconnectKind::Shutdown);
    assert_eq!((near.read(&mut line.nodes[A]), next.session.is_over()), (vec!["s/state=gone".to_owned()], true));
}

#[test]
fn the_next_connection_begins_when_other_brokers_have_the_will() {
    // Nobody acknowledges a will with QoS 0, or one for a subscriber with QoS 0.
    for (will_flags, qos, is_clean) in [(0x08, 1, true), (0x08, 1, false), (0x08, 0, true), (0, 1, true)] {
        let hello = Hello { will_flags, is_clean, ..PRESS };
        let (mut line, mut watcher, mut press) = Line::watched(hello, qos);
        press.part(&mut line.nodes[A], DisconnectKind::Lost);
        let mut next = Device::open(&mut line.nodes[A], hello);
        line.stall(100, &mut [&mut press]);
        assert_eq!(next.publish(&mut line.nodes[A], "s/state=back", u8::from(will_flags == 0), 1), NONE);
        line.carry_one(A_TO_G);
        if (will_flags, qos) == (0x08, 1) {
            line.stall(100, &mut [&mut press]);
            assert_eq!(next.read(&mut line.nodes[A]), NONE, "only the relay has the will");
        }
        line.carry();
        line.stall(MQTT_WILL_POLL_MS, &mut [&mut press, &mut next]);
        assert!(next.read(&mut line.nodes[A])[0].starts_with("CONNACK"));
        assert_eq!(line.seen(&mut watcher), ["gone", "back"]);
    }
}

#[test]
fn a_subscriber_gets_the_messages_of_one_moment_in_the_order_of_their_arrival() {
    let mut line = Line::new();
    let mut watcher = line.device(A, V5, &[("#", 1)]);
    let mut press = line.device(A, V3, &[]);
    for (message, qos) in [("a=1", 0), ("a=2", 1), ("a=3", 0), ("a=4", 1)] {
        press.publish(&mut line.nodes[A], message, qos, 1);
    }
    assert_eq!(line.got(&mut watcher), ["a=1", "a=2 q1 #1", "a=3", "a=4 q1 #2"]);
}

#[test]
fn a_store_gets_the_will_in_each_of_its_states() {
    for (state, flags, wanted) in [
        (StoreState::Open, RETAINED, StoredReceivers::All),
        (StoreState::Opening, RETAINED, StoredReceivers::All),
        (StoreState::Degraded, RETAINED, StoredReceivers::None),
        (StoreState::Opening, 0x08, StoredReceivers::Persistent),
        (StoreState::Degraded, 0x08, StoredReceivers::Persistent),
    ] {
        let (mut line, _home, _site) = with_sessions(Interest::HERE);
        let mut press = Device::open(&mut line.nodes[A], Hello { is_clean: false, will_flags: flags, ..PRESS });
        let [request] = line.requests_at(A).try_into().unwrap();
        let Some(requests::Request::Open(attachment, open)) = request.mqtt.as_deref() else { panic!() };
        let opened = Opened { is_persistent: true, ..Opened::default() };
        line.nodes[A].shared.devices.notify(*attachment, Event::Opened(Box::new(opened)));
        assert_eq!(line.got(&mut press), ["CONNACK 00 00"]);

        line.nodes[A].tenant("tenantA").set_session_store(state);
        line.stall(700, &mut []);
        press.part(&mut line.nodes[A], DisconnectKind::Lost);
        let [requests::Request::Will { publish: will, connection }] = &line.wills()[..] else {
            panic!("{state:?} {flags}")
        };
        let age_ms = QueuedMessage::decode(&will.message).unwrap().writer.map(|writer| writer.age_ms);
        assert_eq!((will.here, *connection, age_ms), (wanted, open.connection, (flags == RETAINED).then_some(700)));
    }
}

#[test]
fn a_store_gets_a_will_that_a_full_subscriber_has_kept_from_being_published() {
    let (mut line, _home, _site) = with_sessions(Interest::NONE);
    let mut far = line.client(B, "far");
    line.say(B, &mut far, subscribe(1, "s.>"));
    let mut press = line.device(A, Hello { will_flags: 0x08, ..PRESS }, &[]);
    let mut flood = line.publisher("flood");
    // These messages are smaller than the will, so they leave no gap for it in the window.
    while !flood.effects.waits {
        flood.send(&mut line.nodes[A], &publish(Some(Class::Ctrl), None, "s.f", "", b""));
    }
    press.part(&mut line.nodes[A], DisconnectKind::Lost);
    assert_eq!(line.wills(), []);
    line.stall(RELIABLE_WAIT_MS_MAX, &mut [&mut press]);
    assert!(
        matches!(&line.wills()[..], [requests::Request::Will { publish: will, .. }] if will.elsewhere == StoredReceivers::All)
    );
}

#[test]
fn a_new_connection_waits_for_the_will_from_a_distant_broker() {
    const ROUND_TRIP_MS: u64 = 1_200;
    let mut line = Line::new();
    let cost = u32::try_from(ROUND_TRIP_MS * 1000 / LINK_COST_MICROS).unwrap();
    let node = &mut line.nodes[A];
    let message = crate::testing::link_with_cost(1, 1, cost);
    node.driver.apply(crate::driver::Command::LinkState { edge: node.key(0), message });
    line.nodes.iter_mut().for_each(Node::end_startup);
    // Only a broker with a client knows the sessions of others.
    let _watcher = line.device(A, Hello { agent: "bob", ..V5 }, &[("#", 0)]);
    let _old = line.device(B, PRESS, &[]);
    let mut new = Device::open(&mut line.nodes[A], PRESS);
    assert_eq!(line.got(&mut new), NONE);
    line.pass(ROUND_TRIP_MS);
    assert_eq!(line.got(&mut new), NONE);
    line.pass(MQTT_TAKEOVER_MS_MAX);
    assert_eq!(line.got(&mut new), ["CONNACK 00 00"]);
}
