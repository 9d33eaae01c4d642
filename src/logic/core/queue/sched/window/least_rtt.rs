//! Estimates a path's minimum round-trip time for congestion control: the time without a queue that the sender itself
//! has caused.
//!
//! The minimum is measured afresh from time to time, because a path may become longer, and because other flows may keep
//! a queue filled. The window is small during a measurement, so that the sender's queue does not distort it.

use crate::time::Time;

/// Age at which the minimum is measured afresh, in microseconds. [`AGE_ROUND_TRIPS`] applies if it is longer.
const AGE_MICROS_MIN: u64 = 10_000_000;
/// Age at which the minimum is measured afresh, in round trips.
const AGE_ROUND_TRIPS: u64 = 40;
/// Minimum duration of a measurement, in microseconds.
const MEASUREMENT_MICROS_MIN: u64 = 10_000;

/// Minimum round-trip time, and the state of its measurement.
#[derive(Clone, Copy, Debug)]
pub(super) struct MinRtt {
    micros: u64,
    /// Minimum round-trip time of full packets, which are sent while the whole window is in use.
    full_micros: Option<u64>,
    measured_at: Time,
    measurement: Option<Measurement>,
}

/// Measurement in progress.
#[derive(Clone, Copy, Debug)]
struct Measurement {
    until: Time,
    least_micros: u64,
}

impl MinRtt {
    pub(super) const fn new(micros: u64, now: Time) -> Self {
        Self { micros, full_micros: None, measured_at: now, measurement: None }
    }

    /// Returns the minimum round-trip time of full packets. They are acknowledged in pairs, which take `pair_micros` to
    /// pass the link. So even without a queue, their time may exceed that of a small packet by `pair_micros`.
    pub(super) fn micros(&self, pair_micros: u64) -> u64 {
        match self.full_micros {
            Some(full_micros) => full_micros.min(self.micros.saturating_add(pair_micros)),
            None => self.micros,
        }
    }

    pub(super) const fn is_measuring(&self) -> bool {
        self.measurement.is_some()
    }

    /// Adds a round-trip sample. `is_limited` is true if the sender has not filled its window.
    pub(super) fn add(&mut self, micros: u64, is_limited: bool, now: Time) {
        self.micros = self.micros.min(micros);
        if !is_limited {
            self.full_micros = Some(self.full_micros.unwrap_or(micros).min(micros));
        }
        if let Some(measuring) = &mut self.measurement {
            measuring.least_micros = measuring.least_micros.min(micros);
            if now >= measuring.until {
                *self = Self { full_micros: Some(measuring.least_micros), ..Self::new(measuring.least_micros, now) };
            }
        } else if is_limited && micros <= self.micros.saturating_add(self.micros / 16) {
            // A sample within a sixteenth of the minimum, taken without a full window, confirms the minimum.
            self.measured_at = now;
        } else if now.micros_since(self.measured_at) > self.micros.saturating_mul(AGE_ROUND_TRIPS).max(AGE_MICROS_MIN) {
            // The minimum is old, so a measurement of two round trips begins.
            let duration_micros = micros.saturating_mul(2).max(MEASUREMENT_MICROS_MIN);
            self.measurement = Some(Measurement { until: now.plus_micros(duration_micros), least_micros: micros });
        }
    }
}
