//! Handles a publish to a stream: checks the conditions in its headers, and stores or refuses the message.

use bytes::Bytes;
use glocal_core::home::STREAMS_PREFIX;
use glocal_core::jetstream::{ApiError, ErrorKind};
use glocal_core::mqtt::RETAINED_STREAM;
use glocal_core::name::{RawFilter, RawName};

use super::confirmation::Confirmation;
use super::counter::Counter;
use super::directives::{Directives, Header};
use super::duplicates::ScopedId;
use super::results::AcknowledgedJobs;
use super::room::{Allowance, BatchPrefix, Shape};
use crate::config::{Discard, StreamConfig, parse_literal_subject};
use crate::keeper::bounds::expiry::Ttl;
use crate::keeper::bounds::ledger::AccountId;
use crate::keeper::copies::path::check_expected_site;
use crate::keeper::gate::{Admission, Publish};
use crate::keeper::{Answer, Keeper, Operation, Permissions, Progress, StepError, StreamId, done};
use crate::key::Kind;
use crate::rows::Entry;

/// Result of a publish that was not refused.
#[derive(Clone, Debug, Default)]
pub(in crate::keeper) struct Receipt {
    pub(in crate::keeper) seq: u64,
    pub(in crate::keeper) is_duplicate: bool,
    /// New value of a counter, if the publisher may read it.
    pub(in crate::keeper) total: Option<String>,
}

/// Message that has passed all checks except the capacity checks.
#[derive(Debug)]
pub(in crate::keeper) struct Prepared {
    pub(in crate::keeper) admission: Admission,
    pub(in crate::keeper) counter: Option<Box<Counter>>,
    /// Size of the publish itself, if its sender may not read the counter. Limits then apply to this size, so that a
    /// refusal does not reveal the size of the sum.
    publisher_shape: Option<Shape>,
    pub(in crate::keeper) rollup: Option<Rollup>,
    id: Option<ScopedId>,
    ttl: Option<Ttl>,
    /// First due time of the message's schedule, or 0 if it has none.
    due_ns: u64,
    /// Sequence of the schedule that the message cancels.
    cancelled: Option<u64>,
}

impl Prepared {
    /// Returns true if the message causes no later maintenance, such as an expiry or a roll-up.
    const fn is_plain(&self) -> bool {
        let is_timed = self.id.is_some() || self.ttl.is_some() || self.due_ns != 0;
        !is_timed && self.rollup.is_none() && self.cancelled.is_none()
    }
}

/// Id of a batch, and its number of messages.
#[derive(Clone, Copy, Debug)]
pub(in crate::keeper) struct BatchEnd<'s> {
    pub(in crate::keeper) id: &'s str,
    pub(in crate::keeper) count: u64,
}

/// Earlier messages that a publish replaces, from the header `Nats-Rollup`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::keeper) enum Rollup {
    Subject,
    All,
}

impl Keeper {
    /// Stores a message, or refuses it.
    ///
    /// A message that matches no stream may be a request for other subscribers. It therefore gets a response only if it
    /// comes from an MQTT session, or is for a missing bucket of a tenant with sites.
    pub(in crate::keeper) fn publish(&mut self, operation: &Operation) -> Result<Progress, StepError> {
        // Only the store itself writes to the streams of advisories.
        let is_publish = !operation.subject.starts_with(STREAMS_PREFIX);
        let stream = match self.stream_for(&operation.subject) {
            Some(stream) if is_publish => stream,
            _ => {
                self.copies().check_not_moved(&operation.subject)?;
                if operation.is_from_mqtt_session() {
                    self.answer(operation, Bytes::new());
                }
                self.refuse_missing_bucket(operation);
                return Ok(Progress::Done(()));
            }
        };
        let directives = Directives::parse(&operation.headers);
        let progress = if operation.is_republished(&directives) {
            self.store_republished(stream, &directives, operation)?
        } else if let Some(id) = directives.raw(Header::BatchId) {
            return self.publish_atomically(stream, id, &directives, operation);
        } else if operation.is_in_fast_batch() {
            self.publish_fast(stream, operation)?
        } else {
            self.publish_single(stream, &directives, operation)?
        };
        if progress == Progress::More {
            let job = self.job();
            job.publishes_to.get_or_insert(stream);
            // A condition that depends on a search holds only while nothing else changes the stream.
            job.may_step_aside = !job.has_searched();
        }
        Ok(progress)
    }

