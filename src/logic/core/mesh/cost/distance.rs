//! Estimates the round trip of an idle path from samples that include queues.
//!
//! The estimate is a windowed minimum: the least of the latest samples. The minimum hides a short delay, but not the
//! standing queue of a flood. So a sample under load may only lower the estimate. Otherwise a flood would raise the
//! cost of its own path, move to another path, and return. The same holds for bursts that never fill the edge. They
//! show as a long smoothed round trip, although single packets are as fast as ever.

use std::collections::VecDeque;

use crate::limits::{LINK_COST_MAX, LINK_COST_MICROS, LINK_RTTS};

/// Shortest delay that counts as a queue, in microseconds. A quarter of the least round trip is added to it.
const QUEUE_MICROS_MIN: u64 = 20_000;
/// Time for which QUIC may delay an acknowledgement, in microseconds (RFC 9000, section 18.2).
const ACK_DELAY_MICROS_MAX: u64 = 25_000;

/// Estimator of the idle round trip of one edge.
#[derive(Debug, Default)]
pub(crate) struct Distance {
    /// Latest samples of the present bridge, in microseconds. The first one is that of its handshake.
    samples: VecDeque<u64>,
    /// Latest sample, before it was capped at the estimate.
    last_micros: u64,
    /// Cost of the estimate. A new bridge keeps that of the last one, until it has enough samples.
    cost: u32,
}

impl Distance {
    /// Forgets the samples, because a new bridge may take another path.
    pub(crate) fn restart(&mut self) {
        self.samples.clear();
        self.last_micros = 0;
    }

    /// Adds a round-trip sample. If `may_only_lower` is true, the sample is capped at the current estimate.
    pub(crate) fn add(&mut self, micros: u64, may_only_lower: bool) {
        self.last_micros = micros;
        let sample = match self.min_micros() {
            Some(least) if may_only_lower => micros.min(least),
            _ => micros,
        };
        if self.samples.len() >= LINK_RTTS {
            self.samples.pop_front();
        }
        self.samples.push_back(sample);

        if self.is_measured()
            && let Some(least) = self.min_micros()
        {
            self.cost = u32::try_from(least / LINK_COST_MICROS).unwrap_or(LINK_COST_MAX);
        }
    }

    /// Returns true if the round trip of a single packet proves that the path is no longer than the estimate.
    pub(crate) fn is_confirmed_by(&self, packet_micros: u64) -> bool {
        self.min_micros().is_some_and(|least| packet_micros <= least.saturating_add(ACK_DELAY_MICROS_MAX))
    }

    /// Returns true if there are enough samples. The first round trips of a busy machine take long.
    pub(crate) fn is_measured(&self) -> bool {
        self.samples.len() >= LINK_RTTS / 2
    }

    pub(crate) const fn cost(&self) -> u32 {
        self.cost
    }

    pub(crate) const fn last_micros(&self) -> u64 {
        self.last_micros
    }

    /// Returns true if the latest sample is well above the estimate.
    pub(crate) fn shows_queue(&self) -> bool {
        self.min_micros().is_some_and(|least| self.last_micros.saturating_sub(least) > QUEUE_MICROS_MIN + least / 4)
    }

    fn min_micros(&self) -> Option<u64> {
        self.samples.iter().copied().min()
    }
}
