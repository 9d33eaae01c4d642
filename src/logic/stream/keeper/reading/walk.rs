//! Iterates over the messages of a stream that match subject filters. All searches and counts consist of such *walks*.
//!
//! When a walk reaches the beginning of a span (a fixed range of sequences), it consults the span's summary. It skips
//! the span if nothing matches, or if its visitor needs only the number of matches. Everywhere else it scans the index,
//! so a missing or damaged summary does no harm.

use std::ops::ControlFlow::{self, Break, Continue};

use glocal_core::name::RawFilter;

use super::spans::Spans;
use crate::keeper::state::catalog::matches;
use crate::keeper::{Cache, Progress, StepError};
use crate::limits::COMMIT_QUANTUM_BYTES;
use crate::rows::Entry;
use crate::summary::{SPAN, Summary};

/// Number of bytes of a summary that are searched for the cost of one visit.
const SEARCHED_BYTES_PER_VISIT: usize = 64;

/// Matches that a walk reports to its visitor. The visitor returns true to advance past them.
#[derive(Clone, Copy, Debug)]
pub(in crate::keeper) enum Matched<'e> {
    /// One message. If the visitor returns false, the walk stops with its cursor at this message.
    Message(&'e Entry),
    /// Number of all matches in a span. If the visitor returns false, the walk reports them one by one.
    Span(u64),
}

/// Parameters of a walk. The caller keeps the cursor, so that the walk can continue in a later step.
#[derive(Clone, Copy, Debug)]
pub(in crate::keeper) struct Walk<'f> {
    spans: Spans,
    filters: &'f [RawFilter],
    /// Last sequence of the walk.
    last: u64,
    /// Messages that were stored before this time do not match.
    from_ns: u64,
    /// True if the visitor wants [`Matched::Span`].
    reports_spans: bool,
}

/// Next move of a walk.
#[derive(Clone, Copy, Debug)]
enum Move {
    /// Continue at this sequence.
    To(u64),
    /// Scan the next block of the index. Rows may be read up to this sequence.
    Scan(u64),
}

impl<'f> Walk<'f> {
    pub(in crate::keeper) const fn new(spans: Spans, filters: &'f [RawFilter], last: u64) -> Self {
        Self { spans, filters, last, from_ns: 0, reports_spans: false }
    }

    /// Excludes the messages that were stored before `from_ns`.
    pub(in crate::keeper) const fn since(self, from_ns: u64) -> Self {
        Self { from_ns, ..self }
    }

    /// Makes the walk report whole spans whose counts are exact. The filters must not overlap.
    pub(in crate::keeper) const fn counting(self) -> Self {
        Self { reports_spans: true, ..self }
    }

    /// Moves a cursor to the next match, and returns it.
    pub(in crate::keeper) fn find(
        &self,
        cache: &mut Cache,
        cursor: &mut u64,
    ) -> Result<Progress<Option<Entry>>, StepError> {
        let mut found = None;
        let progress = self.run(cache, cursor, |matched| {
            if let Matched::Message(entry) = matched {
                found = Some(entry.clone());
            }
            false
        })?;
        Ok(progress.map(|()| found))
    }

