//! Publishes to streams, with the conditions in their headers.

use std::io::Cursor;
use std::sync::Arc;

use bytes::Bytes;
use glocal_core::headers::Headers;
use glocal_core::home::{ACKS_HEADER, BATCH_COMMIT_HEADER, BATCH_ID_HEADER, BATCH_SEQUENCE_HEADER, STREAMS_PREFIX};
use glocal_core::jetstream::{ApiError, ErrorKind};
use glocal_core::name::{RawFilter, RawName};
use serde::Serialize;

use super::counter::{Counter, INCREMENT};
use super::dead::DEAD_SUBJECT;
use super::duplicates::Scoped;
use super::expiry::{TTL, Ttl};
use super::headers::{raw_value, with_sender};
use super::path::{check_expected_site, without_reserved};
use super::results::{Results, stored_headers};
use super::room::{Ahead, Allowance};
use super::{Answer, Keeper, Operation, Progress, Rights, StepError, StreamId, done};
use crate::config::{Discard, literal};
use crate::rows::{Entry, Stored};

/// Header of a heartbeat that makes NATS clients publish to its value. In a stored message, it would borrow the rights of each reader.
pub(super) const STALLED: &str = "Nats-Consumer-Stalled";
/// Beginnings of the headers that ask the home or a reader for something.
const REQUESTS: [&str; 7] =
    ["Nats-Expected-", "Nats-Schedule-", "Nats-Batch-", INCREMENT, "Nats-Required-Api-Level", ACKS_HEADER, STALLED];
/// Supported headers among these. A message with another one is refused, because an ignored condition would be a lost update.
const SUPPORTED: [&str; 13] = [
    ACKS_HEADER,
    BATCH_ID_HEADER,
    BATCH_SEQUENCE_HEADER,
    BATCH_COMMIT_HEADER,
    INCREMENT,
    "Nats-Expected-Stream",
    "Nats-Expected-Last-Sequence",
    "Nats-Expected-Last-Msg-Id",
    "Nats-Expected-Last-Subject-Sequence",
    "Nats-Expected-Last-Subject-Sequence-Subject",
    "Nats-Schedule-Target",
    "Nats-Schedule-Next",
    "Nats-Schedule-TTL",
];

/// Result of a publish that was not refused.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Receipt {
    pub(super) seq: u64,
    pub(super) is_duplicate: bool,
    /// New value of a counter, if the publisher may read it.
    pub(super) total: Option<i128>,
}

/// Message that has passed all checks but those for room.
#[derive(Debug)]
pub(super) struct Admitted {
    pub(super) message: Stored,
    pub(super) counter: Option<Box<Counter>>,
    pub(super) rollup: Option<Rollup>,
    id: Option<Scoped>,
    ttl: Option<Ttl>,
    /// First time of its schedule, or 0.
    due_ns: u64,
    /// Sequence of the schedule that it cancels.
    cancelled: Option<u64>,
}

/// Id of a batch, and its number of messages.
#[derive(Clone, Copy, Debug)]
pub(super) struct BatchEnd<'s> {
    pub(super) id: &'s str,
    pub(super) count: u64,
}

#[derive(Serialize)]
struct Confirmation<'s> {
    stream: &'s str,
    #[serde(skip_serializing_if = "Option::is_none")]
    domain: Option<&'s str>,
    seq: u64,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    duplicate: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    val: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    batch: Option<&'s str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    count: Option<u64>,
}

impl Confirmation<'_> {
    /// Returns the JSON. A vector with spare room would take a second allocation to become [`Bytes`].
    fn encode(&self) -> Bytes {
        let mut buffer = Cursor::new([0; 128]);
        let written = serde_json::to_writer(&mut buffer, self).ok().and(usize::try_from(buffer.position()).ok());
        match written.and_then(|length| buffer.get_ref().get(..length)) {
            Some(json) => Bytes::copy_from_slice(json),
            None => serde_json::to_vec(self).unwrap_or_default().into(),
        }
    }
}

/// Earlier messages that a publish replaces, from the header `Nats-Rollup`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Rollup {
    Subject,
    All,
}

