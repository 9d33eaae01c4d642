//! Order of the work of one tenant. Streams and consumers without work have no entry, and cost nothing.

use std::collections::{BTreeMap, BTreeSet};

use glocal_core::limits::{COMMIT_QUANTUM_BYTES, SETTLING_STEPS_MAX, SETTLING_STEPS_MIN};
use glocal_core::time::{Time, Timers};

use super::Place;

/// Times at which streams and consumers have work. A time may be too early, but never too late.
#[derive(Debug, Default)]
pub(super) struct Agenda {
    timers: Timers<Place>,
    /// Streams that may break their retention rules, each with a number of steps. These steps come first, so that no client
    /// sees that state.
    unsettled: BTreeMap<u32, u64>,
    /// Streams for which these steps were not enough. They continue as timed work, so that the tenant's other streams go on.
    behind: BTreeSet<u32>,
    /// Consumers that wait for a congested broker, or for credit.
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
        let unsettled = self.unsettled.first_key_value().map(|(stream, _)| (*stream, 0));
        unsettled.or(due.filter(|_| self.lead < COMMIT_QUANTUM_BYTES))
    }

    /// Notes that a stream may break its retention rules. `more_steps` are those that a large message needs to make its room.
    pub(super) fn unsettle(&mut self, stream: u32, more_steps: u64) {
        let steps = if self.behind.contains(&stream) { SETTLING_STEPS_MIN } else { SETTLING_STEPS_MAX };
        let left = self.unsettled.entry(stream).or_default();
        *left = steps.max(*left) + more_steps;
    }

    /// Counts a step after which a stream is still not settled.
    pub(super) fn note_settling(&mut self, stream: u32) {
        let Some(left) = self.unsettled.get_mut(&stream) else { return };
        *left -= 1;
        if *left == 0 {
            self.unsettled.remove(&stream);
            self.behind.insert(stream);
        }
    }

    /// Notes that a stream keeps its rules, or cannot make progress.
    pub(super) fn note_settled(&mut self, stream: u32) {
        self.unsettled.remove(&stream);
        self.behind.remove(&stream);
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
