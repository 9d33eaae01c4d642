//! Generates the topologies of simulated brokers, such as rings and random graphs, and computes the cheapest paths in
//! them.

use std::cmp::Reverse;
use std::collections::{BTreeSet, BinaryHeap};

use crate::random::Random;

/// Two brokers joined by an edge, the smaller number first.
pub type Ends = [usize; 2];

/// Returns one end of an edge and the other end.
pub(crate) const fn pair<T>(ends: &mut [T; 2], side: usize) -> (&mut T, &mut T) {
    let [a, b] = ends;
    if side == 0 { (a, b) } else { (b, a) }
}

/// Maximum number of brokers in a full mesh. The number of edges grows with its square.
const FULL_MESH_NODES_MAX: usize = 6;

/// Draws the edges of a connected graph of `nodes` brokers.
pub(crate) fn draw(random: &mut Random, nodes: usize) -> Vec<Ends> {
    match random.below(7) {
        0 => line(nodes),
        1 => (1..nodes).map(|node| [0, node]).collect(),
        2 => tree(random, nodes),
        3 => ring(nodes),
        4 => with_random_edges(random, ring(nodes), nodes),
        5 if nodes <= FULL_MESH_NODES_MAX => full(nodes),
        _ => {
            let tree = tree(random, nodes);
            with_random_edges(random, tree, nodes)
        }
    }
}

fn line(nodes: usize) -> Vec<Ends> {
    (1..nodes).map(|node| [node - 1, node]).collect()
}

fn tree(random: &mut Random, nodes: usize) -> Vec<Ends> {
    (1..nodes).map(|node| [random.below(node), node]).collect()
}

/// Returns a ring. Two brokers get two parallel edges.
pub(crate) fn ring(nodes: usize) -> Vec<Ends> {
    let mut edges = line(nodes);
    if nodes > 1 {
        edges.push([0, nodes - 1]);
    }
    edges
}

fn full(nodes: usize) -> Vec<Ends> {
    (0..nodes).flat_map(|a| (a + 1..nodes).map(move |b| [a, b])).collect()
}

/// Adds random edges, some of them parallel to existing ones.
fn with_random_edges(random: &mut Random, mut edges: Vec<Ends>, nodes: usize) -> Vec<Ends> {
    for _ in 0..random.between(1, nodes) {
        let a = random.below(nodes);
        let b = random.below(nodes);
        if a != b {
            edges.push([a.min(b), a.max(b)]);
        }
    }
    edges
}

/// Returns a ring of rings: `rings` rings of `size` brokers each. Their first brokers form a ring, and so do their
/// middle ones, so that no single broker connects two parts.
#[must_use]
pub fn ring_of_rings(rings: usize, size: usize) -> Vec<Ends> {
    let within = |r: usize| ring(size).into_iter().map(move |[a, b]| [r * size + a, r * size + b]);
    let between = |at: usize| ring(rings).into_iter().map(move |[a, b]| [a * size + at, b * size + at]);
    (0..rings).flat_map(within).chain(between(0)).chain(between(size / 2)).collect()
}

/// Returns a graph in which every broker has about `degree` edges: a ring, and random rings over the same brokers.
#[must_use]
pub fn regular(random: &mut Random, nodes: usize, degree: usize) -> Vec<Ends> {
    let mut edges: BTreeSet<Ends> = ring(nodes).into_iter().collect();
    for _ in 1..degree.div_ceil(2) {
        let mut order: Vec<usize> = (0..nodes).collect();
        for last in (1..nodes).rev() {
            order.swap(last, random.below(last + 1));
        }
        let next = order.iter().skip(1).chain(order.first());
        edges.extend(order.iter().zip(next).filter(|(a, b)| a != b).map(|(a, b)| [*a.min(b), *a.max(b)]));
    }
    edges.into_iter().collect()
}

/// Returns the cost of the cheapest path from `from` to every broker, by Dijkstra's algorithm; `None` if there is no
/// path.
pub(crate) fn path_costs(nodes: usize, from: usize, edges: impl Iterator<Item = (Ends, u32)>) -> Vec<Option<u32>> {
    let mut neighbours: Vec<Vec<(usize, u32)>> = vec![Vec::new(); nodes];
    for ([a, b], cost) in edges {
        for (end, other) in [(a, b), (b, a)] {
            if let Some(list) = neighbours.get_mut(end) {
                list.push((other, cost));
            }
        }
    }
    let mut costs = vec![None; nodes];
    let mut heap = BinaryHeap::from([Reverse((0, from))]);
    while let Some(Reverse((cost, node))) = heap.pop() {
        // The first visit to a broker is over its cheapest path.
        match costs.get_mut(node) {
            Some(slot @ None) => *slot = Some(cost),
            _ => continue,
        }
        let onward = neighbours.get(node).into_iter().flatten();
        heap.extend(onward.map(|(other, edge_cost)| Reverse((cost + edge_cost, *other))));
    }
    costs
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cheapest_way_need_not_be_the_shortest() {
        let edges = [([0, 1], 10), ([1, 2], 1), ([0, 2], 30), ([0, 1], 9)];
        assert_eq!(path_costs(4, 0, edges.into_iter()), [Some(0), Some(9), Some(10), None]);
    }

    #[test]
    fn every_graph_joins_all_brokers() {
        let mut random = Random::new(1);
        let joined = |nodes: usize, edges: &[Ends]| {
            assert!(edges.iter().all(|[a, b]| a < b && *b < nodes), "{edges:?}");
            path_costs(nodes, 0, edges.iter().map(|ends| (*ends, 1))).iter().all(Option::is_some)
        };
        for nodes in 2..8 {
            for _ in 0..50 {
                assert!(joined(nodes, &draw(&mut random, nodes)));
            }
        }
        assert!(joined(200, &ring_of_rings(10, 20)));
        let edges = regular(&mut random, 100, 4);
        assert!(joined(100, &edges) && (190..=200).contains(&edges.len()), "{}", edges.len());
    }
}
