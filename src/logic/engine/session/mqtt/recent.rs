//! Ensures that the last value that a new MQTT subscription receives for a topic is the current retained value.
//!
//! A retained message travels twice: to the store, and as a live copy to the subscribers. A new subscription has two
//! races with it.
//!
//! - The live copy arrives before the older value that the subscription has read. The session then skips that value.
//! - The publisher's broker does not know the subscription yet, and the store gets the message after the read. A
//!   session store then offers the value, and any other session [reads again](super::reading). Both skip the topics
//!   that have had a live copy.

use std::collections::{BTreeMap, VecDeque};

use glocal_core::hash::fnv1a;
use glocal_core::limits::MQTT_NEW_SUBSCRIPTION_MS;
use glocal_core::mqtt::stored::Delivery;
use glocal_core::time::Time;

/// Maximum number of topics with newly retained messages that a session remembers.
const MQTT_LIVE_TOPICS_MAX: usize = 16_384;
/// Time that an offered value waits for its live copy, in milliseconds.
const MQTT_LIVE_COPY_WAIT_MS: u64 = 500;

/// Tolerance for the age of a value that was replicated from another store, in milliseconds. The age excludes the
/// transit time, which varies.
const MQTT_AGE_ERROR_MS: u64 = 100;

/// Retained messages that have changed since a session's newest subscriptions began.
#[derive(Debug, Default)]
pub(super) struct RecentRetained {
    /// Time of the newest subscription.
    subscribed_at: Time,
    /// Time until which the store may offer values. `None` afterwards.
    ends_at: Option<Time>,
    /// Topics by the hashes of their names.
    topics: BTreeMap<u64, LastValue>,
    /// Offered values in the order of their arrival, each with the time at which it is due.
    offered: VecDeque<(Time, Delivery)>,
    offered_bytes: usize,
}

/// Latest new value of a topic that the client has received or published.
#[derive(Clone, Copy, Debug)]
struct LastValue {
    at: Time,
    /// Publication time of a value from the store's table, or `None` for a live copy.
    published_at: Option<Time>,
}

impl RecentRetained {
    /// Records a new subscription that receives retained values.
    pub(super) const fn subscribe(&mut self, now: Time) {
        self.subscribed_at = now;
        // The store begins its period later, and its offers wait for a commit.
        self.ends_at = Some(now.plus_millis(2 * MQTT_NEW_SUBSCRIPTION_MS));
    }

    /// Records a live message with the retain flag.
    pub(super) fn note_live(&mut self, name: &[u8], at: Time) {
        self.note(name, LastValue { at, published_at: None });
    }

    /// Records that the client has received a value from the store's table. The value may be older than an earlier live
    /// copy, so offers that were published since `published_at` are accepted again.
    pub(super) fn note_stored(&mut self, name: &[u8], published_at: Time, at: Time) {
        self.note(name, LastValue { at, published_at: Some(published_at) });
    }

    /// Records that the client has received the value that a subscription has read. If the client has subscribed again
    /// since a live copy arrived, that value may be older than the copy. The copy must then not hide the store's offer.
    pub(super) fn note_initial(&mut self, name: &[u8], published_at: Time) {
        if let Some(seen) = self.topics.get_mut(&key(name)) {
            seen.published_at = Some(published_at);
        }
    }

    fn note(&mut self, name: &[u8], seen: LastValue) {
        if !self.is_full() {
            self.topics.insert(key(name), seen);
        }
    }

    fn is_full(&self) -> bool {
        self.topics.len() >= MQTT_LIVE_TOPICS_MAX
    }

    /// Returns true if the client has received a new value of a topic after `since`.
    pub(super) fn has_changed(&self, name: &[u8], since: Time) -> bool {
        self.topics.get(&key(name)).is_some_and(|seen| seen.at > since)
    }

    /// Returns true if the client has received a new value of a topic after its newest subscription.
    pub(super) fn is_superseded(&self, name: &[u8]) -> bool {
        self.has_changed(name, self.subscribed_at)
    }

    /// Returns true if it is certain that the client has neither a live copy of a topic nor a value that is newer than
    /// `published_at`.
    pub(super) fn lacks(&self, name: &[u8], published_at: Time) -> bool {
        let latest = published_at.plus_millis(MQTT_AGE_ERROR_MS);
        let is_older = |seen: &LastValue| seen.published_at.is_some_and(|at| at <= latest);
        !self.is_full() && self.topics.get(&key(name)).is_none_or(is_older)
    }

    /// Keeps a value that the store has offered. Returns false if the waiting values exceed `capacity_bytes`.
    pub(super) fn offer(&mut self, value: Delivery, capacity_bytes: usize, now: Time) -> bool {
        if self.offered_bytes > capacity_bytes {
            return false;
        }
        self.offered_bytes += held_bytes(&value);
        self.offered.push_back((now.plus_millis(MQTT_LIVE_COPY_WAIT_MS), value));
        true
    }

    /// Removes the first offered value that has waited long enough.
    pub(super) fn pop_due(&mut self, now: Time) -> Option<Delivery> {
        let (due, _) = self.offered.front()?;
        if *due > now {
            return None;
        }
        let (_, value) = self.offered.pop_front()?;
        self.offered_bytes -= held_bytes(&value);
        Some(value)
    }

    /// Makes the values that are due wait again, because earlier messages must be sent first.
    pub(super) fn postpone(&mut self, now: Time) {
        if let Some((due, _)) = self.offered.front_mut()
            && *due <= now
        {
            *due = now.plus_millis(MQTT_LIVE_COPY_WAIT_MS);
        }
    }

    /// Returns true if the period for offers has expired, and no offered value is pending.
    pub(super) fn poll_ended(&mut self, now: Time) -> bool {
        self.ends_at.take_if(|time| *time <= now);
        self.ends_at.is_none() && self.offered.is_empty()
    }

    pub(super) fn wakes_at(&self) -> Option<Time> {
        self.offered.front().map(|(due, _)| *due).or(self.ends_at)
    }

    pub(super) fn held_bytes(&self) -> usize {
        // The nodes of the map may be half empty, so each topic counts twice.
        size_of::<Self>() + self.offered_bytes + self.topics.len() * 2 * size_of::<(u64, LastValue)>()
    }
}

fn key(name: &[u8]) -> u64 {
    fnv1a(name.iter().copied())
}

fn held_bytes(value: &Delivery) -> usize {
    size_of::<(Time, Delivery)>() + value.message.len()
}
