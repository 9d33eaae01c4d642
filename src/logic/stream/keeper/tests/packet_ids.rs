//! Packet ids of QoS 2 in rows that come from a backup, or from an earlier release.

use super::devices::{Devices, Packet};
use super::stores::HOME;
use super::*;

const OLD: Packet<'_> = Packet { name: "orders", payload: "old", qos: 2, is_retained: false, id: Some(7) };

/// Returns a home with a reader and a writer, whose publish [`OLD`] is delivered and not released.
fn with_open_id() -> (Devices, usize, usize) {
    let mut devices = Devices::new(true, MqttTerms::default());
    let reader = devices.add_subscriber("reader", HOME, "orders", 2);
    let writer = devices.add("writer", HOME);
    devices.send(writer, OLD);
    devices.pass(100);
    (devices, reader, writer)
}

fn restore(devices: &mut Devices, backup: &BTreeMap<Key, Bytes>) {
    devices.stores.restart(HOME, Some(backup));
    (0..devices.all.len()).for_each(|number| devices.connect(number));
}

fn is_packet_id(key: Key) -> bool {
    (key.kind, key.stream) == (Kind::Session, 3)
}

#[test]
fn after_a_restore_only_an_equal_message_with_dup_is_a_repeat() {
    for (is_of_0_7, is_repeating, payload, wanted) in [
        (false, false, "new", "old new"),
        (false, true, "new", "old new"),
        (false, false, "old", "old old"),
        (false, true, "old", "old"),
        (true, false, "new", "old new"),
        (true, false, "old", "old old"),
        (true, true, "old", "old"),
    ] {
        let (mut devices, reader, writer) = with_open_id();
        let mut backup = devices.stores.homes[HOME].rows.clone();
        for (_, value) in backup.iter_mut().filter(|(key, _)| is_of_0_7 && is_packet_id(**key)) {
            *value = Bytes::from_static(&[0]);
        }
        restore(&mut devices, &backup);
        devices.all[writer].is_repeating = is_repeating;
        assert_eq!(devices.send(writer, Packet { payload, ..OLD })["queued"], true);

        // The id now belongs to this message, until its release.
        devices.kill(HOME);
        devices.connect(reader);
        devices.connect(writer);
        devices.all[writer].is_repeating = true;
        assert_eq!(devices.send(writer, Packet { payload, ..OLD })["queued"], true);
        devices.all[writer].unreleased = OLD.id;
        devices.release(writer);
        devices.pass(100);
        assert_eq!(devices.words(reader), wanted, "{is_of_0_7} {is_repeating} {payload}");
        assert!(!devices.stores.homes[HOME].rows.keys().any(|key| is_packet_id(*key)));
    }
}

#[test]
fn a_publish_that_waits_through_a_failed_commit_is_neither_swallowed_nor_doubled() {
    let (mut devices, reader, writer) = with_open_id();
    let backup = devices.stores.homes[HOME].rows.clone();
    restore(&mut devices, &backup);
    devices.pass(100);
    devices.all[writer].waits_since = Some(devices.stores.homes[HOME].now().time);
    for _ in 0..2 {
        devices.stores.homes[HOME].fails = Some(false);
        devices.send(writer, Packet { payload: "refused", id: None, ..OLD });
        devices.pass(5000);
        devices.connect(reader);
        devices.connect(writer);
        assert_eq!(devices.send(writer, OLD)["queued"], true);
        devices.pass(100);
        assert_eq!(devices.words(reader), "old old");
    }
}

#[test]
fn a_delivery_after_a_restore_avoids_the_ids_that_its_client_still_holds() {
    let (mut devices, reader, writer) = with_open_id();
    let backup = devices.stores.homes[HOME].rows.clone();
    devices.all[reader].is_slow = true;
    for payload in ["1", "2", "3", "4", "5", "6"] {
        devices.send(writer, Packet { payload, id: None, ..OLD });
        if payload == "2" || payload == "4" {
            restore(&mut devices, &backup);
        }
    }
    assert_eq!(devices.words(reader), "old 1 2 3 4 5 6");
}

#[test]
fn deliveries_keep_their_ids_and_their_order_through_many_starts() {
    let (mut devices, reader, writer) = with_open_id();
    devices.all[reader].is_slow = true;
    for payload in ["1", "2", "3", "4", "5", "6", "7", "8"] {
        devices.send(writer, Packet { payload, id: None, ..OLD });
        devices.kill(HOME);
        devices.connect(reader);
        devices.connect(writer);
    }
    devices.all[reader].is_slow = false;
    devices.pass(1000);
    assert_eq!((devices.words(reader).as_str(), devices.report(HOME).backlog), ("old 1 2 3 4 5 6 7 8", 0));
}
