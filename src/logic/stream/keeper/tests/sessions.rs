//! Stored MQTT sessions and peer sessions, one accident at a time.

use glocal_core::count::Drop as DropReason;

use super::devices::{Devices, Packet};
use super::stores::{HOME, MILL, PLANT};
use super::*;

fn devices() -> Devices {
    Devices::new(true, MqttTerms::default())
}

#[test]
fn a_site_keeps_its_sessions_while_its_home_still_has_the_plan_without_them() {
    let mut devices = Devices::without_sessions(true);
    devices.store_sessions(PLANT, MqttTerms::default());
    devices.pass(70_000);
    let reader = devices.add_subscriber("reader", PLANT, "orders.>", 1);
    assert!(devices.all[reader].was_accepted);
    let near = devices.add("near", PLANT);
    devices.disconnect(reader);
    devices.publish(near, "orders.a", "1");

    devices.store_sessions(HOME, MqttTerms::default());
    devices.kill(HOME);
    devices.pass(1000);
    let far = devices.add("far", HOME);
    devices.publish(far, "orders.a", "2");
    devices.pass(1000);
    devices.connect(reader);
    assert_eq!(devices.words(reader), "1 2");
}

#[test]
fn a_site_asks_again_soon_while_its_home_has_no_stored_sessions() {
    let mut devices = Devices::without_sessions(true);
    devices.store_sessions(PLANT, MqttTerms::default());
    devices.pass(200_000);
    let before = devices.stores.carried;
    devices.pass(30_000);
    // Each request has its refusal.
    assert!((6..=14).contains(&(devices.stores.carried - before)), "{}", devices.stores.carried - before);
}

#[test]
fn no_refusal_of_the_home_turns_the_sessions_of_a_site_off() {
    let mut devices = Devices::without_sessions(true);
    devices.store_sessions(PLANT, MqttTerms::default());
    // A home that has yet to get the plan with this site refuses it as unknown.
    let error = crate::keeper::requests::answers::error_json(&glocal_core::jetstream::ApiError::unknown_site("plant"));
    devices.stores.homes[PLANT].keeper.copied(
        None,
        "mqtt",
        &Bytes::new(),
        json!({ "error": error }).to_string().into(),
    );
    devices.pass(100);
    let reader = devices.add_subscriber("reader", PLANT, "orders.>", 1);
    let writer = devices.add("writer", PLANT);
    devices.disconnect(reader);
    devices.publish(writer, "orders.a", "1");
    devices.connect(reader);
    assert_eq!(devices.words(reader), "1");
}

#[test]
fn an_absent_session_keeps_its_messages_through_a_kill() {
    let mut devices = devices();
    let reader = devices.add_subscriber("reader", HOME, "orders.>", 1);
    let writer = devices.add("writer", HOME);
    devices.disconnect(reader);
    devices.publish(writer, "orders.a", "1 2 3");
    devices.publish(writer, "orders.secret", "hidden");
    devices.publish(writer, "other", "unwanted");
    devices.kill(HOME);
    devices.connect(reader);
    devices.pass(100);
    assert!(devices.all[reader].was_present);
    assert_eq!((devices.words(reader).as_str(), devices.queued(HOME)), ("1 2 3", 0));
}

#[test]
fn by_default_a_session_waits_for_a_device_that_is_off_for_a_year() {
    let mut devices = Devices::new(false, MqttTerms::default());
    let heater = devices.add_subscriber("heater", HOME, "orders.>", 1);
    let writer = devices.add("writer", HOME);
    devices.all[heater].expiry_seconds = u32::MAX;
    devices.disconnect(heater);
    devices.publish(writer, "orders.a", "1");
    devices.pass(1000);
    devices.stores.homes[HOME].start_ns += 365 * 86_400 * 1_000_000_000;
    devices.kill(HOME);
    devices.pass(1000);
    assert_eq!(devices.report(HOME).backlog, 1);
    devices.connect(heater);
    assert!(devices.all[heater].was_present);
}

