//! Copies and peer sessions over a metered or calm edge.

use glocal_core::limits::{METERED_LEASE_MS, METERED_LINGER_MS, METERED_LINGER_SLACK_MS, METERED_REFRESH_MS};
use glocal_core::mesh::edge::Pace;

use super::devices::Devices;
use super::stores::{HOME, MILL, PLANT, Stores, origin, site};
use super::*;

fn meter(stores: &mut Stores) {
    set_pace(stores, Pace::Metered);
}

fn set_pace(stores: &mut Stores, pace: Pace) {
    for (at, other) in [(HOME, PLANT), (PLANT, HOME), (HOME, MILL), (MILL, HOME)] {
        stores.homes[at].keeper.set_pace(site(other).as_ref(), pace);
        stores.homes[at].keeper.set_reachable(site(other).as_ref(), true);
    }
}

/// Returns stores with the source `R` at the home and the mirror `P` at the plant, which have been idle for a minute.
fn stores() -> Stores {
    stores_at(Pace::Metered)
}

fn stores_at(pace: Pace) -> Stores {
    let mut stores = Stores::new(false);
    set_pace(&mut stores, pace);
    stores.create(PLANT, "R", json!({ "subjects": ["r.>"] }));
    stores.create(HOME, "R", json!({ "sources": [origin("R", "plant")] }));
    stores.create(HOME, "P", json!({ "subjects": ["p.>"] }));
    stores.create(PLANT, "P", json!({ "mirror": origin("P", "home") }));
    stores.pass(60_000);
    stores
}

#[test]
fn idle_copies_rest_and_say_so_and_a_new_message_leaves_at_once() {
    let mut stores = stores();
    let carried = stores.carried;
    stores.pass(METERED_LEASE_MS + 60_000);
    assert_eq!(stores.carried - carried, 4 * METERED_LEASE_MS / METERED_REFRESH_MS, "a batch and a request for each");
    assert_eq!([stores.shown(HOME, "R", "state"), stores.shown(PLANT, "P", "state")], ["quiet"; 2]);
    stores.publish(PLANT, "r.a", "1");
    stores.publish(HOME, "p.a", "2");
    stores.pass(20);
    assert_eq!([stores.words(HOME, "R"), stores.words(PLANT, "P")], ["1", "2"]);
    assert_eq!(stores.shown(PLANT, "P", "state"), "current");
}

#[test]
fn a_source_gathers_messages_and_a_mirror_does_not() {
    let mut stores = stores();
    for word in ["1", "2", "3"] {
        stores.publish(PLANT, "r.a", word);
        stores.publish(HOME, "p.a", word);
        stores.pass(100);
    }
    assert_eq!([stores.words(HOME, "R"), stores.words(PLANT, "P")], ["1", "1 2 3"]);
    stores.pass(METERED_LINGER_MS);
    assert_eq!(stores.words(HOME, "R"), "1 2 3");
}

#[test]
fn a_mirror_that_rests_learns_of_a_lost_batch_and_of_a_lost_run() {
    let mut stores = stores();
    stores.cut = Some(PLANT);
    stores.publish(HOME, "p.a", "1");
    stores.pass(100);
    assert_eq!(stores.shown(PLANT, "P", "state"), "quiet");
    stores.cut = None;
    stores.pass(11_000);
    assert_eq!(stores.words(PLANT, "P"), "1");

    stores.homes[HOME].keeper.lose_origin(BrokerIndex(5));
    stores.publish(HOME, "p.a", "2");
    stores.pass(1_000);
    assert_eq!(stores.words(PLANT, "P"), "1 2");
}

#[test]
fn a_copy_that_has_missed_the_end_of_a_rest_gets_an_answer_soon() {
    let mut stores = stores();
    stores.cut = Some(PLANT);
    stores.pass(METERED_REFRESH_MS);
    assert_eq!(stores.shown(PLANT, "P", "state"), "unreachable");
    stores.cut = None;
    stores.pass(26_000);
    assert!(["current", "quiet"].contains(&stores.shown(PLANT, "P", "state").as_str().unwrap()));
}

#[test]
fn a_full_source_fetches_its_refused_message_once_an_hour_and_at_once_when_there_is_room() {
    let mut stores = Stores::new(false);
    meter(&mut stores);
    stores.homes[HOME].keeper.quota.compresses = false;
    stores.create(PLANT, "R", json!({ "subjects": ["r.>"] }));
    stores.create(
        HOME,
        "R",
        json!({ "sources": [origin("R", "plant")], "retention": "workqueue", "max_msgs": 1, "discard": "new" }),
    );
    let large = "x".repeat(100_000);
    stores.publish(PLANT, "r.a", &format!("1 {large}"));
    stores.pass(60_000);
    assert_eq!(stores.shown(HOME, "R", "state"), "full");
    let before = stores.carried_bytes;
    stores.pass(2 * 3_600_000);
    assert!(stores.carried_bytes - before < 3 * large.len(), "{}", stores.carried_bytes - before);

    stores.ask(HOME, "STREAM.MSG.DELETE.R", &json!({ "seq": 1 }));
    stores.pass(1_000);
    assert!(stores.words(HOME, "R") == large);
}

