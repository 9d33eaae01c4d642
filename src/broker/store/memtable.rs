//! Implements the *memtable*, which holds the changes since the last checkpoint in memory, sorted by key. This module
//! does no I/O.
//!
//! A row in the memtable replaces the stored row with the same key. A deleted range hides stored rows. It does not hide
//! rows in the memtable, because these were written after the deletion.

use std::collections::BTreeMap;

use bytes::Bytes;
use glocal_stream::key::Key;
use glocal_stream::load::Load;
use glocal_stream::store::KeyRange;

use crate::edit::{Edit, Edits};

mod rows;

use rows::Rows;

#[derive(Clone, Debug, Default)]
pub(crate) struct Memtable {
    rows: Rows,
    /// End of each deleted range, by its space and start. Ranges that overlap or touch are merged.
    deleted: BTreeMap<(u64, Key), Key>,
    load: Load,
}

impl Memtable {
    pub(crate) fn of(edits: Edits) -> Self {
        let mut memtable = Self::default();
        memtable.apply(edits);
        memtable
    }

    pub(crate) const fn load(&self) -> Load {
        self.load
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.rows.is_empty() && self.deleted.is_empty()
    }

    pub(crate) fn apply(&mut self, edits: Edits) {
        for (space, edit) in edits {
            for range in edit.deleted.into_iter().filter(|range| range.start < range.end) {
                self.delete(space, range);
            }
            self.load = self.load.with_changes(&[], &edit.written);
            self.load -= self.rows.write(space, edit.written);
        }
    }

    fn delete(&mut self, space: u64, mut range: KeyRange) {
        self.load -= self.rows.remove(space, range);
        while let Some(touched) = self.last_deleted(space, range.end).filter(|other| other.end >= range.start) {
            self.deleted.remove(&(space, touched.start));
            self.load -= Load::of_range(touched);
            range = KeyRange::new(range.start.min(touched.start), range.end.max(touched.end));
        }
        self.deleted.insert((space, range.start), range.end);
        self.load += Load::of_range(range);
    }

    /// Returns the last deleted range that starts at a key or before it.
    fn last_deleted(&self, space: u64, key: Key) -> Option<KeyRange> {
        let ((found, start), end) = self.deleted.range(..=(space, key)).next_back()?;
        if *found == space { Some(KeyRange::new(*start, *end)) } else { None }
    }

    pub(crate) fn value(&self, space: u64, key: Key) -> Option<&Bytes> {
        self.rows.value(space, key)
    }

    /// Returns the rows of a range, in the range's direction. The range must not be inverted.
    pub(crate) fn rows(&self, space: u64, range: KeyRange) -> impl Iterator<Item = (Key, &Bytes)> {
        let mut rows = self.rows.range(space, range);
        let next = move || if range.is_backward { rows.next_back() } else { rows.next() };
        std::iter::from_fn(next).map(|row| (row.key, &row.value))
    }

    /// Returns true if a stored row with this key is replaced or deleted.
    pub(crate) fn hides(&self, space: u64, key: Key) -> bool {
        self.value(space, key).is_some() || self.last_deleted(space, key).is_some_and(|range| key < range.end)
    }

    /// Returns true if the memtable hides every stored row of a range. The range must not be empty.
    pub(crate) fn hides_all(&self, space: u64, range: KeyRange) -> bool {
        let is_deleted = self.last_deleted(space, range.start).is_some_and(|deleted| range.end <= deleted.end);
        is_deleted || (range.start.next() == range.end && self.value(space, range.start).is_some())
    }

    /// Removes the deleted keys from the beginning of a non-empty range, in the range's direction. Returns `None` if
    /// the memtable hides every stored row of the range.
    pub(crate) fn skip_deleted(&self, space: u64, mut range: KeyRange) -> Option<KeyRange> {
        if self.hides_all(space, range) {
            return None;
        }
        if !range.is_backward {
            if let Some(gap) = self.last_deleted(space, range.start) {
                range.start = gap.end.max(range.start);
            }
        } else if let Some(gap) = self.last_deleted(space, range.end).filter(|gap| gap.end >= range.end) {
            range.end = gap.start;
        }
        Some(range)
    }

    /// Returns the deleted ranges with their spaces.
    pub(crate) fn deletions(&self) -> impl Iterator<Item = (u64, KeyRange)> {
        self.deleted.iter().map(|((space, start), end)| (*space, KeyRange::new(*start, *end)))
    }

    /// Returns the spaces with rows, each at least once.
    pub(crate) fn spaces(&self) -> impl Iterator<Item = u64> {
        self.rows.buckets().map(|(space, _)| space)
    }

    /// Returns one edit for each space, in the order of the keys.
    pub(crate) fn to_edits(&self) -> Edits {
        let mut edits = BTreeMap::<u64, Edit>::new();
        for (space, range) in self.deletions() {
            edits.entry(space).or_default().deleted.push(range);
        }
        for (space, rows) in self.rows.buckets() {
            edits.entry(space).or_default().written.extend_from_slice(rows);
        }
        edits.into_iter().collect()
    }
}
