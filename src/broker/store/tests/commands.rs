//! Rotation, erasure, export and import.

use std::io::Write;

use glocal_core::limits::EXPORT_BACKLOG_BYTES_MAX;
use glocal_stream::store::{KeyRange, TenantChanges, Term};

use super::{REPLACE, Random, Site, apply, key, refused, row, tenant, writes};
use crate::{Import, ImportTarget, Keys};

/// Output that calls a function before each write.
struct Watched<F>(Vec<u8>, F);

impl<F: FnMut()> Write for Watched<F> {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        self.1();
        self.0.write(bytes)
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

#[test]
fn a_rotation_survives_commits_restarts_and_another_rotation() {
    let mut site = Site::new();
    let a = tenant("a");
    let mut random = Random(1);
    let mut model = site.fill("a", 200);
    for restarts in [true, false] {
        let old = site.raw("a").1.remove(0).value;
        site.store.rotate(&a).unwrap();
        let mut steps = 0;
        while site.store.run_maintenance() {
            steps += 1;
            let changes = TenantChanges { deleted: Vec::new(), ..random.changes("a", 200) };
            apply(&mut model, &changes);
            site.commit(changes).unwrap();
            match steps {
                3 if restarts => site = site.restart(),
                3 => site.store.rotate(&a).unwrap(),
                _ => {}
            }
            assert!(site.rows("a") == model);
        }
        assert!(steps > 6 && !site.store.is_rotating(&a).unwrap());
        let head = site.store.tables.snapshot().unwrap().head(&a).unwrap().unwrap();
        assert!(!site.store.master.open(&a, &head).unwrap().has_key_for(&old), "the old key is deleted");
    }
}

#[test]
fn erasure_ends_the_term_and_deletes_the_rows_even_after_a_restart() {
    let site = Site::new();
    let a = tenant("a");
    let b = site.fill("b", 3);
    site.fill("a", 100);
    let small: Vec<_> = (100..1500).map(|number| row(number, vec![1; 400])).collect();
    site.commit(writes("a", Term(0), &small)).unwrap();
    let term = site.store.own(&a).unwrap();
    site.store.erase(&a, Some(1)).unwrap();
    refused(site.store.commit(&[writes("a", term, &[row(1, "late")])]), "another term");
    refused(site.store.read(&a, &[KeyRange::ALL], 1), "is over");
    assert!(site.rows("a").is_empty() && site.store.run_maintenance());
    let site = site.restart();
    let new = site.fill("a", 1);
    assert_eq!(site.settle(), 2);
    assert!(site.rows("a") == new && site.rows("b") == b);
    site.recount();
    refused(site.store.erase(&tenant("typo"), None), "stores no streams of 'typo'");
}

#[test]
fn an_export_under_load_is_a_state_that_existed() {
    let site = Site::new();
    let a = tenant("a");
    let mut random = Random(2);
    let mut states = vec![site.fill("a", 1000)];
    site.store.rotate(&a).unwrap();
    let mut out = Watched(Vec::new(), || {
        let gone = key(random.below(1000));
        let changes = TenantChanges { deleted: vec![KeyRange::new(gone, gone.next())], ..random.changes("a", 1000) };
        if random.below(4) == 0 {
            states.push(states.last().unwrap().clone());
            apply(states.last_mut().unwrap(), &changes);
            site.commit(changes).unwrap();
            site.store.run_maintenance();
        }
        refused(site.store.export(&a, None, &mut Vec::new()), "another export");
    });
    site.store.export(&a, None, &mut out).unwrap();
    site.store.import(&a, REPLACE, &mut &out.0[..]).unwrap();
    assert!(states[5..].contains(&site.rows("a")));
    assert_eq!(site.settle(), 1);
}

#[test]
fn an_export_fails_if_it_is_overtaken() {
    let site = Site::new();
    let a = tenant("a");
    site.fill("a", 1);
    let deleted = vec![KeyRange::new(key(0), key(0)); EXPORT_BACKLOG_BYTES_MAX / size_of::<KeyRange>() + 1];
    let mut flood = Some(TenantChanges { deleted, ..writes("a", Term(0), &[]) });
    let mut out = Watched(Vec::new(), || flood.take().into_iter().for_each(|flood| site.commit(flood).unwrap()));
    refused(site.store.export(&a, None, &mut out), "slower than the publishers");
    let mut out = Watched(Vec::new(), || site.store.erase(&a, Some(1)).unwrap());
    refused(site.store.export(&a, None, &mut out), "met an erasure");
}

#[test]
fn a_refused_import_changes_nothing() {
    let site = Site::new();
    let a = tenant("a");
    let exported = site.fill("a", 60);
    let file = site.export("a");
    let second = site.export("a");
    let rows = site.fill("a", 61);
    let next = |at: &usize| Some(at + 4 + u32::from_be_bytes(*file[*at..].first_chunk()?) as usize);
    let starts: Vec<_> = std::iter::successors(Some(32), next).collect();
    let import = |bytes: &[u8]| site.store.import(&a, REPLACE, &mut &*bytes);
    for pair in starts.windows(2) {
        refused(import(&file[..pair[0]]), "is incomplete");
        refused(import(&file[..pair[1] - 1]), "is incomplete");
        refused(import(&[&file[..pair[0]], &file[pair[1]..]].concat()), "the export is");
        refused(import(&[&file[..pair[0]], &second[pair[0]..]].concat()), "is damaged");
        refused(import(&[&file[..pair[0]], &[0xff; 4]].concat()), "is damaged");
    }
    refused(import(&file[1..]), "unknown format");
    refused(site.store.import(&tenant("b"), REPLACE, &mut &file[..]), "belongs to 'a'");
    refused(site.store.import(&a, Import { replaces: false, ..REPLACE }, &mut &file[..]), "--replace");
    refused(Site::new().store.import(&a, REPLACE, &mut &file[..]), "another key");
    assert!(site.settle() == 1 && site.rows("a") == rows);
    import(&file).unwrap();
    assert!(site.settle() == 1 && site.rows("a") == exported);
}

#[test]
fn only_one_home_serves_each_generation() {
    let old = Site::new();
    let new = Site::new();
    let a = tenant("a");
    let key = Keys::random().unwrap();
    let rows = old.fill("a", 3);
    let term = old.store.own(&a).unwrap();
    old.store.close(&a, Some(1)).unwrap();
    refused(old.store.commit(&[writes("a", term, &[row(1, "late")])]), "another term");
    let old = old.restart();
    let mut file = Vec::new();
    refused(old.store.own(&a), "closed for a move");
    old.store.export(&a, Some(&key), &mut file).unwrap();
    old.store.erase(&a, Some(1)).unwrap();
    refused(old.store.own(&a), "closed for a move");
    let import = Import { place: ImportTarget::home(2), replaces: false, key: Some(&key) };
    refused(old.store.import(&a, Import { place: ImportTarget::home(1), ..import }, &mut &file[..]), "has closed");

    new.store.set_generation(&a, 2);
    refused(new.store.own(&a), "glocal stream import");
    new.store.import(&a, import, &mut &file[..]).unwrap();
    assert!(new.rows("a") == rows);
    refused(new.store.import(&a, REPLACE, &mut &new.export("a")[..]), "has generation 2");
    for (generation, reason) in [(1, "load the newest bundle"), (4, "still has its streams of generation 2")] {
        new.store.set_generation(&a, generation);
        refused(new.store.own(&a), reason);
    }
    new.store.erase(&a, Some(4)).unwrap();
    assert!(new.fill("a", 1) == new.rows("a"));
}

#[test]
fn a_tenant_without_rows_moves_in_the_same_way() {
    let site = Site::new();
    let a = tenant("a");
    // Neither a stranger nor a home that waits for an import may claim that the tenant is empty.
    refused(site.store.close(&a, None), "stores no streams");
    refused(site.store.close(&a, Some(2)), "stores no streams");
    site.store.close(&a, Some(1)).unwrap();
    refused(site.store.own(&a), "closed for a move");
    site.store.import(&a, REPLACE, &mut &site.export("a")[..]).unwrap();
    assert!(site.rows("a").is_empty());
}

#[test]
fn messages_leave_half_of_the_reserve_to_deletions() {
    let site = Site::new();
    let a = tenant("a");
    site.fill("a", 2);
    site.lose_reserve();
    site.store.rotate(&a).unwrap();
    site.settle();
    refused(site.store.is_rotating(&a), "disk is full");
    refused(site.store.import(&a, REPLACE, &mut &site.export("a")[..]), "disk is full");
    refused(site.commit(writes("a", Term(0), &[row(2, "x")])), "disk is full");
    site.commit(TenantChanges { deleted: vec![KeyRange::new(key(0), key(1))], ..writes("a", Term(0), &[]) }).unwrap();
    std::fs::remove_dir(&site.store.files().disk.reserve.0).unwrap();
    site.settle();
    site.commit(writes("a", Term(0), &[row(2, "x")])).unwrap();
    assert!(!site.store.is_rotating(&a).unwrap());
}
