//! Computes shortest-path routes: the next hop towards every broker, over a given set of *edges* (connections between
//! brokers).
//!
//! The bundle lists the edges and the tenants that each may carry. The topology knows which edges are up, and their
//! costs. Routes are computed once for each distinct set of usable edges, and shared by all tenants with that set.
//! The search is Dijkstra's algorithm. It prefers the path with the fewest silent edges, and then the cheapest one.
//! Every edge costs at least 1, so each hop is nearer to the target. There are no loops once all brokers know the same
//! topology. Until then, the hop limit ends loops.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};
use std::sync::Arc;

use crate::access::bundle::Region;
use crate::guard::{Guard, off};
use crate::limits::{BROKER_INDEXES_MAX, LINK_COST_MICROS, NARROWING_MS_MAX, RELIABLE_GIVE_UP_MS};
use crate::mesh::edge::{Edge, EdgeKey};
use crate::mesh::reachability::{Graph, Transit, search};
use crate::name::{Label, NodeId, REPLY_TOKEN, RawName};
use crate::time::Time;

mod confined;
mod cuts;

pub use confined::Confined;
pub use cuts::Outages;
pub(crate) use cuts::PlannedEdge;

/// Node-local number of a broker. On the wire it is replaced by a handle, which is announced for each lane.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct BrokerIndex(pub u32);

/// Numbers of the fabric's brokers. Those of the first bundle are numbered in the order of their names, and later ones
/// get the next numbers. The number of a removed broker is not used again.
#[derive(Debug, Default)]
pub struct Brokers {
    /// Every broker since the node's start, in the order of their numbers.
    names: Vec<NodeId>,
    /// Brokers of the bundle in force.
    numbers: BTreeMap<NodeId, BrokerIndex>,
    own: Option<BrokerIndex>,
}

impl Brokers {
    /// Numbers the brokers `names`; `own` is this node.
    #[must_use]
    pub fn new(names: impl IntoIterator<Item = NodeId>, own: &NodeId) -> Self {
        let mut names: Vec<_> = names.into_iter().collect();
        names.sort();
        names.dedup();
        let numbers: BTreeMap<_, _> = names.iter().cloned().zip((0..).map(BrokerIndex)).collect();
        Self { own: numbers.get(own).copied(), names, numbers }
    }

    /// Returns the brokers of a newer bundle. Known brokers keep their numbers, even if they were removed in between.
    /// Returns `None` if this node is not among them, or if there are no numbers left.
    #[must_use]
    pub fn renew(&self, names: impl IntoIterator<Item = NodeId>) -> Option<Self> {
        let known: BTreeMap<&NodeId, BrokerIndex> = self.names.iter().zip((0..).map(BrokerIndex)).collect();
        let mut all = self.names.clone();
        let mut numbers = BTreeMap::new();
        for name in names {
            let number = match known.get(&name).or_else(|| numbers.get(&name)) {
                Some(number) => *number,
                None => {
                    if all.len() >= BROKER_INDEXES_MAX {
                        return None;
                    }
                    let next = u32::try_from(all.len()).ok()?;
                    all.push(name.clone());
                    BrokerIndex(next)
                }
            };
            numbers.insert(name, number);
        }
        let own = self.own.filter(|own| numbers.values().any(|number| number == own))?;
        Some(Self { names: all, numbers, own: Some(own) })
    }

    /// Returns the number of a broker of the bundle.
    #[must_use]
    pub fn index(&self, name: &NodeId) -> Option<BrokerIndex> {
        self.numbers.get(name).copied()
    }

    /// Returns the name of a broker, even if it has left the bundle.
    #[must_use]
    pub fn name(&self, index: BrokerIndex) -> Option<&NodeId> {
        self.names.get(usize::try_from(index.0).ok()?)
    }

    /// Returns the brokers of the bundle, by name.
    pub fn iter(&self) -> impl Iterator<Item = (&NodeId, BrokerIndex)> {
        self.numbers.iter().map(|(name, index)| (name, *index))
    }

    /// This node's number.
    pub const fn own(&self) -> Option<BrokerIndex> {
        self.own
    }

    /// Returns the number of brokers since the node's start, including those that have left the bundle.
    pub fn len(&self) -> usize {
        self.names.len()
    }

