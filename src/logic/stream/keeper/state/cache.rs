//! Write-back cache for the rows that need not fit into memory: index, summaries, subjects, messages and schedules.
//!
//! A read of the store may overlap a commit, and then returns either version of a row. This is harmless: a changed row
//! stays in the cache until its commit has succeeded, nothing is evicted while a read runs, and cached rows take
//! precedence over the rows that were read.
//!
//! The cache also accumulates the *cost* of the tenant's work, because nearly all work passes through it.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::panic::Location;

use bytes::Bytes;
use glocal_core::jetstream::ApiError;

use crate::keeper::{STEP_COST, StepError, StreamId};
use crate::key::{Key, Kind};
use crate::limits::{ROWS_AHEAD_MAX, SUBJECT_ROW_COST_BYTES};
use crate::rows::{Entry, INDEX_BLOCK, decode_block_at, encode_block};
use crate::store::{KeyRange, Row};
use crate::summary::Summary;

mod table;

use table::{Table, Value};

/// Cost at which deferred changes get a commit of their own, in bytes: about a hundred deletions, or 128 KiB of
/// messages.
const DEFERRED_COST_BYTES_MAX: u64 = 16 * 1024;

/// Memory of a cached row or index entry besides its contents, in bytes.
const OVERHEAD_BYTES: usize = 96;
/// Cost of examining one item in memory, in the unit of [`Cache::cost`].
const VISIT_COST: u64 = 4;
/// Number of bytes that can be read or sent for the cost of writing one byte.
pub(in crate::keeper) const READ_BYTES_PER_COST: u64 = 8;

/// Work of freeing one item of garbage, in visits.
const GARBAGE_ITEM_VISITS: usize = 2;
/// Work of requesting one row to be prefetched, in visits.
const PREFETCH_VISITS: usize = 4;
/// Large value that is no longer needed. Values are freed one per step, because freeing all at once would pause the
/// home.
#[derive(Debug)]
struct Garbage {
    _memory: Box<dyn Debug + Send + Sync>,
    items: usize,
}

/// Deadline for the commit of some changes, from the latest to the earliest.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Deadline {
    /// The changes are *deferred* until another change causes a commit. They only record the position that a source or
    /// mirror has stored, and that replica reports it again after a crash.
    #[default]
    NextCommit,
    /// No response waits for the commit, because a consumer's setting allows a crash to lose the most recent changes.
    Soon,
    /// No response may be sent before the changes are stored.
    BeforeAnswers,
}

/// Cached rows of one tenant, and their uncommitted changes.
#[derive(Debug, Default)]
pub(in crate::keeper) struct Cache {
    rows: Table,
    /// Ranges that are completely cached, by start and end. The store has no other rows in them.
    complete_ranges: BTreeMap<Key, Key>,
    /// Ranges of damaged pages. The readers of their rows get an error, unless the cache has the row.
    lost: Vec<KeyRange>,
    /// Rows that the next commit writes or deletes.
    changed: Vec<Key>,
    /// Rows of the catalog for the next commit.
    touched: BTreeSet<Key>,
    /// Earliest deadline among the changes for the next commit.
    pub(in crate::keeper) deadline: Deadline,
    /// Cost of the deferred changes for the next commit.
    deferred_cost: u64,
    /// Ranges of the catalog that the next commit deletes.
    cleared: Vec<KeyRange>,
    /// Values that are waiting to be freed, one per step.
    garbage: Vec<Garbage>,
    /// Rows that the next read should prefetch.
    prefetch_keys: BTreeSet<Key>,
    commits_begun: u64,
    commits_stored: u64,
    /// Memory that was added since the last eviction, in bytes.
    pub(in crate::keeper) added_bytes: u64,
    /// Cost of the tenant's work, see [`crate::keeper::Keeper::take_cost`].
    pub(in crate::keeper) cost: u64,
    /// Source location at which [`Self::lowered`] has found a count that was too low. Only debug builds record it.
    pub(in crate::keeper) underflow: Option<&'static Location<'static>>,
}

impl Cache {
    /// Returns the value of a row. On a cache miss, the error requests all rows from `key` to `end`.
    pub(in crate::keeper) fn value(&self, key: Key, end: Key) -> Result<Option<&Bytes>, StepError> {
        match self.row(key, end)? {
            Some(Value::Encoded(bytes)) => Ok(Some(bytes)),
            Some(_) => Err(ApiError::damaged().into()),
            None => Ok(None),
        }
    }

    fn row(&self, key: Key, end: Key) -> Result<Option<&Value>, StepError> {
        let row = self.rows.value(key);
        if row.is_some() || self.is_cached(key) { Ok(row) } else { Err(self.missing(key, end)) }
    }

