//! Finds whole paths through the mesh, to explain routes to people. [Routes](super::routes) keep only their first hop.

use std::collections::{BTreeMap, BTreeSet};

/// A path, as the list of its edges.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Path<E> {
    /// Sum of the costs of its edges.
    pub cost: u64,
    /// Its edges, from the start on.
    pub edges: Vec<E>,
}

/// Returns the cheapest path from `start` to each reachable broker, by Dijkstra's algorithm. Each item of `edges` is an
/// edge with its endpoints and its cost.
pub fn cheapest_from<B: Copy + Ord, E: Copy + Ord>(
    start: B,
    edges: impl IntoIterator<Item = (E, [B; 2], u64)>,
) -> BTreeMap<B, Path<E>> {
    let mut neighbours: BTreeMap<B, Vec<(B, E, u64)>> = BTreeMap::new();
    for (edge, [one, other], cost) in edges {
        neighbours.entry(one).or_default().push((other, edge, cost));
        neighbours.entry(other).or_default().push((one, edge, cost));
    }

    let mut cheapest = BTreeMap::new();
    let mut candidates = BTreeSet::from([(Path { cost: 0, edges: Vec::new() }, start)]);
    while let Some((path, broker)) = candidates.pop_first() {
        if cheapest.contains_key(&broker) {
            continue;
        }
        for (next, edge, cost) in neighbours.remove(&broker).unwrap_or_default() {
            let edges = [path.edges.as_slice(), &[edge]].concat();
            candidates.insert((Path { cost: path.cost.saturating_add(cost), edges }, next));
        }
        cheapest.insert(broker, path);
    }
    cheapest
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_avoids_an_expensive_edge() {
        let paths = cheapest_from('a', [("ab", ['a', 'b'], 1), ("cb", ['c', 'b'], 1), ("ac", ['a', 'c'], 9)]);
        assert_eq!(paths[&'c'], Path { cost: 2, edges: vec!["ab", "cb"] });
        assert!(paths[&'a'].edges.is_empty());
    }
}
