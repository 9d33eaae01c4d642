//! Counts of matching messages that stay exact while the stream changes between their steps.
//!
//! A count covers the sequences from `from` to before `next`. It moves `next` to take in new messages, and `from` to leave out
//! old ones. A deletion between the two lowers it at once.

use glocal_core::name::RawFilter;

use super::catalog::matches;
use super::search::STEP_COMPARISONS;
use super::{Cache, Keeper, Progress, StepError, StreamId, done};
use crate::rows::{Entry, StateRow};

#[derive(Debug)]
pub(super) struct Count {
    stream: StreamId,
    filters: Box<[RawFilter]>,
    from: u64,
    next: u64,
    matching: u64,
}

impl Count {
    fn new(stream: StreamId, filters: &[RawFilter], from: u64) -> Self {
        Self { stream, filters: filters.into(), from, next: from, matching: 0 }
    }

    fn is_of(&self, stream: StreamId, filters: &[RawFilter]) -> bool {
        self.stream == stream && *self.filters == *filters
    }

    /// Notes the deletion of one message.
    pub(super) fn note_removed(&mut self, stream: StreamId, entry: &Entry) {
        let is_covered = stream == self.stream && (self.from..self.next).contains(&entry.seq);
        if is_covered && matches(&self.filters, &entry.subject) {
            self.matching -= 1;
        }
    }

    /// Notes the deletion of all messages of a stream.
    pub(super) fn note_cleared(&mut self, stream: StreamId) {
        if stream == self.stream {
            self.matching = 0;
        }
    }

    /// Takes in the messages up to the sequence `last`.
    fn extend(&mut self, cache: &mut Cache, state: &StateRow, last: u64) -> Result<Progress, StepError> {
        let Self { stream, filters, next, matching, .. } = self;
        let scan = Scan { stream: *stream, filters, first: state.first, last };
        scan.run(cache, next, || {
            *matching += 1;
            true
        })
    }

    /// Leaves out the oldest messages before the sequence `end`, until only `keep` are left.
    fn shorten(&mut self, cache: &mut Cache, state: &StateRow, end: u64, keep: u64) -> Result<Progress, StepError> {
        let Self { stream, filters, from, matching, .. } = self;
        let scan = Scan { stream: *stream, filters, first: state.first, last: end.saturating_sub(1) };
        scan.run(cache, from, || {
            let is_surplus = *matching > keep;
            if is_surplus {
                *matching -= 1;
            }
            is_surplus
        })
    }
}

/// Walk over the matching messages of a stream up to the sequence `last`.
struct Scan<'f> {
    stream: StreamId,
    filters: &'f [RawFilter],
    /// First sequence of the stream. The index may still have purged entries before it.
    first: u64,
    last: u64,
}

impl Scan<'_> {
    /// Moves a cursor behind the last message, or to the first one for which `passes` returns false.
    fn run(
        &self,
        cache: &mut Cache,
        cursor: &mut u64,
        mut passes: impl FnMut() -> bool,
    ) -> Result<Progress, StepError> {
        let mut compared = 0;
        while *cursor <= self.last {
            let entries = match cache.entries(self.stream, self.first.max(*cursor), self.last) {
                Ok(entries) if compared < STEP_COMPARISONS => entries,
                Err(error) if compared == 0 => return Err(error),
                // The cache is emptied only after a step that ends without missing rows.
                _ => return Ok(Progress::More),
            };
            let mut matching =
                entries.iter().filter(|entry| entry.seq <= self.last && matches(self.filters, &entry.subject));
            let stopped = matching.find(|_| !passes()).map(|entry| entry.seq);
            let passed = entries.last().map_or(self.last, |entry| entry.seq.min(self.last));
            *cursor = stopped.unwrap_or(passed + 1);

            let count = entries.len() * (1 + self.filters.len());
            cache.visit(count);
            compared += count;
            if stopped.is_some() {
                break;
            }
        }
        Ok(Progress::Done(()))
    }
}

impl Keeper {
    /// Returns the number of matching messages after the sequence `looked`, which may grow from step to step.
    pub(super) fn count_after(
        &mut self,
        stream: StreamId,
        looked: u64,
        filters: &[RawFilter],
    ) -> Result<Progress<u64>, StepError> {
        let state = self.state(stream)?;
        if filters.is_empty() && looked < state.first {
            return Ok(Progress::Done(state.messages));
        }

        let from = looked + 1;
        let job = self.job.get_or_insert_default();
        // The consumer may have moved since the last step. The old count helps only if it covers the new position.
        let count = match job.count.take() {
            Some(count) if count.is_of(stream, filters) && (count.from..count.next).contains(&from) => count,
            _ => Count::new(stream, filters, from),
        };
        let count = job.count.insert(count);
        done!(count.shorten(&mut self.cache, &state, from, 0)?);
        done!(count.extend(&mut self.cache, &state, state.last)?);
        Ok(Progress::Done(count.matching))
    }

    /// Returns the highest sequence after which `keep` messages match, among those up to `last`.
    pub(super) fn last_not_kept(
        &mut self,
        stream: StreamId,
        filters: &[RawFilter],
        last: u64,
        keep: u64,
    ) -> Result<Progress<u64>, StepError> {
        let state = self.state(stream)?;
        let job = self.job.get_or_insert_default();
        let count = job.count.get_or_insert_with(|| Count::new(stream, filters, 1));
        done!(count.extend(&mut self.cache, &state, last)?);
        done!(count.shorten(&mut self.cache, &state, last + 1, keep)?);
        Ok(Progress::Done(count.from - 1))
    }
}
