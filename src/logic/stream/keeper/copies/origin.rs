//! Serving side of replication: sends a stream's messages to a source or mirror (the *copy*). [`crate::protocol`] has
//! the rules.
//!
//! Each copy has a consumer without open messages. Its position is the last sequence that the copy has confirmed, so
//! retention, quotas and lists treat it like any other consumer. Sending a batch changes no row: an in-memory *run*
//! tracks the batches in flight.
//!
//! | file | job |
//! | --- | --- |
//! | this one | handles a request, and finds or creates the consumer |
//! | `history` | finds the position at which a copy continues |
//! | `run` | state of a run, and its window |
//! | `confirm` | advances the consumer over confirmed messages, and counts deleted ones |
//! | `recount` | finds the missed messages when that count is lost |
//! | `send` | fills and sends batches |
//! | `origin_state` | reports the origin's clock and epochs (*lives*) to the copy, and the state after a restore |
//! | `deletions` | records and reports deletions for the mirror of a bucket |
//! | `rights` | checks the permissions of the agent for which a copy acts |

use std::sync::Arc;

use glocal_core::jetstream::{ApiError, ErrorKind};
use glocal_core::name::RawFilter;
use serde_json::json;

use super::confined::Warrant;
use super::host::{Copies, CopiesView, Parts};
use crate::config::{ConsumerConfig, Retention};
use crate::keeper::consuming::consumer::Consumer;
use crate::keeper::sessions::is_peer_request;
use crate::keeper::state::catalog::{Catalog, config_bytes};
use crate::keeper::steps::job::Scope;
use crate::keeper::{Address, Answer, ConsumerId, Operation, Owner, Progress, StepError, StreamId, done};
use crate::key::Kind;
use crate::limits::FIRST_SEQUENCE_MAX;
use crate::protocol::{CopyBatch, Definition, Mode, Position, Request, RequestPurpose, Start, consumer_name};
use crate::rows::{ConsumerRow, CopyRow, Deletions, Pending};

mod confirm;
mod deletions;
mod history;
mod origin_state;
mod recount;
mod rights;
mod run;
mod send;

use history::Continuation;
use rights::Creator;
pub(in crate::keeper) use run::Run;

/// Replication request that has passed the permission checks.
struct AuthorisedRequest<'a> {
    request: &'a Request,
    stream: StreamId,
    /// Name of the consumer.
    name: &'a str,
    filters: &'a [RawFilter],
    to: &'a Address,
    creator: &'a Arc<Creator>,
    warrant: Warrant,
}

