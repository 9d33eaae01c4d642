//! Order of the work of one tenant. Streams and consumers without work have no entry, and cost nothing.

use std::collections::BTreeSet;

use glocal_core::limits::COMMIT_QUANTUM_BYTES;
use glocal_core::time::{Time, Timers};

use super::Place;

/// Times at which streams and consumers have work. A time may be too early, but never too late.
#[derive(Debug, Default)]
pub(super) struct Agenda {
    timers: Timers<Place>,
    /// Streams that may break their retention rules. Their work comes first, so no client sees that state.
    pub(super) unsettled: BTreeSet<Place>,
    /// Consumers that wait for a congested broker.
    pub(super) blocked: BTreeSet<Place>,
    /// Cost by which timed work is ahead of operations. While both wait, each gets half of the tenant's share.
    lead: u64,
}

impl Agenda {
    /// Returns the place for the next step. Returns `None` if no work is due, or if it is the turn of the waiting operation.
    pub(super) fn next(&mut self, now: Time, has_operation: bool) -> Option<Place> {
        let due = self.timers.due(now).next();
        if due.is_none() || !has_operation {
            self.lead = 0;
        }
        self.unsettled.first().copied().or(due.filter(|_| self.lead < COMMIT_QUANTUM_BYTES))
    }

    pub(super) const fn charge(&mut self, is_timed: bool, cost: u64) {
        self.lead = if is_timed { self.lead + cost } else { self.lead.saturating_sub(cost) };
    }

    /// Gives a place a step at `time` or earlier.
    pub(super) fn wake(&mut self, place: Place, time: Time) {
        self.timers.wake(place, time);
    }

    /// Makes all places compute their times again, after a jump of the clock.
    pub(super) fn wake_all(&mut self, now: Time) {
        for place in self.timers.due(Time(u64::MAX)).collect::<Vec<_>>() {
            self.wake(place, now);
        }
    }

    /// Replaces the time of a place.
    pub(super) fn set(&mut self, place: Place, time: Option<Time>) {
        self.timers.set(place, time);
    }

    pub(super) fn wakes_at(&self) -> Option<Time> {
        if self.unsettled.is_empty() { self.timers.first() } else { Some(Time::default()) }
    }
}
