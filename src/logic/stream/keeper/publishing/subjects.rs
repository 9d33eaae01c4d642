//! Maintains the rows that count a stream's messages for each subject. Limits per subject, roll-ups and look-ups by
//! subject use them.
//!
//! Most streams do not need these rows, so they are created on a stream's first limit, roll-up or request by subject.
//! The rows lag behind the index: [`Keeper::record_next`] adds one message at a time, and deletes older messages that
//! exceed the subject's limit.

use glocal_core::jetstream::ApiError;
use glocal_core::name::RawFilter;

use super::messages::DeletedBy;
use crate::config::parse_literal_subject;
use crate::keeper::{Cache, Catalog, Keeper, Progress, StepError, StreamId, done};
use crate::key::{Key, Kind};
use crate::limits::UNSUMMARIZED_MESSAGES_MAX;
use crate::rows::{Entry, SubjectRow};

/// Number of sequences in the row of a subject. Older messages are found in the index.
const NEWEST_SEQUENCES_MAX: usize = 64;

impl SubjectRow {
    /// Counts a message that is newer than all others.
    pub(in crate::keeper) fn add(&mut self, seq: u64) {
        if self.messages == 0 {
            self.from = seq;
        }
        self.messages += 1;
        // Only a forged row names later sequences. The encoding needs them in order.
        self.newest.truncate(self.newest.partition_point(|other| *other < seq));
        self.newest.push(seq);
        self.newest.drain(..self.newest.len().saturating_sub(NEWEST_SEQUENCES_MAX));
    }
}

impl Keeper {
    /// Returns the row of a subject. It does not count messages from [`crate::rows::StateRow::unrecorded`] on.
    pub(in crate::keeper) fn subject(&self, stream: StreamId, subject: &str) -> Result<SubjectRow, StepError> {
        subject_row(&self.catalog, &self.cache, stream, subject)
    }

    fn put_subject(&mut self, stream: StreamId, subject: &str, row: &SubjectRow) {
        let key = subject_key(&self.catalog, stream, subject);
        let value = if row.messages > 0 { Some(row.encode()) } else { None };
        self.cache.put(key, value);
    }

    /// Adds the next unrecorded message to the row of its subject. The first call enables these rows for the stream.
    pub(in crate::keeper) fn record_next(&mut self, stream: StreamId) -> Result<Progress, StepError> {
        let state = self.state(stream)?;
        if state.unrecorded > state.last {
            return Ok(Progress::Done(()));
        }
        let Some(entry) = self.entries(stream, state.unrecorded)?.first().cloned() else {
            self.state_mut(stream)?.unrecorded = state.last + 1;
            return Ok(Progress::Done(()));
        };

        let mut row = self.subject_in_sequence(stream, &entry)?;
        self.republish(stream, &entry, row.newest.last().copied().unwrap_or(0))?;
        let max = if entry.is_rollup { Some(1) } else { self.catalog.stream(stream)?.subject_limit() };
        // The message is added only when it fits. So the next step finds it again, and deletes more if necessary.
        if max.is_some_and(|max| row.messages >= max) {
            let by = if entry.is_rollup { DeletedBy::Client } else { DeletedBy::Retention };
            self.remove_oldest(stream, &entry.subject, row, by)?;
            return Ok(Progress::More);
        }
        let state = self.state_mut(stream)?;
        state.unrecorded = entry.seq + 1;
        if row.messages == 0 {
            state.subjects += 1;
        }
        row.add(entry.seq);
        self.put_subject(stream, &entry.subject, &row);
        Ok(Progress::More)
    }