    /// Returns true if there are none.
    pub fn is_empty(&self) -> bool {
        self.names.is_empty()
    }
}

/// Next hop towards one broker.
#[derive(Clone, Debug)]
pub struct Hop {
    /// The edge to take.
    pub edge: Arc<Edge>,
    /// Cost of the whole path.
    pub cost: u32,
    /// True if an edge of the path is announced as silent, and no other path avoids that.
    pub is_silent: bool,
    /// True if the plan calls an edge of the path metered.
    crosses_metered: bool,
}

impl Hop {
    /// Returns true if an edge of the path is paid by the byte.
    #[must_use]
    pub fn is_metered(&self) -> bool {
        self.crosses_metered || self.edge.is_metered()
    }

    /// Returns an upper bound for the round trip of the idle path, in milliseconds. It is the cost, so metrics and
    /// penalties can make it far too high.
    #[must_use]
    pub fn round_trip_ms_max(&self) -> u64 {
        u64::from(self.cost.saturating_sub(1)) * LINK_COST_MICROS / 1000
    }
}

/// Next hop, with the brokers behind it that have plain subscribers.
#[derive(Debug)]
pub struct EdgeTargets {
    /// The next hop.
    pub edge: Arc<Edge>,
    /// Target brokers, in the order in which they were given.
    pub brokers: Vec<BrokerIndex>,
}

/// Possible origins of the messages that arrive over each of this node's edges, for one set of edges of the bundle.
/// Edges that are down count as well: a message may have crossed an edge before it failed.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct OriginsByEdge {
    /// Brokers that the peer of an edge can reach without this node.
    via_peer: BTreeMap<EdgeKey, Vec<bool>>,
    /// Brokers that this node can reach without the peer of an edge.
    without_peer: BTreeMap<EdgeKey, Vec<bool>>,
}

/// Next hops for one set of usable edges.
#[derive(Debug, Default)]
pub struct Routes {
    /// Next hop towards each broker, by [`BrokerIndex`]. It is `None` for this node and for unreachable brokers.
    hops: Vec<Option<Hop>>,
    has_silent_hop: bool,
    behind: Arc<OriginsByEdge>,
    /// Known incarnation of each broker, by [`BrokerIndex`].
    incarnations: Arc<Vec<u64>>,
    /// Terms of the brokers that say that they are active in a cell.
    terms: BTreeMap<BrokerIndex, u64>,
    /// Brokers that became unreachable a short time ago, each with the time of the loss.
    missed: BTreeMap<BrokerIndex, Time>,
    outages: Outages,
    /// Edges of other brokers whose configuration excludes the tenants of these routes.
    excluded: BTreeSet<Label>,
    confined: Option<Arc<Confined>>,
    brokers: Option<Arc<Brokers>>,
}

impl Routes {
    /// Returns routes with these next hops and the known incarnations of the brokers.
    #[must_use]
    pub fn new(hops: Vec<Option<Hop>>, behind: Arc<OriginsByEdge>, incarnations: Arc<Vec<u64>>) -> Self {
        let has_silent_hop = hops.iter().flatten().any(|hop| hop.is_silent);
        Self { hops, has_silent_hop, behind, incarnations, ..Self::default() }
    }

