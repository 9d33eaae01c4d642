//! Days of the calendar in UTC.

use std::fmt;

use crate::time::{UnixTime, civil};

const SECONDS: i64 = 86_400;

/// Number of days since 1970.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Day(pub i64);

impl Day {
    /// Returns the day that contains a time.
    #[must_use]
    pub const fn of(time: UnixTime) -> Self {
        Self(time.0.div_euclid(SECONDS))
    }

    /// Returns its first second.
    #[must_use]
    pub const fn start(self) -> UnixTime {
        UnixTime(self.0 * SECONDS)
    }

    /// Parses `2026-11-30`.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let mut numbers = text.splitn(3, '-').map(|number| number.parse::<u16>().ok().map(i64::from));
        let (year, month, day) = (numbers.next()??, numbers.next()??, numbers.next()??);
        // This is the inverse of `civil`, whose years begin in March.
        let (shifted_year, shifted_month) = if month <= 2 { (year - 1, month + 9) } else { (year, month - 3) };
        let leap_days = shifted_year / 4 - shifted_year / 100 + shifted_year / 400;
        let days = shifted_year * 365 + leap_days + (153 * shifted_month + 2) / 5 + day - 1 - 719_468;
        (days >= 0 && civil(days) == (year, month, day)).then_some(Self(days))
    }

    /// Returns the first and the last day of its month.
    #[must_use]
    pub const fn month(self) -> (Self, Self) {
        let first = self.0 - civil(self.0).2 + 1;
        let in_next = first + 31;
        (Self(first), Self(in_next - civil(in_next).2))
    }

    /// Returns all days from this one to `last`.
    pub fn through(self, last: Self) -> impl Iterator<Item = Self> {
        (self.0..=last.0).map(Self)
    }
}

impl fmt::Display for Day {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (year, month, day) = civil(self.0);
        write!(f, "{year:04}-{month:02}-{day:02}")
    }
}
