//! Streams that exist at every site.

use std::sync::atomic::Ordering;

use super::stores::{HOME, MILL, PLANT, Stores, origin, site};
use super::*;
use crate::protocol::Definition;

fn marked(subjects: &[&str]) -> Value {
    json!({ "subjects": subjects, "sources": [origin("R", "*")], "metadata": { "glocal.at_sites": "true" } })
}

fn defined(is_cold: bool) -> Stores {
    let mut stores = Stores::new(is_cold);
    stores.create(HOME, "R", marked(&["r.>"]));
    stores.pass(100);
    stores
}

/// Returns the states at the plant and at the mill.
fn states(stores: &mut Stores, stream: &str) -> [String; 2] {
    let sites = stores.info(HOME, stream)["sites"].take();
    let state = |name| sites.as_array().unwrap().iter().find(|one| one["site"] == name).unwrap()["state"].clone();
    ["plant", "mill"].map(|name| state(name).as_str().unwrap().to_owned())
}

fn subjects(stores: &mut Stores, at: usize) -> Value {
    stores.info(at, "R")["config"]["subjects"].take()
}

fn gaps(stores: &Stores, at: usize) -> Vec<Gap> {
    let keeper = &stores.homes[at].keeper;
    keeper.survey_gaps(10, keeper.now)
}

#[test]
fn each_present_and_later_site_stores_and_the_home_collects() {
    for is_cold in [false, true] {
        let mut stores = Stores::new(is_cold);
        stores.set_sites(&[PLANT]);
        stores.create(HOME, "R", merged_with(marked(&["r.>"]), json!({ "max_msgs": 5, "max_msg_size": 900 })));
        stores.set_sites(&[PLANT, MILL]);
        stores.pass(1000);
        assert_eq!(states(&mut stores, "R"), ["current", "current"]);
        let config = stores.info(MILL, "R")["config"].take();
        assert_eq!(
            [&config["max_msgs"], &config["max_msg_size"], &config["discard"]],
            [&json!(-1), &json!(900), &json!("new")]
        );
        for (at, word) in [(PLANT, "a"), (MILL, "b"), (HOME, "c")] {
            stores.publish(at, "r.x", word);
            stores.pass(100);
        }
        assert_eq!(stores.words(HOME, "R"), "a b c");
        assert!([HOME, PLANT].iter().all(|at| gaps(&stores, *at).is_empty()));
    }
}

fn merged_with(config: Value, more: Value) -> Value {
    super::super::requests::answers::merged(config, more)
}

#[test]
fn a_change_in_a_cut_waits_and_a_taken_definition_is_not_sent_again() {
    let mut stores = defined(false);
    stores.cut = Some(MILL);
    stores.update(HOME, "R", marked(&["r.>", "s.>"]));
    stores.restart(HOME, None);
    assert_eq!(states(&mut stores, "R"), ["current", "waiting"]);
    stores.cut = None;
    stores.pass(6000);
    assert_eq!(subjects(&mut stores, MILL), json!(["r.>", "s.>"]));
    stores.loses = |_, answer| {
        assert!(!Definition::is_definition(&answer.payload));
        false
    };
    stores.update(HOME, "R", merged_with(marked(&["r.>", "s.>"]), json!({ "max_msgs": 9 })));
    stores.pass(30_000);
    assert_eq!(states(&mut stores, "R"), ["current", "current"]);
}

#[test]
fn a_site_gets_a_deleted_stream_back() {
    let mut stores = defined(false);
    stores.publish(PLANT, "r.x", "a");
    stores.ask(PLANT, "STREAM.DELETE.R", &json!({}));
    stores.pass(12_000);
    stores.publish(PLANT, "r.x", "b");
    stores.pass(1000);
    assert_eq!(stores.words(HOME, "R"), "a b");
}

#[test]
fn a_site_never_changes_an_unmarked_stream() {
    let mut stores = Stores::new(false);
    stores.create(PLANT, "R", json!({ "subjects": ["own.>"] }));
    stores.create(HOME, "R", marked(&["r.>"]));
    stores.publish(PLANT, "own.x", "a");
    stores.pass(1000);
    assert_eq!(states(&mut stores, "R"), ["conflict", "current"]);
    assert_eq!((subjects(&mut stores, PLANT), stores.words(HOME, "R")), (json!(["own.>"]), "a".to_owned()));
    assert!(matches!(gaps(&stores, HOME)[..], [Gap::NotTaken { state: DefinitionState::Conflict, .. }]));

    stores.update(
        PLANT,
        "R",
        json!({ "subjects": ["own.>"], "max_msgs": 7, "metadata": { "glocal.at_sites": "true" } }),
    );
    stores.pass(6000);
    assert_eq!(subjects(&mut stores, PLANT), json!(["r.>"]));
    assert_eq!(stores.info(PLANT, "R")["config"]["max_msgs"], 7);
}

#[test]
fn a_restored_home_undoes_nothing_and_its_next_change_counts_after_a_wrong_clock() {
    let mut stores = defined(false);
    let backup = stores.homes[HOME].rows.clone();
    let id = stores.homes[HOME].keeper.catalog.stream_id("R").unwrap();
    stores.homes[HOME].keeper.catalog.stream_mut(id).unwrap().row.defined.as_mut().unwrap().changed_ns = u64::MAX / 2;
    stores.update(HOME, "R", marked(&["r.>", "s.>"]));
    stores.restart(HOME, Some(&backup));
    stores.pass(6000);
    assert_eq!(states(&mut stores, "R"), ["conflict", "conflict"]);
    assert_eq!(subjects(&mut stores, PLANT), json!(["r.>", "s.>"]));

    stores.update(HOME, "R", marked(&["r.>", "t.>"]));
    stores.pass(2000);
    assert_eq!(states(&mut stores, "R"), ["current", "current"]);
    assert_eq!(subjects(&mut stores, PLANT), json!(["r.>", "t.>"]));
}

