//! Implements JetStream's atomic batches: messages of one stream that are stored all or not at all. The same commit
//! acknowledges the deliveries (*jobs*) that their `Glocal-Acks` headers name.
//!
//! The messages wait in memory until one has `Nats-Batch-Commit`. They are then checked in several steps, between which
//! nothing else runs. One step appends them all, so one commit has them all. A restart forgets the open batches, and
//! their publishers get an error.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::Arc;

use bytes::Bytes;
use glocal_core::home::{BATCH_COMMIT_HEADER, BATCH_ID_HEADER};
use glocal_core::jetstream::{ApiError, ErrorKind};
use glocal_core::limits::{ATOMIC_BATCH_BYTES_MAX, ATOMIC_BATCH_MESSAGES_MAX};
use glocal_core::name::RawFilter;
use glocal_core::time::Time;
use serde_json::json;

use super::counter::Counter;
use super::directives::{Directives, Header};
use super::headers::raw_value;
use super::publish::{BatchEnd, Prepared, Receipt, Rollup};
use super::results::AcknowledgedJobs;
use super::room::BatchPrefix;
use crate::keeper::bounds::ledger::{AccountId, Ledger, Resource};
use crate::keeper::requests::answers::rewrite_headers;
use crate::keeper::requests::api::check_api_level;
use crate::keeper::state::audit::Findings;
use crate::keeper::state::catalog::{Hash, matches};
use crate::keeper::{Author, Keeper, Operation, Owner, Progress, StepError, StreamId, done};
use crate::limits::{BATCH_ID_BYTES_MAX, BATCH_IDLE_MS_MAX};

/// Maximum number of open atomic batches of one stream, as in nats-server.
const ATOMIC_BATCHES_MAX: usize = 50;

/// Estimated memory of a waiting message besides its contents, in bytes.
const MESSAGE_BYTES: u64 = 512;
/// Number of messages that one step checks.
const STEP_MESSAGES: usize = 16;

/// Identity of a batch. The hash includes the publisher, so that no other agent can extend or commit the batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::keeper) struct BatchKey(StreamId, Hash);

impl BatchKey {
    pub(in crate::keeper) const fn all_of(stream: StreamId) -> RangeInclusive<Self> {
        Self(stream, Hash { high: 0, low: 0 })..=Self(stream, Hash { high: u64::MAX, low: u64::MAX })
    }
}

/// Open batches of a tenant.
#[derive(Debug, Default)]
pub(in crate::keeper) struct AtomicBatches {
    open: BTreeMap<BatchKey, AtomicBatch>,
    bytes: u64,
}

#[derive(Debug)]
struct AtomicBatch {
    id: String,
    publisher: AccountId,
    messages: Vec<Operation>,
    /// Total size of the messages' subjects, headers and payloads.
    content_bytes: u64,
    /// Index of the first message that has a condition about a subject.
    first_condition: Option<usize>,
    /// Time at which the batch is abandoned unless another message arrives.
    ends_at: Time,
}

/// Meaning of `Nats-Batch-Commit`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CommitMode {
    WithMessage,
    WithoutMessage,
}

/// Progress of the checks of a complete batch.
#[derive(Debug)]
pub(in crate::keeper) struct Commit {
    batch: AtomicBatch,
    results: AcknowledgedJobs,
    /// Number of messages whose jobs are in `results`.
    collected: usize,
    has_read_jobs: bool,
    prepared: Vec<Prepared>,
    prepared_bytes: u64,
    subjects: BTreeMap<Arc<str>, Written>,
    ids: BTreeSet<Hash>,
}

/// Effect of the prepared messages on one subject.
#[derive(Debug, Default)]
struct Written {
    messages: u64,
    counter: Option<Box<Counter>>,
}

impl AtomicBatches {
    pub(in crate::keeper) const fn bytes(&self) -> u64 {
        self.bytes
    }

    fn take(&mut self, key: BatchKey, ledger: &mut Ledger) -> Option<AtomicBatch> {
        let batch = self.open.remove(&key)?;
        self.bytes -= batch.bytes();
        ledger.credit(batch.publisher, Resource::Publishes, batch.bytes());
        Some(batch)
    }

