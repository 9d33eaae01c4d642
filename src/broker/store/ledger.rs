//! Counts the live bytes in each *segment*, a file with large values. An entry is live while a row points to it. The
//! counts decide which segments are compacted and deleted.
//!
//! Each checkpoint counts the pointers that it adds and removes. A count that is too low would delete messages. So each
//! count has a checksum, and a segment without a valid count is kept for ever.

use std::collections::{BTreeMap, BTreeSet};

use redb::{ReadTransaction, ReadableTable, ReadableTableMetadata, TableDefinition, WriteTransaction};

use crate::edit::{self, Edit};
use crate::limits::Limits;
use crate::segment::Pointer;

/// A segment is worth compacting only if its dead bytes are at least its length divided by this number.
const DEAD_SHARE_DIVISOR: u64 = 5;
/// Scale on which the utilisation of segments is compared.
const PER_MILLE: u64 = 1000;

/// Live bytes and their checksum, by the number of the segment.
pub(crate) const SEGMENTS: TableDefinition<u64, (u64, u64)> = TableDefinition::new("segments");

/// Sizes and live bytes of all segments.
#[derive(Debug)]
pub(crate) struct Ledger {
    segments: BTreeMap<u64, Segment>,
    /// Segments whose rows the next checkpoint writes or deletes.
    changed: BTreeSet<u64>,
    /// Number of the next segment. Numbers are never reused.
    next: u64,
    /// True if the table's actual row count differs from the count that redb has stored. redb then panics at a removal.
    is_miscounted: bool,
}

/// Byte counts of one segment.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Segment {
    /// Length of the file.
    pub(crate) bytes: u64,
    /// Bytes to which the tables point.
    pub(crate) live: u64,
    /// Bytes to which the active memtable points, or has pointed.
    pending: u64,
    /// Bytes to which the frozen memtable points, or has pointed.
    frozen: u64,
}

/// Growth of the live bytes of each segment in one checkpoint.
#[derive(Debug, Default)]
pub(crate) struct Growth(BTreeMap<u64, i64>);

impl Growth {
    /// Counts a pointer that enters the tables.
    pub(crate) fn add(&mut self, pointer: Pointer) {
        *self.0.entry(pointer.segment).or_default() += pointer.entry_bytes().cast_signed();
    }

    /// Counts a pointer that leaves the tables.
    pub(crate) fn remove(&mut self, pointer: Pointer) {
        *self.0.entry(pointer.segment).or_default() -= pointer.entry_bytes().cast_signed();
    }
}

/// Counts that a checkpoint stores.
#[derive(Debug)]
pub(crate) struct Counts {
    /// Live bytes of the changed segments. `None` deletes a count.
    live: BTreeMap<u64, Option<u64>>,
    pub(crate) next_segment: u64,
    is_miscounted: bool,
}

impl Counts {
    pub(crate) fn write(&self, transaction: &WriteTransaction) -> Result<(), redb::Error> {
        let mut table = transaction.open_table(SEGMENTS)?;
        for (&number, &live) in &self.live {
            match live {
                Some(live) => table.insert(number, (live, checksum(number, live)))?,
                // Removing the row would panic. A count with a wrong checksum is treated as missing.
                None if self.is_miscounted => table.insert(number, (0, !checksum(number, 0)))?,
                None => table.remove(number)?,
            };
        }
        Ok(())
    }
}

impl Segment {
    /// Returns the maximum number of bytes that can be in use.
    pub(crate) const fn used(self) -> u64 {
        self.live + self.pending + self.frozen
    }

    const fn dead(self) -> u64 {
        self.bytes.saturating_sub(self.used())
    }
}

