//! Files that do not belong together: from another moment, from another store, or from a copy that has gone on by
//! itself.

use std::path::Path;

use glocal_stream::store::Term;
use redb::TableDefinition;

use super::{Image, Model, SMALL, Site, refused, row, tenant, writes};
use crate::limits::BLOCK_BYTES;

const PARTS: [&str; 3] = ["streams.redb", "streams.log", "streams.values"];

/// Returns `base` with some of its parts from another image.
fn mix(base: &Image, other: &Image, parts: &[&str]) -> Image {
    let is_taken = |name: &Path| parts.iter().any(|part| name.starts_with(part));
    let mut mixed = base.clone();
    mixed.files.retain(|name, _| !is_taken(name));
    mixed.files.extend(other.files.clone().into_iter().filter(|(name, _)| is_taken(name)));
    mixed
}

/// Opens files, stores more messages, and leaves the last ones in the log.
fn gone_on(image: &Image, count: u64) -> (Site, Model) {
    let site = image.site(SMALL);
    site.fill("a", count);
    site.store.files().checkpoint().unwrap();
    site.commit(writes("a", Term(0), &[row(1000, "only in the log")])).unwrap();
    let rows = site.rows("a");
    (site, rows)
}

fn first() -> Image {
    gone_on(&Image::default(), 4).0.stop()
}

/// Checks that the store refuses a mix, and changes neither log nor segments.
#[track_caller]
fn assert_refused(mixed: &Image, reason: &str) {
    let site = mixed.site(SMALL);
    refused(site.store.own(&tenant("a")), reason);
    assert!(!site.store.run_maintenance());
    assert!(mix(&site.stop(), mixed, &["streams.redb"]) == *mixed, "a file has changed");
}

#[test]
fn files_of_different_moments_are_refused_and_nothing_is_deleted() {
    let stopped = first();
    let (site, _) = gone_on(&stopped, 4);
    let running = Image::of(site.dir.path());
    site.fill("a", 30);
    site.store.files().checkpoint().unwrap();
    site.commit(writes("a", Term(0), &[row(1001, "only in the log")])).unwrap();
    site.store.files().checkpoint().unwrap();
    let rows = site.rows("a");
    let new = site.kill();
    for old in [stopped, running] {
        assert_refused(&mix(&new, &old, &["streams.redb"]), "streams.log is newer than streams.redb");
        assert_refused(&mix(&new, &old, &["streams.redb", "streams.values"]), "streams.log is newer");
        assert_refused(&mix(&new, &old, &["streams.redb", "streams.log"]), "is newer than streams.redb");
        assert_refused(&mix(&new, &old, &["streams.log"]), "streams.log is older than streams.redb");
        assert_refused(&mix(&new, &old, &["streams.log", "streams.values"]), "streams.log is older");

        // Old segments are the same as missing ones: the other messages are served, with a warning.
        let site = mix(&new, &old, &["streams.values"]).site(SMALL);
        site.settle();
        assert!(!site.store.files().incomplete_segments().is_empty());
        assert!(mix(&site.stop(), &new, &["streams.values"]).site(SMALL).rows("a") == rows);
    }
}

#[test]
fn the_log_of_the_last_stop_does_not_hide_commits_before_a_kill() {
    let old = first();
    let site = old.site(SMALL);
    site.commit(writes("a", Term(0), &[row(7, "only in the log")])).unwrap();
    assert_refused(&mix(&site.kill(), &old, &["streams.log"]), "streams.log is older");
}

#[test]
fn files_of_another_store_or_of_a_fork_are_refused() {
    let (own, foreign) = (first(), first());
    for part in PARTS {
        assert_refused(&mix(&own, &foreign, &[part]), "belongs to another store");
    }
    let mut extra = own.clone();
    extra.files.insert("streams.values/9".into(), foreign.clone().file("streams.values/1").clone());
    assert_refused(&extra, "streams.values/9 belongs to another store");

    let [left, right] = [5, 5].map(|count| gone_on(&own, count).0.kill());
    assert_refused(&mix(&left, &right, &["streams.log"]), "another copy of the store");
}

/// Returns files as a release without stamps wrote them, as far as an opening can tell.
fn without_stamps(image: &Image) -> Image {
    let site = image.site(SMALL);
    let database = redb::Database::open(site.path("streams.redb")).unwrap();
    let transaction = database.begin_write().unwrap();
    assert!(transaction.delete_table(TableDefinition::<(), ()>::new("lineage")).unwrap());
    transaction.commit().unwrap();
    drop(database);
    let mut image = site.kill();
    image.file("streams.log")[SMALL.log_bytes - BLOCK_BYTES..].fill(0);
    for (_, segment) in image.files.iter_mut().filter(|(name, _)| name.starts_with("streams.values")) {
        segment.copy_within(BLOCK_BYTES..2 * BLOCK_BYTES, 0);
    }
    image
}

#[test]
fn stores_without_stamps_open_and_their_segments_are_not_taken_for_dead() {
    let old = first();
    let (site, rows) = gone_on(&old, 30);
    let stamped = site.kill();
    let (old, new) = (without_stamps(&old), without_stamps(&stamped));
    assert!(new.site(SMALL).rows("a") == rows);
    assert_refused(&mix(&new, &old, &["streams.redb"]), "is newer than streams.redb");
    assert_refused(&mix(&stamped, &old, &["streams.redb"]), "streams.log is newer");

    // After a crash, a segment that nothing points to may be a remainder. It is kept all the same.
    let mut crashed = new.clone();
    crashed.file("streams.redb")[9] |= 2;
    crashed.files.insert("streams.values/9".into(), new.clone().file("streams.values/1").clone());
    let site = crashed.site(SMALL);
    site.settle();
    assert!(site.rows("a") == rows && site.segments().contains_key(&9));

    // It may also be the only sign of an older database, so the warning lasts as long as the file.
    let site = site.restart();
    site.settle();
    assert!(site.store.warnings()[0].contains("does not know the segment 9"));
    std::fs::remove_file(site.path("streams.values/9")).unwrap();
    assert!(site.store.warnings().is_empty());
}