#[test]
fn a_session_expires_at_the_earlier_of_its_own_time_and_the_operators() {
    let mut devices = Devices::new(false, MqttTerms { session_seconds: 10, ..MqttTerms::default() });
    let [early, late] = ["early", "late"].map(|name| devices.add_subscriber(name, HOME, "orders.>", 1));
    let writer = devices.add("writer", HOME);
    devices.all[early].expiry_seconds = 4;
    devices.disconnect(early);
    devices.disconnect(late);
    devices.publish(writer, "orders.a", "1");
    devices.pass(3000);
    devices.kill(HOME);
    devices.pass(500);
    assert_eq!(devices.report(HOME).backlog, 2);
    devices.pass(1500);
    assert_eq!(devices.report(HOME).backlog, 1);
    devices.pass(6000);
    assert_eq!((devices.queued(HOME), devices.dropped(DropReason::Gone)), (0, 2));
    devices.connect(late);
    assert!(!devices.all[late].was_present);
}

#[test]
fn a_full_queue_drops_its_oldest_messages_and_counts_them() {
    let mut devices = Devices::new(true, MqttTerms { backlog_messages: 3, ..MqttTerms::default() });
    let [absent, present] = ["absent", "present"].map(|name| devices.add_subscriber(name, HOME, "orders.>", 1));
    let writer = devices.add("writer", HOME);
    devices.disconnect(absent);
    devices.publish(writer, "orders.a", "1 2 3 4 5");
    let report = devices.report(HOME);
    let listed: Vec<_> = report.clients.into_iter().map(|one| (one.receiver, one.backlog, one.dropped)).collect();
    assert_eq!(listed, [(Receiver::Client("absent".into()), 3, 2)]);
    assert_eq!((report.persistent, report.absent, report.backlog, report.peers.len()), (3, 1, 3, 2));
    devices.connect(absent);
    assert_eq!([devices.words(absent), devices.words(present)], ["3 4 5", "1 2 3 4 5"]);
    assert_eq!(devices.dropped(DropReason::ParkedFull), 2);
}

#[test]
fn unanswered_deliveries_take_no_room_from_new_messages() {
    let mut devices = Devices::new(true, MqttTerms { backlog_messages: 3, ..MqttTerms::default() });
    let reader = devices.add_subscriber("reader", HOME, "orders.>", 2);
    let writer = devices.add("writer", HOME);
    devices.all[reader].is_slow = true;
    devices.publish(writer, "orders.a", "1 2 3 4");
    devices.kill(HOME);
    devices.publish(writer, "orders.a", "5 6 7 8");
    devices.all[reader].received.clear();
    devices.connect(reader);
    assert_eq!((devices.words(reader).as_str(), devices.dropped(DropReason::ParkedFull)), ("1 2 3 4 6 7 8", 1));
}

#[test]
fn one_long_queue_does_not_take_the_room_of_a_short_one() {
    let mut devices = devices();
    devices.stores.homes[HOME].keeper.quota.bytes = 40_000;
    let greedy = devices.add_subscriber("greedy", HOME, "camera", 1);
    let modest = devices.add_subscriber("modest", HOME, "orders", 1);
    let writer = devices.add("writer", HOME);
    devices.disconnect(greedy);
    devices.disconnect(modest);
    devices.publish(writer, "orders", "1 2");
    (0..50).for_each(|_| devices.publish(writer, "camera", &"x".repeat(1000)));
    let report = devices.report(HOME);
    assert!(report.bytes <= 10_000, "{report:?}");
    devices.connect(modest);
    devices.connect(greedy);
    assert_eq!(devices.words(modest), "1 2");
    assert_eq!(devices.all[greedy].received.len() as u64 + devices.dropped(DropReason::ParkedFull), 50);
}

