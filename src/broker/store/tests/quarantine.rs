//! Answered changes that a damaged page cannot take.

use glocal_stream::key::{Key, Kind};
use glocal_stream::store::{CommitError, KeyRange, Row, Term};

use super::{Image, Limits, SMALL, Site, key, refused, row, tenant, writes};
use crate::address::address;

const TENANTS: [&str; 3] = ["a", "b", "c"];

/// Returns a store in which each tenant has 1,000 messages, and redb cannot parse the page with message 500 of `b`.
fn damaged() -> Image {
    let site = Site::with(SMALL);
    let rows: Vec<_> = (0..1000).map(|number| row(number, vec![7; 200])).collect();
    for name in TENANTS {
        site.commit(writes(name, Term(0), &rows)).unwrap();
    }
    let address = address(site.raw("b").0, key(500));
    let mut image = site.stop();
    let has_row = |page: &[u8]| page[0] == 1 && page.windows(address.len()).any(|bytes| bytes == address);
    for page in image.file("streams.redb").chunks_mut(4096).filter(|page| has_row(page)) {
        // The first byte of a page is its type.
        page[0] ^= 4;
    }
    image
}

fn read(site: &Site, name: &str, numbers: std::ops::Range<u64>) -> Option<Vec<Row>> {
    site.store.own(&tenant(name)).unwrap();
    let range = KeyRange::new(key(numbers.start), key(numbers.end));
    site.store.read(&tenant(name), &[range], usize::MAX).ok().filter(|read| read.rest.is_empty()).map(|read| read.rows)
}

fn read_key(site: &Site, key: Key) -> Vec<Row> {
    site.store.own(&tenant("b")).unwrap();
    site.store.read(&tenant("b"), &[KeyRange::new(key, key.next())], 1).unwrap().rows
}

#[test]
fn a_damaged_page_stops_no_checkpoint_and_no_start_and_loses_no_answered_change() {
    for is_killed_first in [false, true] {
        let mut site = damaged().site(SMALL);
        assert_eq!(read(&site, "b", 500..501), None);
        let large = row(500, vec![1; 5000]);
        site.delete("b", 400..499);
        site.commit(writes("b", Term(0), std::slice::from_ref(&large))).unwrap();
        if is_killed_first {
            site = site.restart();
        }

        // All tenants continue through several logs, and the damaged one also in the same stream.
        for number in 1000..1020 {
            for name in TENANTS {
                site.commit(writes(name, Term(0), &[row(number, vec![2; 20_000])])).unwrap();
                site.delete(name, number - 1..number);
            }
        }
        for _ in 0..2 {
            site.settle();
            assert_eq!(read_key(&site, key(500)), std::slice::from_ref(&large));
            assert_eq!(read(&site, "b", 400..499), Some(Vec::new()));
            for name in TENANTS {
                assert_eq!(read(&site, name, 0..400).unwrap().len(), 400);
                assert_eq!(read(&site, name, 600..2000).unwrap().len(), 400);
            }
            site = site.restart();
        }
    }
}

#[test]
fn the_commit_that_meets_a_damaged_page_succeeds_for_all_its_tenants() {
    let site = damaged().site(SMALL);
    let rows: Vec<_> = (300..700).map(|number| row(number, "new")).collect();
    let changes = TENANTS.map(|name| writes(name, site.store.own(&tenant(name)).unwrap(), &rows));
    site.store.commit(&changes).unwrap();
    let site = site.restart();
    assert!(read(&site, "a", 300..700).unwrap() == rows && read(&site, "c", 300..700).unwrap() == rows);
    assert!(rows.iter().all(|row| read_key(&site, row.key) == std::slice::from_ref(row)));
}

#[test]
fn held_changes_have_a_limit_that_refuses_only_rows_of_quarantined_pages() {
    let site = damaged().site(Limits { held_bytes: 1000, ..SMALL });
    let rows: Vec<_> = (498..503).map(|number| row(number, vec![1; 300])).collect();
    site.commit(writes("b", Term(0), &rows)).unwrap();
    site.store.files().checkpoint().unwrap();

    let changes = TENANTS.map(|name| writes(name, site.store.own(&tenant(name)).unwrap(), &rows));
    let result = site.store.commit(&changes);
    assert!(matches!(&result, Err(CommitError::Deposed(deposed)) if *deposed == [tenant("b")]), "{result:?}");
    refused(site.store.own(&tenant("b")), "belong on a damaged page");
    let state = Row { key: Key::new(Kind::State, 1, 0, 0), value: "state".into() };
    site.commit(writes("b", Term(0), &[state, row(2000, "new")])).unwrap();
    site.delete("b", 490..510);
    site.store.files().checkpoint().unwrap();
    site.commit(writes("b", Term(0), &rows)).unwrap();
}

#[test]
fn deletions_beside_a_damaged_page_are_held_only_for_its_margins() {
    let site = damaged().site(Limits { held_bytes: 5000, ..SMALL });
    for start in (0..1000).step_by(25) {
        site.delete("b", start..start + 25);
        site.store.files().checkpoint().unwrap();
    }
    for start in (1000..2000).step_by(100) {
        let rows: Vec<_> = (start..start + 100).map(|number| row(number, vec![7; 200])).collect();
        site.commit(writes("b", Term(0), &rows)).unwrap();
        site.store.files().checkpoint().unwrap();
        assert_eq!(read(&site, "b", 0..3000), Some(rows));
        site.delete("b", start..start + 100);
    }
    site.commit(writes("b", Term(0), &[row(500, "the limit of held changes is not reached")])).unwrap();
    let site = site.restart();
    assert_eq!(read(&site, "b", 0..3000).unwrap().len(), 1);

    site.store.erase(&tenant("b"), None).unwrap();
    site.settle();
    assert!(site.store.files().snapshot().unwrap().garbage().unwrap().is_empty());
    assert!(site.rows("a").len() == 1000 && site.rows("c").len() == 1000);
    assert!(
        site.restart()
            .store
            .check(None, &mut |_| Ok(()))
            .unwrap()
            .findings
            .iter()
            .all(|(_, one)| one.kind == "message")
    );
}
