//! Days of the calendar in UTC.

use std::fmt;

use crate::time::{UnixTime, civil_date, days_since_1970};

/// Length of a day, in seconds.
const SECONDS_PER_DAY: i64 = 86_400;

const MONTH_DAYS_MAX: i64 = 31;

/// Number of days since 1970.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Day(pub i64);

impl Day {
    /// Returns the day that contains a time.
    #[must_use]
    pub const fn of(time: UnixTime) -> Self {
        Self(time.0.div_euclid(SECONDS_PER_DAY))
    }

    /// Returns the day's first second.
    #[must_use]
    pub const fn start(self) -> UnixTime {
        UnixTime(self.0 * SECONDS_PER_DAY)
    }

    /// Parses `2026-11-30`.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let (year, rest) = text.split_once('-')?;
        let (month, day) = rest.split_once('-')?;
        let days = days_since_1970(year.parse().ok()?, month.parse().ok()?, day.parse().ok()?)?;
        if days >= 0 { Some(Self(days)) } else { None }
    }

    /// Returns the first and the last day of its month.
    #[must_use]
    pub fn month(self) -> (Self, Self) {
        let (_, _, day_of_month) = civil_date(self.0);
        let first = self.0 - day_of_month + 1;
        // This day lies in the next month, whatever the length of this one.
        let in_next_month = first + MONTH_DAYS_MAX;
        let (_, _, day_of_next_month) = civil_date(in_next_month);
        (Self(first), Self(in_next_month - day_of_next_month))
    }

    /// Returns all days from this one to `last`.
    pub fn through(self, last: Self) -> impl Iterator<Item = Self> {
        (self.0..=last.0).map(Self)
    }
}

impl fmt::Display for Day {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (year, month, day) = civil_date(self.0);
        write!(f, "{year:04}-{month:02}-{day:02}")
    }
}
