//! Rows, heads and files that are missing without a trace of damage.

use glocal_stream::key::{Key, Kind};
use glocal_stream::store::{KeyRange, Row, TenantChanges, Term};
use redb::TableDefinition;

use super::cluster::{Cluster, await_active, await_that};
use super::postgres::{large, put};
use super::{REPLACE, SMALL, Site, refused, tenant, writes};
use crate::archive::Archive;
use crate::edit::Edit;
use crate::heads::HEADS;
use crate::{EncryptedStore, NO_STORE_FILE};

fn only(key: Key) -> KeyRange {
    KeyRange::new(key, key.next())
}

/// Returns the kind of each finding, and its number of missing rows.
fn findings(store: &EncryptedStore) -> Vec<(&'static str, u64)> {
    let inspection = store.check(None, &mut |_| Ok(())).unwrap();
    inspection.findings.iter().map(|(_, finding)| (finding.kind, finding.missing)).collect()
}

#[test]
fn rows_without_a_head_are_named_and_keep_the_master_key_until_they_are_given_up() {
    let site = Site::with(SMALL);
    site.fill("a", 3);
    let others = site.fill("b", 3);
    let site = site.stop().site(SMALL);
    let database = redb::Database::open(site.path("streams.redb")).unwrap();
    let transaction = database.begin_write().unwrap();
    transaction.open_table(HEADS).unwrap().remove("a").unwrap();
    transaction.open_table(TableDefinition::<&str, u64>::new("checksums")).unwrap().remove("a").unwrap();
    transaction.commit().unwrap();
    drop(database);

    assert_eq!(site.settle(), 2);
    assert!(site.store.warnings()[0].contains("head is missing"));
    assert_eq!(findings(&site.store)[0], ("head", 1));
    site.write_key(std::fs::read_to_string(site.key_file()).unwrap() + &"5".repeat(64));
    refused(site.store.rotate_master(), "head is missing");

    assert_eq!(site.store.delete_orphans().unwrap(), 1);
    let site = site.restart();
    assert!(site.settle() == 1 && site.store.warnings().is_empty() && site.rows("b") == others);
    assert_eq!(site.store.rotate_master().unwrap(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn on_postgres_rows_without_a_head_are_found_between_all_others() {
    needs!("openssl", "postgres");
    let cluster = Cluster::new();
    let first = cluster.broker("r/a");
    await_active(&first);
    for name in ["a", "b", "c", "d", "e", "f"] {
        put(&first, name, &[large(1)]).await;
    }
    first.retire().await;
    cluster.sql("DELETE FROM glocal_rows WHERE length(key) = 10 AND chr(get_byte(key, 9)) IN ('a', 'c', 'd', 'f')");

    let second = cluster.broker("r/b");
    await_active(&second);
    assert!(second.warnings()[0].contains("head is missing"));
    assert_eq!(second.run(|store| Ok(findings(store))).await.unwrap()[..4], [("head", 1); 4]);
    assert_eq!(second.run(EncryptedStore::delete_orphans).await.unwrap(), 4);
    await_that(|| cluster.number("SELECT count(*) FROM glocal_rows") == 4);
    assert!(second.warnings().is_empty());
}

#[test]
fn a_catalog_that_lacks_a_row_is_neither_exported_nor_imported() {
    let a = tenant("a");
    let parts = [(Kind::Stream, 0), (Kind::Consumer, 2), (Kind::State, 0), (Kind::Position, 2)];
    let keys = [Key::new(Kind::Tenant, 0, 0, 0)].into_iter().chain(parts.map(|(kind, a)| Key::new(kind, 1, a, 0)));
    let catalog: Vec<_> = keys.map(|key| Row { key, value: "value".into() }).collect();
    let site = Site::with(SMALL);
    for Row { key, .. } in &catalog {
        site.commit(writes("a", Term(0), &catalog)).unwrap();
        site.store.import(&a, REPLACE, &mut &site.export("a")[..]).unwrap();
        let rows = site.rows("a");

        let master = site.store.master.durable(&site.store.tables).unwrap();
        let mut file = Vec::new();
        let mut archive = Archive::create(&mut file as &mut dyn std::io::Write, &master, &a, "home", 1).unwrap();
        archive.write(&Edit { deleted: Vec::new(), written: catalog.clone() }).unwrap();
        archive.write(&Edit { deleted: vec![only(*key)], written: Vec::new() }).unwrap();
        archive.finish().unwrap();
        refused(site.store.import(&a, REPLACE, &mut &file[..]), &format!("the export lacks the row {key}"));
        assert!(site.settle() == 1 && site.rows("a") == rows);

        site.commit(TenantChanges { deleted: vec![only(*key)], ..writes("a", Term(0), &[]) }).unwrap();
        refused(site.store.export(&a, None, &mut Vec::new()), &format!("the row {key} of 'a' is missing"));
    }
}

#[test]
fn a_rotation_keeps_the_old_key_for_a_stream_without_any_row() {
    let site = Site::with(SMALL);
    // The fourth number of a tenant's row counts its messages.
    let usage = Row { key: Key::new(Kind::Tenant, 0, 0, 0), value: vec![0, 0, 1, 20, 0, 0, 0, 0, 0, 0, 0].into() };
    site.commit(writes("a", Term(0), &[usage])).unwrap();
    assert_eq!(findings(&site.store), [("message", 20)]);
    site.store.rotate(&tenant("a")).unwrap();
    site.settle();
    refused(site.store.is_rotating(&tenant("a")), "is kept, because 20 of its rows");
}

#[test]
fn segments_alone_are_no_absent_store() {
    let site = Site::with(SMALL);
    site.fill("a", 3);
    let mut image = site.stop();
    image.files.retain(|name, _| !name.ends_with("streams.redb") && !name.ends_with("streams.log"));
    let site = image.site(SMALL);
    assert!(!site.store.tables.is_absent());
    refused(site.store.tenants(), "streams.redb is missing");
}

#[test]
fn only_the_creation_of_a_store_deletes_the_note_of_its_absence() {
    let site = Site::with(SMALL);
    std::fs::write(site.path(NO_STORE_FILE), "").unwrap();
    assert!(site.rows("a").is_empty() && site.path(NO_STORE_FILE).exists());
    site.fill("a", 1);
    assert!(!site.path(NO_STORE_FILE).exists());
}
