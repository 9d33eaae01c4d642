//! Reads the rate limits and the metric of an edge from the plan, and converts them to the settings of each of its two
//! brokers.

use std::collections::BTreeSet;

use glocal_core::access::bundle::{EdgeTraffic, TrafficByEnd};
use glocal_core::limits::{EDGE_RATE_BITS_MAX, EDGE_RATE_BITS_MIN, LINK_COST_MAX};
use glocal_core::name::NodeId;
use glocal_settings::Reader;

use super::{EdgePlan, Plan};

/// Traffic settings of both directions of an edge.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TrafficPlan {
    /// Limit for the data that the dialling broker sends.
    pub dial_rate_bits_per_s: Option<u64>,
    /// Limit for the data that the accepting broker sends.
    pub accept_rate_bits_per_s: Option<u64>,
    /// Limit for each tenant in each direction.
    pub tenant_rate_bits_per_s: Option<u64>,
    /// Addition to the measured cost of the edge.
    pub metric: u32,
}

impl TrafficPlan {
    /// Returns the same settings for an edge that the other broker dials.
    #[must_use]
    pub const fn reversed(self) -> Self {
        Self {
            dial_rate_bits_per_s: self.accept_rate_bits_per_s,
            accept_rate_bits_per_s: self.dial_rate_bits_per_s,
            ..self
        }
    }

    pub(super) fn read(table: &Reader<'_>) -> Self {
        let rate = |key| table.bit_rate(key, EDGE_RATE_BITS_MIN..=EDGE_RATE_BITS_MAX);
        let of_both = rate("rate");
        Self {
            dial_rate_bits_per_s: rate("dial_rate").or(of_both),
            accept_rate_bits_per_s: rate("accept_rate").or(of_both),
            tenant_rate_bits_per_s: rate("tenant_rate"),
            metric: table.number("metric", 0..=LINK_COST_MAX).unwrap_or(0),
        }
    }
}

impl EdgePlan {
    /// Returns the ends of the edge that have traffic settings, each with its settings.
    pub fn traffic_of_ends(&self) -> impl Iterator<Item = (&NodeId, EdgeTraffic)> {
        let TrafficPlan { dial_rate_bits_per_s, accept_rate_bits_per_s, tenant_rate_bits_per_s, metric } = self.traffic;
        let with_rate =
            |rate_bits_per_s| EdgeTraffic { rate_bits_per_s, tenant_rate_bits_per_s, metric, is_drained: false };
        let ends = [(&self.dial, with_rate(dial_rate_bits_per_s)), (&self.accept, with_rate(accept_rate_bits_per_s))];
        ends.into_iter().filter(|(_, traffic)| *traffic != EdgeTraffic::default())
    }
}

impl Plan {
    /// Returns the traffic settings of all edges that carry a tenant.
    #[must_use]
    pub fn edge_traffic(&self) -> TrafficByEnd {
        let drained: BTreeSet<_> = self.nodes.iter().filter(|node| node.is_drained).map(|node| &node.id).collect();
        let mut all = TrafficByEnd::new();
        for edge in self.edges.iter().filter(|edge| !edge.tenants.is_empty()) {
            all.extend(edge.traffic_of_ends().map(|(broker, traffic)| ((edge.name.clone(), broker.clone()), traffic)));
            for end in [&edge.dial, &edge.accept].into_iter().filter(|end| drained.contains(end)) {
                all.entry((edge.name.clone(), end.clone())).or_default().is_drained = true;
            }
        }
        all
    }
}
