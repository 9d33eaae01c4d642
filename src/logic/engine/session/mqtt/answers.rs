//! Tracks an MQTT client's publishes of QoS 1 and 2, and decides when each gets its acknowledgement (`PUBACK` or
//! `PUBREC`) or its refusal. These responses are sent in the order of the publishes.
//!
//! In the table, a *store* keeps streams, and the *session store* keeps persistent MQTT sessions.
//!
//! | the message | is acknowledged |
//! | --- | --- |
//! | went to a store | after the commit; never if the store refuses it or does not respond |
//! | went to the session store | likewise. It also waits for other brokers, unless it is queued for another store |
//! | has missed a stream that may store it | never |
//! | has the retain flag | never if a store refuses to retain it |
//! | is in no stream | when all reachable brokers with subscribers have it |
//!
//! Two waits expire after `MQTT_TIMEOUT_MS_MAX`, because a network partition would lead to an acknowledgement, too. One
//! is the wait for the *home*, the broker that stores the tenant's streams, if its known streams lack the topic. The
//! other is the wait for other brokers, if this broker has a session store.
//!
//! For a publish that is not acknowledged, the completed steps are recorded, so that its retransmission skips them. In
//! MQTT 3.1.1, a refusal closes the connection only when the stores have responded to the later publishes, because a
//! clean session would miss these responses. For the same reason, a retransmission waits until the stores have
//! responded to its first attempt.
//!
//! An *orphan* is a pending publish whose connection has closed.

use std::collections::{BTreeMap, VecDeque};

use bytes::BytesMut;
use glocal_core::mqtt::stored::OpenId;
use glocal_core::time::Time;
use glocal_wire::mqtt::{Code, Qos, Step, Version, encode};

use super::end::{Refusal, for_publish};
use super::extension::Extension;
use super::terms::ConnectOptions;
use crate::limits::{MQTT_COMMIT_MS_MAX, MQTT_RECEIVE_MAX};
use crate::message::queued::Copies;
use crate::session::client::Published;
use crate::shared::repeats::{PUBLISH_BYTES, PublishKey, ServedReceivers};

mod pending;

use pending::{Pending, Store};

/// Number of entries for which an empty queue keeps memory.
const KEEP_ENTRIES: usize = 8;

/// Estimated memory of one entry of `unreleased`, in bytes.
const UNRELEASED_ENTRY_BYTES: usize = 2 * size_of::<u64>();

/// The publishes of one session that await their response.
#[derive(Debug, Default)]
pub(super) struct Answers {
    pending: VecDeque<Pending>,
    /// Number of publishes that have left `pending`. The first pending publish has the next number.
    answered: u64,
    /// Number of the last publish that was sent to the session store.
    last_queued: u64,
    /// Copies of the current publish that stores have received, while the publish is paused.
    open_copies: Copies,
    /// Packet ids of QoS 2 that were accepted and not released, each with its fingerprint.
    unreleased: BTreeMap<u16, u64>,
    /// Publishes that have left `pending` without a response, by their packet ids, each with its fingerprint.
    unanswered: BTreeMap<u16, (u64, ServedReceivers)>,
    /// True if a refusal is closing the last connection, or has closed it.
    has_refused: bool,
    /// Packet ids of QoS 2 that a refusal has freed since the last `take_freed`.
    freed: Vec<u16>,
    extension: Extension,
}

/// Publish of QoS 1 or 2, as its client has sent it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sent {
    pub(super) id: u16,
    pub(super) qos: Qos,
    pub(super) is_duplicate: bool,
    /// Fingerprint of the message, or 0 if the client cannot retransmit it.
    pub(super) fingerprint: u64,
    /// Receivers that have the message from an earlier session.
    pub(super) done: Option<ServedReceivers>,
}

impl Answers {
    /// Returns true if a new publish must wait until an earlier one has its response.
    pub(super) fn is_full(&self) -> bool {
        (self.pending.len() >= usize::from(MQTT_RECEIVE_MAX) || self.awaits_close()) && !self.has_current_publish()
    }

    /// Returns true if the first publish is refused, and the refusal is waiting to close the connection.
    fn awaits_close(&self) -> bool {
        self.has_refused && self.pending.front().is_some_and(|first| first.refusal.is_some() && !first.is_orphan)
    }

    /// Returns true if the last publish has begun, and is neither published nor refused yet.
    fn has_current_publish(&self) -> bool {
        self.pending.back().is_some_and(|last| last.is_open)
    }

    /// Returns true if a publish of QoS 2 would exceed the broker's Receive Maximum.
    pub(super) fn is_over_window(&self, id: u16) -> bool {
        self.unreleased.len() >= usize::from(MQTT_RECEIVE_MAX) && !self.unreleased.contains_key(&id)
    }

