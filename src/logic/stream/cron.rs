//! Parses the cron patterns of scheduled messages, and finds their next time. As in nats-server, the fields are second,
//! minute, hour, day of the month, month, and day of the week.

use std::ops::{Range, RangeInclusive};

use jiff::Timestamp;
use jiff::tz::TimeZone;
use time::{Date, OffsetDateTime};

const SECOND_NS: u64 = 1_000_000_000;
const MINUTE_SECONDS: u32 = 60;
const HOUR_SECONDS: u32 = 60 * MINUTE_SECONDS;
const DAY_SECONDS: u32 = 24 * HOUR_SECONDS;
/// Maximum number of days that a search examines. The longest gap between two leap days is eight years, and a day on
/// which the UTC offset changes counts twice.
const SEARCHED_DAYS_MAX: usize = 8 * 370;

const MONTHS: [&str; 12] = ["jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec"];
const WEEKDAYS: [&str; 7] = ["sun", "mon", "tue", "wed", "thu", "fri", "sat"];

/// Parsed cron pattern.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Cron {
    seconds: Field,
    minutes: Field,
    hours: Field,
    days: Field,
    months: Field,
    weekdays: Field,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Field {
    /// One bit for each value that matches.
    values: u64,
    /// True if the field was written as `*` or `?`.
    is_any: bool,
}

/// Returns the zone with a name of the IANA database, such as `Europe/Berlin`.
pub(crate) fn zone_named(name: &str) -> Option<TimeZone> {
    TimeZone::get(name).ok().filter(|zone| !zone.is_unknown())
}

impl Cron {
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let text = match text {
            "@yearly" | "@annually" => "0 0 0 1 1 *",
            "@monthly" => "0 0 0 1 * *",
            "@weekly" => "0 0 0 * * 0",
            "@daily" | "@midnight" => "0 0 0 * * *",
            "@hourly" => "0 0 * * * *",
            fields => fields,
        };
        let mut fields = text.split_whitespace();
        let mut field = |values, names: &[&str]| Field::parse(fields.next()?, &values, names);
        let cron = Self {
            seconds: field(0..=59, &[])?,
            minutes: field(0..=59, &[])?,
            hours: field(0..=23, &[])?,
            days: field(1..=31, &[])?,
            months: field(1..=12, &MONTHS)?,
            weekdays: field(0..=6, &WEEKDAYS)?,
        };
        if fields.next().is_some() { None } else { Some(cron) }
    }

    /// Returns the first time after `ns` at which the local time in `zone` matches, if any, and the number of days that
    /// were examined.
    ///
    /// A local time that the zone skips never matches, and a local time that it repeats matches twice.
    pub(crate) fn next_after(self, ns: u64, zone: &TimeZone) -> (Option<u64>, usize) {
        let mut days = 0;
        let found = self.search(ns / SECOND_NS + 1, zone, &mut days);
        (found.and_then(|at| u64::try_from(at).ok()?.checked_mul(SECOND_NS)), days)
    }

    /// Searches each period in which the zone has one offset. Times are in seconds. Adds the examined days to `days`.
    fn search(self, from: u64, zone: &TimeZone, days: &mut usize) -> Option<i64> {
        let mut from = Timestamp::from_second(from.try_into().ok()?).ok()?;
        while *days < SEARCHED_DAYS_MAX {
            let offset = i64::from(zone.to_offset(from).seconds());
            let change = zone.following(from).next().map(|change| change.timestamp());
            let end = match change {
                Some(change) => change.as_second() + offset,
                None => i64::MAX,
            };
            if let Some(local) = self.first_within(from.as_second() + offset..end, days) {
                return Some(local - offset);
            }
            from = change?;
        }
        None
    }

    /// Returns the first match in a range of local times.
    fn first_within(self, range: Range<i64>, days: &mut usize) -> Option<i64> {
        let start = OffsetDateTime::from_unix_timestamp(range.start).ok()?;
        let mut date = start.date();
        let mut midnight = date.midnight().assume_utc().unix_timestamp();
        let mut from_second = u32::try_from(range.start - midnight).ok()?;
        while midnight < range.end && *days < SEARCHED_DAYS_MAX {
            *days += 1;
            if self.matches_day(date)
                && let Some(second) = self.first_second(from_second)
            {
                let time = midnight + i64::from(second);
                return if time < range.end { Some(time) } else { None };
            }
            date = date.next_day()?;
            midnight += i64::from(DAY_SECONDS);
            from_second = 0;
        }
        None
    }

    fn matches_day(self, date: Date) -> bool {
        let of_month = self.days.contains(date.day().into());
        let of_week = self.weekdays.contains(date.weekday().number_days_from_sunday().into());
        // As in every cron, if both the day of the month and the day of the week are restricted, a match of either is
        // enough.
        let is_day = if self.days.is_any || self.weekdays.is_any { of_month && of_week } else { of_month || of_week };
        is_day && self.months.contains(u8::from(date.month()).into())
    }

    /// Returns the first matching second of a day, starting at `second`.
    fn first_second(self, mut second: u32) -> Option<u32> {
        while second < DAY_SECONDS {
            // Skip to the start of the next hour, minute or second, whichever field fails first.
            if !self.hours.contains(second / HOUR_SECONDS) {
                second = (second / HOUR_SECONDS + 1) * HOUR_SECONDS;
            } else if !self.minutes.contains(second % HOUR_SECONDS / MINUTE_SECONDS) {
                second = (second / MINUTE_SECONDS + 1) * MINUTE_SECONDS;
            } else if !self.seconds.contains(second % MINUTE_SECONDS) {
                second += 1;
            } else {
                return Some(second);
            }
        }
        None
    }
}

