//! Segments: their counts, the return of their space, and damage.

use std::os::unix::fs::MetadataExt;
use std::sync::atomic::Ordering;

use glocal_stream::store::{CommitError, KeyRange, TenantChanges, Term};
use redb::ReadableTable;

use super::{Limits, Model, Random, SMALL, Site, apply, key, refused, row, tenant, writes};
use crate::StoreError;
use crate::ledger::SEGMENTS;

/// Stores messages of 10 kB in batches, and deletes all but every tenth. Returns the survivors.
fn thin_out(site: &Site, count: u64) -> Model {
    let rows: Vec<_> = (0..count).map(|number| row(number, Random(number).bytes(10_000))).collect();
    for batch in rows.chunks(5) {
        site.commit(writes("a", Term(0), batch)).unwrap();
    }
    let deleted = (0..count).step_by(10).map(|kept| KeyRange::new(key(kept + 1), key(kept + 10))).collect();
    site.commit(TenantChanges { deleted, ..writes("a", Term(0), &[]) }).unwrap();
    site.store.files().checkpoint().unwrap();
    rows.into_iter().step_by(10).map(|row| (row.key, row.value)).collect()
}

fn stored_bytes(site: &Site) -> u64 {
    site.segments().values().sum()
}

fn read_one(site: &Site, number: u64) -> Result<usize, StoreError> {
    site.store.own(&tenant("a"))?;
    Ok(site.store.read(&tenant("a"), &[KeyRange::new(key(number), key(number + 1))], 1)?.rows.len())
}

#[test]
fn rows_and_counts_agree_with_a_model_through_compactions_and_restarts() {
    let mut site = Site::with(SMALL);
    let mut random = Random(7);
    let mut models = ["a", "b"].map(|name| (name, Model::new()));
    for step in 0..150 {
        let (name, model) = &mut models[step % 2];
        let mut changes = random.changes(name, 50);
        changes.written.truncate(random.pick(&[1, 2, 10]));
        apply(model, &changes);
        site.commit(changes).unwrap();
        match random.below(20) {
            0 => site = site.restart(),
            1 => site.store.rotate(&tenant(name)).unwrap(),
            2 => site.recount(),
            3..12 => _ = site.store.run_maintenance(),
            12..17 => site.store.tables.run_due_checkpoint(),
            _ => {}
        }
        assert!(site.rows(name) == *model, "step {step}");
    }
    for (name, _) in models {
        site.delete(name, 0..50);
    }
    site.settle();
    site.recount();
    assert!(stored_bytes(&site) < 2 * SMALL.compaction_step_bytes, "{:?}", site.segments());
}

#[test]
fn with_one_survivor_in_ten_the_space_returns_without_a_restart() {
    let site = Site::with(SMALL);
    let rows = thin_out(&site, 400);
    assert!(stored_bytes(&site) > 4_000_000);
    let written = site.recorder().written_bytes.load(Ordering::SeqCst);
    site.settle();
    let bound = 400_000 * 3 / 2 + SMALL.dead_bytes + 2 * SMALL.segment_bytes;
    assert!(stored_bytes(&site) < bound, "{}", stored_bytes(&site));
    assert!(site.recorder().written_bytes.load(Ordering::SeqCst) - written < 4_000_000, "dead values are not copied");
    site.recount();
    assert!(site.restart().rows("a") == rows);
}

#[test]
fn messages_of_4_kib_in_commits_of_128_kib_are_written_and_stored_about_once() {
    let site = Site::new();
    site.fill("a", 0);
    let before = site.recorder().written_bytes.load(Ordering::SeqCst);
    for first in (0..2048).step_by(32) {
        let rows: Vec<_> = (first..first + 32).map(|number| row(number, vec![1; 4096])).collect();
        site.commit(writes("a", Term(0), &rows)).unwrap();
    }
    site.settle();
    let written = site.recorder().written_bytes.load(Ordering::SeqCst) - before;
    let stored = stored_bytes(&site) + site.path("streams.redb").metadata().unwrap().blocks() * 512;
    assert!(written.max(stored) < 2048 * 4096 * 12 / 10, "{written} bytes written, {stored} stored");
}

