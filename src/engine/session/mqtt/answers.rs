//! Publishes of QoS 1 and 2 that wait for their answer. Answers keep the order of the publishes.
//!
//! | the message | is acknowledged |
//! | --- | --- |
//! | went to a store | after the commit; never if it was refused, or if no answer comes |
//! | has missed a stream that may store it | never |
//! | is in no stream | when all reachable brokers with subscribers have it |
//!
//! A retained message also waits for the home, but only for a while: a home out of reach must not stop a site.

use std::collections::{BTreeSet, VecDeque};

use bytes::BytesMut;
use glocal_core::limits::{MQTT_COMMIT_MS_MAX, MQTT_LOGGED_TOPIC_BYTES_MAX, MQTT_RECEIVE_MAX, MQTT_RETAIN_MS_MAX};
use glocal_core::time::Time;
use glocal_wire::control::clip;
use glocal_wire::mqtt::{Code, Qos, Step, Version, encode};

use super::end::{Refusal, for_publish};
use super::peer::Peer;

/// Number of entries for which an empty queue keeps memory.
const KEEP_ENTRIES: usize = 8;

#[derive(Debug, Default)]
pub(super) struct Answers {
    pending: VecDeque<Pending>,
    /// Number of publishes that have left `pending`. The first one in it has the next number.
    answered: u64,
    /// Packet ids of QoS 2 that were accepted and not released. A publish with such an id is a repeat.
    unreleased: BTreeSet<u16>,
}

#[derive(Debug)]
struct Pending {
    id: u16,
    qos: Qos,
    /// Beginning of the topic, if only the log can tell a refusal.
    topic: Box<str>,
    since: Time,
    /// True if its connection has ended. It gets no answer, unless the client repeats it.
    is_orphan: bool,
    /// True until the message is published or refused. Notes about it may come earlier.
    is_open: bool,
    awaits_brokers: bool,
    store: Store,
    awaits_retaining: bool,
    refusal: Option<Box<Refusal>>,
}

/// Part of a store in a publish.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Store {
    Awaited,
    Committed,
    /// No stream has the name.
    None,
}

impl Pending {
    fn is_decided(&self) -> bool {
        let is_safe = self.store == Store::Committed || (self.store == Store::None && !self.awaits_brokers);
        !self.is_open && (self.refusal.is_some() || (is_safe && !self.awaits_retaining))
    }
}

impl Answers {
    /// Returns true if a new publish must wait for an answer.
    pub(super) fn is_full(&self) -> bool {
        self.pending.len() >= usize::from(MQTT_RECEIVE_MAX) && !self.is_open()
    }

    fn is_open(&self) -> bool {
        self.pending.back().is_some_and(|last| last.is_open)
    }

    /// Returns true if a publish of QoS 2 would exceed the broker's Receive Maximum.
    pub(super) fn is_over_window(&self, id: u16) -> bool {
        self.unreleased.len() >= usize::from(MQTT_RECEIVE_MAX) && !self.unreleased.contains(&id)
    }

    /// Returns the number for a publish, the same one for each attempt. Returns `None` for a repeat, which only gets its answer.
    pub(super) fn begin(&mut self, id: u16, qos: Qos, logged_topic: &str, now: Time) -> Option<u64> {
        if !self.is_open() {
            let is_new = qos != Qos::Two || self.unreleased.insert(id);
            if !is_new && let Some(first) = self.pending.iter_mut().find(|first| (first.id, first.qos) == (id, qos)) {
                first.is_orphan = false;
                return None;
            }
            let store = if is_new { Store::Awaited } else { Store::None };
            self.pending.push_back(Pending {
                id,
                qos,
                topic: clip(logged_topic.as_bytes(), MQTT_LOGGED_TOPIC_BYTES_MAX).into(),
                since: now,
                is_orphan: false,
                is_open: is_new,
                awaits_brokers: is_new,
                store,
                awaits_retaining: false,
                refusal: None,
            });
        }
        self.is_open().then_some(self.answered + self.pending.len() as u64)
    }

    fn find(&mut self, number: u64) -> Option<&mut Pending> {
        self.pending.get_mut(usize::try_from(number.checked_sub(self.answered + 1)?).ok()?)
    }

    /// Records that the current message is published, and for whom it waits.
    pub(super) fn accept(&mut self, number: Option<u64>, awaits_brokers: bool, is_at_store: bool, now: Time) {
        let Some(pending) = number.and_then(|number| self.find(number)) else { return };
        pending.is_open = false;
        pending.since = now;
        pending.awaits_brokers &= awaits_brokers;
        if !is_at_store {
            pending.store = Store::None;
        }
    }