/// Returns stores that have been idle for a minute, with a subscriber of `up.>` at the home and one of `down.>` at the
/// plant.
fn devices() -> (Devices, usize, usize) {
    let mut devices = Devices::new(false, MqttTerms::default());
    meter(&mut devices.stores);
    devices.pass(1_000);
    let office = devices.add_subscriber("office", HOME, "up.>", 1);
    let press = devices.add_subscriber("press", PLANT, "down.>", 1);
    devices.pass(60_000);
    (devices, office, press)
}

#[test]
fn peer_sessions_rest_and_only_the_site_gathers_messages() {
    let (mut devices, office, press) = devices();
    let carried = devices.stores.carried;
    devices.pass(METERED_REFRESH_MS / 2);
    assert_eq!(devices.stores.carried, carried);

    for word in ["1", "2", "3"] {
        devices.publish(press, "up.a", word);
        devices.publish(office, "down.a", word);
        devices.pass(100);
    }
    assert_eq!([devices.words(office), devices.words(press)], ["1", "1 2 3"]);
    devices.pass(METERED_LINGER_MS + METERED_LINGER_SLACK_MS);
    assert_eq!(devices.words(office), "1 2 3");
}

#[test]
fn a_batch_that_is_nearly_due_leaves_with_the_next_message() {
    let (mut devices, office, press) = devices();
    // The fifth message comes before the end of the usual wait, and the eighth after it.
    let mut arrived = Vec::new();
    for pause_ms in [900, 900, 900, 900, 1_400, 1_400, 1_400, 100] {
        devices.publish(press, "up.a", "x");
        devices.pass(100);
        arrived.push(devices.words(office).split_whitespace().count());
        devices.pass(pause_ms - 100);
    }
    assert_eq!(arrived, [1, 1, 1, 1, 5, 5, 5, 8]);
}

#[test]
fn a_peer_that_rests_learns_of_a_lost_batch() {
    let (mut devices, office, press) = devices();
    devices.stores.cut = Some(PLANT);
    devices.publish(office, "down.a", "1");
    devices.publish(press, "up.a", "2");
    devices.pass(15_000);
    devices.stores.cut = None;
    devices.pass(10_000);
    assert_eq!([devices.words(press), devices.words(office)], ["1", "2"]);
}

#[test]
fn a_peer_whose_confirmation_was_lost_repeats_it_and_rests_again() {
    let (mut devices, office, press) = devices();
    // The message fills the window. An empty batch follows it, after which the plant rests.
    let large = "x".repeat(200_000);
    devices.stores.loses = |sender, _| sender == PLANT;
    devices.publish(office, "down.a", &large);
    devices.pass(100);
    devices.publish(office, "down.a", "2");
    devices.pass(12_000);
    assert!(devices.words(press) == large);
    devices.stores.loses = |_, _| false;
    devices.pass(10_000);
    assert!(devices.words(press) == format!("{large} 2"));

    devices.pass(60_000);
    let carried = devices.stores.carried;
    devices.pass(METERED_REFRESH_MS / 2);
    assert_eq!(devices.stores.carried, carried);
}

#[test]
fn idle_copies_on_a_calm_edge_ask_rarely_and_get_each_message_at_once() {
    let carried_in_ten_minutes = |pace| {
        let mut stores = stores_at(pace);
        let carried = stores.carried;
        for _ in 0..600 {
            stores.pass(1_000);
            assert_eq!([stores.shown(HOME, "R", "state"), stores.shown(PLANT, "P", "state")], ["current"; 2]);
        }
        stores.carried - carried
    };
    assert!(4 * carried_in_ten_minutes(Pace::Calm) < carried_in_ten_minutes(Pace::Fast));

    for idle_ms in (0..30_000).step_by(7_000) {
        let mut stores = stores_at(Pace::Calm);
        stores.pass(idle_ms);
        for word in ["1", "2"] {
            stores.publish(PLANT, "r.a", word);
            stores.publish(HOME, "p.a", word);
            stores.pass(20);
        }
        assert_eq!([stores.words(HOME, "R"), stores.words(PLANT, "P")], ["1 2"; 2]);
    }
}

#[test]
fn a_copy_on_a_calm_edge_confirms_each_message_at_once() {
    let mut stores = stores_at(Pace::Calm);
    for pause_ms in [1_000, 40_000, 1_000, 10_000, 10_000, 10_000, 10_000] {
        stores.pass(pause_ms);
        stores.publish(PLANT, "r.a", "1");
        stores.pass(20);
        assert_eq!(
            stores.ask(PLANT, "CONSUMER.LIST.R", &json!({}))["consumers"][0]["num_pending"],
            0,
            "after {pause_ms} ms"
        );
    }
}

#[test]
fn a_copy_on_a_calm_edge_learns_of_a_lost_run_and_of_a_silent_origin() {
    let mut stores = stores_at(Pace::Calm);
    stores.homes[HOME].keeper.lose_origin(BrokerIndex(5));
    stores.publish(HOME, "p.a", "1");
    stores.pass(1_000);
    assert_eq!(stores.words(PLANT, "P"), "1");

    stores.pass(60_000);
    stores.cut = Some(PLANT);
    stores.pass(35_000);
    assert_eq!(stores.shown(PLANT, "P", "state"), "unreachable");
}
