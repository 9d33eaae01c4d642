//! The broker's clock, in monotonic microseconds since its start, and a stopwatch for the processor time of a piece of
//! work.

use std::cell::Cell;
use std::time::{Instant, SystemTime, UNIX_EPOCH};

use glocal_core::time::{Time, UnixTime};

/// Minimum length of a turn for which the thread's processor time is read, in nanoseconds. That read is a system call,
/// which is too expensive for a turn with a single message.
const CPU_READ_NANOS_MIN: u64 = 150_000;

thread_local! {
    /// Processor time of this thread at the last reading, and the time measured by the clock since then, in
    /// nanoseconds.
    static MEASURED: Cell<(u64, u64)> = const { Cell::new((0, 0)) };
}

/// Measures the processor time of one turn on this thread.
#[derive(Debug)]
pub struct Stopwatch(Instant);

impl Stopwatch {
    /// Starts the measurement.
    pub fn start() -> Self {
        Self(Instant::now())
    }

    /// Returns the nanoseconds since the start. In a long turn, time that the host or other processes have used is not
    /// included.
    pub fn nanos(&self) -> u64 {
        let elapsed = u64::try_from(self.0.elapsed().as_nanos()).unwrap_or(u64::MAX);
        let (last_cpu_nanos, short_turns_nanos) = MEASURED.get();
        let cpu_nanos = if elapsed >= CPU_READ_NANOS_MIN { thread_nanos() } else { None };
        let Some(cpu_nanos) = cpu_nanos else {
            MEASURED.set((last_cpu_nanos, short_turns_nanos.saturating_add(elapsed)));
            return elapsed;
        };
        MEASURED.set((cpu_nanos, 0));

        // The processor time since the last reading includes the short turns, which have already been charged.
        elapsed.min(cpu_nanos.saturating_sub(last_cpu_nanos).saturating_sub(short_turns_nanos))
    }
}

/// Returns the processor time of this thread in nanoseconds, if the system provides it.
fn thread_nanos() -> Option<u64> {
    #[cfg(target_os = "linux")]
    {
        let time = rustix::time::clock_gettime(rustix::time::ClockId::ThreadCPUTime);
        let seconds = u64::try_from(time.tv_sec).ok()?;
        let nanos = u64::try_from(time.tv_nsec).ok()?;
        Some(seconds.saturating_mul(1_000_000_000).saturating_add(nanos))
    }
    #[cfg(not(target_os = "linux"))]
    None
}

/// Clock that started with the node.
#[derive(Clone, Copy, Debug)]
pub struct Clock(Instant);

impl Clock {
    /// Starts a clock.
    #[must_use]
    pub fn start() -> Self {
        Self(Instant::now())
    }

    /// Returns the time since the start.
    pub fn now(&self) -> Time {
        Time(u64::try_from(self.0.elapsed().as_micros()).unwrap_or(u64::MAX))
    }

    /// Returns the instant at which the clock shows `time`.
    pub fn instant(&self, time: Time) -> tokio::time::Instant {
        let after = std::time::Duration::from_micros(time.0);
        tokio::time::Instant::from_std(self.0.checked_add(after).unwrap_or_else(Instant::now))
    }
}

/// Returns the milliseconds since 1970, or 0 for an earlier time.
#[must_use]
pub fn unix_ms() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

/// Returns the wall clock in nanoseconds since 1970.
pub fn unix_ns() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_nanos()).unwrap_or(u64::MAX)
}

/// Returns the system time.
#[must_use]
pub fn unix_now() -> UnixTime {
    UnixTime::of_millis(unix_ms())
}
