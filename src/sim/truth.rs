//! Checks the link state and routes of simulated brokers once faults have stopped, against a computation that is
//! independent of the engine.

use glocal_core::limits::LINK_DIGEST_MS;
use glocal_core::mesh::routes::BrokerIndex;
use glocal_core::name::Label;

use crate::graph;
use crate::oracle::{Violation, ensure};
use crate::plan::PlannedEdge;
use crate::world::World;

/// Maximum time after the last fault until every broker knows the state of all edges: two comparisons with neighbours,
/// and a second for transmission.
pub(crate) const TRUTH_MS: u64 = 2 * LINK_DIGEST_MS + 1_000;

impl World {
    /// Waits until every broker knows the state of every edge. Fails if a broker does not learn it in time, or if an
    /// invariant is violated meanwhile.
    pub(crate) fn await_link_state(&mut self) -> Result<(), Violation> {
        let latest = self.now.plus_millis(TRUTH_MS);
        loop {
            self.drain()?;
            let Some(wrong) = self.first_wrong_state() else { return Ok(()) };
            ensure!(self.now < latest, "after {TRUTH_MS} ms of peace, {wrong}");
            self.sleep(self.next_tick);
        }
    }

    /// Returns a description of the first wrong edge state or incarnation at any broker.
    fn first_wrong_state(&self) -> Option<String> {
        for (node, broker) in self.brokers.iter().enumerate() {
            let control = broker.as_ref()?.driver.control();
            let states = control.topology().edges().map(|(name, _, cost)| (name, cost));
            let states: std::collections::BTreeMap<&Label, Option<u32>> = states.collect();
            for (planned, bridge) in self.plan.edges.iter().zip(&self.bridges) {
                let up = bridge.as_ref().is_some_and(|bridge| !bridge.broken);
                let name = Label::parse(&planned.name).ok()?;
                let known = states.get(&name).copied().flatten();
                let expected = if up { Some(self.true_cost(planned)) } else { None };
                if known != expected {
                    return Some(format!("node {node} holds edge {name} to cost {known:?}, while up is {up}"));
                }
            }
            for (other, incarnation) in self.incarnations.iter().enumerate() {
                let index = BrokerIndex(u32::try_from(other).unwrap_or(u32::MAX));
                let known = control.topology().incarnation_of(index);
                if known != *incarnation {
                    return Some(format!(
                        "node {node} holds node {other} to be in incarnation {known}, which is {incarnation}"
                    ));
                }
            }
        }
        None
    }

    /// Returns the cost that an edge must have while it is up. Faults and measurements can raise the planned cost; the
    /// value at the end that signs the cost is then authoritative.
    pub(crate) fn true_cost(&self, edge: &PlannedEdge) -> u32 {
        if (self.faulted || self.is_measured)
            && let Some(signed) = self.known_cost(edge.ends[0], edge)
        {
            return signed.max(edge.cost());
        }
        edge.cost()
    }

    /// Returns the cost of an edge in a broker's topology, or `None` if the edge is down.
    pub(crate) fn known_cost(&self, node: usize, edge: &PlannedEdge) -> Option<u32> {
        let topology = self.brokers[node].as_ref()?.driver.control().topology();
        topology.edges().find(|(name, ..)| name.as_str() == edge.name)?.2
    }

    /// Checks the routes of one broker for one tenant: each has the cost of the cheapest path, and its first edge is on
    /// such a path.
    pub(crate) fn check_routes(&self, node: usize, tenant: usize) -> Result<(), Violation> {
        let Some(broker) = self.brokers[node].as_ref() else { return Ok(()) };
        let Some(held) = broker.tenants.by_id(self.plan.tenants[tenant].as_str()) else {
            return Ok(());
        };
        let table = held.table();
        let carrying = || self.plan.edges.iter().filter(|edge| edge.effective().contains(&tenant));
        let nodes = self.plan.nodes.len();
        let cost_of = |edge: &PlannedEdge| self.known_cost(node, edge).unwrap_or(edge.cost());
        let ways = graph::path_costs(nodes, node, carrying().map(|edge| (edge.ends, cost_of(edge))));
        for (target, cost) in ways.iter().enumerate().filter(|(target, _)| *target != node) {
            let place = format!("node {node}, tenant {tenant}, towards node {target}");
            let hop = table.routes().hop(BrokerIndex(u32::try_from(target).unwrap_or(u32::MAX)));
            ensure!(hop.map(|hop| hop.cost) == *cost, "{place}: {hop:?}, while the cheapest way costs {cost:?}");
            let Some(hop) = hop else { continue };
            let edge = carrying().find(|edge| edge.name == hop.edge.name().as_str());
            let Some(edge) = edge.filter(|edge| edge.ends.contains(&node)) else {
                return Err(Violation(format!("{place}: {hop:?} does not carry the tenant")));
            };
            let [a, b] = edge.ends;
            let peer = if a == node { b } else { a };
            // Exclude this broker, so that the rest of the path cannot loop back through it.
            let onward = carrying().filter(|edge| !edge.ends.contains(&node));
            let onward = graph::path_costs(nodes, peer, onward.map(|edge| (edge.ends, cost_of(edge))));
            let rest = onward.get(target).copied().flatten();
            ensure!(rest.map(|rest| rest + cost_of(edge)) == *cost, "{place}: {hop:?} is not on a cheapest way");
        }
        Ok(())
    }
}