    fn put(&mut self, key: BatchKey, batch: AtomicBatch, ledger: &mut Ledger) {
        self.bytes += batch.bytes();
        ledger.charge(batch.publisher, Resource::Publishes, batch.bytes());
        self.open.insert(key, batch);
    }

    pub(in crate::keeper) fn audit(&self, findings: &mut Findings) {
        findings.compare("size of the open batches", self.bytes, self.open.values().map(AtomicBatch::bytes).sum());
    }

    /// Charges all open batches to a ledger that has none of them.
    pub(in crate::keeper) fn charge_all(&self, ledger: &mut Ledger) {
        self.open.values().for_each(|batch| ledger.charge(batch.publisher, Resource::Publishes, batch.bytes()));
    }
}

impl AtomicBatch {
    const fn bytes(&self) -> u64 {
        self.content_bytes + self.messages.len() as u64 * MESSAGE_BYTES
    }
}

impl Commit {
    fn new(batch: AtomicBatch) -> Self {
        Self {
            batch,
            results: AcknowledgedJobs::default(),
            collected: 0,
            has_read_jobs: false,
            prepared: Vec::new(),
            prepared_bytes: 0,
            subjects: BTreeMap::new(),
            ids: BTreeSet::new(),
        }
    }

    pub(in crate::keeper) const fn bytes(&self) -> u64 {
        self.batch.bytes()
    }

    /// Refuses headers whose meaning would depend on earlier messages of the batch, which are not stored yet.
    fn check_independent(&self, directives: &Directives<'_>, subject: &str) -> Result<(), ApiError> {
        let has = |header| directives.text(header).is_some();
        if let Some(header) = [Header::ExpectedId, Header::ScheduleNext].into_iter().find(|header| has(*header)) {
            return Err(ApiError::header_in_batch(header.name()));
        }
        let other = directives.text(Header::ExpectedSubject);
        let is_written = |text: &str| match RawFilter::parse(text.as_bytes()) {
            Ok(filter) if other.is_some() => {
                self.subjects.keys().any(|one| matches(std::slice::from_ref(&filter), one))
            }
            _ => self.subjects.contains_key(text),
        };
        let is_outdated = (has(Header::ExpectedSequence) && !self.prepared.is_empty())
            || (has(Header::ExpectedSubjectSequence) && is_written(other.unwrap_or(subject)));
        if is_outdated { Err(ErrorKind::ConditionInBatch.into()) } else { Ok(()) }
    }

    /// Refuses a roll-up that would delete an earlier message of the batch.
    fn check_rollup(&self, prepared: &Prepared) -> Result<(), ApiError> {
        let kind = match prepared.rollup {
            Some(Rollup::Subject) if self.subjects.contains_key(&prepared.admission.message().subject) => "sub",
            Some(Rollup::All) if !self.prepared.is_empty() => "all",
            _ => return Ok(()),
        };
        Err(ApiError::new(ErrorKind::NoRollup, format!("batch rollup {kind} invalid")))
    }

    fn add(&mut self, prepared: Prepared, id: Option<Hash>) {
        let written = self.subjects.entry(Arc::clone(&prepared.admission.message().subject)).or_default();
        written.messages += 1;
        written.counter.clone_from(&prepared.counter);
        self.ids.extend(id);
        self.prepared_bytes += prepared.admission.message().size();
        self.prepared.push(prepared);
    }
}

impl Operation {
    pub(in crate::keeper) fn ends_batch(&self) -> bool {
        raw_value(&self.headers, BATCH_COMMIT_HEADER).is_some()
    }

    /// Checks the header with which a message of a batch requires an API level. Returns the message without it.
    pub(in crate::keeper) fn without_api_level(&self) -> Result<Self, ApiError> {
        const HEADER: &str = "Nats-Required-Api-Level";
        check_api_level(self)?;
        let has_level = raw_value(&self.headers, HEADER).is_some();
        let headers = if has_level { rewrite_headers(&self.headers, &[], &[HEADER]) } else { self.headers.clone() };
        Ok(Self { headers, ..self.clone() })
    }
}