#[test]
fn only_a_full_disk_compacts_a_few_dead_bytes_and_an_open_segment() {
    let site = Site::with(Limits { segment_bytes: 1 << 20, dead_bytes: 1 << 20, ..SMALL });
    site.fill("a", 20);
    site.delete("a", 0..5);
    site.settle();
    assert!(stored_bytes(&site) > 200_000);
    site.lose_reserve();
    site.settle();
    assert!(stored_bytes(&site) < 170_000 && site.rows("a").len() == 15, "{:?}", site.segments());
}

#[test]
fn a_segment_stays_until_its_last_reader_has_ended() {
    let site = Site::with(SMALL);
    site.fill("a", 20);
    let (space, rows) = site.raw("a");
    let snapshot = site.store.tables.snapshot().unwrap();
    site.delete("a", 0..20);
    site.settle();
    assert!(snapshot.rows(space, &[KeyRange::ALL], usize::MAX).unwrap().rows == rows);
    drop(snapshot);
    site.settle();
    assert!(site.segments().is_empty());

    // Its number is not used again.
    let site = site.restart();
    site.fill("a", 20);
    assert_eq!(Vec::from_iter(site.segments().into_keys()), [2]);
}

#[test]
fn a_segment_to_which_only_the_log_points_stays() {
    let site = Site::with(SMALL);
    site.commit(writes("a", Term(0), &[row(0, "small")])).unwrap();
    let rows = site.fill("a", 20);
    while site.store.run_maintenance() {}
    assert!(site.rows("a") == rows && site.restart().rows("a") == rows);
}

#[test]
fn a_compaction_does_not_bring_back_rows_that_change_during_its_copy() {
    let site = Site::with(SMALL);
    thin_out(&site, 100);
    let is_deleted = std::cell::Cell::new(false);
    // The turn as the writer that follows the first copy commits its pointer.
    let writer = || {
        if site.segments().values().any(|bytes| (1..40_000).contains(bytes)) && !is_deleted.replace(true) {
            site.delete("a", 0..100);
        }
        Ok(())
    };
    while site.store.files().reclaim(writer).unwrap() {}
    assert!(is_deleted.get() && site.rows("a").is_empty());
    site.recount();
}

#[test]
fn commits_do_not_wait_while_a_compaction_copies_or_deletes() {
    struct Turn<'a>(&'a Site, &'a std::cell::Cell<u64>);
    impl Drop for Turn<'_> {
        fn drop(&mut self) {
            self.1.set(stored_bytes(self.0));
        }
    }
    let site = Site::with(SMALL);
    thin_out(&site, 100);
    let after_turn = std::cell::Cell::new(stored_bytes(&site));
    let changed_between_turns = std::cell::Cell::new(0);
    let before = stored_bytes(&site);
    let writer = || {
        changed_between_turns.update(|sum| sum + after_turn.get().cast_signed() - stored_bytes(&site).cast_signed());
        Ok(Turn(&site, &after_turn))
    };
    while site.store.files().reclaim(writer).unwrap() {
        site.store.tables.run_due_checkpoint();
    }
    assert!(stored_bytes(&site) < before / 2);
    assert_eq!(changed_between_turns.get(), (before - stored_bytes(&site)).cast_signed());
}

/// Does some work while a commit of `a` waits for the sync of its large values. Returns the result of that commit.
fn beside_a_batch(site: &Site, work: impl FnOnce()) -> Result<(), CommitError> {
    let changes = [writes("a", site.store.own(&tenant("a")).unwrap(), &[row(1, vec![1; 100_000])])];
    let mut result = Ok(());
    site.recorder().segments.hold(|| result = site.store.commit(&changes), work);
    result
}

#[test]
fn a_batch_delays_no_other_commit_and_survives_what_happens_before_its_turn() {
    let events: [&dyn Fn(&Site); 3] = [
        &|site| site.commit(writes("b", Term(0), &[row(1, "small")])).unwrap(),
        &|site| site.store.files().open().unwrap(),
        &|site| site.store.rotate(&tenant("a")).unwrap(),
    ];
    for event in events {
        let site = Site::with(SMALL);
        site.fill("a", 0);
        // The segment is long enough to be deleted as soon as it counts as empty.
        site.fill("a", 5);
        site.delete("a", 0..5);
        let result = beside_a_batch(&site, || {
            event(&site);
            site.settle();
        });
        result.unwrap();
        site.settle();
        site.recount();
        assert_eq!(site.restart().rows("a")[&key(1)], vec![1; 100_000]);
    }
}

