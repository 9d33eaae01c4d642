//! Durations, times and sizes as users write and read them.

use std::time::{Duration, SystemTime};

use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use crate::units;
pub(super) use crate::units::{size, time};

const SECOND: u64 = 1_000_000_000;
/// Units of time with their nanoseconds, in rising order.
const TIMES: [(&str, u64); 5] =
    [("ms", SECOND / 1000), ("s", SECOND), ("m", 60 * SECOND), ("h", 3600 * SECOND), ("d", 86_400 * SECOND)];
const SIZES: [(&str, u64); 4] = [(" B", 1), (" KiB", 1 << 10), (" MiB", 1 << 20), (" GiB", 1 << 30)];
/// Longest duration in nanoseconds. Times of the API are 63 bits of nanoseconds since 1970.
pub(super) const CENTURY: u64 = 36_500 * 86_400 * SECOND;

/// Parses a duration into nanoseconds. A number without a unit means seconds, as in all other commands.
pub(crate) fn duration(text: &str) -> Result<u64, String> {
    let duration = units::duration(text, Duration::from_nanos(CENTURY))?;
    Ok(u64::try_from(duration.as_nanos()).unwrap_or(CENTURY))
}

/// Returns the time `ns` nanoseconds from now, in RFC 3339.
pub(super) fn from_now(ns: u64) -> anyhow::Result<String> {
    Ok((OffsetDateTime::now_utc() + Duration::from_nanos(ns)).format(&Rfc3339)?)
}

/// Formats a time in RFC 3339, as the home does.
pub(crate) fn show_time(time: SystemTime) -> String {
    OffsetDateTime::from(time).format(&Rfc3339).unwrap_or_default()
}

/// Formats nanoseconds in the largest unit that fits.
pub(crate) fn show_duration(ns: u64) -> String {
    scaled(ns, &TIMES).unwrap_or_else(|| "0s".to_owned())
}

/// Formats a duration in the largest unit that fits.
pub(super) fn show_period(period: Duration) -> String {
    show_duration(u64::try_from(period.as_nanos()).unwrap_or(u64::MAX))
}

/// Formats bytes in the largest unit that fits.
pub(crate) fn show_size(bytes: u64) -> String {
    scaled(bytes, &SIZES).unwrap_or_else(|| "0 B".to_owned())
}

fn scaled(amount: u64, units: &[(&str, u64)]) -> Option<String> {
    let (unit, factor) = units.iter().rfind(|(_, factor)| amount >= *factor)?;
    Some(format!("{}{unit}", (amount as f64 * 10.0 / *factor as f64).round() / 10.0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_and_sizes_are_shown_as_they_are_written() {
        for text in ["0s", "500ms", "1.5s", "10m", "2h", "7d"] {
            assert_eq!(show_duration(duration(text).unwrap()), text);
        }
        for text in ["0 B", "1023 B", "768 KiB", "2 GiB"] {
            assert_eq!(show_size(size(text).unwrap()), text);
        }
        assert_eq!((duration("2.5"), duration("1m")), (Ok(2_500_000_000), Ok(60_000_000_000)));
        for bad in ["", "s", "-1s", "nan", "inf", "1y", "36501d"] {
            assert!(duration(bad).is_err(), "{bad}");
        }
    }
}
