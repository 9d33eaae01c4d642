//! The drops of stored MQTT sessions that count as owed messages, and sessions that an operator ends.

use glocal_core::count::Drop as DropReason;
use glocal_core::mqtt::message::Message;
use glocal_core::mqtt::stored::{Publish, Request, StoredReceivers};
use glocal_core::name::Class;

use super::devices::{Devices, Packet};
use super::stores::{HOME, PLANT};
use super::*;

#[test]
fn messages_with_qos_0_for_an_absent_session_are_counted_in_live() {
    let mut devices = Devices::new(true, MqttTerms::default());
    let reader = devices.add_subscriber("reader", HOME, "state.>", 1);
    let writer = devices.add("writer", HOME);
    devices.disconnect(reader);
    for is_retained in [false, true] {
        devices.send(writer, Packet { name: "state.a", payload: "1", is_retained, ..Packet::default() });
    }
    assert_eq!([Class::Live, Class::Ctrl].map(|class| devices.dropped_in(class)), [2, 0]);
}

#[test]
fn a_full_queue_for_another_store_owes_only_messages_and_subscriptions_with_qos_1() {
    for (published, subscribed, is_retained) in [(0, 1, false), (0, 1, true), (1, 0, true), (1, 1, false), (1, 1, true)]
    {
        let mut devices = Devices::new(true, MqttTerms::default());
        devices.stores.homes[HOME].keeper.quota.bytes = 40_000;
        let reader = devices.add("reader", PLANT);
        devices.subscribe(reader, "state.>", subscribed);
        let writer = devices.add("writer", HOME);
        devices.pass(1000);
        devices.cut(Some(PLANT));
        for number in 0..=80 {
            let (name, payload) = (if number % 40 == 0 { "state.rare" } else { "state.often" }, &"x".repeat(400));
            devices.send(writer, Packet { name, payload, qos: published, is_retained, id: None });
        }
        let dropped = devices.dropped(DropReason::ParkedFull) + devices.dropped(DropReason::Congested);
        let owed = if published.min(subscribed) > 0 { dropped } else { 0 };
        let reported: u64 = devices.report(HOME).peers.iter().map(|peer| peer.lost).sum();
        assert!(dropped > 0, "{published} {subscribed} {is_retained}");
        assert_eq!((devices.lost(), reported), (owed, owed), "{published} {subscribed} {is_retained}");
    }
}

#[test]
fn a_store_that_cannot_work_owes_no_message_with_qos_0() {
    let mut home = crate::home::Home::default();
    for qos in [0, 0, 1] {
        let request = Request::Publish(Publish {
            message: Message { qos, name: "state", ..Message::default() }.encode().into(),
            here: StoredReceivers::All,
            elsewhere: StoredReceivers::All,
            jobs: Box::default(),
            key: None,
            packet_id: None,
            sent_at: Time::default(),
            follows_since: None,
        });
        home.refuse_unserved(&Operation {
            subject: request.subject().into(),
            headers: Bytes::new(),
            payload: Bytes::new(),
            reply: None,
            permissions: Arc::new(All),
            mqtt: Some(Arc::new(request)),
        });
    }
    let lost = home.faults().lost;
    assert_eq!((lost.total(), lost.not_owed), (1, 2));
}

#[test]
fn an_operator_ends_one_session_or_all_of_a_client_and_no_others() {
    let mut devices = Devices::new(true, MqttTerms::default());
    let keys = ["press a", "press ab", "press b", "press-2 a", "pres a"];
    let [a, ab, b, longer, shorter] = keys.map(|key| devices.add_subscriber(key, HOME, "orders", 1));
    let clean = devices.add("press clean", HOME);
    devices.all[clean].expiry_seconds = 0;
    devices.connect(clean);
    for number in [a, ab, longer, shorter] {
        devices.disconnect(number);
    }
    devices.publish(clean, "orders", "1 2");

    assert_eq!([Some("c"), Some(""), Some("clean")].map(|id| devices.end("press", id)), [(0, 0); 3]);
    assert_eq!(devices.end("press", Some("a")), (1, 2));
    assert_eq!(devices.end("press", None), (2, 2));
    assert_eq!([b, clean].map(|number| devices.all[number].is_connected()), [false, true]);
    devices.kill(HOME);
    devices.pass(100);
    assert_eq!((devices.report(HOME).backlog, devices.dropped(DropReason::Gone), devices.lost()), (4, 4, 0));
    let are_present = [a, ab, b, longer, shorter].map(|number| {
        devices.connect(number);
        devices.all[number].was_present
    });
    assert_eq!(are_present, [false, false, false, true, true]);
}
