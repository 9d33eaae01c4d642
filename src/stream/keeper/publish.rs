//! Publishes to streams, with the conditions in their headers.

use std::sync::Arc;

use glocal_core::headers::Headers;
use glocal_core::name::RawName;
use serde::Serialize;

use super::dead::DEAD_SUBJECT;
use super::ids::Id;
use super::{Answer, Keeper, Operation, Stop};
use crate::config::{Discard, limit, literal};
use crate::error::ApiError;
use crate::rows::{Entry, Stored};

/// Beginnings of the headers that ask the home for something.
const REQUESTS: [&str; 6] =
    ["Nats-Expected-", "Nats-Schedule-", "Nats-Batch-", "Nats-Incr", "Nats-Required-Api-Level", "Glocal-Acks"];
/// Supported headers among these. A message with another one is refused, because an ignored condition would be a lost update.
const SUPPORTED: [&str; 7] = [
    "Nats-Expected-Stream",
    "Nats-Expected-Last-Sequence",
    "Nats-Expected-Last-Msg-Id",
    "Nats-Expected-Last-Subject-Sequence",
    "Nats-Expected-Last-Subject-Sequence-Subject",
    "Nats-Schedule-Target",
    "Nats-Schedule-Next",
];

#[derive(Serialize)]
struct Confirmation<'s> {
    stream: &'s str,
    seq: u64,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    duplicate: bool,
}

impl Keeper {
    /// Stores a message, or refuses it. Messages that no stream stores get no answer: they may be requests for other subscribers.
    pub(super) fn publish(&mut self, operation: &Operation) -> Result<(), Stop> {
        let Some(stream) = self.route(&operation.subject) else { return Ok(()) };
        let headers = Headers::decode(&operation.headers);
        self.check_headers(stream, &headers, operation)?;
        let (ns, id) = (self.clock.ns, value(&headers, "Nats-Msg-Id").map(|id| self.catalog.hash(id)));
        if let Some(hash) = id {
            let window_ns = self.catalog.stream(stream)?.row.config.duplicate_window;
            if let Some(first) = self.ids.find(stream, hash).filter(|first| ns.saturating_sub(first.ns) < window_ns) {
                return self.confirm(stream, first.seq, true, operation);
            }
            self.check_memory(0)?;
        }
        self.check_expectations(stream, &headers, &operation.subject)?;
        let due_ns = self.check_schedule(stream, &headers, operation)?;
        let (subject, payload) = (Arc::clone(&operation.subject), operation.payload.clone());
        let message = Stored { subject, ns, headers: operation.headers.clone(), payload };
        self.check_room(stream, &message, 0)?;
        let rollup = value(&headers, "Nats-Rollup");
        let is_rollup = rollup == Some("sub") || due_ns != 0;
        let seq = self.append(stream, &message, Entry { is_rollup, due_ns, ..Entry::default() })?;
        if is_rollup {
            let state = self.state_mut(stream)?;
            state.unrecorded = state.unrecorded.max(state.first);
        } else if rollup == Some("all") {
            self.state_mut(stream)?.rollup = seq;
        }
        if let Some(hash) = id {
            self.cache.touch(self.ids.add(stream, Id { seq, ns, hash }));
        }
        self.catalog.tenant.published += 1;
        self.confirm(stream, seq, false, operation)
    }

    /// Returns the stream that stores a subject.
    pub(super) fn route(&mut self, subject: &str) -> Option<u32> {
        let (stream, compared) = self.catalog.route(RawName::parse(subject.as_bytes()).ok()?);
        self.cache.visit(compared);
        stream
    }

    fn confirm(&mut self, stream: u32, seq: u64, duplicate: bool, operation: &Operation) -> Result<(), Stop> {
        let config = &self.catalog.stream(stream)?.row.config;
        if let Some(to) = operation.reply.clone().filter(|_| !config.no_ack) {
            let answer = serde_json::to_vec(&Confirmation { stream: &config.name, seq, duplicate });
            self.output.answers.push(Answer::plain(to, answer.unwrap_or_default()));
        }
        Ok(())
    }

