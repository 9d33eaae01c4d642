//! Zeroed and outdated pages of the database, as the clients of a home see them.

use std::collections::BTreeSet;
use std::ops::Range;
use std::os::unix::fs::FileExt;

use glocal_stream::store::{KeyRange, TenantChanges, Term};

use super::served::Served;
use super::{Image, Limits, Model, REPLACE, Random, Site, apply, key, refused, row, tenant, writes};
use crate::EncryptedStore;
use crate::backend::Backend;
use crate::embedded::Embedded;

const PAGE_BYTES: usize = 4096;
const LIMITS: Limits = Limits { log_bytes: 512 * 1024, ..Limits::DEFAULT };
/// Tenant, name, and number of keys. Each stream keeps the last message of each key.
const STREAMS: [(u16, &str, u64); 4] = [(0, "small", 3), (0, "large", 200), (0, "last", 3), (1, "neighbour", 3)];

/// The subjects are so long that each row of the index takes a page.
fn subject(stream: &str, key: u64) -> String {
    format!("{stream}.{key:040}")
}

/// Writes some keys of a stream. Returns false if one is refused.
fn put(served: &mut Served, (tenant, stream): (u16, &str), keys: impl Iterator<Item = u64>, value: &str) -> bool {
    let requests: Vec<_> = keys.map(|key| served.send(tenant, &subject(stream, key), "", value)).collect();
    requests.into_iter().filter(|request| served.answer(*request).contains("error")).count() == 0
}

/// Reads some keys of a stream. Each has this value, or is named as damaged. Returns the number of the latter.
fn get(served: &mut Served, (tenant, stream): (u16, &str), keys: impl Iterator<Item = u64>, value: &str) -> usize {
    let ask = |key| served.send(tenant, &format!("$JS.API.DIRECT.GET.{stream}.{}", subject(stream, key)), "", "");
    let requests: Vec<_> = keys.map(ask).collect();
    let answers = requests.into_iter().map(|request| served.answer(request));
    let failed = answers.filter(|answer| !answer.ends_with(&format!("\r\n{value}")));
    failed.inspect(|answer| assert!(answer.contains("damaged"), "{stream}: {answer}")).count()
}

/// Closed store, and earlier states of its database.
pub(super) struct History {
    pub(super) image: Image,
    pub(super) file: Vec<u8>,
    pub(super) earlier: Vec<Vec<u8>>,
}

/// Other content for a page.
pub(super) struct Harm {
    pub(super) page: usize,
    pub(super) content: Vec<u8>,
}

const fn bytes_of(page: usize) -> Range<usize> {
    page * PAGE_BYTES..(page + 1) * PAGE_BYTES
}

impl History {
    pub(super) fn new(site: Site, earlier: Vec<Vec<u8>>) -> Self {
        let mut image = site.stop();
        Self { file: image.file("streams.redb").clone(), image, earlier }
    }

    /// Returns zeros for each page, the header included.
    pub(super) fn zeroed(&self) -> Vec<Harm> {
        self.pages().chain([0]).map(|page| Harm { page, content: vec![0; PAGE_BYTES] }).collect()
    }

    /// Returns for each page what its place has had before, as after a lost write. Also returns the most similar
    /// earlier page from any place: its keys are in order, and its values decrypt.
    pub(super) fn outdated(&self) -> Vec<Harm> {
        let mut harms = Vec::new();
        for page in self.pages() {
            let present = &self.file[bytes_of(page)];
            let in_place = self.earlier.iter().rev().filter_map(|file| file.get(bytes_of(page)));
            let similar = self.earlier.iter().flat_map(|file| file.chunks(PAGE_BYTES));
            let similar = similar.filter(|old| old[0] == present[0] && *old != present);
            let common_start = |old: &&[u8]| old.iter().zip(present).take_while(|(old, new)| old == new).count();
            let old = in_place.filter(|old| *old != present).take(1).chain(similar.max_by_key(common_start));
            harms.extend(old.map(|old| Harm { page, content: old.to_vec() }));
        }
        harms
    }

    fn pages(&self) -> impl Iterator<Item = usize> {
        (1..self.file.len() / PAGE_BYTES).filter(|page| self.file[bytes_of(*page)] != [0; PAGE_BYTES])
    }

    /// Returns a store with this harm, or `None` if no checksum of redb covers it.
    pub(super) fn harmed(&self, Harm { page, content }: &Harm, limits: Limits) -> Option<Site> {
        let mut image = self.image.clone();
        image.file("streams.redb")[bytes_of(*page)].copy_from_slice(content);
        let site = image.site(limits);
        let path = site.path("streams.redb");
        let verify = || redb::Database::builder().set_check_integrity_on_open(true).open_read_only(&path).is_ok();
        (!std::panic::catch_unwind(verify).unwrap_or(false)).then_some(site)
    }
}