impl Copies<'_> {
    /// Handles the request of a copy for the stream `origin`.
    pub(in crate::keeper) fn serve_replication(
        &mut self,
        origin: &str,
        operation: &Operation,
    ) -> Result<Progress, StepError> {
        // Peer sessions and definitions share this subject with replication requests. A session store has only the
        // first.
        let is_of_peer = is_peer_request(&operation.payload);
        let is_permitted = (is_of_peer && operation.permissions.is_session_store()) || operation.permissions.is_store();
        if !is_permitted {
            return Err(ApiError::not_permitted().into());
        }
        if is_of_peer {
            return self.serve_peer(operation).unwrap_or_else(|| Err(no_stored_sessions().into()));
        }
        if Definition::is_definition(&operation.payload) {
            return self.serve_definition_request(origin, operation);
        }
        let request = Request::decode(&operation.payload).ok_or_else(unreadable_request)?;
        let warrant = self.authorise(origin, &request, &*operation.permissions)?;
        if request.purpose == RequestPurpose::Messages && request.number & Request::REQUIRED != Request::REQUIRED {
            let reason = "the broker of this copy is too old: upgrade it to 0.11.0 or later";
            return Err(ApiError::new(ErrorKind::BadRequest, reason).into());
        }
        if request.purpose == RequestPurpose::Claim {
            return self.judge_claim(&request, operation);
        }
        let name = consumer_name(&request.store, &request.stream, request.copy);
        let existing = self.catalog().consumer_id(origin, &name).ok();
        if request.purpose == RequestPurpose::End {
            self.end_replication(existing, &request)?;
            return Ok(Progress::Done(()));
        }

        let Some(to) = &operation.reply else { return Ok(Progress::Done(())) };
        let Ok(stream) = self.catalog().stream_id(origin) else {
            self.note_missing_origin(origin, &request, operation);
            return Err(self.missing_origin(origin).into());
        };
        let filters = ConsumerConfig::parse_filters(&request.filters)?;
        let creator = Arc::new(Creator::of(&request, &operation.permissions)?);
        let asked = AuthorisedRequest {
            request: &request,
            stream,
            name: &name,
            filters: &filters,
            to,
            creator: &creator,
            warrant,
        };
        if let RequestPurpose::Purge { keep } = request.purpose {
            return self.purge_for_mirror(existing, &asked, keep, operation);
        }
        // The permissions are looked up again for each batch, so only the check matters here.
        self.creator_permissions(stream, &name, &filters, &creator)?;
        if existing.is_some_and(|id| !self.catalog().belongs_to_copy(id)) {
            return Err(ApiError::consumer_name_in_use().into());
        }

        let fitting = existing.filter(|id| self.catalog().consumer(*id).is_ok_and(|consumer| asked.fits(consumer)));
        if let Some(id) = fitting
            && self.continue_run(id, &asked)?
        {
            return Ok(Progress::Done(()));
        }
        self.open_run(fitting, existing, &asked)
    }

    /// Deletes the consumer of a copy that no longer exists. A client's consumer with the same name stays.
    fn end_replication(&mut self, consumer: Option<ConsumerId>, request: &Request) -> Result<(), StepError> {
        if let Some(id) = consumer
            && self.catalog().belongs_to_copy(id)
        {
            self.catalog_mut().consumer_mut(id)?.run = None;
            self.delete_consumer(id)?;
            self.note_lost_stream(id.stream, &request.store);
        }
        Ok(())
    }

    fn missing_origin(&self, origin: &str) -> ApiError {
        let description = format!("stream not found: '{origin}' does not exist at '{}'", self.sites().own_name());
        ApiError::new(ErrorKind::StreamNotFound, description)
    }

    /// Purges a subject for a client of a bucket's mirror. The client based its request on the contents of the mirror,
    /// so messages that the mirror does not have yet are kept.
    fn purge_for_mirror(
        &mut self,
        consumer: Option<ConsumerId>,
        asked: &AuthorisedRequest<'_>,
        keep: u64,
        operation: &Operation,
    ) -> Result<Progress, StepError> {
        let name = self.catalog().stream(asked.stream)?.row.config.name.clone();
        let permissions = self.purger_permissions(&name, asked.creator)?;
        self.view().check_not_bucket_mirror(asked.stream)?;
        let ([subject], Some(position), Mode::Bucket) = (asked.filters, &asked.request.position, asked.request.mode)
        else {
            return Err(unreadable_request().into());
        };
        if self.job().scope.is_none() {
            if self.continuation(asked.stream, consumer, asked.request)?.restart.is_some() {
                let reason = "the mirror has another history than its origin, and begins again: try again then";
                return Err(ApiError::new(ErrorKind::Unavailable, reason).into());
            }
            let last = self.state(asked.stream)?.last.min(position.through);
            self.job().scope = Some(Scope { stream: asked.stream, last });
        }

        let payload = json!({ "filter": subject.as_str(), "keep": keep }).to_string().into();
        let result = done!(self.purge(&name, &Operation { payload, permissions, ..operation.clone() })?);
        self.send(Answer::plain(asked.to.clone(), result.to_string()));
        Ok(Progress::Done(()))
    }

    /// Handles a request as the confirmation of batches. Returns false if it belongs to no run.
    fn continue_run(&mut self, id: ConsumerId, asked: &AuthorisedRequest<'_>) -> Result<bool, ApiError> {
        let now = self.now();
        let consumer = self.catalog_mut().consumer_mut(id)?;
        let Some(run) = &mut consumer.run else { return Ok(false) };
        let is_same_run = run.number == asked.request.number && run.to == *asked.to;
        if !is_same_run || !run.renew(asked.request, asked.creator, now) {
            return Ok(false);
        }
        self.note_request(id, asked.request)?;
        Ok(true)
    }

    /// Begins a run at the position of a request. `fitting` is the `existing` consumer, if that can serve the request.
    fn open_run(
        &mut self,
        fitting: Option<ConsumerId>,
        existing: Option<ConsumerId>,
        asked: &AuthorisedRequest<'_>,
    ) -> Result<Progress, StepError> {
        let request = asked.request;
        let mut from = self.continuation(asked.stream, fitting, request)?;
        self.visit(self.catalog().stream(asked.stream)?.row.earlier_lives.0.len());
        if from.restart.is_some() && request.mode != Mode::Source {
            self.send_restart_notice(asked, from)?;
            return Ok(Progress::Done(()));
        }

        // Each step repeats all checks, so other operations may run between the steps of the searches.
        let job = self.job();
        job.set_search_owner(Owner::Stream(asked.stream));
        job.may_step_aside = true;
        if from.is_new {
            from.after = done!(self.start_of(asked, fitting)?);
        }
        let id = match fitting {
            Some(id) => {
                done!(self.move_back(id, from.after)?);
                id
            }
            None => done!(self.create_copy_consumer(asked, existing, from.after)?),
        };

        let run = Run::new(request, asked.to.clone(), Arc::clone(asked.creator), from, self.now());
        self.catalog_mut().consumer_mut(id)?.run = Some(Box::new(run));
        self.keep_life(id, from)?;
        self.note_request(id, request)?;
        Ok(Progress::Done(()))
    }

    fn note_request(&mut self, id: ConsumerId, request: &Request) -> Result<(), ApiError> {
        let Parts { catalog, cache, agenda, now, .. } = self.parts();
        let consumer = catalog.consumer_mut(id)?;
        consumer.used_at = now;
        if let Some(position) = &request.position {
            consumer.confirm_report(position.report, cache);
        }
        agenda.wake(Owner::Consumer(id), now);
        Ok(())
    }

    /// Notifies a mirror that it must restart its replication.
    fn send_restart_notice(&mut self, asked: &AuthorisedRequest<'_>, from: Continuation) -> Result<(), ApiError> {
        let position = asked.request.position.as_ref();
        let mut origin_state = self.origin_state(asked.stream)?;
        if asked.request.mode == Mode::Mirror {
            origin_state.lives = self.all_lives(asked.stream)?;
        }
        let notice = CopyBatch {
            number: asked.request.number,
            previous: Position::checksum(position),
            // A mirror that stores this position gets the same notice again.
            position: position.cloned().unwrap_or_default(),
            restart: from.restart,
            lag: self.state(asked.stream)?.messages,
            origin_state,
            ..CopyBatch::default()
        };
        self.send_parts(asked.to, &notice, notice.encode(self.quota().payload_bytes as usize));
        Ok(())
    }

    /// Returns the sequence after which replication starts, for a copy that has no message of this stream yet.
    fn start_of(
        &mut self,
        asked: &AuthorisedRequest<'_>,
        fitting: Option<ConsumerId>,
    ) -> Result<Progress<u64>, StepError> {
        let Request { start, position, .. } = asked.request;
        let stream = self.catalog().stream(asked.stream)?;
        let last = stream.state.last;
        // No other consumer could process the jobs before the start position.
        if *start != Start::First && stream.row.config.retention == Retention::WorkQueue {
            let reason = "the copy of a work queue begins at its first message: remove the start sequence or time";
            return Err(ApiError::new(ErrorKind::QueueDeliverAll, reason).into());
        }
        let after = match *start {
            // The cap keeps later arithmetic on a requested sequence from overflowing.
            Start::Sequence(seq) if position.is_none() => seq.min(2 * FIRST_SEQUENCE_MAX).saturating_sub(1),
            Start::Time(ns) => done!(self.find_first(asked.stream, 0, &[], ns)?).map_or(last, |seq| seq - 1),
            Start::First | Start::Sequence(_) => 0,
        };
        // Messages since the first request are included, even if the response to that request was lost.
        if let Some(id) = fitting
            && let Ok(consumer) = self.catalog().consumer(id)
        {
            return Ok(Progress::Done(after.min(consumer.position.looked)));
        }
        Ok(Progress::Done(after))
    }

    /// Creates the consumer for a copy that has the messages up to the sequence `after`. It replaces `old`.
    fn create_copy_consumer(
        &mut self,
        asked: &AuthorisedRequest<'_>,
        old: Option<ConsumerId>,
        after: u64,
    ) -> Result<Progress<ConsumerId>, StepError> {
        let stream = asked.stream;
        let retention = self.catalog().stream(stream)?.row.config.retention;
        // A stream with interest retention must not be without a consumer, even for one step.
        if retention != Retention::Interest {
            self.delete_predecessors(asked, None)?;
        }
        if old.is_none() && self.catalog().consumers.len() >= self.quota().consumers as usize {
            return Err(ApiError::too_many_consumers().into());
        }
        done!(
            self.check_siblings(stream, old, asked.filters)
                .map_err(|error| self.explain_consumer_conflict(asked, old, error))?
        );
        let config = asked.config()?;
        // A full disk is no reason to refuse: the copy may be the only way to empty it.
        self.check_memory(config_bytes(&config))?;

        // A work queue may still have jobs that the copy has stored. The run confirms them, unless the filters have
        // changed.
        let looked = if retention == Retention::WorkQueue && old.is_none() { 0 } else { after };
        let pending = done!(self.count_after(stream, looked, asked.filters)?);
        let id = ConsumerId { stream, number: self.catalog_mut().next_number()? };
        self.delete_predecessors(asked, old)?;
        self.insert_copy_consumer(id, asked, config, looked, pending);

        if self.view().awaits_copy(stream)? {
            self.catalog_mut().stream_mut(stream)?.row.was_copied = true;
            self.touch(stream.key(Kind::Stream, 0, 0));
            if retention == Retention::Interest {
                self.check_from(stream, self.state(stream)?.first)?;
            }
        }
        Ok(Progress::Done(id))
    }

    /// Adds the cause and the remedy to the refusal of a work queue whose jobs have another consumer.
    fn explain_consumer_conflict(
        &self,
        asked: &AuthorisedRequest<'_>,
        own: Option<ConsumerId>,
        error: StepError,
    ) -> StepError {
        let StepError::Refused(refusal) = &error else { return error };
        let is_taken = refusal.is(ErrorKind::QueueNotUnique) || refusal.is(ErrorKind::QueueFilterNotUnique);
        if !is_taken {
            return error;
        }
        let mut others = self.catalog().consumers_of(asked.stream).filter(|other| Some(other.id) != own);
        let Some(first) = others.next() else { return error };
        let more = if others.next().is_some() { " and others" } else { "" };
        let description = format!(
            "each job has one consumer, and this work queue has '{}'{more}: delete the consumer that takes these jobs",
            first.row.config.name
        );
        ApiError { description, ..*refusal }.into()
    }

    fn insert_copy_consumer(
        &mut self,
        id: ConsumerId,
        asked: &AuthorisedRequest<'_>,
        config: ConsumerConfig,
        looked: u64,
        new: Pending,
    ) {
        let Request { store, stream, created_ns, mode, .. } = asked.request;
        let count_id = self.fresh_id(id, 0);
        let copy = CopyRow {
            store: store.clone(),
            stream: stream.clone(),
            created_ns: *created_ns,
            mode: *mode,
            count_id,
            is_count_late: asked.request.position.is_some(),
            served: 0,
            lives: Vec::new(),
            deletions: Deletions { confirmed: count_id, ..Deletions::default() },
        };
        let row = ConsumerRow {
            config,
            created_ns: self.clock().ns,
            copy: Some(Box::new(copy)),
            letters_by: None,
            forward: None,
        };
        let mut consumer = Consumer::new(id, row, asked.filters.to_vec(), self.now());
        consumer.restart(looked, new, self.cache_mut());
        self.put_consumer(consumer);
    }

    /// Deletes the consumer `old`, and the consumers of earlier streams with the same name and store as the requester.
    fn delete_predecessors(&mut self, asked: &AuthorisedRequest<'_>, old: Option<ConsumerId>) -> Result<(), StepError> {
        let Parts { catalog, cache, .. } = self.parts();
        let Request { store, stream, created_ns, .. } = asked.request;
        // A definition authorises only one mirror, so that mirror replaces all others, whatever their creation times.
        let replaces_all = asked.warrant == Warrant::Definition;
        let is_earlier = |copy: &CopyRow| {
            copy.store == *store && copy.stream == *stream && (replaces_all || copy.created_ns < *created_ns)
        };
        let mut ended = Vec::new();
        for consumer in catalog.consumers_of(asked.stream) {
            cache.visit(1);
            let is_namesake = consumer.row.config.name == asked.name;
            if Some(consumer.id) == old || (!is_namesake && consumer.row.copy.as_deref().is_some_and(is_earlier)) {
                ended.push(consumer.id);
            }
        }
        ended.into_iter().try_for_each(|id| self.delete_consumer(id))
    }

    /// Returns a new id to succeed `before`. It depends on the time, so the same rows do not produce it again after a
    /// restore.
    fn fresh_id(&self, id: ConsumerId, before: u64) -> u64 {
        self.catalog().hash(format!(" {} {} {before}", id.number, self.clock().ns)).high
    }
}

