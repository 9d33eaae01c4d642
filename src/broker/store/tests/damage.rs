//! Flipped bits, and zeroed and outdated pages, in the database of a store.

use std::collections::BTreeSet;

use glocal_stream::check::UNREADABLE;

use super::pages::{Harm, History};
use super::versions::downgrade;
use super::*;
use crate::StoreError;
use crate::edit::Edit;
use crate::heads::HEADS;

const TENANTS: [&str; 3] = ["acme", "beta", "cora"];
/// Keys of the rows that a home reads when it opens a tenant.
const CATALOG: KeyRange = KeyRange::new(Key::new(Kind::Tenant, 0, 0, 0), Key::new(Kind::Index, 0, 0, 0));

/// Returns rows of every kind in two streams, in the proportions of a work queue with small jobs.
fn rows_of_a_home(random: &mut Random) -> Vec<Row> {
    let mut keys = vec![CATALOG.start];
    for stream in 1..=2 {
        keys.extend([Kind::Stream, Kind::State].map(|kind| Key::new(kind, stream, 0, 0)));
        keys.extend([Kind::Consumer, Kind::Position, Kind::Open].map(|kind| Key::new(kind, stream, 3, 0)));
        keys.extend((0..10).flat_map(|block| [Kind::Ids, Kind::Index].map(|kind| Key::new(kind, stream, block, 0))));
        keys.extend((0..10).map(|_| Key::new(Kind::Subject, stream, random.next(), random.next())));
        keys.extend((1..=40).map(|seq| Key::new(Kind::Message, stream, seq, 0)));
        keys.extend((1..=3).map(|seq| Key::new(Kind::Schedule, stream, random.next() >> 1, seq)));
    }
    keys.into_iter().map(|key| Row { key, value: random.bytes(32).into() }).collect()
}

/// Returns the reads of a home for these rows.
fn reads(rows: &Model) -> Vec<KeyRange> {
    let mut reads = vec![CATALOG];
    for key in rows.keys().filter(|key| !key.kind.is_catalog()) {
        reads.push(KeyRange::new(*key, key.next()));
        if key.a % 8 == 1 || key.kind == Kind::Schedule {
            reads.push(KeyRange::new(*key, Key { a: u64::MAX, b: u64::MAX, ..*key }));
        }
    }
    reads
}

/// Closed store with three tenants, and with old versions of its pages.
struct Original {
    history: History,
    rows: [Model; 3],
}

impl Original {
    fn new() -> Self {
        let site = Site::with(SMALL);
        let mut random = Random(1);
        let mut earlier = Vec::new();
        let rows = TENANTS.map(|name| {
            let mut rows = rows_of_a_home(&mut random);
            for _ in 0..3 {
                for row in &mut rows {
                    let is_large = row.key.kind == Kind::Message && row.key.a % 4 == 1;
                    row.value = random.bytes(if is_large { 600 } else { 32 }).into();
                }
                site.commit(writes(name, Term(0), &rows)).unwrap();
                site.store.files().checkpoint().unwrap();
                earlier.push(std::fs::read(site.path("streams.redb")).unwrap());
            }
            rows.into_iter().map(|row| (row.key, row.value)).collect()
        });
        Self { history: History::new(site, earlier), rows }
    }

    fn without_copies() -> Self {
        let mut original = Self::new();
        original.history.image = original.history.image.without_copies();
        original
    }

    fn flip(&self, bit: usize) -> Harm {
        let page = bit / 8 / 4096;
        let mut content = self.history.file[4096 * page..][..4096].to_vec();
        content[bit / 8 % 4096] ^= 1 << (bit % 8);
        Harm { page, content }
    }

    /// Returns a store in which one bit is flipped, or `None` if no checksum of redb covers this bit.
    fn flipped(&self, bit: usize) -> Option<Site> {
        self.history.harmed(&self.flip(bit), SMALL)
    }

    /// Makes all reads. Returns the rows that could be read, and true if a read has failed or has ended early.
    fn read_all(&self, site: &Site, bit: usize) -> (BTreeSet<(usize, Key)>, bool) {
        let mut readable = BTreeSet::new();
        let mut is_reported = false;
        for (number, rows) in self.rows.iter().enumerate() {
            let tenant = tenant(TENANTS[number]);
            if site.store.own(&tenant).is_err() {
                is_reported = true;
                continue;
            }
            assert!(!site.store.is_empty(&tenant), "bit {bit}: {tenant} starts empty");
            for range in reads(rows) {
                let Ok(read) = site.store.read(&tenant, &[range], usize::MAX) else {
                    is_reported = true;
                    continue;
                };
                assert!(read.rows.iter().all(|row| rows.get(&row.key) == Some(&row.value)), "bit {bit}: wrong data");
                let is_whole = read.rows.len() == rows.range(range.start..range.end).count();
                assert!(is_whole || !read.rest.is_empty(), "bit {bit}: rows of {range:?} have vanished");
                is_reported |= !is_whole;
                readable.extend(read.rows.iter().map(|row| (number, row.key)));
            }
        }
        (readable, is_reported)
    }

