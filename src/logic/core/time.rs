//! Types for monotonic and wall-clock time, which callers pass in as arguments.
//!
//! The core never reads a clock. [`Time`] is monotonic, in microseconds from an arbitrary start chosen by the caller;
//! [`UnixTime`] is wall-clock seconds, used only where certificates and bundles carry dates.

use std::fmt;

use ::time::{Date, Month};

mod timers;

pub use timers::Timers;

/// The calendar repeats after an *era*. Dates are computed within one, because [`Date`] ends with the year 9999.
const ERA_YEARS: i64 = 400;
const ERA_DAYS: i64 = 146_097;
const JULIAN_DAY_OF_1970: i32 = 2_440_588;
const SECONDS_PER_DAY: i64 = 86_400;

/// Monotonic instant, in microseconds since a start that the caller chose.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Time(pub u64);

impl Time {
    /// Deadline that has always passed, for work that is due at once.
    pub const IMMEDIATELY: Self = Self(0);

    /// Returns the instant `millis` milliseconds after the start.
    #[must_use]
    pub const fn from_millis(millis: u64) -> Self {
        Self(millis.saturating_mul(1000))
    }

    /// Returns the whole milliseconds since the start.
    pub const fn as_millis(self) -> u64 {
        self.0 / 1000
    }

    /// Returns the microseconds from `earlier` to `self`, or zero if `earlier` is later.
    #[must_use]
    pub const fn micros_since(self, earlier: Self) -> u64 {
        self.0.saturating_sub(earlier.0)
    }

    /// Returns the instant `micros` microseconds later.
    #[must_use]
    pub const fn plus_micros(self, micros: u64) -> Self {
        Self(self.0.saturating_add(micros))
    }

    /// Returns the instant `millis` milliseconds later.
    #[must_use]
    pub const fn plus_millis(self, millis: u64) -> Self {
        self.plus_micros(millis.saturating_mul(1000))
    }
}

/// Wall-clock time in whole seconds since 1970-01-01T00:00:00Z.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct UnixTime(pub i64);

impl UnixTime {
    /// Returns the second that contains `millis` milliseconds since 1970.
    #[must_use]
    pub const fn of_millis(millis: u64) -> Self {
        // Fits: a thousandth of any u64 is below the greatest i64.
        Self((millis / 1000).cast_signed())
    }
}

impl fmt::Display for UnixTime {
    /// Writes RFC 3339 in UTC: `2026-05-01T00:00:00Z`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let days = self.0.div_euclid(SECONDS_PER_DAY);
        let seconds = self.0.rem_euclid(SECONDS_PER_DAY);
        let (year, month, day) = civil_date(days);
        let hour = seconds / 3600;
        let minute = seconds / 60 % 60;
        let second = seconds % 60;
        write!(f, "{year:04}-{month:02}-{day:02}T{hour:02}:{minute:02}:{second:02}Z")
    }
}

/// Returns year, month and day of a number of days since 1970, in the Gregorian calendar.
pub(crate) fn civil_date(days: i64) -> (i64, i64, i64) {
    let day_of_era = i32::try_from(days.rem_euclid(ERA_DAYS)).unwrap_or_default();
    let date = Date::from_julian_day(JULIAN_DAY_OF_1970 + day_of_era).unwrap_or(Date::MIN);
    let (year, month, day) = date.to_calendar_date();
    (i64::from(year) + days.div_euclid(ERA_DAYS) * ERA_YEARS, u8::from(month).into(), day.into())
}

/// Reverses [`civil_date`]. Returns `None` if the calendar has no such day.
pub(crate) fn days_since_1970(year: u16, month: u8, day: u8) -> Option<i64> {
    let year = i64::from(year);
    let year_of_era = i32::try_from(year % ERA_YEARS).ok()?;
    let date = Date::from_calendar_date(year_of_era, Month::try_from(month).ok()?, day).ok()?;
    Some(i64::from(date.to_julian_day() - JULIAN_DAY_OF_1970) + year / ERA_YEARS * ERA_DAYS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dates_are_those_of_the_calendar() {
        for (seconds, text) in [
            (0, "1970-01-01T00:00:00Z"),
            (951_782_399, "2000-02-28T23:59:59Z"),
            (951_782_400, "2000-02-29T00:00:00Z"),
            (1_777_593_600, "2026-05-01T00:00:00Z"),
            (4_107_542_400, "2100-03-01T00:00:00Z"),
            (253_402_300_800, "10000-01-01T00:00:00Z"),
            (-1, "1969-12-31T23:59:59Z"),
        ] {
            assert_eq!(UnixTime(seconds).to_string(), text);
        }
        // Absurd dates in a certificate are shown and do not panic.
        let _ = (UnixTime(i64::MAX).to_string(), UnixTime(i64::MIN).to_string());
    }
}
