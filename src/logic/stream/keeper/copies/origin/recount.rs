//! Estimates how many messages a source or mirror (the *copy*) has missed, when the replicated stream (the *origin*)
//! has lost its own count. That happens after a restore, or after the deletion of the copy's consumer.
//!
//! Deleted messages have left no subject, so the origin sees only *gaps*: sequences after the copy's position without a
//! message. Without filters, each gap is a missed message. With filters, the position's [`Horizon`] says how many
//! messages matched up to the last sequence of which the copy has heard. Those that the origin no longer has are
//! missed. A later gap may be a missed message or not, so it has a figure of its own.

use glocal_core::jetstream::ApiError;

use super::history::Continuation;
use super::run::Cursor;
use crate::keeper::consuming::consumer::Consumer;
use crate::keeper::copies::host::{Copies, Parts};
use crate::keeper::reading::walk::{Matched, Walk};
use crate::keeper::{ConsumerId, Progress, StepError, done};
use crate::protocol::{Horizon, Position, Request};

/// Search of the sequences after a filtered copy's horizon.
#[derive(Clone, Copy, Debug)]
pub(super) struct Recount {
    /// Number of messages that the copy has heard of and has not got.
    awaited: u64,
    /// Number of matching messages that the origin has after the position, without those that the search has found.
    kept: u64,
    /// Number of the searched sequences, without those in which the search has found a message.
    gaps: u64,
    /// Next sequence of the search for matching messages, and of that for all messages.
    next_matching: u64,
    next: u64,
    last: u64,
}

impl Consumer {
    /// Returns true if the consumer's count continues that of the copy.
    pub(super) fn has_count(&self, from: Continuation) -> bool {
        let Some(row) = &self.row.copy else { return false };
        match self.run.as_ref().and_then(|run| run.position.as_ref()) {
            // A copy without a position has missed whatever its consumer has seen deleted.
            None => !from.is_named && !row.is_count_late,
            Some(position) => from.restart.is_none() && row.count_id == position.match_count.id,
        }
    }

    /// Returns the number of messages that the copy awaits by its horizon, and the last sequence that one of them can
    /// have here.
    pub(super) fn awaited(&self, from: Continuation) -> Option<(u64, u64)> {
        let position = self.run.as_ref()?.position.as_ref().filter(|_| from.restart.is_none())?;
        let horizon = position.horizon().filter(|_| self.needs_horizon())?;
        let last = horizon.last.min(from.life?.end).max(from.after);
        Some((horizon.matched.saturating_sub(position.match_count.messages), last))
    }

    /// Returns the horizon for the next position, if the copy needs one. It stays the same until another message
    /// matches, so an idle copy writes no row.
    pub(super) fn next_horizon(&self, last: u64) -> Option<Horizon> {
        let run = self.run.as_ref().filter(|_| self.needs_horizon())?;
        let matched = self.matched().saturating_sub(run.cursor?.schedules);
        let before = run.position.as_ref().filter(|_| run.from.is_none_or(|from| self.has_count(from)));
        let same = before.and_then(Position::horizon).filter(|horizon| horizon.matched == matched);
        same.or(Some(Horizon { last, matched }))
    }

    fn needs_horizon(&self) -> bool {
        !self.filters.is_empty() && !self.is_of_bucket_mirror()
    }
}

impl Copies<'_> {
    /// Returns the cursor of a run whose consumer stands at its beginning.
    pub(super) fn first_cursor(&self, id: ConsumerId, from: Continuation) -> Result<Cursor, ApiError> {
        let consumer = self.catalog().consumer(id)?;
        let unsent = consumer.position.pending;
        let cursor = Cursor { through: consumer.position.looked, unsent, ..Cursor::default() };
        if consumer.has_count(from) {
            let position = consumer.run.as_ref().and_then(|run| run.position.as_ref());
            return Ok(Cursor { accounted: position.map_or(0, |position| position.match_count.messages), ..cursor });
        }

        let stream = self.catalog().stream(id.stream)?;
        let last = stream.state.last;
        let had = from.after.max(stream.row.config.first_seq.saturating_sub(1));
        let cursor = Cursor { accounted: consumer.position.delivery, ..cursor };
        if consumer.filters.is_empty() {
            return Ok(Cursor { uncounted: last.saturating_sub(had).saturating_sub(unsent), ..cursor });
        }
        let (awaited, heard) = consumer.awaited(from).unwrap_or_default();
        let heard = heard.max(had);
        let gaps = last.saturating_sub(heard);
        let recount = Recount { awaited, kept: unsent, gaps, next_matching: heard + 1, next: heard + 1, last };
        Ok(Cursor { recount: Some(recount), ..cursor })
    }

    /// Makes one step of the search. Limits delete the oldest messages, so it looks at the later ones, which stay
    /// meanwhile.
    pub(super) fn search_gaps(&mut self, id: ConsumerId) -> Result<Progress, StepError> {
        let spans = self.spans(id.stream)?;
        let Parts { catalog, cache, .. } = self.parts();
        let consumer = catalog.consumer_mut(id)?;
        let Some(run) = consumer.run.as_deref_mut() else { return Ok(Progress::Done(())) };
        let Some(cursor) = &mut run.cursor else { return Ok(Progress::Done(())) };
        let Some(recount) = &mut cursor.recount else { return Ok(Progress::Done(())) };
        let Recount { awaited, kept, gaps, next_matching, next, last } = recount;
        if *awaited > 0 {
            done!(Walk::new(spans, &consumer.filters, *last).counting().run(cache, next_matching, |met| {
                *kept = kept.saturating_sub(messages_of(&met));
                true
            })?);
        }
        done!(Walk::new(spans, &[], *last).counting().run(cache, next, |met| {
            *gaps = gaps.saturating_sub(messages_of(&met));
            true
        })?);

        cursor.uncounted = awaited.saturating_sub(*kept);
        if run.number & Request::TAKES_OUTLOOK == 0 {
            // A copy of release 0.6.0 has one figure, which must hide no loss.
            cursor.uncounted += *gaps;
        } else {
            cursor.gaps = *gaps;
        }
        cursor.recount = None;
        Ok(Progress::Done(()))
    }
}

pub(super) const fn messages_of(met: &Matched<'_>) -> u64 {
    if let Matched::Span(count) = met { *count } else { 1 }
}
