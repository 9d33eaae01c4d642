//! Checkpoints beside the commits: the two memtables, and the two generations of the log.

use std::time::{Duration, Instant};

use glocal_stream::store::{KeyRange, Term};

use super::{Image, Model, Random, SMALL, Site, apply, key, refused, row, tenant, writes};
use crate::limits::{
    BEHIND_YIELD_US_MAX, BLOCK_BYTES, CHECKPOINT_YIELD_US_MAX, Limits, MEMTABLE_MS_MAX, QUIET_MEMTABLE_MS_MAX,
};

/// Number of small commits that fill one generation of the log.
const GENERATION: u64 = (SMALL.log_bytes / BLOCK_BYTES / 2) as u64;

fn put(site: &Site, number: u64) {
    site.commit(writes("a", Term(0), &[row(number, "value")])).unwrap();
}

/// Returns a store whose frozen memtable has the rows from 1 to [`GENERATION`].
fn frozen() -> Site {
    let site = Site::with(SMALL);
    (0..=GENERATION).for_each(|number| put(&site, number));
    site
}

#[test]
fn commits_reads_and_maintenance_continue_while_a_checkpoint_waits_for_the_disk() {
    let site = frozen();
    let lag = site.store.tables.lag();
    let (rows, killed) = site.during_checkpoint(|| {
        site.delete("a", 2..4);
        site.commit(writes("a", Term(0), &[row(3, "again"), row(4, "replaced"), row(100, vec![1; 30_000])])).unwrap();
        site.store.run_maintenance();
        put(&site, 101);
        assert!(!lag.is_behind());
        put(&site, 102);
        assert!(lag.is_behind(), "half of the rest of the log is used");
        (site.rows("a"), Image::of(site.dir.path()))
    });
    assert!(!lag.is_behind());
    assert_eq!(rows.len() as u64, GENERATION + 3);
    assert!(!rows.contains_key(&key(2)) && rows[&key(3)] == "again" && rows[&key(4)] == "replaced");
    assert!(site.rows("a") == rows && killed.site(SMALL).rows("a") == rows && site.restart().rows("a") == rows);
}

#[test]
fn a_commit_without_room_makes_the_checkpoint_itself() {
    let site = frozen();
    let syncs = |number| {
        let before = site.syncs();
        put(&site, number);
        site.syncs() - before
    };
    assert!((1..GENERATION).all(|number| syncs(100 + number) == 1));
    assert!(syncs(200) > 1 && !site.is_checkpoint_due());
    assert_eq!(site.restart().rows("a").len() as u64, 2 * GENERATION + 1);
}

#[test]
fn only_the_checkpoint_of_a_shared_store_yields() {
    for is_shared in [false, true] {
        let site = Site::with(SMALL);
        let courtesy = site.store.tables.embedded().unwrap().courtesy();
        courtesy.set_should_yield(is_shared);
        (0..=GENERATION).for_each(|number| put(&site, number));
        site.store.tables.run_due_checkpoint();
        assert_eq!(courtesy.has_yielded(), is_shared);
    }
}

#[test]
fn a_checkpoint_yields_less_when_the_store_is_behind_and_not_at_all_when_a_commit_waits() {
    let site = Site::with(SMALL);
    let courtesy = site.store.tables.embedded().unwrap().courtesy();
    courtesy.set_should_yield(true);
    (0..=GENERATION).for_each(|number| put(&site, number));
    assert_eq!(courtesy.allowance_us(), CHECKPOINT_YIELD_US_MAX);
    (1..GENERATION).for_each(|number| put(&site, 100 + number));
    assert_eq!(courtesy.allowance_us(), BEHIND_YIELD_US_MAX);
    put(&site, 200);
    assert_eq!(courtesy.allowance_us(), 0);
}

#[test]
fn damage_in_the_last_record_before_the_next_generation_is_no_torn_write() {
    let site = frozen();
    put(&site, 100);
    let mut image = site.kill();
    image.file("streams.log")[(SMALL.log_bytes / 2) - BLOCK_BYTES + 30] ^= 1;
    refused(image.site(SMALL).store.own(&tenant("a")), "streams.log is damaged");
}

