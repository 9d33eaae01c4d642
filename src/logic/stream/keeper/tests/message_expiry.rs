//! MQTT messages with a Message Expiry Interval, in the queues of clients and of other stores.

use glocal_core::count::Drop as DropReason;

use super::devices::{Devices, Packet};
use super::stores::{HOME, PLANT, ThinLink};
use super::*;

const TWO_SECONDS: &str = "NATS/1.0\r\nGlocal-Mqtt-Expiry: 2\r\n\r\n";

#[test]
fn an_expired_entry_is_dropped_even_if_a_connection_has_had_it() {
    for (qos, is_killed) in [(1, false), (1, true), (2, false), (2, true)] {
        let mut devices = Devices::new(true, MqttTerms::default());
        let reader = devices.add_subscriber("reader", HOME, "orders", qos);
        let writer = devices.add("writer", HOME);
        let send = |devices: &mut Devices, payload| {
            devices.send(writer, Packet { name: "orders", payload, qos, ..Packet::default() });
        };
        devices.all[reader].is_slow = true;
        devices.all[writer].headers = TWO_SECONDS;
        send(&mut devices, "sent");
        if is_killed {
            devices.kill(HOME);
        } else {
            devices.disconnect(reader);
        }
        send(&mut devices, "unsent");
        devices.pass(1000);
        send(&mut devices, "valid");
        devices.pass(1000);

        devices.all[reader].is_slow = false;
        devices.connect(reader);
        devices.pass(100);
        assert_eq!((devices.words(reader).as_str(), devices.dropped(DropReason::Aged)), ("sent valid", 2));
        assert!(devices.queued(HOME) == 0 && devices.all[reader].held.is_empty(), "{qos} {is_killed}");
    }
}

#[test]
fn a_message_that_expires_in_a_cut_enters_no_queue_behind_it() {
    let mut devices = Devices::new(false, MqttTerms::default());
    let reader = devices.add_subscriber("reader", PLANT, "orders", 1);
    let writer = devices.add("writer", HOME);
    devices.disconnect(reader);
    devices.cut(Some(PLANT));
    devices.all[writer].headers = TWO_SECONDS;
    devices.publish(writer, "orders", "late");
    devices.pass(2000);
    devices.cut(None);
    devices.pass(1000);
    assert_eq!((devices.queued(HOME), devices.queued(PLANT), devices.dropped(DropReason::Aged)), (0, 0, 1));
}

#[test]
fn the_time_on_a_slow_link_counts() {
    let mut devices = Devices::new(false, MqttTerms::default());
    let reader = devices.add_subscriber("reader", HOME, "orders", 1);
    devices.add_subscriber("viewer", HOME, "camera", 1);
    let writer = devices.add("writer", PLANT);
    devices.pass(500);
    devices.stores.thin = Some(ThinLink::default());
    devices.stores.homes[PLANT].keeper.quota.compresses = false;
    devices.publish(writer, "camera", &"x".repeat(24_000));
    devices.pass(100);
    devices.all[writer].headers = TWO_SECONDS;
    devices.publish(writer, "orders", "late");
    devices.pass(6000);
    devices.publish(writer, "orders", "valid");
    devices.pass(1000);
    assert_eq!((devices.words(reader).as_str(), devices.dropped(DropReason::Aged)), ("valid", 1));
}

#[test]
fn a_retained_value_gains_no_time_on_its_way_to_another_store() {
    let mut devices = Devices::new(false, MqttTerms::default());
    let writer = devices.add("writer", PLANT);
    devices.all[writer].headers = TWO_SECONDS;
    devices.cut(Some(PLANT));
    devices.retain(writer, "state.valve", "open");
    devices.pass(600);
    devices.cut(None);
    devices.pass(300);
    assert_eq!(devices.table(HOME).len(), 1);
    devices.pass(1000);
    let reader = devices.add_subscriber("reader", HOME, "state.*", 1);
    assert_eq!(devices.words(reader), "");
}
