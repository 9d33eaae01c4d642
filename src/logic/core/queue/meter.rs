//! Usage counters of one client's session, for reports. They are updated once for each turn or batch, and nothing here
//! makes decisions.

use std::sync::atomic::{AtomicUsize, Ordering};

use crate::count::Counter;

/// Counters of one session. Its lanes count the messages that it receives.
#[derive(Debug, Default)]
pub struct Meter {
    /// Accepted publishes.
    pub published: Counter,
    /// Bytes of their payloads.
    pub published_bytes: Counter,
    /// Publishes that policy or a rate limit has refused.
    pub refused: Counter,
    /// Messages that were dropped after they were queued in the session's lanes.
    pub expired: Counter,
    /// Processor time of the session's turns, in nanoseconds.
    pub nanos: Counter,
    subscriptions: AtomicUsize,
    reserved_bytes: AtomicUsize,
}

impl Meter {
    /// Returns the number of subscriptions.
    pub fn subscriptions(&self) -> usize {
        self.subscriptions.load(Ordering::Relaxed)
    }

    pub(crate) fn set_subscriptions(&self, count: usize) {
        self.subscriptions.store(count, Ordering::Relaxed);
    }

    /// Returns the memory that is reserved for the connection and its subscriptions, in bytes.
    pub fn reserved_bytes(&self) -> usize {
        self.reserved_bytes.load(Ordering::Relaxed)
    }

    /// Counts reserved memory.
    pub fn reserve(&self, bytes: usize) {
        self.reserved_bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Ends a reservation that [`Self::reserve`] has counted.
    pub fn release(&self, bytes: usize) {
        self.reserved_bytes.fetch_sub(bytes, Ordering::Relaxed);
    }
}
