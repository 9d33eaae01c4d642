//! Adds the *origin's state* to a replication batch at the sending end. The state describes the replicated stream (the
//! *origin*): its clock, its epochs (*lives*), and the number of messages that have survived a restore.
//!
//! A copy knows how many messages it lacks, but not their sequences. All of them belong to the lives in its position.
//! The origin counts its own messages of these lives after the position. If it has fewer, a restore has lost the rest.

use glocal_core::jetstream::ApiError;

use super::history::Continuation;
use super::recount::messages_of;
use crate::keeper::copies::host::{Copies, Parts};
use crate::keeper::reading::walk::Walk;
use crate::keeper::{ConsumerId, Progress, StepError, StreamId, done};
use crate::protocol::{CopyBatch, Mode, OriginState, Position, Report};

/// Two upper bounds for [`OriginState::kept_messages_max`].
#[derive(Clone, Copy, Debug)]
pub(super) struct KeptBounds {
    /// Number of sequences between the position and the end of the latest common life.
    sequences: u64,
    /// Number of matching messages after the position, without those of later lives before `next`.
    messages: u64,
    /// First and last sequence of the part of later lives that has not been searched yet.
    next: u64,
    last: u64,
}

impl Copies<'_> {
    /// Returns the part of the origin's state that every batch has.
    pub(super) fn origin_state(&self, stream: StreamId) -> Result<OriginState, ApiError> {
        let clock_ns = self.catalog().stream(stream)?.aging_ns(self.clock());
        Ok(OriginState { clock_ns, ..OriginState::default() })
    }

    /// Adds the origin's state to a batch. `before` is the position that the batch follows.
    pub(super) fn add_origin_state(
        &mut self,
        id: ConsumerId,
        before: Option<&Position>,
        batch: &mut CopyBatch,
    ) -> Result<(), ApiError> {
        let run = self.run_mut(id)?;
        let kept = run.kept.take();
        let gaps = run.cursor.as_mut().map_or(0, |cursor| std::mem::take(&mut cursor.gaps));
        let mut origin_state = self.origin_state(id.stream)?;
        origin_state.uncertain_deletions = gaps;
        origin_state.kept_messages_max = kept.map(|kept| kept.sequences.min(kept.messages));
        let consumer = self.catalog().consumer(id)?;
        let row = consumer.row.copy.as_ref().ok_or_else(ApiError::damaged)?;
        let deletions = &row.deletions;
        let is_reported = batch.position.report == Report { id: deletions.report, is_partial: false };
        // The mirror still lacks some deletions.
        if !deletions.noted.is_empty() || !(deletions.reported.is_empty() || is_reported) {
            origin_state.mirror_messages_max =
                Some(if consumer.filters.is_empty() { self.state(id.stream)?.messages } else { 0 });
        }
        if row.mode != Mode::Bucket && !before.is_some_and(|before| before.has_same_lives(&batch.position)) {
            origin_state.lives = self.all_lives(id.stream)?;
        }
        batch.origin_state = origin_state;
        Ok(())
    }

    /// Begins to compute `OriginState::kept`, once the consumer is at the beginning of its run. Returns `None` if the
    /// copy does not need it.
    pub(super) fn initial_kept_bounds(
        &self,
        id: ConsumerId,
        from: Continuation,
    ) -> Result<Option<KeptBounds>, ApiError> {
        let consumer = self.catalog().consumer(id)?;
        let position = consumer.run.as_ref().and_then(|run| run.position.as_ref());
        let (Some(position), Some(row), Some(life)) = (position, &consumer.row.copy, from.life) else {
            return Ok(None);
        };
        if from.restart.is_some() || row.mode == Mode::Bucket {
            return Ok(None);
        }
        // A recount reports the loss of awaited messages itself, so they must not count a second time.
        let (awaited, last_announced) = match consumer.awaited(from) {
            Some(awaited) if !consumer.continues_count(from) => awaited,
            _ => (0, from.after),
        };
        let sequences = awaited + life.end.saturating_sub(last_announced);
        // The count is unusable if it has restarted, or if schedules were part of the lag but are removed from the
        // count.
        if row.count_id != position.match_count.id || self.may_skip_schedules(id)? {
            // An empty range (`next` above `last`) means that no search follows.
            return Ok(Some(KeptBounds { sequences, messages: sequences, next: 1, last: 0 }));
        }
        let messages = consumer.matched().saturating_sub(position.match_count.messages);
        let last = if sequences == 0 { 0 } else { self.state(id.stream)?.last };
        Ok(Some(KeptBounds { sequences, messages, next: life.end.saturating_add(1), last }))
    }

    /// Subtracts the messages of later lives from the count.
    pub(super) fn count_kept(&mut self, id: ConsumerId) -> Result<Progress, StepError> {
        let spans = self.spans(id.stream)?;
        let Parts { catalog, cache, .. } = self.parts();
        let consumer = catalog.consumer_mut(id)?;
        let kept = consumer.run.as_mut().and_then(|run| run.kept.as_mut());
        let Some(KeptBounds { messages, next, last, .. }) = kept else { return Ok(Progress::Done(())) };
        if *next > *last {
            return Ok(Progress::Done(()));
        }
        done!(Walk::new(spans, &consumer.filters, *last).counting().run(cache, next, |matched| {
            *messages = messages.saturating_sub(messages_of(&matched));
            true
        })?);
        *last = 0;
        Ok(Progress::Done(()))
    }
}