    /// Adds the brokers that `own` would reach if all `edges` were up. The confined brokers must be set before.
    #[must_use]
    pub(crate) fn with_outages<'e>(self, own: BrokerIndex, edges: impl Iterator<Item = PlannedEdge<'e>>) -> Self {
        let is_reached = |broker| broker == own || self.hop(broker).is_some();
        let mut edges: Vec<_> = edges.collect();
        if let Some(confined) = &self.confined {
            // A path that confinement forbids is no outage.
            let graph = Graph::new(edges.iter().map(|(_, ends)| *ends)).with_confined(confined.regions().clone());
            let planned = graph.reachable_from(own);
            let transit = graph.transit(own);
            let leads_on = |from, to| planned.contains(&from) && !is_reached(to) && transit.allows(from, to);
            edges.retain(|&(_, [a, b])| leads_on(a, b) || leads_on(b, a));
        }
        let cuts = Outages::find(edges.into_iter(), is_reached);
        Self { outages: cuts, ..self }
    }

    /// Adds the confined brokers of the one tenant that has these routes.
    #[must_use]
    pub(crate) fn with_confined(self, confined: Option<Arc<Confined>>) -> Self {
        Self { confined, ..self }
    }

    /// Adds the names of the brokers.
    #[must_use]
    pub(crate) fn with_brokers(self, brokers: Arc<Brokers>) -> Self {
        Self { brokers: Some(brokers), ..self }
    }

    /// Returns the names of the brokers.
    #[must_use]
    pub fn brokers(&self) -> Option<&Brokers> {
        self.brokers.as_deref()
    }

    /// Returns true if the border of a confined region lies between this broker and another one.
    #[must_use]
    pub fn is_across_border(&self, broker: BrokerIndex) -> bool {
        self.confined().is_some_and(|confined| confined.is_across(broker))
    }

    /// Returns the region of a broker.
    pub(crate) fn region(&self, broker: BrokerIndex) -> Option<&Label> {
        self.brokers()?.name(broker).map(NodeId::region)
    }

    /// Returns the region of this broker.
    pub(crate) fn own_region(&self) -> Option<&Label> {
        self.region(self.brokers.as_ref()?.own()?)
    }

    /// Returns the confined brokers, if the tenant has any.
    #[inline]
    pub const fn confined(&self) -> Option<&Arc<Confined>> {
        self.confined.as_ref()
    }

    /// Returns the region of a broker, if that is confined and not this broker's own.
    #[inline]
    #[must_use]
    pub fn confined_region(&self, broker: BrokerIndex) -> Option<Region<'_>> {
        self.confined.as_ref()?.region_of(broker)
    }

    /// Returns false if `broker` is confined, and its subscribers must not get messages with this subject. Also returns
    /// false for a reply that would leave this broker's confined region, because such a reply may go only to its
    /// requester.
    #[inline]
    #[must_use]
    pub fn may_read(&self, broker: BrokerIndex, name: RawName<'_>) -> bool {
        let Some(confined) = self.confined() else { return true };
        if name.tokens().next() == Some(REPLY_TOKEN) && confined.is_outwards(broker) {
            return false;
        }
        confined.region_of(broker).is_none_or(|region| region.may_read(name) || off(Guard::Inwards))
    }

    /// Returns the brokers that a partition makes unreachable.
    pub const fn outages(&self) -> &Outages {
        &self.outages
    }

    /// Adds the terms of the brokers that say that they are active in a cell.
    #[must_use]
    pub fn with_terms(self, terms: impl Iterator<Item = (BrokerIndex, u64)>) -> Self {
        Self { terms: terms.collect(), ..self }
    }

    /// Returns the term of `broker`, if it says that it is active in its cell.
    #[must_use]
    pub fn term(&self, broker: BrokerIndex) -> Option<u64> {
        self.terms.get(&broker).copied()
    }

    /// Takes over missed brokers from the routes `before`. A broker that has become unreachable counts as *missed*
    /// (expected back soon) for some time.
    #[must_use]
    pub fn after(mut self, before: &Self, now: Time) -> Self {
        // Brokers that were missed before come first, so that they keep the time of their loss.
        for (broker, since) in &before.missed {
            if self.hop(*broker).is_none() && now < self.missed_until(*broker, *since) {
                self.missed.entry(*broker).or_insert(*since);
            }
        }
        for (broker, hop) in (0..).map(BrokerIndex).zip(&before.hops) {
            if hop.is_some() && self.hop(broker).is_none() {
                self.missed.entry(broker).or_insert(now);
            }
        }
        self.outages.continue_from(&before.outages, now);
        self
    }

    /// Returns the time until which a broker is missed that became unreachable at the time `since`. Without an outage,
    /// the plan has removed its path, and only a bundle that is still spreading can bring another one.
    fn missed_until(&self, broker: BrokerIndex, since: Time) -> Time {
        since.plus_millis(if self.outages.edge(broker).is_some() { RELIABLE_GIVE_UP_MS } else { NARROWING_MS_MAX })
    }

    /// Adds the edges from which other brokers exclude the tenants.
    #[must_use]
    pub(crate) fn with_excluded(self, excluded: BTreeSet<Label>) -> Self {
        Self { excluded, ..self }
    }

    /// Returns true if an edge between two other brokers does not carry the tenants, although the bundle allows it.
    #[must_use]
    pub fn is_excluded(&self, edge: &Label) -> bool {
        self.excluded.contains(edge)
    }

    /// Returns true if `broker` became unreachable a short time ago. Acknowledged messages are kept for it, since it
    /// may return.
    #[must_use]
    pub fn is_missed(&self, broker: BrokerIndex) -> bool {
        self.missed.contains_key(&broker)
    }

    /// Returns true if `broker` has been [missed](Self::is_missed) for at least `millis`.
    #[must_use]
    pub fn is_missed_for(&self, broker: BrokerIndex, millis: u64, now: Time) -> bool {
        self.missed.get(&broker).is_some_and(|since| now >= since.plus_millis(millis))
    }

    /// Returns true if any broker is [missed](Self::is_missed) or behind a silent edge.
    #[must_use]
    pub fn is_interrupted(&self) -> bool {
        self.has_silent_hop || self.has_missed()
    }

    /// Returns true if any broker is [missed](Self::is_missed).
    #[must_use]
    pub fn has_missed(&self) -> bool {
        !self.missed.is_empty()
    }

    /// Returns true if `broker` has a next hop, or is [missed](Self::is_missed). New acknowledged messages are kept for
    /// it.
    #[must_use]
    pub fn is_routed_or_missed(&self, broker: BrokerIndex) -> bool {
        self.hop(broker).is_some() || self.is_missed(broker)
    }

    /// Returns true if messages for the subscribers of the unreachable `broker` count as lost.
    #[must_use]
    pub fn is_remembered(&self, broker: BrokerIndex) -> bool {
        self.is_missed(broker) || self.outages.remembers(broker)
    }

    /// Returns true if the time for which a broker counts as missed or remembered has expired.
    #[must_use]
    pub(crate) fn is_outdated(&self, now: Time) -> bool {
        self.missed.iter().any(|(broker, since)| now >= self.missed_until(*broker, *since))
            || self.outages.is_outdated(now)
    }

    /// Returns true if both send every message over the same hops, to the same incarnations and terms of brokers.
    #[must_use]
    pub fn is_same(&self, other: &Self) -> bool {
        let same = |(a, b): (&Option<Hop>, &Option<Hop>)| match (a, b) {
            (Some(a), Some(b)) => {
                (a.cost, a.edge.key(), a.is_silent, a.crosses_metered)
                    == (b.cost, b.edge.key(), b.is_silent, b.crosses_metered)
            }
            (None, None) => true,
            _ => false,
        };
        self.hops.len() == other.hops.len()
            && self.hops.iter().zip(&other.hops).all(same)
            && self.behind == other.behind
            && self.missed.keys().eq(other.missed.keys())
            && self.outages.is_same(&other.outages)
            && self.excluded == other.excluded
            && self.incarnations == other.incarnations
            && self.terms == other.terms
            && self.confined == other.confined
    }

    /// Returns the next hop towards `broker`; `None` for this node and for unreachable brokers.
    #[must_use]
    pub fn hop(&self, broker: BrokerIndex) -> Option<&Hop> {
        self.hops.get(usize::try_from(broker.0).ok()?)?.as_ref()
    }

    /// Returns the incarnation of `broker`; zero if it is unknown.
    #[must_use]
    pub fn incarnation(&self, broker: BrokerIndex) -> u64 {
        usize::try_from(broker.0).ok().and_then(|index| self.incarnations.get(index)).copied().unwrap_or(0)
    }

    /// Returns true if the next hop towards `broker` is `edge`.
    #[must_use]
    pub fn leads_over(&self, edge: EdgeKey, broker: BrokerIndex) -> bool {
        self.hop(broker).is_some_and(|hop| hop.edge.key() == edge)
    }

    /// Returns true if a message from `origin` can arrive over `edge` without having passed this node.
    ///
    /// Only the bundle decides this, because the message may have used an edge that has failed since.
    #[must_use]
    pub fn is_behind(&self, edge: EdgeKey, origin: BrokerIndex) -> bool {
        contains(&self.behind.via_peer, edge, origin)
    }

    /// Returns true if this node can reach `origin` without the peer of `edge`. Only then may it pass the presence
    /// records of `origin` on to that peer. The peer checks the same with [`Self::is_behind`].
    #[must_use]
    pub(crate) fn may_announce(&self, edge: EdgeKey, origin: BrokerIndex) -> bool {
        contains(&self.behind.without_peer, edge, origin)
    }

    /// Groups target brokers by their next hop. Unreachable brokers are left out.
    #[must_use]
    pub fn by_edge(&self, brokers: &[BrokerIndex]) -> Vec<EdgeTargets> {
        if brokers.is_empty() {
            return Vec::new();
        }
        let mut out: BTreeMap<EdgeKey, EdgeTargets> = BTreeMap::new();
        for broker in brokers {
            if let Some(hop) = self.hop(*broker) {
                out.entry(hop.edge.key())
                    .or_insert_with(|| EdgeTargets { edge: Arc::clone(&hop.edge), brokers: Vec::new() })
                    .brokers
                    .push(*broker);
            }
        }
        out.into_values().collect()
    }
}

