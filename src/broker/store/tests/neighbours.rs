//! Damaged keys in pages that two tenants share.

use glocal_stream::key::{Key, Kind};
use glocal_stream::store::{KeyRange, Row, Term};

use super::{Image, Model, Random, SMALL, Site, key, tenant, writes};
use crate::address::address;

const TENANTS: [&str; 3] = ["acme", "beta", "cora"];

/// Returns a closed store in which each tenant has a catalog and messages. The last ones are in a segment.
fn store(messages: [u64; 3]) -> (Image, [Model; 3]) {
    let site = Site::with(SMALL);
    let mut random = Random(1);
    let models = [0, 1, 2].map(|number| {
        let catalog = [(Kind::Tenant, 0), (Kind::Stream, 1), (Kind::State, 1), (Kind::Ids, 1)];
        let catalog = catalog.into_iter().map(|(kind, stream)| Key::new(kind, stream, 0, 0));
        let keys = catalog.chain((1..=messages[number]).map(key));
        let length = |key: Key| if key.a + 2 > messages[number] { 600 } else { 8 };
        let rows: Vec<_> = keys.map(|key| Row { key, value: random.bytes(length(key)).into() }).collect();
        site.commit(writes(TENANTS[number], Term(0), &rows)).unwrap();
        rows.into_iter().map(|row| (row.key, row.value)).collect()
    });
    (site.stop(), models)
}

/// Returns a store in which bits are flipped behind the start of each copy of a pattern in a leaf.
fn flipped(image: &Image, pattern: &[u8], offset: usize, bits: u8) -> Site {
    let mut image = image.clone();
    let mut flips = 0;
    for leaf in image.file("streams.redb").chunks_mut(4096).filter(|page| page[0] == 1) {
        if let Some(at) = leaf.windows(pattern.len()).position(|bytes| bytes == pattern) {
            leaf[at + offset] ^= bits;
            flips += 1;
        }
    }
    assert!(flips > 0);
    image.site(SMALL)
}

/// Returns the ranges that a tenant cannot read whole: all rows, and each of the first and last ones alone.
fn failed_reads(site: &Site, name: &str, model: &Model) -> Vec<KeyRange> {
    site.store.own(&tenant(name)).unwrap();
    let ends = model.keys().take(6).chain(model.keys().rev().take(6));
    let mut ranges: Vec<_> = ends.map(|key| KeyRange::new(*key, key.next())).collect();
    let last = model.keys().last().unwrap().a;
    ranges.extend([
        KeyRange::ALL,
        KeyRange::new(key(last - 4), key(last + 50)),
        KeyRange::new(key(last + 1), KeyRange::ALL.end),
    ]);
    ranges.retain(|range| {
        let expected = model.range(range.start..range.end).map(|(key, value)| Row { key: *key, value: value.clone() });
        !site.store.read(&tenant(name), &[*range], usize::MAX).is_ok_and(|read| read.rows.into_iter().eq(expected))
    });
    ranges
}

#[test]
fn a_damaged_key_in_a_shared_page_fails_no_read_and_is_reported_once() {
    let (image, models) = store([250, 10, 10]);
    let owned: Vec<_> = models[1].keys().copied().collect();
    for (key, offset, bits) in [(owned[0], 0, 0x80), (owned[5], 7, 1), (owned[13], 8, 0x40)] {
        let site = flipped(&image, &address(2, key), offset, bits);
        for (name, model) in TENANTS.iter().zip(&models) {
            assert_eq!(failed_reads(&site, name, model), [], "{key}: {name}");
        }
        let repairs = |site: &Site| {
            let findings = site.store.check(None, &mut |_| Ok(())).unwrap().findings;
            findings.iter().filter(|(_, finding)| finding.kind == "repair").count()
        };
        assert!(site.store.warnings()[0].contains("has repaired damaged pages"));
        assert_eq!([repairs(&site), repairs(&site), site.store.warnings().len()], [1, 0, 0]);
        let site = site.stop().without_copies().site(SMALL);
        assert!(site.rows(TENANTS[1]) == models[1], "the page is restored in its place");
    }
}

#[test]
fn a_damaged_name_hides_no_head_of_another_tenant() {
    let (image, models) = store([10; 3]);
    // The name of 'beta' becomes the highest one, the lowest one, and no text.
    for bits in [0x10, 0x20, 0x80] {
        let mut image = image.clone().without_copies();
        let file = image.file("streams.redb");
        let heads = [&b"acmebetacora"[..], &1_u64.to_le_bytes()].concat();
        let places: Vec<_> = (0..file.len()).filter(|at| file[*at..].starts_with(&heads)).collect();
        assert!(!places.is_empty());
        places.iter().for_each(|at| file[at + 4] ^= bits);
        let site = image.site(SMALL);
        assert!(site.rows("acme") == models[0] && site.rows("cora") == models[2], "bits {bits}");
        assert!(site.store.own(&tenant("beta")).is_err());
    }
}
