//! Files of earlier releases are upgraded. Those of a later one are refused by name, and stay as they are.

use glocal_stream::key::{Key, Kind};
use glocal_stream::store::{Row, Term};
use redb::{ReadableDatabase, TableDefinition};

use super::{INLINE, Image, Limits, REPLACE, SMALL, Site, refused, tenant, writes};
use crate::version::FORMAT;

const REFUSAL: &str = "has format version 11; this release reads up to version 10";

const fn table(name: &str) -> TableDefinition<'_, (), (u64, u64)> {
    TableDefinition::new(name)
}

/// Returns the row of a source with those that it needs.
pub(super) fn rows_of_a_source() -> [Row; 4] {
    let keys = [(Kind::Tenant, 0, 0), (Kind::Stream, 1, 0), (Kind::State, 1, 0), (Kind::Source, 1, 2)];
    keys.map(|(kind, stream, a)| Row { key: Key::new(kind, stream, a, 0), value: "value".into() })
}

pub(super) fn rows_of_a_session() -> [Row; 2] {
    [Kind::Session, Kind::Queued].map(|kind| Row { key: Key::new(kind, 1, 1, 0), value: "value".into() })
}

/// Returns the files that an earlier version would have for a store without segments.
pub(super) fn downgrade(site: Site, version: u64) -> Image {
    site.store.finish();
    let site = site.restart();
    std::fs::remove_file(site.path("streams.log")).unwrap();
    std::fs::remove_dir(site.path("streams.values")).unwrap();
    let database = redb::Database::open(site.path("streams.redb")).unwrap();
    let transaction = database.begin_write().unwrap();
    transaction.rename_table(table("sizes-3"), table(if version == 1 { "sizes" } else { "sizes-2" })).unwrap();
    transaction.open_table(FORMAT).unwrap().insert((), version).unwrap();
    let since_2 = if version == 1 { &["format", "checksums", "garbage"][..] } else { &[] };
    for name in ["checkpoint", "held", "segments", "lineage"].iter().chain(since_2) {
        assert!(transaction.delete_table(table(name)).unwrap());
    }
    transaction.commit().unwrap();
    drop(database);
    site.kill()
}

#[test]
fn an_upgrade_keeps_rows_in_place_continues_an_erasure_and_locks_out_older_releases() {
    for version in [1, 2] {
        let site = Site::with(INLINE);
        let rows = site.fill("acme", 3);
        site.fill("beta", 3);
        site.store.erase(&tenant("beta"), None).unwrap();
        let site = downgrade(site, version).site(SMALL);
        assert_eq!(site.rows("acme"), rows);
        assert!(site.settle() == 1 && site.segments().is_empty());

        site.store.rotate(&tenant("acme")).unwrap();
        site.settle();
        assert!(site.store.files().live_bytes().values().sum::<u64>() > 30_000, "a rotation moves large values");
        let site = site.restart();
        assert_eq!(site.rows("acme"), rows);

        // The release of version 1 needs its table of sizes, and that of version 2 reads the version.
        let site = site.stop().site(SMALL);
        let database = redb::Database::open(site.path("streams.redb")).unwrap();
        assert!(database.begin_read().unwrap().open_table(table("sizes")).is_err());
        assert_eq!(crate::version::of_database(&database).unwrap(), 10);
    }
}

#[test]
fn an_old_database_beside_newer_segments_is_refused_and_they_stay() {
    let old = Site::with(INLINE);
    old.fill("acme", 3);
    let new = Site::with(SMALL);
    new.fill("acme", 3);
    let mut image = new.stop();
    image.files.extend(downgrade(old, 2).files);
    let site = image.site(SMALL);
    refused(site.store.own(&tenant("acme")), "belongs to another database");
    assert!(!site.store.run_maintenance() && site.segments().len() == 1);
}

#[test]
fn a_store_of_an_earlier_version_opens_with_its_log_and_gets_the_present_version() {
    for earlier in 3..=9 {
        let site = Site::new();
        site.fill("acme", 1);
        let rows = site.fill("acme", 3);
        let site = site.kill().without_copies().site(Limits::DEFAULT);
        let database = redb::Database::open(site.path("streams.redb")).unwrap();
        let transaction = database.begin_write().unwrap();
        transaction.open_table(FORMAT).unwrap().insert((), earlier).unwrap();
        transaction.commit().unwrap();
        drop(database);
        assert_eq!(site.rows("acme"), rows);
        let site = site.restart();
        assert_eq!(crate::version::of_file(&site.path("streams.redb"), &site.store.files().copies), Some(10));
    }
}

/// Returns a closed store with rows, whose database has the next version. `crashes` leaves it in need of a repair.
fn newer_store(crashes: bool) -> tempfile::TempDir {
    let site = Site::new();
    site.fill("acme", 3);
    drop(site.store);
    let path = site.dir.path().join("streams.redb");
    let database = redb::Database::open(&path).unwrap();
    let transaction = database.begin_write().unwrap();
    transaction.open_table(FORMAT).unwrap().insert((), 11).unwrap();
    transaction.commit().unwrap();
    let while_open = std::fs::read(&path).unwrap();
    drop(database);
    if crashes {
        std::fs::write(&path, while_open).unwrap();
    }
    site.dir
}

#[test]
fn a_newer_database_is_refused_and_keeps_its_bytes() {
    let dir = newer_store(false);
    let path = dir.path().join("streams.redb");
    let before = std::fs::read(&path).unwrap();
    let Site { store, dir: _dir } = Site::at(dir, Limits::DEFAULT);
    let error = store.own(&tenant("acme")).unwrap_err().to_string();
    assert!(error.contains(&format!("streams.redb {REFUSAL}")), "{error}");
    assert!(store.erase(&tenant("acme"), None).is_err());
    store.run_maintenance();
    drop(store);
    assert!(std::fs::read(&path).unwrap() == before);
}

#[test]
fn a_newer_database_is_refused_after_a_crash() {
    let site = Site::at(newer_store(true), Limits::DEFAULT);
    let error = site.store.own(&tenant("acme")).unwrap_err().to_string();
    assert!(error.contains(REFUSAL), "{error}");
}

#[test]
fn a_newer_export_is_refused_and_replaces_nothing() {
    let site = Site::new();
    let rows = site.fill("acme", 3);
    let mut export = Vec::new();
    site.store.export(&tenant("acme"), None, &mut export).unwrap();
    export[..16].copy_from_slice(b"glocal-streams-5");
    let error = site.store.import(&tenant("acme"), REPLACE, &mut &export[..]).unwrap_err().to_string();
    assert!(error.starts_with("the export has format version 5; this release reads up to version 4"), "{error}");
    assert_eq!(site.rows("acme"), rows);
}

#[test]
fn stores_and_exports_have_one_version_whatever_their_rows() {
    let mut site = Site::new();
    site.fill("acme", 3);
    for rows in [&[][..], &rows_of_a_source(), &rows_of_a_session()] {
        site.commit(writes("acme", Term(0), rows)).unwrap();
        let export = site.export("acme");
        assert!(export.starts_with(b"glocal-streams-4"));
        let key = crate::Keys::read(&site.key_file()).unwrap().unwrap();
        let other = Site::new();
        other.store.import(&tenant("acme"), crate::Import { key: Some(&key), ..REPLACE }, &mut &export[..]).unwrap();
        assert_eq!(other.rows("acme"), site.rows("acme"));

        site.store.finish();
        site = site.restart();
        assert_eq!(crate::version::of_file(&site.path("streams.redb"), &site.store.files().copies), Some(10));
    }
}