impl Ledger {
    /// Reads the counts. `next` is the next segment number according to the last checkpoint. `files` maps the number of
    /// each segment to its length.
    pub(crate) fn read(
        transaction: &ReadTransaction,
        next: u64,
        files: &BTreeMap<u64, u64>,
    ) -> Result<Self, redb::Error> {
        let table = transaction.open_table(SEGMENTS)?;
        let rows: Vec<_> = table.iter()?.collect::<Result<_, _>>()?;
        let is_miscounted = rows.len() as u64 != table.len()?;
        let mut ledger = Self { segments: BTreeMap::new(), changed: BTreeSet::new(), next, is_miscounted };
        for (number, count) in rows {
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

    /// Notes that the memtable was frozen.
    pub(crate) fn freeze(&mut self) {
        for segment in self.segments.values_mut() {
            segment.frozen += std::mem::take(&mut segment.pending);
        }
    }

    /// Returns the counts that a checkpoint stores. They take effect only in [`Self::apply_counts`], so that no segment
    /// is deleted before the checkpoint is durable.
    pub(crate) fn count(&mut self, Growth(growth): &Growth) -> Counts {
        // The number of a lost file must not be reused.
        self.next = self.next.max(growth.keys().last().map_or(0, |last| last.saturating_add(1)));
        let changed = std::mem::take(&mut self.changed).into_iter().chain(growth.keys().copied());
        // Only damage makes a count negative.
        let new_count =
            |number| self.segment(number)?.live.checked_add_signed(growth.get(&number).copied().unwrap_or(0));
        let live = changed.map(|number| (number, new_count(number))).collect();
        Counts { live, next_segment: self.next, is_miscounted: self.is_miscounted }
    }

    /// Applies the counts of a stored checkpoint. The frozen memtable then contains only the changes in `held`.
    pub(crate) fn apply_counts(&mut self, counts: &Counts, held: &[(u64, Edit)]) {
        for (number, live) in &counts.live {
            match (self.segments.get_mut(number), live) {
                (Some(segment), Some(live)) => segment.live = *live,
                // The count is deleted or damaged, so the ledger no longer knows the segment.
                _ => {
                    self.segments.remove(number);
                }
            }
        }
        for segment in self.segments.values_mut() {
            segment.frozen = 0;
        }
        for pointer in pointers(held) {
            if let Some(segment) = self.segments.get_mut(&pointer.segment) {
                segment.frozen += pointer.entry_bytes();
            }
        }
    }

    /// Adds an empty segment, and returns its number.
    pub(crate) fn add_segment(&mut self) -> u64 {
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

    /// Notes a pointer that enters the active memtable.
    pub(crate) fn note_pending(&mut self, pointer: Pointer) {
        if let Some(segment) = self.segments.get_mut(&pointer.segment) {
            segment.pending += pointer.entry_bytes();
        }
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

    /// Returns the least utilised segment that `may_take` allows, or `None` if no compaction is due.
    pub(crate) fn compaction_candidate(
        &self,
        limits: &Limits,
        is_full: bool,
        may_take: impl Fn(u64, Segment) -> bool,
    ) -> Option<u64> {
        let dead: u64 = self.segments.values().map(|segment| segment.dead()).sum();
        let used: u64 = self.segments.values().map(|segment| segment.used()).sum();
        // Unless the disk is full, dead bytes are tolerated up to their limit, or up to half of the bytes in use.
        if !is_full && dead <= limits.dead_bytes.max(used / 2) {
            return None;
        }
        let is_worth_compacting =
            |segment: Segment| segment.dead() >= limits.compaction_step_bytes.max(segment.bytes / DEAD_SHARE_DIVISOR);
        let candidates =
            self.segments().filter(|(number, segment)| is_worth_compacting(*segment) && may_take(*number, *segment));
        let (number, _) = candidates.min_by_key(|(_, segment)| segment.used() * PER_MILLE / segment.bytes.max(1))?;
        Some(number)
    }
}

/// Returns the valid pointers in the rows that `edits` write.
pub(crate) fn pointers(edits: &[(u64, Edit)]) -> impl Iterator<Item = Pointer> {
    let rows = edits.iter().flat_map(|(space, edit)| edit.written.iter().map(|row| (*space, row)));
    rows.filter_map(|(space, row)| Pointer::of_row(space, row.key, &row.value))
}

fn checksum(number: u64, live: u64) -> u64 {
    edit::checksum([number.to_be_bytes(), live.to_be_bytes()].as_flattened())
}