/// Edge of the fabric for the computation of routes.
#[derive(Clone, Debug)]
pub struct RouteEdge {
    /// One end.
    pub a: BrokerIndex,
    /// The other end.
    pub b: BrokerIndex,
    /// Cost of crossing it, at least 1.
    pub cost: u32,
    /// This node's handle if it is one of the ends.
    pub own: Option<Arc<Edge>>,
    /// True if the edge is paid by the byte.
    pub is_metered: bool,
    /// True if one end hears nothing from the other.
    pub is_silent: bool,
}

impl RouteEdge {
    /// Returns an edge for a search that asks only which brokers are joined.
    pub(crate) const fn between([a, b]: [BrokerIndex; 2]) -> Self {
        Self { a, b, cost: 1, own: None, is_metered: false, is_silent: false }
    }
}

/// Edges at each broker.
struct Adjacency<'l>(Vec<Vec<(BrokerIndex, &'l RouteEdge)>>);

impl<'l> Adjacency<'l> {
    fn new(brokers: usize, links: &'l [RouteEdge]) -> Self {
        let mut neighbours = vec![Vec::new(); brokers];
        for link in links {
            for (from, to) in [(link.a, link.b), (link.b, link.a)] {
                if let Some(list) = neighbours.get_mut(from.0 as usize) {
                    list.push((to, link));
                }
            }
        }
        Self(neighbours)
    }

