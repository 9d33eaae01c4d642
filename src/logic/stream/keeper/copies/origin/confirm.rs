//! Advances the consumer that feeds a source or mirror (the *copy*) over acknowledged messages. It also counts the
//! messages that the copy has *missed*, because they were deleted before they were sent.
//!
//! The consumer counts each matching message that stops being pending, because it was confirmed or deleted. Together
//! with the pending messages, that gives the total number of matching messages so far. A copy's position states how
//! many of them the copy has received or missed. Any message that is neither in that number nor still to be sent has
//! been missed since. The origin therefore needs no list of the messages that it has sent.
//!
//! Schedules are not replicated to a source. They are pending like other messages, but are removed from the count when
//! they are skipped or deleted.

use std::sync::Arc;

use glocal_core::jetstream::ApiError;

use super::run::Cursor;
use crate::config::Retention;
use crate::keeper::consuming::consumer::Consumer;
use crate::keeper::copies::host::{Copies, Parts};
use crate::keeper::reading::walk::{Matched, Walk};
use crate::keeper::{Cache, ConsumerId, Deadline, Progress, StepError, StreamId, done};
use crate::key::Kind;
use crate::protocol::Mode;
use crate::rows::Pending;

impl Consumer {
    /// Returns the number of all matching messages since the consumer of a copy began to count.
    pub(super) const fn matched(&self) -> u64 {
        self.position.delivery + self.position.pending
    }

    /// Returns true for the consumer of a source, and false for the consumer of a mirror or a client.
    pub(super) fn belongs_to_source(&self) -> bool {
        self.row.copy.as_ref().is_some_and(|row| row.mode == Mode::Source)
    }

    pub(super) fn belongs_to_bucket_mirror(&self) -> bool {
        self.row.copy.as_ref().is_some_and(|row| row.mode == Mode::Bucket)
    }

    /// Adds a new pending message to the consumer's replication run. Returns true if there is a run.
    pub(in crate::keeper) fn note_stored(&mut self, seq: u64) -> bool {
        let Some(run) = &mut self.run else { return false };
        if let Some(cursor) = &mut run.cursor {
            if cursor.unsent == 0 {
                cursor.through = seq - 1;
            }
            cursor.unsent += 1;
        }
        true
    }

    /// Records the deletion of a matching message for a copy. Returns true if its run has work.
    pub(in crate::keeper) fn note_deleted(&mut self, seq: u64, is_schedule: bool, cache: &mut Cache) -> bool {
        if self.row.copy.is_none() {
            return false;
        }
        if seq > self.position.looked {
            if is_schedule && self.belongs_to_source() {
                self.forget_schedule(seq, cache);
            } else {
                self.position_mut(cache).delivery += 1;
            }
        }
        if let Some(cursor) = self.cursor_mut()
            && seq > cursor.through
        {
            cursor.unsent = cache.lowered(cursor.unsent, 1);
        }
        self.note_deletion(seq..=seq, cache) && self.run.is_some()
    }

    /// Records the deletion of all messages for a copy. Must be called before the consumer's pending count is reset.
    pub(in crate::keeper) fn note_cleared(&mut self, first: u64, last: u64, cache: &mut Cache) {
        if self.row.copy.is_none() {
            return;
        }
        self.position.delivery = self.matched();
        if let Some(cursor) = self.cursor_mut() {
            cursor.unsent = 0;
            cursor.schedules = 0;
        }
        if first <= last {
            self.note_deletion(first..=last, cache);
        }
    }

    /// Returns the last sequence that the replication run has reached, and the number of matching messages after it.
    pub(in crate::keeper) fn unsent(&self) -> Option<(u64, u64)> {
        self.run.as_ref()?.cursor.map(|cursor| (cursor.through, cursor.unsent))
    }

    pub(super) fn cursor_mut(&mut self) -> Option<&mut Cursor> {
        self.run.as_mut()?.cursor.as_mut()
    }

    /// Removes a schedule that is no longer pending from the count in a source's run.
    fn forget_schedule(&mut self, seq: u64, cache: &mut Cache) {
        if let Some(cursor) = self.cursor_mut()
            && seq <= cursor.through
        {
            cursor.schedules = cache.lowered(cursor.schedules, 1);
        }
    }

    /// Moves the position of a source over the next pending message, which is a schedule.
    fn skip_schedule(&mut self, seq: u64, cache: &mut Cache) {
        self.advance(seq, 1, cache);
        self.position.delivery = cache.lowered(self.position.delivery, 1);
        self.forget_schedule(seq, cache);
    }

    /// Moves the position to a later sequence, over `count` pending messages.
    fn advance(&mut self, seq: u64, count: u64, cache: &mut Cache) {
        if seq <= self.position.looked {
            return;
        }
        self.closed += count;
        let position = self.position_mut(cache);
        position.looked = seq;
        position.delivered = seq;
        position.pending = cache.lowered(position.pending, count);
        position.delivery += count;
    }
}

