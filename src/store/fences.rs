//! Ranges of keys that checkpoints leave out, because the database cannot change a damaged page.
//!
//! A commit is answered before its rows reach their pages. If one page then failed each checkpoint, the log would fill up and stop all
//! tenants. So a change that fails gets a *fence*. Changes behind a fence are *held*: they stay in the memtable, and each checkpoint
//! stores them apart from the rows. Fences are only in memory. A start tries the held changes again, and finds the fences anew.
//!
//! The extent of the damage is unknown. So each further fence among rows of one kind and stream is 16 times as wide.

use glocal_stream::key::Key;
use glocal_stream::store::{KeyRange, Row};

use crate::edit::{Edit, Edits};
use crate::limits::FENCES_MAX;

#[derive(Debug, Default)]
pub(crate) struct Fences {
    /// Ranges with their spaces. They can overlap.
    ranges: Vec<(u64, KeyRange)>,
    /// Spaces whose held changes have reached their limit.
    exhausted: Vec<u64>,
    has_new: bool,
}

impl Fences {
    /// Returns true if a fence was added since the last call. A checkpoint that has failed then gets further.
    pub(crate) fn take_news(&mut self) -> bool {
        std::mem::take(&mut self.has_new)
    }

    /// Adds a fence around the keys of a change that has failed.
    pub(crate) fn add(&mut self, space: u64, KeyRange { start, end, .. }: KeyRange) {
        let is_related = |(other, fence): &&(u64, KeyRange)| {
            (*other, fence.start.kind, fence.start.stream) == (space, start.kind, start.stream)
        };
        let width = self.ranges.iter().filter(is_related).fold(16, |width: u64, _| width.saturating_mul(16));
        let range = if self.ranges.len() < FENCES_MAX {
            let before = Key { a: start.a.saturating_sub(width), b: 0, ..start };
            KeyRange::new(before, Key { a: end.a.saturating_add(width), b: u64::MAX, ..end })
        } else {
            KeyRange::ALL
        };
        self.ranges.push((space, range));
        self.has_new = true;
    }

    pub(crate) fn contains(&self, space: u64, key: Key) -> bool {
        self.of(space).any(|fence| fence.contains(&key))
    }

    pub(crate) fn contains_any(&self, space: u64, rows: &[Row]) -> bool {
        rows.iter().any(|row| self.contains(space, row.key))
    }

    /// Returns true if these rows would add to held changes that have reached their limit.
    pub(crate) fn refuses(&self, space: u64, rows: &[Row]) -> bool {
        self.exhausted.contains(&space) && self.contains_any(space, rows)
    }

    /// Takes the changes behind fences out of `edits`, which have each space once, and returns them.
    pub(crate) fn hold(&mut self, edits: &mut Edits, held_bytes_max: usize) -> Edits {
        let mut all = Vec::new();
        for (space, edit) in edits {
            let mut held = Edit::default();
            for fence in self.of(*space) {
                held.written.extend(edit.written.extract_if(.., |row| fence.contains(&row.key)));
                for range in std::mem::take(&mut edit.deleted) {
                    edit.deleted.extend(between(range.start, range.end.min(fence.start)));
                    held.deleted.extend(between(range.start.max(fence.start), range.end.min(fence.end)));
                    edit.deleted.extend(between(range.start.max(fence.end), range.end));
                }
            }
            if !held.is_empty() {
                all.push((*space, held));
            }
        }
        let exhausted = all.iter().filter(|(_, held)| held.encoded_bytes() >= held_bytes_max);
        self.exhausted = exhausted.map(|(space, _)| *space).collect();
        all
    }

    fn of(&self, space: u64) -> impl Iterator<Item = KeyRange> {
        self.ranges.iter().filter(move |(other, _)| *other == space).map(|(_, range)| *range)
    }
}

fn between(start: Key, end: Key) -> Option<KeyRange> {
    (start < end).then_some(KeyRange::new(start, end))
}
