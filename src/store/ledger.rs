//! Live bytes of each segment: the entries to which rows point. They decide which segments are compacted and deleted.
//!
//! Each checkpoint counts the pointers that it adds and removes. A count that is too low would delete messages. So each count has a
//! checksum, and a segment without a sound count is kept for ever.

use std::collections::{BTreeMap, BTreeSet};

use redb::{ReadTransaction, ReadableTable, TableDefinition, WriteTransaction};

use crate::edit::{self, Edit};
use crate::limits::Limits;
use crate::segment::Pointer;

/// Live bytes and their checksum, by the number of the segment.
pub(crate) const SEGMENTS: TableDefinition<u64, (u64, u64)> = TableDefinition::new("segments");

#[derive(Debug)]
pub(crate) struct Ledger {
    segments: BTreeMap<u64, Segment>,
    /// Segments whose rows the next checkpoint writes or deletes.
    changed: BTreeSet<u64>,
    /// Number of the next segment. Numbers never repeat.
    next: u64,
}

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Segment {
    /// Length of the file.
    pub(crate) bytes: u64,
    /// Bytes to which the tables point.
    pub(crate) live: u64,
    /// Bytes to which the memtable points, or has pointed.
    pending: u64,
}

impl Segment {
    /// Returns the most bytes that can be in use.
    pub(crate) const fn used(self) -> u64 {
        self.live + self.pending
    }

    const fn dead(self) -> u64 {
        self.bytes.saturating_sub(self.used())
    }
}

impl Ledger {
    /// Reads the counts. `next` is the number that the last checkpoint has stored, and `files` has the length of each segment.
    pub(crate) fn read(
        transaction: &ReadTransaction,
        next: u64,
        files: &BTreeMap<u64, u64>,
    ) -> Result<Self, redb::Error> {
        let mut ledger = Self { segments: BTreeMap::new(), changed: BTreeSet::new(), next };
        for row in transaction.open_table(SEGMENTS)?.iter()? {
            let (number, count) = row?;
            let number = number.value();
            let (live, stored_checksum) = count.value();
            if stored_checksum != checksum(number, live) {
                continue;
            }
            if live > 0 && !files.contains_key(&number) {
                tracing::warn!("the segment {number} is missing in streams.values; run 'glocal stream check'");
            }
            ledger.segments.insert(number, Segment { live, ..Segment::default() });
        }
        for (number, bytes) in files {
            if let Some(segment) = ledger.segments.get_mut(number) {
                segment.bytes = *bytes;
            } else if *number >= next {
                // Only the log can point to a file that is newer than the checkpoint.
                ledger.segments.insert(*number, Segment { bytes: *bytes, ..Segment::default() });
                ledger.changed.insert(*number);
            } else {
                tracing::warn!("the count of the segment {number} is damaged; its file in streams.values is kept");
            }
        }
        let last = files.keys().chain(ledger.segments.keys()).max();
        ledger.next = next.max(last.map_or(0, |last| last.saturating_add(1)));
        Ok(ledger)
    }

    /// Writes the changed counts in a checkpoint, after which the memtable has only `held`. Returns the number of the next segment.
    pub(crate) fn write(&mut self, transaction: &WriteTransaction, held: &[(u64, Edit)]) -> Result<u64, redb::Error> {
        let mut table = transaction.open_table(SEGMENTS)?;
        for number in std::mem::take(&mut self.changed) {
            match self.segments.get(&number) {
                Some(segment) => table.insert(number, (segment.live, checksum(number, segment.live)))?,
                None => table.remove(number)?,
            };
        }
        for segment in self.segments.values_mut() {
            segment.pending = 0;
        }
        self.note_pending(held);
        Ok(self.next)
    }

    /// Adds an empty segment, and returns its number.
    pub(crate) fn begin(&mut self) -> u64 {
        let number = self.next;
        self.next = number.saturating_add(1);
        self.segments.insert(number, Segment::default());
        self.changed.insert(number);
        number
    }

    pub(crate) fn set_length(&mut self, number: u64, bytes: u64) {
        if let Some(segment) = self.segments.get_mut(&number) {
            segment.bytes = bytes;
        }
    }

    /// Notes the pointers among changes that enter the memtable. Returns the bytes of their entries.
    pub(crate) fn note_pending(&mut self, edits: &[(u64, Edit)]) -> u64 {
        let mut bytes = 0;
        for (space, edit) in edits {
            for pointer in edit.written.iter().filter_map(|row| Pointer::of_row(*space, row.key, &row.value)) {
                bytes += pointer.entry_bytes();
                if let Some(segment) = self.segments.get_mut(&pointer.segment) {
                    segment.pending += pointer.entry_bytes();
                }
            }
        }
        bytes
    }

    /// Counts a pointer that enters the tables.
    pub(crate) fn add(&mut self, pointer: Pointer) {
        // The number of a file that was lost must not name another one.
        self.next = self.next.max(pointer.segment.saturating_add(1));
        if let Some(segment) = self.segments.get_mut(&pointer.segment) {
            segment.live += pointer.entry_bytes();
            self.changed.insert(pointer.segment);
        }
    }

    /// Counts a pointer that leaves the tables.
    pub(crate) fn remove(&mut self, pointer: Pointer) {
        let Some(segment) = self.segments.get_mut(&pointer.segment) else { return };
        match segment.live.checked_sub(pointer.entry_bytes()) {
            Some(live) => segment.live = live,
            // Damage has made the count wrong.
            None => _ = self.segments.remove(&pointer.segment),
        }
        self.changed.insert(pointer.segment);
    }

    /// Forgets a segment whose file is deleted.
    pub(crate) fn forget(&mut self, number: u64) {
        self.segments.remove(&number);
        self.changed.insert(number);
    }

    pub(crate) fn segment(&self, number: u64) -> Option<Segment> {
        self.segments.get(&number).copied()
    }

    pub(crate) fn segments(&self) -> impl Iterator<Item = (u64, Segment)> {
        self.segments.iter().map(|(number, segment)| (*number, *segment))
    }

    /// Returns the emptiest segment that `may_take` allows, if a compaction is due.
    pub(crate) fn victim(
        &self,
        limits: &Limits,
        is_full: bool,
        may_take: impl Fn(u64, Segment) -> bool,
    ) -> Option<u64> {
        let dead: u64 = self.segments.values().map(|segment| segment.dead()).sum();
        let used: u64 = self.segments.values().map(|segment| segment.used()).sum();
        if !is_full && dead <= limits.dead_bytes.max(used / 2) {
            return None;
        }
        let is_worth = |segment: Segment| segment.dead() >= limits.compaction_step_bytes.max(segment.bytes / 5);
        let candidates = self.segments().filter(|(number, segment)| is_worth(*segment) && may_take(*number, *segment));
        candidates.min_by_key(|(_, segment)| segment.used() * 1000 / segment.bytes.max(1)).map(|(number, _)| number)
    }
}

fn checksum(number: u64, live: u64) -> u64 {
    edit::checksum([number.to_be_bytes(), live.to_be_bytes()].as_flattened())
}
