//! Implements read-ahead for the cache of stored rows: a cache miss also reads the rows that the next operations will
//! need.
//!
//! A publish to a bucket needs the row of its subject, and then the index block of the message that it replaces. These
//! rows are scattered. A separate read for each would limit a tenant to a few thousand keys per second.

use std::collections::BTreeSet;

use super::cache::block_key;
use crate::config::limit;
use crate::keeper::publishing::subjects::subject_key;
use crate::keeper::{Keeper, Operation, StepError, StreamId};
use crate::key::{Key, Kind};
use crate::limits::ROWS_AHEAD_MAX;
use crate::rows::{Entry, SubjectRow};
use crate::store::{KeyRange, Row, Rows};

/// Cache size that allows one index block to be read ahead, in bytes. A block takes a quarter of this size.
const BLOCK_SHARE_BYTES: u64 = 32 * 1024;

/// Work of predicting the row of one publish, in visits (see `Cache::visit`).
const PREDICTION_VISITS: usize = 4;
impl Keeper {
    /// Returns the ranges to read after [`crate::keeper::Step::Missing`]: the missing one, and then single rows for the
    /// steps that follow. [`Self::give`] must get the result for all of them.
    pub(crate) fn plan_read<'o>(
        &mut self,
        missing: KeyRange,
        waiting: impl Iterator<Item = &'o Operation>,
    ) -> Vec<KeyRange> {
        let mut keys = self.cache.take_prefetch_keys();
        // Rows that are read while the keeper opens or rebuilds are not cached, so reading ahead would not help.
        if !self.is_open() || !self.rebuilds.is_empty() {
            return vec![missing];
        }
        let is_for_publish =
            matches!(missing.start.kind, Kind::Subject | Kind::Index) && missing.end == missing.start.next();
        if is_for_publish {
            self.add_rows_of_publishes(&mut keys, waiting);
        }
        self.read_ahead = keys.into_iter().filter(|key| !missing.contains(key)).collect();
        let single_rows = self.read_ahead.iter().map(|key| KeyRange::new(*key, key.next()));
        std::iter::once(missing).chain(single_rows).collect()
    }

    /// Returns the row of a message's subject. On a cache miss, the subject rows of the block's later messages are read
    /// too, because purges and expiry process a stream in sequence.
    pub(in crate::keeper) fn subject_in_sequence(
        &mut self,
        stream: StreamId,
        entry: &Entry,
    ) -> Result<SubjectRow, StepError> {
        let result = self.subject(stream, &entry.subject);
        if matches!(result, Err(StepError::Missing(_))) {
            let later = self.cache.block(stream, entry.seq)?.iter().filter(|other| other.seq > entry.seq);
            let keys: Vec<_> = later.map(|other| subject_key(&self.catalog, stream, &other.subject)).collect();
            self.cache.prefetch(keys.into_iter());
        }
        result
    }

    /// Adds the first row that each waiting publish will miss.
    fn add_rows_of_publishes<'o>(&mut self, keys: &mut BTreeSet<Key>, waiting: impl Iterator<Item = &'o Operation>) {
        // Too many blocks would be evicted from the cache before their publishes are processed.
        let mut blocks_left = self.cache_bytes_max() / BLOCK_SHARE_BYTES;
        for operation in waiting.take(ROWS_AHEAD_MAX - keys.len()).filter(|operation| operation.is_publish()) {
            self.cache.visit(PREDICTION_VISITS);
            let Some(key) = self.next_row_of(&operation.subject) else { continue };
            if key.kind == Kind::Subject {
                keys.insert(key);
            } else if blocks_left > 0 && keys.insert(key) {
                blocks_left -= 1;
            }
        }
    }

    /// Returns the first row that a publish to a subject will miss.
    fn next_row_of(&mut self, subject: &str) -> Option<Key> {
        let stream_id = self.stream_for(subject)?;
        let stream = self.catalog.stream(stream_id).ok()?;
        if stream.state.unrecorded == 0 && !stream.row.config.counts_subjects() {
            return None;
        }
        let key = subject_key(&self.catalog, stream_id, subject);
        if !self.cache.is_cached(key) {
            return Some(key);
        }
        // A full subject also needs the index block of its oldest message, which the publish deletes.
        let max = limit(stream.row.config.max_msgs_per_subject)?;
        let row = self.subject(stream_id, subject).ok().filter(|row| row.messages >= max)?;
        let block = block_key(stream_id, row.oldest()?);
        if self.cache.is_cached(block) { None } else { Some(block) }
    }

    /// Passes the result of a read to the cache. `ahead` are the keys that were read besides the range `asked`.
    pub(in crate::keeper) fn cache_rows(&mut self, asked: KeyRange, ahead: &[Key], Rows { rows, rest }: Rows) {
        let (requested, others): (Vec<Row>, Vec<Row>) = rows.into_iter().partition(|row| asked.contains(&row.key));
        // The cache must not treat the unread `rest` as empty. Ranges are read in order, so `rest` consists of the last
        // ranges. It includes a part of `asked` only if it is longer than `ahead`.
        let read_ahead = ahead.len().checked_sub(rest.len());
        let end = match rest.first() {
            Some(unread) if read_ahead.is_none() => unread.start,
            _ => asked.end,
        };
        let mut damaged = self.cache.give(KeyRange::new(asked.start, end), requested);

        let mut others = others.into_iter().peekable();
        for &key in ahead.iter().take(read_ahead.unwrap_or(0)) {
            let row = others.next_if(|row| row.key == key);
            damaged.extend(self.cache.give(KeyRange::new(key, key.next()), row.into_iter().collect()));
        }
        for key in damaged {
            self.note_damaged(key);
        }
    }
}