#[test]
fn a_revocation_ends_the_sessions_and_the_waiting_messages_of_its_client() {
    let mut devices = devices();
    let [reader, thief] = ["reader", "thief"].map(|name| devices.add_subscriber(name, HOME, "orders.>", 1));
    let [honest, at_site] = [("honest", HOME), ("thief", PLANT)].map(|(name, store)| devices.add(name, store));
    devices.disconnect(reader);
    devices.cut(Some(PLANT));
    devices.publish(thief, "orders.a", "false");
    devices.retain(at_site, "orders.b", "false");
    devices.publish(honest, "orders.a", "true");

    devices.checks.revoked.lock().unwrap().insert("thief");
    devices.stores.homes.iter_mut().for_each(|home| home.set_mqtt(home.mqtt));
    devices.cut(None);
    devices.pass(1000);
    devices.connect(reader);
    assert_eq!((devices.words(reader).as_str(), devices.dropped(DropReason::Revoked)), ("true", 2));
    assert!(!devices.all[thief].is_connected());
    assert!(devices.table(HOME).is_empty() && devices.table(PLANT).is_empty());
}

// tier: complete
#[test]
fn a_message_for_many_sessions_reaches_each_once_after_a_failed_commit() {
    for good_commits in 0..6 {
        let mut devices = devices();
        let names: Vec<&'static str> = (0..40).map(|number| &*format!("reader-{number}").leak()).collect();
        let readers: Vec<_> = names.into_iter().map(|name| devices.add_subscriber(name, HOME, "firmware", 2)).collect();
        readers.iter().for_each(|reader| devices.disconnect(*reader));
        let writer = devices.add("writer", HOME);
        let payload = "x".repeat(50_000);
        let packet = Packet { name: "firmware", payload: &payload, qos: 2, is_retained: false, id: Some(1) };
        devices.stores.homes[HOME].good_commits = good_commits;
        devices.stores.homes[HOME].fails = Some(false);
        devices.send(writer, packet);
        devices.kill(HOME);
        devices.stores.homes[HOME].fails = None;
        devices.connect(writer);
        devices.all[writer].is_repeating = true;
        assert_eq!(devices.send(writer, packet)["queued"], true);
        readers.iter().for_each(|reader| devices.connect(*reader));
        let counts = Vec::from_iter(readers.iter().map(|reader| devices.all[*reader].received.len()));
        assert_eq!(counts, [1; 40], "{good_commits}");
    }
}

#[test]
fn a_killed_broker_publishes_the_wills_of_its_stored_sessions() {
    let mut devices = devices();
    let viewer = devices.add_subscriber("viewer", HOME, "status.>", 1);
    let [gone, back] = ["gone", "back"].map(|name| devices.add(name, PLANT));
    for (number, name) in [(gone, "status.gone"), (back, "status.back")] {
        devices.all[number].will = Some((name, "offline"));
        devices.connect(number);
        devices.retain(number, name, "online");
    }
    devices.kill(PLANT);
    devices.pass(1000);
    devices.connect(back);
    devices.retain(back, "status.back", "online");
    devices.pass(1000);
    let view = Vec::from_iter(devices.all[viewer].view().into_values());
    assert_eq!(view, ["online", "offline"]);
}

#[test]
fn the_will_in_a_row_is_published_once_whatever_becomes_of_its_commit() {
    for is_stored in [false, true] {
        let mut devices = Devices::new(false, MqttTerms::default());
        let viewer = devices.add_subscriber("viewer", HOME, "status.>", 1);
        let gone = devices.add("gone", HOME);
        devices.all[gone].will = Some(("status.gone", "offline"));
        devices.connect(gone);
        devices.stores.homes[HOME].good_commits = 0;
        devices.stores.homes[HOME].fails = Some(is_stored);
        devices.kill(HOME);
        devices.pass(1000);
        devices.connect(viewer);
        assert_eq!(devices.words(viewer), "offline", "{is_stored}");
    }
}

#[test]
fn a_site_serves_and_keeps_its_retained_values_in_a_cut() {
    let mut devices = devices();
    let [office, machine] = [("office", HOME), ("machine", PLANT)].map(|(name, store)| devices.add(name, store));
    devices.retain(office, "state.recipe", "old");
    devices.retain(office, "state.unused", "x");
    let first = devices.add_subscriber("first", PLANT, "state.*", 1);
    assert_eq!(devices.words(first), "old x");

    devices.cut(Some(PLANT));
    devices.retain(machine, "state.valve", "open");
    devices.retain(office, "state.recipe", "new");
    devices.retain(office, "state.unused", "");
    devices.kill(PLANT);
    let second = devices.add_subscriber("second", PLANT, "state.*", 1);
    assert_eq!(devices.words(second), "old x open");

    devices.cut(None);
    devices.pass(1000);
    assert_eq!(Vec::from_iter(devices.table(HOME).into_values()), ["new", "open"]);
    assert_eq!((devices.all[second].view(), devices.table(PLANT)), (devices.table(HOME), devices.table(HOME)));
    assert!(devices.table(MILL).is_empty(), "a site has only the values that its clients want");
}