    fn publish_single(
        &mut self,
        stream: StreamId,
        directives: &Directives<'_>,
        operation: &Operation,
    ) -> Result<Progress, StepError> {
        let receipt = done!(self.store(stream, directives, operation)?);
        self.confirm(stream, &receipt, None, operation)?;
        Ok(Progress::Done(()))
    }

    /// Stores one message, and finishes the deliveries (*jobs*) that its header `Glocal-Acks` names.
    pub(in crate::keeper) fn store(
        &mut self,
        stream: StreamId,
        directives: &Directives<'_>,
        operation: &Operation,
    ) -> Result<Progress<Receipt>, StepError> {
        self.check_form(stream, directives, operation)?;
        let publish = self.authorise_publish(stream, operation, directives)?;
        let acknowledgements = self.authorise_acknowledgements(operation, directives)?;
        done!(self.expire_before_publish(stream, directives)?);
        done!(self.settle_for_capacity(stream)?);
        let results = self.read_results(acknowledgements)?;

        // Check for a duplicate before the conditions. A retransmission would fail the conditions that its first
        // attempt has made false.
        let id = self.id_of(&publish)?;
        if let Some(id) = id {
            if let Some(seq) = self.duplicate_of(stream, id, &*operation.permissions)? {
                // Another job may have published the same result. This job is finished, too, or it would be redelivered
                // for ever.
                self.finish_jobs(&results)?;
                return Ok(Progress::Done(Receipt { seq, is_duplicate: true, total: None }));
            }
            // The id's memory is charged later, so check only that the publisher has any left.
            self.check_publisher_memory(AccountId::of_sender(&*operation.permissions), 0)?;
        }
        self.check_results(&results)?;
        let prepared = done!(self.prepare(&publish, id, None)?);
        self.check_capacity_of(&prepared, &results, BatchPrefix::default(), &*operation.permissions)
            .inspect_err(|_| self.remember_refused_publish(stream, prepared.admission.message()))?;

        // Read all rows first, because the step must not have a cache miss after its first removal.
        if prepared.cancelled.is_some() || !results.is_empty() {
            self.cache.block(stream, self.state(stream)?.last)?;
        }
        if let Some(seq) = prepared.cancelled {
            self.prepare_extra_removal(&results, stream, seq)?;
        }
        self.finish_jobs(&results)?;
        if let Some(seq) = prepared.cancelled {
            self.remove(stream, seq)?;
        }
        let is_plain = prepared.is_plain() && results.is_empty() && self.agenda.is_settled(stream);
        let receipt = self.append_prepared(&prepared, &*operation.permissions)?;
        if is_plain {
            self.skip_needless_maintenance(stream)?;
        }
        Ok(Progress::Done(receipt))
    }

    /// Settles a stream if its capacity check needs the exact row of a subject. This applies to a stream with a limit
    /// per subject that either has `discard: new` or holds the retained messages.
    pub(in crate::keeper) fn settle_for_capacity(&mut self, stream: StreamId) -> Result<Progress, StepError> {
        let config = &self.catalog.stream(stream)?.row.config;
        if config.max_msgs_per_subject > 0 && (config.discard == Discard::New || config.name == RETAINED_STREAM) {
            return self.settle(stream);
        }
        Ok(Progress::Done(()))
    }

    /// Checks the conditions and directives of a publish that is not a duplicate. `counter` is the counter of its
    /// subject, if an earlier message of the same batch has changed it.
    pub(in crate::keeper) fn prepare(
        &mut self,
        publish: &Publish<'_>,
        id: Option<ScopedId>,
        counter: Option<&Counter>,
    ) -> Result<Progress<Prepared>, StepError> {
        let counter = done!(self.incremented(publish, counter)?);
        done!(self.check_sequences(publish)?);
        let due_ns = self.check_schedule(publish)?;
        let cancelled = done!(self.check_cancellation(publish)?);
        self.check_last_id(publish)?;
        let config = &self.catalog.stream(publish.stream())?.row.config;
        let rollup = read_rollup(publish.directives(), config)?;
        // A subject has at most one schedule, so a new one replaces the earlier messages.
        let rollup = if due_ns == 0 { rollup } else { Some(Rollup::Subject) };

        let mut message = publish.message(self.clock.ns);
        let is_sum_hidden = counter.is_some() && !publish.sender_may_read();
        let blind_shape = if is_sum_hidden { Some(Shape::of(&message)) } else { None };
        if let Some(counter) = &counter {
            counter.write_to(&mut message);
        }
        let ttl = Ttl::read(publish.directives(), Header::Ttl, config)?;
        let ttl = ttl.map(|ttl| ttl.raise_to_marker_ttl(config, &mut message.headers));
        let admission = self.admit_publish(publish, message)?;
        Ok(Progress::Done(Prepared {
            admission,
            counter,
            publisher_shape: blind_shape,
            rollup,
            id,
            ttl,
            due_ns,
            cancelled,
        }))
    }