impl Keeper {
    /// Adds a message to its batch. The last message starts the commit, which can take several steps.
    pub(in crate::keeper) fn publish_atomically(
        &mut self,
        stream: StreamId,
        id: &[u8],
        directives: &Directives<'_>,
        operation: &Operation,
    ) -> Result<Progress, StepError> {
        let mut commit = match self.job.as_mut().and_then(|job| job.take_state::<Box<Commit>>()) {
            Some(commit) => commit,
            None => match self.stage(stream, id, directives, operation)? {
                Some(batch) => Box::new(Commit::new(batch)),
                None => return Ok(Progress::Done(())),
            },
        };
        let result = self.commit_batch(stream, &mut commit, operation);
        // The caller counts the last message.
        if matches!(result, Err(StepError::Refused(_))) && operation.reply.is_none() {
            self.lost.refused += commit.batch.messages.len() as u64 - 1;
        }
        self.job().put_state(commit);
        result
    }

    pub(in crate::keeper) fn batch_key(
        &self,
        stream: StreamId,
        id: &str,
        operation: &Operation,
    ) -> Result<BatchKey, ApiError> {
        // Open batches of another tenant's client would use up this tenant's memory, and its limit of open batches.
        match operation.permissions.author() {
            Author::Agent(name) if operation.permissions.is_own() => {
                Ok(BatchKey(stream, self.catalog.hash([name, " ", id].concat())))
            }
            _ => Err(ApiError::not_permitted()),
        }
    }

    /// Buffers a message, and returns its batch if the batch is complete. An invalid message aborts the batch.
    fn stage(
        &mut self,
        stream: StreamId,
        id: &[u8],
        directives: &Directives<'_>,
        operation: &Operation,
    ) -> Result<Option<AtomicBatch>, ApiError> {
        let config = &self.catalog.stream(stream)?.row.config;
        let sends_acks = !config.no_ack;
        if config.sealed {
            return Err(ApiError::sealed());
        }
        if !config.allow_atomic {
            return Err(ErrorKind::NoAtomicBatches.into());
        }
        // An MQTT client would treat the acknowledgement of a buffered message as proof that the message is stored.
        if operation.is_from_mqtt_session() {
            return Err(ApiError::unsupported_header(BATCH_ID_HEADER));
        }
        let id =
            str::from_utf8(id).ok().filter(|id| id.len() <= BATCH_ID_BYTES_MAX).ok_or(ErrorKind::InvalidBatchId)?;
        let seq_text = directives.raw(Header::BatchSequence).and_then(|bytes| str::from_utf8(bytes).ok());
        let seq = seq_text.and_then(|text| text.parse().ok()).ok_or(ErrorKind::BatchSequenceMissing)?;
        let key = self.batch_key(stream, id, operation)?;

        let mut batch = self.resume_batch(key, id, seq, AccountId::of_sender(&*operation.permissions))?;
        match self.extend_batch(&mut batch, seq, directives, operation) {
            Ok(Some(_)) => return Ok(Some(batch)),
            Ok(None) => {}
            Err(error) => {
                self.abandon(key, &batch, abandon_reason(&error));
                return Err(error);
            }
        }
        self.agenda.wake(Owner::Tenant, batch.ends_at);
        self.atomic_batches.put(key, batch, &mut self.ledger);
        if sends_acks {
            self.answer(operation, Bytes::new());
        }
        Ok(None)
    }

    /// Takes an open batch out of the table, or begins one.
    fn resume_batch(
        &mut self,
        key: BatchKey,
        id: &str,
        seq: usize,
        publisher: AccountId,
    ) -> Result<AtomicBatch, ApiError> {
        let ends_at = self.now.plus_millis(BATCH_IDLE_MS_MAX);
        match self.atomic_batches.take(key, &mut self.ledger) {
            Some(batch) if batch.ends_at > self.now => return Ok(AtomicBatch { ends_at, ..batch }),
            Some(batch) => self.abandon(key, &batch, Some("timeout")),
            None => {}
        }
        if seq > ATOMIC_BATCH_MESSAGES_MAX {
            return Err(ApiError::batch_too_long());
        }
        if seq != 1 {
            return Err(ErrorKind::BatchIncomplete.into());
        }
        // One client must not lock the others out, so each may have one batch beyond the limit.
        let mut open = self.atomic_batches.open.range(BatchKey::all_of(key.0));
        let count = open.clone().count();
        self.cache.visit(count);
        if count >= ATOMIC_BATCHES_MAX && open.any(|(_, batch)| batch.publisher == publisher) {
            return Err(ErrorKind::TooManyAtomicBatches.into());
        }
        Ok(AtomicBatch {
            id: id.to_owned(),
            publisher,
            messages: Vec::new(),
            content_bytes: 0,
            first_condition: None,
            ends_at,
        })
    }

