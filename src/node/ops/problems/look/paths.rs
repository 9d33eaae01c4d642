//! Finds the paths on which this broker's messages wait long for their acknowledgements.

use std::collections::{BTreeMap, BTreeSet};

use glocal_core::limits::RELIABLE_WAIT_MS_MAX;
use glocal_core::tenant::Tenant;

use super::super::facts::SlowPath;
use super::View;
use crate::control_queue::KnownEdge;

/// Maximum number of slow paths in one look. Each costs a search of the mesh.
const SLOW_PATHS_MAX: usize = 32;

/// Returns the slowest path of each tenant that has a slow one.
pub(super) fn slow(view: &View<'_>, edges: &[KnownEdge]) -> Vec<SlowPath> {
    view.shown_tenants().filter_map(|tenant| slowest(view, tenant, edges)).take(SLOW_PATHS_MAX).collect()
}

fn slowest(view: &View<'_>, tenant: &Tenant, edges: &[KnownEdge]) -> Option<SlowPath> {
    let shared = &view.context.shared;
    let table = tenant.table();
    let windows = tenant.key().both().into_iter().flat_map(|key| shared.reliable.windows(key, view.now));
    let in_reach = windows.filter_map(|(_, window)| Some((table.routes().hop(window.target)?, window)));
    let (hop, window) = in_reach.max_by_key(|(_, window)| window.oldest_micros)?;
    let waited_ms = window.oldest_micros / 1_000;
    if waited_ms < RELIABLE_WAIT_MS_MAX {
        return None;
    }

    let target = shared.brokers().name(window.target)?.to_string();
    let section = tenant.section();
    let allowed: BTreeSet<&str> = section.edges.iter().map(glocal_core::name::Label::as_str).collect();
    let usable = edges.iter().filter(|edge| allowed.contains(edge.name.as_str()));
    let peer = hop.edge.peer().to_string();
    let further_edges = cheapest_path(&peer, &target, usable).into_iter().map(str::to_owned).collect();
    Some(SlowPath {
        tenant: tenant.id().to_string(),
        target,
        first_edge: hop.edge.name().to_string(),
        further_edges,
        waited_ms,
    })
}

/// Returns the names of the edges on the cheapest path, by Dijkstra's algorithm. Routes keep only their first hop.
fn cheapest_path<'e>(from: &'e str, to: &str, edges: impl Iterator<Item = &'e KnownEdge>) -> Vec<&'e str> {
    let mut neighbours: BTreeMap<&str, Vec<(&str, &str, u64)>> = BTreeMap::new();
    for KnownEdge { name, ends: [one, other], cost } in edges {
        let Some(cost) = cost.map(u64::from) else { continue };
        neighbours.entry(one).or_default().push((other, name, cost));
        neighbours.entry(other).or_default().push((one, name, cost));
    }
    let mut candidates = BTreeSet::from([(0, from, Vec::new())]);
    while let Some((distance, broker, path)) = candidates.pop_first() {
        if broker == to {
            return path;
        }
        for (next, edge, cost) in neighbours.remove(broker).unwrap_or_default() {
            candidates.insert((distance + cost, next, [path.as_slice(), &[edge]].concat()));
        }
    }
    Vec::new()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_avoids_edges_that_are_down_or_expensive() {
        let edge = |ends: [&str; 2], cost| KnownEdge { name: ends.concat(), ends: ends.map(str::to_owned), cost };
        let edges =
            [edge(["a", "b"], Some(1)), edge(["c", "b"], Some(1)), edge(["a", "c"], Some(9)), edge(["c", "a"], None)];
        assert_eq!(cheapest_path("a", "c", edges.iter()), ["ab", "cb"]);
        assert!(cheapest_path("a", "a", edges.iter()).is_empty());
    }
}
