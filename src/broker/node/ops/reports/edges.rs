//! Builds the report for `glocal edges`: this broker's links to other brokers (*edges*), and its unacknowledged
//! messages.

use std::sync::Arc;

use glocal_config::EdgeConfig;
use glocal_core::delivery::reliable::outgoing::Snapshot;
use glocal_core::keys::TenantKey;
use glocal_core::name::{Class, TenantId};
use glocal_core::policy::{Administer, Permit};
use glocal_core::tenant::Tenant;
use glocal_engine::shared::link::Link;
use glocal_protocol::edges::{Allowed, Connection, Disabled, Edge, Edges, Lane, Loss, Window};
use glocal_protocol::routes::KnownEdge;

use super::{bridge_report, permitted_tenants, shares, tenant_ids};
use crate::context::Context;
use crate::context::edges::status::{ConnectionState, EdgeStatus};

/// Returns the report, limited to the tenants that `permit` covers.
pub(in crate::ops) async fn edges(context: &Context, permit: &Permit<Administer<'_>>) -> Edges {
    let known = context.control.inspect().await.edges;
    let tenants = permitted_tenants(context, permit);
    let only = permit.tenant();
    let mut edges: Vec<_> =
        context.edges.list().iter().map(|status| edge_report(context, status, &tenants, only, &known)).collect();
    edges.sort_by(|a, b| a.bridge.name.cmp(&b.bridge.name));
    let windows = tenants.iter().flat_map(|tenant| windows(context, tenant)).collect();
    let unreachable = super::paths::unreachable(context, &tenants, only.is_some(), &known);
    let lines = super::lines(context, only.map(|tenant| tenant.key()));
    Edges { node: context.shared.node.to_string(), unreachable, edges, disabled: disabled(context), windows, lines }
}

fn disabled(context: &Context) -> Vec<Disabled> {
    let config = context.config();
    let edges = config.disabled_edges.iter();
    edges.map(|edge| Disabled { name: edge.name.to_string(), peer: edge.peer.to_string() }).collect()
}

/// Returns the report of one edge. With `only`, it reveals nothing about other tenants.
fn edge_report(
    context: &Context,
    status: &EdgeStatus,
    tenants: &[Arc<Tenant>],
    only: Option<&Arc<Tenant>>,
    known: &[KnownEdge],
) -> Edge {
    let edge = status.edge();
    let config = context.config();
    let configured = config.edges.iter().find(|entry| entry.name == *edge.name());
    let link = context.shared.link(edge.key());
    let lanes = link.as_ref().map_or_else(Vec::new, |link| lanes(link, tenants));
    let known = known.iter().find(|known| known.name == edge.name().as_str());
    Edge {
        connections: connections(context, status, tenants),
        cost: known.and_then(|known| known.cost),
        cost_parts: known.and_then(|known| known.cost_parts),
        metric: edge.stated_cost().metric,
        rate_bits_per_s: configured.and_then(|entry| entry.rate_bits_per_second),
        tenant_rate_bits_per_s: configured.and_then(|entry| entry.tenant_rate_bits_per_second),
        shares: shares(context, edge, only.map(|tenant| tenant.key())),
        tenants: allowed_tenants(context, status, configured, tenants, only),
        queued_bytes: lanes.iter().map(|lane| lane.bytes).sum(),
        lanes,
        drops: link.map_or_else(Vec::new, |link| losses(&link, tenants)),
        ups: status.ups.value(),
        bridge: bridge_report(context, status),
    }
}

/// Returns the tenants that the configuration, the bundle and the peer allow on an edge.
fn allowed_tenants(
    context: &Context,
    status: &EdgeStatus,
    configured: Option<&EdgeConfig>,
    tenants: &[Arc<Tenant>],
    only: Option<&Arc<Tenant>>,
) -> Allowed {
    let edge = status.edge();
    let effective = edge.effective();
    let trust = context.trust();
    let is_in_bundle = |tenant: &Tenant| trust.bundle().edge_allows(edge.name(), tenant.id().as_str());
    let globs = configured.into_iter().flat_map(|entry| entry.tenants.globs());
    let visible_globs = globs.filter(|glob| only.is_none_or(|tenant| glob.matches(tenant.id())));
    Allowed {
        configured: visible_globs.map(ToString::to_string).collect(),
        bundle: tenant_ids(tenants, is_in_bundle),
        // If the bundle and this broker allow a tenant that a live edge does not carry, the peer has excluded it.
        not_by_peer: tenant_ids(tenants, |tenant| {
            let is_configured = configured.is_none_or(|entry| entry.tenants.matches(tenant.id()));
            edge.is_up() && is_in_bundle(tenant) && is_configured && !effective.contains(tenant.key())
        }),
        effective: tenant_ids(tenants, |tenant| effective.contains(tenant.key())),
    }
}