impl Keeper {
    /// Stores a message, or refuses it. Messages that no stream stores get no answer: they may be requests for other subscribers.
    pub(super) fn publish(&mut self, operation: &Operation) -> Result<Progress, StepError> {
        // Only the store itself writes to the streams of advisories.
        let is_publish = !operation.subject.starts_with(STREAMS_PREFIX);
        let Some(stream) = self.stream_for(&operation.subject).filter(|_| is_publish) else {
            if operation.is_of_device() {
                self.answer(operation, Bytes::new());
            }
            self.answer_without_bucket(operation);
            return Ok(Progress::Done(()));
        };
        let progress = if operation.is_republished() {
            self.store_republished(stream, operation)?
        } else if let Some(id) = raw_value(&operation.headers, BATCH_ID_HEADER) {
            return self.publish_atomically(stream, id, operation);
        } else if operation.is_in_fast_batch() {
            self.publish_fast(stream, operation)?
        } else {
            self.publish_single(stream, operation)?
        };
        if progress == Progress::More {
            let job = self.job();
            job.publishes_to.get_or_insert(stream);
            // A condition that rests on a search holds only while nothing else changes the stream.
            job.may_step_aside = !job.has_searched();
        }
        Ok(progress)
    }

    fn publish_single(&mut self, stream: StreamId, operation: &Operation) -> Result<Progress, StepError> {
        let receipt = done!(self.store(stream, operation)?);
        self.confirm(stream, receipt, None, operation)?;
        Ok(Progress::Done(()))
    }

    /// Stores one message, and finishes its jobs.
    pub(super) fn store(&mut self, stream: StreamId, operation: &Operation) -> Result<Progress<Receipt>, StepError> {
        let headers = Headers::decode(&operation.headers);
        self.check_headers(stream, &headers, operation)?;
        let renamed = self.renamed(stream, operation)?;
        let operation = renamed.as_ref().unwrap_or(operation);
        done!(self.expire_before_publish(stream, operation)?);
        done!(self.settle_for_room(stream)?);
        let results = self.read_results(&headers, operation)?;

        // Duplicates come before the conditions: a repeated publish would fail those that its first attempt has made false.
        let id = self.id_of(stream, operation)?;
        if let Some(id) = id {
            if let Some(seq) = self.repeated(stream, id, &*operation.rights)? {
                // Another job may have had the same result. This one must not return for ever.
                self.finish_jobs(&results)?;
                return Ok(Progress::Done(Receipt { seq, is_duplicate: true, total: None }));
            }
            self.check_memory(0)?;
        }
        self.check_results(&results)?;
        let admitted = done!(self.admit(stream, &headers, operation, id, None)?);
        self.check_room_of(stream, &admitted, &results, Ahead::default(), &*operation.rights)?;

        // The step must miss no row after its first removal.
        if admitted.cancelled.is_some() || !results.is_empty() {
            self.cache.block(stream, self.state(stream)?.last)?;
        }
        if let Some(seq) = admitted.cancelled {
            self.prepare_further(&results, stream, seq)?;
        }
        self.finish_jobs(&results)?;
        if let Some(seq) = admitted.cancelled {
            self.remove(stream, seq)?;
        }
        self.append_admitted(stream, &admitted, &*operation.rights).map(Progress::Done)
    }

    /// Completes the rows of subjects, if a full subject refuses new messages.
    pub(super) fn settle_for_room(&mut self, stream: StreamId) -> Result<Progress, StepError> {
        let config = &self.catalog.stream(stream)?.row.config;
        if config.discard == Discard::New && config.max_msgs_per_subject > 0 {
            return self.settle(stream);
        }
        Ok(Progress::Done(()))
    }

    /// Checks the conditions and requests of a publish that is no duplicate. `counter` is the value of its subject, if an earlier
    /// message of the same batch has changed it.
    pub(super) fn admit(
        &mut self,
        stream: StreamId,
        headers: &Headers,
        operation: &Operation,
        id: Option<Scoped>,
        counter: Option<&Counter>,
    ) -> Result<Progress<Admitted>, StepError> {
        let counter = done!(self.incremented(stream, headers, operation, counter)?);
        done!(self.check_sequences(stream, headers, operation)?);
        let due_ns = self.check_schedule(stream, headers, operation)?;
        let cancelled = done!(self.check_cancellation(stream, headers, operation)?);
        self.check_last_id(stream, operation)?;
        let rollup = self.check_rollup(stream, headers, operation)?;
        // A subject has at most one schedule, so a new one replaces the earlier messages.
        let rollup = if due_ns == 0 { rollup } else { Some(Rollup::Subject) };

        let mut message = Stored {
            subject: Arc::clone(&operation.subject),
            ns: self.clock.ns,
            headers: without_reserved(stored_headers(headers, &operation.headers)),
            payload: operation.payload.clone(),
        };
        if let Some(counter) = &counter {
            counter.write_to(&mut message)?;
        }
        let config = &self.catalog.stream(stream)?.row.config;
        if config.stores_sender() {
            message.headers = with_sender(&message.headers, &*operation.rights)?;
        }
        let ttl = Ttl::read(headers, TTL, config)?.map(|ttl| ttl.fit(config, &mut message));
        Ok(Progress::Done(Admitted { message, counter, rollup, id, ttl, due_ns, cancelled }))
    }

