//! Estimates the round trip of a path without any queue, so that the [cap](super::cap) can tell an overflowing buffer
//! from a lossy link.
//!
//! A path that has become longer looks like a standing queue, and so does a host that is short of processor time. So
//! the least round trip expires, as in BBR. But a queue that many bridges keep filled never drains, and must not become
//! the baseline. An overflow therefore restores the least round trip, and suspends its expiry. That time grows while
//! the overflows recur, so one burst of losses is soon forgotten, and a crowded line is not.

use crate::time::Time;

/// Shortest delay that is a queue, in microseconds. A quarter of the baseline is added to it.
const QUEUE_MICROS_MIN: u64 = 5_000;
/// Time for which a longer round trip must last to become the baseline, in microseconds.
const EXPIRY_MICROS: u64 = 5_000_000;
/// Shortest and longest time for which an overflow suspends the expiry, in microseconds, and the factor of its growth.
const HOLD_MICROS_MIN: u64 = 20_000_000;
const HOLD_MICROS_MAX: u64 = 640_000_000;
const HOLD_FACTOR: u64 = 8;
/// Time within which losses belong to one overflow, in microseconds.
const OVERFLOW_MICROS: u64 = 1_000_000;

/// Baseline of one connection.
#[derive(Clone, Copy, Debug)]
pub(super) struct Baseline {
    micros: u64,
    /// Least round trip of the connection.
    least_micros: u64,
    /// Last time at which the round trip was near the baseline.
    confirmed_at: Time,
    /// Time of the last overflow, and the time for which it suspends the expiry.
    overflowed_at: Time,
    hold_micros: u64,
}

impl Baseline {
    pub(super) const fn new(micros: u64, now: Time) -> Self {
        Self { micros, least_micros: micros, confirmed_at: now, overflowed_at: now, hold_micros: 0 }
    }

    /// Returns true if a round trip is well above the baseline.
    pub(super) const fn is_queue(&self, rtt_micros: u64) -> bool {
        rtt_micros > self.micros + self.micros / 4 + QUEUE_MICROS_MIN
    }

    /// Applies the least of the recent round trips.
    pub(super) fn add(&mut self, recent_micros: u64, now: Time) {
        self.least_micros = self.least_micros.min(recent_micros);
        self.micros = self.micros.min(recent_micros);
        let is_held = now.micros_since(self.overflowed_at) < self.hold_micros;
        if !self.is_queue(recent_micros) {
            self.confirmed_at = now;
        } else if !is_held && now.micros_since(self.confirmed_at) > EXPIRY_MICROS {
            self.micros = recent_micros;
            self.confirmed_at = now;
        }
    }

    /// Notes more losses than the link alone explains.
    pub(super) fn on_overflow(&mut self, now: Time) {
        self.micros = self.least_micros;
        let since_micros = now.micros_since(self.overflowed_at);
        if since_micros < OVERFLOW_MICROS.min(self.hold_micros) {
            return;
        }
        let has_recurred = since_micros < 2 * self.hold_micros;
        self.hold_micros =
            if has_recurred { (HOLD_FACTOR * self.hold_micros).min(HOLD_MICROS_MAX) } else { HOLD_MICROS_MIN };
        self.overflowed_at = now;
    }
}
