//! Rows that count the messages of each subject.
//!
//! Most streams need none. A stream gets them with its first limit, roll-up or request by subject. The rows follow the index:
//! [`Keeper::record_next`] adds one message at a time, and deletes older messages that exceed the subject's limit.

use glocal_core::name::RawFilter;

use super::{Keeper, Stop};
use crate::config::{limit, literal};
use crate::error::ApiError;
use crate::key::{Key, Kind};
use crate::rows::{Entry, SubjectRow};

/// Number of sequences in the row of a subject. Older messages are found in the index.
const NEWEST: usize = 64;

impl Keeper {
    /// Returns the row of a subject. It does not count messages from [`crate::rows::StateRow::unrecorded`] on.
    pub(super) fn subject(&self, stream: u32, subject: &str) -> Result<SubjectRow, Stop> {
        let key = self.subject_key(stream, subject);
        let value = self.cache.value(key, key.next())?;
        Ok(value
            .map_or(Some(SubjectRow::default()), |value| SubjectRow::decode(value))
            .ok_or_else(ApiError::damaged)?)
    }

    fn subject_key(&self, stream: u32, subject: &str) -> Key {
        let (a, b) = self.catalog.hash(subject);
        Key::new(Kind::Subject, stream, a, b)
    }

    fn put_subject(&mut self, stream: u32, subject: &str, row: &SubjectRow) {
        self.cache.put(self.subject_key(stream, subject), (row.messages > 0).then(|| row.encode()));
    }

    /// Gives a stream rows of subjects. Returns [`Stop::More`] until they count all messages.
    pub(super) fn record_next(&mut self, stream: u32) -> Result<(), Stop> {
        let state = self.state(stream)?;
        if state.unrecorded > state.last {
            return Ok(());
        }
        let Some(entry) = self.entries(stream, state.unrecorded)?.first().cloned() else {
            self.state_mut(stream)?.unrecorded = state.last + 1;
            return Ok(());
        };
        let mut row = self.subject(stream, &entry.subject)?;
        let max =
            if entry.is_rollup { Some(1) } else { limit(self.catalog.stream(stream)?.row.config.max_msgs_per_subject) };
        if max.is_some_and(|max| row.messages >= max) {
            self.remove_oldest(stream, &entry.subject, row)?;
            return Err(Stop::More);
        }
        let state = self.state_mut(stream)?;
        state.unrecorded = entry.seq + 1;
        if row.messages == 0 {
            state.subjects += 1;
            row.from = entry.seq;
        }
        row.messages += 1;
        row.newest.push(entry.seq);
        row.newest.drain(..row.newest.len().saturating_sub(NEWEST));
        self.put_subject(stream, &entry.subject, &row);
        Err(Stop::More)
    }

    /// Deletes the oldest message of a subject, or searches one block of the index for it.
    fn remove_oldest(&mut self, stream: u32, subject: &str, mut row: SubjectRow) -> Result<(), Stop> {
        let oldest = row.newest.first().filter(|_| row.newest.len() as u64 == row.messages);
        let entries = self.entries(stream, oldest.copied().unwrap_or(row.from))?;
        if let Some(entry) = entries.iter().find(|entry| *entry.subject == *subject) {
            return self.remove(stream, entry.seq).map(drop);
        }
        row.from = entries.last().filter(|_| oldest.is_none()).ok_or_else(ApiError::damaged)?.seq + 1;
        self.put_subject(stream, subject, &row);
        Ok(())
    }

    /// Returns the oldest message of a subject, if one block of the index is enough to find it.
    pub(super) fn oldest_of(&self, stream: u32, subject: &str) -> Result<Option<&Entry>, Stop> {
        let row = self.subject(stream, subject)?;
        let oldest = row.newest.first().filter(|_| row.newest.len() as u64 == row.messages);
        Ok(self.entries(stream, oldest.copied().unwrap_or(row.from))?.iter().find(|entry| *entry.subject == *subject))
    }

    /// Removes a deleted message from the row of its subject.
    pub(super) fn unrecord(&mut self, stream: u32, entry: &Entry) -> Result<(), Stop> {
        let mut row = self.subject(stream, &entry.subject)?;
        self.state_mut(stream)?.subjects -= u64::from(row.messages == 1);
        row.messages = row.messages.saturating_sub(1);
        row.newest.retain(|seq| *seq != entry.seq);
        self.put_subject(stream, &entry.subject, &row);
        Ok(())
    }

    /// Returns the last message that matches a filter. With `is_frequent`, a stream without rows of subjects gets them.
    pub(super) fn last_of(&mut self, stream: u32, filter: &str, is_frequent: bool) -> Result<Option<u64>, Stop> {
        if literal(filter).is_some() && ((is_frequent && !self.is_full) || self.state(stream)?.unrecorded != 0) {
            self.record_next(stream)?;
            let row = self.subject(stream, filter)?;
            if row.messages == 0 || !row.newest.is_empty() {
                return Ok(row.newest.last().copied());
            }
        }
        self.find_last(stream, &[RawFilter::parse(filter.as_bytes()).map_err(|_| ApiError::bad_request())?])
    }
}
