//! Derives the timing of a bridge from what the plan states about the network below its edge.
//!
//! Keep-alives, probes and acknowledgements are no burden on one ordinary link. They fill a thin line that many edges
//! share, and the slow direction of a very asymmetric link.

use crate::access::bundle::LineRate;
use crate::access::bundle::lines::lower_limit;

/// Number of edges from which a broker is a hub, whose line may be thin although no rate is stated.
const HUB_EDGES_MIN: usize = 5;
/// Part of a line for each edge below which frequent keep-alives would take a tenth of it, in bits per second.
const CALM_BITS_MAX: u64 = 40_000;
/// Part of a line for each edge below which probes are sent rarely, in bits per second.
const RARE_PROBES_BITS_MAX: u64 = 256_000;
/// Ratio of the rates of both directions above which a link is asymmetric.
const ASYMMETRY_MIN: u64 = 8;
/// Number of packets for one acknowledgement on an asymmetric link.
pub const PACKETS_PER_RARE_ACK: u32 = 10;
/// Longest delay of such an acknowledgement, in microseconds.
pub const RARE_ACK_DELAY_MICROS: u64 = 60_000;

/// Stated facts about one end of an edge.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StatedEnd {
    /// Rate limit for the traffic that this end sends on the edge.
    pub rate_bits_per_s: Option<u64>,
    /// Line that the edge uses at this end.
    pub line: LineRate,
    /// Number of the broker's edges.
    pub edges: usize,
}

/// Stated facts about both ends of an edge.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StatedPath {
    /// This broker.
    pub own: StatedEnd,
    /// The broker at the other end.
    pub peer: StatedEnd,
}

impl StatedPath {
    /// Returns true if the bridge should be [calm](super::edge::Pace::Calm). That holds on a thin line, and between a
    /// hub and a broker without another edge. In the second case there is no other route, so detecting a fault early
    /// has no benefit.
    #[must_use]
    pub fn is_calm(&self) -> bool {
        let Self { own, peer } = self;
        let is_spoke = own.edges.min(peer.edges) == 1 && own.edges.max(peer.edges) >= HUB_EDGES_MIN;
        is_spoke || self.has_line_below(CALM_BITS_MAX)
    }

    /// Returns true if the bridge should probe its data streams only rarely.
    #[must_use]
    pub fn has_rare_probes(&self) -> bool {
        self.has_line_below(RARE_PROBES_BITS_MAX) || self.is_asymmetric()
    }

    /// Returns true if one direction is so much faster that its acknowledgements would fill the other one.
    #[must_use]
    pub fn is_asymmetric(&self) -> bool {
        self.rates().is_some_and(|[sent, received]| sent.max(received) > ASYMMETRY_MIN * sent.min(received))
    }

    /// Returns the time that the peer's acknowledgements may lose on a slow return path, in microseconds. They are rare
    /// there, and queue behind two of the peer's own packets.
    #[must_use]
    pub fn return_micros(&self, packet_bytes: u64) -> u64 {
        match self.rates() {
            Some([sent, received]) if sent > ASYMMETRY_MIN * received => {
                let queued_bits = 2 * u64::from(u8::BITS) * packet_bytes;
                RARE_ACK_DELAY_MICROS + queued_bits * 1_000_000 / received.max(1)
            }
            _ => 0,
        }
    }

    /// Returns the lowest rate that is stated for either direction, in bits per second.
    #[must_use]
    pub fn min_bits_per_s(&self) -> Option<u64> {
        let of_end = |end: StatedEnd| lower_limit(end.rate_bits_per_s, end.line.min_bits_per_s());
        lower_limit(of_end(self.own), of_end(self.peer))
    }

    /// Returns the rates from this broker and to it, in bits per second, if both are stated.
    fn rates(&self) -> Option<[u64; 2]> {
        let between = |from: StatedEnd, to: StatedEnd| {
            lower_limit(from.rate_bits_per_s, lower_limit(from.line.uplink_bits_per_s, to.line.downlink_bits_per_s))
        };
        Some([between(self.own, self.peer)?, between(self.peer, self.own)?])
    }

    fn has_line_below(&self, bits_per_edge: u64) -> bool {
        let is_below =
            |end: StatedEnd| end.line.min_bits_per_s().is_some_and(|bits| bits < bits_per_edge * end.edges as u64);
        is_below(self.own) || is_below(self.peer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn path(own_edges: usize, peer_edges: usize, peer_uplink: Option<u64>) -> StatedPath {
        let line = LineRate { uplink_bits_per_s: peer_uplink, downlink_bits_per_s: None };
        let own = StatedEnd { edges: own_edges, ..StatedEnd::default() };
        StatedPath { own, peer: StatedEnd { edges: peer_edges, line, rate_bits_per_s: None } }
    }

    #[test]
    fn spokes_of_a_hub_and_edges_on_a_thin_line_are_calm() {
        assert!(path(1, 12, None).is_calm() && path(12, 1, None).is_calm());
        assert!(!path(1, 2, None).is_calm() && !path(2, 12, None).is_calm());
        assert!(path(2, 12, Some(256_000)).is_calm());
        assert!(!path(2, 12, Some(2_000_000)).is_calm() && path(2, 12, Some(2_000_000)).has_rare_probes());
        assert!(!path(2, 12, Some(20_000_000)).has_rare_probes());
    }

    #[test]
    fn only_the_fast_direction_of_an_asymmetric_link_allows_for_late_acknowledgements() {
        let mut path = path(1, 1, Some(64_000));
        assert!(!path.is_asymmetric(), "one rate is unknown");
        path.own.rate_bits_per_s = Some(512_000);
        assert!(!path.is_asymmetric());
        path.own.rate_bits_per_s = Some(2_000_000);
        let reverse = StatedPath { own: path.peer, peer: path.own };
        assert!(path.is_asymmetric() && reverse.is_asymmetric());
        assert_eq!([path, reverse].map(|path| path.return_micros(1_200)), [360_000, 0]);
    }
}
