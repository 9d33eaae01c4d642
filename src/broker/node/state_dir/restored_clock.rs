//! Detects that the wall clock still runs from a saved time, which Glocal's system package has restored at boot.
//!
//! After restoring the clock, the package writes a file with one line: the restored time and the machine's uptime at
//! that moment, in seconds. The wall clock and the uptime advance together until the clock is set. A correction
//! therefore changes their difference, which even a broker that was not running at the time can detect. The broker
//! never sets the clock, and always uses the system's time.

use std::path::Path;

use glocal_core::time::UnixTime;

/// Environment variable with the path of the file. The file is absent if nothing was restored.
const VARIABLE: &str = "GLOCAL_CLOCK_RESTORED";
/// Size limit of that file and of `/proc/uptime`. Each has two numbers.
const FILE_BYTES_MAX: usize = 128;
/// Smallest step of the clock that counts as a correction, in seconds. The file's numbers are rounded, and not read at
/// the same instant. A restored clock is behind by at least the duration of a reboot.
const CORRECTION_S_MIN: u64 = 5;

/// A period in which the clock is not synchronised.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RestoredClock {
    /// Time to which the clock was set.
    pub(crate) restored: UnixTime,
    /// Time since the clock was restored, in seconds.
    pub(crate) elapsed_s: u64,
}

impl RestoredClock {
    /// Returns `None` if the clock was not restored at this boot, or was corrected since.
    pub(crate) fn read() -> Option<Self> {
        let record = text_of(Path::new(&std::env::var_os(VARIABLE)?))?;
        let uptime = text_of(Path::new("/proc/uptime"))?;
        let (whole_seconds, _) = uptime.split_once('.')?;
        let now = UnixTime::of_millis(glocal_os::clock::unix_ms());
        Self::parse(&record, whole_seconds.parse().ok()?, now)
    }

    /// Parses the file's line. Returns `None` if it is invalid, or if the clock was corrected since.
    fn parse(record: &str, uptime_s: u64, now: UnixTime) -> Option<Self> {
        let (restored, uptime_then) = record.trim().split_once(' ')?;
        let restored = UnixTime(restored.parse().ok()?);
        let elapsed_s = uptime_s.checked_sub(uptime_then.parse().ok()?)?;
        let uncorrected = restored.0.checked_add_unsigned(elapsed_s)?;
        let is_corrected = now.0.abs_diff(uncorrected) >= CORRECTION_S_MIN;
        if is_corrected { None } else { Some(Self { restored, elapsed_s }) }
    }
}

fn text_of(path: &Path) -> Option<String> {
    String::from_utf8(glocal_files::read(path, FILE_BYTES_MAX).ok()?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_step_in_either_direction_ends_the_period() {
        let elapsed_s = |now| RestoredClock::parse("1000 7\n", 107, UnixTime(now)).map(|clock| clock.elapsed_s);
        assert_eq!([1095, 1096, 1104, 1105].map(elapsed_s), [None, Some(100), Some(100), None]);
    }

    #[test]
    fn a_damaged_record_or_one_of_an_earlier_boot_is_ignored() {
        for record in ["", "1000", "1000 x", "1000 -7", "1000 108", "9223372036854775807 7"] {
            assert_eq!(RestoredClock::parse(record, 107, UnixTime(1000)), None, "{record}");
        }
    }
}
