//! Compares two graphs of a tenant, and names the brokers that have a path only in the first.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use super::{Graph, brokers_of};
use crate::access::bundle::{Head, Section};
use crate::name::{Label, NodeId, TenantId};
use crate::text::first_few;

/// Maximum number of brokers or regions in one sentence.
const LISTED_NAMES_MAX: usize = 20;

/// Brokers that have lost their path to one other broker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LostPaths {
    tenant: TenantId,
    brokers: Vec<NodeId>,
    peer: NodeId,
    /// Confined regions at which their paths end. It is empty if only edges are missing.
    barriers: BTreeSet<Label>,
}

/// Writes the object of "cuts off": `plant/b1 from hq/hub for 'acme', because …`.
impl fmt::Display for LostPaths {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} from {} for '{}'", first_few(self.brokers.iter(), LISTED_NAMES_MAX), self.peer, self.tenant)?;
        let regions = first_few(self.barriers.iter(), LISTED_NAMES_MAX);
        match self.barriers.len() {
            0 => Ok(()),
            1 => write!(f, ", because the confined region {regions} relays nothing"),
            _ => write!(f, ", because the confined regions {regions} relay nothing"),
        }
    }
}

/// Returns the paths that a tenant's edges would give it if no region were confined.
#[must_use]
pub fn blocked_by_confinement(head: &Head, section: &Section) -> Vec<LostPaths> {
    if section.confined_regions().is_empty() {
        return Vec::new();
    }
    let graph = Graph::of_tenant(head, section);
    let unconfined = graph.clone().confining(&BTreeSet::new());
    lost_paths(section, &brokers_of(head, section), &unconfined, &graph)
}

/// Returns the paths between `brokers` that exist `before`, but not `after`. At least one end of each lost path is
/// listed as cut off, if possible from the tenant's home.
#[must_use]
pub fn lost_paths<'h>(
    section: &Section,
    brokers: &BTreeSet<&'h NodeId>,
    before: &Graph<&'h NodeId>,
    after: &Graph<&'h NodeId>,
) -> Vec<LostPaths> {
    let homes = section.streams.as_ref().map_or(&[][..], |terms| terms.home.brokers());
    let unconfined = brokers.iter().copied().filter(|broker| !after.confined.contains_key(broker));
    // The centre is an unconfined broker, preferably of the home.
    let centre = unconfined.min_by_key(|broker| !homes.contains(broker));
    // All brokers that reach an unconfined one also reach each other, so only the rest needs searches of its own.
    let connected = centre.map(|centre| after.reachable_from(centre)).unwrap_or_default();

    let mut listed = BTreeSet::new();
    let mut by_peer: BTreeMap<&NodeId, Vec<&NodeId>> = BTreeMap::new();
    for &broker in brokers.difference(&connected) {
        let lost = &before.reachable_from(broker) - &after.reachable_from(broker);
        let peers = lost.into_iter().filter(|peer| brokers.contains(peer) && !listed.contains(peer));
        // Name the centre as the lost peer if possible.
        if let Some(peer) = peers.min_by_key(|peer| Some(*peer) != centre) {
            listed.insert(broker);
            by_peer.entry(peer).or_default().push(broker);
        }
    }

    let describe = |(peer, brokers): (&'h NodeId, Vec<&'h NodeId>)| LostPaths {
        tenant: section.tenant.clone(),
        barriers: barriers(after, peer, &brokers),
        brokers: brokers.into_iter().cloned().collect(),
        peer: peer.clone(),
    };
    by_peer.into_iter().map(describe).collect()
}

/// Returns the confined regions in which the paths from `start` towards the `lost` brokers end.
fn barriers<'h>(graph: &Graph<&'h NodeId>, start: &'h NodeId, lost: &[&'h NodeId]) -> BTreeSet<Label> {
    let reached = graph.reachable_from(start);
    let mut visited = BTreeSet::new();
    for &broker in lost {
        super::search(broker, |from| graph.neighbours(from), |at| visited.insert(at) && !reached.contains(at));
    }
    visited.intersection(&reached).map(|border| border.region().clone()).collect()
}