    /// Returns true if a publish must wait, because a store may still accept an earlier attempt with its packet id.
    pub(super) fn awaits_earlier(&self, id: u16) -> bool {
        let mut orphans = self.pending.iter().take_while(|pending| pending.is_orphan);
        !self.has_current_publish() && orphans.any(|first| first.id == id && first.is_in_doubt())
    }

    /// Returns the number of the current publish, if it has begun.
    pub(super) fn open_number(&self) -> Option<u64> {
        if self.has_current_publish() { Some(self.answered + self.pending.len() as u64) } else { None }
    }

    /// Begins a publish, and returns its number. Returns `None` for a retransmission that only needs its response.
    pub(super) fn begin(&mut self, sent: Sent, logged_topic: &str, now: Time) -> Option<u64> {
        let done = self.served_by_earlier_attempts(sent)?;
        self.pending.push_back(Pending::new(sent, done, logged_topic, now));
        self.open_copies = Copies::default();
        self.open_number()
    }

    /// Returns the receivers that earlier attempts of a publish have reached, or will reach. Returns `None` if an
    /// attempt on this connection still waits for its response.
    fn served_by_earlier_attempts(&mut self, sent: Sent) -> Option<ServedReceivers> {
        let Sent { id, qos, is_duplicate, fingerprint, done } = sent;
        // A QoS 2 publish with a known id and fingerprint is a retransmission, even without the DUP flag.
        let is_unreleased = qos == Qos::Two && self.unreleased.insert(id, fingerprint) == Some(fingerprint);
        let recorded = if self.unanswered.is_empty() { None } else { self.unanswered.remove(&id) };
        if !is_duplicate && qos != Qos::Two {
            return Some(ServedReceivers::default());
        }

        // The earlier attempt may still be pending.
        let number = self.answered + self.pending.len() as u64 + 1;
        let is_same = |first: &&mut Pending| {
            (first.id, first.fingerprint) == (id, fingerprint) && (is_unreleased || first.is_orphan)
        };
        let may_be_pending = is_unreleased || is_duplicate;
        if may_be_pending && let Some(first) = self.pending.iter_mut().rfind(is_same) {
            if !first.is_orphan {
                return None;
            }
            // The earlier attempt is an orphan, and this retransmission takes it over.
            first.successor = number;
            let needs_attempt = first.done.must_retain_again && !first.awaits_store();
            first.passes_result_on = first.refusal.is_none() && !needs_attempt;
            return Some(if first.passes_result_on { ServedReceivers::ALL } else { first.result() });
        }

        // Otherwise only its result is left, from this session or an earlier one.
        let served = recorded.filter(|(known, _)| *known == fingerprint).map(|(_, served)| served);
        if is_unreleased {
            let must_retain_again = served.is_some_and(|served| served.must_retain_again);
            return Some(ServedReceivers { must_retain_again, ..ServedReceivers::ALL });
        }
        Some(served.or(done).unwrap_or_default())
    }

    /// Returns the receivers that earlier attempts of the current publish have reached.
    pub(super) fn done(&self, number: Option<u64>) -> ServedReceivers {
        match self.pending.back() {
            Some(last) if number.is_some() => last.done,
            _ => ServedReceivers::default(),
        }
    }

    /// Returns the packet id of the current publish, with the fields by which the session store detects a
    /// retransmission.
    pub(super) fn open_id(&self, number: Option<u64>) -> Option<OpenId> {
        let Pending { id, fingerprint, is_duplicate, .. } = *number.and(self.pending.back())?;
        Some(OpenId { id, fingerprint, is_duplicate })
    }

    /// Returns the time of the oldest publish before the current one that the session store has not confirmed.
    pub(super) fn unqueued_since(&self) -> Option<Time> {
        if self.last_queued <= self.answered {
            return None;
        }
        // A refused orphan does not count, because its retransmission replaces it.
        let is_unqueued = |pending: &&Pending| {
            let is_replaced = pending.is_orphan && pending.refusal.is_some();
            !(pending.done.session_store || pending.is_open || is_replaced)
        };
        self.pending.iter().find(is_unqueued).map(|pending| pending.since)
    }

    /// Records that the session store has restarted, and will respond to no waiting publish. The client must retransmit
    /// them.
    pub(super) fn on_session_store_restart(&mut self, refusal: &Refusal) {
        self.orphan();
        for pending in self.pending.iter_mut().filter(|pending| pending.awaits_queues) {
            pending.refuse(refusal.clone());
            pending.awaits_queues = false;
        }
    }

    fn find(&mut self, number: u64) -> Option<&mut Pending> {
        self.pending.get_mut(usize::try_from(number.checked_sub(self.answered + 1)?).ok()?)
    }