/// Returns the state of each tenant's own connection on a dedicated edge, sorted by tenant.
fn connections(context: &Context, status: &EdgeStatus, tenants: &[Arc<Tenant>]) -> Vec<Connection> {
    let states = status.tenants();
    let now = context.clock.now();
    let mut found: Vec<_> =
        tenants.iter().filter_map(|tenant| Some((tenant.id(), states.get(&tenant.key())?))).collect();
    found.sort_by_key(|(tenant, _)| tenant.as_str());
    let connection = |(tenant, state): (&TenantId, &ConnectionState)| Connection {
        tenant: tenant.to_string(),
        state: state.code().to_owned(),
        detail: state.detail.clone(),
        since_s: now.micros_since(state.since) / 1_000_000,
        remote: state.remote.clone(),
        certificate: match (state.up, state.under_tenant) {
            (false, _) => None,
            (true, true) => Some("tenant".to_owned()),
            (true, false) => Some("node".to_owned()),
        },
        rtt_us: state.rtt_micros,
        ups: state.ups,
    };
    found.into_iter().map(connection).collect()
}

/// Returns the lanes of `link` that have a backlog.
fn lanes(link: &Link, tenants: &[Arc<Tenant>]) -> Vec<Lane> {
    let mut found = Vec::new();
    link.inbox().with(|lanes| {
        let sched = lanes.sched();
        for tenant in tenants.iter().filter(|tenant| sched.tenant_backlog(tenant.key()) > 0) {
            for (key, class) in tenant.key().lanes() {
                let bytes = sched.lane_backlog(key, class);
                if bytes > 0 {
                    found.push(Lane {
                        tenant: tenant.id().to_string(),
                        class: class.as_str().to_owned(),
                        bytes,
                        granted: key.is_granted(),
                        above_cap: sched.is_throttled(key, class),
                    });
                }
            }
        }
    });
    found
}

/// Returns the number of frames that `link` has dropped, by tenant, class and reason.
fn losses(link: &Link, tenants: &[Arc<Tenant>]) -> Vec<Loss> {
    let lost: Vec<_> = link.inbox().with(|lanes| lanes.lost().collect());
    let loss = |(key, class, reason, frames): (TenantKey, Class, &str, u64)| {
        let tenant = tenants.iter().find(|tenant| tenant.key() == key)?.id().to_string();
        Some(Loss { tenant, class: class.as_str().to_owned(), reason: reason.to_owned(), frames })
    };
    let mut losses: Vec<_> = lost.into_iter().filter_map(loss).collect();
    losses.sort_unstable();
    losses
}

/// Returns the tenant's send windows, including those for granted messages.
fn windows(context: &Context, tenant: &Tenant) -> Vec<Window> {
    let shared = &context.shared;
    let table = tenant.table();
    let brokers = shared.brokers();
    let report = |key: TenantKey, class: Class, window: Snapshot| Window {
        tenant: tenant.id().to_string(),
        class: class.as_str().to_owned(),
        granted: key.is_granted(),
        origin: shared.node.to_string(),
        target: brokers.name(window.target).map(ToString::to_string).unwrap_or_default(),
        edge: table.routes().hop(window.target).map(|hop| hop.edge.name().to_string()),
        in_flight_bytes: window.in_flight_bytes,
        window_bytes: window.window_bytes,
        unacknowledged: window.unacknowledged,
        unacknowledged_bytes: window.unacknowledged_bytes,
        oldest_ms: window.oldest_micros / 1000,
    };
    let mut reports = Vec::new();
    for key in tenant.key().both() {
        for (class, window) in shared.reliable.windows(key, context.clock.now()) {
            reports.push(report(key, class, window));
        }
    }
    reports
}
