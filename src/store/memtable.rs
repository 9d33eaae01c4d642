//! Changes since the last checkpoint, in the order of their keys. This module knows no files.
//!
//! A row of the memtable replaces a stored row with its key. A deleted range hides stored rows, but not those of the memtable: they
//! were written after it.

use std::collections::BTreeMap;

use bytes::Bytes;
use glocal_stream::key::Key;
use glocal_stream::load::Load;
use glocal_stream::store::{KeyRange, Row};

use crate::edit::{Edit, Edits};

#[derive(Clone, Debug, Default)]
pub(crate) struct Memtable {
    /// Values by space and key.
    rows: BTreeMap<(u64, Key), Bytes>,
    /// Ends of ranges by space and start. No two ranges touch.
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
            for Row { key, value } in edit.written {
                self.load += Load::of_row(key, &value);
                if let Some(old) = self.rows.insert((space, key), value) {
                    self.load -= Load::of_row(key, &old);
                }
            }
        }
    }

    fn delete(&mut self, space: u64, mut range: KeyRange) {
        while let Some(((_, key), value)) = self.rows.range((space, range.start)..(space, range.end)).next() {
            let key = *key;
            self.load -= Load::of_row(key, value);
            self.rows.remove(&(space, key));
        }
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
        (*found == space).then_some(KeyRange::new(*start, *end))
    }

    pub(crate) fn value(&self, space: u64, key: Key) -> Option<&Bytes> {
        self.rows.get(&(space, key))
    }

    /// Returns the rows of a range that is not inverted, in its direction.
    pub(crate) fn rows(&self, space: u64, range: KeyRange) -> impl Iterator<Item = (Key, &Bytes)> {
        let mut rows = self.rows.range((space, range.start)..(space, range.end));
        let next = move || if range.is_backward { rows.next_back() } else { rows.next() };
        std::iter::from_fn(next).map(|((_, key), value)| (*key, value))
    }

    /// Returns true if a stored row with this key is replaced or deleted.
    pub(crate) fn hides(&self, space: u64, key: Key) -> bool {
        self.rows.contains_key(&(space, key)) || self.last_deleted(space, key).is_some_and(|range| key < range.end)
    }

    /// Returns true if no stored row of a range that is not empty can be visible.
    pub(crate) fn hides_all(&self, space: u64, range: KeyRange) -> bool {
        let is_deleted = self.last_deleted(space, range.start).is_some_and(|deleted| range.end <= deleted.end);
        is_deleted || (range.start.next() == range.end && self.rows.contains_key(&(space, range.start)))
    }

    /// Returns a range that is not empty without the deleted keys at its beginning. Returns `None` if no stored row can be visible.
    pub(crate) fn unhidden(&self, space: u64, mut range: KeyRange) -> Option<KeyRange> {
        if self.hides_all(space, range) {
            return None;
        }
        if !range.is_backward {
            range.start = self.last_deleted(space, range.start).map_or(range.start, |gap| gap.end.max(range.start));
        } else if let Some(gap) = self.last_deleted(space, range.end).filter(|gap| gap.end >= range.end) {
            range.end = gap.start;
        }
        Some(range)
    }

    /// Returns the space of each row.
    pub(crate) fn spaces(&self) -> impl Iterator<Item = u64> {
        self.rows.keys().map(|(space, _)| *space)
    }

    /// Returns one edit for each space, in the order of the keys.
    pub(crate) fn to_edits(&self) -> Edits {
        let mut edits = BTreeMap::<u64, Edit>::new();
        for ((space, start), end) in &self.deleted {
            edits.entry(*space).or_default().deleted.push(KeyRange::new(*start, *end));
        }
        for ((space, key), value) in &self.rows {
            edits.entry(*space).or_default().written.push(Row { key: *key, value: value.clone() });
        }
        edits.into_iter().collect()
    }
}