    /// Records that the current publish is paused, after stores have received these copies. Its connection may close
    /// meanwhile.
    pub(super) const fn pause(&mut self, number: Option<u64>, copies: Copies) {
        if number.is_some() {
            self.open_copies = copies;
        }
    }

    /// Records that the current message is published, and which receivers must still confirm it.
    pub(super) fn accept(&mut self, number: Option<u64>, published: &Published, is_at_store: bool, now: Time) {
        let Some(pending) = number.and_then(|number| self.find(number)) else { return };
        pending.close(published.copies);
        pending.since = now;
        pending.done.subscribers = true;
        // A link that has just failed must not stall a publisher whose message is queued on disk for the other stores.
        let survives_partition = pending.done.served_by_store.is_for_other_stores();
        pending.awaits_brokers &= published.pending && !survives_partition;
        pending.has_broker_timeout = is_at_store;
        if published.copies.queued.is_none() {
            pending.done.session_store = true;
        } else {
            self.last_queued = number.unwrap_or(0);
        }
    }

    /// Records that the session store has a message in all its queues.
    pub(super) fn on_queued(&mut self, number: u64) {
        if let Some(pending) = self.find(number) {
            pending.awaits_queues = false;
            pending.done.session_store = true;
        }
    }

    /// Returns true if there is no state that a retransmission could need.
    pub(super) fn is_empty(&self) -> bool {
        self.pending.is_empty() && self.unreleased.is_empty() && self.unanswered.is_empty()
    }

    pub(super) fn take_freed(&mut self) -> Vec<u16> {
        std::mem::take(&mut self.freed)
    }

    /// Records that the current message is not published.
    pub(super) fn reject(&mut self, number: Option<u64>, refusal: Refusal) {
        let Some(pending) = number.and_then(|number| self.find(number)) else { return };
        pending.close(Copies::default());
        pending.refusal = Some(Box::new(refusal));
    }

    /// Records that a publish must not be acknowledged, because its message is not retained.
    pub(super) fn refuse_retaining(&mut self, number: u64, refusal: Refusal) {
        if let Some(pending) = self.find(number) {
            pending.refuse(refusal);
            pending.done.must_retain_again = true;
        }
    }

    /// Records that a stream has refused a publish.
    pub(super) fn refuse_storing(&mut self, number: u64, refusal: Refusal) {
        let Some(pending) = self.find(number) else { return };
        pending.refuse(refusal);
        if pending.store == Store::Awaited {
            pending.store = Store::Refused;
        }
    }

    /// Records that the session store has refused a publish.
    pub(super) fn refuse_queuing(&mut self, number: u64, refusal: Refusal) {
        let Some(pending) = self.find(number) else { return };
        pending.refuse(refusal);
        pending.awaits_queues = false;
    }

    /// Records that the home will not get its copy of a publish.
    pub(super) fn miss_stream(&mut self, number: u64, refusal: Refusal) {
        if self.find(number).is_some_and(|pending| matches!(pending.store, Store::Guessed | Store::Unheard)) {
            return self.on_stored(number, false);
        }
        self.refuse_storing(number, refusal);
    }

    pub(super) fn on_delivered(&mut self, number: u64) {
        if let Some(pending) = self.find(number) {
            pending.awaits_brokers = false;
        }
    }

    /// Records that a store has committed a message, or has no stream for it.
    pub(super) fn on_stored(&mut self, number: u64, is_committed: bool) {
        self.extension.note_response();
        if let Some(pending) =
            self.find(number).filter(|pending| !matches!(pending.store, Store::Committed | Store::None))
        {
            pending.store = if is_committed { Store::Committed } else { Store::None };
        }
    }

    /// Handles `PUBREL`. Returns false for an unknown id.
    pub(super) fn release(&mut self, id: u16) -> bool {
        self.unreleased.remove(&id).is_some()
    }

    /// Returns the time at which the first publish has waited too long.
    pub(super) fn wakes_at(&self) -> Option<Time> {
        self.pending.front()?.short_wait_deadline().or_else(|| self.overdue_at())
    }

    fn overdue_at(&self) -> Option<Time> {
        let first = self.pending.front().filter(|first| !first.is_open)?;
        if !first.awaits_store() && !self.awaits_close() {
            return None;
        }
        Some(first.since.plus_millis(MQTT_COMMIT_MS_MAX).max(self.extension.until))
    }

    /// Expires the overdue waits of the first publish.
    pub(super) fn expire(&mut self, now: Time, is_home_delayed: impl FnOnce() -> bool) {
        if self.pending.front().and_then(Pending::short_wait_deadline).is_some_and(|time| time <= now) {
            self.expire_short_waits(now);
        }
        let is_due = self.overdue_at().is_some_and(|time| time <= now);
        if !is_due {
            return;
        }
        let Some(first) = self.pending.front_mut() else { return };
        if first.store == Store::Awaited && is_home_delayed() && self.extension.grant(now) {
            return;
        }
        first.is_overdue = true;
        let text = "the stream has not answered in time, and may or may not have the message".to_owned();
        first.refuse(Refusal { code: Code::Unspecified, text });
    }

