//! Decides whether a tenant has a path from one broker to another. Routing, `trace`, `edges` and the checks of plan
//! changes all use this module, so they cannot disagree.
//!
//! A path uses only edges that allow the tenant. It may begin or end in a confined region, but never passes through
//! one. So with the edges `hq/hub – north/relay – plant/b1`, a confined site in `north` removes the path between hub
//! and plant. Reachability is symmetric, but not transitive: both still reach the relay.

use std::collections::{BTreeMap, BTreeSet};

use crate::access::bundle::{EdgeEntry, Head, Section};
use crate::name::{Label, NodeId};

mod losses;

pub use losses::{LostPaths, blocked_by_confinement, lost_paths};

/// The edges that carry a tenant, and its confined brokers. `B` identifies a broker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Graph<B> {
    neighbours: BTreeMap<B, Vec<B>>,
    /// Region of each confined broker.
    confined: BTreeMap<B, Label>,
}

impl<B: Copy + Ord> Graph<B> {
    /// Returns the graph of these edges, without confinement.
    pub fn new(edges: impl IntoIterator<Item = [B; 2]>) -> Self {
        let mut neighbours: BTreeMap<B, Vec<B>> = BTreeMap::new();
        for [a, b] in edges {
            neighbours.entry(a).or_default().push(b);
            neighbours.entry(b).or_default().push(a);
        }
        Self { neighbours, confined: BTreeMap::new() }
    }

    /// Replaces the confined brokers. `confined` maps each of them to its region.
    pub(crate) fn with_confined(self, confined: BTreeMap<B, Label>) -> Self {
        Self { confined, ..self }
    }

    /// Removes a broker with its edges.
    #[must_use]
    pub fn without(mut self, broker: B) -> Self {
        self.neighbours.remove(&broker);
        for others in self.neighbours.values_mut() {
            others.retain(|other| *other != broker);
        }
        self
    }

    /// Returns the brokers to which a path leads from `start`, including `start`.
    pub fn reachable_from(&self, start: B) -> BTreeSet<B> {
        let transit = &self.transit(start);
        let mut reached = BTreeSet::new();
        let next = |from| self.neighbours(from).filter(move |to| transit.allows(from, *to));
        search(start, next, |broker| reached.insert(broker));
        reached
    }

    /// Returns true if a path leads from one broker to the other.
    pub fn connects(&self, one: B, other: B) -> bool {
        self.reachable_from(one).contains(&other)
    }

    /// Returns the rule for the hops of paths that begin at `start`.
    pub fn transit(&self, start: B) -> Transit<'_, B> {
        Transit::new(start, &self.confined, |broker| self.neighbours(broker))
    }

    /// Returns the other ends of a broker's edges.
    pub fn neighbours(&self, broker: B) -> impl Iterator<Item = B> {
        self.neighbours.get(&broker).into_iter().flatten().copied()
    }
}

impl<'h> Graph<&'h NodeId> {
    /// Returns a tenant's graph as the bundle defines it, whether its edges are up or not.
    #[must_use]
    pub fn of_tenant(head: &'h Head, section: &Section) -> Self {
        Self::new(edges_of(head, section).map(|edge| [&edge.a, &edge.b])).confining(&section.confined_regions())
    }

    /// Confines the brokers of exactly these regions.
    #[must_use]
    pub fn confining(self, regions: &BTreeSet<&Label>) -> Self {
        let brokers = self.neighbours.keys().filter(|broker| regions.contains(broker.region()));
        let confined = brokers.map(|broker| (*broker, broker.region().clone())).collect();
        self.with_confined(confined)
    }
}

/// Decides which hops confinement allows on the paths from one broker.
#[derive(Debug)]
pub struct Transit<'g, B> {
    confined: &'g BTreeMap<B, Label>,
    /// The start, and the brokers that it reaches without leaving its confined region.
    inside: BTreeSet<B>,
}

impl<'g, B: Copy + Ord> Transit<'g, B> {
    pub(crate) fn new<I: Iterator<Item = B>>(
        start: B,
        confined: &'g BTreeMap<B, Label>,
        neighbours: impl Fn(B) -> I,
    ) -> Self {
        let region = confined.get(&start);
        let is_in_region = |broker: &B| region.is_some() && confined.get(broker) == region;
        let mut inside = BTreeSet::new();
        search(start, |from| neighbours(from).filter(is_in_region), |broker| inside.insert(broker));
        Self { confined, inside }
    }

    /// Returns true if a path that has reached `from` may continue to its neighbour `to`.
    ///
    /// A path never re-enters the part of the region in which it began. Each broker routes by the target alone, so such
    /// a detour would also carry messages from outside origins back out of the region.
    pub fn allows(&self, from: B, to: B) -> bool {
        if self.inside.contains(&from) {
            return true;
        }
        let leaves_region = self.confined.get(&from).is_some_and(|region| self.confined.get(&to) != Some(region));
        !leaves_region && !self.inside.contains(&to)
    }
}

/// Returns the edges on which the bundle allows a tenant.
pub fn edges_of<'h>(head: &'h Head, section: &Section) -> impl Iterator<Item = &'h EdgeEntry> {
    let allowed: BTreeSet<&Label> = section.edges.iter().collect();
    head.edges.iter().filter(move |edge| allowed.contains(&edge.name))
}

/// Returns the brokers that may have sessions of a tenant: those of its regions and edges, except for brokers that only
/// relay a sealed tenant.
#[must_use]
pub fn brokers_of<'h>(head: &'h Head, section: &Section) -> BTreeSet<&'h NodeId> {
    let regions: BTreeSet<&Label> = section.issuers.iter().flat_map(|issuer| &issuer.regions).collect();
    let in_regions = head.nodes.iter().map(|entry| &entry.node).filter(|node| regions.contains(node.region()));
    let excluded = section.excluded_brokers();
    let in_regions = in_regions.filter(|node| !excluded.contains(*node));
    let at_edges = edges_of(head, section).flat_map(|edge| [&edge.a, &edge.b]);
    let sealing = section.sealing();
    in_regions.chain(at_edges).filter(|node| sealing.as_ref().is_none_or(|keys| keys.member(node).is_some())).collect()
}

/// Depth-first search. `visit` marks a broker, and returns false if it was marked before.
pub(crate) fn search<B: Copy, I: Iterator<Item = B>>(
    start: B,
    next: impl Fn(B) -> I,
    mut visit: impl FnMut(B) -> bool,
) {
    let mut stack = vec![start];
    while let Some(broker) = stack.pop() {
        if visit(broker) {
            stack.extend(next(broker));
        }
    }
}

#[cfg(test)]
mod tests;