    /// Reads and changes a store that is damaged at this bit. Returns true if a read has failed.
    fn check(&self, site: &Site, bit: usize) -> bool {
        // The values are noise, so only findings about the database count.
        let is_found = |found: crate::Inspection| {
            found.findings.iter().any(|(_, one)| ["page", "repair", "head"].contains(&one.kind))
        };
        let is_in_header = bit < 8 * 4096;
        assert!(
            site.store.check(None, &mut |_| Ok(())).map_or(true, is_found) || is_in_header,
            "bit {bit} is not found"
        );
        let (readable, is_reported) = self.read_all(site, bit);
        // Work on a damaged store may fail. It must not take sound rows with it.
        for _ in 0..3 {
            site.store.run_maintenance();
        }
        let doomed = KeyRange::new(key(10), key(20));
        let deletion = TenantChanges { deleted: vec![doomed], ..writes(TENANTS[1], Term(0), &[]) };
        let is_deleted = site.store.own(&deletion.tenant).is_ok() && site.commit(deletion).is_ok();
        if is_deleted {
            // The deletion is answered, so its checkpoint must not stop the store.
            site.store.files().checkpoint().unwrap_or_else(|error| panic!("bit {bit}: {error}"));
            for _ in 0..3 {
                site.store.run_maintenance();
            }
            for (number, key) in readable.into_iter().filter(|(number, key)| *number != 1 || !doomed.contains(key)) {
                let tenant = tenant(TENANTS[number]);
                let read = site.store.read(&tenant, &[KeyRange::new(key, key.next())], 1);
                let is_kept = read.is_ok_and(|read| read.rows.len() == 1);
                assert!(is_kept, "bit {bit}: {key} of {tenant} is gone");
            }
            let left = site.store.read(&tenant(TENANTS[1]), &[doomed], usize::MAX);
            assert!(!left.is_ok_and(|left| !left.rows.is_empty()), "bit {bit}: deleted rows are still there");
            self.rewrite(site, bit);
        }
        is_reported
    }

    /// Adds messages, and replaces every row. Whichever page is damaged, the store must continue.
    fn rewrite(&self, site: &Site, bit: usize) {
        for (name, rows) in TENANTS.iter().zip(&self.rows) {
            let replaced: Vec<_> = rows.keys().map(|key| Row { key: *key, value: "new".into() }).collect();
            let appended: Vec<_> = (41..60).map(|number| row(number, "new")).collect();
            for rows in [appended, replaced].iter().filter(|_| site.store.own(&tenant(name)).is_ok()) {
                site.commit(writes(name, Term(0), rows)).unwrap_or_else(|error| panic!("bit {bit}: {error:?}"));
                site.store.files().checkpoint().unwrap_or_else(|error| panic!("bit {bit}: {error}"));
            }
            let Ok(read) = site.store.read(&tenant(name), &reads(rows), usize::MAX) else { continue };
            let old = read.rows.iter().find(|row| row.value != "new").map(|row| row.key);
            assert_eq!(old, None, "bit {bit}: {name} reads a replaced value");
        }
    }
}

/// Tries harms, half of them without the copies of shared pages. `GLOCAL_FLIPS` sets their number, and
/// `GLOCAL_FLIPS_SEED` chooses them.
fn try_harms(word: &str, choose: fn(&Original, &mut Random) -> Vec<Harm>) {
    let count = std::env::var("GLOCAL_FLIPS").map_or(16, |text| text.parse().unwrap());
    let mut random = Random(std::env::var("GLOCAL_FLIPS_SEED").map_or(2, |text| text.parse().unwrap()));
    for (original, copies) in [(Original::new(), "with"), (Original::without_copies(), "without")] {
        let mut harms = choose(&original, &mut random);
        harms.sort_by_cached_key(|_| random.next());
        let sites = harms.iter().filter_map(|harm| Some((harm.page, original.history.harmed(harm, SMALL)?)));
        let failures: Vec<_> =
            sites.take(count / 2).map(|(page, site)| original.check(&site, 8 * 4096 * page)).collect();
        let failed = failures.iter().filter(|has_failed| **has_failed).count();
        println!("{} {word} {copies} copies: {failed} have failed a read, and the others none", failures.len());
        assert!(failures.len() >= 8.min(count / 2));
    }
}

