//! Tells a standing overload of a `live` queue from a burst.
//!
//! A burst must arrive whole, however long that takes. But if messages keep arriving faster than they leave, a long
//! queue only delays all of them. A queue becomes *overloaded* when it overflows, or when its backlog has grown in
//! [`GROWING_PERIODS`] consecutive periods. Growth alone would not be enough, because periodic bursts can fill a queue
//! without steady growth. The state ends after one period without a drop.

use crate::time::Time;

/// Length of a period, in milliseconds.
const PERIOD_MS: u64 = 10_000;
/// Number of consecutive periods of growth that make an overload. Few bursts last for a minute.
const GROWING_PERIODS: u8 = 6;

/// Overload detection for one queue.
#[derive(Clone, Copy, Debug, Default)]
pub struct Overload {
    /// End of the overload, unless there is another drop.
    until: Time,
    /// Start of the current period, and the backlog at that time in bytes.
    period: Option<(Time, usize)>,
    /// Number of consecutive periods in which the backlog has grown.
    grown_periods: u8,
}

impl Overload {
    /// Returns true while the queue is overloaded.
    #[must_use]
    pub fn is_active(&self, now: Time) -> bool {
        now < self.until
    }

    /// Begins or prolongs an overload.
    pub fn on_drop(&mut self, now: Time) {
        *self = Self { until: now.plus_millis(PERIOD_MS), ..Self::default() };
    }

    /// Notes the size of a long backlog. Must be called several times in each period while the backlog is long.
    pub fn on_long_backlog(&mut self, bytes: usize, now: Time) {
        if let Some((began, bytes_before)) = self.period {
            if now < began.plus_millis(PERIOD_MS) {
                return;
            }
            self.grown_periods = if bytes > bytes_before { self.grown_periods + 1 } else { 0 };
        }
        self.period = Some((now, bytes));
        if self.grown_periods == GROWING_PERIODS {
            self.on_drop(now);
        }
    }
}
