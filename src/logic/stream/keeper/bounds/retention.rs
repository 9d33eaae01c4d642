//! Enforces the retention of streams. It deletes messages because of limits, age, acknowledgements and requests, and
//! then removes their remaining rows.
//!
//! A stream is *settled* when it obeys all its rules except the maximum age. A purge only moves the stream's first
//! sequence; the rows of the purged messages are *swept* later, one in each step.

use glocal_core::jetstream::ApiError;
use glocal_core::time::Time;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::config::{Retention, limit, read_json};
use crate::keeper::publishing::messages::{DeletedBy, lower};
use crate::keeper::reading::search::optional_filter;
use crate::keeper::reading::walk::Walk;
use crate::keeper::steps::job::Scope;
use crate::keeper::{ConsumerId, Keeper, Operation, Progress, RemovalKind, StepError, StreamId, done};
use crate::key::Kind;
use crate::limits::UNSUMMARIZED_MESSAGES_MAX;
use crate::rows::Entry;
use crate::summary::SPAN;

/// Body of a request to delete a message or to purge a stream.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(in crate::keeper) struct Deletion {
    pub(in crate::keeper) filter: String,
    /// Message to delete. A purge deletes the messages before it.
    pub(in crate::keeper) seq: u64,
    /// Number of newest messages that stay.
    pub(in crate::keeper) keep: u64,
}

/// Progress of a purge.
#[derive(Debug, Default)]
pub(in crate::keeper) struct Purge {
    /// Sequence at which the search for the next message begins. It is 0 until the deletions begin.
    next_seq: u64,
    /// Number of deleted messages.
    purged: u64,
}

impl Keeper {
    /// Performs one step of a stream's timed work. When all work is done, returns the time of the next work.
    pub(in crate::keeper) fn maintain_stream(
        &mut self,
        stream_id: StreamId,
    ) -> Result<Progress<Option<Time>>, StepError> {
        match self.settle(stream_id) {
            Ok(Progress::Done(())) => self.agenda.note_settled(stream_id),
            Ok(Progress::More) => {
                self.agenda.note_settling(stream_id);
                return Ok(Progress::More);
            }
            Err(refused @ StepError::Refused(_)) => {
                // An unsettled stream has priority over all other work, so a stream that cannot settle would block its
                // tenant.
                self.agenda.note_settled(stream_id);
                return Err(refused);
            }
            Err(missing @ StepError::Missing(_)) => return Err(missing),
        }
        done!(self.reschedule_next(stream_id)?);

        let stream = self.catalog.stream(stream_id)?;
        let state = stream.state;
        let config = &stream.row.config;
        let is_deleted = stream.row.is_deleted;
        let is_frozen = config.sealed || stream.row.is_closed();
        // Times at which the oldest message, the oldest message ids and the first schedule are due.
        let expiry_ns = self.next_expiry_ns(stream_id)?;
        let window_ns = if is_deleted { 0 } else { config.duplicate_window };
        let oldest_ids = self.ids.oldest(stream_id);
        let ids_ns = oldest_ids.map(|block| self.clock.age_start_ns(block.newest_ns).saturating_add(window_ns));
        let runs_schedules = state.schedule_ns != 0 && !is_deleted && !is_frozen;
        let schedule_ns =
            if runs_schedules { Some(state.schedule_ns.saturating_add(stream.lead_ns(&self.clock))) } else { None };

        let is_due = |ns: Option<u64>| ns.is_some_and(|ns| ns <= self.clock.ns);
        if is_due(expiry_ns) {
            self.expire_oldest(stream_id)?;
        } else if let Some(block) = oldest_ids
            && is_due(ids_ns)
        {
            self.ids.remove(stream_id, block.number, &mut self.cache, &mut self.ledger);
        } else if state.unswept != 0 {
            // Sweeping precedes the schedules, because a purged schedule keeps its row until it is swept.
            self.sweep(stream_id)?;
        } else if is_due(schedule_ns) {
            self.run_schedule(stream_id)?;
        } else if is_deleted {
            done!(self.sweep_deleted(stream_id)?);
            return Ok(Progress::Done(None));
        } else if !self.summarize_next(stream_id)? {
            let next_ns = [expiry_ns, ids_ns, schedule_ns].into_iter().flatten().min();
            return Ok(Progress::Done(next_ns.map(|ns| self.clock.time_at(ns))));
        }
        Ok(Progress::More)
    }

