//! Stores the replication batches that a source or mirror has received: one message in each step, together with the
//! position after it.
//!
//! A source ignores the ids, conditions and roll-ups of its messages. They have already taken effect at the origin, and
//! here they would let one site stop replication or delete another site's messages.
//!
//! A *copy* is the state for one replicated stream, its *origin*. A *life* is an epoch of the origin, see
//! [`super::lives`].

use std::ops::ControlFlow;
use std::sync::Arc;

use glocal_core::jetstream::{ApiError, ErrorKind};
use glocal_core::limits::{METERED_FULL_MS_MAX, METERED_FULL_MS_PER_BYTE, METERED_REFRESH_MS};
use glocal_core::name::RawName;
use glocal_core::time::Time;
use serde_json::json;

use super::{Activity, Fault, Plan, Source, batch_bytes};
use crate::clock::format_rfc3339;
use crate::config::Transform;
use crate::keeper::bounds::expiry::Ttl;
use crate::keeper::copies::host::{Copies, Parts};
use crate::keeper::gate::Stop;
use crate::keeper::publishing::directives::{Directives, Header};
use crate::keeper::publishing::room::{Allowance, Shape};
use crate::keeper::{CopyState, Owner, Progress, SourceId, StepError, done};
use crate::key::Kind;
use crate::limits::{COPY_BATCH_BYTES, COPY_CAPACITY_POLL_MS, COPY_FULL_REQUEST_INTERVAL_MS, COPY_IDLE_MS};
use crate::protocol::{CopyBatch, Message, Mode, Position, RequestPurpose, Restart};
use crate::rows::{Entry, SourceRow, Stored};

/// Result of the attempt to store a message.
#[derive(Debug)]
pub(in crate::keeper) enum Outcome {
    Stored,
    /// The message came from the copy's own stream, or another source gets it directly from its first stream.
    Looped,
    /// The message has passed too many streams, or is not a value that a stream of counters can add.
    Missed,
    /// The message is a schedule, which an intermediate mirror holds as a plain message.
    Schedule,
    /// The stream permanently refuses the message, and has quarantined it.
    Quarantined,
    /// The message exceeds a limit.
    Full(Shape, ApiError),
    /// The tenant's rate limit delays the message until this time.
    Waits(Time),
}

impl Stop {
    /// Returns the result of the attempt to store a message that the gate has stopped.
    pub(in crate::keeper) fn into_outcome(self) -> Result<Outcome, StepError> {
        match self {
            Self::Refused(error) => Err(error.into()),
            Self::Waits(until) => Ok(Outcome::Waits(until)),
        }
    }
}

impl Source {
    /// Returns the first batch, and the number of its items that have been processed.
    pub(super) fn current_batch(&self) -> Result<(&CopyBatch, usize), ApiError> {
        let run = self.run().ok_or_else(ApiError::bad_request)?;
        Ok((run.batches.front().ok_or_else(ApiError::bad_request)?, run.done))
    }

    /// Removes `kept` from the first batch. A second check of this batch would compare it with the lag that the batch
    /// itself has set.
    fn forget_kept(&mut self) {
        if let Some(batch) = self.run_mut().and_then(|run| run.batches.front_mut()) {
            batch.origin_state.kept_messages_max = None;
        }
    }
}

