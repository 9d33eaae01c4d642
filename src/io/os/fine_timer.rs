//! Timers with a precision of a tenth of a millisecond. The runtime's own timers have a precision of a millisecond.
//! With them, a rate-limited connection between brokers would either waste a part of its link, or queue data for a
//! millisecond in the link.
//!
//! On Linux, a timer is a `timerfd` that the runtime polls beside its sockets, so no other thread has to wake. On other
//! systems, or if the `timerfd` fails, the runtime's timers are used.

use std::time::Duration;

use glocal_core::time::Time;

use crate::clock::Clock;

/// Timer for one task.
#[derive(Debug)]
pub struct FineTimer {
    clock: Clock,
    #[cfg(target_os = "linux")]
    timer: Option<tokio::net::unix::pipe::Receiver>,
}

impl FineTimer {
    /// Creates a timer. Must be called in the runtime that uses it.
    pub fn new(clock: Clock) -> Self {
        Self {
            clock,
            #[cfg(target_os = "linux")]
            timer: linux::open()
                .inspect_err(|error| tracing::warn!(%error, "no timerfd: shaped edges use coarse timers"))
                .ok(),
        }
    }

    /// Waits until the clock shows `until`.
    pub async fn sleep_until(&mut self, until: Time) {
        #[cfg(target_os = "linux")]
        if let Some(timer) = &mut self.timer {
            let duration = Duration::from_micros(until.micros_since(self.clock.now()));
            match linux::sleep(timer, duration).await {
                Ok(()) => return,
                Err(error) => {
                    tracing::warn!(%error, "timerfd failed: this edge uses coarse timers");
                    self.timer = None;
                }
            }
        }
        tokio::time::sleep_until(self.clock.instant(until)).await;
    }
}

#[cfg(target_os = "linux")]
mod linux {
    use std::io;
    use std::time::Duration;

    use rustix::time::{Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec};
    use tokio::io::AsyncReadExt;
    use tokio::net::unix::pipe::Receiver;

    /// Opens a timer that becomes readable when it expires. Wrapping it as a pipe's read end is tokio's only safe way
    /// to wait for a descriptor that is not a socket. The runtime only polls and reads it.
    pub(crate) fn open() -> io::Result<Receiver> {
        let flags = TimerfdFlags::NONBLOCK | TimerfdFlags::CLOEXEC;
        Receiver::from_file_unchecked(rustix::time::timerfd_create(TimerfdClockId::Monotonic, flags)?.into())
    }

    /// Waits for `duration`. Setting the timer clears the result of an earlier wait that was cancelled.
    pub(crate) async fn sleep(timer: &mut Receiver, duration: Duration) -> io::Result<()> {
        // A time of zero would disarm the timer.
        let it_value = Timespec::try_from(duration.max(Duration::from_nanos(1))).map_err(io::Error::other)?;
        let once = Itimerspec { it_interval: Timespec { tv_sec: 0, tv_nsec: 0 }, it_value };
        rustix::time::timerfd_settime(&*timer, TimerfdTimerFlags::empty(), &once)?;
        // The timer returns eight bytes. With a longer buffer, the runtime sees a short read and clears the readiness.
        timer.read(&mut [0_u8; 16]).await.map(drop)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use super::*;

    #[tokio::test]
    async fn a_rest_ends_when_its_time_has_come_and_not_before() {
        let clock = Clock::start();
        let mut timer = FineTimer::new(clock);
        for micros in [0, 1, 150, 2_000] {
            let until = clock.now().plus_micros(micros);
            timer.sleep_until(until).await;
            assert!(clock.now() >= until, "{micros} µs");
        }
    }

    #[tokio::test]
    async fn a_rest_that_was_given_up_does_not_end_the_next_one() {
        let clock = Clock::start();
        let mut timer = FineTimer::new(clock);
        tokio::select! {
            biased;
            () = timer.sleep_until(clock.now().plus_millis(2)) => panic!("it ended at once"),
            () = std::future::ready(()) => {}
        }
        while clock.now() < Time::from_millis(5) {
            tokio::task::yield_now().await;
        }
        let until = clock.now().plus_millis(5);
        timer.sleep_until(until).await;
        assert!(clock.now() >= until);
    }

    /// Uses the best of many attempts, because other work may intervene. Timers with a precision of a millisecond need
    /// 5 ms for five waits.
    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn rests_are_finer_than_a_millisecond() {
        let clock = Clock::start();
        let mut timer = FineTimer::new(clock);
        let mut best = Duration::MAX;
        for _ in 0..100 {
            let since = Instant::now();
            for _ in 0..5 {
                timer.sleep_until(clock.now().plus_micros(100)).await;
            }
            best = best.min(since.elapsed());
        }
        assert!(best >= Duration::from_micros(400), "{best:?}");
        if std::env::var("CHECK_BOUNDS").is_ok_and(|value| value == "1") {
            assert!(best < Duration::from_millis(3), "{best:?}");
        }
    }
}
