//! Detects when the load generator itself is short of CPU time. A thread sleeps for a millisecond at a time and records
//! how late it wakes. Latencies that are no longer than this delay cannot be attributed to the brokers.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use super::latency::{Latency, format_ns};

/// Time between two wakes.
const PERIOD: Duration = Duration::from_millis(1);
/// Delay that the timer alone can cause, in nanoseconds.
const TIMER_DELAY_NS: u64 = 500_000;

/// Handle of the measuring thread. Dropping it stops the thread.
#[derive(Debug)]
pub struct Watch {
    late: Arc<Mutex<Latency>>,
    is_running: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Watch {
    /// Starts watching.
    pub fn start() -> Self {
        let late = Arc::<Mutex<Latency>>::default();
        let is_running = Arc::new(AtomicBool::new(true));
        let thread = {
            let late = Arc::clone(&late);
            let is_running = Arc::clone(&is_running);
            std::thread::spawn(move || {
                while is_running.load(Ordering::Relaxed) {
                    let wanted = Instant::now() + PERIOD;
                    std::thread::sleep(PERIOD);
                    late.lock().unwrap_or_else(PoisonError::into_inner).record_duration(wanted.elapsed());
                }
            })
        };
        Self { late, is_running, thread: Some(thread) }
    }

    /// Returns the delays since the last call.
    pub fn take(&self) -> Latency {
        std::mem::take(&mut *self.late.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        self.is_running.store(false, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            // The thread does not panic.
            let _ = thread.join();
        }
    }
}

/// Returns true if `late`, the delay of the load generator itself, exceeds both the timer's own delay and a quarter of
/// the `measured` latency. Compares the 99th percentiles.
pub fn is_starved(late: &Latency, measured: &Latency) -> bool {
    let late = late.quantile_ns(0.99);
    late > TIMER_DELAY_NS && late > measured.quantile_ns(0.99) / 4
}

/// Returns a line about the delays of a load generator: of its publishing thread, and of any thread.
pub fn late_line(place: &str, ticks_late: &Latency, tool_late: &Latency, is_starved: bool) -> String {
    format!(
        "  this tool woke late by p99 {} {place} and p99 {} elsewhere{}",
        format_ns(ticks_late.quantile_ns(0.99)),
        format_ns(tool_late.quantile_ns(0.99)),
        if is_starved { ": it was STARVED, the latencies are partly its own" } else { "" }
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(ns: u64) -> Latency {
        let mut latency = Latency::default();
        latency.record(ns);
        latency
    }

    #[test]
    fn a_tool_is_starved_when_its_own_lateness_dominates_the_result() {
        assert!(is_starved(&of(1_000_000), &of(2_000_000)));
        assert!(!is_starved(&of(1_000_000), &of(20_000_000)));
        assert!(!is_starved(&of(100_000), &of(150_000)), "a timer is never exact");
    }

    #[test]
    fn wakes_are_noted_until_they_are_taken() {
        let watch = Watch::start();
        let deadline = Instant::now() + Duration::from_secs(20);
        while watch.take().count() == 0 {
            assert!(Instant::now() < deadline);
            std::thread::yield_now();
        }
    }
}
