//! The queue of publishers that wait for the window of one target. It serves them in the order of their arrival.
//!
//! A publisher may use only the capacity that the publishers ahead of it do not need. So all publishers proceed at once
//! when enough capacity is freed. A waiting publisher retries at each tick, and loses its position if it stops
//! retrying.

use std::collections::BTreeMap;

use crate::time::Time;

/// Time for which a publisher keeps its position without retrying, in milliseconds. It spans many ticks, even on a busy
/// machine.
const POSITION_TIMEOUT_MS: u64 = 250;
/// Maximum number of publishers for which capacity is reserved. This limits the work for each request.
const RESERVED_MAX: usize = 32;

#[derive(Debug)]
struct Waiter {
    publisher: u64,
    bytes: usize,
    retried_at: Time,
}

impl Waiter {
    fn has_expired(&self, now: Time) -> bool {
        now >= self.retried_at.plus_millis(POSITION_TIMEOUT_MS)
    }
}

/// Waiting publishers, each with the size of its next message.
#[derive(Debug, Default)]
pub(super) struct Waiters {
    by_ticket: BTreeMap<u64, Waiter>,
    /// Tickets by publisher.
    tickets: BTreeMap<u64, u64>,
}

impl Waiters {
    /// Returns the bytes that are reserved for the publishers ahead of `publisher`.
    pub(super) fn bytes_ahead(&mut self, publisher: u64, now: Time) -> usize {
        while let Some(first) = self.by_ticket.values().next()
            && first.publisher != publisher
            && first.has_expired(now)
        {
            self.leave(first.publisher);
        }
        let ahead = self.by_ticket.values().take(RESERVED_MAX).take_while(|waiter| waiter.publisher != publisher);
        ahead.filter(|waiter| !waiter.has_expired(now)).map(|waiter| waiter.bytes).sum()
    }

    /// Appends a publisher to the queue, or renews its position.
    pub(super) fn wait(&mut self, publisher: u64, bytes: usize, now: Time) {
        let next = self.by_ticket.last_key_value().map_or(0, |(ticket, _)| ticket + 1);
        let ticket = *self.tickets.entry(publisher).or_insert(next);
        self.by_ticket.insert(ticket, Waiter { publisher, bytes, retried_at: now });
    }

    pub(super) fn leave(&mut self, publisher: u64) {
        if let Some(ticket) = self.tickets.remove(&publisher) {
            self.by_ticket.remove(&ticket);
        }
    }
}
