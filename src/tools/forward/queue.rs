//! The bounded queue of `glocal forward`: messages that were pulled (*leased*) from the source stream, and that the
//! receiver has not confirmed. The source adds them, and the target removes them.
//!
//! The source pulls only while the queue has capacity, so memory does not grow with the backlog. It also stops while
//! the oldest message is near the end of its lease. A slow receiver therefore causes no redelivery, and no lease has to
//! be extended.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use glocal_client::{Acknowledgement, Class, Client, Publish, Pulled};
use glocal_core::limits::{CLIENT_IN_FLIGHT_DEFAULT, REPLICATION_WINDOW_BYTES_MAX};
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::life::Lifetime;
use crate::log::Log;
use crate::undecided::{Refused, Undecided};

/// Length of a lease. If the command is killed, its next run waits this long.
pub(crate) const LEASE: Duration = Duration::from_secs(5);
/// Longest wait of a pull for its first message.
pub(crate) const PULL_WAIT: Duration = Duration::from_secs(2);
/// Age of the oldest message at which the source stops pulling. A pull that starts earlier completes within that
/// message's lease.
const PULL_AGE_MAX: Duration = Duration::from_secs(2);
/// Timeout for a response from the source's store.
pub(crate) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
/// Time for which messages stay in memory while the receiver accepts none. They are then pulled again, because their
/// owner may have deleted them, or another running forward may have sent them.
pub(crate) const HOLD_TIME_MAX: Duration = Duration::from_secs(30);
/// Idle time after which a forward stops reporting a wait for its receiver. Leased messages are redelivered sooner.
pub(crate) const IDLE_TIMEOUT: Duration = Duration::from_secs(15);
/// Number of confirmed messages that are remembered. It exceeds the number of acknowledgements that can be in transit.
const CONFIRMED_MAX: usize = 4 * CLIENT_IN_FLIGHT_DEFAULT;

/// A delivery, with the connection on which it is acknowledged.
pub(crate) struct Lease {
    pub(crate) pulled: Pulled,
    pub(crate) stored_ns: u64,
    pub(crate) client: Client,
    pub(crate) life: Lifetime,
    /// Age of the message at its delivery, by the clock of its store.
    pub(crate) age_ms: u64,
}

/// A leased message that the receiver has not confirmed.
pub(crate) struct Entry {
    pub(crate) lease: Lease,
    /// The message for a tenant. A table gets the delivery itself.
    publish: Option<Publish>,
    bytes: usize,
    pulled_at: Instant,
}

/// Messages in the order of their delivery.
#[derive(Default)]
pub(crate) struct Queue {
    entries: RefCell<VecDeque<Entry>>,
    bytes: Cell<usize>,
    /// Number of messages that the target may have in flight. It is 0 while the target waits.
    window: Cell<usize>,
    /// True if queued messages were dropped unsent (a *gap*). The store delivers them again, and later ones must not
    /// overtake them.
    has_gap: Cell<bool>,
    /// Times and sequences of the last confirmed messages. If their acknowledgements are lost, their redeliveries need
    /// not be forwarded again.
    confirmed: RefCell<BTreeSet<(u64, u64)>>,
    /// Sequences of the messages that were dropped unsent, until the source takes them.
    abandoned: RefCell<Vec<u64>>,
    /// Messages that have left the queue after a refusal, and that their stream will deliver again.
    pub(crate) undecided: RefCell<Undecided>,
    added: Notify,
    freed: Notify,
}

impl Lease {
    /// Acknowledges the message, and does not wait for the commit.
    pub(crate) async fn acknowledge(&self) {
        self.respond(Bytes::from_static(b"+ACK")).await;
    }

    /// Returns the message to its stream, which delivers it again after the delay.
    pub(crate) async fn retry(&self, delay: Duration) {
        self.respond(format!("-NAK {}ms", delay.as_millis()).into()).await;
    }