    fn check_headers(&self, stream: u32, headers: &Headers, operation: &Operation) -> Result<(), ApiError> {
        let config = &self.catalog.stream(stream)?.row.config;
        literal(&operation.subject).ok_or_else(ApiError::wildcard_subject)?;
        for (name, value) in headers.iter().filter(|(_, value)| !value.is_empty()) {
            return Err(match name {
                "Nats-TTL" | "Nats-Schedule-TTL" => ApiError::no_ttl(),
                "Nats-Expected-Stream" if value != config.name => ApiError::other_stream(),
                "Nats-Rollup" if !config.allow_rollup_hdrs || !["sub", "all"].contains(&value) => ApiError::no_rollup(),
                // A grant to write some subjects is no right to delete the other subjects.
                "Nats-Rollup" if value == "all" && !operation.rights.is_own() => ApiError::not_permitted(),
                _ if REQUESTS.iter().any(|start| name.starts_with(start)) && !SUPPORTED.contains(&name) => {
                    ApiError::unsupported_header(name)
                }
                _ => continue,
            });
        }
        // A redrive would publish a forged dead letter with the rights of another agent.
        match headers.value(DEAD_SUBJECT).and_then(literal) {
            Some(subject) if !operation.rights.may_write(subject) => Err(ApiError::not_permitted()),
            _ => Ok(()),
        }
    }

    /// Checks the publisher's expectations about earlier messages.
    fn check_expectations(&mut self, stream: u32, headers: &Headers, subject: &str) -> Result<(), Stop> {
        let number =
            |name| value(headers, name).map(str::parse::<u64>).transpose().map_err(|_| ApiError::bad_request());
        let last = self.state(stream)?.last;
        if number("Nats-Expected-Last-Sequence")?.is_some_and(|expected| expected != last) {
            return Err(ApiError::wrong_last_sequence(last).into());
        }
        if let Some(expected) = value(headers, "Nats-Expected-Last-Msg-Id")
            && self.ids.find(stream, self.catalog.hash(expected)).is_none_or(|id| id.seq != last)
        {
            let message = self.entry(stream, last)?.is_some().then(|| self.message(stream, last, 1)).transpose()?;
            if message.is_none_or(|message| Headers::decode(&message.headers).value("Nats-Msg-Id") != Some(expected)) {
                return Err(ApiError::wrong_last_id(expected).into());
            }
        }
        let other = value(headers, "Nats-Expected-Last-Subject-Sequence-Subject");
        match number("Nats-Expected-Last-Subject-Sequence")? {
            Some(expected) => match self.last_of(stream, other.unwrap_or(subject), true)?.unwrap_or(0) {
                last if last == expected => Ok(()),
                last => Err(ApiError::wrong_last_sequence(last).into()),
            },
            None if other.is_some() => Err(ApiError::bad_request().into()),
            None => Ok(()),
        }
    }

    /// Checks all limits that refuse a new message. The tenant may exceed its quota by `credit_bytes`.
    pub(super) fn check_room(&self, number: u32, message: &Stored, credit_bytes: u64) -> Result<(), Stop> {
        let stream = self.catalog.stream(number)?;
        let (config, state, bytes) = (&stream.row.config, &stream.state, message.size());
        let exceeds = |value, max| limit(max).is_some_and(|max| value > max);
        let content = (message.headers.len() + message.payload.len()) as u64;
        let keeps_old = config.discard == Discard::New;
        let is_subject_full = keeps_old
            && config.max_msgs_per_subject > 0
            && exceeds(self.subject(number, &message.subject)?.messages + 1, config.max_msgs_per_subject);
        Err(Stop::Refused(if config.sealed {
            ApiError::sealed()
        } else if exceeds(content, config.max_msg_size) || content > self.quota.payload_bytes.into() {
            ApiError::message_too_large()
        } else if is_subject_full && config.discard_new_per_subject {
            ApiError::subject_full()
        } else if keeps_old && !is_subject_full && exceeds(state.messages + 1, config.max_msgs) {
            ApiError::messages_full()
        } else if exceeds(bytes + if keeps_old { state.bytes } else { 0 }, config.max_bytes) {
            ApiError::bytes_full()
        } else if self.catalog.tenant.bytes + bytes > self.quota.bytes.saturating_add(credit_bytes) {
            ApiError::resource_limits()
        } else if self.is_full {
            ApiError::no_storage()
        } else {
            return Ok(());
        }))
    }
}

/// Returns the value of a header. An empty value asks for nothing.
pub(super) fn value<'h>(headers: &'h Headers, name: &str) -> Option<&'h str> {
    headers.value(name).filter(|value| !value.is_empty())
}