    fn of(&self, broker: BrokerIndex) -> &[(BrokerIndex, &'l RouteEdge)] {
        self.0.get(broker.0 as usize).map_or(&[], Vec::as_slice)
    }

    fn neighbours(&self, broker: BrokerIndex) -> impl Iterator<Item = BrokerIndex> {
        self.of(broker).iter().map(|(to, _)| *to)
    }
}

/// One of this node's edges, as the first step of a path.
struct Exit<'l> {
    to: BrokerIndex,
    link: &'l RouteEdge,
    edge: &'l Arc<Edge>,
}

/// Path that the search has found. The order of the fields is the order of preference.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Path {
    silent_edges: u32,
    cost: u32,
    /// Position of the first edge among the exits, which are sorted by name.
    exit: usize,
    to: BrokerIndex,
    is_metered: bool,
}

impl Path {
    /// Returns this path, extended by an edge.
    fn over(&self, link: &RouteEdge, to: BrokerIndex) -> Self {
        Self {
            silent_edges: self.silent_edges + u32::from(link.is_silent),
            cost: self.cost.saturating_add(link.cost),
            exit: self.exit,
            to,
            is_metered: self.is_metered || link.is_metered,
        }
    }
}

/// Computes the next hops from `own`. `links` holds only edges that are up and allowed for the tenants in question.
/// Among paths of equal cost, the one whose first edge has the lesser name wins. No path leads through a confined
/// region.
#[must_use]
pub fn compute_hops(
    brokers: usize,
    own: BrokerIndex,
    links: &[RouteEdge],
    confined: Option<&Confined>,
) -> Vec<Option<Hop>> {
    let adjacency = Adjacency::new(brokers, links);
    let transit = confined.map(|confined| Transit::new(own, confined.regions(), |from| adjacency.neighbours(from)));
    let mut exits = Vec::new();
    for (to, link) in adjacency.of(own) {
        if let Some(edge) = &link.own {
            exits.push(Exit { to: *to, link, edge });
        }
    }
    exits.sort_by_key(|exit| exit.edge.name());

    // Dijkstra's algorithm: the first path that is taken from the heap for a broker is its best one.
    let mut hops: Vec<Option<Hop>> = vec![None; brokers];
    let mut paths = BinaryHeap::new();
    for (position, exit) in exits.iter().enumerate() {
        let empty = Path { silent_edges: 0, cost: 0, exit: position, to: own, is_metered: false };
        paths.push(Reverse(empty.over(exit.link, exit.to)));
    }
    while let Some(Reverse(path)) = paths.pop() {
        // A broker that already has a hop was reached by a better path.
        let Some(slot @ None) = hops.get_mut(path.to.0 as usize) else { continue };
        let Some(exit) = exits.get(path.exit) else { continue };
        if path.to == own {
            continue;
        }
        let is_silent = path.silent_edges > 0;
        *slot = Some(Hop { edge: Arc::clone(exit.edge), cost: path.cost, is_silent, crosses_metered: path.is_metered });

        // Each longer path inherits the first edge, because only the next hop is stored.
        for (next, link) in adjacency.of(path.to) {
            if *next != own && transit.as_ref().is_none_or(|transit| transit.allows(path.to, *next)) {
                paths.push(Reverse(path.over(link, *next)));
            }
        }
    }
    hops
}