    /// Moves a cursor past the last sequence, or to the first message for which the visitor returns false.
    pub(in crate::keeper) fn run(
        &self,
        cache: &mut Cache,
        cursor: &mut u64,
        mut visitor: impl FnMut(Matched<'_>) -> bool,
    ) -> Result<Progress, StepError> {
        let began = *cursor;
        let cost_before = cache.cost;
        while *cursor <= self.last {
            let has_moved = *cursor > began.max(self.spans.first);
            if has_moved && cache.cost - cost_before >= COMMIT_QUANTUM_BYTES {
                return Ok(Progress::More);
            }
            let next = match self.plan(cache, *cursor, &mut visitor) {
                Ok(Move::Scan(until)) => self.scan(cache, *cursor, until, &mut visitor),
                Ok(Move::To(seq)) => Ok(Continue(seq)),
                Err(error) => Err(error),
            };
            match next {
                Ok(Break(seq)) => {
                    *cursor = seq;
                    break;
                }
                Ok(Continue(seq)) => *cursor = seq.min(self.last + 1),
                // End the step without the error, because the cache is emptied only after a step without missing rows.
                // The next step meets the error again.
                Err(_) if has_moved => return Ok(Progress::More),
                Err(error) => return Err(error),
            }
        }
        Ok(Progress::Done(()))
    }

    /// Decides whether the walk can skip ahead from the sequence `from`, or must scan the index.
    fn plan(
        &self,
        cache: &mut Cache,
        from: u64,
        visitor: &mut impl FnMut(Matched<'_>) -> bool,
    ) -> Result<Move, StepError> {
        // The index may still have purged entries before the first sequence.
        if from < self.spans.first {
            return Ok(Move::To(self.spans.first));
        }
        let span = from / SPAN;
        let needs_all = self.filters.is_empty() && self.from_ns == 0 && !self.reports_spans;
        if needs_all || span >= self.spans.end {
            return Ok(Move::Scan(self.last));
        }
        let span_last = (span + 1) * SPAN - 1;
        if !from.is_multiple_of(SPAN) {
            return Ok(Move::Scan(span_last));
        }

        // Find the first summary from this span on. A summary's key has the number of its span in `a`.
        let end = self.spans.key(self.spans.end.min(self.last / SPAN + 1));
        let summary_key = cache.first_before(self.spans.key(span), end)?.unwrap_or(end);
        let summarized_span = summary_key.a;
        if summarized_span > span {
            return self.plan_without_summary(cache, span, summarized_span * SPAN - 1);
        }

        let value = cache.value(summary_key, end).ok().flatten();
        let Some((bytes, summary)) = value.and_then(|value| Some((value.len(), Summary::decode(value)?))) else {
            return self.plan_without_summary(cache, span, span_last);
        };
        let is_too_early = summary.latest_ns < self.from_ns;
        let count = if is_too_early { Some(0) } else { summary.count(self.filters, self.spans.hasher) };
        let visited = self.filters.len().max(1) * (summary.group_count + bytes / SEARCHED_BYTES_PER_VISIT);
        cache.visit(1 + visited);

        let is_exact = self.reports_spans && self.spans.has_exact_counts(span) && span_last <= self.last;
        let skips_span = match count {
            Some(0) => true,
            Some(count) if is_exact => visitor(Matched::Span(count)),
            _ => false,
        };
        Ok(if skips_span { Move::To(span_last + 1) } else { Move::Scan(span_last) })
    }

    /// Plans the move into a span without a valid summary, and writes the summary if possible. No span up to the
    /// sequence `until` has a valid summary.
    fn plan_without_summary(&self, cache: &mut Cache, span: u64, until: u64) -> Result<Move, StepError> {
        let first = cache.entries(self.spans.stream, span * SPAN, until)?.first().map_or(until + 1, |entry| entry.seq);
        if first / SPAN > span {
            return Ok(Move::To(first / SPAN * SPAN));
        }
        let is_written = self.spans.summarize(cache, span)?;
        Ok(if is_written { Move::To(span * SPAN) } else { Move::Scan(until) })
    }

    /// Reports the matches in one block to the visitor. Returns the sequence at which the walk continues or stops.
    fn scan(
        &self,
        cache: &mut Cache,
        from: u64,
        until: u64,
        visitor: &mut impl FnMut(Matched<'_>) -> bool,
    ) -> Result<ControlFlow<u64, u64>, StepError> {
        let until = until.min(self.last);
        let entries = cache.entries(self.spans.stream, from, until)?;
        let mut next = Continue(entries.last().map_or(until, |entry| entry.seq) + 1);
        let mut compared = 0;
        for entry in entries.iter().take_while(|entry| entry.seq <= until) {
            compared += 1;
            if entry.ns >= self.from_ns && matches(self.filters, &entry.subject) && !visitor(Matched::Message(entry)) {
                next = Break(entry.seq);
                break;
            }
        }
        cache.visit(compared * (1 + self.filters.len()));
        Ok(next)
    }
}
