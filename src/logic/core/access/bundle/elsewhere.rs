//! Finds the addresses of other brokers to which a client can fail over.

use std::collections::{BTreeSet, VecDeque};
use std::fmt;

use super::{Bundle, Section};
use crate::limits::OTHER_BROKERS_MAX;
use crate::name::{HostPort, NodeId};

/// Client addresses of a broker, by protocol. A broker without a listener or a fixed port has none.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClientAddresses {
    /// NATS over TLS.
    pub nats: Option<HostPort>,
    /// NATS over WebSocket.
    pub nats_ws: Option<HostPort>,
}

/// Appends the addresses to the description of a broker. The text is empty if there are none.
impl fmt::Display for ClientAddresses {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (protocol, address) in [("nats", &self.nats), ("nats-ws", &self.nats_ws)] {
            if let Some(address) = address {
                write!(f, ", {protocol} at {address}")?;
            }
        }
        Ok(())
    }
}

impl Bundle {
    /// Returns the addresses of other brokers that serve `tenant`, for a client that is connected to `here`. Brokers in
    /// the region of `here` are preferred. If there are none, the addresses are taken from the nearest
    /// [`OTHER_BROKERS_MAX`] brokers that the tenant's edges reach. The two groups are never mixed, because clients
    /// shuffle the list, and each restart would scatter them over the fabric.
    ///
    /// The list is empty if `here` is one of the tenant's sites, and never contains a site: a client that failed over
    /// would store its messages elsewhere. Other confined regions are skipped, because they would refuse the client,
    /// and relay nothing.
    pub fn addresses_elsewhere<'b>(
        &'b self,
        here: &'b NodeId,
        tenant: &str,
        address: impl Fn(&'b ClientAddresses) -> Option<&'b HostPort>,
    ) -> Vec<&'b HostPort> {
        let section = self.section(tenant);
        if is_site(section, here) {
            return Vec::new();
        }
        let address_of = |node: &'b NodeId| {
            if is_failover_target(section, node) { address(&self.node(node)?.clients) } else { None }
        };

        if self.has_edge_for(here, tenant) {
            let others = self.brokers_in_region_of(here).filter(|node| self.has_edge_for(node, tenant));
            let in_region: Vec<_> = others.filter_map(&address_of).take(OTHER_BROKERS_MAX).collect();
            if !in_region.is_empty() {
                return in_region;
            }
        }

        let mut skipped_regions = section.map(Section::confined_regions).unwrap_or_default();
        skipped_regions.remove(here.region());
        let nearest = self.nearest(here, tenant, |node| !skipped_regions.contains(node.region()));
        nearest.into_iter().filter_map(address_of).collect()
    }

    /// Returns true if at least one edge of `node` may carry the tenant.
    fn has_edge_for(&self, node: &NodeId, tenant: &str) -> bool {
        self.edges_of(node).any(|edge| self.edge_allows(&edge.name, tenant))
    }

    /// Returns the other brokers in the region of `here`. Broker names sort by region first, so these brokers are
    /// adjacent to `here` in the map.
    fn brokers_in_region_of<'b>(&'b self, here: &'b NodeId) -> impl Iterator<Item = &'b NodeId> {
        let is_in_region = move |node: &&NodeId| node.region() == here.region();
        let before = self.nodes.range(..here).rev().map(|(node, _)| node).take_while(is_in_region);
        let after = self.nodes.range(here..).map(|(node, _)| node).take_while(is_in_region);
        before.chain(after).filter(move |node| *node != here)
    }

    /// Returns up to [`OTHER_BROKERS_MAX`] brokers that the tenant's edges reach from `here`, by breadth-first search.
    /// The search visits only brokers for which `may_visit` returns true.
    fn nearest<'b>(&'b self, here: &'b NodeId, tenant: &str, may_visit: impl Fn(&NodeId) -> bool) -> Vec<&'b NodeId> {
        let mut seen = BTreeSet::from([here]);
        let mut queue = VecDeque::from([here]);
        let mut found = Vec::new();
        while let Some(node) = queue.pop_front() {
            for edge in self.edges_of(node).filter(|edge| self.edge_allows(&edge.name, tenant)) {
                let other = if edge.a == *node { &edge.b } else { &edge.a };
                if found.len() < OTHER_BROKERS_MAX && may_visit(other) && seen.insert(other) {
                    queue.push_back(other);
                    found.push(other);
                }
            }
        }
        found
    }
}

/// Returns true if `node` holds a site of the section's tenant.
fn is_site(section: Option<&Section>, node: &NodeId) -> bool {
    section.and_then(|section| section.store_at(node)).is_some_and(|store| store.site.is_some())
}

/// Returns true if the tenant's clients may fail over to `node`. A broker that only relays a sealed tenant refuses its
/// clients.
fn is_failover_target(section: Option<&Section>, node: &NodeId) -> bool {
    !is_site(section, node) && section.is_none_or(|section| !section.is_sealed_against(node))
}
