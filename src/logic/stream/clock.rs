//! Keeps a tenant's clock, which measures the age of stored messages and the delays that survive a restart. It follows
//! the wall clock, but ignores small steps backwards. Also converts such times to and from RFC 3339.

use glocal_core::time::Time;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use crate::limits::CLOCK_AHEAD_NS_MAX;

/// Earliest wall-clock time to which a tenant's clock may be set back, in nanoseconds: the start of 2026. Earlier times
/// are not trusted, because machines without a real-time clock start in 1970.
const CLOCK_TRUSTED_NS_MIN: u64 = 1_767_225_600_000_000_000;
pub(crate) const NANOS_PER_MICRO: u64 = 1000;
pub(crate) const NANOS_PER_MILLI: u64 = 1_000_000;
pub(crate) const NANOS_PER_SECOND: u64 = 1_000_000_000;

/// Current time, from both clocks of the machine.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Now {
    /// Monotonic time, for leases and pulls.
    pub time: Time,
    /// Wall-clock time in nanoseconds since 1970.
    pub unix_ns: u64,
}

/// Clock of one tenant. It follows the wall clock. While it is slightly ahead of the wall clock, it keeps running at
/// normal speed instead of stepping back.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Clock {
    /// Nanoseconds since 1970 at `updated_at`.
    pub(crate) ns: u64,
    updated_at: Time,
    /// Time of this clock at its start, or after its last jump back.
    since_ns: u64,
}

impl Clock {
    /// Continues a stored clock.
    pub(crate) const fn restore(ns: u64, now: Now) -> Self {
        Self { ns, updated_at: now.time, since_ns: ns }
    }

    /// Moves the clock forwards to the present. Returns the time that it would show without a jump of the wall clock.
    pub(crate) fn advance(&mut self, now: Now) -> u64 {
        let passed_ns = now.time.micros_since(self.updated_at).saturating_mul(NANOS_PER_MICRO);
        let expected_ns = self.ns.saturating_add(passed_ns);
        self.ns = now.unix_ns.max(expected_ns);
        self.updated_at = now.time;
        // The clock of a new tenant has no start time until its first advance.
        if self.since_ns == 0 {
            self.since_ns = self.ns;
        }
        expected_ns
    }

    /// Sets the clock back to a plausible wall clock if it is far ahead. Returns true if it has jumped.
    pub(crate) const fn rewind_if_ahead(&mut self, now: Now) -> bool {
        let jumps = now.unix_ns >= CLOCK_TRUSTED_NS_MIN && self.ns.saturating_sub(now.unix_ns) > CLOCK_AHEAD_NS_MAX;
        if jumps {
            *self = Self::restore(now.unix_ns, now);
        }
        jumps
    }

    /// Returns the time from which the age of a message counts. A timestamp in the future predates a backward jump of
    /// the clock, so it counts from that jump.
    pub(crate) const fn age_start_ns(&self, ns: u64) -> u64 {
        if ns > self.ns { self.since_ns } else { ns }
    }

    /// Returns the time of this clock at a monotonic instant.
    pub(crate) const fn ns_at(&self, time: Time) -> u64 {
        // `micros_since` saturates, so at least one of the two is zero.
        let ahead_ns = time.micros_since(self.updated_at).saturating_mul(NANOS_PER_MICRO);
        let behind_ns = self.updated_at.micros_since(time).saturating_mul(NANOS_PER_MICRO);
        self.ns.saturating_add(ahead_ns).saturating_sub(behind_ns)
    }

    /// Returns the monotonic instant at which this clock shows `ns`, or the instant of its last update if `ns` is in
    /// the past.
    pub(crate) const fn time_at(&self, ns: u64) -> Time {
        // Rounding down would wake the keeper before the work is due.
        self.updated_at.plus_micros(ns.saturating_sub(self.ns).div_ceil(NANOS_PER_MICRO))
    }
}

/// Returns the earlier of two times. `None` means never.
pub(crate) fn earliest<T: Ord>(one: Option<T>, other: Option<T>) -> Option<T> {
    match (one, other) {
        (Some(one), Some(other)) => Some(one.min(other)),
        (one, other) => one.or(other),
    }
}

/// Returns a time in nanoseconds since 1970 in RFC 3339. Zero is the year 1, as in Go's JSON.
pub(crate) fn format_rfc3339(ns: u64) -> String {
    if ns == 0 {
        return "0001-01-01T00:00:00Z".to_owned();
    }
    let time = OffsetDateTime::from_unix_timestamp_nanos(i128::from(ns)).ok();
    time.and_then(|time| time.format(&Rfc3339).ok()).unwrap_or_default()
}

/// Returns the nanoseconds since 1970 of a time in RFC 3339. The result saturates at both ends.
pub(crate) fn parse(text: &str) -> Option<u64> {
    let time = OffsetDateTime::parse(text, &Rfc3339).ok()?;
    Some(u64::try_from(time.unix_timestamp_nanos().max(0)).unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_clock_advances_and_keeps_its_speed_while_ahead() {
        let now = |millis, unix_ns| Now { time: Time::from_millis(millis), unix_ns };
        let mut clock = Clock::restore(5_000_000_000, now(0, 0));
        for (at, unix_ns, ns) in [
            (0, 4_000_000_000, 5_000_000_000),
            (10, 4_010_000_000, 5_010_000_000),
            (20, 9_000_000_000, 9_000_000_000),
            (30, 1_000_000_000, 9_010_000_000),
            (40, 9_015_000_000, 9_020_000_000),
            (60, 9_100_000_000, 9_100_000_000),
        ] {
            clock.advance(now(at, unix_ns));
            assert_eq!(clock.ns, ns, "after {at} ms");
        }
        assert_eq!(clock.ns_at(Time::from_millis(70)), 9_110_000_000);
        assert_eq!(clock.ns_at(Time::from_millis(50)), 9_090_000_000);
        assert_eq!(clock.time_at(9_110_000_000), Time::from_millis(70));
        assert_eq!(clock.time_at(1), Time::from_millis(60));
    }

    #[test]
    fn times_are_written_as_clients_read_them() {
        assert_eq!(format_rfc3339(0), "0001-01-01T00:00:00Z");
        let text = format_rfc3339(1_777_593_600_123_456_789);
        assert_eq!(text, "2026-05-01T00:00:00.123456789Z");
        assert_eq!(parse(&text), Some(1_777_593_600_123_456_789));
        assert_eq!(parse("2026-05-01T02:00:00+02:00"), Some(1_777_593_600_000_000_000));
        assert_eq!((parse("1960-01-01T00:00:00Z"), parse("yesterday")), (Some(0), None));
    }
}
