//! The log: what a commit costs, when it becomes a checkpoint, and what a start does with a damaged or missing log.

use glocal_stream::key::{Key, Kind};
use glocal_stream::store::{Row, Term};

use super::{Image, Model, SMALL, Site, refused, row, tenant, writes};
use crate::limits::BLOCK_BYTES;

/// Returns the files after a kill with three records in the log, and the rows after none to all of them.
fn killed() -> (Image, Vec<Model>) {
    let site = Site::with(SMALL);
    let mut states = Vec::new();
    for number in 0..4 {
        site.commit(writes("a", Term(0), &[row(number, "value")])).unwrap();
        states.push(site.rows("a"));
    }
    (site.kill(), states)
}

#[test]
fn a_small_commit_has_one_sync_and_only_a_batch_has_two() {
    let site = Site::new();
    site.fill("a", 10);
    for (rows, syncs) in [(0, 1), (1, 1), (6, 1), (7, 2)] {
        let before = site.syncs();
        site.fill("a", rows);
        assert_eq!(site.syncs() - before, syncs, "{rows} rows of 10 kB");
    }
}

#[test]
fn each_limit_of_the_memtable_causes_a_checkpoint() {
    let of_kind = |kind, a, bytes| Row { key: Key::new(kind, 1, a, 0), value: vec![1; bytes].into() };
    let rows = |kind, count, bytes| Vec::from_iter((0..count).map(|a| of_kind(kind, a, bytes)));
    let site = Site::with(SMALL);
    site.fill("a", 1);
    let freezes = |rows: &[Row]| {
        site.store.files().checkpoint().unwrap();
        site.commit(writes("a", Term(0), rows)).unwrap();
        site.is_checkpoint_due()
    };
    let scattered = SMALL.memtable_rows / Kind::Subject.weight();
    assert!(!freezes(&rows(Kind::Message, 255, 1)) && freezes(&rows(Kind::Message, 256, 1)));
    assert!(!freezes(&rows(Kind::Subject, scattered - 1, 1)) && freezes(&rows(Kind::Subject, scattered, 1)));
    assert!(!freezes(&rows(Kind::Index, 2, 11_000)) && freezes(&rows(Kind::Index, 4, 11_000)));
    site.store.tables.run_due_checkpoint();
    site.delete("a", 0..200);
    assert!(!site.is_checkpoint_due());
    site.delete("a", 200..256);
    assert!(site.is_checkpoint_due(), "deleted rows count");
    site.store.tables.run_due_checkpoint();

    // The same row, again and again, fills only the log.
    for _ in 0..SMALL.log_bytes / BLOCK_BYTES / 2 {
        assert!(!site.is_checkpoint_due());
        site.commit(writes("a", Term(0), &[row(1, "again")])).unwrap();
    }
    assert!(site.is_checkpoint_due());
    assert_eq!(site.path("streams.log").metadata().unwrap().len(), SMALL.log_bytes as u64);
}

/// With `GLOCAL_FLIPS`, each byte of the records gets a flipped bit.
#[test]
fn no_flipped_bit_in_the_log_loses_more_than_its_last_record_without_a_report() {
    let (image, states) = killed();
    let stride = if std::env::var_os("GLOCAL_FLIPS").is_some() { 1 } else { 19 };
    // Each record has a header, and one edit with one encrypted row.
    let record_bytes = 24 + 16 + 25 + 33 + "value".len();
    for (record, at) in (0..3).flat_map(|record| (0..record_bytes).step_by(stride).map(move |at| (record, at))) {
        let mut image = image.clone();
        image.file("streams.log")[record * BLOCK_BYTES + at] ^= 1 << (at % 8);
        let site = image.site(SMALL);
        if record == 2 {
            // Nothing tells this from a write that a power cut has torn.
            assert_eq!(site.rows("a"), states[2]);
        } else {
            refused(site.store.own(&tenant("a")), "streams.log is damaged");
            assert!(site.kill().file("streams.log") == image.file("streams.log"));
        }
    }
}

#[test]
fn a_store_without_one_of_its_files_is_refused_until_it_is_back() {
    let (image, states) = killed();
    for name in ["streams.log", "streams.values", "streams.redb"] {
        let site = image.site(SMALL);
        std::fs::rename(site.path(name), site.path("away")).unwrap();
        refused(site.store.own(&tenant("a")), &format!("{name} is missing"));
        assert!(!site.store.tables.is_absent() && !site.path(name).exists());
        std::fs::rename(site.path("away"), site.path(name)).unwrap();
        assert_eq!(site.restart().rows("a"), states[3]);
    }
}

#[test]
fn a_log_of_zeros_continues_from_the_last_checkpoint() {
    let (mut image, states) = killed();
    image.file("streams.log").truncate(BLOCK_BYTES);
    refused(image.site(SMALL).store.own(&tenant("a")), "replace it with 65536 zero bytes");
    *image.file("streams.log") = vec![0; SMALL.log_bytes];
    assert_eq!(image.site(SMALL).rows("a"), states[0]);

    // A store that was stopped has nothing in its log.
    let site = killed().0.site(SMALL);
    let rows = site.fill("a", 2).into_iter().chain(states[3].clone().into_iter().skip(2)).collect::<Model>();
    let mut image = site.stop();
    image.file("streams.log").fill(0);
    assert_eq!(image.site(SMALL).rows("a"), rows);
}

#[test]
fn a_flipped_bit_in_the_stored_id_does_not_hide_the_log() {
    let (mut image, states) = killed();
    let id = u64::from_be_bytes(*image.file("streams.log")[8..].first_chunk().unwrap()).to_le_bytes();
    let both = [id, id].concat();
    let places = image.file("streams.redb").windows(16).enumerate().filter(|(_, bytes)| *bytes == both);
    let places: Vec<_> = places.map(|(at, _)| at).collect();
    assert!(!places.is_empty());
    for copy in [0, 8] {
        let mut image = image.clone();
        places.iter().for_each(|at| image.file("streams.redb")[at + copy] ^= 1);
        assert_eq!(image.site(SMALL).rows("a"), states[3]);
    }
}
