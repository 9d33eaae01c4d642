//! Refusals for keys that are not usable, and for values that were changed.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;

use glocal_stream::store::{CommitError, KeyRange, Term};

use super::{Site, key, refused, row, tenant, writes};
use crate::edit::Edit;
use crate::limits::KEY_FILE_BYTES_MAX;
use crate::{EncryptedStore, Keys, StoreError};

#[test]
fn a_bad_master_key_is_refused_until_it_is_repaired() {
    let mut site = Site::new();
    let rows = site.fill("a", 2);
    let good = fs::read_to_string(site.key_file()).unwrap();
    let foreign = Keys::random().unwrap().text();
    let cases = [
        (None, 0, "is missing"),
        (Some(String::new()), 0o600, "is malformed"),
        (Some(good[2..].to_owned()), 0o600, "is malformed"),
        (Some(format!("+{}", &good[1..])), 0o600, "is malformed"),
        (Some(format!("{good}rest")), 0o600, "is malformed"),
        (Some(good.clone() + &" ".repeat(KEY_FILE_BYTES_MAX)), 0o600, "is malformed"),
        (Some(format!("format 2\n{good}")), 0o600, "has format version 2"),
        (Some(good.clone()), 0o602, "chmod 600"),
        (Some(good.clone()), 0o604, "chmod 600"),
        (Some(foreign.to_string()), 0o600, "belongs to another store"),
    ];
    for (text, mode, reason) in cases {
        site = site.restart();
        fs::remove_file(site.key_file()).unwrap();
        if let Some(text) = &text {
            site.write_key(text);
            fs::set_permissions(site.key_file(), Permissions::from_mode(mode)).unwrap();
        }
        for name in ["a", "new"] {
            refused(site.store.own(&tenant(name)), reason);
            refused(site.store.commit(&[writes(name, Term(1), &[row(1, "x")])]), "another term");
        }
        refused(site.store.own_empty(&tenant("idle")).unwrap_or_else(|| site.store.own(&tenant("idle"))), reason);
        refused(site.store.close(&tenant("a"), Some(1)), reason);
        assert_eq!(fs::read_to_string(site.key_file()).ok(), text, "the store leaves the file alone");
        let _ = fs::remove_file(site.key_file());
        site.write_key(&good);
        assert!(site.rows("a") == rows && site.rows("new").is_empty());
    }
}

#[test]
fn keys_work_as_secret_stores_provide_them() {
    let mut site = Site::new();
    let rows = site.fill("a", 2);
    let good = fs::read_to_string(site.key_file()).unwrap();
    let volume = tempfile::tempdir().unwrap();
    let secret = volume.path().join("key");
    let key = good.trim();
    for (text, mode) in [(key.to_owned(), 0o440), (format!("{key}\n\n"), 0o660), (format!("\u{feff}{key}\r\n"), 0o400)]
    {
        site = site.restart();
        fs::write(&secret, text).unwrap();
        fs::set_permissions(&secret, Permissions::from_mode(mode)).unwrap();
        fs::set_permissions(volume.path(), Permissions::from_mode(0o500)).unwrap();
        fs::remove_file(site.key_file()).unwrap();
        std::os::unix::fs::symlink(&secret, site.key_file()).unwrap();
        assert!(site.rows("a") == rows, "{mode:o}");
        site.fill(&format!("new{mode:o}"), 1);
        fs::set_permissions(volume.path(), Permissions::from_mode(0o700)).unwrap();
        fs::remove_file(&secret).unwrap();
    }
}

#[test]
fn a_key_that_disappears_stops_only_new_tenants() {
    let site = Site::new();
    site.fill("a", 1);
    let changes = ["a", "b"].map(|name| writes(name, site.store.own(&tenant(name)).unwrap(), &[row(1, "x")]));
    fs::remove_file(site.key_file()).unwrap();
    let result = site.store.commit(&changes);
    let Err(CommitError::Deposed(deposed)) = result else { panic!("{result:?}") };
    assert_eq!(deposed, [tenant("b")]);
    refused(site.store.own(&tenant("b")), "is missing");
    site.store.commit(&changes[..1]).unwrap();
}

#[test]
fn nothing_is_stored_if_the_key_cannot_be_created() {
    let mut site = Site::new();
    site.store = EncryptedStore::new(
        crate::backend::Backend::Embedded(Box::new(crate::embedded::Embedded::new(site.dir.path()))),
        site.dir.path().join("missing/key"),
    );
    assert!(site.commit(writes("a", Term(0), &[row(1, "x")])).is_err());
    assert_eq!(fs::read_dir(site.dir.path()).unwrap().count(), 0);
}

#[test]
fn the_old_master_key_is_needed_until_it_is_rotated() {
    let site = Site::new();
    let a = site.fill("a", 2);
    refused(site.store.rotate_master(), "has only one key");
    let old = fs::read_to_string(site.key_file()).unwrap();
    let new = Keys::random().unwrap().text();
    site.write_key(old.clone() + &new);
    let b = site.fill("b", 3);
    site.write_key(&*new);
    refused(site.store.own(&tenant("a")), "does not decrypt the keys of 'a'");
    assert!(site.rows("b") == b, "other tenants continue");
    site.write_key(old.clone() + &new);
    assert_eq!(site.store.rotate_master().unwrap(), 2);
    let site = site.restart();
    site.write_key(&old);
    refused(site.store.own(&tenant("a")), "belongs to another store");
    site.write_key(&*new);
    assert!(site.rows("a") == a && site.rows("b") == b);
}

#[test]
fn changed_or_moved_values_are_errors_for_their_readers() {
    let site = Site::new();
    let a = tenant("a");
    assert!(site.fill("a", 2) == site.fill("b", 2));
    let (space, own) = site.raw("a");
    let (_, foreign) = site.raw("b");
    let value = own[1].value.to_vec();
    let mut forged = vec![own[0].value.to_vec(), foreign[1].value.to_vec(), value[..20].to_vec(), Vec::new()];
    for place in [0, 2, 10, 100, value.len() - 1] {
        forged.push(value.clone());
        forged.last_mut().unwrap()[place] ^= 1;
    }
    for value in forged {
        site.store.tables.write(&[], vec![(space, Edit { written: vec![row(1, value)], ..Edit::default() })]).unwrap();
        let read = site.store.read(&a, &[KeyRange::ALL], usize::MAX);
        assert!(matches!(read, Err(StoreError::Damaged(damaged)) if damaged == key(1)), "{read:?}");
        site.store.read(&a, &[KeyRange::new(key(0), key(1))], usize::MAX).unwrap();
    }
    site.store.rotate(&a).unwrap();
    site.settle();
    let read = site.store.read(&a, &[KeyRange::ALL], usize::MAX);
    assert!(matches!(read, Err(StoreError::Damaged(damaged)) if damaged == key(1)), "{read:?}");
    let head = site.store.tables.snapshot().unwrap().head(&tenant("b")).unwrap().unwrap();
    site.store.tables.write(&[(a.clone(), head)], Vec::new()).unwrap();
    refused(site.store.own(&a), "does not decrypt the keys of 'a'");
}
