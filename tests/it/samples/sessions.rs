//! Devices resume the sessions that a release has stored. `tests/upgrade/sessions.py` has made them.
//!
//! A new message follows each queue. So a message that is delivered twice fails a test, without any wait.

use std::collections::BTreeSet;

use serde_json::Value;

use super::device::Port;
use super::large_value;

const OWED_VALUES: usize = 300;

/// Checks the sessions of the store `home` or `plant`. `recorded` has the packet ids of the open exchanges, by store.
pub(super) fn continue_at(port: Port<'_>, store: &str, recorded: &Value) {
    let id = |name: &str| u16::try_from(recorded[store][name].as_u64().unwrap()).unwrap();
    a_queue_has_each_order_once(port, &format!("{store}/orders/new"), id("unreleased"));
    open_deliveries_are_completed(port, &format!("{store}/jobs"), id("released"), id("unanswered"));
    properties_stay(port, &format!("{store}/typed"));
    the_will_is_published_once(port, &format!("{store}/wills"));
    retains(port, &format!("{store}/state"), "on");
}

/// The publisher repeats the message whose id it has not released. Afterwards, the same id stands for a new message.
fn a_queue_has_each_order_once(port: Port<'_>, topic: &str, unreleased: u16) {
    let mut sender = port.resume("sender");
    sender.repeat(topic, "unreleased", unreleased);
    sender.publish(topic, "new", unreleased);
    let large = large_value();
    port.resume("sleeper").gets(topic, &[("first", 1), ("second", 2), (&large, 1), ("unreleased", 2), ("new", 2)]);
}

fn open_deliveries_are_completed(port: Port<'_>, topic: &str, released: u16, unanswered: u16) {
    let mut receiver = port.resume("receiver");
    let repeat = receiver.receive();
    assert_eq!((&repeat.rest[..], repeat.id, repeat.is_repeat), (&b"unanswered"[..], unanswered, true), "{repeat:?}");
    port.connect().publish(topic, "new", 1);
    receiver.gets(topic, &[("unsent", 2), ("new", 2)]);
    assert_eq!(receiver.released.first(), Some(&released));
}

fn properties_stay(port: Port<'_>, topic: &str) {
    let delivery = port.resume_with_properties("modern").receive();
    assert_eq!(delivery.topic, topic);
    let properties = delivery.rest.strip_suffix(b"typed").unwrap();
    // The subscription's identifier, the content type, a user property, and the first bytes of an expiry of almost a
    // day.
    for property in [&b"\x0b\x2a"[..], b"\x03\x00\x0atext/plain", b"\x26\x00\x05Trace\x00\x017", b"\x02\x00\x01"] {
        assert!(properties.windows(property.len()).any(|found| found == property), "{property:?}: {delivery:?}");
    }
}

/// The will's client was connected when the sample was saved.
fn the_will_is_published_once(port: Port<'_>, topic: &str) {
    let mut watcher = port.resume("watcher");
    watcher.gets(topic, &[("gone", 1)]);
    port.resume("dying").publish(topic, "new", 1);
    watcher.gets(topic, &[("new", 1)]);
}

/// The subscriber has left when few of the retained values had reached its queue.
pub(super) fn owed_values_arrive(port: Port<'_>, store: &str) {
    let mut missing: BTreeSet<_> = (0..OWED_VALUES).map(|number| format!("{store}/values/{number}")).collect();
    let mut latecomer = port.resume_with_properties("latecomer");
    while !missing.is_empty() {
        missing.remove(&latecomer.receive().topic);
    }
}

pub(super) fn retains(port: Port<'_>, topic: &str, value: &str) {
    let mut device = port.connect();
    device.subscribe(topic);
    device.gets(topic, &[(value, 1)]);
}

/// The messages for `store` have waited in the peer session of the other store, which still knows the subscription.
pub(super) fn cross_after_the_cut(other: Port<'_>, port: Port<'_>, store: &str) {
    let topic = format!("{store}/far");
    other.connect().publish(&topic, "new", 1);
    port.resume("distant").gets(&topic, &[("first", 1), ("second", 2), ("retained", 1), ("new", 2)]);
    retains(port, &topic, "retained");
}