    async fn respond(&self, body: Bytes) {
        let subject = self.pulled.message.reply().unwrap_or_default();
        let publish = Publish { class: Some(Class::Ctrl), ..Publish::new(subject, body) };
        if self.client.publish_with(publish).await.is_err() {
            // Close the connection, or each further acknowledgement would wait just as long. The source reconnects.
            self.client.close().await;
        }
    }

    /// Makes the message a dead letter. If that fails, the message is redelivered and fails in the same way again.
    pub(crate) async fn give_up(&self, reason: &str, log: &Log<'_>) {
        let streams = self.client.streams(RESPONSE_TIMEOUT).patient();
        match streams.acknowledge(&self.pulled, Acknowledgement::Terminate(reason)).await {
            Ok(()) => log.count_dead(self.pulled.seq, reason),
            Err(error) if error.is_outage() => self.client.close().await,
            Err(_) => {}
        }
    }

    const fn key(&self) -> (u64, u64) {
        (self.stored_ns, self.pulled.seq)
    }
}

impl Entry {
    /// Describes the message as a refusal without a SQLSTATE.
    pub(crate) fn refused(&self) -> Refused<'_> {
        let Pulled { message, seq, .. } = &self.lease.pulled;
        Refused { subject: message.subject(), seq: *seq, bytes: self.bytes, ..Refused::default() }
    }

    fn age_ms(&self) -> u64 {
        self.lease.age_ms.saturating_add(u64::try_from(self.pulled_at.elapsed().as_millis()).unwrap_or(u64::MAX))
    }
}

/// Methods for the source.
impl Queue {
    pub(crate) fn take_abandoned(&self) -> Vec<u64> {
        self.abandoned.take()
    }

    /// Waits for capacity, and returns the number of messages to pull. Returns `None` once after a gap.
    pub(crate) async fn wait_for_capacity(&self) -> Option<usize> {
        loop {
            if self.has_gap.take() {
                return None;
            }
            let window = self.window.get();
            // One window is in flight while the next one is pulled.
            let free = (2 * window).saturating_sub(self.entries.borrow().len());
            let is_fresh = self.oldest_age().is_none_or(|age| age < PULL_AGE_MAX);
            // Wait until more than half a window is free, so that pulls are not tiny.
            if free > window / 2 && self.bytes.get() < 2 * REPLICATION_WINDOW_BYTES_MAX && is_fresh {
                return Some(free);
            }
            self.freed.notified().await;
        }
    }

    /// Waits for at most one lease until the queued messages are acknowledged.
    pub(crate) async fn await_acknowledgements(&self) {
        let _ = tokio::time::timeout(LEASE, self.wait_until_empty()).await;
    }

    /// Appends a message. After a gap, it is dropped instead, so that it cannot overtake the redeliveries.
    pub(crate) fn push(&self, lease: Lease, publish: Option<Publish>) {
        if self.has_gap.get() {
            return self.abandoned.borrow_mut().push(lease.pulled.seq);
        }
        let message = &lease.pulled.message;
        let envelope_bytes = match &publish {
            Some(publish) => {
                let header_bytes: usize = publish.headers.iter().map(|(name, value)| name.len() + value.len()).sum();
                publish.subject.len() + header_bytes
            }
            None => message.subject().len() + message.header_block().len(),
        };
        let bytes = envelope_bytes + message.payload().len();
        self.bytes.set(self.bytes.get() + bytes);
        self.entries.borrow_mut().push_back(Entry { lease, publish, bytes, pulled_at: Instant::now() });
        self.added.notify_one();
    }

    /// Returns true if a delivery is a redelivery of a message that the receiver has confirmed.
    pub(crate) fn is_confirmed(&self, lease: &Lease) -> bool {
        // After 'glocal stream seek', a message is a first delivery again, and the user wants it to be forwarded.
        lease.pulled.deliveries > 1 && self.confirmed.borrow().contains(&lease.key())
    }

    /// Waits until no message is left, and forgets any gap.
    pub(crate) async fn emptied(&self) {
        self.wait_until_empty().await;
        self.has_gap.set(false);
    }

