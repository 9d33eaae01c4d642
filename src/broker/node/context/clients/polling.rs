//! Busy polling of client connections: after a response, a session may poll briefly for the next request instead of
//! sleeping, which lowers latency. This module schedules these polls, and limits how many sessions poll at once.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::Context as TaskContext;

use glocal_core::count::Counter;
use glocal_core::quota::busy_poll::{BusyPoll, Outcome};
use glocal_os::clock::Clock;

/// Maximum number of sessions that a node polls at the same time. Each one delays the polls of all others.
const BUSY_POLL_SESSIONS_MAX: usize = 4;

/// State of busy polling that all sessions of a node share.
#[derive(Debug, Default)]
pub struct BusyPolls {
    sessions: AtomicUsize,
    /// Number of times that the client sent input while its session was polled.
    pub hits: Counter,
    /// Number of busy polls that ended without input.
    pub misses: Counter,
}

impl BusyPolls {
    /// Takes one of the slots for busy polling. Returns false if none is free.
    fn enter(&self) -> bool {
        let increment = |count: usize| if count < BUSY_POLL_SESSIONS_MAX { Some(count + 1) } else { None };
        self.sessions.fetch_update(Ordering::Relaxed, Ordering::Relaxed, increment).is_ok()
    }

    fn leave(&self) {
        self.sessions.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Busy polling of one session.
#[derive(Debug)]
pub(crate) struct Polling {
    state: BusyPoll,
    window_micros: u64,
    shared: Arc<BusyPolls>,
}

impl Polling {
    pub(crate) fn new(shared: Arc<BusyPolls>) -> Self {
        Self { state: BusyPoll::default(), window_micros: 0, shared }
    }

    /// Sets the maximum time to poll in microseconds; 0 disables polling.
    pub(crate) const fn set_window(&mut self, micros: u64) {
        self.window_micros = micros;
    }

    /// Notes that data was written to the client.
    pub(crate) fn on_written(&mut self, clock: Clock) {
        if self.window_micros > 0 && self.state.on_written(self.window_micros, clock.now()) && self.shared.enter() {
            self.state.begin();
        }
    }

    /// Notes that data was read.
    pub(crate) fn on_read(&mut self, clock: Clock) {
        if (self.window_micros > 0 || self.state.is_polling())
            && let Some(outcome) = self.state.on_read(clock.now())
        {
            self.ended(outcome);
        }
    }

    /// Requests another poll of the task when there is nothing to read, as long as busy polling is worthwhile. The
    /// worker first runs its other tasks and checks its sockets.
    pub(crate) fn on_no_input(&mut self, cx: &mut TaskContext<'_>, clock: Clock) {
        if !self.state.is_polling() {
            return;
        }
        match self.state.check_expiry(clock.now()) {
            Some(outcome) => self.ended(outcome),
            // The first poll of `yield_now` schedules the task again. The future is then dropped.
            None => drop(pin!(tokio::task::yield_now()).poll(cx)),
        }
    }

    fn ended(&self, outcome: Outcome) {
        match outcome {
            Outcome::Hit => self.shared.hits.add(1),
            Outcome::Miss => self.shared.misses.add(1),
        }
        self.shared.leave();
    }
}

impl Drop for Polling {
    fn drop(&mut self) {
        if self.state.is_polling() {
            self.shared.leave();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a session whose client always answers at once, in the state after the last write.
    fn quick(all: &Arc<BusyPolls>, clock: Clock) -> Polling {
        let mut polling = Polling::new(Arc::clone(all));
        polling.set_window(1_000_000);
        for _ in 0..3 {
            polling.on_read(clock);
            polling.on_written(clock);
        }
        polling
    }

    #[test]
    fn no_more_sessions_are_polled_for_than_there_are_slots_and_a_slot_is_given_back() {
        let all = Arc::new(BusyPolls::default());
        let clock = Clock::start();
        let now = || all.sessions.load(Ordering::Relaxed);
        let mut polled: Vec<_> = (0..BUSY_POLL_SESSIONS_MAX).map(|_| quick(&all, clock)).collect();
        assert_eq!(now(), BUSY_POLL_SESSIONS_MAX);
        let mut late = quick(&all, clock);
        assert!(!late.state.is_polling(), "there is no slot for it");
        // Input in time, an end during polling, and input after polling was disabled: each frees the slot once.
        polled[0].on_read(clock);
        assert_eq!((now(), all.hits.value()), (BUSY_POLL_SESSIONS_MAX - 1, 1));
        drop(polled.pop());
        polled[1].set_window(0);
        polled[1].on_read(clock);
        polled[1].on_written(clock);
        assert_eq!((now(), all.hits.value(), all.misses.value()), (BUSY_POLL_SESSIONS_MAX - 3, 2, 0));
        late.on_read(clock);
        late.on_written(clock);
        assert!(late.state.is_polling());
        drop((polled, late));
        assert_eq!(now(), 0);
    }
}
