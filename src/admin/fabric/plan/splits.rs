//! Finds the single points of failure in a fabric's plan: brokers whose loss would partition a tenant. They are the cut
//! vertices of the tenant's graph of brokers (Hopcroft and Tarjan, 1973).
//!
//! Only a tenant's *sites* count, which here are the brokers of its regions and of its stores. The isolation of a pure
//! relay affects no client.

use std::collections::{BTreeMap, BTreeSet};

use glocal_core::name::{NodeId, TenantId};

use super::Plan;

type Neighbours<'p> = BTreeMap<&'p NodeId, Vec<&'p NodeId>>;

impl Plan {
    /// Returns each broker whose loss would leave two other brokers of a tenant without a path, with the affected
    /// tenants.
    pub fn single_points_of_failure(&self) -> BTreeMap<&NodeId, Vec<&TenantId>> {
        self.points_of_failure_without(&BTreeSet::new())
    }

    /// Returns the single points of failure while the `stopped` brokers are away.
    pub(crate) fn points_of_failure_without(&self, stopped: &BTreeSet<&NodeId>) -> BTreeMap<&NodeId, Vec<&TenantId>> {
        let mut graphs: BTreeMap<&TenantId, Vec<[&NodeId; 2]>> = BTreeMap::new();
        for edge in self.edges.iter().filter(|edge| !stopped.contains(&edge.dial) && !stopped.contains(&edge.accept)) {
            for tenant in &edge.tenants {
                graphs.entry(tenant).or_default().push([&edge.dial, &edge.accept]);
            }
        }
        let nodes: BTreeMap<_, _> = self.nodes.iter().map(|node| (&node.id, node)).collect();
        let mut splits: BTreeMap<&NodeId, Vec<&TenantId>> = BTreeMap::new();
        for tenant in &self.tenants {
            let Some(edges) = graphs.get(&tenant.id) else { continue };
            let is_site = |id: &NodeId| {
                let is_local = nodes.get(id).is_some_and(|node| tenant.regions.is_empty() || node.is_site_of(tenant));
                (is_local && tenant.may_decrypt_at(id))
                    || tenant.home_brokers().contains(id)
                    || tenant.site_at(id).is_some()
            };
            for broker in cut_vertices(edges, is_site) {
                splits.entry(broker).or_default().push(&tenant.id);
            }
        }
        splits
    }
}

/// A broker in the tree of a depth-first search.
struct Visit<'p> {
    broker: &'p NodeId,
    parent: Option<usize>,
    /// Index of the earliest visit that an edge reaches from this subtree.
    low: usize,
    /// Number of sites in this subtree.
    sites: usize,
}

/// Returns the brokers whose loss would disconnect some sites from other sites.
fn cut_vertices<'p>(edges: &[[&'p NodeId; 2]], is_site: impl Fn(&NodeId) -> bool) -> BTreeSet<&'p NodeId> {
    let mut neighbours = Neighbours::new();
    for &[a, b] in edges {
        neighbours.entry(a).or_default().push(b);
        neighbours.entry(b).or_default().push(a);
    }
    let mut seen = BTreeMap::new();
    let mut found = BTreeSet::new();
    for &root in neighbours.keys() {
        let mut visits = search(root, &neighbours, &mut seen, &is_site);
        let all_sites: usize = visits.iter().map(|visit| visit.sites).sum();
        // Children follow their parents in `visits`, so the last visit already includes the values of its whole
        // subtree.
        while let Some(child) = visits.pop() {
            let Some((index, parent)) = child.parent.and_then(|index| Some((index, visits.get_mut(index)?))) else {
                continue;
            };
            let other_sites = all_sites - child.sites - usize::from(is_site(parent.broker));
            // No edge leads from the child's subtree to a visit before the parent, so the subtree depends on the
            // parent.
            if child.low >= index && child.sites > 0 && other_sites > 0 {
                found.insert(parent.broker);
            }
            parent.low = parent.low.min(child.low);
            parent.sites += child.sites;
        }
    }
    found
}

/// Visits the brokers that `root` reaches in depth-first order, and skips those already `seen`. Each returned visit has
/// only the values of its own broker, not of its subtree.
fn search<'p>(
    root: &'p NodeId,
    neighbours: &Neighbours<'p>,
    seen: &mut BTreeMap<&'p NodeId, usize>,
    is_site: impl Fn(&NodeId) -> bool,
) -> Vec<Visit<'p>> {
    let mut visits = Vec::new();
    let mut stack = vec![(root, None)];
    while let Some((broker, parent)) = stack.pop() {
        if seen.contains_key(broker) {
            continue;
        }
        let index = visits.len();
        seen.insert(broker, index);
        let next = neighbours.get(broker).map_or(&[][..], Vec::as_slice);
        let low = next.iter().filter_map(|other| seen.get(other).copied()).min().unwrap_or(index);
        visits.push(Visit { broker, parent, low, sites: usize::from(is_site(broker)) });
        stack.extend(next.iter().map(|&other| (other, Some(index))));
    }
    visits
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::node;

    /// Returns the brokers that `start` reaches without passing `lost`.
    fn reached<'p>(edges: &[[&'p NodeId; 2]], start: &'p NodeId, lost: Option<&NodeId>) -> BTreeSet<&'p NodeId> {
        let mut reached = BTreeSet::from([start]);
        for _ in edges {
            for edge in edges.iter().filter(|edge| edge.iter().all(|end| Some(*end) != lost)) {
                if edge.iter().any(|end| reached.contains(end)) {
                    reached.extend(edge);
                }
            }
        }
        reached
    }

    // tier: complete
    #[test]
    fn every_graph_of_five_brokers_agrees_with_removing_each_broker() {
        let brokers = ["r/a", "r/b", "r/c", "r/d", "r/e"].map(node);
        let pairs: Vec<_> = (0..5).flat_map(|a| (0..a).map(move |b| [a, b])).collect();
        for graph in 0..1_usize << pairs.len() {
            let chosen = pairs.iter().enumerate().filter(|(bit, _)| (graph >> bit) & 1 == 1);
            let edges: Vec<_> = chosen.map(|(_, pair)| pair.map(|end| &brokers[end])).collect();
            // Up to two brokers are relays.
            let sites: Vec<_> = brokers.iter().cycle().skip(graph % 5).take(3 + graph % 3).collect();
            let splits = |lost: &&NodeId| {
                let others = || sites.iter().copied().filter(|site| site != lost);
                others().any(|site| {
                    let before = reached(&edges, site, None);
                    let after = reached(&edges, site, Some(*lost));
                    others().any(|other| before.contains(other) && !after.contains(other))
                })
            };
            let expected: BTreeSet<_> = brokers.iter().filter(splits).collect();
            assert_eq!(cut_vertices(&edges, |broker| sites.contains(&broker)), expected, "{edges:?} {sites:?}");
        }
    }
}
