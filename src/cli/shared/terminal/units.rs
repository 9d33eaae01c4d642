//! Parsers for flags with sizes, durations and times. They accept the same syntax as settings in files.

use std::time::{Duration, SystemTime};

use glocal_core::limits::{LONG_LIFE_DAYS_MAX, VALIDITY_DAYS_MAX};
use glocal_fabric::plan::Away;
use glocal_settings::human::duration;
use glocal_settings::units::{DAY, check_grouping, parse_duration_in, parse_time};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

/// Parses a time limit of at most a year. A number alone means seconds.
pub(crate) fn seconds(text: &str) -> Result<Duration, String> {
    duration(text, DAY * 365)
}

/// Parses the validity of a certificate or a bundle. A number alone means days.
pub(crate) fn days(text: &str) -> Result<u32, String> {
    days_up_to(text, VALIDITY_DAYS_MAX)
}

/// Parses the validity of the certificates that a token issues. A number alone means days.
pub(crate) fn token_validity_days(text: &str) -> Result<u32, String> {
    days_up_to(text, LONG_LIFE_DAYS_MAX)
}

fn days_up_to(text: &str, max: u32) -> Result<u32, String> {
    let needed = format!("from 1 to {max} days are needed, such as 30, 30d or '2 weeks'");
    let days =
        check_grouping(text).and_then(|()| parse_duration_in(text, DAY)).map_err(|error| error.reason_or(&needed))?;
    u32::try_from(days).ok().filter(|days| (1..=max).contains(days)).ok_or(needed)
}

/// Parses the longest outage that the fabric tolerates. A number alone means days.
pub(crate) fn away(text: &str) -> Result<Away, String> {
    let needed = || format!("from 1 to {} days are needed, such as 60, 60d or '8 weeks'", Away::LONGEST.days());
    days(text).ok().and_then(Away::new).ok_or_else(needed)
}

/// Parses a grace period, and returns its seconds. A number alone means seconds.
pub(crate) fn grace_period(text: &str) -> Result<u32, String> {
    let period = duration(text, DAY * Away::LONGEST.days())?;
    match u32::try_from(period.as_secs()) {
        Ok(seconds) if period.subsec_nanos() == 0 => Ok(seconds),
        _ => Err("whole seconds are needed, such as 90s, 10m or '3 weeks'".to_owned()),
    }
}

/// Parses a date, or a time with a zone. Returns it in the form of RFC 3339.
pub(crate) fn time(text: &str) -> Result<String, String> {
    let needed = "a date such as 2030-01-31 or a time such as 2030-01-31T08:00:00Z is needed";
    let time = parse_time(text).map_err(|error| error.reason_or(needed))?;
    time.format(&Rfc3339).map_err(|_| needed.to_owned())
}

/// Returns the time `ns` nanoseconds from now, in RFC 3339.
pub(crate) fn from_now(ns: u64) -> anyhow::Result<String> {
    Ok((OffsetDateTime::now_utc() + Duration::from_nanos(ns)).format(&Rfc3339)?)
}

/// Formats a time in RFC 3339, as the home does.
pub(crate) fn show_time(time: SystemTime) -> String {
    OffsetDateTime::from(time).format(&Rfc3339).unwrap_or_default()
}

/// Parses a number of messages per second.
pub(crate) fn rate(text: &str) -> Result<f64, String> {
    let number = text.strip_suffix("/s").unwrap_or(text);
    match number.parse::<f64>() {
        Ok(rate) if rate.is_finite() && rate > 0.0 => Ok(rate),
        _ => Err("messages per second, such as 100 or 100/s, are needed".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_number_alone_has_the_unit_of_its_flag() {
        assert_eq!(seconds("2.5"), Ok(Duration::from_millis(2500)));
        assert_eq!(seconds("5s"), Ok(Duration::from_secs(5)));
        assert_eq!(days("14"), Ok(14));
        assert!(glocal_settings::human::size("1.500 MB").unwrap_err().contains("write 1500 or 1.5"));
        assert_eq!(days("2 weeks"), Ok(14));
        for bad in ["", "-1", "nan", "inf", "1e30", "366d", "1.000 s"] {
            assert!(seconds(bad).is_err(), "{bad}");
        }
        for bad in ["0", "826", "1.5", "12h", "1.000 days"] {
            assert!(days(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn times_reach_the_home_in_one_form() {
        assert_eq!(time("2030-01-31").unwrap(), "2030-01-31T00:00:00Z");
        assert_eq!(time("2030-01-31 08:00+01:00").unwrap(), "2030-01-31T08:00:00+01:00");
        assert!(time("2030-01-31T08:00:00").unwrap_err().contains("no time zone"));
    }

    #[test]
    fn rates_are_positive() {
        assert_eq!(rate("20000/s"), Ok(20_000.0));
        assert_eq!(rate("0.5"), Ok(0.5));
        for bad in ["", "0", "-1", "inf", "nan", "5/m"] {
            assert!(rate(bad).is_err(), "{bad}");
        }
    }
}