    async fn wait_until_empty(&self) {
        while !self.is_empty() {
            self.freed.notified().await;
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.entries.borrow().len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.entries.borrow().is_empty()
    }
}

/// Methods for the target.
impl Queue {
    pub(crate) async fn added(&self) {
        self.added.notified().await;
    }

    /// Returns the publish at `index` with its remaining lifetime in its headers, its size, and true if it carries a
    /// time to live.
    pub(crate) fn publish_at(&self, index: usize, with_ttl: bool) -> Option<(Publish, usize, bool)> {
        let entries = self.entries.borrow();
        let entry = entries.get(index)?;
        let mut publish = entry.publish.clone()?;
        entry.lease.life.add_remaining(&mut publish.headers, entry.age_ms(), with_ttl);
        Some((publish, entry.bytes, with_ttl && entry.lease.life.has_ttl()))
    }

    /// Returns the subject of the first message.
    pub(crate) fn first_subject(&self) -> String {
        self.entries
            .borrow()
            .front()
            .and_then(|entry| Some(entry.publish.as_ref()?.subject.clone()))
            .unwrap_or_default()
    }

    /// Returns up to `count` deliveries, starting at position `first`. The batch ends with the message that fills the
    /// byte window.
    pub(crate) fn batch(&self, first: usize, count: usize) -> Vec<Pulled> {
        let mut batch = Vec::new();
        let mut bytes = 0;
        for entry in self.entries.borrow().iter().skip(first).take(count) {
            if bytes >= REPLICATION_WINDOW_BYTES_MAX {
                break;
            }
            bytes += entry.bytes;
            batch.push(entry.lease.pulled.clone());
        }
        batch
    }

    pub(crate) fn remove(&self, index: usize) -> Option<Entry> {
        let entry = self.entries.borrow_mut().remove(index)?;
        self.bytes.set(self.bytes.get() - entry.bytes);
        self.freed.notify_one();
        Some(entry)
    }

    /// Applies `test` to the undecided messages and the message at `index`. Returns false if there are no undecided
    /// messages, or no message at `index`.
    pub(crate) fn test_undecided(&self, index: usize, test: impl FnOnce(&Undecided, Refused<'_>) -> bool) -> bool {
        let undecided = self.undecided.borrow();
        !undecided.is_empty() && self.entries.borrow().get(index).is_some_and(|entry| test(&undecided, entry.refused()))
    }

    /// Records that a message was stored or given up. Returns true if it was undecided.
    pub(crate) fn remove_undecided(&self, lease: &Lease) -> bool {
        let mut undecided = self.undecided.borrow_mut();
        !undecided.is_empty() && undecided.remove(lease.pulled.message.subject(), lease.pulled.seq)
    }

    pub(crate) fn note_confirmed(&self, lease: &Lease) {
        let mut confirmed = self.confirmed.borrow_mut();
        confirmed.insert(lease.key());
        if confirmed.len() > CONFIRMED_MAX {
            confirmed.pop_first();
        }
    }

    pub(crate) fn window(&self) -> usize {
        self.window.get()
    }

    pub(crate) fn set_window(&self, window: usize) {
        self.window.set(window);
        self.freed.notify_one();
    }

    /// Drops all queued messages if the first one has waited longer than `patience`, or if one has expired. Their
    /// stream delivers them again. None may be in flight.
    pub(crate) fn abandon_after(&self, patience: Duration) {
        let has_expired = self.entries.borrow().iter().any(|entry| entry.lease.life.has_expired(entry.age_ms()));
        if has_expired || self.oldest_age().is_some_and(|age| age > patience) {
            self.abandon();
        }
    }

    /// Drops all queued messages. The source then begins again with the oldest unacknowledged one. None may be in
    /// flight.
    pub(crate) fn abandon(&self) {
        self.abandoned.borrow_mut().extend(self.entries.take().into_iter().map(|entry| entry.lease.pulled.seq));
        self.bytes.set(0);
        self.has_gap.set(true);
        self.freed.notify_one();
    }

    fn oldest_age(&self) -> Option<Duration> {
        self.entries.borrow().front().map(|entry| entry.pulled_at.elapsed())
    }
}