    /// Skips the step of [`Self::maintain_stream`] after a plain message, if that step would neither do work nor set an
    /// earlier timer. The stream must have been settled before the message.
    pub(in crate::keeper) fn skip_needless_maintenance(&mut self, stream_id: StreamId) -> Result<(), ApiError> {
        let stream = self.catalog.stream(stream_id)?;
        let state = &stream.state;
        let records_subjects = state.unrecorded != 0 || stream.row.config.counts_subjects();
        let may_delete = state.unchecked != 0 || stream.exceeds_limits(0, 0);
        // The first message that can expire sets the timer.
        let is_first_to_age = stream.limited_messages() == 1 || stream.spared.aging_from() > state.first;
        let fills_span = (state.last + 1) % SPAN == 0;
        let starts_summaries = state.messages == UNSUMMARIZED_MESSAGES_MAX + 1;
        if !(records_subjects || may_delete || is_first_to_age || fills_span || starts_summaries) {
            self.agenda.note_settled(stream_id);
        }
        Ok(())
    }

    /// Enforces all rules of a stream, except the maximum age. Each step deletes at most one message.
    pub(in crate::keeper) fn settle(&mut self, stream_id: StreamId) -> Result<Progress, StepError> {
        let stream = self.catalog.stream(stream_id)?;
        let state = stream.state;
        let is_over = stream.exceeds_limits(0, 0);
        let is_closed = stream.row.is_closed();
        // The limits of subjects come first. Their deletions may bring the stream under its own limits.
        if state.unrecorded != 0 || stream.row.config.counts_subjects() {
            done!(self.record_next(stream_id)?);
        }

        if is_closed {
            return Ok(Progress::Done(()));
        }
        if state.unchecked != 0 {
            self.check_next(stream_id, state.unchecked)?;
        } else if state.first < state.rollup {
            // Without this error, an index that lacks the first message would repeat the step forever.
            if !self.remove(stream_id, state.first)? {
                return Err(ApiError::damaged().into());
            }
        } else if is_over {
            self.trim(stream_id)?;
        } else {
            return self.store_advisory(stream_id);
        }
        Ok(Progress::More)
    }

    /// Returns the oldest message that counts for the limits of its stream.
    pub(in crate::keeper) fn oldest_limited(&self, stream: StreamId) -> Result<&Entry, StepError> {
        let from = self.catalog.stream(stream)?.spared.end;
        Ok(self.entries(stream, from)?.first().ok_or_else(ApiError::damaged)?)
    }

    /// Deletes the oldest message to enforce a limit of its stream. A schedule is skipped instead.
    pub(in crate::keeper) fn trim(&mut self, stream: StreamId) -> Result<(), StepError> {
        let oldest = self.oldest_limited(stream)?;
        let Entry { seq, bytes, .. } = *oldest;
        if !self.is_schedule(stream, oldest)? {
            return self.remove_by(stream, seq, DeletedBy::Retention).map(drop);
        }
        let spared = &mut self.catalog.stream_mut(stream)?.spared;
        spared.end = seq + 1;
        spared.messages += 1;
        spared.bytes += bytes;
        Ok(())
    }

    /// Schedules a retention check of all messages from a sequence on.
    pub(in crate::keeper) fn check_from(&mut self, stream: StreamId, seq: u64) -> Result<(), ApiError> {
        lower(&mut self.state_mut(stream)?.unchecked, seq);
        self.agenda.unsettle(stream, 0);
        Ok(())
    }

    /// Deletes the next unchecked message if no consumer needs it, or if its subject has too many.
    fn check_next(&mut self, stream: StreamId, from: u64) -> Result<(), StepError> {
        let entry = self.entries(stream, from)?.first().cloned();
        if let Some(entry) = &entry {
            let config = &self.catalog.stream(stream)?.row.config;
            let retention = config.retention;
            let is_surplus = match limit(config.max_msgs_per_subject) {
                Some(max) => self.subject(stream, &entry.subject)?.messages > max,
                None => false,
            };
            if is_surplus || (retention == Retention::Interest && !self.is_needed(stream, None, entry)?) {
                self.remove_by(stream, entry.seq, DeletedBy::Retention)?;
            }
        }
        self.state_mut(stream)?.unchecked = entry.map_or(0, |entry| entry.seq + 1);
        Ok(())
    }

    /// Returns true if a message has a schedule or awaits its first replication, or if a consumer other than `except`
    /// has not finished it.
    fn is_needed(&mut self, stream: StreamId, except: Option<ConsumerId>, entry: &Entry) -> Result<bool, StepError> {
        Ok(self.copies_view().awaits_copy(stream)?
            || self.is_schedule(stream, entry)?
            || self.consumers().is_unfinished(stream, except, entry))
    }

    /// Returns true if the stream deletes a message when this consumer finishes it. Reads the rows for the deletion.
    pub(in crate::keeper) fn prepare_finish(&mut self, id: ConsumerId, seq: u64) -> Result<bool, StepError> {
        let retention = self.catalog.stream(id.stream)?.row.config.retention;
        if retention == Retention::Limits {
            return Ok(false);
        }
        let Some(entry) = self.prepare_removal(id.stream, seq)? else { return Ok(false) };
        Ok(retention == Retention::WorkQueue || !self.is_needed(id.stream, Some(id), &entry)?)
    }

