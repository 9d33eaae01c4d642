//! State of one publish of QoS 1 or 2 that has no answer yet: who has its message, and for whom it waits.

use glocal_core::time::Time;
use glocal_wire::control::clip;
use glocal_wire::mqtt::Qos;

use super::super::end::Refusal;
use super::Sent;
use crate::limits::MQTT_TIMEOUT_MS_MAX;
use crate::message::queued::Copies;
use crate::shared::repeats::ServedReceivers;

/// Length of the topic that the log names after a refused publish of MQTT 3.1.1, in bytes. Each unanswered publish
/// keeps that much.
const MQTT_LOGGED_TOPIC_BYTES_MAX: usize = 64;

#[derive(Debug)]
pub(super) struct Pending {
    pub(super) id: u16,
    pub(super) qos: Qos,
    pub(super) fingerprint: u64,
    /// True if the client has set the DUP flag, or the session knows an earlier attempt.
    pub(super) is_duplicate: bool,
    /// Receivers that have the message from this attempt or an earlier one. [`Self::result`] adds the stream.
    pub(super) done: ServedReceivers,
    /// Number of the repeat that has taken this publish over, or 0.
    pub(super) heir: u64,
    /// True if that repeat gets the result of this publish. The repeat of a refused one is an attempt of its own.
    pub(super) leaves_result: bool,
    /// True if it waits for no store any more.
    pub(super) is_overdue: bool,
    /// Beginning of the topic, if only the log can tell a refusal.
    pub(super) topic: Box<str>,
    pub(super) since: Time,
    /// True if its connection has ended. Only its repeat gets an answer.
    pub(super) is_orphan: bool,
    /// True until the message is published or refused. Notes about it may come earlier.
    pub(super) is_open: bool,
    pub(super) awaits_brokers: bool,
    /// True if the wait for other brokers ends after `MQTT_TIMEOUT_MS_MAX`.
    pub(super) is_impatient: bool,
    pub(super) store: Store,
    pub(super) awaits_queues: bool,
    pub(super) awaits_retaining: bool,
    pub(super) refusal: Option<Box<Refusal>>,
}

/// State of a publish at the store of streams.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Store {
    Awaited,
    /// The home has a copy, although none of its known streams has the name.
    Guessed,
    Committed,
    /// The home has not answered about a `Guessed` copy in time.
    Unheard,
    /// The stream has refused the message, or is out of reach.
    Refused,
    /// No stream has the name, or this attempt has sent no copy.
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
            heir: 0,
            leaves_result: false,
            is_overdue: false,
            topic: clip(logged_topic.as_bytes(), MQTT_LOGGED_TOPIC_BYTES_MAX).into(),
            since: now,
            is_orphan: false,
            is_open,
            awaits_brokers: is_open,
            is_impatient: false,
            store: if is_open { Store::Awaited } else { Store::None },
            awaits_queues: is_open,
            awaits_retaining: false,
            refusal: None,
        }
    }

    /// Ends the attempt. From here on, it waits only for the stores that have got these copies.
    pub(super) fn close(&mut self, Copies { is_at_home, is_guess, queued }: Copies) {
        self.is_open = false;
        if !is_at_home {
            self.store = Store::None;
        } else if is_guess && self.store == Store::Awaited {
            self.store = Store::Guessed;
        }
        match queued {
            Some(takers) => self.done.takers = takers,
            None => self.awaits_queues = false,
        }
    }

    /// Records a refusal, unless there is an earlier one.
    pub(super) fn refuse(&mut self, refusal: Refusal) {
        self.refusal.get_or_insert_with(|| Box::new(refusal));
    }

    /// Takes the result of the attempt that this repeat has waited for.
    pub(super) fn inherit(&mut self, first: &mut Self) {
        self.done = first.result();
        self.store = first.store;
        self.awaits_queues = first.awaits_queues;
        self.is_overdue = first.is_overdue;
        self.refusal = first.refusal.take();
    }

    pub(super) fn is_decided(&self) -> bool {
        if self.is_open || self.refusal.is_some() {
            return !self.is_open && !self.is_in_doubt();
        }
        let is_safe = self.store == Store::Committed
            || (matches!(self.store, Store::Unheard | Store::None) && !self.awaits_brokers);
        is_safe && !self.awaits_retaining && !self.awaits_queues
    }

    /// Returns true if the client will repeat the message, and a store has yet to say whether it needs that repeat.
    pub(super) fn is_in_doubt(&self) -> bool {
        self.is_orphan && self.refusal.is_some() && self.awaits_store()
    }

    /// Returns the time at which its short waits end, if it has some.
    pub(super) fn patient_until(&self) -> Option<Time> {
        let waits = self.store == Store::Guessed || (self.awaits_brokers && self.is_impatient);
        waits.then(|| self.since.plus_millis(MQTT_TIMEOUT_MS_MAX))
    }

    pub(super) fn awaits_store(&self) -> bool {
        (self.store == Store::Awaited || self.awaits_queues) && !self.is_overdue
    }

    pub(super) fn result(&self) -> ServedReceivers {
        if self.refusal.is_none() && self.store != Store::Awaited && !self.awaits_queues {
            return ServedReceivers::ALL;
        }
        ServedReceivers { store: self.done.store || self.store == Store::Committed, ..self.done }
    }
}
