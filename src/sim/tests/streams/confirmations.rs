//! The confirmation of a copy rides on the origin's next commit, and its loss does no harm.

use glocal_stream::key::Kind;
use glocal_stream::limits::DEFERRED_MS_MAX;

use super::stores::{HOME, PLANT, Stores, TENANT, padding};
use super::*;

const RETENTIONS: [&str; 3] = ["limits", "workqueue", "interest"];

/// Returns stores in which the home collects the stream `S` of the plant, and the plant mirrors a stream of the home.
fn collecting(retention: &str) -> Stores {
    let mut stores = Stores::new(1);
    let origin = |name: &str, store: &str| json!({ "name": name, "external": { "api": format!("$JS.{store}.API") } });
    stores.create(PLANT, &json!({ "name": "S", "subjects": ["s"], "retention": retention }));
    stores.create(HOME, &json!({ "name": "S", "sources": [origin("S", "plant")] }));
    stores.create(HOME, &json!({ "name": "ORDERS" }));
    stores.create(PLANT, &json!({ "name": "ORDERS", "mirror": origin("ORDERS", "home") }));
    stores.pass(20_000);
    stores
}

/// Publishes a reading at the plant, and lets 10 s pass.
fn read(stores: &mut Stores, number: u64) {
    stores.send(PLANT, "s", "", &format!("{number} {}", padding(number, 80)));
    stores.pass(10_000);
}

fn stored_messages(stores: &Stores) -> usize {
    messages_at(stores, PLANT)
}

fn messages_at(stores: &Stores, store: usize) -> usize {
    stores.worlds[store].rows.keys().filter(|(_, key)| key.kind == Kind::Message).count()
}

#[test]
fn a_lone_reading_costs_its_site_one_commit() {
    for retention in RETENTIONS {
        let mut stores = collecting(retention);
        let before = stores.worlds[PLANT].commits;
        for number in 1..=20 {
            read(&mut stores, number);
            let info = stores.ask(PLANT, "CONSUMER.LIST.S", &json!({}));
            assert_eq!(info["consumers"][0]["num_pending"], 0, "{retention}");
        }
        assert_eq!(stores.worlds[PLANT].commits - before, 20, "{retention}");
        assert_eq!(stores.messages(HOME, "S").len(), 20, "{retention}");
    }
}

#[test]
fn a_lost_confirmation_causes_no_repeat_at_the_home() {
    for retention in RETENTIONS {
        let mut stores = collecting(retention);
        for number in 1..=3 {
            read(&mut stores, number);
            assert!(stored_messages(&stores) > 0);
            stores.worlds[PLANT].crash();
            stores.pass(30_000);
        }
        assert_eq!(stores.messages(HOME, "S"), [(1, 1), (2, 2), (3, 3)], "{retention}");
        assert_eq!(stores.messages(PLANT, "S").len(), if retention == "limits" { 3 } else { 0 }, "{retention}");
        let source = &stores.ask(HOME, "STREAM.INFO.S", &json!({}))["sources"][0];
        assert_eq!((&source["missed"], &source["restarts"]), (&json!(0), &json!(0)), "{retention}");
    }
}

#[test]
fn a_stop_a_drain_a_full_disk_and_old_age_store_the_confirmation() {
    let causes: [fn(&mut Stores); 4] = [
        |stores| assert!(stores.worlds[PLANT].home.set_leaving(true)),
        |stores| stores.worlds[PLANT].change_terms(TENANT, |terms| terms.is_draining = true),
        |stores| stores.worlds[PLANT].home.set_full(true),
        |stores| stores.pass(DEFERRED_MS_MAX),
    ];
    for (number, cause) in causes.into_iter().enumerate() {
        let mut stores = collecting("workqueue");
        read(&mut stores, 1);
        assert_eq!(stored_messages(&stores), 1);
        cause(&mut stores);
        stores.pass(100);
        assert_eq!(stored_messages(&stores), 0, "cause {number}");
    }
}

#[test]
fn the_confirmation_of_a_backlog_is_stored_at_once() {
    let mut stores = collecting("workqueue");
    for number in 1..=1000 {
        stores.send(PLANT, "s", "", &format!("{number} "));
    }
    stores.pass(10_000);
    assert_eq!(stores.ask(HOME, "STREAM.INFO.S", &json!({}))["state"]["messages"], 1000);
    assert!(stored_messages(&stores) < 300, "{} are left", stored_messages(&stores));
}

#[test]
fn a_deferred_confirmation_does_not_lengthen_the_time_of_an_unsynced_acknowledgement() {
    let mut stores = collecting("limits");
    let worker = json!({ "ack_policy": "explicit", "metadata": { "glocal.sync": "none" } });
    stores.worlds[PLANT].create_queue(TENANT, "JOBS", worker);
    stores.send(PLANT, "jobs.1", "", "job");
    read(&mut stores, 1);

    let world = &mut stores.worlds[PLANT];
    let before = world.commits;
    let pull = world.send(TENANT, "$JS.API.CONSUMER.MSG.NEXT.JOBS.w", "", "1");
    world.pass(10);
    let job = world.take(pull).unwrap();
    assert_eq!(job.commits, before, "the delivery has waited for a commit");
    world.send(TENANT, &job.answer.reply, "", "+ACK");
    world.pass(90);
    assert_eq!(stored_messages(&stores), 1, "only the reading stays");
}

#[test]
fn the_mirror_of_a_bucket_learns_of_a_deletion_only_when_it_is_stored() {
    let mut stores = Stores::new(1);
    let origin = json!({ "name": "KV_c", "external": { "api": "$JS.plant.API" } });
    stores.create(PLANT, &json!({ "name": "KV_c", "subjects": ["s"], "retention": "interest" }));
    stores.create(HOME, &json!({ "name": "KV_c", "mirror": origin }));
    stores.pass(20_000);
    stores.send(PLANT, "s", "", "1 ");

    // The numbers of messages on the disks of the plant and the home, after each change.
    let mut history = vec![[0, 0]];
    for _ in 0..10_000 {
        stores.pass(1);
        history.push([PLANT, HOME].map(|store| messages_at(&stores, store)));
    }
    history.dedup();
    assert_eq!(history, [[0, 0], [1, 0], [1, 1], [0, 1], [0, 0]]);
}