    /// Checks that a prepared message fits into its stream and the quota. `ahead` describes the earlier messages of its
    /// batch.
    pub(in crate::keeper) fn check_capacity_of(
        &mut self,
        prepared: &Prepared,
        results: &AcknowledgedJobs,
        ahead: BatchPrefix,
        permissions: &dyn Permissions,
    ) -> Result<(), StepError> {
        let stream = prepared.admission.stream();
        let message = prepared.admission.message();
        self.check_writer(stream, message)?;
        let freed = self.capacity_of_jobs(results, stream, message, ahead)?;
        let shape = prepared.publisher_shape.clone().unwrap_or_else(|| Shape::of(message));
        let reserve_credit_bytes =
            self.check_reserve(stream, prepared.admission.writer(), ahead.bytes + shape.bytes)?;
        let credit_bytes = reserve_credit_bytes.saturating_add(freed.credit_bytes);
        let allowance = Allowance { credit_bytes, is_rollup: prepared.rollup.is_some(), ..freed };
        match self.check_shape(stream, &shape, allowance) {
            Err(StepError::Refused(error)) if error.is(ErrorKind::ResourceLimits) => {
                Err(self.quota_refusal(permissions, stream).into())
            }
            result => result,
        }
    }

    /// Stores a message that has passed all checks, and records its schedule, roll-up and id.
    pub(in crate::keeper) fn append_prepared(
        &mut self,
        prepared: &Prepared,
        permissions: &dyn Permissions,
    ) -> Result<Receipt, StepError> {
        let Prepared { admission, rollup, due_ns, .. } = prepared;
        let stream = admission.stream();
        let template = Entry { is_rollup: *rollup == Some(Rollup::Subject), due_ns: *due_ns, ..Entry::default() };
        let seq = self.append_expiring(admission, template, prepared.ttl)?;
        if *due_ns != 0 {
            self.sign_schedule(stream.key(Kind::Schedule, *due_ns, seq), permissions);
        }
        // The replaced messages are deleted by the steps of `settle`. The state only notes that work.
        match rollup {
            Some(Rollup::Subject) => {
                let state = self.state_mut(stream)?;
                state.unrecorded = state.unrecorded.max(state.first);
            }
            Some(Rollup::All) => {
                self.state_mut(stream)?.rollup = seq;
                let name = self.catalog.stream(stream)?.row.config.name.clone();
                self.note_removal(&name, crate::keeper::RemovalKind::Rollup, permissions);
            }
            None => {}
        }
        if let Some(id) = prepared.id {
            self.remember_id(stream, id, seq, admission.message().ns, AccountId::of_sender(permissions));
        }
        if self.has_writers(stream, &admission.message().subject) {
            self.ledger.record_name(permissions.author().name());
        }
        self.catalog.tenant.published += 1;
        let total = match &prepared.counter {
            Some(counter) if prepared.publisher_shape.is_none() => Some(counter.total()),
            _ => None,
        };
        Ok(Receipt { seq, is_duplicate: false, total })
    }

    /// Returns the stream that stores a subject.
    pub(in crate::keeper) fn stream_for(&mut self, subject: &str) -> Option<StreamId> {
        let lookup = self.catalog.look_up(RawName::parse_text(subject).ok()?);
        self.cache.visit(lookup.compared);
        lookup.stream
    }