fn history() -> History {
    let mut served = Served::new(Site::with(LIMITS), 2);
    for (tenant, stream, _) in STREAMS {
        served.create(tenant, stream, r#""max_msgs_per_subject":1,"allow_direct":true"#);
    }
    let mut earlier = Vec::new();
    for value in ["old", "new"] {
        for (tenant, stream, keys) in STREAMS {
            assert!(put(&mut served, (tenant, stream), 0..keys, value));
        }
        (0..200).for_each(|_| served.tick());
        served.site.store.files().checkpoint().unwrap();
        earlier.push(std::fs::read(served.site.path("streams.redb")).unwrap());
    }
    History::new(served.site, earlier)
}

/// Reads and overwrites keys, restarts, and moves the tenant to another store. Returns true if messages are lost.
fn survives(site: Site) -> bool {
    assert!(site.store.check(None, &mut |_| Ok(())).unwrap().damaged > 0, "the check has found nothing");
    let mut served = Served::new(site, 2);
    let mut harmed = BTreeSet::new();
    let overwritten = |keys| (0..keys).step_by(5);
    for (tenant, stream, keys) in STREAMS {
        if get(&mut served, (tenant, stream), 0..keys, "new") > 0 {
            harmed.insert(stream);
        }
        assert!(put(&mut served, (tenant, stream), overwritten(keys), "newest"), "{stream}");
    }
    assert!(harmed.iter().all(|stream| *stream == "large"), "{harmed:?}");

    let mut served = Served::new(served.site.stop().site(LIMITS), 2);
    for (tenant, stream, keys) in STREAMS {
        assert_eq!(get(&mut served, (tenant, stream), overwritten(keys), "newest"), 0, "{stream}");
        assert!(put(&mut served, (tenant, stream), keys..keys + 2, "added"), "{stream}");
    }

    let export = served.site.export("t0");
    served.site.store.import(&tenant("t0"), REPLACE, &mut &export[..]).unwrap();
    served.site.settle();
    let mut served = Served::new(served.site, 2);
    for (tenant, stream, keys) in STREAMS {
        let damaged = get(&mut served, (tenant, stream), (0..keys).filter(|key| key % 5 != 0), "new");
        assert!(damaged == 0 || harmed.contains(stream), "{stream}");
        assert_eq!(get(&mut served, (tenant, stream), overwritten(keys), "newest"), 0, "{stream}");
    }
    !harmed.is_empty()
}

/// Tries one page of each kind of rows. With `GLOCAL_FLIPS`, it tries up to 40 of all pages, which `GLOCAL_FLIPS_SEED`
/// chooses.
fn try_pages(word: &str, harms: fn(&History) -> Vec<Harm>) {
    let history = history();
    let mut harms = harms(&history);
    let is_long = std::env::var_os("GLOCAL_FLIPS").is_some();
    let mut random = Random(std::env::var("GLOCAL_FLIPS_SEED").map_or(2, |text| text.parse().unwrap()));
    harms.sort_by_cached_key(|_| random.next());

    // A leaf has the ends of its values after its count, and then its keys. Each has a space, a kind and a stream.
    let kinds_of = |harm: &Harm| {
        let page = &history.file[bytes_of(harm.page)];
        let count = usize::from(page[2]);
        let key = |position: usize| page.get(4 + 4 * count + 29 * position..)?.get(..13);
        let first = key(0).filter(|first| page[0] == 1 && first[..8] == 1_u64.to_be_bytes())?;
        Some((key(count - 1)? == first).then_some(first[8]))
    };
    let mut tried_kinds = BTreeSet::new();
    let (mut tried, mut lossy) = (0, 0);
    for harm in &harms {
        let kinds = kinds_of(harm);
        if tried == 40 || (!is_long && (kinds.is_none() || tried_kinds.contains(&kinds))) {
            continue;
        }
        let Some(site) = history.harmed(harm, LIMITS) else { continue };
        let survived = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| survives(site)));
        lossy += usize::from(survived.unwrap_or_else(|_| panic!("page {} with the rows {kinds:?}", harm.page)));
        tried_kinds.insert(kinds);
        tried += 1;
    }
    println!("{tried} {word} pages below a home: {lossy} have cost messages of one stream, and the others nothing");
    assert!(tried >= 4 && lossy > 0, "{tried_kinds:?}");
}

// tier: complete
#[test]
fn a_zeroed_page_stops_no_stream_and_no_export() {
    try_pages("zeroed", History::zeroed);
}

