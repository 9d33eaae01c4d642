//! Publishes JetStream advisories: messages under `$JS.EVENT.ADVISORY.` that report events of streams and consumers to
//! the tenant.
//!
//! A stream whose subjects match advisories stores those of its own store. An event occurs in the middle of a step,
//! when a cache miss is no longer allowed, so the advisory is queued in memory for the next step.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use glocal_core::home::EVENT_PREFIX;
use glocal_core::jetstream::ApiError;
use serde_json::{Value, json};

use super::answers::merged;
use crate::clock::format_rfc3339;
use crate::keeper::gate::Admission;
use crate::keeper::publishing::room::Allowance;
use crate::keeper::state::audit::Findings;
use crate::keeper::{Answer, ConsumerId, Keeper, Progress, StepError, StreamId, Target};
use crate::limits::{DEAD_LETTER_RESERVE_BYTES, WAITING_ADVISORIES_MAX};
use crate::rows::{Entry, Open};

/// Maximum length of the reason in a dead letter's headers, in characters. A worker chooses the reason, and it is
/// stored even above the quota.
const DEAD_REASON_CHARS_MAX: usize = 256;

/// Advisories that are queued for storage, by stream.
#[derive(Debug, Default)]
pub(in crate::keeper) struct Advisories {
    waiting: BTreeMap<StreamId, VecDeque<Admission>>,
    bytes: u64,
}

impl Advisories {
    pub(in crate::keeper) const fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Queues an advisory. Returns false if its stream already has `waiting_max` queued advisories.
    fn push(&mut self, advisory: Admission, waiting_max: usize) -> bool {
        let waiting = self.waiting.entry(advisory.stream()).or_default();
        let has_capacity = waiting.len() < waiting_max;
        if has_capacity {
            self.bytes += advisory.message().size();
            waiting.push_back(advisory);
        }
        has_capacity
    }

    fn pop(&mut self, stream: StreamId) -> Option<Admission> {
        let waiting = self.waiting.get_mut(&stream)?;
        let first = waiting.pop_front()?;
        self.bytes -= first.message().size();
        if waiting.is_empty() {
            self.waiting.remove(&stream);
        }
        Some(first)
    }

    fn put_back(&mut self, advisory: Admission) {
        self.bytes += advisory.message().size();
        self.waiting.entry(advisory.stream()).or_default().push_front(advisory);
    }

    pub(in crate::keeper) fn audit(&self, findings: &mut Findings) {
        let bytes = self.waiting.values().flatten().map(|advisory| advisory.message().size()).sum();
        findings.compare("size of the waiting advisories", self.bytes, bytes);
    }
}

/// Change of a stream or consumer.
#[derive(Clone, Copy, Debug)]
pub(in crate::keeper) enum Action {
    Created,
    Updated,
    Deleted,
}

impl Action {
    /// Returns the token in the subject, and the word in the payload.
    const fn token_and_verb(self) -> (&'static str, &'static str) {
        match self {
            Self::Created => ("CREATED", "create"),
            Self::Updated => ("UPDATED", "modify"),
            Self::Deleted => ("DELETED", "delete"),
        }
    }
}

/// Event in the delivery of a message, which an advisory reports.
#[derive(Clone, Copy, Debug)]
pub(in crate::keeper) enum Event<'r> {
    /// A worker has sent `-NAK`.
    Retried,
    /// A worker has sent `+TERM`.
    Terminated { reason: &'r [u8] },
    /// The consumer has given up delivering a message, which stays in its stream.
    GivenUp,
    /// A message cannot be read, and stays in its stream.
    Damaged,
}

impl Keeper {
    /// Publishes an event about the delivery `open` of a message.
    pub(in crate::keeper) fn advise(
        &mut self,
        event: Event<'_>,
        id: ConsumerId,
        seq: u64,
        open: Open,
    ) -> Result<(), ApiError> {
        let stream = &self.catalog.stream(id.stream)?.row.config.name;
        let consumer = &self.catalog.consumer(id)?.row.config.name;
        let (token, kind, details) = match event {
            Event::Retried => ("MSG_NAKED", "nak", json!({ "consumer_seq": open.delivery })),
            Event::Terminated { reason } => {
                let reason = if reason.is_empty() { None } else { Some(reason_text(reason)) };
                ("MSG_TERMINATED", "terminated", json!({ "consumer_seq": open.delivery, "reason": reason }))
            }
            Event::GivenUp => ("MAX_DELIVERIES", "max_deliver", json!({ "id": open.delivery.to_string() })),
            Event::Damaged => {
                // The message may never have been delivered, so no delivery number identifies the event.
                let id = format!("{}-{}-{seq}-damaged", id.stream.0, id.number);
                ("MAX_DELIVERIES", "max_deliver", json!({ "id": id, "reason": "damaged" }))
            }
        };
        let body = json!({
            "type": format!("io.nats.jetstream.advisory.v1.{kind}"),
            "id": format!("{}-{kind}", open.delivery),
            "timestamp": format_rfc3339(self.clock.ns),
            "stream": stream,
            "consumer": consumer,
            "stream_seq": seq,
            "deliveries": open.deliveries,
        });

        let body = merged(merged(body, details), json!({ "domain": self.site() }));
        self.send_advisory(&format!("CONSUMER.{token}.{stream}.{consumer}"), &body, Some(id));
        Ok(())
    }

