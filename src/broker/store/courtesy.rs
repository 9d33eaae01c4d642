//! Makes a checkpoint yield the processor while tenants with little traffic share the store with one that floods it.
//!
//! A low priority is not enough: the kernel may let a running thread keep its core until the next tick, 4 ms later. So
//! the checkpoint yields after each short slice of work, which costs nothing while a core is free. On an overloaded
//! machine, unlimited yielding would let the log fill up. Each checkpoint therefore has an *allowance*: the total time
//! that it may yield.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::limits::{CHECKPOINT_SLICE_US, CHECKPOINT_YIELD_US_MAX};

/// Decides when the running checkpoint yields, and tracks its allowance.
#[derive(Debug, Default)]
pub(crate) struct Courtesy {
    /// True if the next checkpoints should yield.
    should_yield: AtomicBool,
    /// Remaining allowance of the running checkpoint.
    allowance_us: AtomicU64,
    /// End of the last pause.
    resumed_at: Mutex<Option<Instant>>,
}

impl Courtesy {
    /// Sets whether the next checkpoints should yield.
    pub(crate) fn set_should_yield(&self, should_yield: bool) {
        self.should_yield.store(should_yield, Ordering::Relaxed);
    }

    /// Gives a new checkpoint its allowance.
    pub(crate) fn begin(&self) {
        let allowance_us = if self.should_yield.load(Ordering::Relaxed) { CHECKPOINT_YIELD_US_MAX } else { 0 };
        self.allowance_us.store(allowance_us, Ordering::Relaxed);
    }

    /// Lowers the allowance of the running checkpoint, because other work waits for it to finish.
    pub(crate) fn limit(&self, allowance_us: u64) {
        self.allowance_us.fetch_min(allowance_us, Ordering::Relaxed);
    }

    pub(crate) fn allowance_us(&self) -> u64 {
        self.allowance_us.load(Ordering::Relaxed)
    }

    #[cfg(test)]
    pub(crate) fn has_yielded(&self) -> bool {
        self.resumed_at.lock().is_some()
    }

    /// Yields if a slice has ended. The checkpoint calls this for each row and page.
    #[inline]
    pub(crate) fn pause(&self) {
        self.pause_with(Instant::now, std::thread::yield_now);
    }

    #[inline]
    fn pause_with(&self, clock: impl Fn() -> Instant, yield_now: impl FnOnce()) {
        if self.allowance_us() == 0 {
            return;
        }
        let mut resumed_at = self.resumed_at.lock();
        let began = clock();
        if resumed_at.is_some_and(|time| began - time < Duration::from_micros(CHECKPOINT_SLICE_US)) {
            return;
        }
        yield_now();
        let ended = *resumed_at.insert(clock());
        let yielded_us = u64::try_from((ended - began).as_micros()).unwrap_or(u64::MAX);
        self.limit(self.allowance_us().saturating_sub(yielded_us));
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    const ROWS: u64 = 10_000;
    const ROW_US: u64 = 2;

    /// Returns the number of pauses in one checkpoint, if each takes this long.
    fn pauses(courtesy: &Courtesy, pause_us: u64) -> u64 {
        let clock = Cell::new(Instant::now());
        let pass = |micros| clock.set(clock.get() + Duration::from_micros(micros));
        let mut count = 0;
        for _ in 0..ROWS {
            pass(ROW_US);
            let yield_now = || {
                pass(pause_us);
                count += 1;
            };
            courtesy.pause_with(|| clock.get(), yield_now);
        }
        count
    }

    fn begun(is_shared: bool) -> Courtesy {
        let courtesy = Courtesy::default();
        courtesy.set_should_yield(is_shared);
        courtesy.begin();
        courtesy
    }

    #[test]
    fn only_a_checkpoint_of_a_shared_store_yields_after_each_slice() {
        assert_eq!(pauses(&begun(false), 1), 0);
        assert_eq!(pauses(&begun(true), 1), ROWS * ROW_US / CHECKPOINT_SLICE_US);
    }

    #[test]
    fn an_overloaded_machine_delays_a_checkpoint_only_by_its_allowance() {
        assert_eq!(pauses(&begun(true), 4000), CHECKPOINT_YIELD_US_MAX / 4000);
        let awaited = begun(true);
        awaited.limit(8000);
        awaited.limit(CHECKPOINT_YIELD_US_MAX);
        assert_eq!(pauses(&awaited, 4000), 2);
    }
}