// tier: complete
#[test]
fn an_outdated_page_is_never_served_and_the_check_finds_it() {
    try_pages("outdated", History::outdated);
}

#[test]
fn a_lost_write_gives_no_older_value_of_a_row() {
    let site = Site::with(LIMITS);
    let mut earlier = Vec::new();
    for value in ["old", "new"] {
        let rows: Vec<_> = (0..200).map(|number| row(number, value)).collect();
        site.commit(writes("acme", Term(0), &rows)).unwrap();
        site.store.files().checkpoint().unwrap();
        earlier.push(std::fs::read(site.path("streams.redb")).unwrap());
    }
    let history = History::new(site, earlier);
    let is_of_rows = |harm: &&Harm| {
        let has_rows = |page: &[u8]| page[0] == 1 && page.windows(9).any(|bytes| bytes == [0, 0, 0, 0, 0, 0, 0, 1, 10]);
        has_rows(&harm.content) && has_rows(&history.file[bytes_of(harm.page)])
    };
    let mut failed = 0;
    for site in history.outdated().iter().filter(is_of_rows).filter_map(|harm| history.harmed(harm, LIMITS)) {
        site.store.own(&tenant("acme")).unwrap();
        for key in (0..200).map(key) {
            match site.store.read(&tenant("acme"), &[KeyRange::new(key, key.next())], 1) {
                Ok(read) => assert_eq!(read.rows, [row(key.a, "new")]),
                Err(_) => failed += 1,
            }
        }
    }
    assert!(failed > 0);
}

#[test]
fn a_zeroed_header_is_restored_and_an_outdated_one_is_refused() {
    let history = history();
    let with_header = |content: Vec<u8>| {
        let mut image = history.image.clone();
        image.file("streams.redb")[bytes_of(0)].copy_from_slice(&content);
        image
    };
    assert!(!survives(with_header(vec![0; PAGE_BYTES]).site(LIMITS)));
    for earlier in &history.earlier {
        assert!(with_header(earlier[bytes_of(0)].to_vec()).site(LIMITS).store.own(&tenant("t0")).is_err());
    }
}

#[test]
fn outdated_copies_give_no_older_state() {
    let site = Site::with(LIMITS);
    site.fill("acme", 1);
    let old = std::fs::read(site.path("streams.copies")).unwrap();
    site.fill("acme", 2);
    let mut history = History::new(site, Vec::new());
    let rows = history.image.site(LIMITS).rows("acme");
    *history.image.file("streams.copies") = old;
    for site in history.zeroed().iter().filter_map(|harm| history.harmed(harm, LIMITS)) {
        match site
            .store
            .own(&tenant("acme"))
            .and_then(|_| site.store.read(&tenant("acme"), &[KeyRange::ALL], usize::MAX))
        {
            Ok(read) => assert!(read.rows.iter().map(|row| (&row.key, &row.value)).eq(&rows)),
            failed => refused(failed, "streams."),
        }
    }
}

/// The cache is so small that redb also reads the pages of its running transaction again.
// tier: complete
#[test]
fn a_write_that_is_lost_while_the_store_runs_is_noticed_and_no_sound_page_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let files = Embedded::new(dir.path()).with_cache(4 * PAGE_BYTES);
    let store = EncryptedStore::new(Backend::Embedded(Box::new(files)), dir.path().join("stream-key"));
    let site = Site { store, dir };
    let mut random = Random(5);
    let mut model = Model::new();
    let mut earlier = Vec::new();
    for _ in 0..6 {
        let written: Vec<_> = (0..400).map(|_| row(random.below(2000), random.bytes(200))).collect();
        let changes = TenantChanges { deleted: vec![random.range(2000)], ..writes("acme", Term(0), &written) };
        apply(&mut model, &changes);
        earlier = std::fs::read(site.path("streams.redb")).unwrap_or_default();
        site.commit(changes).unwrap();
        site.store.files().checkpoint().unwrap();
        assert!(site.rows("acme") == model);
    }
    assert_eq!(site.store.warnings().len(), 0);

    // All writes of the last checkpoint are lost.
    let file = crate::disk::options().open(site.path("streams.redb")).unwrap();
    file.write_all_at(&earlier[PAGE_BYTES..], PAGE_BYTES as u64).unwrap();
    let mut failed = 0;
    for key in (0..2000).map(key) {
        match site.store.read(&tenant("acme"), &[KeyRange::new(key, key.next())], 1) {
            Ok(read) => assert_eq!(read.rows.first().map(|row| &row.value), model.get(&key)),
            Err(_) => failed += 1,
        }
    }
    assert!((1..2000).contains(&failed), "{failed}");
}