impl Copies<'_> {
    /// Makes one step in the first batch of a copy.
    pub(super) fn store_next(&mut self, id: SourceId) -> Result<Progress<Option<Time>>, StepError> {
        let result = self.try_store_next(id);
        self.sources_mut().recount(id);
        if let Err(StepError::Refused(error)) = result {
            // The cause is a lost permission, a damaged row, or an invalid batch. No message is skipped, so the copy
            // continues after a repair.
            let state = if error.is(ErrorKind::NotPermitted) { CopyState::Refused } else { CopyState::Failed };
            self.fail_source(id, Fault { state, error });
            return Ok(Progress::More);
        }
        result
    }

    /// Processes the next item of the first batch: first its messages, then its deleted ranges, and then its end.
    fn try_store_next(&mut self, id: SourceId) -> Result<Progress<Option<Time>>, StepError> {
        let source = self.sources().source(id)?;
        let plan = source.plan.clone().ok_or_else(ApiError::bad_request)?;
        let (batch, index) = source.current_batch()?;
        let message = batch.messages.get(index).cloned();
        let range = index.checked_sub(batch.messages.len()).and_then(|index| batch.deleted.get(index)).cloned();
        if index == 0 && !self.admit_batch(id, &plan)? {
            return Ok(Progress::More);
        }

        if let Some(message) = message {
            let message = self.sites().without_false_claims(self.sources().source(id)?.store(self.sites()), message);
            match done!(self.store_replicated(id, &plan, &message)?) {
                Outcome::Full(shape, error) => return self.wait_for_capacity(id, shape, &error),
                Outcome::Waits(until) => return Ok(Progress::Done(Some(until))),
                outcome => self.advance_past_message(id, &outcome)?,
            }
        } else if plan.mode == Mode::Bucket
            && let Some(range) = range
        {
            done!(self.delete_range(id.stream, &range)?);
            self.sources_mut().source_mut(id)?.run_mut().ok_or_else(ApiError::bad_request)?.done += 1;
        } else {
            self.finish_batch(id)?;
        }
        Ok(Progress::More)
    }

    /// Returns true if the first batch continues the copy. Otherwise the run ends.
    fn admit_batch(&mut self, id: SourceId, plan: &Plan) -> Result<bool, StepError> {
        if self.take_over_renamed(id)? {
            return Ok(false);
        }
        let own = self.view().full_name(id.stream)?;
        let last = self.state(id.stream)?.last;
        let source = self.sources_mut().source_mut(id)?;
        // A batch that does not continue from the position shows that an earlier one was lost.
        let (batch, _) = source.current_batch()?;
        if !batch.follows(source.row.position.as_ref()) {
            let run = source.run_mut().ok_or_else(ApiError::bad_request)?;
            run.has_hole = true;
            run.batch_bytes -= run.batches.drain(..).map(|batch| batch_bytes(&batch)).sum::<u64>();
            return Ok(false);
        }
        if self.recall_life(id)? {
            return Ok(false);
        }

        let lost = if plan.mode == Mode::Bucket { 0 } else { self.lost_by_origin(id)? };
        let Parts { sources, sites, .. } = self.parts();
        let source = sources.source_mut(id)?;
        source.forget_kept();
        let (batch, _) = source.current_batch()?;
        // A mirror whose row was lost has no position, and would get its sequences again.
        let reuses_sequences =
            plan.mode != Mode::Source && batch.messages.first().is_some_and(|message| message.seq <= last);
        let restart = if reuses_sequences { batch.restart.or(Some(Restart::Replaced)) } else { batch.restart };
        let lag = batch.lag.saturating_add(batch.messages.len() as u64);
        source.upstream = batch.upstream.clone();
        if source.upstream.contains(&own) {
            let reason = format!("detected cycle: '{}' is a mirror of '{own}'", source.origin_name(sites));
            let error = ApiError::new(ErrorKind::CopyLoop, reason);
            self.fail_source(id, Fault { state: CopyState::Loop, error });
            return Ok(false);
        }
        source.lag = lag;
        let Some(restart) = restart else {
            if plan.mode != Mode::Bucket {
                self.enter_batch(id, lost)?;
            }
            return Ok(true);
        };
        // The origin has responded, so readers must wait for its messages instead of seeing it as missing.
        source.fault = None;
        source.row.missed = source.row.missed.saturating_add(lost);
        source.row.lag = lag;
        let id = if plan.mode == Mode::Source { self.continue_after_restart(id)? } else { self.reset_mirror(id)? };
        self.count_restart(id, restart)?;
        Ok(false)
    }

    /// Returns the number of messages in a copy's lag that the origin has lost by a restore or replacement, as the
    /// first batch shows.
    fn lost_by_origin(&self, id: SourceId) -> Result<u64, ApiError> {
        let source = self.sources().source(id)?;
        let (batch, _) = source.current_batch()?;
        Ok(match (batch.restart, batch.origin_state.kept_messages_max) {
            // The mirror itself has requested the reset.
            _ if source.row.position.as_ref().is_some_and(Position::is_invalidated) => 0,
            (Some(Restart::Restored | Restart::Replaced), _) => source.lag,
            (None, Some(kept)) if self.has_remembered_lives(id)? => source.lag.saturating_sub(kept),
            _ => 0,
        })
    }

    /// Moves the position to the beginning of the first batch, if that batch has new lives, a new horizon or missed
    /// messages. These are then counted only once, even if the stream has no capacity for the first message.
    fn enter_batch(&mut self, id: SourceId, lost: u64) -> Result<(), ApiError> {
        let source = self.sources().source(id)?;
        let (batch, _) = source.current_batch()?;
        let is_known = source.row.position.as_ref().is_some_and(|position| {
            position.has_same_lives(&batch.position) && position.horizon() == batch.position.horizon()
        });
        let gaps = batch.origin_state.uncertain_deletions;
        let has_losses = batch.missed > 0 || lost > 0 || gaps > 0;
        if is_known && !has_losses && batch.restart.is_none() && self.has_remembered_lives(id)? {
            return Ok(());
        }
        self.remember_lives(id)?;
        self.touch(id.key());
        let source = self.sources_mut().source_mut(id)?;
        let batch = source.run_mut().and_then(|run| run.batches.front_mut()).ok_or_else(ApiError::bad_request)?;
        let position = batch.position_after(0);
        // Each attempt to store the first message checks the batch again.
        batch.previous = Position::checksum(position.as_ref());
        let missed = std::mem::take(&mut batch.missed).saturating_add(lost);
        batch.origin_state.uncertain_deletions = 0;
        source.row.position = position;
        source.row.missed = source.row.missed.saturating_add(missed);
        source.row.lag = source.lag;
        if gaps > 0 {
            let count = self.catalog_mut().stream_mut(id.stream)?.row.maybe_missed.entry(id.number).or_default();
            *count = count.saturating_add(gaps);
            self.touch(id.stream.key(Kind::Stream, 0, 0));
        }
        Ok(())
    }

    /// Moves a source to the position at which its origin continues after a restart, and requests messages from there,
    /// so that the restart is counted only once.
    fn continue_after_restart(&mut self, id: SourceId) -> Result<SourceId, ApiError> {
        self.enter_batch(id, 0)?;
        self.pause_source(id, self.now());
        Ok(id)
    }

    /// Transfers to a new copy the position and counts of a copy whose site has left, if its first batch identifies the
    /// same stream. Renaming a site therefore causes no duplicates. Returns true if the copy sends a new request from
    /// that position.
    fn take_over_renamed(&mut self, id: SourceId) -> Result<bool, ApiError> {
        let source = self.sources().source(id)?;
        if source.row.position.is_some() {
            return Ok(false);
        }
        let mark = source.current_batch()?.0.position.stream;
        let is_former = |other: &Source| {
            let has_stream = other.row.position.as_ref().is_some_and(|position| position.stream == mark);
            has_stream && other.plan.is_none() && other.row.origin.selection == source.row.origin.selection
        };
        let former = self.sources().of(id.stream).find(|(_, other)| is_former(other)).map(|(former, _)| former);
        let Some(former_id) = former else { return Ok(false) };
        let Some(former) = self.sources_mut().remove(former_id) else { return Ok(false) };
        self.touch(former_id.key());
        self.agenda_mut().set(Owner::Source(former_id), None);
        self.inherit_entries(former_id, id)?;
        let row = self.source_row_mut(id)?;
        *row = SourceRow { origin: row.origin.clone(), creator: row.creator.clone(), ..former.row };
        self.pause_source(id, self.now());
        Ok(true)
    }

    /// Checks one message of a batch, and stores, quarantines or skips it.
    fn store_replicated(
        &mut self,
        id: SourceId,
        plan: &Plan,
        message: &Message,
    ) -> Result<Progress<Outcome>, StepError> {
        let (transform, subject) = match self.view().check_replicated(id, message).and_then(|()| select(plan, message))
        {
            Err(_) if self.view().has_quarantine(id.stream) => return self.store_refused(id, plan, message),
            selected => selected?,
        };
        done!(self.settle_for_capacity(id.stream)?);
        if plan.mode != Mode::Source {
            return Ok(Progress::Done(self.store_mirrored(id, subject, message)?));
        }
        self.store_sourced(id, plan, transform, subject, message)
    }

    /// Stores a message of a source under `subject`, with a new sequence and time, and with the headers of its
    /// origin.
    #[inline]
    fn store_sourced(
        &mut self,
        id: SourceId,
        plan: &Plan,
        transform: &Transform,
        subject: Arc<str>,
        message: &Message,
    ) -> Result<Progress<Outcome>, StepError> {
        let directives = Directives::parse(&message.headers);
        if directives.raw(Header::Schedule).is_some() {
            return Ok(Progress::Done(Outcome::Schedule));
        }
        let name = self.view().name_in_headers(id, plan)?;
        let headers = match self.view().stamp(id, &name, Some(transform), message)? {
            ControlFlow::Continue(headers) => headers,
            ControlFlow::Break(skipped) => return Ok(Progress::Done(skipped)),
        };
        let mut stored = Stored { subject, ns: self.clock().ns, headers, payload: message.payload.clone() };
        if self.catalog().stream(id.stream)?.row.config.allow_msg_counter
            && !done!(self.add_copied_counter(id.stream, &mut stored, &name, &message.subject)?)
        {
            return Ok(Progress::Done(Outcome::Missed));
        }
        let config = &self.catalog().stream(id.stream)?.row.config;
        let ttl =
            Ttl::of_replicated(&directives, config).map(|ttl| ttl.raise_to_marker_ttl(config, &mut stored.headers));
        let admission = match self.admit_copy(id, stored) {
            Ok(admission) => admission,
            Err(stop) => return stop.into_outcome().map(Progress::Done),
        };

        let shape = Shape::of_copied(admission.message(), &message.headers);
        if let Some(error) = self.capacity_error(id.stream, &shape, Allowance::default())? {
            if self.view().has_quarantine(id.stream) && self.view().never_fits(id.stream, &shape) {
                return self.store_refused(id, plan, message);
            }
            return Ok(Progress::Done(Outcome::Full(shape, error)));
        }
        self.append_expiring(&admission, Entry::default(), ttl)?;
        Ok(Progress::Done(Outcome::Stored))
    }

    /// Quarantines a refused message, unless the source would have skipped it anyway.
    fn store_refused(&mut self, id: SourceId, plan: &Plan, message: &Message) -> Result<Progress<Outcome>, StepError> {
        if Directives::parse(&message.headers).raw(Header::Schedule).is_some() {
            return Ok(Progress::Done(Outcome::Schedule));
        }
        let name = self.view().name_in_headers(id, plan)?;
        let transform = select(plan, message).ok().map(|(transform, _)| transform);
        let headers = match self.view().stamp(id, &name, transform, message)? {
            ControlFlow::Continue(headers) => headers,
            ControlFlow::Break(skipped) => return Ok(Progress::Done(skipped)),
        };
        let subject = Arc::clone(&message.subject);
        let stored = Stored { subject, ns: self.clock().ns, headers, payload: message.payload.clone() };
        self.quarantine_message(id, stored).map(Progress::Done)
    }

    /// Makes a copy wait for capacity. It keeps its batches for a while, because the workers of a full queue free space
    /// continuously.
    fn wait_for_capacity(
        &mut self,
        id: SourceId,
        shape: Shape,
        error: &ApiError,
    ) -> Result<Progress<Option<Time>>, StepError> {
        let Parts { cache, sources, sites, now, .. } = self.parts();
        let source = sources.source_mut(id)?;
        let (batch, index) = source.current_batch()?;
        let seq = batch.messages.get(index).map_or(0, |message| message.seq);
        let origin = source.origin_name(sites);
        let description = format!("no room for message {seq} of '{origin}': {}", error.description);
        let was_full = source.fault.is_some() && source.run().is_some_and(|run| !run.has_followed);
        source.fault = Some(Fault { state: CopyState::Full, error: ApiError { description, ..*error } });

        let run = source.run_mut().ok_or_else(ApiError::bad_request)?;
        cache.visit(run.batches.len());
        let lag = run.lag();
        if was_full || run.blocked_since.get_or_insert(now).plus_millis(COPY_IDLE_MS) <= now {
            // A periodic request keeps the lag accurate, and detects whether the origin has deleted the message. It
            // also transfers the batches again, so the interval grows with their size.
            let pause_ms = if run.is_metered() {
                (METERED_FULL_MS_PER_BYTE * run.batch_bytes).clamp(METERED_REFRESH_MS, METERED_FULL_MS_MAX)
            } else {
                (COPY_FULL_REQUEST_INTERVAL_MS * run.batch_bytes / COPY_BATCH_BYTES as u64)
                    .clamp(COPY_IDLE_MS, COPY_FULL_REQUEST_INTERVAL_MS)
            };
            source.activity = Activity::Full(shape, now.plus_millis(pause_ms));
        }
        source.lag = lag;
        self.save_lag(id);
        Ok(Progress::Done(Some(now.plus_millis(COPY_CAPACITY_POLL_MS))))
    }

    /// Moves the position past the next message of the first batch.
    fn advance_past_message(&mut self, id: SourceId, outcome: &Outcome) -> Result<(), ApiError> {
        self.record_batch_progress(id)?;
        self.touch(id.key());
        let source = self.sources_mut().source_mut(id)?;
        let (batch, index) = source.current_batch()?;
        source.row.position = batch.position_after(index + 1);
        source.lag = source.lag.saturating_sub(1);
        source.row.lag = source.lag;
        let count = match outcome {
            Outcome::Looped => Some(&mut source.row.looped),
            Outcome::Missed => Some(&mut source.row.missed),
            Outcome::Stored => Some(&mut source.row.copied),
            Outcome::Quarantined | Outcome::Schedule | Outcome::Full(..) | Outcome::Waits(_) => None,
        };
        if let Some(count) = count {
            *count = count.saturating_add(1);
        }
        source.run_mut().ok_or_else(ApiError::bad_request)?.done += 1;
        Ok(())
    }

    /// Records progress. The step that moves the position into a batch also counts the batch's missed messages, once.
    fn record_batch_progress(&mut self, id: SourceId) -> Result<(), ApiError> {
        let source = self.sources_mut().source_mut(id)?;
        source.fault = None;
        source.refusals = 0;
        source.fruitless_runs = 0;
        let run = source.run_mut().ok_or_else(ApiError::bad_request)?;
        run.has_followed = true;
        run.blocked_since = None;
        let batch = run.batches.front_mut().ok_or_else(ApiError::bad_request)?;
        let missed = std::mem::take(&mut batch.missed);
        if missed > 0 {
            let row = self.source_row_mut(id)?;
            row.missed = row.missed.saturating_add(missed);
        }
        Ok(())
    }

    /// Advances to the position after the first batch, and confirms it. An idle copy changes no row.
    fn finish_batch(&mut self, id: SourceId) -> Result<(), ApiError> {
        let now = self.now();
        self.record_batch_progress(id)?;
        let messages = self.state(id.stream)?.messages;
        let source = self.sources_mut().source_mut(id)?;
        let run = source.run_mut().ok_or_else(ApiError::bad_request)?;
        let batch = run.batches.pop_front().ok_or_else(ApiError::bad_request)?;
        run.batch_bytes -= batch_bytes(&batch);
        run.done = 0;
        // The origin may have been waiting for this confirmation, so the timeout for its response starts now.
        run.answered_at = Some(now);
        let rest_ms = if run.is_metered() && batch.lag == 0 { METERED_REFRESH_MS } else { 0 };
        // The timeout is two keep-alive intervals, after the longer pause of an idle metered origin.
        run.repeats_at = now.plus_millis(rest_ms + 2 * COPY_IDLE_MS);
        let has_moved = source.row.position.as_ref() != Some(&batch.position);
        // Storing a message moves the position, so `has_moved` is false for a batch that ends with one.
        let has_content = has_moved || !batch.messages.is_empty() || batch.lag > 0;
        let delays_request = source.run_mut().is_some_and(|run| run.note_batch(has_content, now));
        source.lag = batch.lag;
        source.has_surplus = batch.origin_state.mirror_messages_max.is_some_and(|holds| messages > holds);
        if has_moved {
            self.source_row_mut(id)?.position = Some(batch.position);
        }
        self.save_lag(id);
        self.sources_mut().recount(id);
        if delays_request { Ok(()) } else { self.send_request(id, RequestPurpose::Messages) }
    }

    /// Counts a restart, and publishes an advisory to the tenant.
    fn count_restart(&mut self, id: SourceId, restart: Restart) -> Result<(), ApiError> {
        let row = self.source_row_mut(id)?;
        row.restarts = row.restarts.saturating_add(1);
        let source = self.sources().source(id)?;
        let stream = &self.catalog().stream(id.stream)?.row.config.name;
        let advisory = json!({
            "type": "io.glocal.advisory.v1.copy_restarted",
            "id": format!("{}-{}-{}-restarted", id.number, source.row.restarts, self.clock().ns),
            "timestamp": format_rfc3339(self.clock().ns),
            "stream": stream,
            "site": self.sites().own_name(),
            "origin": source.row.origin.stream,
            "origin_site": source.store(self.sites()),
            "reason": restart.code(),
            "restarts": source.row.restarts,
        });
        self.send_advisory(&format!("STREAM.COPY_RESTARTED.{stream}"), &advisory, None);
        Ok(())
    }
}

/// Returns the transform for a message of the origin, and its subject in the copy. The origin is not trusted to have
/// applied the filter.
fn select<'p>(plan: &'p Plan, message: &Message) -> Result<(&'p Transform, Arc<str>), ApiError> {
    let failure = |problem: &str| {
        let kind = if plan.mode == Mode::Source { ErrorKind::SourceSetupFailed } else { ErrorKind::MirrorSetupFailed };
        ApiError::new(kind, format!("the subject of message {} of '{}' {problem}", message.seq, plan.origin.name))
    };
    let name = RawName::parse(message.subject.as_bytes()).ok();
    let transform = name.and_then(|name| plan.transforms.iter().find(|transform| transform.from.matches(name)));
    let transform = transform.ok_or_else(|| failure("is outside the filter: check the origin's broker"))?;
    let subject = transform.apply(&message.subject);
    let subject =
        subject.ok_or_else(|| failure("would be too long or reserved here: delete it at the origin to go on"))?;
    Ok((transform, subject))
}