    /// Records that the current message is not published.
    pub(super) fn reject(&mut self, number: Option<u64>, refusal: Refusal) {
        let Some(pending) = number.and_then(|number| self.find(number)) else { return };
        pending.is_open = false;
        pending.refusal = Some(Box::new(refusal));
    }

    /// Records that a publish must not be acknowledged.
    pub(super) fn refuse(&mut self, number: u64, refusal: Refusal) {
        if let Some(pending) = self.find(number) {
            pending.refusal.get_or_insert_with(|| Box::new(refusal));
        }
    }

    pub(super) fn await_retaining(&mut self, number: Option<u64>) {
        if let Some(pending) = number.and_then(|number| self.find(number)) {
            pending.awaits_retaining = true;
        }
    }

    /// Records that the home has answered about a retained message. Returns false if the wait for that has ended before.
    pub(super) fn end_retaining(&mut self, number: u64) -> bool {
        self.find(number).is_some_and(|pending| std::mem::take(&mut pending.awaits_retaining))
    }

    pub(super) fn on_delivered(&mut self, number: u64) {
        if let Some(pending) = self.find(number) {
            pending.awaits_brokers = false;
        }
    }

    /// Records that a store has committed a message, or has no stream for it.
    pub(super) fn on_stored(&mut self, number: u64, is_committed: bool) {
        if let Some(pending) = self.find(number).filter(|pending| pending.store == Store::Awaited) {
            pending.store = if is_committed { Store::Committed } else { Store::None };
        }
    }

    /// Handles `PUBREL`. Returns false for an unknown id.
    pub(super) fn release(&mut self, id: u16) -> bool {
        self.unreleased.remove(&id)
    }

    /// Returns the time at which the first publish has waited too long.
    pub(super) fn wakes_at(&self) -> Option<Time> {
        let first = self.pending.front().filter(|first| !first.is_open)?;
        if first.awaits_retaining {
            return Some(first.since.plus_millis(MQTT_RETAIN_MS_MAX));
        }
        (first.store == Store::Awaited).then(|| first.since.plus_millis(MQTT_COMMIT_MS_MAX))
    }

    /// Ends a wait of the first publish that has lasted too long. Returns true if it was the one for its retaining.
    pub(super) fn expire(&mut self, now: Time) -> bool {
        let is_due = self.wakes_at().is_some_and(|time| time <= now);
        let Some(first) = self.pending.front_mut().filter(|_| is_due) else { return false };
        if first.awaits_retaining {
            first.awaits_retaining = false;
            return true;
        }
        let text = "the stream has not answered in time, and may or may not have the message".to_owned();
        first.refusal.get_or_insert_with(|| Box::new(Refusal { code: Code::Unspecified, text }));
        false
    }

    /// Appends the answers that are due.
    ///
    /// # Errors
    /// A refusal in MQTT 3.1.1, where only the end of the connection can tell it.
    pub(super) fn write(&mut self, peer: &Peer, out: &mut BytesMut) -> Result<(), Refusal> {
        while self.pending.front().is_some_and(Pending::is_decided)
            && let Some(Pending { id, qos, topic, is_orphan, refusal, .. }) = self.pending.pop_front()
        {
            self.answered += 1;
            if refusal.is_some() && qos == Qos::Two {
                self.unreleased.remove(&id);
            }
            let step = if qos == Qos::Two { Step::Received } else { Step::Ack };
            match refusal {
                _ if is_orphan => {}
                None => encode::step(out, peer.version, step, id, Code::Success, &[]),
                Some(refusal) if peer.version == Version::V3 => {
                    return Err(Refusal { text: format!("{} (topic {topic})", refusal.text), ..*refusal });
                }
                Some(refusal) => {
                    let problem = peer.problem(&refusal.text, 0);
                    encode::step(out, peer.version, step, id, for_publish(refusal.code), problem.bytes());
                }
            }
        }
        if self.pending.is_empty() {
            self.pending.shrink_to(KEEP_ENTRIES);
        }
        Ok(())
    }

    /// Records the end of the connection. The results of its publishes still decide whether a repeat is published.
    pub(super) fn orphan(&mut self) {
        for pending in &mut self.pending {
            pending.is_orphan = true;
            if std::mem::take(&mut pending.is_open) {
                let text = "the connection has ended in the middle of the publish".to_owned();
                pending.refusal = Some(Box::new(Refusal { code: Code::Unspecified, text }));
            }
        }
    }

    pub(super) fn held_bytes(&self) -> usize {
        self.pending.capacity() * size_of::<Pending>() + self.unreleased.len() * size_of::<u64>()
    }
}
