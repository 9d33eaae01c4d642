//! Restores of either end of a copy, long after the backup.

use super::stores::{HOME, PLANT, Stores, origin};
use super::*;

/// Returns stores in which the home collects the stream `R` of the plant.
fn collecting(entry: Value, more: Value) -> Stores {
    let mut stores = Stores::new(false);
    stores.create(PLANT, "R", json!({ "subjects": ["r.*"] }));
    stores.create(HOME, "R", answers::merged(json!({ "sources": [entry] }), more));
    stores
}

/// Starts the plant several times. It stores one message each time.
fn restart_plant(stores: &mut Stores, starts: u64) {
    for _ in 0..starts {
        stores.restart(PLANT, None);
        stores.publish(PLANT, "r.a", "later");
    }
}

fn figures(stores: &mut Stores) -> [u64; 3] {
    stores.cut = None;
    stores.pass(16_000);
    ["copied", "missed", "restarts"].map(|key| stores.shown(HOME, "R", key).as_u64().unwrap())
}

#[test]
fn after_hundreds_of_starts_an_import_at_either_end_repeats_nothing() {
    for (starts, is_cut) in [(10, false), (10, true), (300, false), (300, true)] {
        for imports_at in [HOME, PLANT] {
            let mut stores = collecting(origin("R", "plant"), json!({}));
            stores.publish(PLANT, "r.a", "old old old");
            // In a cut, the copy never stands in the life of the export.
            stores.cut = is_cut.then_some(PLANT);
            restart_plant(&mut stores, 12);
            let export = stores.homes[imports_at].rows.clone();
            restart_plant(&mut stores, starts);
            assert_eq!(figures(&mut stores), [15 + starts, 0, 0]);

            stores.restart(HOME, None);
            stores.cut = is_cut.then_some(PLANT);
            stores.restart(imports_at, Some(&export));
            restart_plant(&mut stores, 12);
            let expected = [27 + starts, 0, u64::from(imports_at == PLANT)];
            assert_eq!(figures(&mut stores), expected, "{starts} starts, cut: {is_cut}, import at {imports_at}");
            assert_eq!(stores.words(HOME, "R").matches("old").count(), 3);
        }
    }
}

#[test]
fn a_restored_mirror_continues_after_hundreds_of_starts_of_its_origin() {
    let mut stores = Stores::new(false);
    stores.create(PLANT, "R", json!({ "subjects": ["r.*"], "max_msgs": 250 }));
    stores.create(HOME, "R", json!({ "mirror": origin("R", "plant") }));
    stores.publish(PLANT, "r.a", &["old"; 100].join(" "));
    let export = stores.homes[HOME].rows.clone();
    restart_plant(&mut stores, 200);
    stores.restart(HOME, Some(&export));
    assert_eq!(figures(&mut stores), [300, 0, 0]);
}

#[test]
fn a_restore_that_loses_only_a_part_of_the_backlog_counts_this_part() {
    for (filter, starts, new) in [("", 0, 0), ("", 0, 9), ("r.a", 0, 9), ("", 20, 9), ("r.a", 20, 2)] {
        let entry = answers::merged(origin("R", "plant"), json!({ "filter_subject": filter }));
        let mut stores = collecting(entry.clone(), json!({ "max_msgs": 1, "discard": "new" }));
        stores.publish(PLANT, "r.a", "copied kept kept");
        stores.publish(PLANT, "r.b", "other other");
        let export = stores.homes[PLANT].rows.clone();
        stores.publish(PLANT, "r.a", "lost lost lost");
        restart_plant(&mut stores, starts);
        assert_eq!(figures(&mut stores), [1, 0, 0], "a start loses nothing");

        stores.cut = Some(PLANT);
        stores.restart(PLANT, Some(&export));
        (0..new).for_each(|_| stores.publish(PLANT, "r.a", "new"));
        stores.restart(HOME, None);
        assert_eq!(figures(&mut stores), [1, 3 + starts, 0], "filter '{filter}', {starts} starts, {new} new");
        stores.update(HOME, "R", json!({ "sources": [entry] }));
        assert_eq!(figures(&mut stores), [if filter.is_empty() { 5 } else { 3 } + new, 3 + starts, 0]);
    }
}
