//! Publishes to streams, with the conditions in their headers.

use std::io::Cursor;
use std::sync::Arc;

use bytes::Bytes;
use glocal_core::headers::Headers;
use glocal_core::home::ACKS_HEADER;
use glocal_core::jetstream::{ApiError, ErrorKind};
use glocal_core::name::{RawFilter, RawName};
use serde::Serialize;

use super::dead::DEAD_SUBJECT;
use super::expiry::{TTL, Ttl};
use super::path::{check_expected_site, without_reserved};
use super::room::Allowance;
use super::{Answer, Keeper, Operation, Progress, Rights, StepError, StreamId, done};
use crate::config::{Discard, literal};
use crate::rows::{Entry, Stored};

/// Header of a heartbeat that makes NATS clients publish to its value. In a stored message, it would borrow the rights of each reader.
pub(super) const STALLED: &str = "Nats-Consumer-Stalled";
/// Beginnings of the headers that ask the home or a reader for something.
const REQUESTS: [&str; 7] =
    ["Nats-Expected-", "Nats-Schedule-", "Nats-Batch-", "Nats-Incr", "Nats-Required-Api-Level", ACKS_HEADER, STALLED];
/// Supported headers among these. A message with another one is refused, because an ignored condition would be a lost update.
const SUPPORTED: [&str; 9] = [
    ACKS_HEADER,
    "Nats-Expected-Stream",
    "Nats-Expected-Last-Sequence",
    "Nats-Expected-Last-Msg-Id",
    "Nats-Expected-Last-Subject-Sequence",
    "Nats-Expected-Last-Subject-Sequence-Subject",
    "Nats-Schedule-Target",
    "Nats-Schedule-Next",
    "Nats-Schedule-TTL",
];

#[derive(Serialize)]
struct Confirmation<'s> {
    stream: &'s str,
    #[serde(skip_serializing_if = "Option::is_none")]
    domain: Option<&'s str>,
    seq: u64,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    duplicate: bool,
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
enum Rollup {
    Subject,
    All,
}

impl Keeper {
    /// Stores a message, or refuses it. Messages that no stream stores get no answer: they may be requests for other subscribers.
    pub(super) fn publish(&mut self, operation: &Operation) -> Result<Progress, StepError> {
        let Some(stream) = self.stream_for(&operation.subject) else {
            if operation.is_of_device() {
                self.answer(operation, Bytes::new());
            }
            self.answer_without_bucket(operation);
            return Ok(Progress::Done(()));
        };
        let progress = self.store(stream, operation)?;
        if progress == Progress::More {
            let job = self.job();
            job.publishes_to.get_or_insert(stream);
            // A condition that rests on a search holds only while nothing else changes the stream.
            job.may_step_aside = !job.has_searched();
        }
        Ok(progress)
    }

