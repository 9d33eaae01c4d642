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
    /// Returns addresses of other brokers that serve `tenant`, for a client that is connected to `here`. They are those that the
    /// tenant's edges reach, nearest first. At most [`OTHER_BROKERS_MAX`] brokers are considered.
    ///
    /// Returns none if `here` is one of the tenant's sites, and never returns a site: a client that failed over would store its
    /// messages elsewhere. Other confined regions are skipped, because they would refuse the client, and relay nothing.
    pub fn addresses_elsewhere<'b>(
        &'b self,
        here: &'b NodeId,
        tenant: &str,
        address: impl Fn(&'b ClientAddresses) -> Option<&'b HostPort>,
    ) -> Vec<&'b HostPort> {
        let section = self.section(tenant);
        let is_site =
            |node| section.and_then(|section| section.store_at(node)).is_some_and(|store| store.site.is_some());
        if is_site(here) {
            return Vec::new();
        }
        let mut closed = section.map(Section::confined_regions).unwrap_or_default();
        closed.remove(here.region());
        let mut seen = BTreeSet::from([here]);
        let mut queue = VecDeque::from([here]);
        let mut found = Vec::new();
        while let Some(node) = queue.pop_front() {
            for edge in self.edges_of(node).filter(|edge| self.edge_allows(&edge.name, tenant)) {
                let other = if edge.a == *node { &edge.b } else { &edge.a };
                if seen.len() <= OTHER_BROKERS_MAX && !closed.contains(other.region()) && seen.insert(other) {
                    queue.push_back(other);
                    // A broker that only relays a sealed tenant refuses its clients.
                    if is_site(other) || section.is_some_and(|section| section.is_sealed_against(other)) {
                        continue;
                    }
                    if let Some(address) = self.node(other).and_then(|entry| address(&entry.clients)) {
                        found.push(address);
                    }
                }
            }
        }
        found
    }
}
