//! Tests of the store on real files. `tests/it/stream_store.rs` has those with brokers.

mod commands;
mod conformance;
mod damage;
mod keys;
mod power;
mod recorder;
mod versions;

use std::collections::BTreeMap;
use std::path::PathBuf;

use bytes::Bytes;
use glocal_core::name::TenantId;
use glocal_stream::key::{Key, Kind};
use glocal_stream::store::{CommitError, KeyRange, Row, TenantChanges, Term, report};
use tempfile::TempDir;

pub(crate) use self::recorder::Recorder;
use crate::{EncryptedStore, Import};

/// Rows of one tenant.
type Model = BTreeMap<Key, Bytes>;

const REPLACE: Import = Import { generation: 1, replaces: true, key: None };

/// Store without threads in a temporary directory. Chores run only when the test asks for them.
struct Site {
    store: EncryptedStore,
    dir: TempDir,
}

impl Site {
    fn new() -> Self {
        Self::at(tempfile::tempdir().unwrap())
    }

    fn at(dir: TempDir) -> Self {
        Self { store: EncryptedStore::new(dir.path(), dir.path().join("stream-key")), dir }
    }

    fn restart(self) -> Self {
        drop(self.store);
        Self::at(self.dir)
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
        let reserve = &self.store.tables.reserve.0;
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

    /// Finishes all chores. Returns the number of spaces with rows.
    fn settle(&self) -> usize {
        while self.store.tend() {}
        let snapshot = self.store.tables.snapshot().unwrap();
        snapshot.spaces().unwrap().len()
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
    let text = report(&error);
    assert!(text.contains(reason), "'{text}' does not say '{reason}'");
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