impl Copies<'_> {
    /// Moves the consumer of a copy back to a sequence, if it has passed that sequence.
    pub(super) fn move_back(&mut self, id: ConsumerId, after: u64) -> Result<Progress, StepError> {
        let consumer = self.catalog().consumer(id)?;
        if consumer.position.looked <= after {
            return Ok(Progress::Done(()));
        }
        let filters = Arc::clone(&consumer.filters);
        let pending: Pending = done!(self.count_after(id.stream, after, &filters)?);

        let count_id = self.fresh_id(id, self.catalog().consumer(id)?.matched());
        let has_schedules = self.state(id.stream)?.schedule_ns != 0 && self.may_skip_schedules(id)?;
        let Parts { catalog, cache, .. } = self.parts();
        let consumer = catalog.consumer_mut(id)?;
        let finished = if has_schedules { None } else { consumer.matched().checked_sub(pending.messages) };
        // Schedules, and messages from before the consumer's first message, were never counted, so the count restarts.
        if finished.is_none()
            && let Some(row) = &mut consumer.row.copy
        {
            row.count_id = count_id;
            row.is_count_late = true;
            cache.touch(id.key(Kind::Consumer, 0));
        }
        consumer.position.delivery = finished.unwrap_or(0);
        consumer.restart(after, pending, cache);
        Ok(Progress::Done(()))
    }

    /// Returns true for the consumer of a source whose origin may have schedules.
    pub(super) fn may_skip_schedules(&self, id: ConsumerId) -> Result<bool, ApiError> {
        Ok(self.catalog().stream(id.stream)?.row.config.allow_msg_schedules
            && self.catalog().consumer(id)?.belongs_to_source())
    }

    /// Moves the consumer of a copy forwards to the confirmed sequence. A stream that deletes such messages takes a
    /// step for each.
    ///
    /// The position and these deletions are [deferred](Deadline) together, so a lone message costs its origin one
    /// commit.
    pub(super) fn follow_confirmation(&mut self, id: ConsumerId, confirmed: u64) -> Result<Progress, StepError> {
        if self.catalog().consumer(id)?.position.looked >= confirmed {
            return Ok(Progress::Done(()));
        }
        let before = self.cache().deadline;
        let cost_before = self.cache().cost;
        let progress = self.advance_over_confirmed(id, confirmed)?;
        // `reports_finished` visits each consumer of the stream, so it is skipped if a commit is required anyway.
        if before < Deadline::BeforeAnswers && !self.reports_finished(id.stream)? {
            let cost = self.cache().cost - cost_before;
            self.cache_mut().defer(before, cost);
        }
        Ok(progress)
    }

    /// Returns true if a stream reports the deletion of finished messages to a bucket's mirror. A crash must not undo a
    /// reported deletion.
    fn reports_finished(&self, stream: StreamId) -> Result<bool, ApiError> {
        let deletes = self.catalog().stream(stream)?.row.config.retention != Retention::Limits;
        Ok(deletes && self.catalog().consumers_of(stream).any(Consumer::belongs_to_bucket_mirror))
    }

    /// Performs one step of [`Self::follow_confirmation`]. It counts messages in bulk, up to the first one that needs
    /// its own step.
    fn advance_over_confirmed(&mut self, id: ConsumerId, confirmed: u64) -> Result<Progress, StepError> {
        self.note_confirmed(id.stream);
        let stream = self.catalog().stream(id.stream)?;
        let deletes = stream.row.config.retention != Retention::Limits;
        let last = stream.state.last.min(confirmed);
        let skips_schedules = self.may_skip_schedules(id)?;
        let spans = self.spans(id.stream)?;
        let Parts { catalog, cache, .. } = self.parts();
        let consumer = catalog.consumer_mut(id)?;
        if consumer.position.pending == 0 {
            consumer.advance(confirmed, 0, cache);
            return Ok(Progress::Done(()));
        }

        let mut next = consumer.next_match.max(consumer.position.looked + 1);
        let mut count = 0;
        let walk = Walk::new(spans, &consumer.filters, last);
        let walk = if deletes || skips_schedules { walk } else { walk.counting() };
        let progress = walk.run(cache, &mut next, |matched| {
            count += match matched {
                // Stop at a message that may have to be deleted, or that may be a schedule.
                Matched::Message(entry) if deletes || (skips_schedules && entry.due_ns != 0) => return false,
                Matched::Message(_) => 1,
                Matched::Span(count) => count,
            };
            true
        })?;
        if next > last || progress == Progress::More {
            consumer.advance(if next > last { confirmed } else { next - 1 }, count, cache);
            return Ok(Progress::More);
        }

        // A schedule runs only at its origin, and its deletion would cancel it.
        let entry = self.entry(id.stream, next)?.ok_or_else(ApiError::damaged)?;
        let is_schedule = self.is_schedule(id.stream, entry)?;
        let is_deleted = !is_schedule && self.prepare_finish(id, next)?;
        let Parts { catalog, cache, .. } = self.parts();
        let consumer = catalog.consumer_mut(id)?;
        // The walk has counted the messages before this one.
        consumer.advance(next - 1, count, cache);
        if is_schedule && skips_schedules {
            consumer.skip_schedule(next, cache);
        } else {
            consumer.advance(next, 1, cache);
        }
        if is_deleted {
            self.remove(id.stream, next)?;
        }
        Ok(Progress::More)
    }
}
