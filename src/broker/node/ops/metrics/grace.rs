//! Metrics of the outages that a grace period covers. Alert rules use them to suppress the same alarms as `glocal
//! status --check` does.

use std::fmt;

use glocal_core::name::SiteName;
use prometheus_client::encoding::DescriptorEncoder;

use super::{Samples, gauges};
use crate::ops::problems::facts::Facts;

/// Brokers, edges and origins whose outages are within a grace period. A series exists only during such an outage.
#[derive(Debug, Default)]
pub(super) struct InGrace {
    brokers: Samples,
    edges: Samples,
    origins: Samples,
}

impl InGrace {
    pub(super) fn of(facts: &Facts) -> Self {
        let mut found = Self::default();
        for status in facts.brokers.iter().filter(|status| status.is_away()) {
            found.brokers.push((vec![("broker", status.broker.clone())], 1));
        }
        for edge in &facts.mesh.own_edges {
            let outages = edge.outage.iter().chain(edge.failed.iter().map(|(_, outage)| outage));
            let Some(longest_ms) = outages.map(|outage| outage.since_ms).max() else { continue };
            let is_short = !facts.mesh.lost.contains(&edge.peer) && longest_ms < facts.grace.fabric_ms;
            if is_short || facts.grace.covers(&edge.peer) {
                found.edges.push((vec![("edge", edge.name.clone())], 1));
            }
        }
        for owner in facts.store.owners.values() {
            for site in &owner.away_stores {
                let origin = SiteName::store_name(site.as_ref()).to_owned();
                found.origins.push((vec![("tenant", owner.tenant.clone()), ("origin", origin)], 1));
            }
        }
        found
    }

    pub(super) fn encode(&self, e: &mut DescriptorEncoder<'_>) -> fmt::Result {
        gauges(e, "broker_in_grace", "1 while a grace period covers a broker's absence", self.brokers.clone())?;
        gauges(e, "edge_in_grace", "1 while a grace period covers an edge's outage", self.edges.clone())?;
        gauges(
            e,
            "stream_copy_in_grace",
            "1 while a grace period covers the outage of another store",
            self.origins.clone(),
        )
    }
}
