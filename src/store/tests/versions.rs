//! Files that a later release wrote are refused by name, and stay as they are.

use super::{REPLACE, Site, tenant};
use crate::version::FORMAT;

const REFUSAL: &str = "has format version 3; this release reads up to version 2";

/// Returns a closed store with rows, whose database has the next version. `crashes` leaves it in need of a repair.
fn newer_store(crashes: bool) -> tempfile::TempDir {
    let site = Site::new();
    site.fill("acme", 3);
    drop(site.store);
    let path = site.dir.path().join("streams.redb");
    let database = redb::Database::open(&path).unwrap();
    let transaction = database.begin_write().unwrap();
    transaction.open_table(FORMAT).unwrap().insert((), 3).unwrap();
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
    let Site { store, dir: _dir } = Site::at(dir);
    let error = store.own(&tenant("acme")).unwrap_err().to_string();
    assert!(error.contains(&format!("streams.redb {REFUSAL}")), "{error}");
    assert!(store.erase(&tenant("acme"), None).is_err());
    store.tend();
    drop(store);
    assert!(std::fs::read(&path).unwrap() == before);
}

#[test]
fn a_newer_database_is_refused_after_a_crash() {
    let site = Site::at(newer_store(true));
    let error = site.store.own(&tenant("acme")).unwrap_err().to_string();
    assert!(error.contains(REFUSAL), "{error}");
}

#[test]
fn a_newer_export_is_refused_and_replaces_nothing() {
    let site = Site::new();
    let rows = site.fill("acme", 3);
    let mut export = Vec::new();
    site.store.export(&tenant("acme"), None, &mut export).unwrap();
    export[..16].copy_from_slice(b"glocal-streams-2");
    let error = site.store.import(&tenant("acme"), REPLACE, &mut &export[..]).unwrap_err().to_string();
    assert!(error.starts_with("the export has format version 2; this release reads up to version 1"), "{error}");
    assert_eq!(site.rows("acme"), rows);
}
