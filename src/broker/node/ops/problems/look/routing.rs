//! Gathers the facts about routing problems: penalised edges, tenants without a path, traffic on metered edges, and the
//! progress of a drain.

use std::collections::{BTreeMap, BTreeSet};

use glocal_core::limits::{BACKUP_METRIC, DRAIN_METRIC};
use glocal_core::mesh::cost::{StatedCost, planned_cost};
use glocal_core::mesh::edge::Edge;
use glocal_core::mesh::paths::cheapest_from;
use glocal_core::mesh::reachability::{Graph, brokers_of, edges_of};
use glocal_core::name::NodeId;
use glocal_core::tenant::Tenant;
use glocal_engine::inquiry::reach::{Cut, Edges, cuts};
use glocal_protocol::routes::KnownEdge;
use glocal_protocol::status::Drain;

use super::View;
use crate::limits::PROBLEM_CONNECTING_MS;
use crate::ops::problems::facts::{MeteredRoute, MissingPath, Routing};

/// Maximum number of tenants whose paths one inspection explains. Each costs a search of the mesh.
const EXPLAINED_TENANTS_MAX: usize = 32;
/// Minimum unplanned cost of another broker's edge that is assumed to be a penalty. It equals a round trip of 250 ms.
const PENALTY_MIN: u32 = 50;

type EdgesByName<'e> = BTreeMap<&'e str, &'e KnownEdge>;

/// Returns the state of the routes. `reached` has the brokers that are reachable over edges of any tenant.
pub(super) fn routing(view: &View<'_>, edges: &[KnownEdge], reached: &BTreeSet<&str>) -> Routing {
    let by_name: EdgesByName<'_> = edges.iter().map(|edge| (edge.name.as_str(), edge)).collect();
    let is_penalised = |edge: &&KnownEdge| edge.cost_parts.is_some_and(|parts| parts.penalty_left_s.is_some());
    let suspects = view.shown_tenants().filter(|tenant| lacks_a_route(view, tenant, &by_name, reached));
    let missing = suspects.take(EXPLAINED_TENANTS_MAX).flat_map(|tenant| missing_paths(view, tenant, edges, reached));
    let own_edges = view.context.edges.list();
    // The only edge of a site has no alternative.
    let metered = own_edges.iter().filter(|status| own_edges.len() > 1 && status.edge().is_metered());
    let metered = metered.filter(|status| has_other_edge(status.edge(), edges));
    Routing {
        penalised: edges.iter().filter(is_penalised).cloned().collect(),
        missing_paths: missing.collect(),
        metered_routes: metered.filter_map(|status| metered_route(view, status.edge(), &by_name)).collect(),
        drain: drain(view, &by_name),
    }
}

/// Returns true if a tenant has no route to a broker on one of its edges, although that broker is reachable.
fn lacks_a_route(view: &View<'_>, tenant: &Tenant, edges: &EdgesByName<'_>, reached: &BTreeSet<&str>) -> bool {
    let section = tenant.section();
    let ends = section.edges.iter().filter_map(|name| edges.get(name.as_str())).flat_map(|edge| &edge.ends);
    let mut in_reach = ends.filter(|end| reached.contains(end.as_str())).filter_map(|end| NodeId::parse(end).ok());
    in_reach.any(|broker| !has_route(view, tenant, &broker))
}

fn has_route(view: &View<'_>, tenant: &Tenant, broker: &NodeId) -> bool {
    let shared = &view.context.shared;
    *broker == shared.node
        || shared.brokers().index(broker).is_some_and(|index| tenant.table().routes().hop(index).is_some())
}

