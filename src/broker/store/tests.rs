//! Tests of the store on real files and on a real PostgreSQL. `tests/it/stream_store.rs` has those with brokers.

mod checkpoints;
mod cluster;
mod commands;
mod conformance;
mod damage;
mod keys;
mod lease;
mod log;
mod losses;
mod memory;
mod mixes;
mod moves;
mod neighbours;
mod pages;
mod postgres;
mod power;
mod quarantine;
mod recorder;
mod segments;
mod served;
mod settings;
mod versions;
mod waits;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;

use bytes::Bytes;
use glocal_core::name::TenantId;
use glocal_stream::key::{Key, Kind};
use glocal_stream::store::{CommitError, KeyRange, Row, TenantChanges, Term, error_chain};
use tempfile::TempDir;

pub(crate) use self::recorder::{Recorder, Tap};
use crate::backend::Backend;
use crate::embedded::Embedded;
use crate::limits::Limits;
use crate::segment::{self, Pointer};
use crate::{EncryptedStore, Import, ImportTarget};

/// Rows of one tenant.
type Model = BTreeMap<Key, Bytes>;

const REPLACE: Import = Import { place: ImportTarget::home(1), replaces: true, key: None };

/// Limits with which a few commits fill the log, a segment, and the allowance for dead bytes.
const SMALL: Limits = Limits {
    log_bytes: 64 * 1024,
    memtable_bytes: 40 * 1024,
    memtable_rows: 256,
    held_bytes: 16 * 1024,
    large_value_bytes: 512,
    batch_bytes: 24 * 1024,
    segment_bytes: 128 * 1024,
    dead_bytes: 64 * 1024,
    compaction_step_bytes: 32 * 1024,
};
/// Limits with which all values stay in the database, as in the versions before segments.
const INLINE: Limits = Limits { large_value_bytes: usize::MAX, ..SMALL };

/// Files of a store by their names, without the reserve.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Image {
    files: BTreeMap<PathBuf, Vec<u8>>,
    /// True if the directory of the segments exists.
    has_values: bool,
}

impl Image {
    fn of(dir: &Path) -> Self {
        let values = dir.join("streams.values");
        let paths = [dir, &values].into_iter().flat_map(std::fs::read_dir).flatten().map(|entry| entry.unwrap().path());
        let read = |path: PathBuf| (path.strip_prefix(dir).unwrap().to_owned(), std::fs::read(path).unwrap());
        let files = paths.filter(|path| path.is_file() && !path.ends_with("streams.reserve")).map(read).collect();
        Self { files, has_values: values.exists() }
    }

    fn file(&mut self, name: &str) -> &mut Vec<u8> {
        self.files.get_mut(Path::new(name)).unwrap()
    }

    /// Returns the files without the copies of shared pages, as an earlier release leaves them.
    fn without_copies(mut self) -> Self {
        self.files.remove(Path::new("streams.copies"));
        self
    }

    /// Returns a store with these files, which is not open yet.
    fn site(&self, limits: Limits) -> Site {
        let site = Site::with(limits);
        if self.has_values {
            std::fs::create_dir(site.path("streams.values")).unwrap();
        }
        for (name, content) in &self.files {
            crate::disk::options().create(true).open(site.path(name)).unwrap();
            std::fs::write(site.path(name), content).unwrap();
        }
        site
    }
}

impl EncryptedStore {
    fn files(&self) -> &Embedded {
        self.tables.embedded().unwrap()
    }
}

/// Store without threads in a temporary directory. Maintenance jobs run only when the test asks for them.
struct Site {
    store: EncryptedStore,
    dir: TempDir,
}

impl Site {
    fn new() -> Self {
        Self::with(Limits::DEFAULT)
    }

    fn with(limits: Limits) -> Self {
        Self::at(tempfile::tempdir().unwrap(), limits)
    }

