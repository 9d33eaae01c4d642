//! Estimates how many messages a source or mirror (the *copy*) has missed, when the replicated stream (the *origin*)
//! has lost its own count. That happens after a restore, or after the deletion of the copy's consumer.
//!
//! The subjects of deleted messages are unknown, so the origin sees only *gaps*: sequences after the copy's position
//! without a message. Without filters, each gap is a missed message. With filters, the position's [`Horizon`] states
//! how many messages matched up to the last sequence that was announced to the copy. Any of these that the origin no
//! longer has are missed. A later gap may or may not be a missed message, so such gaps are reported separately.

use glocal_core::jetstream::ApiError;

use super::history::Continuation;
use super::run::Cursor;
use crate::keeper::consuming::consumer::Consumer;
use crate::keeper::copies::host::{Copies, Parts};
use crate::keeper::reading::walk::{Matched, Walk};
use crate::keeper::{ConsumerId, Progress, StepError, done};
use crate::protocol::Horizon;

/// Search of the sequences after a filtered copy's horizon.
#[derive(Clone, Copy, Debug)]
pub(super) struct Recount {
    /// Number of messages that were announced to the copy, and that it has not received.
    awaited: u64,
    /// Number of matching messages that the origin has after the position, minus those that the search has found.
    kept: u64,
    /// Number of sequences in the searched range, minus those in which the search has found a message.
    gaps: u64,
    /// Next sequence of the search for matching messages.
    next_matching: u64,
    /// Next sequence of the search for all messages.
    next: u64,
    last: u64,
}

impl Consumer {
    /// Returns true if the consumer's count continues the count in the copy's position.
    pub(super) fn continues_count(&self, from: Continuation) -> bool {
        let Some(row) = &self.row.copy else { return false };
        match self.run.as_ref().and_then(|run| run.position.as_ref()) {
            // A copy without a position has missed every deleted message that its consumer has counted.
            None => !from.has_start_sequence && !row.is_count_late,
            Some(position) => from.restart.is_none() && row.count_id == position.match_count.id,
        }
    }

    /// Returns the number of messages that the copy awaits according to its horizon, and the highest sequence that any
    /// of them can have at this origin.
    pub(super) fn awaited(&self, from: Continuation) -> Option<(u64, u64)> {
        if from.restart.is_some() || !self.needs_horizon() {
            return None;
        }
        let position = self.run.as_ref()?.position.as_ref()?;
        let horizon = position.horizon()?;
        let last = horizon.last.min(from.life?.end).max(from.after);
        Some((horizon.matched.saturating_sub(position.match_count.messages), last))
    }

    /// Returns the horizon for the next position, if the copy needs one. It stays the same until another message
    /// matches, so an idle copy writes no row.
    pub(super) fn next_horizon(&self, last: u64) -> Option<Horizon> {
        if !self.needs_horizon() {
            return None;
        }
        let run = self.run.as_ref()?;
        let matched = self.matched().saturating_sub(run.cursor?.schedules);
        if let Some(position) = &run.position
            && run.from.is_none_or(|from| self.continues_count(from))
            && let Some(horizon) = position.horizon()
            && horizon.matched == matched
        {
            return Some(horizon);
        }
        Some(Horizon { last, matched })
    }

    fn needs_horizon(&self) -> bool {
        !self.filters.is_empty() && !self.belongs_to_bucket_mirror()
    }
}

impl Copies<'_> {
    /// Returns the initial cursor of a run. The consumer must be at the beginning of the run.
    pub(super) fn first_cursor(&self, id: ConsumerId, from: Continuation) -> Result<Cursor, ApiError> {
        let consumer = self.catalog().consumer(id)?;
        let unsent = consumer.position.pending;
        let cursor = Cursor { through: consumer.position.looked, unsent, ..Cursor::default() };
        if consumer.continues_count(from) {
            let position = consumer.run.as_ref().and_then(|run| run.position.as_ref());
            return Ok(Cursor { accounted: position.map_or(0, |position| position.match_count.messages), ..cursor });
        }

        let stream = self.catalog().stream(id.stream)?;
        let last = stream.state.last;
        let copied_through = from.after.max(stream.row.config.first_seq.saturating_sub(1));
        let cursor = Cursor { accounted: consumer.position.delivery, ..cursor };
        if consumer.filters.is_empty() {
            return Ok(Cursor { uncounted: last.saturating_sub(copied_through).saturating_sub(unsent), ..cursor });
        }
        let (awaited, last_announced) = consumer.awaited(from).unwrap_or_default();
        let last_announced = last_announced.max(copied_through);
        let gaps = last.saturating_sub(last_announced);
        let next = last_announced + 1;
        let recount = Recount { awaited, kept: unsent, gaps, next_matching: next, next, last };
        Ok(Cursor { recount: Some(recount), ..cursor })
    }

    /// Performs one step of the search for gaps. Limits delete the oldest messages, so the search examines the later
    /// messages, which remain while it runs.
    pub(super) fn search_gaps(&mut self, id: ConsumerId) -> Result<Progress, StepError> {
        let spans = self.spans(id.stream)?;
        let Parts { catalog, cache, .. } = self.parts();
        let consumer = catalog.consumer_mut(id)?;
        let Some(run) = consumer.run.as_deref_mut() else { return Ok(Progress::Done(())) };
        let Some(cursor) = &mut run.cursor else { return Ok(Progress::Done(())) };
        let Some(recount) = &mut cursor.recount else { return Ok(Progress::Done(())) };
        let Recount { awaited, kept, gaps, next_matching, next, last } = recount;
        if *awaited > 0 {
            done!(Walk::new(spans, &consumer.filters, *last).counting().run(cache, next_matching, |matched| {
                *kept = kept.saturating_sub(messages_of(&matched));
                true
            })?);
        }
        done!(Walk::new(spans, &[], *last).counting().run(cache, next, |matched| {
            *gaps = gaps.saturating_sub(messages_of(&matched));
            true
        })?);

        cursor.uncounted = awaited.saturating_sub(*kept);
        cursor.gaps = *gaps;
        cursor.recount = None;
        Ok(Progress::Done(()))
    }
}

/// Returns the number of messages that one result of a walk stands for.
pub(super) const fn messages_of(matched: &Matched<'_>) -> u64 {
    if let Matched::Span(count) = matched { *count } else { 1 }
}