    /// Returns the first key from `start` on that has the same kind and stream.
    pub(in crate::keeper) fn first_key(&self, start: Key) -> Result<Option<Key>, StepError> {
        self.first_before(start, Key { a: u64::MAX, b: u64::MAX, ..start })
    }

    /// Returns the first key in `start..end`.
    pub(in crate::keeper) fn first_before(&self, start: Key, end: Key) -> Result<Option<Key>, StepError> {
        let first = self.rows.first(start, end);
        if first == Some(start) {
            return Ok(first);
        }
        let known = self.complete_until(start);
        // The store may have an earlier row in any gap that was not read.
        if first.unwrap_or(end) <= known { Ok(first) } else { Err(self.missing(known, end)) }
    }

    /// Returns the error for a cache miss. The requested range stops at the next cached row, so that a damaged row does
    /// not hide the rows before it.
    fn missing(&self, start: Key, end: Key) -> StepError {
        if self.lost.iter().any(|lost| lost.contains(&start)) {
            return ApiError::damaged().into();
        }
        let next_cached = self.rows.first(start, end);
        StepError::Missing(KeyRange::new(start, next_cached.unwrap_or(end)))
    }

    /// Returns the end of the completely cached range that contains `key`, or `key` itself if there is none.
    fn complete_until(&self, key: Key) -> Key {
        self.complete_ranges.range(..=key).next_back().map_or(key, |(_, end)| key.max(*end))
    }

    /// Returns the entries in the block of a sequence.
    pub(in crate::keeper) fn block(&self, stream: StreamId, seq: u64) -> Result<&[Entry], StepError> {
        let key = block_key(stream, seq);
        match self.row(key, key.next())? {
            Some(Value::Block(entries)) => Ok(entries),
            Some(_) => Err(ApiError::damaged().into()),
            None => Ok(&[]),
        }
    }

    /// Returns the first entry with a sequence of at least `from`, and the rest of its block. `last` is the end of the
    /// stream.
    pub(in crate::keeper) fn entries(&self, stream: StreamId, mut from: u64, last: u64) -> Result<&[Entry], StepError> {
        while from <= last {
            let Some(key) = self.first_before(block_key(stream, from), block_key(stream, last).next())? else { break };
            let block = self.block(stream, key.a * INDEX_BLOCK)?;
            let (_, entries) = block.split_at(block.partition_point(|entry| entry.seq < from));
            if !entries.is_empty() {
                return Ok(entries);
            }
            from = (key.a + 1) * INDEX_BLOCK;
        }
        Ok(&[])
    }

    /// Writes the index entry of a sequence, or deletes it. The caller must have read its block, unless the block is
    /// new.
    pub(in crate::keeper) fn put_entry(&mut self, stream: StreamId, seq: u64, entry: Option<Entry>) {
        let key = block_key(stream, seq);
        let bytes = entry.as_ref().map_or(0, |entry| entry.subject.len());
        let mut is_empty = false;
        self.write(key, bytes, |value| {
            let Value::Block(entries) = value.get_or_insert(Value::Block(Vec::new())) else { return };
            put_in_block(entries, seq, entry);
            is_empty = entries.is_empty();
            if is_empty {
                *value = None;
            }
        });
        if is_empty {
            // A search must be able to skip the deleted block without a read.
            self.mark_complete(key, block_key(stream, seq + INDEX_BLOCK));
        }
    }

    /// Writes a whole row of the index.
    pub(in crate::keeper) fn put_block(&mut self, key: Key, entries: Vec<Entry>) {
        self.write(key, entries.len() * OVERHEAD_BYTES, |value| *value = Some(Value::Block(entries)));
    }

    /// Deletes a range of the catalog. Touched rows in the range are written again. `memory` is the range's obsolete
    /// in-memory form, with `count` items, and is freed in a later step.
    pub(in crate::keeper) fn clear(
        &mut self,
        range: KeyRange,
        memory: impl Debug + Send + Sync + 'static,
        count: usize,
    ) {
        self.cleared.push(range);
        self.garbage.push(Garbage { _memory: Box::new(memory), items: count });
    }

    pub(in crate::keeper) const fn has_garbage(&self) -> bool {
        !self.garbage.is_empty()
    }

    /// Frees one value that [`Self::clear`] has left.
    pub(in crate::keeper) fn free_garbage(&mut self) {
        if let Some(garbage) = self.garbage.pop() {
            self.visit(GARBAGE_ITEM_VISITS * garbage.items);
        }
    }

    /// Returns the ranges that a new commit deletes.
    pub(in crate::keeper) fn take_cleared(&mut self) -> Vec<KeyRange> {
        std::mem::take(&mut self.cleared)
    }