    fn store(&mut self, stream: StreamId, operation: &Operation) -> Result<Progress, StepError> {
        let headers = Headers::decode(&operation.headers);
        self.check_headers(stream, &headers, operation)?;
        done!(self.expire_before_publish(stream, operation)?);
        let config = &self.catalog.stream(stream)?.row.config;
        let ttl = Ttl::read(&headers, TTL, config)?;
        if config.discard == Discard::New && config.max_msgs_per_subject > 0 {
            // A full subject changes the answer, so its row must be complete.
            done!(self.settle(stream)?);
        }

        let results = self.read_results(&headers, operation)?;

        // Duplicates come before the conditions: a repeated publish would fail those that its first attempt has made false.
        let ns = self.clock.ns;
        let id = self.id_of(stream, operation)?;
        if let Some(id) = id {
            if let Some(seq) = self.repeated(stream, id, &*operation.rights)? {
                // Another job may have had the same result. This one must not return for ever.
                self.finish_jobs(&results)?;
                self.confirm(stream, seq, true, operation)?;
                return Ok(Progress::Done(()));
            }
            self.check_memory(0)?;
        }
        self.check_results(&results)?;
        done!(self.check_sequences(stream, &headers, operation)?);
        let due_ns = self.check_schedule(stream, &headers, operation)?;
        let cancelled = done!(self.check_cancellation(stream, &headers, operation)?);
        self.check_last_id(stream, operation)?;
        let rollup = self.check_rollup(stream, &headers, operation)?;

        // A subject has at most one schedule, so a new one replaces the earlier messages.
        let replaces_subject = rollup == Some(Rollup::Subject) || due_ns != 0;
        let mut message = Stored {
            subject: Arc::clone(&operation.subject),
            ns,
            headers: without_reserved(results.stored_headers(&operation.headers)),
            payload: operation.payload.clone(),
        };
        let config = &self.catalog.stream(stream)?.row.config;
        let ttl = ttl.map(|ttl| ttl.fit(config, &mut message));
        let room = self.room_of_jobs(&results, stream, &message)?;
        let allowance = Allowance { is_rollup: replaces_subject || rollup.is_some(), ..room };
        match self.check_room(stream, &message, allowance) {
            Err(StepError::Refused(error)) if error.is(ErrorKind::ResourceLimits) => {
                return Err(self.quota_refusal(&*operation.rights, stream).into());
            }
            result => result?,
        }

        // The step must miss no row after its first removal.
        if cancelled.is_some() || !results.is_empty() {
            self.cache.block(stream, self.state(stream)?.last)?;
        }
        if let Some(seq) = cancelled {
            self.prepare_further(&results, stream, seq)?;
        }
        self.finish_jobs(&results)?;
        if let Some(seq) = cancelled {
            self.remove(stream, seq)?;
        }
        let marks = Entry { is_rollup: replaces_subject, due_ns, ..Entry::default() };
        let seq = self.append_expiring(stream, &message, marks, ttl)?;
        // The replaced messages are deleted by the steps of `settle`. The state only notes that work.
        if replaces_subject {
            let state = self.state_mut(stream)?;
            state.unrecorded = state.unrecorded.max(state.first);
        } else if rollup == Some(Rollup::All) {
            self.state_mut(stream)?.rollup = seq;
        }
        if let Some(id) = id {
            self.remember_id(stream, id, seq);
        }
        self.catalog.tenant.published += 1;
        self.confirm(stream, seq, false, operation)?;
        Ok(Progress::Done(()))
    }

    /// Returns the stream that stores a subject.
    pub(super) fn stream_for(&mut self, subject: &str) -> Option<StreamId> {
        let lookup = self.catalog.look_up(RawName::parse(subject.as_bytes()).ok()?);
        self.cache.visit(lookup.compared);
        lookup.stream
    }

    fn confirm(&mut self, stream: StreamId, seq: u64, duplicate: bool, operation: &Operation) -> Result<(), StepError> {
        let config = &self.catalog.stream(stream)?.row.config;
        if (!config.no_ack || operation.is_of_device())
            && let Some(to) = operation.reply.clone()
        {
            let confirmation = Confirmation { stream: &config.name, domain: self.site(), seq, duplicate };
            self.output.answers.push(Answer::plain(to, confirmation.encode()));
        }
        Ok(())
    }

    fn check_headers(&self, stream: StreamId, headers: &Headers, operation: &Operation) -> Result<(), ApiError> {
        let config = &self.catalog.stream(stream)?.row.config;
        literal(&operation.subject).ok_or_else(ApiError::wildcard_subject)?;
        check_expected_site(&operation.headers, self.sites.own_name())?;
        operation.check_retained()?;
        if config.sealed {
            return Err(ApiError::sealed());
        }
        for (name, value) in headers.iter().filter(|(_, value)| !value.is_empty()) {
            match name {
                "Nats-Expected-Stream" if value != config.name => return Err(ApiError::other_stream()),
                _ if REQUESTS.iter().any(|start| name.starts_with(start)) && !SUPPORTED.contains(&name) => {
                    return Err(ApiError::unsupported_header(name));
                }
                _ => {}
            }
        }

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

fn parse_filter(text: &str) -> Result<RawFilter, ApiError> {
    RawFilter::parse(text.as_bytes()).map_err(|_| ApiError::bad_request())
}

/// Returns the value of a header. An empty value asks for nothing.
pub(super) fn value<'h>(headers: &'h Headers, name: &str) -> Option<&'h str> {
    headers.value(name).filter(|value| !value.is_empty())
}