    pub(super) fn check_room_of(
        &mut self,
        stream: StreamId,
        admitted: &Admitted,
        results: &Results,
        ahead: Ahead,
        rights: &dyn Rights,
    ) -> Result<(), StepError> {
        let room = self.room_of_jobs(results, stream, &admitted.message, ahead)?;
        match self.check_room(stream, &admitted.message, Allowance { is_rollup: admitted.rollup.is_some(), ..room }) {
            Err(StepError::Refused(error)) if error.is(ErrorKind::ResourceLimits) => {
                Err(self.quota_refusal(rights, stream).into())
            }
            result => result,
        }
    }

    pub(super) fn append_admitted(
        &mut self,
        stream: StreamId,
        admitted: &Admitted,
        rights: &dyn Rights,
    ) -> Result<Receipt, StepError> {
        let Admitted { message, rollup, due_ns, .. } = admitted;
        let marks = Entry { is_rollup: *rollup == Some(Rollup::Subject), due_ns: *due_ns, ..Entry::default() };
        let seq = self.append_expiring(stream, message, marks, admitted.ttl)?;
        // The replaced messages are deleted by the steps of `settle`. The state only notes that work.
        match rollup {
            Some(Rollup::Subject) => {
                let state = self.state_mut(stream)?;
                state.unrecorded = state.unrecorded.max(state.first);
            }
            Some(Rollup::All) => self.state_mut(stream)?.rollup = seq,
            None => {}
        }
        if let Some(id) = admitted.id {
            self.remember_id(stream, id, seq, message.ns);
        }
        self.catalog.tenant.published += 1;
        let total = admitted.counter.as_ref().and_then(|counter| counter.total_for(rights, &message.subject));
        Ok(Receipt { seq, is_duplicate: false, total })
    }

    /// Returns the stream that stores a subject.
    pub(super) fn stream_for(&mut self, subject: &str) -> Option<StreamId> {
        let lookup = self.catalog.look_up(RawName::parse(subject.as_bytes()).ok()?);
        self.cache.visit(lookup.compared);
        lookup.stream
    }

    pub(super) fn confirm(
        &mut self,
        stream: StreamId,
        receipt: Receipt,
        batch: Option<BatchEnd<'_>>,
        operation: &Operation,
    ) -> Result<(), StepError> {
        let config = &self.catalog.stream(stream)?.row.config;
        if (!config.no_ack || operation.is_of_device())
            && let Some(to) = operation.reply.clone()
        {
            let confirmation = Confirmation {
                stream: &config.name,
                domain: self.site(),
                seq: receipt.seq,
                duplicate: receipt.is_duplicate,
                val: receipt.total.map(|total| total.to_string()),
                batch: batch.map(|end| end.id),
                count: batch.map(|end| end.count),
            };
            self.output.answers.push(Answer::plain(to, confirmation.encode()));
        }
        Ok(())
    }

    pub(super) fn check_headers(
        &self,
        stream: StreamId,
        headers: &Headers,
        operation: &Operation,
    ) -> Result<(), ApiError> {
        let config = &self.catalog.stream(stream)?.row.config;
        literal(&operation.subject).ok_or_else(ApiError::wildcard_subject)?;
        check_expected_site(&operation.headers, self.sites.own_name())?;
        operation.check_retained()?;
        if config.sealed {
            return Err(ApiError::sealed());
        }
        if headers
            .iter()
            .any(|(name, value)| name == "Nats-Expected-Stream" && !value.is_empty() && value != config.name)
        {
            return Err(ApiError::other_stream());
        }
        check_requests(headers, |name| REQUESTS.iter().any(|start| name.starts_with(start)))?;
        // The publisher expects a batch, and would get a single message.
        let ends_or_continues = value(headers, BATCH_SEQUENCE_HEADER).or_else(|| value(headers, BATCH_COMMIT_HEADER));
        if ends_or_continues.is_some() && value(headers, BATCH_ID_HEADER).is_none() {
            return Err(ErrorKind::InvalidBatchId.into());
        }
        Ttl::read(headers, TTL, config)?;

        // A redrive would publish a forged dead letter with the rights of another agent.
        match headers.value(DEAD_SUBJECT).and_then(literal) {
            Some(subject) if !operation.rights.may_write(subject) => Err(ApiError::not_permitted()),
            _ => Ok(()),
        }
    }