#[test]
fn a_definition_acts_with_the_rights_of_its_author_and_only_from_the_home() {
    let mut stores = defined(false);
    stores.peer.denies_x.store(true, Ordering::Relaxed);
    stores.update(HOME, "R", marked(&["r.>", "x.>"]));
    assert_eq!(states(&mut stores, "R"), ["refused", "refused"]);
    stores.peer.denies_x.store(false, Ordering::Relaxed);

    stores.peer.has_revoked_alice.store(true, Ordering::Relaxed);
    stores.pass(6000);
    assert_eq!(subjects(&mut stores, PLANT), json!(["r.>"]));
    stores.peer.has_revoked_alice.store(false, Ordering::Relaxed);

    stores.peer.is_site.store(true, Ordering::Relaxed);
    stores.pass(6000);
    assert_eq!(subjects(&mut stores, PLANT), json!(["r.>"]));
    stores.peer.is_site.store(false, Ordering::Relaxed);
    stores.pass(6000);
    assert_eq!(subjects(&mut stores, PLANT), json!(["r.>", "x.>"]));
}

#[test]
fn a_site_deletes_only_what_the_home_has_and_never_fills_up_with_its_link() {
    let mut stores = defined(true);
    stores.homes[PLANT].keeper.quota.bytes = 20_000;
    let word = "w".repeat(950);
    for _ in 0..60 {
        stores.publish(PLANT, "r.x", &word);
    }
    stores.pass(2000);
    assert!(stores.info(PLANT, "R")["state"]["bytes"].as_u64().is_some_and(|bytes| (8000..=10_000).contains(&bytes)));

    stores.cut = Some(PLANT);
    let stored = (0..40).filter(|_| stores.send(PLANT, "r.x", "", &word)["seq"].as_u64() > Some(0)).count();
    assert!((19..=21).contains(&stored), "{stored}");
    stores.cut = None;
    stores.homes[HOME].keeper.set_reachable(site(PLANT).as_ref(), true);
    stores.pass(3000);
    assert_eq!(stores.stored(HOME, "R").len(), 60 + stored);
    stores.publish(PLANT, "r.x", &word);
}

#[test]
fn a_log_with_a_limit_at_its_site_keeps_half_of_it_free_for_a_cut() {
    let word = "w".repeat(950);
    for own_limit in [json!({ "max_msgs": 10 }), json!({ "max_bytes": 10_500 })] {
        let mut stores = defined(true);
        let publish = |stores: &mut Stores, count: usize| {
            let mut is_stored = || {
                stores.pass(100);
                stores.send(PLANT, "r.x", "", &word)["seq"].as_u64() > Some(0)
            };
            (0..count).filter(|_| is_stored()).count()
        };
        assert_eq!(publish(&mut stores, 10), 10);
        stores.pass(100);
        let config = stores.info(PLANT, "R")["config"].take();
        stores.update(PLANT, "R", merged_with(config, own_limit));
        assert_eq!(publish(&mut stores, 30), 30);
        stores.pass(100);

        stores.cut = Some(PLANT);
        assert_eq!(publish(&mut stores, 30), 5);
        stores.cut = None;
        stores.homes[HOME].keeper.set_reachable(site(PLANT).as_ref(), true);
        stores.pass(3000);
        assert_eq!(stores.stored(HOME, "R").len(), 45);
    }
}

#[test]
fn a_bucket_gets_a_mirror_at_each_site() {
    let mut stores = Stores::new(false);
    let bucket = |history| json!({ "subjects": ["$KV.c.>"], "max_msgs_per_subject": history, "metadata": { "glocal.at_sites": "true" } });
    stores.create(HOME, "KV_c", bucket(1));
    stores.update(HOME, "KV_c", bucket(2));
    stores.publish(HOME, "$KV.c.k", "a b c");
    stores.pass(2000);
    assert_eq!([PLANT, MILL].map(|at| stores.words(at, "KV_c")), ["b c", "b c"]);
    stores.ask(MILL, "STREAM.DELETE.KV_c", &json!({}));
    stores.pass(2000);
    assert_eq!(stores.words(MILL, "KV_c"), "b c");
}

#[test]
fn a_site_names_streams_that_the_home_has_dropped_or_still_expects() {
    let mut stores = defined(false);
    stores.publish(PLANT, "r.x", "a");
    stores.update(HOME, "R", merged_with(marked(&["r.>"]), json!({ "metadata": {} })));
    stores.pass(1000);
    assert_eq!(gaps(&stores, PLANT), [Gap::Orphaned("R".to_owned())]);
    stores.publish(PLANT, "r.x", "b");
    stores.ask(PLANT, "STREAM.DELETE.R", &json!({}));
    stores.pass(12_000);
    assert_eq!(gaps(&stores, PLANT), [Gap::Expected("R".to_owned())]);
}

#[test]
fn a_mark_that_would_lose_messages_is_refused() {
    let mut stores = Stores::new(false);
    let mark = |value: &str| json!({ "metadata": { "glocal.at_sites": value } });
    for (at, name, config) in [
        (HOME, "R", mark("true")),
        (HOME, "R", merged_with(marked(&["r"]), mark("yes"))),
        (HOME, "S", marked(&["s"])),
        (PLANT, "KV_c", mark("true")),
    ] {
        let error = stores.configure(at, "CREATE", name, config);
        assert!(error["description"].as_str().is_some_and(|text| text.contains("glocal.at_sites")), "{error}");
    }
}
