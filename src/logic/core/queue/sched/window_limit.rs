//! Upper limit of a bridge's send window. It grows with the bandwidth-delay product, from a budget of the whole broker.
//!
//! QUIC keeps each sent byte until the peer has acknowledged it, so the limit is also the memory that a bridge can
//! hold. Every bridge has [`SEND_WINDOW_BYTES_BASE`]. A bridge that fills its limit borrows one more step in each round
//! trip, and returns the steps when it no longer needs them.
//!
//! The growth is linear, and heavy loss reverses it. quinn closes a connection if a stream has more than 1,024 gaps,
//! which a large window would cause if it doubled into a full link.

use std::sync::Arc;

use crate::limits::SEND_WINDOW_BYTES_BASE;
use crate::quota::memory::{Loan, Pool};
use crate::time::Time;

/// Growth in one round trip, in bytes: about 700 packets.
const STEP_BYTES: usize = 1024 * 1024;
/// Maximum number of steps. The resulting 14 MiB never wait for a receive window of 16 MiB, which the peer renews in
/// eighths.
const STEPS_MAX: usize = 10;
/// Number of lost packets in one round trip at which the limit shrinks.
const LOST_PACKETS_MAX: u64 = 128;
/// Time for which a bridge keeps steps that it does not need, in milliseconds. It covers the repair of losses, during
/// which QUIC holds more bytes than are in flight.
const UNUSED_STEPS_KEPT_MS: u64 = 10_000;

/// State of a connection at one moment.
#[derive(Clone, Copy, Debug)]
pub struct PathSample {
    /// Bytes that are written and not acknowledged.
    pub in_flight_bytes: u64,
    /// Packets that were lost since the connection began.
    pub lost_packets: u64,
    /// Smoothed round-trip time in microseconds.
    pub rtt_micros: u64,
}

/// Limit of one connection's send window. Dropping it returns its memory.
#[derive(Debug, Default)]
pub struct WindowLimit {
    steps: Vec<Loan>,
    round_ends: Time,
    /// Lost packets at the start of the round trip.
    lost_packets: u64,
    /// Last time at which half of the limit was in use.
    needed_at: Time,
}

impl WindowLimit {
    /// Returns the limit in bytes.
    #[must_use]
    pub const fn bytes(&self) -> u64 {
        SEND_WINDOW_BYTES_BASE + (self.steps.len() * STEP_BYTES) as u64
    }

    /// Changes the limit by at most one step in each round trip.
    pub fn update(&mut self, sample: PathSample, pool: &Arc<Pool>, now: Time) {
        if sample.in_flight_bytes >= self.bytes() / 2 {
            self.needed_at = now;
        }
        if now < self.round_ends {
            return;
        }
        self.round_ends = now.plus_micros(sample.rtt_micros);
        let lost_packets = sample.lost_packets.saturating_sub(self.lost_packets);
        self.lost_packets = sample.lost_packets;

        if lost_packets >= LOST_PACKETS_MAX || now >= self.needed_at.plus_millis(UNUSED_STEPS_KEPT_MS) {
            self.steps.pop();
        // The limit grows when three quarters of it are in use.
        } else if sample.in_flight_bytes >= self.bytes() / 4 * 3 && self.steps.len() < STEPS_MAX {
            self.steps.extend(pool.lend(STEP_BYTES));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::quota::memory::MemoryLimits;

    const MIB: u64 = 1024 * 1024;

    /// A connection with a round trip of 600 ms, which is sampled every 100 ms.
    #[derive(Default)]
    struct Connection {
        limit: WindowLimit,
        lost_packets: u64,
        now: Time,
    }

    impl Connection {
        /// Runs on a path that holds `path_mib` and loses `lost` packets in each round trip. Returns the limit in MiB.
        fn run(&mut self, pool: &Arc<Pool>, round_trips: u64, path_mib: u64, lost: u64) -> u64 {
            for _ in 0..round_trips {
                self.lost_packets += lost;
                for _ in 0..6 {
                    let in_flight_bytes = self.limit.bytes().min(path_mib * MIB);
                    let sample = PathSample { in_flight_bytes, lost_packets: self.lost_packets, rtt_micros: 600_000 };
                    self.limit.update(sample, pool, self.now);
                    self.now = self.now.plus_millis(100);
                }
            }
            self.limit.bytes() / MIB
        }
    }

    fn pool(mib: usize) -> Arc<Pool> {
        Arc::new(Pool::new(MemoryLimits::of_node(mib * 1024 * 1024)))
    }

    #[test]
    fn the_limit_follows_the_path_and_an_idle_bridge_holds_nothing() {
        let pool = pool(1024);
        let mut connection = Connection::default();
        assert_eq!(connection.run(&pool, 50, 2, 0), 4);
        assert_eq!(connection.run(&pool, 3, 100, 0), 7);
        assert_eq!(connection.run(&pool, 50, 6, 0), 9);
        assert_eq!(connection.run(&pool, 50, 100, 0), 14);
        assert_eq!(pool.aside(), 10 * STEP_BYTES);
        assert_eq!(connection.run(&pool, 10, 0, 0), 14, "a short pause costs no second start");
        assert_eq!(connection.run(&pool, 20, 0, 0), 4);
        assert_eq!(pool.aside(), 0);
    }

    #[test]
    fn heavy_loss_shrinks_the_limit_and_light_loss_does_not() {
        let pool = pool(1024);
        let mut connection = Connection::default();
        assert_eq!(connection.run(&pool, 20, 100, LOST_PACKETS_MAX - 1), 14);
        assert_eq!(connection.run(&pool, 20, 100, LOST_PACKETS_MAX), 4);
    }

    #[test]
    fn a_broker_that_is_short_of_memory_lends_nothing() {
        let pool = pool(128);
        let _sessions = pool.set_aside(64 * STEP_BYTES);
        assert_eq!(Connection::default().run(&pool, 20, 100, 0), 4);
    }

    #[test]
    fn all_bridges_together_borrow_an_eighth_of_the_memory() {
        let pool = pool(128);
        let [mut first, mut second, mut third] = std::array::from_fn(|_| Connection::default());
        assert_eq!(first.run(&pool, 20, 100, 0), 14);
        assert_eq!(second.run(&pool, 20, 100, 0), 10);
        assert_eq!(third.run(&pool, 20, 100, 0), 4);
        drop(first);
        assert_eq!(third.run(&pool, 20, 100, 0), 14);
    }
}
