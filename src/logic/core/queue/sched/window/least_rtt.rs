//! Estimates a path's minimum round-trip time for congestion control: the time without a queue of the sender's own.
//!
//! It is measured afresh from time to time, because a path may become longer, and because other flows may keep a queue
//! filled. The window is small meanwhile, so that the sender's own queue is not measured.

use crate::time::Time;

/// Age at which the least round trip is measured afresh: the longer of these microseconds and round trips.
const AGE_MICROS_MIN: u64 = 10_000_000;
const AGE_ROUND_TRIPS: u64 = 40;
/// Least length of a measurement, in microseconds.
const MEASURING_MICROS_MIN: u64 = 10_000;

/// Least round trip, and the state of its measurement.
#[derive(Clone, Copy, Debug)]
pub(super) struct LeastRtt {
    micros: u64,
    /// The same of full packets. These are sent while the whole window is in use.
    full_micros: Option<u64>,
    measured: Time,
    measuring: Option<Measuring>,
}

#[derive(Clone, Copy, Debug)]
struct Measuring {
    until: Time,
    least_micros: u64,
}

impl LeastRtt {
    pub(super) const fn new(micros: u64, now: Time) -> Self {
        Self { micros, full_micros: None, measured: now, measuring: None }
    }

    /// Returns the least round trip of full packets. They are acknowledged in pairs, which take `pair_micros` to pass
    /// the link. So it may exceed that of a small packet by this much, without any queue.
    pub(super) fn micros(&self, pair_micros: u64) -> u64 {
        self.full_micros.map_or(self.micros, |full_micros| full_micros.min(self.micros.saturating_add(pair_micros)))
    }

    pub(super) const fn is_measuring(&self) -> bool {
        self.measuring.is_some()
    }

    /// Applies a round trip. `is_limited` is true if the sender has not used its window.
    pub(super) fn add(&mut self, micros: u64, is_limited: bool, now: Time) {
        self.micros = self.micros.min(micros);
        if !is_limited {
            self.full_micros = Some(self.full_micros.map_or(micros, |least| least.min(micros)));
        }
        if let Some(measuring) = &mut self.measuring {
            measuring.least_micros = measuring.least_micros.min(micros);
            if now >= measuring.until {
                *self = Self { full_micros: Some(measuring.least_micros), ..Self::new(measuring.least_micros, now) };
            }
        } else if is_limited && micros <= self.micros.saturating_add(self.micros / 16) {
            self.measured = now;
        } else if now.micros_since(self.measured) > self.micros.saturating_mul(AGE_ROUND_TRIPS).max(AGE_MICROS_MIN) {
            let lasts = micros.saturating_mul(2).max(MEASURING_MICROS_MIN);
            self.measuring = Some(Measuring { until: now.plus_micros(lasts), least_micros: micros });
        }
    }
}
