//! Compares this broker's clock with its controller's. Each HTTP response of the controller has a date, so this costs
//! no traffic.

use std::fmt;

use glocal_core::time::UnixTime;
use parking_lot::Mutex;

/// Smallest difference that is a problem, in seconds. It exceeds the longest transfer of a response, and is well below
/// the five minutes by which new certificates are backdated.
const SKEW_S_MIN: u64 = 120;

/// Result of the latest comparison: the seconds by which this broker was ahead.
#[derive(Debug, Default)]
pub struct ClockComparison(Mutex<Option<i64>>);

/// Difference between two clocks that is large enough to be a problem.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Skew {
    ahead_s: i64,
}

impl ClockComparison {
    /// Records the readings of both clocks at the same moment.
    pub fn note(&self, own: UnixTime, controller: UnixTime) {
        *self.0.lock() = Some(own.0.saturating_sub(controller.0));
    }

    /// Returns the difference, if it was a problem.
    pub fn skew(&self) -> Option<Skew> {
        self.0.lock().and_then(Skew::new)
    }

    /// Returns true if the clocks were compared, and their difference was harmless.
    pub fn agrees(&self) -> bool {
        self.0.lock().is_some_and(|ahead_s| Skew::new(ahead_s).is_none())
    }
}

impl Skew {
    /// Returns `None` for a harmless difference.
    #[must_use]
    pub fn new(ahead_s: i64) -> Option<Self> {
        if ahead_s.unsigned_abs() < SKEW_S_MIN {
            return None;
        }
        Some(Self { ahead_s })
    }

    /// Returns the seconds by which the broker is ahead of its controller. They are negative if it is behind.
    #[must_use]
    pub const fn ahead_s(self) -> i64 {
        self.ahead_s
    }
}

/// Shows the problem and its remedy. The figure is rounded, because each change of the text triggers a health report.
impl fmt::Display for Skew {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let seconds = self.ahead_s.unsigned_abs();
        // Each unit is used from about 1.8 of that unit on, so the rounded count is always plural.
        let (unit_s, unit) = match seconds {
            ..6_600 => (60, "minutes"),
            6_600..165_000 => (3_600, "hours"),
            _ => (86_400, "days"),
        };
        let count = (seconds + unit_s / 2) / unit_s;
        let direction = if self.ahead_s > 0 { "ahead of" } else { "behind" };
        write!(
            f,
            "this broker's clock is {count} {unit} {direction} the controller's; correct the wrong clock, or messages get \
             wrong times and new connections can fail"
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_delay_of_a_response_changes_no_text() {
        let text = |ahead_s| Skew::new(ahead_s).unwrap().to_string();
        assert_eq!([Skew::new(119), Skew::new(-119)], [None, None]);
        assert!(text(9 * 86_400 + 1).contains("9 days ahead of"));
        assert!(text(-10_799).contains("3 hours behind"));
        assert_eq!(text(-7_199), text(-7_201));
        assert!(text(i64::MIN).contains("days behind"));
    }
}