/// Returns the edges that cut a tenant off from reachable brokers to which the plan gives it a path.
fn missing_paths(view: &View<'_>, tenant: &Tenant, edges: &[KnownEdge], reached: &BTreeSet<&str>) -> Vec<MissingPath> {
    let shared = &view.context.shared;
    let head = view.trust.bundle().head();
    let section = tenant.section();
    let planned = &Graph::of_tenant(head, &section).reachable_from(&shared.node) & &brokers_of(head, &section);
    let missing = planned.into_iter().filter(|broker| !has_route(view, tenant, broker)).map(ToString::to_string);
    let missing: BTreeSet<String> = missing.filter(|broker| reached.contains(broker.as_str())).collect();
    if missing.is_empty() {
        return Vec::new();
    }

    let config = view.context.config();
    let up = edges.iter().filter(|edge| edge.cost.is_some()).map(|edge| edge.name.clone()).collect();
    let mut found = Vec::new();
    for Cut { edge, is_down, is_confined, text, mut behind } in cuts(shared, tenant, Edges { head, up: &up }) {
        behind.retain(|broker| missing.contains(broker));
        if is_confined || behind.is_empty() || section.edges.iter().all(|name| name.as_str() != edge) {
            continue;
        }
        let narrowed = config.edges.iter().filter(|own| !own.tenants.matches(tenant.id()));
        let is_excluded_here = narrowed.chain(&config.disabled_edges).any(|own| own.name.as_str() == edge);
        found.push(MissingPath {
            tenant: tenant.id().to_string(),
            brokers: behind,
            edge,
            cause: text,
            is_down,
            is_excluded_here,
        });
    }
    found
}

/// Returns true if the peer of an edge has another edge that is up.
fn has_other_edge(edge: &Edge, edges: &[KnownEdge]) -> bool {
    let peer = edge.peer().to_string();
    edges.iter().any(|other| other.cost.is_some() && other.name != edge.name().as_str() && other.ends.contains(&peer))
}

/// Returns a route that uses a metered edge, although an unmetered path is up. A route that a change of costs has
/// displaced is preferred.
fn metered_route(view: &View<'_>, edge: &Edge, edges: &EdgesByName<'_>) -> Option<MeteredRoute> {
    let peer = view.context.shared.brokers().index(edge.peer())?;
    // Every route over an edge begins with the route to its peer.
    let takes_edge =
        |tenant: &&Tenant| tenant.table().routes().hop(peer).is_some_and(|hop| hop.edge.key() == edge.key());
    let tenants = view.shown_tenants().filter(takes_edge).take(EXPLAINED_TENANTS_MAX);
    let routes = tenants.flat_map(|tenant| metered_routes_of(view, tenant, edge, edges));
    routes.min_by_key(|route| !route.is_displaced)
}

/// Returns the tenant's routes that begin with the metered `edge`, although an unmetered path to their targets is up.
fn metered_routes_of(view: &View<'_>, tenant: &Tenant, edge: &Edge, edges: &EdgesByName<'_>) -> Vec<MeteredRoute> {
    let shared = &view.context.shared;
    let section = tenant.section();
    let (traffic, lines) = (section.edge_traffic(), section.lines());
    let metered: BTreeSet<&str> = section.metered_edges().collect();
    // Collect the unmetered edges that are up, each with its current cost and its cost without surcharges.
    let mut unmetered = Vec::new();
    for entry in edges_of(view.trust.bundle().head(), &section).filter(|entry| !metered.contains(entry.name.as_str())) {
        let Some(known @ KnownEdge { cost: Some(cost), .. }) = edges.get(entry.name.as_str()) else { continue };
        let ends = [&entry.a, &entry.b];
        let usual_cost = cost.saturating_sub(surcharge(known, planned_cost(&traffic, &lines, &entry.name, ends)));
        unmetered.push((&entry.name, ends, u64::from(*cost), u64::from(usual_cost)));
    }
    let present = cheapest_from(&shared.node, unmetered.iter().map(|&(name, ends, cost, _)| (name, ends, cost)));
    let usual = cheapest_from(&shared.node, unmetered.iter().map(|&(name, ends, _, cost)| (name, ends, cost)));

    let parts = edges.get(edge.name().as_str()).and_then(|known| known.cost_parts);
    let is_for_outages = parts.is_some_and(|parts| parts.metric >= BACKUP_METRIC);
    let table = tenant.table();
    let mut found = Vec::new();
    // Both searches cover the same edges, so their results have the same targets in the same order.
    for ((target, present), usual) in present.into_iter().zip(usual.into_values()) {
        let Some(hop) = shared.brokers().index(target).and_then(|index| table.routes().hop(index)) else { continue };
        // If the tenant does not use a cheaper unmetered path, that path is not available to it.
        if hop.edge.key() != edge.key() || present.cost < u64::from(hop.cost) {
            continue;
        }
        found.push(MeteredRoute {
            tenant: tenant.id().to_string(),
            edge: edge.name().to_string(),
            unmetered: usual.edges.iter().map(ToString::to_string).collect(),
            is_displaced: usual.cost < present.cost && usual.cost <= u64::from(hop.cost),
            is_for_outages,
        });
    }
    found
}