#[test]
fn reads_and_replays_agree_with_a_model_while_the_log_wraps() {
    let site = Site::with(SMALL);
    let mut random = Random(11);
    let mut model = Model::new();
    let mut reads_of_both = 0;
    for step in 0..300 {
        let mut changes = random.changes("a", 30);
        for row in &mut changes.written {
            row.value.truncate(random.pick(&[8, 8, 600, 3000]));
        }
        apply(&mut model, &changes);
        site.commit(changes).unwrap();
        reads_of_both += u64::from(site.is_checkpoint_due());

        let range = KeyRange { is_backward: step % 2 == 0, ..KeyRange::new(key(random.below(10)), key(30)) };
        let mut expected: Vec<_> = model.range(range.start..range.end).collect();
        if range.is_backward {
            expected.reverse();
        }
        let read = site.store.read(&tenant("a"), &[range], usize::MAX).unwrap().rows;
        assert!(read.iter().map(|row| (&row.key, &row.value)).eq(expected), "step {step}");
        if step % 10 == 0 {
            assert!(Image::of(site.dir.path()).site(SMALL).rows("a") == model, "step {step}");
        }
        if random.below(2) == 0 {
            site.store.tables.run_due_checkpoint();
        }
    }
    assert!(reads_of_both > 50, "{reads_of_both}");
    site.recount();
}

#[test]
fn no_segment_is_deleted_while_only_a_frozen_memtable_or_its_checkpoint_needs_it() {
    let site = Site::with(SMALL);
    put(&site, 100);
    // The batch is in a segment already, and the checkpoint writes the other values to a second one.
    site.fill("a", 5);
    site.commit(writes("a", Term(0), &[row(6, vec![1; 20_000])])).unwrap();
    site.commit(writes("a", Term(0), &[row(7, vec![1; 20_000])])).unwrap();
    let rows = site.rows("a");
    site.during_checkpoint(|| while site.store.run_maintenance() {});
    assert_eq!(site.segments().len(), 2);
    site.recount();
    assert!(site.restart().rows("a") == rows);
}

#[test]
fn a_segment_that_grows_during_a_checkpoint_gets_the_stamp_of_the_next_one() {
    let site = frozen();
    site.during_checkpoint(|| site.fill("a", 5));
    let old = Image::of(site.dir.path());
    site.store.files().checkpoint().unwrap();
    let mut mixed = site.kill();
    mixed.files.extend(old.files.into_iter().filter(|(name, _)| !name.starts_with("streams.values")));
    refused(mixed.site(SMALL).store.own(&tenant("a")), "streams.values/1 is newer");
}

#[test]
fn a_memtable_grows_old_only_if_its_checkpoint_would_free_little() {
    // Each case has the size and the number of the stored rows, and how many of them are deleted.
    for (bytes, rows, deleted, frees_much) in
        [(100, 3000, 0, false), (100, 3000, 600, false), (100, 3000, 3000, true), (300_000, 2, 1, true)]
    {
        let site = Site::with(Limits::DEFAULT);
        let stored: Vec<_> = (0..rows).map(|number| row(number, vec![1; bytes])).collect();
        site.commit(writes("a", Term(0), &stored)).unwrap();
        site.store.files().checkpoint().unwrap();
        let began = Instant::now();
        put(&site, 5000);
        site.delete("a", 0..deleted);

        let is_due_at = |time: Instant, ms| {
            site.store.files().freeze_if_old(time + Duration::from_millis(ms));
            site.is_checkpoint_due()
        };
        assert!(!is_due_at(began, MEMTABLE_MS_MAX - 1));
        assert_eq!(is_due_at(Instant::now(), MEMTABLE_MS_MAX), frees_much, "{deleted} rows of {bytes} B");
        assert!(is_due_at(Instant::now(), QUIET_MEMTABLE_MS_MAX));
    }
}