    /// Returns the value of `Nats-Rollup`, if the publish has one and may have it.
    fn check_rollup(
        &self,
        stream: StreamId,
        headers: &Headers,
        operation: &Operation,
    ) -> Result<Option<Rollup>, ApiError> {
        let config = &self.catalog.stream(stream)?.row.config;
        let is_allowed = config.allow_rollup_hdrs;
        match value(headers, "Nats-Rollup") {
            None => Ok(None),
            Some("sub") if is_allowed => Ok(Some(Rollup::Subject)),
            Some("all") if is_allowed => {
                // The right to write some subjects is no right to delete the other subjects.
                let purge = format!("$JS.API.STREAM.PURGE.{}", config.name);
                let rights = &*operation.rights;
                let may_purge =
                    rights.is_own() && RawName::parse(purge.as_bytes()).is_ok_and(|name| rights.may_write(name));
                if may_purge { Ok(Some(Rollup::All)) } else { Err(ApiError::not_permitted()) }
            }
            Some(_) => Err(ApiError::no_rollup()),
        }
    }

    /// Checks the publisher's expectations about the last sequences of a subject and of the stream.
    fn check_sequences(
        &mut self,
        stream: StreamId,
        headers: &Headers,
        operation: &Operation,
    ) -> Result<Progress, StepError> {
        let rights = &*operation.rights;
        let number =
            |name| value(headers, name).map(str::parse::<u64>).transpose().map_err(|_| ApiError::bad_request());
        let other = value(headers, "Nats-Expected-Last-Subject-Sequence-Subject");
        if let Some(expected) = number("Nats-Expected-Last-Subject-Sequence")? {
            let subject = other.unwrap_or(&operation.subject);
            // Even a condition that holds tells something about its subject.
            if *subject != *operation.subject {
                self.check_filter(stream, &parse_filter(subject)?, rights)?;
            }
            let last = done!(self.last_of(stream, subject, true)?).unwrap_or(0);
            if last != expected {
                return Err(self.wrong_sequence(stream, subject, last, rights)?.into());
            }
        } else if other.is_some() {
            return Err(ApiError::bad_request().into());
        }
        let last = self.state(stream)?.last;
        if number("Nats-Expected-Last-Sequence")?.is_some_and(|expected| expected != last) {
            return Err(self.wrong_sequence(stream, ">", last, rights)?.into());
        }
        Ok(Progress::Done(()))
    }

    /// Returns the error of a wrong expectation about a filter. It has the sequence only for a sender that may read these messages.
    fn wrong_sequence(
        &mut self,
        stream: StreamId,
        filter: &str,
        last: u64,
        rights: &dyn Rights,
    ) -> Result<ApiError, ApiError> {
        let is_reader = self.reads_all(stream, &parse_filter(filter)?, rights)?;
        Ok(if is_reader { ApiError::wrong_last_sequence(last) } else { ApiError::wrong_hidden_sequence() })
    }
}

/// Refuses a header that asks for something, and is not supported.
pub(super) fn check_requests(headers: &Headers, is_request: impl Fn(&str) -> bool) -> Result<(), ApiError> {
    let unsupported =
        headers.iter().find(|(name, value)| !value.is_empty() && is_request(name) && !SUPPORTED.contains(name));
    unsupported.map_or(Ok(()), |(name, _)| Err(ApiError::unsupported_header(name)))
}

fn parse_filter(text: &str) -> Result<RawFilter, ApiError> {
    RawFilter::parse(text.as_bytes()).map_err(|_| ApiError::bad_request())
}

/// Returns the value of a header. An empty value asks for nothing.
pub(super) fn value<'h>(headers: &'h Headers, name: &str) -> Option<&'h str> {
    headers.value(name).filter(|value| !value.is_empty())
}