    fn at(dir: TempDir, limits: Limits) -> Self {
        let mut files = Embedded::new(dir.path());
        files.limits = limits;
        let store = EncryptedStore::new(Backend::Embedded(Box::new(files)), dir.path().join("stream-key"));
        Self { store, dir }
    }

    /// Starts again without a last checkpoint, as after a kill.
    fn restart(self) -> Self {
        let limits = self.store.files().limits;
        drop(self.store);
        Self::at(self.dir, limits)
    }

    /// Ends the store as a broker does, and returns its files.
    fn stop(self) -> Image {
        self.store.finish();
        self.kill()
    }

    /// Returns the files with the commits that are still in the log.
    fn kill(self) -> Image {
        drop(self.store);
        Image::of(self.dir.path())
    }

    fn path(&self, name: impl AsRef<Path>) -> PathBuf {
        self.dir.path().join(name)
    }

    fn recorder(&self) -> &Recorder {
        &self.store.files().disk.recorder
    }

    fn syncs(&self) -> u64 {
        self.recorder().syncs.load(Ordering::SeqCst)
    }

    fn is_checkpoint_due(&self) -> bool {
        self.store.tables.lag().is_due()
    }

    /// Does some work while the checkpoint that is due waits for its first sync of the database.
    fn during_checkpoint<T>(&self, work: impl FnOnce() -> T) -> T {
        assert!(self.is_checkpoint_due());
        self.recorder().database.hold(|| self.store.tables.run_due_checkpoint(), work)
    }

    /// Returns the lengths of the segments by their numbers.
    fn segments(&self) -> BTreeMap<u64, u64> {
        segment::list(&self.store.files().disk).unwrap().unwrap_or_default()
    }

    fn key_file(&self) -> PathBuf {
        self.dir.path().join("stream-key")
    }

    fn write_key(&self, text: impl AsRef<[u8]>) {
        crate::disk::options().create(true).open(self.key_file()).unwrap();
        std::fs::write(self.key_file(), text).unwrap();
        self.store.master.expire();
    }

    /// Makes the disk look full: a directory in the place of the reserve cannot be filled.
    fn lose_reserve(&self) {
        let reserve = &self.store.files().disk.reserve.0;
        std::fs::remove_file(reserve).and_then(|()| std::fs::create_dir(reserve)).unwrap();
    }

    /// Commits in a new term.
    fn commit(&self, changes: TenantChanges) -> Result<(), CommitError> {
        self.store.commit(&[TenantChanges { term: self.store.own(&changes.tenant)?, ..changes }])
    }

    /// Stores messages of 10 kB.
    fn fill(&self, name: &str, count: u64) -> Model {
        let written: Vec<_> = (0..count).map(|number| row(number, Random(number).bytes(10_000))).collect();
        self.commit(writes(name, Term(0), &written)).unwrap();
        written.into_iter().map(|row| (row.key, row.value)).collect()
    }

    fn rows(&self, name: &str) -> Model {
        self.store.own(&tenant(name)).unwrap();
        let rows = self.store.read(&tenant(name), &[KeyRange::ALL], usize::MAX).unwrap().rows;
        rows.into_iter().map(|row| (row.key, row.value)).collect()
    }

    fn delete(&self, name: &str, numbers: std::ops::Range<u64>) {
        let deleted = vec![KeyRange::new(key(numbers.start), key(numbers.end))];
        self.commit(TenantChanges { deleted, ..writes(name, Term(0), &[]) }).unwrap();
    }

    /// Returns the space of a tenant, and its rows as they are stored.
    fn raw(&self, name: &str) -> (u64, Vec<Row>) {
        let snapshot = self.store.tables.snapshot().unwrap();
        let space = snapshot.head(&tenant(name)).unwrap().unwrap().space;
        (space, snapshot.rows(space, &[KeyRange::ALL], usize::MAX).unwrap().rows)
    }