// tier: complete
#[test]
fn no_flipped_bit_gives_wrong_data_or_deletes_anything_without_a_report() {
    try_harms("flipped bits", |original, random| {
        let file = &original.history.file;
        let pages: Vec<_> = file.chunks(4096).map(|page| page.iter().any(|byte| *byte != 0)).collect();
        let bits = std::iter::repeat_with(|| usize::try_from(random.below(8 * file.len() as u64)).unwrap());
        bits.filter(|bit| pages[bit / 8 / 4096]).take(10_000).map(|bit| original.flip(bit)).collect()
    });
}

// tier: complete
#[test]
fn no_zeroed_page_gives_wrong_data_or_deletes_anything_without_a_report() {
    try_harms("zeroed pages", |original, _| original.history.zeroed());
}

// tier: complete
#[test]
fn no_outdated_page_gives_wrong_data_or_deletes_anything_without_a_report() {
    try_harms("outdated pages", |original, _| original.history.outdated());
}

/// The second pair of bytes of a page counts its entries. redb would take other children or values for the true ones.
// tier: complete
#[test]
fn no_flipped_bit_in_the_count_of_a_page_hides_rows() {
    let original = Original::without_copies();
    let pages = original.history.file.chunks(4096).enumerate().skip(1).filter(|(_, page)| page[0] != 0);
    for bit in pages.map(|(number, _)| 8 * 4096 * number + 16) {
        if let Some(site) = original.flipped(bit) {
            original.check(&site, bit);
        }
    }
}

/// With another format, no page would be verified.
#[test]
fn redb_writes_the_format_whose_pages_are_verified() {
    let site = Site::new();
    site.fill("acme", 3);
    let site = site.restart();
    let header = crate::page::Header(*std::fs::read(site.path("streams.redb")).unwrap().first_chunk().unwrap());
    assert_eq!(header.format(), 3, "redb has a new format: compare the offsets in page.rs with it");
    assert!(
        header.tables().and(header.internal_tables()).is_some(),
        "page.rs does not understand the header that redb writes"
    );
}

#[test]
fn damage_in_the_lists_of_free_pages_is_repaired_without_loss() {
    let original = Original::new();
    let find_damage = |site: &Site| {
        let path = site.path("streams.redb");
        let file = site.store.files().disk.wrap(crate::disk::options().open(&path).unwrap(), &path);
        let backend = crate::disk::Backend::new(file).unwrap();
        crate::bookkeeping::find_damage(&backend).unwrap().is_some()
    };
    let mut repaired = 0;
    // The third byte of a page counts its entries.
    for bit in (4096..original.history.file.len()).step_by(4096).map(|page| 8 * (page + 2) + 5) {
        let Some(site) = original.flipped(bit).filter(find_damage) else { continue };
        repaired += 1;
        site.fill("dora", 50);
        assert!(!original.read_all(&site, bit).1, "bit {bit}");
        assert!(!find_damage(&site.restart()));
    }
    assert!(repaired >= 3, "{repaired}");
}

#[test]
fn an_empty_or_shortened_file_is_refused_with_the_next_step_and_is_not_changed() {
    let original = Original::new();
    for length in [0, 100, 4096, original.history.file.len() / 2] {
        let mut image = original.history.image.clone();
        image.file("streams.redb").truncate(length);
        let site = image.site(SMALL);
        refused(site.store.own(&tenant("acme")), "move streams.redb, streams.log and streams.values away");
        assert!(site.kill() == image, "{length}");
    }
}

/// Rewrites the stored head of `acme` behind the store's back.
fn change_head(dir: &Path, name: &str, space_change: u64) {
    let database = redb::Database::open(dir.join("streams.redb")).unwrap();
    let transaction = database.begin_write().unwrap();
    let mut heads = transaction.open_table(HEADS).unwrap();
    let (space, keys) = heads.remove("acme").unwrap().map(|head| (head.value().0, head.value().4.to_vec())).unwrap();
    heads.insert(name, (space ^ space_change, 1, false, false, &keys[..])).unwrap();
    drop(heads);
    transaction.commit().unwrap();
}

