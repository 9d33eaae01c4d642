//! Tracks the recent maxima of the delivery rate and of bursts of acknowledgements, from which congestion control sizes
//! its window.

use crate::limits::{SEND_BURST_MICROS_MAX, SEND_BURST_MICROS_MIN};
use crate::time::Time;

/// Number of periods with full additions for bursts before smaller ones are tried.
const BURST_PERIODS: u8 = 8;

/// Windowed maximum over the last one to two periods. Periods without values do not count.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct WindowedMax {
    /// Maximum of the previous period.
    previous: u64,
    /// Maximum of the current period, which began at `since`.
    current: u64,
    since: Time,
}

impl WindowedMax {
    pub(super) fn add(&mut self, value: u64, now: Time, period_micros: u64) {
        if now.micros_since(self.since) > period_micros {
            *self = Self { previous: self.current, current: 0, since: now };
        }
        self.current = self.current.max(value);
    }

    /// Forgets all other values.
    pub(super) const fn replace(&mut self, value: u64, now: Time) {
        *self = Self { previous: 0, current: value, since: now };
    }

    pub(super) fn value(&self) -> u64 {
        self.current.max(self.previous)
    }
}

/// Decides how much is added to the window for bursts.
///
/// A window that is too small for bursts lowers the rate, and the lower rate makes the window smaller. So less is added
/// only while the rate is more than half of the rate with full additions. If it falls below that, full additions are
/// made for [`BURST_PERIODS`], and the rate is learned afresh, since the path may have become slower.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct BurstAllowance {
    /// True if less is added.
    is_reduced: bool,
    /// Number of periods before less is tried.
    full_periods_left: u8,
    /// Greatest rate of those periods and since.
    reference_rate: u64,
    period: WindowedMax,
}

impl BurstAllowance {
    /// Applies the rate of a round without idle time.
    pub(super) fn add(&mut self, rate: u64, now: Time, period_micros: u64) {
        let is_period_over = now.micros_since(self.period.since) > period_micros;
        self.period.add(rate, now, period_micros);
        if !is_period_over {
            return;
        }
        let period_rate = self.period.previous;
        if self.is_reduced && period_rate < self.reference_rate / 2 {
            *self = Self { full_periods_left: BURST_PERIODS, period: self.period, ..Self::default() };
            return;
        }
        self.reference_rate = self.reference_rate.max(period_rate);
        self.is_reduced = self.full_periods_left == 0 && self.reference_rate > 0;
        self.full_periods_left = self.full_periods_left.saturating_sub(1);
    }

    /// Returns the most that may be added, in microseconds of the rate.
    pub(super) const fn micros(&self) -> u64 {
        if self.is_reduced { SEND_BURST_MICROS_MIN } else { SEND_BURST_MICROS_MAX }
    }
}
