//! Gathers the state of a broker's own edges, and finds the brokers that the mesh has lost.

use std::collections::BTreeSet;

use glocal_config::EdgeConfig;
use glocal_core::mesh::reachability::Graph;
use glocal_core::mesh::stated_path::StatedPath;
use glocal_core::text::BitRate;
use glocal_protocol::routes::KnownEdge;

use super::View;
use crate::context::edges::status::{ConnectionState, EdgeStatus};
use crate::ops::problems::facts::{Mesh, Outage, OwnEdge};

pub(super) fn mesh(view: &View<'_>, edges: &[KnownEdge]) -> Mesh {
    let context = view.context;
    let node = context.shared.node.to_string();
    let reached = reachable(&node, edges);
    let is_far = |edge: &&KnownEdge| edge.ends.iter().all(|end| *end != node && reached.contains(end.as_str()));
    let own_edges: Vec<_> = context.edges.list().iter().map(|status| own_edge(view, status)).collect();
    Mesh {
        bridge_port: context.bridges.endpoint.local_addr().map_or(0, |address| address.port()),
        own_edges,
        has_metered_edge: context.edges.list().iter().any(|status| status.edge().is_metered()),
        is_uplink_unfair: context.shared.lines.is_unfair(),
        slow_paths: super::paths::slow(view, edges),
        far_edges: edges.iter().filter(|edge| edge.cost.is_none()).filter(is_far).cloned().collect(),
        lost: lost(&node, edges),
        routing: super::routing::routing(view, edges, &reached),
    }
}

/// Returns the brokers to which the plan has a path from `own`, but none that works.
pub(super) fn lost(own: &str, edges: &[KnownEdge]) -> BTreeSet<String> {
    let planned = connected(own, edges.iter());
    planned.difference(&reachable(own, edges)).map(|broker| (*broker).to_owned()).collect()
}

/// Returns the brokers that are reachable from `own` over edges that are up, including `own`.
pub(in crate::ops) fn reachable<'e>(own: &'e str, edges: &'e [KnownEdge]) -> BTreeSet<&'e str> {
    connected(own, edges.iter().filter(|edge| edge.cost.is_some()))
}

fn connected<'e>(own: &'e str, edges: impl Iterator<Item = &'e KnownEdge>) -> BTreeSet<&'e str> {
    Graph::new(edges.map(|edge| edge.ends.each_ref().map(String::as_str))).reachable_from(own)
}

fn own_edge(view: &View<'_>, status: &EdgeStatus) -> OwnEdge {
    let config = view.context.config();
    let configured = config.edges.iter().find(|edge| edge.name == *status.edge().name());
    let StatedPath { own, peer } = configured.map(|edge| edge.path).unwrap_or_default();
    let filled_by = filled_by(view, status);
    let link = if status.edge().is_up() { view.context.shared.link(status.edge().key()) } else { None };
    let is_overrun = link.as_ref().is_some_and(|link| link.inbox().with(|lanes| lanes.is_overrun()));
    let mut sent_bytes_per_s = 0;
    if filled_by.is_some()
        && let Some(link) = link
    {
        let loads = link.inbox().with(|lanes| lanes.loads(|_| true, view.context.clock.now()));
        sent_bytes_per_s = loads.values().map(|load| load.bytes_per_s).sum();
    }
    let uplink = own.line.uplink_bits_per_s.map(|rate| ("uplink", &view.context.shared.node, rate));
    let downlink = peer.line.downlink_bits_per_s.map(|rate| ("downlink", status.edge().peer(), rate));
    let describe = |(direction, broker, rate)| format!("the {direction} of {broker} ({})", BitRate(rate));
    OwnEdge {
        lines: uplink.into_iter().chain(downlink).map(describe).collect(),
        name: status.edge().name().to_string(),
        peer: status.edge().peer().to_string(),
        outage: outage(view, status.state()),
        failed: failed_connections(view, status),
        filled_by,
        sent_bytes_per_s,
        is_overrun,
        ignores_weights: configured.is_some_and(EdgeConfig::ignores_weights),
    }
}

/// Returns the outage of a bridge or of a tenant's connection, or `None` if it is up.
fn outage(view: &View<'_>, state: ConnectionState) -> Option<Outage> {
    if state.up {
        return None;
    }
    Some(Outage { failure: state.failure, since_ms: view.millis_since(state.since), detail: state.detail })
}

/// Returns the tenants whose connections on a dedicated edge have failed, as far as the view may show them.
fn failed_connections(view: &View<'_>, status: &EdgeStatus) -> Vec<(String, Outage)> {
    let mut failed = Vec::new();
    for (key, state) in status.tenants() {
        if state.failure.is_some()
            && let Some(tenant) = view.tenants.by_key(key)
            && view.shows(tenant.id())
            && let Some(outage) = outage(view, state)
        {
            failed.push((tenant.id().to_string(), outage));
        }
    }
    failed
}

/// Returns the tenant with most waiting bytes on a full edge, and the milliseconds for which the edge has been full.
fn filled_by(view: &View<'_>, status: &EdgeStatus) -> Option<(String, u64)> {
    let edge = status.edge();
    if !edge.is_up() {
        return None;
    }
    let link = view.context.shared.link(edge.key())?;
    let since = link.inbox().with(|lanes| lanes.saturated_since())?;
    let busiest = link.inbox().with(|lanes| lanes.busiest(edge.effective().iter()))?;
    let tenant = view.tenants.by_key(busiest)?.id();
    if !view.shows(tenant) {
        return None;
    }
    Some((tenant.to_string(), view.millis_since(since)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn brokers_behind_an_edge_that_is_down_are_not_reachable() {
        let edge = |ends: [&str; 2], cost| KnownEdge {
            name: ends.concat(),
            ends: ends.map(str::to_owned),
            cost,
            cost_parts: None,
        };
        let edges = [
            edge(["a", "b"], Some(1)),
            edge(["c", "b"], Some(1)),
            edge(["a", "c"], None),
            edge(["c", "d"], None),
            edge(["d", "e"], Some(1)),
        ];
        assert_eq!(reachable("a", &edges), BTreeSet::from(["a", "b", "c"]));
    }
}