#[test]
fn a_damaged_head_refuses_its_tenant_until_an_import_and_nothing_is_swept() {
    for (name, space_change) in [("acme", 4), ("acme", 3), ("acmd", 0)] {
        let site = Site::new();
        let rows = site.fill("acme", 3);
        let others = site.fill("beta", 3);
        let backup = site.export("acme");
        let site = site.restart();
        change_head(site.dir.path(), name, space_change);
        refused(site.store.own(&tenant("acme")), "the head of 'acme' in streams.redb is damaged");
        assert!(site.store.tenants().unwrap().contains(&tenant("acme")));
        assert_eq!(site.settle(), 2);
        let findings = site.store.check(Some(&tenant("acme")), &mut |_| Ok(())).unwrap().findings;
        assert_eq!(findings[0].1.kind, "head");
        site.write_key(std::fs::read_to_string(site.key_file()).unwrap() + &"5".repeat(64));
        refused(site.store.rotate_master(), "the master key stays, because the head of");
        refused(
            site.store.import(&tenant("acme"), Import { replaces: false, ..REPLACE }, &mut &backup[..]),
            "--replace",
        );
        site.store.import(&tenant("acme"), REPLACE, &mut &backup[..]).unwrap();
        site.settle();
        assert!(site.rows("acme") == rows && site.rows("beta") == others);
    }
}

#[test]
fn an_export_names_a_damaged_message_and_keeps_it_damaged() {
    let site = Site::new();
    let acme = tenant("acme");
    site.commit(writes("acme", Term(0), &[row(1, &b"\x01\x01a\x00sound"[..]), row(2, "x")])).unwrap();
    let (space, _) = site.raw("acme");
    let damage =
        |row| site.store.tables.write(&[], vec![(space, Edit { written: vec![row], ..Edit::default() })]).unwrap();
    damage(row(2, "noise"));
    let mut file = Vec::new();
    let exported = site.store.export(&acme, None, &mut file).unwrap().findings;
    assert_eq!(exported.iter().map(|(_, finding)| finding.sequence).collect::<Vec<_>>(), [Some(2)]);
    assert_eq!(site.store.check(None, &mut |_| Ok(())).unwrap().findings, exported);

    damage(Row { key: CATALOG.start, value: "noise".into() });
    let refused = site.store.export(&acme, None, &mut Vec::new());
    assert!(matches!(refused, Err(StoreError::Damaged(key)) if key == CATALOG.start), "{refused:?}");
    site.store.import(&acme, REPLACE, &mut &file[..]).unwrap();
    assert_eq!(site.rows("acme")[&key(2)], UNREADABLE);
    assert_eq!(site.store.check(None, &mut |_| Ok(())).unwrap().findings, exported);
}

#[test]
fn an_upgrade_does_not_certify_a_head_that_has_lost_its_rows() {
    let site = Site::with(INLINE);
    site.fill("acme", 3);
    let others = site.fill("beta", 3);
    let site = downgrade(site, 1).site(SMALL);
    change_head(site.dir.path(), "acme", 4);
    refused(site.store.own(&tenant("acme")), "is damaged");
    assert_eq!(site.settle(), 2);
    assert_eq!(site.rows("beta"), others);
}

#[test]
fn a_damaged_page_is_reported_and_a_rotation_keeps_the_rows_behind_it() {
    let site = Site::with(INLINE);
    let acme = tenant("acme");
    let rows: Vec<_> = (1..=50).map(|number| row(number, vec![7; 3000])).collect();
    site.commit(writes("acme", Term(0), &rows)).unwrap();
    let address = crate::address::address(site.raw("acme").0, key(10));
    let mut image = site.stop();
    let file = image.file("streams.redb");
    // A leaf with one row has its key after eight bytes.
    for page in file.chunks_mut(4096).filter(|page| page[0] == 1 && page[8..].starts_with(&address)) {
        page[8] ^= 0x80;
    }
    let site = image.site(INLINE);
    assert!(!site.store.check(None, &mut |_| Ok(())).unwrap().findings.is_empty());
    assert!(
        site.store.export(&acme, None, &mut Vec::new()).unwrap().findings.iter().any(|(_, found)| found.kind == "page")
    );
    site.store.own(&acme).unwrap();
    // Rows of the memtable must not carry a read over the hidden ones.
    site.commit(writes("acme", Term(0), &[row(60, vec![7; 3000]), row(61, vec![7; 3000])])).unwrap();
    let read = site.store.read(&acme, &[KeyRange::ALL], usize::MAX).unwrap();
    assert_eq!(read.rows, rows[..9]);
    refused(site.store.read(&acme, &read.rest, usize::MAX), "a page of streams.redb is damaged");
    site.store.rotate(&acme).unwrap();
    while site.store.run_maintenance() {}
    refused(site.store.is_rotating(&acme), "the old key of 'acme' is kept");
    let read = site.store.read(&acme, &[KeyRange::new(key(40), key(41))], usize::MAX).unwrap();
    assert_eq!(read.rows, rows[39..40]);
}
