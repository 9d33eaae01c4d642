//! State of one publish of QoS 1 or 2 that has no response yet: the receivers that have its message, and those that
//! must still confirm it.

use glocal_core::time::Time;
use glocal_wire::control::clip;
use glocal_wire::mqtt::Qos;

use super::super::end::Refusal;
use super::Sent;
use crate::limits::MQTT_TIMEOUT_MS_MAX;
use crate::message::queued::Copies;
use crate::shared::repeats::ServedReceivers;

/// Length of the topic that the log shows after a refused publish of MQTT 3.1.1, in bytes. Each pending publish stores
/// up to this amount.
const MQTT_LOGGED_TOPIC_BYTES_MAX: usize = 64;

#[derive(Debug)]
pub(super) struct Pending {
    pub(super) id: u16,
    pub(super) qos: Qos,
    pub(super) fingerprint: u64,
    /// True if the client has set the DUP flag, or the session has recorded an earlier attempt.
    pub(super) is_duplicate: bool,
    /// Receivers that have the message from this attempt or an earlier one. [`Self::result`] adds the stream.
    pub(super) done: ServedReceivers,
    /// Number of the retransmission that has taken this publish over, or 0.
    pub(super) successor: u64,
    /// True if that retransmission inherits the result of this publish. The retransmission of a refused publish is a
    /// separate attempt.
    pub(super) passes_result_on: bool,
    /// True if the publish no longer waits for any store.
    pub(super) is_overdue: bool,
    /// Prefix of the topic, if a refusal can be explained only in the log.
    pub(super) topic: Box<str>,
    pub(super) since: Time,
    /// True if the publish's connection has closed. Only its retransmission gets a response.
    pub(super) is_orphan: bool,
    /// True until the message is published or refused. Notes about it may arrive earlier.
    pub(super) is_open: bool,
    pub(super) awaits_brokers: bool,
    /// True if the wait for other brokers expires after `MQTT_TIMEOUT_MS_MAX`.
    pub(super) has_broker_timeout: bool,
    pub(super) store: Store,
    pub(super) awaits_queues: bool,
    pub(super) refusal: Option<Box<Refusal>>,
}

/// State of a publish at the store of streams.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Store {
    /// The store's response is outstanding.
    Awaited,
    /// The home was sent a copy, although none of its known streams has the subject.
    Guessed,
    /// The store has committed the message.
    Committed,
    /// The home has not responded about a `Guessed` copy in time.
    Unheard,
    /// The stream has refused the message, or is unreachable.
    Refused,
    /// No stream has the subject, or this attempt has sent no copy.
    None,
}

impl Pending {
    /// Returns a publish whose earlier attempts have reached the receivers in `done`.
    pub(super) fn new(sent: Sent, done: ServedReceivers, logged_topic: &str, now: Time) -> Self {
        let is_open = !done.is_all();
        Self {
            id: sent.id,
            qos: sent.qos,
            fingerprint: sent.fingerprint,
            is_duplicate: sent.is_duplicate || done.is_any(),
            done,
            successor: 0,
            passes_result_on: false,
            is_overdue: false,
            topic: clip(logged_topic.as_bytes(), MQTT_LOGGED_TOPIC_BYTES_MAX).into(),
            since: now,
            is_orphan: false,
            is_open,
            awaits_brokers: is_open,
            has_broker_timeout: false,
            store: if is_open { Store::Awaited } else { Store::None },
            awaits_queues: is_open,
            refusal: None,
        }
    }

    /// Completes the attempt. From now on, the publish waits only for the stores that have received these copies.
    pub(super) fn close(&mut self, copies: Copies) {
        self.is_open = false;
        if !copies.is_at_home {
            self.store = Store::None;
        } else if copies.is_speculative && self.store == Store::Awaited {
            self.store = Store::Guessed;
        }
        match copies.queued {
            Some(receivers) => self.done.served_by_store = receivers,
            None => self.awaits_queues = false,
        }
    }

    /// Records a refusal, unless there is an earlier one.
    pub(super) fn refuse(&mut self, refusal: Refusal) {
        self.refusal.get_or_insert_with(|| Box::new(refusal));
    }

    /// Adopts the result of the attempt that this retransmission has waited for.
    pub(super) fn inherit(&mut self, first: &mut Self) {
        self.done = first.result();
        self.store = first.store;
        self.awaits_queues = first.awaits_queues;
        self.is_overdue = first.is_overdue;
        self.refusal = first.refusal.take();
    }

    /// Returns true if the publish needs no further confirmation, so that it can be acknowledged or refused.
    pub(super) fn is_decided(&self) -> bool {
        if self.is_open || self.refusal.is_some() {
            return !self.is_open && !self.is_in_doubt();
        }
        let is_safe = self.store == Store::Committed
            || (matches!(self.store, Store::Unheard | Store::None) && !self.awaits_brokers);
        is_safe && !self.awaits_queues
    }

    /// Returns true if the client will retransmit the message, and a store has yet to report whether it has the first
    /// attempt.
    pub(super) fn is_in_doubt(&self) -> bool {
        self.is_orphan && self.refusal.is_some() && self.awaits_store()
    }

    /// Returns the time at which the waits with the timeout `MQTT_TIMEOUT_MS_MAX` expire, if there are any.
    pub(super) fn short_wait_deadline(&self) -> Option<Time> {
        let waits = self.store == Store::Guessed || (self.awaits_brokers && self.has_broker_timeout);
        if waits { Some(self.since.plus_millis(MQTT_TIMEOUT_MS_MAX)) } else { None }
    }

    pub(super) fn awaits_store(&self) -> bool {
        (self.store == Store::Awaited || self.awaits_queues) && !self.is_overdue
    }

    /// Returns the receivers that a retransmission can skip.
    pub(super) fn result(&self) -> ServedReceivers {
        if self.refusal.is_none() && self.store != Store::Awaited && !self.awaits_queues {
            return ServedReceivers { must_retain_again: self.done.must_retain_again, ..ServedReceivers::ALL };
        }
        ServedReceivers { store: self.done.store || self.store == Store::Committed, ..self.done }
    }
}
