//! Stored MQTT sessions and retained values after the restore of a home or site.

use super::devices::Devices;
use super::stores::{HOME, MILL, PLANT};
use super::*;
use crate::limits::MQTT_PEER_IDLE_MS_MAX;

/// All rows of a store.
type Backup = BTreeMap<Key, Bytes>;

const ORDERS: &str = "1 2 3 4 5 6 7 8 9 10 11 12 13 14 15 16 17 18 19 20";

fn devices() -> Devices {
    Devices::new(false, MqttTerms::default())
}

/// Returns stores whose home is down and has a backup, a session at the plant that has subscribed since, and a
/// publisher at the mill. `before` prepares the backup, and may replace it.
fn outage(before: impl Fn(&mut Devices) -> Option<Backup>) -> (Devices, Backup, [usize; 2]) {
    let mut devices = devices();
    let backup = before(&mut devices);
    devices.pass(10_000);
    let backup = backup.unwrap_or_else(|| devices.backup(HOME));
    let machine = devices.add_subscriber("machine", PLANT, "orders", 1);
    let office = devices.add("office", MILL);
    devices.pass(2000);
    devices.cut(Some(HOME));
    devices.publish(office, "orders", ORDERS);
    (devices, backup, [machine, office])
}

/// Ways to make the backup: a plain one, one without any site, and those with a demand for the same filter that stays
/// or ends.
const BACKUPS: [fn(&mut Devices) -> Option<Backup>; 4] = [
    |_| None,
    |_| Some(BTreeMap::new()),
    |devices| {
        // With the same name, not even the payer of the filter changes for the mill.
        devices.add_subscriber("machine", HOME, "orders", 1);
        None
    },
    |devices| {
        let dashboard = devices.add("dashboard", HOME);
        devices.all[dashboard].expiry_seconds = 0;
        devices.connect(dashboard);
        devices.subscribe(dashboard, "orders", 1);
        None
    },
];

#[test]
fn a_restored_home_passes_on_the_messages_for_filters_that_it_has_lost() {
    for (case, before) in BACKUPS.into_iter().enumerate() {
        let (mut devices, backup, [machine, _]) = outage(before);
        // The batches overtake the requests that show the restore.
        devices.stores.loses = |from, answer| from != HOME && matches!(answer.target, Target::Store { .. });
        devices.stores.cut = None;
        devices.restore(HOME, &backup);
        devices.pass(1000);
        devices.stores.loses = |_, _| false;
        devices.pass(MQTT_PEER_IDLE_MS_MAX);
        assert_eq!(devices.words(machine), ORDERS, "backup {case}");
    }
}

#[test]
fn a_site_that_is_away_after_the_restore_gets_all_messages_for_its_lost_filters() {
    for (case, before) in BACKUPS.into_iter().enumerate() {
        let (mut devices, backup, [machine, office]) = outage(before);
        devices.stores.cut = Some(PLANT);
        devices.restore(HOME, &backup);
        devices.pass(10_000);
        devices.publish(office, "orders", "21");
        devices.kill(HOME);
        devices.pass(10_000);
        devices.publish(office, "orders", "22");
        devices.cut(None);
        devices.pass(10_000);
        assert_eq!(devices.words(machine), format!("{ORDERS} 21 22"), "backup {case}");
    }
}

#[test]
fn only_a_restore_sends_a_site_foreign_messages_and_only_until_it_is_checked_or_expired() {
    let mut devices = Devices::new(false, MqttTerms { session_seconds: 100, ..MqttTerms::default() });
    let backup = devices.backup(HOME);
    devices.add_subscriber("archive", HOME, "readings", 1);
    let sensor = devices.add("sensor", MILL);
    let queued_after = |devices: &mut Devices, millis| {
        devices.pass(millis);
        let archive = devices.add_subscriber("archive", HOME, "readings", 1);
        let before = devices.queued(HOME);
        devices.publish(sensor, "readings", "1 2 3");
        devices.pass(1000);
        assert_eq!(devices.words(archive), "1 2 3");
        devices.queued(HOME) - before
    };
    devices.cut(Some(PLANT));
    devices.kill(HOME);
    assert_eq!(queued_after(&mut devices, 2000), 0, "after an ordinary start");
    devices.restore(HOME, &backup);
    assert_eq!(queued_after(&mut devices, 2000), 3, "after a restore");
    assert_eq!(queued_after(&mut devices, 100_000), 0, "after the life of a session");

    devices.restore(HOME, &backup);
    devices.pass(2000);
    devices.cut(None);
    devices.pass(5000);
    devices.cut(Some(PLANT));
    assert_eq!(queued_after(&mut devices, 2000), 0, "after the check");
}