    /// Writes a row, or deletes it.
    pub(in crate::keeper) fn put(&mut self, key: Key, value: Option<Vec<u8>>) {
        let bytes = value.as_ref().map_or(0, Vec::len);
        self.write(key, bytes, |row| *row = value.map(|value| Value::Encoded(value.into())));
    }

    /// Changes a row in the next commit. The change needs `bytes` of memory besides the row itself.
    fn write(&mut self, key: Key, bytes: usize, change: impl FnOnce(&mut Option<Value>)) {
        self.added_bytes += (bytes + OVERHEAD_BYTES) as u64;
        self.deadline = Deadline::BeforeAnswers;
        if self.rows.change(key, self.commits_begun + 1, change) {
            self.changed.push(key);
            self.cost += if key.kind == Kind::Subject { SUBJECT_ROW_COST_BYTES } else { STEP_COST };
        }
    }

    /// Adds a row of the catalog to the next commit.
    pub(in crate::keeper) fn touch(&mut self, key: Key) {
        self.deadline = Deadline::BeforeAnswers;
        if self.touched.insert(key) {
            self.cost += STEP_COST;
        }
    }

    /// Postpones the deadline of the latest changes to `allowed`. `before` is the deadline of the earlier changes,
    /// which still applies.
    pub(in crate::keeper) fn relax(&mut self, before: Deadline, allowed: Deadline) {
        self.deadline = self.deadline.min(before.max(allowed));
    }

    /// Defers the latest changes, whose cost is `cost`, unless too much is already deferred. `before` is the deadline
    /// of the earlier changes.
    pub(in crate::keeper) fn defer(&mut self, before: Deadline, cost: u64) {
        self.deferred_cost += cost;
        if self.deferred_cost <= DEFERRED_COST_BYTES_MAX {
            self.relax(before, Deadline::NextCommit);
        }
    }

    /// Charges the work of examining `count` items in memory. Other work is expressed in these *visits*, too.
    pub(in crate::keeper) const fn visit(&mut self, count: usize) {
        self.cost += VISIT_COST * count as u64;
    }

    /// Returns `count - part`, or 0 if the count is too low.
    ///
    /// An underflow is a bug in the keeper, unless the rows contradict each other, as imported rows can. Only an audit
    /// can rule that out. Debug builds therefore record the underflow, and the next audit fails, see [`super::audit`].
    #[cfg_attr(debug_assertions, track_caller)]
    pub(in crate::keeper) const fn lowered(&mut self, count: u64, part: u64) -> u64 {
        if cfg!(debug_assertions) && part > count {
            self.underflow = Some(Location::caller());
        }
        count.saturating_sub(part)
    }

    /// Requests more rows to be prefetched with those that the step has missed.
    pub(in crate::keeper) fn prefetch(&mut self, keys: impl Iterator<Item = Key>) {
        self.prefetch_keys = keys.take(ROWS_AHEAD_MAX).filter(|key| !self.is_cached(*key)).collect();
        self.visit(PREFETCH_VISITS * self.prefetch_keys.len());
    }

    pub(in crate::keeper) fn take_prefetch_keys(&mut self) -> BTreeSet<Key> {
        std::mem::take(&mut self.prefetch_keys)
    }

    /// Caches all stored rows of a range. Returns the keys of the rows that do not decode.
    pub(in crate::keeper) fn give(&mut self, range: KeyRange, rows: Vec<Row>) -> Vec<Key> {
        let mut damaged = Vec::new();
        for Row { key, value } in rows {
            // The cache may have a newer version, or a deletion that is not committed yet.
            if self.is_cached(key) {
                self.visit(1);
                continue;
            }
            let bytes = value.len();
            let value = match key.kind {
                Kind::Index => decode_block_at(key, &value).map_or(Value::Damaged, Value::Block),
                Kind::Summary if Summary::decode(&value).is_none() => Value::Damaged,
                _ => Value::Encoded(value),
            };
            let items = match &value {
                Value::Block(entries) => entries.len(),
                Value::Encoded(_) => 1,
                Value::Damaged => {
                    damaged.push(key);
                    1
                }
            };
            self.rows.insert_stored(key, value);
            self.added_bytes += (bytes + items * OVERHEAD_BYTES) as u64;
            self.visit(items);
        }
        self.added_bytes += OVERHEAD_BYTES as u64;
        self.mark_complete(range.start, range.end);
        damaged
    }

    /// Records that the store cannot read a row. Returns false, and records nothing, if the cache already has a newer
    /// state of the row.
    pub(in crate::keeper) fn give_damaged(&mut self, key: Key) -> bool {
        if self.is_cached(key) {
            return false;
        }
        self.rows.insert_stored(key, Value::Damaged);
        true
    }