    /// Adds a message to a batch. Returns the commit mode if the message ends the batch.
    fn extend_batch(
        &mut self,
        batch: &mut AtomicBatch,
        seq: usize,
        directives: &Directives<'_>,
        operation: &Operation,
    ) -> Result<Option<CommitMode>, ApiError> {
        let ending = match directives.raw(Header::BatchCommit) {
            None => None,
            Some(b"1") => Some(CommitMode::WithMessage),
            Some(b"eob") => Some(CommitMode::WithoutMessage),
            Some(_) => return Err(ErrorKind::InvalidBatchCommit.into()),
        };
        let message = operation.without_api_level()?;
        if seq != batch.messages.len() + 1 {
            return Err(ErrorKind::BatchIncomplete.into());
        }
        if ending == Some(CommitMode::WithoutMessage) {
            // Readers find the end of a batch by this header.
            let last = batch.messages.last_mut().ok_or(ErrorKind::BatchIncomplete)?;
            let headers = rewrite_headers(&last.headers, &[(BATCH_COMMIT_HEADER, "1")], &[]);
            // `rewrite` drops the other headers if the block would be too large.
            raw_value(&headers, BATCH_ID_HEADER).ok_or_else(ApiError::message_too_large)?;
            last.headers = headers;
            return Ok(ending);
        }

        if seq > ATOMIC_BATCH_MESSAGES_MAX {
            return Err(ApiError::batch_too_long());
        }
        if batch.content_bytes + message.bytes() > ATOMIC_BATCH_BYTES_MAX {
            return Err(ApiError::batch_too_large());
        }
        self.check_publisher_memory(batch.publisher, batch.bytes() + message.bytes() + MESSAGE_BYTES)?;
        batch.content_bytes += message.bytes();
        if directives.raw(Header::ExpectedSubjectSequence).is_some() {
            batch.first_condition.get_or_insert(batch.messages.len());
        }
        batch.messages.push(message);
        Ok(ending)
    }

    /// Counts the messages of an abandoned batch as lost, and publishes an advisory if there is a `reason`.
    fn abandon(&mut self, key: BatchKey, batch: &AtomicBatch, reason: Option<&str>) {
        self.lost.refused += batch.messages.len() as u64;
        let Some(reason) = reason else { return };
        let details = json!({ "batch": batch.id, "reason": reason });
        // The stream may have been deleted.
        let _ = self.advise_about_stream(key.0, "BATCH_ABANDONED", "stream_batch_abandoned", details);
    }

    /// Abandons the batches that have timed out. Returns the earliest deadline of the remaining batches.
    pub(in crate::keeper) fn abandon_idle_batches(&mut self) -> Option<Time> {
        let open = &self.atomic_batches.open;
        self.cache.visit(open.len());
        let idle: Vec<_> = open.iter().filter(|(_, batch)| batch.ends_at <= self.now).map(|(key, _)| *key).collect();
        for key in idle {
            if let Some(batch) = self.atomic_batches.take(key, &mut self.ledger) {
                self.abandon(key, &batch, Some("timeout"));
            }
        }
        self.atomic_batches.open.values().map(|batch| batch.ends_at).min()
    }