    /// Expires the waits that last at most `MQTT_TIMEOUT_MS_MAX`, for all pending publishes.
    fn expire_short_waits(&mut self, now: Time) {
        for pending in
            self.pending.iter_mut().filter(|pending| pending.short_wait_deadline().is_some_and(|time| time <= now))
        {
            pending.awaits_brokers &= !pending.has_broker_timeout;
            if pending.store == Store::Guessed {
                pending.store = Store::Unheard;
            }
        }
    }

    /// Appends the responses that are due.
    ///
    /// # Errors
    /// A refusal in MQTT 3.1.1, which can report it only by closing the connection.
    pub(super) fn write(&mut self, terms: &ConnectOptions, out: &mut BytesMut) -> Result<(), Refusal> {
        while let Some(first) = self.pending.front().filter(|first| first.is_decided()) {
            let closes_connection = terms.version == Version::V3 && first.refusal.is_some() && !first.is_orphan;
            let is_answered = !closes_connection && !first.is_orphan;
            if !first.is_orphan {
                self.has_refused = closes_connection;
            }
            // The connection stays open until the stores have responded to the later publishes.
            if closes_connection && !first.is_overdue && self.pending.iter().any(Pending::awaits_store) {
                break;
            }
            let Some(Pending { id, qos, topic, is_orphan, refusal, .. }) = self.pop(is_answered) else { break };
            let step = if qos == Qos::Two { Step::Received } else { Step::Ack };
            match refusal {
                _ if is_orphan => {}
                None => encode::step(out, terms.version, step, id, Code::Success, &[]),
                Some(refusal) if terms.version == Version::V3 => {
                    return Err(Refusal { text: format!("{} (topic {topic})", refusal.text), ..*refusal });
                }
                Some(refusal) => {
                    let problem = terms.problem(&refusal.text, 0);
                    encode::step(out, terms.version, step, id, for_publish(refusal.code), problem.bytes());
                }
            }
        }
        if self.pending.is_empty() {
            self.pending.shrink_to(KEEP_ENTRIES);
        }
        Ok(())
    }

    /// Removes the first publish. If it gets no response, its result is kept for its retransmission.
    fn pop(&mut self, is_answered: bool) -> Option<Pending> {
        let mut first = self.pending.pop_front()?;
        self.answered += 1;
        if !is_answered && first.done.must_retain_again {
            // The retransmission may replace the value of a later publish, which must then be retained again, too.
            for later in self.pending.iter_mut().take_while(|later| !later.done.must_retain_again) {
                later.done.must_retain_again = true;
            }
        }
        if let Some(heir) = self.find(first.successor) {
            if first.passes_result_on {
                heir.inherit(&mut first);
            }
            return Some(first);
        }
        // Another message may have taken the packet id since.
        if first.refusal.is_some() && self.unreleased.get(&first.id) == Some(&first.fingerprint) {
            self.unreleased.remove(&first.id);
            if is_answered {
                self.freed.push(first.id);
            }
        }
        if !is_answered && first.fingerprint != 0 && first.result().is_any() {
            // A client cannot have more unacknowledged publishes than the Receive Maximum, so the oldest ids can be
            // dropped.
            if self.unanswered.len() >= usize::from(MQTT_RECEIVE_MAX) {
                self.unanswered.pop_first();
            }
            self.unanswered.insert(first.id, (first.fingerprint, first.result()));
        }
        Some(first)
    }

    pub(super) const fn has_refused(&self) -> bool {
        self.has_refused
    }

    /// Removes all publishes without a response, at the end of the session.
    pub(super) fn take_unanswered(&mut self) -> Vec<(PublishKey, ServedReceivers)> {
        while self.pop(false).is_some() {}
        let unanswered = std::mem::take(&mut self.unanswered);
        unanswered.into_iter().map(|(id, (fingerprint, done))| ((id, fingerprint), done)).collect()
    }

    /// Records that the connection has closed. The results of its publishes still decide whether a retransmission is
    /// published.
    pub(super) fn orphan(&mut self) {
        for pending in &mut self.pending {
            pending.is_orphan = true;
            if pending.is_open {
                pending.close(self.open_copies);
                let text = "the connection has ended in the middle of the publish".to_owned();
                pending.refusal = Some(Box::new(Refusal { code: Code::Unspecified, text }));
            }
        }
    }

    pub(super) fn held_bytes(&self) -> usize {
        self.pending.capacity() * size_of::<Pending>()
            + self.unreleased.len() * UNRELEASED_ENTRY_BYTES
            + self.unanswered.len() * PUBLISH_BYTES
    }
}
