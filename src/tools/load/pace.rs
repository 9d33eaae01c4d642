//! Paces a benchmark's messages at a fixed rate (open loop). The schedule follows the clock and not the responses, so
//! one late message does not hide the delay of those after it (coordinated omission).

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use glocal_core::limits::BENCH_FLOW_MESSAGES_MAX;

/// Usual delay of the system's timer when it wakes a thread.
const SLACK: Duration = Duration::from_micros(60);
/// Highest rate, in messages per second, at which a thread yields until the exact moment. This takes at most a
/// sixteenth of a core.
const YIELDING_RATE: f64 = 1_000.0;

/// Monotonic clock in nanoseconds since 1970. It reads the wall clock once, and then only the monotonic clock. Two
/// processes on one machine agree unless the wall clock was set between their starts.
#[derive(Clone, Copy, Debug)]
pub struct Clock {
    start: Instant,
    start_ns: u64,
}

impl Clock {
    /// Reads both clocks.
    pub fn start() -> Self {
        let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        Self { start: Instant::now(), start_ns: nanos(since) }
    }

    /// Returns the time now.
    pub fn now_ns(&self) -> u64 {
        self.at_ns(Instant::now())
    }

    /// Returns the time of a moment. A moment before the start counts as the start.
    pub fn at_ns(&self, moment: Instant) -> u64 {
        self.start_ns.saturating_add(nanos(moment.saturating_duration_since(self.start)))
    }
}

fn nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

/// Schedule with a constant number of messages per second.
#[derive(Clone, Copy, Debug)]
pub struct Schedule {
    start: Instant,
    rate: f64,
}

impl Schedule {
    /// Returns a schedule with `rate` messages per second, the first at `start`. The rate must be positive.
    pub const fn new(start: Instant, rate: f64) -> Self {
        Self { start, rate }
    }

    /// Returns the moment at which message `number` is due.
    pub fn due(&self, number: u64) -> Instant {
        let after = Duration::try_from_secs_f64(number as f64 / self.rate).unwrap_or(Duration::MAX);
        self.start.checked_add(after).unwrap_or(self.start)
    }

    /// Sleeps on this thread until message `number` is due, and returns how late the thread woke. Returns `None` if the
    /// message was already due, because the timer did not cause that delay.
    pub fn wait(&self, number: u64) -> Option<Duration> {
        let due = self.due(number);
        let mut waited = false;
        loop {
            let now = Instant::now();
            match due.checked_duration_since(now).filter(|left| !left.is_zero()) {
                None if waited => return Some(now.saturating_duration_since(due)),
                None => return None,
                // At high rates, several messages are sent together, so that waiting does not occupy a core.
                Some(left) if self.rate > YIELDING_RATE => std::thread::sleep(left.max(SLACK)),
                Some(left) if left > SLACK => std::thread::sleep(left - SLACK),
                // A few yields are more exact than the timer.
                Some(_) => std::thread::yield_now(),
            }
            waited = true;
        }
    }

    /// Returns the number of messages that are due before `duration` is over.
    pub fn count_within(&self, duration: Duration) -> u64 {
        let messages = (duration.as_secs_f64() * self.rate).ceil().min(f64::from(BENCH_FLOW_MESSAGES_MAX));
        // The value is not negative, and fits.
        #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss)]
        let messages = messages as u64;
        messages
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_are_due_at_even_distances_after_delays() {
        let start = Instant::now();
        let schedule = Schedule::new(start, 250.0);
        let after = |number| schedule.due(number) - start;
        assert_eq!(
            (after(0), after(1), after(1_000)),
            (Duration::ZERO, Duration::from_millis(4), Duration::from_secs(4))
        );
        assert_eq!(Schedule::new(start, 0.5).due(3) - start, Duration::from_secs(6));
        // Message four thousand million is still exact to the microsecond.
        let far = Schedule::new(start, 1e6).due(4_000_000_001) - start;
        assert!(far.abs_diff(Duration::from_micros(4_000_000_001)) < Duration::from_micros(1), "{far:?}");
    }

    #[test]
    fn a_duration_includes_messages_due_before_its_end() {
        let schedule = Schedule::new(Instant::now(), 100.0);
        assert_eq!(schedule.count_within(Duration::from_secs(10)), 1_000);
        assert_eq!(schedule.count_within(Duration::from_millis(1)), 1);
        assert_eq!(
            Schedule::new(Instant::now(), 1e9).count_within(Duration::from_secs(100)),
            u64::from(BENCH_FLOW_MESSAGES_MAX)
        );
    }

    #[test]
    fn overdue_messages_are_late_and_not_waited_for() {
        let before = Instant::now();
        for rate in [2.0, 1e6] {
            let past = Schedule::new(before - Duration::from_secs(60), rate);
            assert_eq!((past.wait(0), past.wait(1)), (None, None));
            let coming = Schedule::new(Instant::now() + Duration::from_millis(5), rate);
            assert!(coming.wait(0).is_some() && Instant::now() >= coming.due(0), "{rate}");
        }
        assert!(before.elapsed() < Duration::from_secs(10));
    }

    #[test]
    fn the_clock_follows_the_monotonic_one() {
        let clock = Clock::start();
        assert_eq!(clock.at_ns(clock.start + Duration::from_nanos(7)), clock.start_ns + 7);
        assert!(clock.now_ns() >= clock.start_ns && clock.start_ns > 1_600_000_000_000_000_000);
    }
}