    /// Deletes the oldest message of a subject, or searches one block of the index for it.
    fn remove_oldest(
        &mut self,
        stream: StreamId,
        subject: &str,
        mut row: SubjectRow,
        by: DeletedBy,
    ) -> Result<(), StepError> {
        if let Some(seq) = self.oldest_of(stream, subject)?.map(|entry| entry.seq) {
            return self.remove_by(stream, seq, by).map(drop);
        }
        match self.entries(stream, row.from)?.last() {
            Some(last) if row.oldest().is_none() => row.from = last.seq + 1,
            // The row names or counts a message that the index does not have.
            _ => return Err(ApiError::damaged().into()),
        }
        self.put_subject(stream, subject, &row);
        Ok(())
    }

    /// Returns the oldest message of a subject, if one block of the index is enough to find it.
    pub(in crate::keeper) fn oldest_of(&self, stream: StreamId, subject: &str) -> Result<Option<&Entry>, StepError> {
        let row = self.subject(stream, subject)?;
        let has_subject = |entry: &&Entry| *entry.subject == *subject;
        match row.oldest() {
            // `entry` reads one block, whereas `entries` would also read the following blocks.
            Some(seq) => Ok(self.entry(stream, seq)?.filter(has_subject)),
            None => Ok(self.entries(stream, row.from)?.iter().find(has_subject)),
        }
    }

    /// Removes a deleted message from the row of its subject.
    pub(in crate::keeper) fn unrecord(&mut self, stream: StreamId, entry: &Entry) -> Result<(), StepError> {
        let mut row = self.subject(stream, &entry.subject)?;
        let subjects = self.state(stream)?.subjects;
        self.state_mut(stream)?.subjects = self.cache.lowered(subjects, u64::from(row.messages == 1));
        row.messages = self.cache.lowered(row.messages, 1);
        row.newest.retain(|seq| *seq != entry.seq);
        self.put_subject(stream, &entry.subject, &row);
        Ok(())
    }

    /// Returns true if gets by subject should use subject rows. Applications that enable direct gets use them often.
    ///
    /// The rows are not built for a stream that is already large: building them would take seconds, and the stream's
    /// summaries keep searches short.
    pub(in crate::keeper) fn has_frequent_gets(&self, id: StreamId) -> Result<bool, ApiError> {
        let stream = self.catalog.stream(id)?;
        let is_cheap = stream.state.unrecorded != 0 || stream.state.messages <= UNSUMMARIZED_MESSAGES_MAX;
        Ok(stream.row.config.allow_direct && is_cheap)
    }

    /// Returns the last message that matches a filter. With `is_frequent`, missing subject rows are built first.
    pub(in crate::keeper) fn last_of(
        &mut self,
        stream: StreamId,
        filter: &str,
        is_frequent: bool,
    ) -> Result<Progress<Option<u64>>, StepError> {
        // The remaining space of a full disk is reserved for acknowledgements and deletions, not for new rows.
        let wants_rows = is_frequent && !self.is_full;
        if parse_literal_subject(filter).is_some() && (wants_rows || self.state(stream)?.unrecorded != 0) {
            done!(self.record_next(stream)?);
            let row = self.subject(stream, filter)?;
            // If all the newest messages were deleted, only the index has the older ones.
            if row.messages == 0 || !row.newest.is_empty() {
                return Ok(Progress::Done(row.newest.last().copied()));
            }
        }
        let filter = RawFilter::parse(filter.as_bytes()).map_err(|_| ApiError::bad_request())?;
        self.find_last(stream, &[filter])
    }
}

pub(in crate::keeper) fn subject_key(catalog: &Catalog, stream: StreamId, subject: &str) -> Key {
    let hash = catalog.hash(subject);
    stream.key(Kind::Subject, hash.high, hash.low)
}

/// Returns the row of a subject, see [`Keeper::subject`].
pub(in crate::keeper) fn subject_row(
    catalog: &Catalog,
    cache: &Cache,
    stream: StreamId,
    subject: &str,
) -> Result<SubjectRow, StepError> {
    let key = subject_key(catalog, stream, subject);
    let Some(value) = cache.value(key, key.next())? else { return Ok(SubjectRow::default()) };
    Ok(SubjectRow::decode(value).ok_or_else(ApiError::damaged)?)
}