    /// Closes a message at a consumer, and deletes it if the stream's retention policy requires that.
    pub(in crate::keeper) fn finish(&mut self, id: ConsumerId, seq: u64) -> Result<(), StepError> {
        if self.prepare_finish(id, seq)? {
            return self.remove(id.stream, seq).map(drop);
        }
        self.consumers().set_open(id, seq, None)
    }

    /// Deletes the rows of one purged message.
    fn sweep(&mut self, stream: StreamId) -> Result<(), StepError> {
        let state = self.state(stream)?;
        let unswept = match self.cache.entries(stream, state.unswept, state.first - 1)?.first() {
            // The last block can also have messages that were stored after the purge.
            Some(entry) if entry.seq < state.first => {
                let entry = entry.clone();
                self.delete_rows(stream, &entry)?;
                entry.seq + 1
            }
            _ => 0,
        };
        self.state_mut(stream)?.unswept = unswept;
        Ok(())
    }

    /// Deletes the rows of subjects of a deleted stream, one in each step, and then its last rows.
    fn sweep_deleted(&mut self, stream: StreamId) -> Result<Progress, StepError> {
        if let Some(key) = self.cache.first_key(stream.key(Kind::Subject, 0, 0))? {
            self.cache.put(key, None);
            return Ok(Progress::More);
        }
        self.catalog.remove_stream(stream)?;
        self.cache.touch(stream.key(Kind::Stream, 0, 0));
        self.cache.touch(stream.key(Kind::State, 0, 0));
        Ok(Progress::Done(()))
    }

    pub(in crate::keeper) fn delete_message(&mut self, name: &str, operation: &Operation) -> Result<Value, StepError> {
        let Deletion { seq, .. } = read_json(&operation.payload)?;
        let stream = self.catalog.stream_id(name)?;
        self.copies_view().check_not_bucket_mirror(stream)?;
        let config = &self.catalog.stream(stream)?.row.config;
        if config.deny_delete {
            return Err(if config.sealed { ApiError::sealed() } else { ApiError::cannot_delete() }.into());
        }
        if self.remove(stream, seq)? {
            Ok(json!({ "success": true }))
        } else {
            Err(ApiError::sequence_not_found(seq).into())
        }
    }

    pub(in crate::keeper) fn purge(&mut self, name: &str, operation: &Operation) -> Result<Progress<Value>, StepError> {
        let request: Deletion = read_json(&operation.payload)?;
        let messages = done!(self.purge_step(name, &request)?);
        // Clients of buckets often purge subjects that have no messages.
        if messages > 0 || request.filter.is_empty() {
            self.note_removal(name, RemovalKind::Purge { filter: request.filter, messages }, &*operation.permissions);
        }
        Ok(Progress::Done(json!({ "success": true, "purged": messages })))
    }

    /// Deletes one message in each step, and returns their number. Messages that are stored after the first step stay.
    fn purge_step(&mut self, name: &str, request: &Deletion) -> Result<Progress<u64>, StepError> {
        let Scope { stream, mut last } = self.scope(name)?;
        self.copies_view().check_not_bucket_mirror(stream)?;
        let filters = optional_filter(&request.filter)?;
        let state = self.state(stream)?;
        let config = &self.catalog.stream(stream)?.row.config;
        if config.deny_purge {
            return Err(if config.sealed { ApiError::sealed() } else { ApiError::cannot_purge() }.into());
        }

        self.job().may_step_aside = true;
        // `seq` and `keep` are 0 if the request does not set them. It may set at most one.
        match (request.seq, request.keep) {
            // One step is enough if no row of a subject must change, and if no message has arrived since the request
            // began.
            (0, 0) if filters.is_empty() && state.subjects == 0 && state.last == last => {
                self.remove_all(stream)?;
                return Ok(Progress::Done(self.job().state::<Purge>().purged + state.messages));
            }
            (0, 0) => {}
            (seq, 0) => last = last.min(seq - 1),
            // The deletions have begun, so the scope ends before the kept messages.
            (0, _) if self.job().state::<Purge>().next_seq > 0 => {}
            (0, keep) => {
                last = done!(self.last_not_kept(stream, &filters, last, keep)?);
                let job = self.job();
                job.scope = Some(Scope { stream, last });
                job.count = None;
                job.state::<Purge>().next_seq = 1;
            }
            _ => return Err(ApiError::bad_request().into()),
        }

        let walk = Walk::new(self.spans(stream)?, &filters, last);
        let purge = self.job.get_or_insert_default().state::<Purge>();
        let Some(entry) = done!(walk.find(&mut self.cache, &mut purge.next_seq)?) else {
            return Ok(Progress::Done(purge.purged));
        };
        let is_removed = self.remove(stream, entry.seq)?;
        let purge = self.job().state::<Purge>();
        purge.purged += u64::from(is_removed);
        purge.next_seq = entry.seq + 1;
        Ok(Progress::More)
    }
}