    /// Performs one step of the checks of a complete batch. The last step stores all its messages.
    fn commit_batch(
        &mut self,
        stream: StreamId,
        commit: &mut Commit,
        operation: &Operation,
    ) -> Result<Progress, StepError> {
        if !commit.has_read_jobs {
            done!(self.prepare_commit(stream, commit)?);
            commit.has_read_jobs = true;
        }
        for _ in 0..STEP_MESSAGES {
            let Some(message) = commit.batch.messages.get(commit.prepared.len()).cloned() else { break };
            done!(self.prepare_staged(stream, commit, &message)?);
            self.job().forget_searches();
        }
        if commit.prepared.len() < commit.batch.messages.len() {
            return Ok(Progress::More);
        }

        self.check_results(&commit.results)?;
        // Read all rows first, because the step must not have a cache miss after its first change.
        self.cache.block(stream, self.state(stream)?.last)?;
        self.read_jobs(&mut commit.results)?;
        self.finish_jobs(&commit.results)?;
        let mut receipt = Receipt::default();
        for prepared in &mut commit.prepared {
            prepared.admission.set_time(self.clock.ns);
            receipt = self.append_prepared(prepared, &*operation.permissions)?;
        }
        self.cache.cost += commit.batch.messages.iter().map(Operation::cost).sum::<u64>();
        let end = BatchEnd { id: &commit.batch.id, count: commit.prepared.len() as u64 };
        self.confirm(stream, &receipt, Some(end), operation)?;
        Ok(Progress::Done(()))
    }

    /// Performs all deletions that are due in the stream, so that no deletion can invalidate a later check. Then reads
    /// the jobs that the batch's messages acknowledge.
    fn prepare_commit(&mut self, stream: StreamId, commit: &mut Commit) -> Result<Progress, StepError> {
        if let Some(message) = commit.batch.first_condition.and_then(|index| commit.batch.messages.get(index)) {
            done!(self.expire_before_publish(stream, &Directives::parse(&message.headers))?);
        }
        done!(self.settle(stream)?);
        for message in commit.batch.messages.iter().skip(commit.collected).take(STEP_MESSAGES) {
            self.cache.cost += message.headers.len() as u64;
            let acknowledgements = self.authorise_acknowledgements(message, &Directives::parse(&message.headers))?;
            self.add_results(&mut commit.results, acknowledgements)?;
            if commit.results.named > ATOMIC_BATCH_MESSAGES_MAX {
                return Err(ApiError::too_many_batch_acks().into());
            }
            commit.collected += 1;
        }
        if commit.collected < commit.batch.messages.len() {
            return Ok(Progress::More);
        }
        self.read_jobs(&mut commit.results).map(Progress::Done)
    }

    /// Checks the next message of a complete batch, and adds it to the prepared ones.
    fn prepare_staged(
        &mut self,
        stream: StreamId,
        commit: &mut Commit,
        message: &Operation,
    ) -> Result<Progress, StepError> {
        self.cache.cost += message.headers.len() as u64;
        let directives = Directives::parse(&message.headers);
        self.check_form(stream, &directives, message)?;
        let publish = self.authorise_staged(stream, message, &directives)?;

        let id = self.id_of(&publish)?;
        let id_hash = directives.raw(Header::MessageId).map(|id| self.catalog.hash(id));
        if let Some((id, hash)) = id.zip(id_hash) {
            if commit.ids.contains(&hash) || self.duplicate_of(stream, id, &*message.permissions)?.is_some() {
                return Err(ApiError::from(ErrorKind::DuplicateInBatch).into());
            }
            // The id needs memory that is charged later, so check only that the publisher has any left.
            self.check_publisher_memory(commit.batch.publisher, 0)?;
        }
        if commit.batch.first_condition.is_some() {
            self.cache.visit(commit.subjects.len());
        }
        commit.check_independent(&directives, publish.subject())?;
        let written = commit.subjects.get(publish.subject());
        let counter = written.and_then(|written| written.counter.as_deref());
        let prepared = done!(self.prepare(&publish, id, counter)?);
        commit.check_rollup(&prepared)?;
        let ahead = BatchPrefix {
            messages: commit.prepared.len() as u64,
            bytes: commit.prepared_bytes,
            of_subject: written.map_or(0, |written| written.messages),
        };
        self.check_capacity_of(&prepared, &commit.results, ahead, &*message.permissions)?;
        commit.add(prepared, id_hash);
        Ok(Progress::Done(()))
    }
}

/// Returns the reason that nats-server gives in the advisory for an abandoned batch. Returns `None` for a malformed
/// commit, which has no advisory.
fn abandon_reason(error: &ApiError) -> Option<&'static str> {
    match ErrorKind::of(error.code, error.err_code)? {
        ErrorKind::InvalidBatchCommit => None,
        ErrorKind::BatchTooLarge => Some("large"),
        ErrorKind::ApiLevel => Some("unsupported"),
        _ => Some("incomplete"),
    }
}
