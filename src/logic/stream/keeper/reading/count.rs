//! Counts the messages of a stream that match subject filters. A count takes several steps, and stays exact while the
//! stream changes between them.
//!
//! A count covers the sequences `from..next`. It advances `next` to include new messages, and `from` to exclude old
//! ones. A deletion within the range lowers the count at once.

use glocal_core::name::RawFilter;

use super::spans::Spans;
use super::walk::{Matched, Walk};
use crate::config::parse_literal_subject;
use crate::keeper::state::catalog::matches;
use crate::keeper::{Cache, Keeper, Progress, StepError, StreamId, done};
use crate::rows::{Entry, Pending};

/// Count in progress.
#[derive(Debug)]
pub(in crate::keeper) struct Count {
    stream: StreamId,
    filters: Box<[RawFilter]>,
    from: u64,
    next: u64,
    matching: u64,
    /// Sequence of the first match that was counted.
    first: Option<u64>,
}

impl Count {
    fn new(stream: StreamId, filters: &[RawFilter], from: u64) -> Self {
        Self { stream, filters: filters.into(), from, next: from, matching: 0, first: None }
    }

    fn has_selection(&self, stream: StreamId, filters: &[RawFilter]) -> bool {
        self.stream == stream && *self.filters == *filters
    }

    /// Notes the deletion of one message.
    pub(in crate::keeper) fn note_removed(&mut self, stream: StreamId, entry: &Entry) {
        let is_covered = stream == self.stream && (self.from..self.next).contains(&entry.seq);
        if is_covered && matches(&self.filters, &entry.subject) {
            self.matching -= 1;
        }
    }

    /// Notes the deletion of all messages of a stream.
    pub(in crate::keeper) fn note_cleared(&mut self, stream: StreamId) {
        if stream == self.stream {
            self.matching = 0;
        }
    }

    /// Extends the count to the messages up to the sequence `last`.
    fn extend(&mut self, cache: &mut Cache, spans: Spans, last: u64) -> Result<Progress, StepError> {
        let Self { filters, next, matching, first, .. } = self;
        Walk::new(spans, filters, last).counting().run(cache, next, |matched| {
            match matched {
                Matched::Message(entry) => {
                    first.get_or_insert(entry.seq);
                    *matching += 1;
                }
                // Scan the span that has the first match, so that the consumer need not search for that message again.
                Matched::Span(_) if first.is_none() => return false,
                Matched::Span(count) => *matching += count,
            }
            true
        })
    }

    /// Excludes the oldest messages before the sequence `end` from the count, until only `keep` are left.
    fn shorten(&mut self, cache: &mut Cache, spans: Spans, end: u64, keep: u64) -> Result<Progress, StepError> {
        let Self { filters, from, matching, .. } = self;
        Walk::new(spans, filters, end.saturating_sub(1)).counting().run(cache, from, |matched| {
            let count = match matched {
                Matched::Message(_) => 1,
                Matched::Span(count) => count,
            };
            let is_surplus = matching.saturating_sub(keep) >= count;
            if is_surplus {
                *matching -= count;
            }
            is_surplus
        })
    }
}

impl Keeper {
    /// Counts the matching messages after the sequence `looked`, which may grow from step to step. The filters must not
    /// overlap.
    pub(in crate::keeper) fn count_after(
        &mut self,
        stream: StreamId,
        looked: u64,
        filters: &[RawFilter],
    ) -> Result<Progress<Pending>, StepError> {
        if let Some(pending) = self.count_without_index(stream, looked, filters)? {
            return Ok(Progress::Done(pending));
        }

        let from = looked + 1;
        let last = self.state(stream)?.last;
        let spans = self.spans(stream)?;
        let job = self.job.get_or_insert_default();
        // The consumer may have moved since the last step. The old count helps only if it covers the new position.
        let count = match job.count.take() {
            Some(count) if count.has_selection(stream, filters) && (count.from..count.next).contains(&from) => count,
            _ => Count::new(stream, filters, from),
        };
        let count = job.count.insert(count);
        done!(count.shorten(&mut self.cache, spans, from, 0)?);
        done!(count.extend(&mut self.cache, spans, last)?);
        Ok(Progress::Done(Pending { messages: count.matching, from: count.first.unwrap_or(0) }))
    }

    /// Returns the count if it can be derived from the stream's state or from the row of one subject.
    fn count_without_index(
        &self,
        stream: StreamId,
        looked: u64,
        filters: &[RawFilter],
    ) -> Result<Option<Pending>, StepError> {
        let state = self.state(stream)?;
        let has_gaps = state.messages < state.last + 1 - state.first;
        let subject = match filters {
            _ if looked >= state.last => return Ok(Some(Pending::default())),
            [] if looked < state.first => return Ok(Some(Pending { messages: state.messages, from: 0 })),
            [] if !has_gaps => return Ok(Some(Pending { messages: state.last - looked, from: 0 })),
            [filter] if state.unrecorded > state.last && parse_literal_subject(filter.as_str()).is_some() => {
                filter.as_str()
            }
            _ => return Ok(None),
        };
        let row = match self.subject(stream, subject) {
            // The row is damaged, so the caller must count from the index.
            Err(StepError::Refused(_)) => return Ok(None),
            row => row?,
        };
        // The row lists only the newest sequences. They suffice if they reach back to `looked`, or are all that exist.
        let (passed, later) = row.newest.split_at(row.newest.partition_point(|seq| *seq <= looked));
        if !passed.is_empty() || row.newest.len() as u64 == row.messages {
            return Ok(Some(Pending { messages: later.len() as u64, from: later.first().copied().unwrap_or(0) }));
        }
        if looked < row.from.max(state.first) {
            return Ok(Some(Pending { messages: row.messages, from: row.from }));
        }
        Ok(None)
    }

    /// Returns the highest sequence after which `keep` messages match, among those up to `last`.
    pub(in crate::keeper) fn last_not_kept(
        &mut self,
        stream: StreamId,
        filters: &[RawFilter],
        last: u64,
        keep: u64,
    ) -> Result<Progress<u64>, StepError> {
        let spans = self.spans(stream)?;
        let job = self.job.get_or_insert_default();
        let count = job.count.get_or_insert_with(|| Count::new(stream, filters, 1));
        done!(count.extend(&mut self.cache, spans, last)?);
        done!(count.shorten(&mut self.cache, spans, last + 1, keep)?);
        Ok(Progress::Done(count.from - 1))
    }
}