impl Field {
    /// Parses a list of `*`, `a` and `a-b`, each with an optional `/step`. `names` are aliases for the values in `all`,
    /// in ascending order.
    fn parse(text: &str, all: &RangeInclusive<u32>, names: &[&str]) -> Option<Self> {
        let value = |text: &str| {
            let named = all.clone().zip(names).find(|(_, name)| name.eq_ignore_ascii_case(text));
            named.map(|(value, _)| value).or_else(|| text.parse().ok()).filter(|value| all.contains(value))
        };
        let mut field = Self::default();
        for item in text.split(',') {
            let (range, step) = match item.split_once('/') {
                Some((range, step)) => (range, Some(step.parse::<usize>().ok().filter(|step| *step > 0)?)),
                None => (item, None),
            };
            let is_star = range == "*" || range == "?";
            let values = match range.split_once('-') {
                _ if is_star => all.clone(),
                Some((first, last)) => value(first)?..=value(last)?,
                None if step.is_some() => value(range)?..=*all.end(),
                None => value(range)?..=value(range)?,
            };
            if values.is_empty() {
                return None;
            }
            let step = step.unwrap_or(1);
            field.is_any |= is_star && step == 1;
            field.values = values.step_by(step).fold(field.values, |bits, value| bits | 1 << value);
        }
        Some(field)
    }

    const fn contains(self, value: u32) -> bool {
        self.values >> value & 1 == 1
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::{format_rfc3339, parse};

    #[test]
    fn the_next_time_is_the_first_one_that_all_fields_match() {
        // This is a Saturday.
        let now = parse("2026-02-28T23:59:58.5Z").unwrap();
        for (pattern, next) in [
            ("* * * * * *", Some("2026-02-28T23:59:59Z")),
            ("58 * * * * *", Some("2026-03-01T00:00:58Z")),
            ("0 10/20 9-17 ? * Mon-FRI", Some("2026-03-02T09:10:00Z")),
            ("0 0 0 13 * fri", Some("2026-03-06T00:00:00Z")),
            ("0 0 0 */10 jun,dec *", Some("2026-06-01T00:00:00Z")),
            ("0 0 0 29 2 *", Some("2028-02-29T00:00:00Z")),
            ("@yearly", Some("2027-01-01T00:00:00Z")),
            ("0 0 0 30 2 *", None),
        ] {
            assert_eq!(
                Cron::parse(pattern).unwrap().next_after(now, &TimeZone::UTC).0.map(format_rfc3339).as_deref(),
                next,
                "{pattern}"
            );
        }
        for pattern in [
            "",
            "* * * * *",
            "* * * * * * *",
            "60 * * * * *",
            "*/0 * * * * *",
            "5-1 * * * * *",
            "* * * * * 7",
            "@often",
        ] {
            assert_eq!(Cron::parse(pattern), None, "{pattern}");
        }
    }

    #[test]
    fn a_pattern_follows_the_clock_of_its_zone() {
        for (zone, pattern, now, next) in [
            ("Asia/Kolkata", "@daily", "2027-01-01T18:29:59Z", Some("2027-01-01T18:30:00Z")),
            ("Europe/Berlin", "0 0 9 * * *", "2027-03-27T08:00:00Z", Some("2027-03-28T07:00:00Z")),
            // The clock skips this time in spring, and repeats it in autumn.
            ("Europe/Berlin", "0 30 2 * * *", "2027-03-27T01:30:00Z", Some("2027-03-29T00:30:00Z")),
            ("Europe/Berlin", "0 30 2 * * *", "2027-10-31T00:30:00Z", Some("2027-10-31T01:30:00Z")),
            ("America/New_York", "0 0 0 29 2 *", "2096-03-01T00:00:00Z", Some("2104-02-29T05:00:00Z")),
            ("America/New_York", "0 0 0 30 2 *", "2027-01-01T00:00:00Z", None),
        ] {
            let (found, days) =
                Cron::parse(pattern).unwrap().next_after(parse(now).unwrap(), &zone_named(zone).unwrap());
            assert_eq!(found.map(format_rfc3339).as_deref(), next, "{pattern} in {zone} after {now}");
            assert!(days <= SEARCHED_DAYS_MAX);
        }
        for name in ["Local", "Etc/Unknown", "../zoneinfo/UTC", "+02:00"] {
            assert_eq!(zone_named(name), None, "{name}");
        }
    }
}