#[test]
fn guesses_for_an_unchecked_site_leave_room_for_the_messages_that_are_owed() {
    let mut devices = Devices::new(false, MqttTerms { backlog_bytes: 4000, ..MqttTerms::default() });
    let archive = devices.add_subscriber("archive", HOME, "readings", 1);
    let backup = devices.backup(HOME);
    let machine = devices.add_subscriber("machine", PLANT, "orders", 1);
    let office = devices.add("office", MILL);
    devices.cut(Some(PLANT));
    devices.restore(HOME, &backup);
    devices.connect(archive);
    for _ in 0..10 {
        devices.publish(office, "readings", ORDERS);
        devices.pass(500);
    }
    devices.publish(office, "orders", ORDERS);
    devices.pass(500);
    assert!(devices.queued(HOME) < 60, "{}", devices.queued(HOME));
    devices.cut(None);
    devices.pass(10_000);
    assert_eq!(devices.words(machine), ORDERS);
}

#[test]
fn the_demands_that_have_ended_with_a_restore_end_at_the_sites_when_all_are_checked() {
    let mut devices = devices();
    let backup = devices.backup(HOME);
    devices.add_subscriber("archive", HOME, "readings", 1);
    let sensor = devices.add("sensor", MILL);
    devices.cut(Some(PLANT));
    devices.restore(HOME, &backup);
    devices.pass(5000);
    devices.cut(None);
    devices.pass(5000);
    devices.cut(Some(MILL));
    devices.publish(sensor, "readings", "1");
    assert_eq!(devices.queued(MILL), 0);
}

/// Returns stores with a viewer at each one, a writer at each one, and the value "old" in a backup of each one.
fn viewed() -> (Devices, [usize; 3], [usize; 3], [Backup; 3]) {
    let mut devices = devices();
    let stores = [HOME, PLANT, MILL];
    let viewers = stores.map(|store| devices.add_subscriber("viewer", store, "state", 1));
    let writers = stores.map(|store| devices.add("writer", store));
    devices.retain(writers[HOME], "state", "old");
    devices.pass(2000);
    let backups = stores.map(|store| devices.backup(store));
    devices.pass(2000);
    (devices, viewers, writers, backups)
}

#[track_caller]
fn assert_agreed(devices: &mut Devices, viewers: [usize; 3], expected: &str) {
    devices.cut(None);
    for viewer in viewers {
        if !devices.all[viewer].is_connected() {
            devices.connect(viewer);
        }
    }
    devices.pass(MQTT_PEER_IDLE_MS_MAX + 10_000);
    assert_eq!([HOME, PLANT, MILL].map(|store| devices.table(store)["state"].clone()), [expected; 3], "tables");
    assert_eq!(viewers.map(|viewer| devices.all[viewer].view()["state"].clone()), [expected; 3], "viewers");
}

#[test]
fn the_later_value_wins_whichever_site_returns_first() {
    for last in [PLANT, MILL] {
        let (mut devices, viewers, writers, backups) = viewed();
        devices.retain(writers[PLANT], "state", "earlier");
        devices.pass(2000);
        devices.cut(Some(PLANT));
        devices.retain(writers[MILL], "state", "later");
        devices.pass(2000);
        devices.stores.cut = Some(last);
        devices.restore(HOME, &backups[HOME]);
        devices.pass(5000);
        assert_agreed(&mut devices, viewers, "later");
    }
}

#[test]
fn a_value_that_a_restored_home_has_confirmed_without_a_receipt_is_returned() {
    let (mut devices, viewers, writers, backups) = viewed();
    // The home's requests confirm the write, but its batches with the receipt are lost.
    devices.stores.loses = |from, answer| from == HOME && matches!(answer.target, Target::Requester { .. });
    devices.retain(writers[PLANT], "state", "new");
    devices.pass(100);
    devices.stores.loses = |_, _| false;
    devices.restore(HOME, &backups[HOME]);
    assert_agreed(&mut devices, viewers, "new");
}
