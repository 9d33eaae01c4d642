//! Combines a store's two [memtables](crate::memtable), which hold the changes that no checkpoint has stored yet, into
//! one view for readers.
//!
//! Commits change the *active* memtable. A checkpoint *freezes* that memtable and stores it, while a new active
//! memtable receives the commits.

use std::sync::Arc;

use bytes::Bytes;
use glocal_stream::key::Key;
use glocal_stream::load::Load;
use glocal_stream::store::KeyRange;

use crate::edit::{Edit, Edits};
use crate::limits::{Limits, MEMTABLE_OVERFILL};
use crate::memtable::Memtable;

/// All changes that the stored rows lack. The read methods behave like those of [`Memtable`].
#[derive(Clone, Debug, Default)]
pub(crate) struct Memtables {
    active: Arc<Memtable>,
    /// Changes that are older than those in `active`.
    frozen: Arc<Memtable>,
}

impl Memtables {
    pub(crate) fn of(active: Memtable) -> Self {
        Self { active: Arc::new(active), frozen: Arc::default() }
    }

    /// Returns true if the active memtable should be frozen.
    pub(crate) fn is_full(&self, limits: &Limits) -> bool {
        reaches(self.active.load(), 1, limits)
    }

    /// Returns true if the active memtable has no capacity left.
    pub(crate) fn is_overfull(&self, limits: &Limits) -> bool {
        !self.has_capacity(&[], limits)
    }

    /// Returns true if the active memtable can take these changes without a checkpoint before them.
    pub(crate) fn has_capacity(&self, edits: &[(u64, Edit)], limits: &Limits) -> bool {
        let load =
            edits.iter().fold(self.active.load(), |load, (_, edit)| load.with_changes(&edit.deleted, &edit.written));
        !reaches(load, MEMTABLE_OVERFILL, limits)
    }

    pub(crate) fn apply(&mut self, edits: Edits) {
        // `make_mut` clones the memtable only if a reader still holds a reference to it.
        Arc::make_mut(&mut self.active).apply(edits);
    }

    /// Moves all changes to the frozen memtable, and returns the frozen memtable.
    pub(crate) fn freeze(&mut self) -> Arc<Memtable> {
        let active = std::mem::take(&mut self.active);
        if self.frozen.is_empty() {
            self.frozen = active;
        } else {
            Arc::make_mut(&mut self.frozen).apply(active.to_edits());
        }
        Arc::clone(&self.frozen)
    }

    /// Replaces the frozen memtable with the changes that its checkpoint has not stored. Returns the old memtable, so
    /// that the caller can free it after releasing its locks.
    #[must_use]
    pub(crate) fn release(&mut self, rest: Memtable) -> Arc<Memtable> {
        std::mem::replace(&mut self.frozen, Arc::new(rest))
    }

    pub(crate) fn into_frozen(self) -> Arc<Memtable> {
        self.frozen
    }

    pub(crate) fn value(&self, space: u64, key: Key) -> Option<&Bytes> {
        if self.active.hides(space, key) { self.active.value(space, key) } else { self.frozen.value(space, key) }
    }

    /// Merges the rows of both memtables, in the range's direction. The active memtable hides rows of the frozen one.
    pub(crate) fn rows(&self, space: u64, range: KeyRange) -> impl Iterator<Item = (Key, &Bytes)> {
        let mut older =
            self.frozen.rows(space, range).filter(move |(key, _)| !self.active.hides(space, *key)).peekable();
        let mut newer = self.active.rows(space, range).peekable();
        std::iter::from_fn(move || {
            let is_first = |key: Key| newer.peek().is_none_or(|(other, _)| (key < *other) != range.is_backward);
            let comes_first = older.peek().map(|(key, _)| *key).is_some_and(is_first);
            if comes_first { older.next() } else { newer.next() }
        })
    }

    pub(crate) fn hides(&self, space: u64, key: Key) -> bool {
        self.active.hides(space, key) || self.frozen.hides(space, key)
    }

    pub(crate) fn hides_all(&self, space: u64, range: KeyRange) -> bool {
        self.active.hides_all(space, range) || self.frozen.hides_all(space, range)
    }

    pub(crate) fn skip_deleted(&self, space: u64, range: KeyRange) -> Option<KeyRange> {
        self.active.skip_deleted(space, self.frozen.skip_deleted(space, range)?)
    }

    /// Returns the deleted ranges of the active memtable.
    pub(crate) fn deletions(&self) -> impl Iterator<Item = (u64, KeyRange)> {
        self.active.deletions()
    }

    pub(crate) fn spaces(&self) -> impl Iterator<Item = u64> {
        self.frozen.spaces().chain(self.active.spaces())
    }
}

/// Returns true if a load is at least `times` as large as that of a full memtable.
const fn reaches(load: Load, times: u64, limits: &Limits) -> bool {
    load.bytes >= times * limits.memtable_bytes || load.rows >= times * limits.memtable_rows
}