    fn export(&self, name: &str) -> Vec<u8> {
        let mut out = Vec::new();
        self.store.export(&tenant(name), None, &mut out).unwrap();
        out
    }

    /// Finishes all maintenance jobs. Returns the number of spaces with rows.
    fn settle(&self) -> usize {
        let _ = self.store.files().checkpoint();
        while self.store.run_maintenance() {
            self.store.files().run_due_checkpoint();
        }
        self.store.files().snapshot().unwrap().spaces().unwrap().len()
    }

    /// Checks that each segment has a count, and that it is the sum of the pointers to it.
    fn recount(&self) {
        self.store.files().checkpoint().unwrap();
        let snapshot = self.store.files().snapshot().unwrap();
        let mut live: BTreeMap<_, _> = self.segments().into_keys().map(|number| (number, 0)).collect();
        for space in snapshot.spaces().unwrap() {
            for row in snapshot.stored_rows(space, &[KeyRange::ALL], usize::MAX).unwrap().rows {
                if let Some(pointer) = Pointer::of_row(space, row.key, &row.value) {
                    *live.get_mut(&pointer.segment).expect("a file for each pointer") += pointer.entry_bytes();
                }
            }
        }
        let mut counted = self.store.files().live_bytes();
        counted.retain(|number, bytes| *bytes > 0 || live.contains_key(number));
        assert_eq!(counted, live);
    }
}

fn tenant(name: &str) -> TenantId {
    TenantId::parse(name).unwrap()
}

fn key(number: u64) -> Key {
    Key::new(Kind::Message, 1, number, 0)
}

fn row(number: u64, value: impl Into<Bytes>) -> Row {
    Row { key: key(number), value: value.into() }
}

fn writes(name: &str, term: Term, rows: &[Row]) -> TenantChanges {
    TenantChanges { tenant: tenant(name), term, deleted: Vec::new(), written: rows.to_vec() }
}

fn apply(model: &mut Model, changes: &TenantChanges) {
    model.retain(|key, _| !changes.deleted.iter().any(|range| range.contains(key)));
    model.extend(changes.written.iter().map(|row| (row.key, row.value.clone())));
}

#[track_caller]
fn refused<T>(result: Result<T, impl std::error::Error>, reason: &str) {
    let error = result.err().expect("a refusal");
    let text = error_chain(&error);
    assert!(text.contains(reason), "'{text}' does not say '{reason}'");
}

/// Returns `count` seeds from `TEST_SEED` on, which `run/long.sh` chooses for each run.
fn seeds_from_first(count: u64) -> std::ops::Range<u64> {
    let first = std::env::var("TEST_SEED").map_or(0, |seed| seed.parse().unwrap());
    first..first + count
}

/// Generator `SplitMix64`.
#[derive(Debug, Default)]
struct Random(u64);

impl Random {
    fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    fn below(&mut self, end: u64) -> u64 {
        self.next() % end
    }

    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[usize::try_from(self.below(choices.len() as u64)).unwrap()]
    }

    fn bytes(&mut self, length: usize) -> Vec<u8> {
        self.next().to_le_bytes().repeat(length / 8)
    }

    /// Returns a range among the first `keys` keys. It can be empty or inverted.
    fn range(&mut self, keys: u64) -> KeyRange {
        let start = 1 + self.below(keys);
        KeyRange::new(key(start), key(start + self.pick(&[0, 1, 2, 2, 2, 5, keys / 3]) - 1))
    }

    fn changes(&mut self, name: &str, keys: u64) -> TenantChanges {
        let mut changes = writes(name, Term(0), &[]);
        changes.deleted.extend((0..self.below(4)).map(|_| self.range(keys)));
        for _ in 0..=self.below(10) {
            let length = self.pick(&[0, 64, 304, 304, 304, 304, 8200, 8200, 30_000, 70_000]);
            changes.written.push(row(self.below(keys), self.bytes(length)));
        }
        changes
    }
}
