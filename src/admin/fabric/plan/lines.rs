//! Reads the plan's rates for *lines*. A line is a link, such as an uplink, that several edges of one broker share.

use std::collections::BTreeSet;

use glocal_core::access::bundle::{LineRate, StatedLines};
use glocal_core::limits::{EDGE_RATE_BITS_MAX, EDGE_RATE_BITS_MIN};
use glocal_settings::Reader;

use super::{EdgePlan, Plan};

pub(super) fn read_line(table: &Reader<'_>) -> LineRate {
    let rate = |key| table.bit_rate(key, EDGE_RATE_BITS_MIN..=EDGE_RATE_BITS_MAX);
    LineRate { uplink_bits_per_s: rate("uplink_rate"), downlink_bits_per_s: rate("downlink_rate") }
}

impl Plan {
    /// Returns the lines of the brokers at both ends of the edges for which `is_wanted` returns true.
    pub(crate) fn lines_of(&self, is_wanted: impl Fn(&EdgePlan) -> bool) -> StatedLines {
        let mut lines = StatedLines::default();
        let mut ends = BTreeSet::new();
        for edge in self.edges.iter().filter(|edge| is_wanted(edge)) {
            ends.extend([&edge.dial, &edge.accept]);
            if edge.has_own_line {
                lines.own_edges.insert(edge.name.clone());
            }
        }
        let stated = self.nodes.iter().filter(|node| node.line != LineRate::default() && ends.contains(&node.id));
        lines.rates = stated.map(|node| (node.id.clone(), node.line)).collect();
        lines
    }
}
