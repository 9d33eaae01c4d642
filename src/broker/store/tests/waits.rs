//! A small tenant waits for no checkpoint, whatever the others do.

use std::sync::atomic::Ordering;

use glocal_stream::store::Term;

use super::cluster::await_that;
use super::served::Served;
use super::versions::rows_of_a_source;
use super::{REPLACE, Site, row, tenant, writes};

fn database_syncs(site: &Site) -> u64 {
    site.recorder().database.arrivals.load(Ordering::SeqCst)
}

#[test]
fn the_first_stream_of_a_tenant_and_the_first_source_of_a_store_need_no_checkpoint() {
    for rows in [&[row(1, "first")][..], &rows_of_a_source()] {
        let site = Site::new();
        site.fill("small", 1);
        let before = database_syncs(&site);
        site.commit(writes("new", Term(0), rows)).unwrap();
        assert_eq!(database_syncs(&site), before);
        let stored = site.rows("new");
        assert_eq!(stored.len(), rows.len());
        assert!(site.store.tenants().unwrap().contains(&tenant("new")));
        assert_eq!(site.store.check(None, &mut |_| Ok(())).unwrap().tenants, 2);

        let site = site.restart();
        site.fill("third", 2);
        assert_eq!(site.rows("new"), stored);
        assert_eq!(site.settle(), 3);
    }
}

#[test]
fn no_command_of_an_operator_keeps_a_commit_waiting_for_its_checkpoint() {
    let commands: [fn(&Site, &[u8]); 5] = [
        |site, export| site.store.import(&tenant("acme"), REPLACE, &mut &*export).unwrap(),
        |site, _| site.store.erase(&tenant("acme"), None).unwrap(),
        |site, _| site.store.rotate(&tenant("acme")).unwrap(),
        |site, _| site.store.close(&tenant("acme"), None).unwrap(),
        |site, _| {
            site.write_key(std::fs::read_to_string(site.key_file()).unwrap() + &"5".repeat(64));
            site.store.rotate_master().unwrap();
        },
    ];
    for command in commands {
        let site = Site::new();
        site.fill("acme", 60);
        site.fill("small", 1);
        let export = site.export("acme");
        site.store.files().checkpoint().unwrap();
        std::thread::scope(|threads| {
            let commit = || {
                let small = threads.spawn(|| site.fill("small", 2));
                await_that(|| small.is_finished());
            };
            site.recorder().database.hold(|| command(&site, &export), commit);
        });

        let before = database_syncs(&site);
        assert!(site.store.run_maintenance() || !site.store.is_rotating(&tenant("acme")).unwrap_or(false));
        assert_eq!(database_syncs(&site), before, "a step of a chore is a checkpoint");
    }
}

#[test]
fn atomic_batches_with_new_subjects_keep_no_small_tenant_waiting_for_slow_checkpoints() {
    const SMALL: u16 = 6;
    const CHECKPOINT_MS: u64 = 400;
    let mut served = Served::new(Site::new(), SMALL + 1);
    for tenant in 0..=SMALL {
        served.create(tenant, "S", r#""allow_atomic":true,"max_msgs_per_subject":1"#);
    }
    let mut ends = Vec::new();
    for (tenant, number) in (0..SMALL).flat_map(|tenant| (1..=1000).map(move |number| (tenant, number))) {
        let end = if number == 1000 { "\r\nNats-Batch-Commit: 1" } else { "" };
        let header = format!("Nats-Batch-Id: b\r\nNats-Batch-Sequence: {number}{end}");
        let request = served.send(tenant, &format!("S.{number}"), &header, "value");
        ends.extend((number == 1000).then_some(request));
    }

    let mut due_since = None;
    for _ in 0..300 {
        let before = database_syncs(&served.site);
        let publish = served.send(SMALL, "S.small", "", "value");
        (0..10).for_each(|_| served.tick());
        let millis = served.millis;
        assert_eq!(database_syncs(&served.site), before, "at {millis} ms, a commit has waited for a checkpoint");
        assert!(served.take(publish).is_some_and(|answer| !answer.contains("error")), "at {millis} ms");
        if served.site.is_checkpoint_due() && millis >= *due_since.get_or_insert(millis) + CHECKPOINT_MS {
            served.site.store.tables.run_due_checkpoint();
            due_since = None;
        }
    }
    for end in ends {
        let answer = served.answer(end);
        assert!(answer.contains(r#""count":1000"#), "{answer}");
    }
}