#[test]
fn a_site_with_a_new_disk_gets_no_old_entries_and_is_heard_again() {
    let mut devices = devices();
    let office = devices.add_subscriber("office", HOME, "readings", 1);
    let machine = devices.add_subscriber("machine", PLANT, "orders", 1);
    devices.publish(machine, "readings", "1 2");
    devices.pass(500);
    devices.disconnect(machine);
    devices.stores.restart(PLANT, Some(&BTreeMap::new()));
    devices.pass(6000);

    devices.connect(machine);
    assert!(!devices.all[machine].was_present);
    devices.publish(machine, "readings", "3");
    devices.publish(office, "orders", "unwanted");
    devices.pass(500);
    assert_eq!((devices.words(office).as_str(), devices.queued(HOME), devices.queued(PLANT)), ("1 2 3", 0, 0));
}

#[test]
fn a_home_from_a_backup_learns_the_filters_of_its_sites_again() {
    let mut devices = devices();
    let backup = devices.stores.homes[HOME].rows.clone();
    let machine = devices.add_subscriber("machine", PLANT, "orders", 1);
    devices.stores.restart(HOME, Some(&backup));
    devices.pass(2000);
    let office = devices.add("office", HOME);
    devices.publish(office, "orders", "1");
    devices.pass(500);
    assert_eq!(devices.words(machine), "1");
}

#[test]
fn a_home_from_a_backup_gets_the_newer_values_of_its_sites_and_keeps_its_own() {
    let mut devices = devices();
    let [office, machine] = [("office", HOME), ("machine", PLANT)].map(|(name, store)| devices.add(name, store));
    devices.retain(machine, "other.taken", "of the plant");
    devices.pass(500);
    devices.retain(office, "other.taken", "of the office");
    let viewer = devices.add_subscriber("viewer", PLANT, "state.*", 1);
    for topic in ["state.valve", "state.recipe", "state.speed", "state.alarm"] {
        devices.retain(machine, topic, "old");
    }
    devices.pass(2000);
    let backup = devices.stores.homes[HOME].rows.clone();
    devices.pass(2000);
    devices.retain(machine, "state.valve", "closed");
    devices.retain(machine, "state.speed", "fast");
    devices.retain(machine, "state.alarm", "");
    devices.retain(office, "state.recipe", "new");
    devices.pass(2000);

    devices.cut(Some(PLANT));
    devices.stores.restart(HOME, Some(&backup));
    devices.pass(2000);
    devices.kill(HOME);
    let later = devices.add("later", HOME);
    devices.retain(later, "state.speed", "slow");
    devices.cut(None);
    devices.pass(8000);
    let mut expected = devices.table(HOME);
    assert_eq!(Vec::from_iter(expected.values()), ["of the office", "old", "new", "slow", "closed"]);
    expected.remove("other.taken");
    assert_eq!(devices.all[viewer].view(), expected);
}

#[test]
fn a_site_from_a_backup_gets_the_values_that_it_has_lost() {
    let mut devices = devices();
    let office = devices.add("office", HOME);
    devices.add_subscriber("viewer", PLANT, "state.*", 1);
    devices.retain(office, "state.recipe", "old");
    devices.retain(office, "state.alarm", "old");
    devices.pass(2000);
    let backup = devices.stores.homes[PLANT].rows.clone();
    devices.retain(office, "state.recipe", "new");
    devices.retain(office, "state.alarm", "");
    devices.pass(2000);
    devices.stores.restart(PLANT, Some(&backup));
    devices.pass(8000);
    assert_eq!(Vec::from_iter(devices.table(PLANT).into_values()), ["new"]);
}

