//! Fixed memory reservations of the broker itself: for handshakes, for the buffers of sessions, and for its stream
//! store.
//!
//! These owners can neither wait for memory nor release it on demand. So their worst-case usage is set aside in
//! advance, and the limit for messages is lower by that amount.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::Pool;
use crate::limits::{HANDSHAKES_MIN, HANDSHAKES_NODE_DIVISOR, ROUNDING_DIVISOR};

/// Divisor of a node's memory: all loans together take at most that part.
const LOANS_NODE_PARTS: usize = 8;

/// Divisor of the free memory: handshakes take at most that part, so that twice their memory stays free.
const HANDSHAKES_FREE_PARTS: usize = 3;

/// Memory that one owner has set aside. It is released on drop.
#[derive(Debug)]
pub struct SetAside {
    pool: Arc<Pool>,
    bytes: usize,
}

/// Memory that is set aside for an owner that can also work without it. It is released on drop.
#[derive(Debug)]
pub struct Loan(SetAside);

impl Pool {
    /// Sets `bytes` aside, unless the budget for loans is spent or half of the node's memory is taken.
    #[must_use]
    pub fn lend(self: &Arc<Self>, bytes: usize) -> Option<Loan> {
        let node_bytes = self.limits().node_bytes;
        if self.taken() + bytes > node_bytes / 2 {
            return None;
        }
        let add = |lent: usize| if lent + bytes <= node_bytes / LOANS_NODE_PARTS { Some(lent + bytes) } else { None };
        self.lent.fetch_update(Ordering::Relaxed, Ordering::Relaxed, add).ok()?;
        Some(Loan(self.set_aside(bytes)))
    }

    /// Takes `bytes` from the memory for messages.
    #[must_use]
    pub fn set_aside(self: &Arc<Self>, bytes: usize) -> SetAside {
        self.aside.fetch_add(bytes, Ordering::Relaxed);
        SetAside { pool: Arc::clone(self), bytes }
    }

    /// Returns the number of bytes that are set aside, including those for the allocator's rounding of the queued
    /// messages.
    pub fn aside(&self) -> usize {
        self.aside.load(Ordering::Relaxed) + self.used() / (ROUNDING_DIVISOR - 1)
    }

    /// Returns the number of bytes that are used, reserved or set aside.
    pub fn taken(&self) -> usize {
        self.used() + self.reserved() + self.aside()
    }

    /// Returns the maximum number of unfinished handshakes for a listener that has `held` of them, and has set `bytes`
    /// aside for each. Handshakes must leave twice their memory free, but a few are always possible.
    pub fn handshakes_max(&self, held: usize, bytes: usize) -> usize {
        let node_bytes = self.limits().node_bytes;
        let free = node_bytes.saturating_sub(self.taken().saturating_sub(held * bytes));
        let limit_bytes = (free / HANDSHAKES_FREE_PARTS).max(node_bytes / HANDSHAKES_NODE_DIVISOR);
        (limit_bytes / bytes).max(HANDSHAKES_MIN)
    }
}

impl Drop for SetAside {
    fn drop(&mut self) {
        self.pool.aside.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

impl Drop for Loan {
    fn drop(&mut self) {
        self.0.pool.lent.fetch_sub(self.0.bytes, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::MEMORY_STEP_BYTES as STEP;
    use crate::quota::memory::tests::{account, charge, pool};

    #[test]
    fn messages_have_four_fifths_of_the_rest_of_the_memory_and_at_least_an_eighth() {
        let pool = pool(800, 800);
        let account = account(&pool);
        let _queued = charge(&account, 300 * STEP);
        let store = pool.set_aside(400 * STEP);
        assert_eq!(account.stalled_holder_max(), usize::MAX);
        let sessions = pool.set_aside(200 * STEP);
        assert_eq!(account.stalled_holder_max(), 150 * STEP);
        let more = pool.set_aside(900 * STEP);
        assert_eq!((pool.unreserved(), account.stalled_holder_max()), (100 * STEP, 100 * STEP / 16 * 15));
        drop((store, sessions, more));
        assert_eq!((pool.aside(), account.stalled_holder_max()), (75 * STEP, usize::MAX));
    }

    #[test]
    fn handshakes_take_a_third_of_the_free_memory_and_some_are_always_possible() {
        let pool = pool(3_000, 3_000);
        let mut handshakes = Vec::new();
        while handshakes.len() < pool.handshakes_max(handshakes.len(), STEP) {
            handshakes.push(pool.set_aside(STEP));
        }
        assert_eq!(handshakes.len(), 1_000);
        handshakes.clear();
        let mut queued = charge(&account(&pool), 1_920 * STEP);
        assert_eq!(pool.handshakes_max(0, STEP), 200);
        queued.set_held(4_000 * STEP);
        assert_eq!(pool.handshakes_max(0, STEP), 3_000 / HANDSHAKES_NODE_DIVISOR);
        assert_eq!(pool.handshakes_max(0, 100 * STEP), HANDSHAKES_MIN);
    }
}