    /// Records that the store cannot list the rows of a range, because their page is damaged.
    pub(in crate::keeper) fn give_lost(&mut self, range: KeyRange) {
        self.added_bytes += OVERHEAD_BYTES as u64;
        self.lost.push(range);
    }

    /// Returns true if the cache has a row, or can prove that the row does not exist, because it was deleted here or a
    /// read has covered its key.
    pub(in crate::keeper) fn is_cached(&self, key: Key) -> bool {
        self.rows.contains(key) || self.complete_until(key) > key
    }

    /// Marks a range as completely cached, and merges it with adjacent or overlapping ranges.
    fn mark_complete(&mut self, mut start: Key, mut end: Key) {
        while let Some((&old_start, &old_end)) = self.complete_ranges.range(..=end).next_back()
            && old_end >= start
        {
            self.complete_ranges.remove(&old_start);
            start = start.min(old_start);
            end = end.max(old_end);
        }
        self.complete_ranges.insert(start, end);
    }

    pub(in crate::keeper) fn has_changes(&self) -> bool {
        !self.changed.is_empty() || !self.touched.is_empty()
    }

    /// Returns the keys of the rows in a new commit, in order.
    pub(in crate::keeper) fn begin_commit(&mut self) -> Vec<Key> {
        self.commits_begun += 1;
        self.deadline = Deadline::NextCommit;
        self.deferred_cost = 0;
        let mut keys = std::mem::take(&mut self.changed);
        keys.extend(std::mem::take(&mut self.touched));
        keys.sort_unstable();
        keys
    }

    /// Returns the value to store for a changed row, or `None` if the row is deleted.
    pub(in crate::keeper) fn encoded(&self, key: Key) -> Option<Bytes> {
        match self.rows.value(key)? {
            Value::Block(entries) => Some(encode_block(entries).into()),
            Value::Encoded(bytes) => Some(bytes.clone()),
            Value::Damaged => None,
        }
    }

    /// Records that all commits that have begun are stored.
    pub(in crate::keeper) const fn committed(&mut self) {
        self.commits_stored = self.commits_begun;
    }

    /// Returns the number of the commit that will store the current changes.
    pub(in crate::keeper) const fn next_commit(&self) -> u64 {
        self.commits_begun + 1
    }

    pub(in crate::keeper) const fn has_stored(&self, commit: u64) -> bool {
        commit <= self.commits_stored
    }

    pub(in crate::keeper) fn is_empty(&self) -> bool {
        self.rows.is_empty() && self.complete_ranges.is_empty() && self.lost.is_empty()
    }

    /// Evicts all rows that have no uncommitted change.
    pub(in crate::keeper) fn evict(&mut self) {
        // Changes whose commit has not succeeded yet exist only here.
        self.rows.evict(self.commits_stored);
        self.complete_ranges = BTreeMap::new();
        self.lost = Vec::new();
        self.added_bytes = 0;
    }

    /// Frees the memory of the evicted rows.
    pub(in crate::keeper) fn shrink(&mut self) {
        self.rows.shrink();
    }
}

/// Inserts, replaces or deletes the entry of `seq`, and keeps the entries sorted.
fn put_in_block(entries: &mut Vec<Entry>, seq: u64, entry: Option<Entry>) {
    // Fast path: most changes append.
    if entries.last().is_none_or(|last| last.seq < seq) {
        return entries.extend(entry);
    }
    let index = entries.partition_point(|entry| entry.seq < seq);
    let is_present = entries.get(index).is_some_and(|old| old.seq == seq);
    if is_present {
        entries.remove(index);
    }
    if let Some(entry) = entry {
        entries.insert(index, entry);
    }
}

pub(in crate::keeper) const fn block_key(stream: StreamId, seq: u64) -> Key {
    stream.key(Kind::Index, seq / INDEX_BLOCK, 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_old_read_does_not_undo_changes_that_are_not_stored_yet() {
        let [deleted, replaced, end] = [1, 2, 3].map(|seq| Key::new(Kind::Message, 1, seq, 0));
        let mut cache = Cache::default();
        cache.put(deleted, None);
        cache.put(replaced, Some(b"new".to_vec()));
        cache.begin_commit();
        cache.evict();
        cache.give(KeyRange::new(deleted, end), [deleted, replaced].map(|key| Row { key, value: "old".into() }).into());
        assert_eq!([deleted, replaced].map(|key| cache.value(key, end).unwrap().cloned()), [None, Some("new".into())]);
        cache.committed();
        cache.evict();
        assert!(cache.is_empty());
    }
}
