//! Implements the stream setting `republish`, which publishes each stored message once more, under another subject.
//!
//! Messages that exceed the tenant's rate limit wait in the *outbox*. While the outbox is full, the gate admits no
//! further messages to streams that republish. A republished message is sent with the permissions of the store, so a
//! stream that stores it executes none of the directives in its headers.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use glocal_core::home::PATH_HEADER;
use glocal_core::jetstream::{ApiError, ErrorKind};
use glocal_core::origin::ORIGIN_HEADER;
use glocal_core::time::Time;

use super::directives::{Directives, Header};
use super::headers::without;
use super::room::Allowance;
use crate::clock::format_rfc3339;
use crate::keeper::bounds::expiry::Ttl;
use crate::keeper::copies::path::{Path, PathVerdict};
use crate::keeper::gate::{Locked, Stop};
use crate::keeper::requests::answers::rewrite_headers;
use crate::keeper::state::audit::Findings;
use crate::keeper::{Keeper, Operation, Owner, Progress, StepError, StreamId, done};
use crate::limits::OUTBOX_BYTES_MAX;
use crate::rows::{Entry, Stored};

/// The outbox is full at this fraction of the keeper's memory limit, or at [`OUTBOX_BYTES_MAX`] if that is less.
const OUTBOX_MEMORY_DIVISOR: u64 = 8;
/// Estimated memory of a waiting message besides its contents, in bytes.
const WAITING_BYTES: u64 = 256;

/// Message that is yet to be republished.
#[derive(Debug)]
pub(in crate::keeper) struct Republication {
    pub(in crate::keeper) message: Locked,
    /// New subject.
    pub(in crate::keeper) subject: Arc<str>,
    /// New headers.
    pub(in crate::keeper) headers: Bytes,
    /// Name of the agent that has set `republish`.
    pub(in crate::keeper) agent: Box<str>,
}

/// Republished messages that the tenant's rate limit has delayed, oldest first.
#[derive(Debug, Default)]
pub(in crate::keeper) struct Outbox {
    waiting: VecDeque<Republication>,
    bytes: u64,
}

impl Republication {
    fn bytes(&self) -> u64 {
        self.message.size() + self.headers.len() as u64 + WAITING_BYTES
    }
}

impl Outbox {
    pub(in crate::keeper) const fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(in crate::keeper) fn messages(&self) -> u64 {
        self.waiting.len() as u64
    }

    pub(in crate::keeper) fn audit(&self, findings: &mut Findings) {
        findings.compare("size of the outbox", self.bytes, self.waiting.iter().map(Republication::bytes).sum());
    }
}

impl Operation {
    /// Returns true for a message that a stream has republished.
    pub(in crate::keeper) fn is_republished(&self, directives: &Directives<'_>) -> bool {
        directives.raw(Header::Path).is_some() && self.permissions.comes_from_store()
    }
}

impl Keeper {
    /// Returns the size at which the outbox is full. It is never 0.
    pub(in crate::keeper) fn outbox_bytes_max(&self) -> u64 {
        (self.memory_bytes_max / OUTBOX_MEMORY_DIVISOR).clamp(1, OUTBOX_BYTES_MAX)
    }

    /// Republishes a new message once. `previous` is the sequence of the message before it with the same subject, or 0.
    pub(in crate::keeper) fn republish(&mut self, id: StreamId, entry: &Entry, previous: u64) -> Result<(), StepError> {
        let stream = self.catalog.stream(id)?;
        if stream.republish_from == 0 || entry.seq < stream.republish_from {
            return Ok(());
        }
        let transform = stream.mappings.as_ref().and_then(|mappings| mappings.output.as_ref());
        if let Some(transform) = transform
            && transform.matches(&entry.subject)
        {
            let subject = transform.apply(&entry.subject);
            match subject.map(|subject| self.republication(id, entry.seq, subject, previous)) {
                Some(Ok(republication)) => self.add_to_outbox(republication),
                Some(Err(StepError::Refused(_))) | None => self.lost.refused += 1,
                Some(Err(missing)) => return Err(missing),
            }
        }
        self.catalog.stream_mut(id)?.republish_from = entry.seq + 1;
        Ok(())
    }