#[test]
fn the_queue_of_a_site_ends_when_the_site_leaves_the_plan() {
    let mut devices = devices();
    devices.add_subscriber("machine", PLANT, "orders", 1);
    let office = devices.add("office", HOME);
    devices.cut(Some(PLANT));
    devices.publish(office, "orders", "1 2");
    assert_eq!(devices.queued(HOME), 2);
    devices.stores.set_sites(&[MILL]);
    devices.stores.homes.iter_mut().for_each(|home| home.set_mqtt(home.mqtt));
    devices.pass(100);
    assert_eq!((devices.queued(HOME), devices.dropped(DropReason::Gone)), (0, 2));
}

#[test]
fn one_agent_cannot_fill_the_table() {
    let mut devices = devices();
    devices.stores.homes[HOME].keeper.quota.bytes = 80_000;
    let writer = devices.add("writer", HOME);
    let payload = "x".repeat(3000);
    let answers = ["a", "b", "c", "d"]
        .map(|name| devices.send(writer, Packet { name, payload: &payload, qos: 1, is_retained: true, id: None }));
    assert_eq!(answers[2], json!({ "queued": true }));
    assert!(answers[3]["error"]["description"].as_str().unwrap().contains("retained_agent_percent"), "{answers:?}");
    assert_eq!((devices.table(HOME).len(), devices.dropped(DropReason::NotRetained)), (3, 1));
}

#[test]
fn a_damaged_row_of_a_session_does_not_close_the_tenant() {
    let mut devices = devices();
    let reader = devices.add_subscriber("reader", HOME, "orders", 1);
    let writer = devices.add("writer", HOME);
    devices.disconnect(reader);
    devices.publish(writer, "orders", "1");
    let rows = devices.stores.homes[HOME].rows.clone();
    devices.stores.homes[HOME].is_forged = true;
    for key in rows.keys().filter(|key| key.kind == Kind::Session) {
        devices.stores.homes[HOME].damaged = Some(*key);
        devices.stores.restart(HOME, Some(&rows));
        devices.stores.homes[HOME].damaged = None;
        assert!(devices.stores.homes[HOME].keeper.is_open(), "{key:?}");
        devices.pass(500);
        let fresh = devices.add_subscriber("fresh", HOME, "news", 1);
        devices.connect(writer);
        devices.publish(writer, "news", "2");
        assert_eq!(devices.words(fresh), "2", "{key:?}");
    }
}

#[test]
fn a_new_site_stores_before_its_first_contact() {
    let mut devices = devices();
    devices.cut(Some(PLANT));
    devices.stores.restart(PLANT, Some(&BTreeMap::new()));
    let machine = devices.add("machine", PLANT);
    devices.retain(machine, "state.valve", "open");
    devices.cut(None);
    devices.pass(6000);
    assert_eq!(devices.table(HOME)["state.valve"], "open");
}

#[test]
fn a_queued_message_outlasts_the_rule_that_has_permitted_it() {
    let mut devices = devices();
    let reader = devices.add_subscriber("reader", HOME, "orders.>", 1);
    let writer = devices.add("writer", HOME);
    devices.disconnect(reader);
    devices.publish(writer, "orders.a", "permitted");

    devices.checks.muted.lock().unwrap().insert("writer");
    devices.connect(reader);
    assert_eq!((devices.words(reader).as_str(), devices.dropped(DropReason::Revoked)), ("permitted", 0));
}

#[test]
fn a_site_queues_every_message_until_it_knows_the_filters_of_its_home() {
    let mut devices = Devices::without_sessions(false);
    devices.stores.cut = Some(PLANT);
    for store in [HOME, PLANT] {
        devices.store_sessions(store, MqttTerms::default());
    }
    let office = devices.add_subscriber("office", HOME, "readings", 1);
    let press = devices.add("press", PLANT);
    devices.publish(press, "readings", "1 2");
    devices.cut(None);
    devices.pass(8000);
    assert_eq!(devices.words(office), "1 2");
}
