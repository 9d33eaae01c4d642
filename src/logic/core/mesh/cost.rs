//! Defines the *cost* of an edge. A route is the path with the least sum of costs.
//!
//! One unit stands for [`LINK_COST_MICROS`] of round trip. The two ends of an edge each propose a *metric*: the sum of
//! what the operator has stated, and of the [penalties](penalty) for loss and flapping. The end with the lesser name
//! adds the higher of the two metrics to the measured distance, and signs the result. All brokers route by that one
//! number, so routes have no loops, and a broker need not know the parts.

use crate::access::bundle::lines::lower_limit;
use crate::access::bundle::{StatedLines, TrafficByEnd};
use crate::limits::{DRAIN_METRIC, LINK_COST_MICROS};
use crate::name::{Label, NodeId};

pub(crate) mod distance;
pub(crate) mod loss;
pub(crate) mod penalty;

/// Size whose transmission time an edge's stated rate adds to its cost, in bits.
const TYPICAL_BITS: u64 = 8 * 8 * 1024;

/// The parts of a metric that the plan or the configuration state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StatedCost {
    /// The setting `metric`.
    pub metric: u32,
    /// Lowest stated rate of the edge and of its lines, in either direction.
    pub bits_per_s: Option<u64>,
    /// True if the broker at this end is drained.
    pub is_drained: bool,
}

impl StatedCost {
    /// Returns the cost of an edge with only a metric.
    #[must_use]
    pub const fn of_metric(metric: u32) -> Self {
        Self { metric, bits_per_s: None, is_drained: false }
    }

    /// Returns the addition for the stated rate. A measured rate never counts, because it depends on the load.
    #[must_use]
    pub fn rate_cost(&self) -> u32 {
        let Some(bits_per_s) = self.bits_per_s else { return 0 };
        let micros = TYPICAL_BITS * 1_000_000 / bits_per_s.max(1);
        // Round to the nearest unit.
        u32::try_from((micros + LINK_COST_MICROS / 2) / LINK_COST_MICROS).unwrap_or(u32::MAX)
    }

    /// Returns the addition for a drain.
    #[must_use]
    pub const fn drain_cost(&self) -> u32 {
        if self.is_drained { DRAIN_METRIC } else { 0 }
    }

    /// Returns the sum of all parts.
    #[must_use]
    pub fn sum(&self) -> u32 {
        self.metric.saturating_add(self.rate_cost()).saturating_add(self.drain_cost())
    }
}

/// Returns the additions that the plan states for an edge, at whichever end they are higher.
#[must_use]
pub fn planned_cost(traffic: &TrafficByEnd, lines: &StatedLines, edge: &Label, ends: [&NodeId; 2]) -> StatedCost {
    let [one, other] = ends.map(|end| traffic.get(&(edge.clone(), end.clone())).copied().unwrap_or_default());
    let [one_line, other_line] = ends.map(|end| lines.of_end(edge, end).min_bits_per_s());
    let stricter = one.stricter(other);
    let bits_per_s = lower_limit(stricter.rate_bits_per_s, lower_limit(one_line, other_line));
    StatedCost { metric: stricter.metric, bits_per_s, is_drained: stricter.is_drained }
}

/// Measurements of a bridge. Its broker takes them about once a second.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PathReport {
    /// Smoothed round-trip time.
    pub rtt_micros: u64,
    /// Shortest round trip of a single packet since the last report. It includes the peer's acknowledgement delay.
    pub fastest_micros: Option<u64>,
    /// Packets that this end has sent since the last report.
    pub sent_packets: u64,
    /// Packets that this end has declared lost since the last report.
    pub lost_packets: u64,
}

/// Explanation of an edge's cost, as one of its ends sees it. Without the 1 for the hop, the additions sum up to the
/// cost.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CostParts {
    /// Addition for the round trip.
    pub distance: u32,
    /// The stated additions.
    pub stated: StatedCost,
    /// Addition for a tunnel.
    pub tunnel: u32,
    /// Penalty for packet loss.
    pub loss: u32,
    /// Penalty for repeated failures.
    pub flapping: u32,
    /// Amount by which the peer's metric exceeds this end's.
    pub peer: u32,
    /// Recent packet loss without congestion, in thousandths.
    pub loss_permille: u32,
    /// Time until the penalties end if the edge behaves, in milliseconds.
    pub penalty_left_ms: Option<u64>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stated_rate_costs_the_time_for_eight_kibibytes() {
        let cost = |bits_per_s| StatedCost { bits_per_s, ..StatedCost::default() }.sum();
        assert_eq!([None, Some(64_000), Some(2_000_000), Some(100_000_000)].map(cost), [0, 205, 7, 0]);
    }
}