    fn republication(
        &mut self,
        id: StreamId,
        seq: u64,
        subject: Arc<str>,
        previous: u64,
    ) -> Result<Republication, StepError> {
        let mut message = self.message(id, seq, 1)?;
        let full_name = self.copies_view().full_name(id)?;
        let path = Path::of(message.headers());
        let has_looped = path.verdict(&full_name) != PathVerdict::Open;
        let path = path.with_origin(&[], full_name);
        // No stream has an empty name, so this checks only the length.
        let is_too_long = path.verdict("") != PathVerdict::Open;
        if has_looped || is_too_long {
            return Err(ApiError::copy_loop().into());
        }

        let row = &self.catalog.stream(id)?.row;
        let is_headers_only = row.config.republish.as_ref().is_some_and(|republish| republish.headers_only);
        let size = message.payload_bytes().to_string();
        let added = [
            ("Nats-Stream", row.config.name.as_str()),
            ("Nats-Subject", message.subject()),
            ("Nats-Sequence", &seq.to_string()),
            ("Nats-Time-Stamp", &format_rfc3339(message.ns())),
            ("Nats-Last-Sequence", &previous.to_string()),
            (PATH_HEADER, &path.text()),
        ];
        let mut added = added.to_vec();
        if is_headers_only {
            added.push(("Nats-Msg-Size", size.as_str()));
        }
        // A republished message is a new message, and may lack the payload, so it must not keep the origin header.
        let headers = rewrite_headers(&without(message.headers(), &[ORIGIN_HEADER]), &added, &[]);
        if is_headers_only {
            message.drop_payload();
        }
        Ok(Republication { message, subject, headers, agent: row.mapped_by.clone().unwrap_or_default() })
    }

    fn add_to_outbox(&mut self, republication: Republication) {
        self.outbox.bytes += republication.bytes();
        self.outbox.waiting.push_back(republication);
        // Without a backlog, the message is sent with the commit that stores it.
        let _ = self.send_from_outbox();
        if !self.outbox.waiting.is_empty() {
            self.agenda.wake(Owner::Outbox, self.now);
        }
    }

    /// Republishes the oldest waiting message. If the rate limit delays it, returns the time of the next attempt.
    pub(in crate::keeper) fn send_from_outbox(&mut self) -> Progress<Option<Time>> {
        let Some(first) = self.outbox.waiting.pop_front() else {
            self.outbox.waiting.shrink_to_fit();
            return Progress::Done(None);
        };
        // Markers and dead letters enter their streams even if the outbox is full, and are never dropped. To keep the
        // outbox bounded, the rate limit is ignored once the outbox reaches twice its size limit.
        let may_wait = self.outbox.bytes - first.bytes() < 2 * self.outbox_bytes_max();
        match self.unlock_republished(&first, may_wait) {
            Ok(answer) => self.output.answers.push(answer),
            Err(Stop::Refused(_)) => self.lost.refused += 1,
            Err(Stop::Waits(until)) => {
                self.outbox.waiting.push_front(first);
                return Progress::Done(Some(until));
            }
        }
        self.outbox.bytes -= first.bytes();
        self.cache.cost += first.headers.len() as u64;
        Progress::More
    }

    /// Stores a message that another stream has republished.
    pub(in crate::keeper) fn store_republished(
        &mut self,
        stream: StreamId,
        directives: &Directives<'_>,
        operation: &Operation,
    ) -> Result<Progress, StepError> {
        if Path::of(&operation.headers).verdict(&self.copies_view().full_name(stream)?) != PathVerdict::Open {
            return Err(ApiError::copy_loop().into());
        }
        done!(self.settle_for_capacity(stream)?);
        let config = &self.catalog.stream(stream)?.row.config;
        if config.allow_msg_counter {
            return Err(ApiError::from(ErrorKind::IncrementWithPayload).into());
        }
        let Operation { subject, mut headers, payload, .. } = operation.clone();
        let ttl = Ttl::of_replicated(directives, config).map(|ttl| ttl.raise_to_marker_ttl(config, &mut headers));
        let message = Stored { subject, ns: self.clock.ns, headers, payload };
        let admission = self.admit_republished(stream, message, &*operation.permissions)?;
        self.check_capacity(stream, admission.message(), Allowance::default())?;
        self.append_expiring(&admission, Entry::default(), ttl)?;
        // No publisher was charged for the deliveries of this message.
        self.note_moved(stream);
        self.catalog.tenant.published += 1;
        Ok(Progress::Done(()))
    }
}