impl CopiesView<'_> {
    /// Returns true if a stream keeps messages without interest, because its first replication may still begin.
    pub(in crate::keeper) fn awaits_copy(&self, stream: StreamId) -> Result<bool, ApiError> {
        Ok(self.sites.own.is_some() && !self.catalog.stream(stream)?.row.was_copied)
    }
}

impl Catalog {
    /// Returns true if a consumer belongs to a source or mirror.
    pub(in crate::keeper) fn belongs_to_copy(&self, id: ConsumerId) -> bool {
        self.consumer(id).is_ok_and(|consumer| consumer.row.copy.is_some())
    }

    /// Refuses a client's change of a consumer that belongs to a source or mirror.
    pub(in crate::keeper) fn check_not_of_copy(&self, id: ConsumerId) -> Result<(), ApiError> {
        let Some(copy) = &self.consumer(id)?.row.copy else { return Ok(()) };
        Err(ApiError::consumer_config(format!(
            "the consumer belongs to the copy in the stream '{}@{}': change that stream, or delete the consumer",
            copy.stream, copy.store
        )))
    }
}

impl AuthorisedRequest<'_> {
    /// Returns true if a consumer matches the copy's current identity, mode and filters.
    fn fits(&self, consumer: &Consumer) -> bool {
        let is_same = |copy: &CopyRow| copy.created_ns == self.request.created_ns && copy.mode == self.request.mode;
        *consumer.filters == *self.filters && consumer.row.copy.as_deref().is_some_and(is_same)
    }

    /// Returns the configuration that clients see. It inherits no `inactive_threshold`, because an outage may last
    /// indefinitely.
    fn config(&self) -> Result<ConsumerConfig, ApiError> {
        let Request { store, stream, mode, filters, .. } = self.request;
        let kind = if *mode == Mode::Source { "source" } else { "mirror" };
        let settings = json!({
            "durable_name": self.name,
            "name": self.name,
            "description": format!("{kind} of the stream {stream}@{store}"),
            "ack_policy": "explicit",
            "max_deliver": -1,
            "filter_subjects": filters,
            "metadata": { "glocal.copy": format!("{stream}@{store}") },
        });
        serde_json::from_value(settings).map_err(|error| ApiError::invalid_json(&error))
    }
}

/// Returns the refusal of a peer that has got the plan with stored sessions before this store. A peer of 0.11.0
/// turns its sessions off after any other kind of refusal.
fn no_stored_sessions() -> ApiError {
    ApiError::new(ErrorKind::Unavailable, "this store has no MQTT sessions")
}

fn unreadable_request() -> ApiError {
    ApiError::new(ErrorKind::BadRequest, "the origin cannot read the request of this copy: upgrade the origin's broker")
}