    /// Sends the `PubAck`. An MQTT session gets it even with `no_ack`, because it must acknowledge its client's
    /// publish.
    pub(in crate::keeper) fn confirm(
        &mut self,
        stream: StreamId,
        receipt: &Receipt,
        batch: Option<BatchEnd<'_>>,
        operation: &Operation,
    ) -> Result<(), StepError> {
        let config = &self.catalog.stream(stream)?.row.config;
        if (!config.no_ack || operation.is_from_mqtt_session())
            && let Some(to) = operation.reply.clone()
        {
            let confirmation = Confirmation {
                stream: &config.name,
                domain: self.site(),
                seq: receipt.seq,
                duplicate: receipt.is_duplicate,
                val: receipt.total.as_deref(),
                batch: batch.map(|end| end.id),
                count: batch.map(|end| end.count),
            };
            self.output.answers.push(Answer::plain(to, confirmation.encode()));
        }
        Ok(())
    }

    /// Refuses a publish whose subject or headers are malformed, or do not fit its stream.
    pub(in crate::keeper) fn check_form(
        &self,
        stream: StreamId,
        directives: &Directives<'_>,
        operation: &Operation,
    ) -> Result<(), ApiError> {
        let config = &self.catalog.stream(stream)?.row.config;
        parse_literal_subject(&operation.subject).ok_or_else(ApiError::wildcard_subject)?;
        check_expected_site(&operation.headers, self.sites.own_name())?;
        if config.sealed {
            return Err(ApiError::sealed());
        }
        if directives.texts(Header::ExpectedStream).any(|name| name != config.name) {
            return Err(ApiError::other_stream());
        }
        // The empty prefix selects all headers.
        directives.check_supported("")?;
        // Batch headers without a batch id are refused: the publisher expects atomicity, and would not get it.
        let ends_or_continues = directives.text(Header::BatchSequence).or_else(|| directives.text(Header::BatchCommit));
        if ends_or_continues.is_some() && directives.text(Header::BatchId).is_none() {
            return Err(ErrorKind::InvalidBatchId.into());
        }
        Ttl::read(directives, Header::Ttl, config).map(drop)
    }

    /// Checks the publisher's expectations about the last sequences of a subject and of the stream.
    fn check_sequences(&mut self, publish: &Publish<'_>) -> Result<Progress, StepError> {
        let stream = publish.stream();
        let permissions = publish.permissions();
        let directives = publish.directives();
        let number =
            |header| directives.text(header).map(str::parse::<u64>).transpose().map_err(|_| ApiError::bad_request());
        let other = directives.text(Header::ExpectedSubject);
        if let Some(expected) = number(Header::ExpectedSubjectSequence)? {
            let subject = other.unwrap_or(publish.subject());
            // Publishers repeat such conditions often, so the rows of subjects are worth building.
            let is_frequent = true;
            let last = done!(self.last_of(stream, subject, is_frequent)?).unwrap_or(0);
            if last != expected {
                return Err(self.wrong_sequence(stream, subject, last, permissions)?.into());
            }
        } else if other.is_some() {
            return Err(ApiError::bad_request().into());
        }
        let last = self.state(stream)?.last;
        if number(Header::ExpectedSequence)?.is_some_and(|expected| expected != last) {
            return Err(self.wrong_sequence(stream, ">", last, permissions)?.into());
        }
        Ok(Progress::Done(()))
    }

    /// Returns the error for a wrong expected sequence. The error includes the actual sequence only if the sender may
    /// read the messages that `filter` matches.
    fn wrong_sequence(
        &mut self,
        stream: StreamId,
        filter: &str,
        last: u64,
        permissions: &dyn Permissions,
    ) -> Result<ApiError, ApiError> {
        let is_reader = self.reads_all(stream, &parse_filter(filter)?, permissions)?;
        Ok(if is_reader { ApiError::wrong_last_sequence(last) } else { ApiError::wrong_hidden_sequence() })
    }
}

fn read_rollup(directives: &Directives<'_>, config: &StreamConfig) -> Result<Option<Rollup>, ApiError> {
    match directives.text(Header::Rollup) {
        None => Ok(None),
        Some("sub") if config.allow_rollup_hdrs => Ok(Some(Rollup::Subject)),
        Some("all") if config.allow_rollup_hdrs => Ok(Some(Rollup::All)),
        Some(_) => Err(ApiError::no_rollup()),
    }
}

fn parse_filter(text: &str) -> Result<RawFilter, ApiError> {
    RawFilter::parse(text.as_bytes()).map_err(|_| ApiError::bad_request())
}
