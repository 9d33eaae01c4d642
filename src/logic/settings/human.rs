//! Parses durations and sizes in command-line flags, and formats them for human-readable output.

use std::time::Duration;

use crate::units::{DAY, SECOND, check_grouping, parse_duration, parse_size};

const SECOND_NS: u64 = 1_000_000_000;
/// Units of time with their nanoseconds, in rising order.
const DURATION_UNITS: [(&str, u64); 5] = [
    ("ms", SECOND_NS / 1000),
    ("s", SECOND_NS),
    ("m", 60 * SECOND_NS),
    ("h", 3600 * SECOND_NS),
    ("d", 86_400 * SECOND_NS),
];
const SIZE_UNITS: [(&str, u64); 4] = [(" B", 1), (" KiB", 1 << 10), (" MiB", 1 << 20), (" GiB", 1 << 30)];
/// Longest duration in nanoseconds: a century. The API's times are 63 bits of nanoseconds since 1970, so a much longer
/// duration would overflow them.
pub const DURATION_NS_MAX: u64 = 36_500 * 86_400 * SECOND_NS;

/// Parses a duration of at most `max`. A number alone means seconds.
pub fn duration(text: &str, max: Duration) -> Result<Duration, String> {
    let needed = "a duration such as 500ms, 30s, 10m, 2h or 7d is needed";
    let duration =
        check_grouping(text).and_then(|()| parse_duration(text, SECOND)).map_err(|error| error.reason_or(needed))?;
    if duration > max {
        return Err(format!("at most {} days are allowed", max.as_secs() / DAY.as_secs()));
    }
    Ok(duration)
}

/// Parses a number of bytes.
pub fn size(text: &str) -> Result<u64, String> {
    check_grouping(text)
        .and_then(|()| parse_size(text))
        .map_err(|error| error.reason_or("a size such as 4096, 512KiB or 1.5GB is needed"))
}

/// Parses a duration into nanoseconds. A number without a unit means seconds, as in all other commands.
pub fn duration_ns(text: &str) -> Result<u64, String> {
    let duration = duration(text, Duration::from_nanos(DURATION_NS_MAX))?;
    Ok(u64::try_from(duration.as_nanos()).unwrap_or(DURATION_NS_MAX))
}

/// Formats nanoseconds in the largest unit that fits.
pub fn show_duration(ns: u64) -> String {
    format_scaled(ns, &DURATION_UNITS).unwrap_or_else(|| "0s".to_owned())
}

/// Formats a duration in the largest unit that fits.
pub fn show_period(period: Duration) -> String {
    show_duration(u64::try_from(period.as_nanos()).unwrap_or(u64::MAX))
}

/// Formats bytes in the largest unit that fits.
pub fn show_size(bytes: u64) -> String {
    format_scaled(bytes, &SIZE_UNITS).unwrap_or_else(|| "0 B".to_owned())
}

/// Formats an amount with at most one decimal, in the largest unit that it reaches. Returns `None` if it reaches none.
fn format_scaled(amount: u64, units: &[(&str, u64)]) -> Option<String> {
    let (unit, factor) = units.iter().rfind(|(_, factor)| amount >= *factor)?;
    Some(format!("{}{unit}", (amount as f64 * 10.0 / *factor as f64).round() / 10.0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_and_sizes_are_shown_as_they_are_written() {
        for text in ["0s", "500ms", "1.5s", "10m", "2h", "7d"] {
            assert_eq!(show_duration(duration_ns(text).unwrap()), text);
        }
        for text in ["0 B", "1023 B", "768 KiB", "2 GiB"] {
            assert_eq!(show_size(size(text).unwrap()), text);
        }
        assert_eq!((duration_ns("2.5"), duration_ns("1m")), (Ok(2_500_000_000), Ok(60_000_000_000)));
        for bad in ["", "s", "-1s", "nan", "inf", "1y", "36501d"] {
            assert!(duration_ns(bad).is_err(), "{bad}");
        }
    }
}
