//! Tracks the MQTT subscriptions that are too new to have propagated to other brokers.
//!
//! A broker without a store sends a retained message twice: to the home for the retained table, and as a live copy to
//! the subscribers that it has learned of. A new subscription can read the table before the home has the message, and
//! also miss the live copy. The store therefore offers the value to new subscriptions.

use std::collections::BTreeMap;

use glocal_core::limits::MQTT_NEW_SUBSCRIPTION_MS;
use glocal_core::time::Time;

use super::Number;

/// New subscriptions by session and id, each with the time at which it stops being new.
#[derive(Debug, Default)]
pub(super) struct Newcomers {
    until: BTreeMap<(Number, u64), Time>,
    /// Earliest time of the next removal of expired entries.
    sweeps_at: Time,
}

impl Newcomers {
    pub(super) fn add(&mut self, subscription: (Number, u64), now: Time) {
        let until = now.plus_millis(MQTT_NEW_SUBSCRIPTION_MS);
        if now >= self.sweeps_at {
            self.until.retain(|_, until| *until > now);
            self.sweeps_at = until;
        }
        self.until.insert(subscription, until);
    }

    pub(super) fn remove(&mut self, subscription: (Number, u64)) {
        self.until.remove(&subscription);
    }

    /// Returns false if no subscription can be new. Every entry expires at most one period after `sweeps_at`.
    pub(super) const fn may_have_any(&self, now: Time) -> bool {
        now.0 < self.sweeps_at.plus_millis(MQTT_NEW_SUBSCRIPTION_MS).0
    }

    pub(super) fn contains(&self, subscription: (Number, u64), now: Time) -> bool {
        self.until.get(&subscription).is_some_and(|until| now < *until)
    }
}