/// Returns the part of an edge's cost that is due to its rate, a penalty or a drain. Only the edge's two brokers know
/// the exact parts, so it is otherwise estimated from the planned cost.
fn surcharge(edge: &KnownEdge, planned: StatedCost) -> u32 {
    if let Some(parts) = edge.cost_parts
        && parts.peer == 0
    {
        return parts.rate + parts.loss + parts.flapping + parts.drain;
    }
    // Every edge costs at least 1. A small unplanned cost is a measured round trip, and not a penalty.
    let unplanned = edge.cost.unwrap_or(0).saturating_sub(1).saturating_sub(planned.metric);
    if unplanned >= planned.rate_cost() + PENALTY_MIN { unplanned } else { planned.rate_cost().min(unplanned) }
}

/// Returns the state of this broker's drain, if the plan drains it.
fn drain(view: &View<'_>, edges: &EdgesByName<'_>) -> Option<Drain> {
    let config = view.context.config();
    let drained: Vec<_> = config.edges.iter().filter(|edge| edge.is_drained).collect();
    if drained.is_empty() {
        return None;
    }
    // After a start, an edge that is still connecting may be a tenant's only path.
    let is_starting = view.now.as_millis() < PROBLEM_CONNECTING_MS;
    let mut costs = drained.iter().map(|edge| edges.get(edge.name.as_str()).and_then(|known| known.cost));
    let is_announced = costs.all(|cost| match cost {
        Some(cost) => cost >= DRAIN_METRIC,
        None => !is_starting,
    });
    let in_transit = view.shown_tenants().filter(|tenant| needs_this_broker(view, tenant, edges));
    let in_transit: Vec<_> = in_transit.map(|tenant| tenant.id().to_string()).collect();
    Some(Drain { may_stop: is_announced && in_transit.is_empty(), in_transit })
}

/// Returns true if a tenant's only working, undrained path between two neighbours leads through this broker.
fn needs_this_broker(view: &View<'_>, tenant: &Tenant, edges: &EdgesByName<'_>) -> bool {
    let own = &view.context.shared.node;
    let section = tenant.section();
    let table = tenant.table();
    let mut neighbours = BTreeSet::new();
    let mut others = Vec::new();
    for edge in edges_of(view.trust.bundle().head(), &section) {
        let Some(cost) = edges.get(edge.name.as_str()).and_then(|known| known.cost) else { continue };
        if edge.a == *own || edge.b == *own {
            neighbours.extend([&edge.a, &edge.b].into_iter().filter(|end| *end != own));
        } else if cost < DRAIN_METRIC && !table.routes().is_excluded(&edge.name) {
            others.push([&edge.a, &edge.b]);
        }
    }
    // Start outside confined regions if possible. They relay nothing, so a search from there would miss paths.
    let start = neighbours.iter().min_by_key(|broker| section.confined_region(broker.region()).is_some());
    let graph = Graph::new(others).confining(&section.confined_regions());
    start.is_some_and(|start| !neighbours.is_subset(&graph.reachable_from(start)))
}