    pub(in crate::keeper) fn advise_stream(&mut self, id: StreamId, action: Action) -> Result<(), ApiError> {
        let (token, word) = action.token_and_verb();
        self.advise_about_stream(id, token, "stream_action", json!({ "action": word }))
    }

    pub(in crate::keeper) fn advise_consumer(&mut self, id: ConsumerId, action: Action) -> Result<(), ApiError> {
        let (token, word) = action.token_and_verb();
        self.advise_about_consumer(id, token, "consumer_action", json!({ "action": word }))
    }

    /// Publishes an advisory about a stream. `token` names the event in the subject, and `kind` in the body's `type`.
    pub(in crate::keeper) fn advise_about_stream(
        &mut self,
        id: StreamId,
        token: &str,
        kind: &str,
        details: Value,
    ) -> Result<(), ApiError> {
        let stream = &self.catalog.stream(id)?.row.config.name;
        self.advise_about(id, &format!("STREAM.{token}.{stream}"), kind, details)
    }

    /// Like [`Self::advise_about_stream`], but for a consumer.
    pub(in crate::keeper) fn advise_about_consumer(
        &mut self,
        id: ConsumerId,
        token: &str,
        kind: &str,
        details: Value,
    ) -> Result<(), ApiError> {
        let stream = &self.catalog.stream(id.stream)?.row.config.name;
        let consumer = &self.catalog.consumer(id)?.row.config.name;
        let details = merged(details, json!({ "consumer": consumer }));
        self.advise_about(id.stream, &format!("CONSUMER.{token}.{stream}.{consumer}"), kind, details)
    }

    fn advise_about(&mut self, stream: StreamId, name: &str, kind: &str, details: Value) -> Result<(), ApiError> {
        let row = &self.catalog.stream(stream)?.row;
        if row.is_closed() {
            return Ok(());
        }
        let id = self.catalog.hash(format!("{name} {} {} {details}", self.clock.ns, self.requests.total));
        let body = json!({
            "type": format!("io.nats.jetstream.advisory.v1.{kind}"),
            "id": format!("{:016x}", id.high),
            "timestamp": format_rfc3339(self.clock.ns),
            "stream": row.config.name,
        });
        self.send_advisory(name, &merged(merged(body, details), json!({ "domain": self.site() })), None);
        Ok(())
    }

    /// Publishes an advisory, and passes it to its stream. `name` is the subject after `$JS.EVENT.ADVISORY.`. `failed`
    /// is the consumer whose delivery failed, if the advisory is about a delivery.
    pub(in crate::keeper) fn send_advisory(&mut self, name: &str, facts: &Value, failed: Option<ConsumerId>) {
        let subject = format!("{EVENT_PREFIX}ADVISORY.{name}");
        let payload = Bytes::from(facts.to_string());
        self.cache.cost += payload.len() as u64;
        if let Some(advisory) = self.admit_advisory(&subject, &payload, failed) {
            let stream = advisory.stream();
            // The limit includes the consumer quota, because deleting a stream causes one advisory per consumer.
            if self.advisories.push(advisory, WAITING_ADVISORIES_MAX + self.quota.consumers as usize) {
                self.agenda.unsettle(stream, 1);
            } else {
                self.lost.refused += 1;
            }
        }
        self.output.answers.push(Answer::new(Target::Subject(subject), payload));
    }

    /// Stores the waiting advisories of a stream, one in each step.
    pub(in crate::keeper) fn store_advisory(&mut self, stream: StreamId) -> Result<Progress, StepError> {
        let Some(mut advisory) = self.advisories.pop(stream) else { return Ok(Progress::Done(())) };
        advisory.set_time(self.clock.ns);
        if !self.catalog.stream(stream)?.row.is_deleted {
            // A tenant at its quota must still learn which jobs have failed.
            let capacity =
                self.check_capacity(stream, advisory.message(), Allowance::credit(DEAD_LETTER_RESERVE_BYTES));
            match capacity.and_then(|()| self.append(&advisory, Entry::default())) {
                Ok(_) => self.note_moved(stream),
                Err(StepError::Refused(_)) => self.lost.refused += 1,
                Err(missing) => {
                    self.advisories.put_back(advisory);
                    return Err(missing);
                }
            }
        }
        Ok(Progress::More)
    }
}

/// Returns a worker's reason as one short line.
pub(in crate::keeper) fn reason_text(reason: &[u8]) -> String {
    let printable = |c: char| if c.is_control() { ' ' } else { c };
    String::from_utf8_lossy(reason).chars().take(DEAD_REASON_CHARS_MAX).map(printable).collect()
}