/// Computes the possible origins of the messages that arrive over each of this node's edges, if they may use `links`.
#[must_use]
pub fn compute_origins(
    brokers: usize,
    own: BrokerIndex,
    links: &[RouteEdge],
    confined: Option<&Confined>,
) -> OriginsByEdge {
    let adjacency = Adjacency::new(brokers, links);
    let mut behind = OriginsByEdge::default();
    for (peer, link) in adjacency.of(own) {
        if let Some(edge) = &link.own {
            behind.via_peer.insert(edge.key(), reachable_via(own, *peer, &adjacency, confined));
            behind.without_peer.insert(edge.key(), reachable_via(*peer, own, &adjacency, confined));
        }
    }
    behind
}

/// Returns true if `links` have a path between two brokers.
pub(crate) fn are_connected(brokers: usize, [from, to]: [BrokerIndex; 2], links: &[RouteEdge]) -> bool {
    reachable(from, &Adjacency::new(brokers, links), |_, _| true).get(to.0 as usize) == Some(&true)
}

/// Returns the brokers that `links` join with `from`, including itself.
pub(crate) fn connected_brokers(brokers: usize, from: BrokerIndex, links: &[RouteEdge]) -> BTreeSet<BrokerIndex> {
    let seen = reachable(from, &Adjacency::new(brokers, links), |_, _| true);
    (0..).map(BrokerIndex).zip(seen).filter(|(_, is_seen)| *is_seen).map(|(broker, _)| broker).collect()
}

fn contains(sets: &BTreeMap<EdgeKey, Vec<bool>>, edge: EdgeKey, broker: BrokerIndex) -> bool {
    let index = usize::try_from(broker.0).unwrap_or(usize::MAX);
    sets.get(&edge).and_then(|set| set.get(index)).copied().unwrap_or(false)
}

/// Returns the brokers that `start` can reach over its neighbour `first`, including that one.
fn reachable_via(
    start: BrokerIndex,
    first: BrokerIndex,
    adjacency: &Adjacency<'_>,
    confined: Option<&Confined>,
) -> Vec<bool> {
    reachable(first, adjacency, |from, to| {
        to != start && confined.is_none_or(|confined| confined.may_have_passed(start, from, to))
    })
}

/// Returns the brokers that `from` can reach by the steps that `may_step` allows, including itself.
fn reachable(
    from: BrokerIndex,
    adjacency: &Adjacency<'_>,
    may_step: impl Fn(BrokerIndex, BrokerIndex) -> bool,
) -> Vec<bool> {
    let mut seen = vec![false; adjacency.0.len()];
    let may_step = &may_step;
    let next = |broker| adjacency.neighbours(broker).filter(move |to| may_step(broker, *to));
    search(from, next, |broker| {
        let Some(is_seen) = seen.get_mut(broker.0 as usize) else { return false };
        let is_new = !*is_seen;
        *is_seen = true;
        is_new
    });
    seen
}

#[cfg(test)]
mod tests;