#[test]
fn a_batch_of_a_term_that_ends_before_its_turn_is_not_stored() {
    let site = Site::with(SMALL);
    site.fill("a", 0);
    let result = beside_a_batch(&site, || _ = site.store.own(&tenant("a")));
    assert!(matches!(result, Err(CommitError::Deposed(_))), "{result:?}");
    site.settle();
    assert!(site.rows("a").is_empty() && site.segments().is_empty());
}

/// `GLOCAL_FLIPS` sets the number of bits.
#[test]
fn no_flipped_bit_in_a_segment_hurts_more_than_one_message_even_in_a_compaction() {
    let flips = std::env::var("GLOCAL_FLIPS").map_or(16, |text| text.parse().unwrap());
    let site = Site::with(SMALL);
    let rows = thin_out(&site, 30);
    let image = site.stop();
    let mut random = Random(3);
    let mut reported = 0;
    for flip in 0..flips {
        let mut image = image.clone();
        let file = image.file("streams.values/1");
        // The first entry lives. Bits are taken in turn from its header, its value, the whole file, and the stamp
        // before it.
        let (start, length) = [(4096, 34), (4096, 10_000), (0, file.len() as u64), (0, 40)][flip % 4];
        let bit = 8 * start + random.below(8 * length);
        file[usize::try_from(bit / 8).unwrap()] ^= 1 << (bit % 8);
        let site = image.site(SMALL);
        let damaged = || Vec::from_iter(rows.keys().filter(|key| read_one(&site, key.a).ok() != Some(1)));
        let before = damaged();
        site.settle();
        assert!(before.len() <= 1 && damaged() == before, "bit {bit}");
        assert!(before.iter().all(|key| matches!(read_one(&site, key.a), Err(StoreError::Damaged(_)))));
        site.recount();
        reported += before.len();
    }
    println!("{flips} flipped bits in segments: {reported} damaged one message, and the others changed no read");
    assert!(reported >= flips / 4);
}

#[test]
fn a_missing_segment_hurts_only_its_messages_until_it_is_back() {
    let site = Site::with(SMALL);
    let rows = thin_out(&site, 30);
    let site = site.restart();
    std::fs::rename(site.path("streams.values/1"), site.path("away")).unwrap();
    assert!(matches!(read_one(&site, 0), Err(StoreError::Damaged(_))));
    site.settle();
    assert_eq!(read_one(&site, 20).unwrap(), 1);
    std::fs::rename(site.path("away"), site.path("streams.values/1")).unwrap();
    assert!(site.rows("a") == rows);
}

#[test]
fn a_rotation_keeps_the_old_key_while_a_segment_is_away() {
    let site = Site::with(SMALL);
    let a = tenant("a");
    let rows = thin_out(&site, 30);
    let old = site.raw("a").1.remove(0).value;
    let site = site.restart();
    std::fs::rename(site.path("streams.values/1"), site.path("away")).unwrap();
    site.store.rotate(&a).unwrap();
    site.settle();
    refused(site.store.is_rotating(&a), "the old key of 'a' is kept, because 2 of its rows cannot be read");
    std::fs::rename(site.path("away"), site.path("streams.values/1")).unwrap();
    assert!(site.rows("a") == rows);

    site.store.rotate(&a).unwrap();
    site.settle();
    let head = site.store.tables.snapshot().unwrap().head(&a).unwrap().unwrap();
    assert!(!head.is_rotating && !site.store.master.open(&a, &head).unwrap().has_key_for(&old));
    assert!(site.rows("a") == rows);
}

#[test]
fn a_segment_with_a_damaged_or_missing_count_is_kept() {
    for is_missing in [false, true] {
        let site = Site::with(SMALL);
        let rows = site.fill("a", 20);
        let site = site.stop().site(SMALL);
        let database = redb::Database::open(site.path("streams.redb")).unwrap();
        let transaction = database.begin_write().unwrap();
        let mut table = transaction.open_table(SEGMENTS).unwrap();
        let (_, checksum) = table.get(1).unwrap().unwrap().value();
        if is_missing { table.remove(1) } else { table.insert(1, (0, checksum)) }.unwrap();
        drop(table);
        transaction.commit().unwrap();
        drop(database);
        site.settle();
        assert!(site.restart().rows("a") == rows);
    }
}
