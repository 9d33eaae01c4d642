//! Builds the dashboard's map of brokers and its table of *edges*, the links between them, with the load of this
//! broker's own edges.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use glocal_core::keys::TenantKey;
use glocal_core::mesh::edge::TenantSet;
use glocal_core::name::Label;
use glocal_core::tenant::Tenants;
use glocal_protocol::problems::Level;
use glocal_protocol::routes::KnownEdge;
use serde_json::{Value, json};

use super::highlight;
use super::table::{self, Cell, Column, Query};
use super::tenants::{Rate, name};
use crate::context::Context;
use crate::context::edges::status::{ConnectionState, Transport};
use crate::ops::problems::facts::Mesh;
use crate::ops::problems::look::Inspection;
use crate::ops::reports::planned_tenants;

/// Number of tenants that a row names.
const NAMED_TENANTS_MAX: usize = 4;

/// Edges of this broker, by name.
pub(super) type OwnEdges = BTreeMap<String, OwnEdge>;

/// Edge of this broker at the last sample.
#[derive(Clone, Debug)]
pub(super) struct OwnEdge {
    name: Label,
    pub(super) state: ConnectionState,
    pub(super) sent: Rate,
    received: Rate,
    queued_bytes: usize,
    is_full: bool,
    tenants: Arc<TenantSet>,
}

struct Row<'s> {
    edge: &'s KnownEdge,
    own: Option<&'s OwnEdge>,
    state: &'static str,
    tenant_count: Option<u64>,
    carries: String,
}

/// Samples this broker's edges. `seconds` is the time since the sample `before`.
pub(super) fn sample(context: &Context, before: &OwnEdges, mesh: &Mesh, seconds: f64) -> OwnEdges {
    let full: BTreeSet<_> =
        mesh.own_edges.iter().filter(|edge| edge.filled_by.is_some()).map(|edge| &*edge.name).collect();
    let mut edges = OwnEdges::new();
    for status in context.edges.list() {
        let edge = status.edge();
        let last = before.get(edge.name().as_str());
        let link = context.shared.link(edge.key());
        let mut own = OwnEdge {
            name: edge.name().clone(),
            state: status.state(),
            sent: last.map(|last| last.sent).unwrap_or_default(),
            received: last.map(|last| last.received).unwrap_or_default(),
            queued_bytes: link.map_or(0, |link| link.inbox().with(|lanes| lanes.sched().backlog_bytes())),
            is_full: full.contains(edge.name().as_str()),
            tenants: edge.effective(),
        };
        own.sent.update(status.sent_bytes.value(), seconds);
        own.received.update(status.received_bytes.value(), seconds);
        edges.insert(edge.name().to_string(), own);
    }
    edges
}

/// Returns the brokers and edges for the map.
pub(super) fn map(
    context: &Context,
    inspection: &Inspection,
    own: &OwnEdges,
    reached: &BTreeSet<&str>,
    query: &Query,
) -> Value {
    let node = context.shared.node.to_string();
    let mut critical = BTreeSet::new();
    for problem in inspection.findings.problems.iter().filter(|problem| problem.level == Level::Critical) {
        if problem.brokers.is_empty() {
            // A problem that names no broker concerns this one.
            critical.insert(&node);
        } else {
            critical.extend(problem.brokers.iter());
        }
    }
    let broker = |name: String| {
        json!({
            "reachable": reached.contains(name.as_str()),
            "is_away": inspection.facts.grace.covers(&name),
            "is_critical": critical.contains(&name),
            "name": name,
        })
    };
    let trust = context.trust();
    let brokers: Vec<_> = trust.bundle().head().nodes.iter().map(|entry| broker(entry.node.to_string())).collect();
    let edge = |edge: &KnownEdge| {
        let own = own.get(&edge.name);
        let bytes_per_s = own.map(|own| own.sent.per_s + own.received.per_s);
        json!({ "name": edge.name, "ends": edge.ends, "state": state(edge, own, reached), "bytes_per_s": bytes_per_s })
    };
    json!({
        "brokers": brokers,
        "edges": inspection.edges.iter().map(edge).collect::<Vec<_>>(),
        "tenants": highlight::choices(context, query),
        "highlight": highlight::of_tenant(context, &query.tenant),
    })
}

/// Returns the table of all edges. Only this broker's own edges have traffic figures.
pub(super) fn table(
    context: &Context,
    edges: &[KnownEdge],
    own: &OwnEdges,
    reached: &BTreeSet<&str>,
    query: &Query,
) -> Result<Value, String> {
    let columns: &[Column<Row<'_>>] = &[
        ("edge", |row| Cell::text(&row.edge.name)),
        ("urgency", |row| Cell::count(urgency(row))),
        ("ends", |row| Cell::text(row.edge.ends.join(" – "))),
        ("state", |row| Cell::text(row.state)),
        ("transport", |row| Cell::text(row.own.and_then(|own| own.state.transport).map_or("", Transport::code))),
        ("rtt", |row| Cell::count_if_known(row.own.filter(|own| own.state.up).map(|own| own.state.rtt_micros))),
        ("loss", |row| row.edge.cost_parts.map_or(Cell::Unknown, |parts| Cell::count(parts.loss_permille.into()))),
        ("cost", |row| Cell::count_if_known(row.edge.cost.map(u64::from))),
        ("parts", |row| Cell::text(row.edge.cost_parts.map(|parts| parts.to_string()).unwrap_or_default())),
        ("sent", |row| row.own.map_or(Cell::Unknown, |own| Cell::Number(own.sent.per_s))),
        ("received", |row| row.own.map_or(Cell::Unknown, |own| Cell::Number(own.received.per_s))),
        ("queued", |row| Cell::count_if_known(row.own.map(|own| own.queued_bytes as u64))),
        ("tenants", |row| Cell::count_if_known(row.tenant_count)),
        ("carries", |row| Cell::text(&row.carries)),
    ];
    let tenants = context.shared.tenants();
    let wanted = tenants.by_id(&query.find).map(|tenant| tenant.key());
    let rows = edges.iter().map(|edge| {
        let own = own.get(&edge.name);
        let set = own.map(|own| tenants_of(context, &tenants, own));
        Row {
            edge,
            own,
            state: state(edge, own, reached),
            tenant_count: set.as_ref().map(|set| set.len() as u64),
            carries: set.map(|set| tenant_names(&tenants, &set, wanted)).unwrap_or_default(),
        }
    });
    table::select(rows, columns, query, 0)
}

/// Returns the sort key of an edge. Edges with a problem rank highest. Among equals, this broker's own edges come
/// first.
fn urgency(row: &Row<'_>) -> u64 {
    let has_problem = !matches!(row.state, "up" | "unknown");
    match (has_problem, row.own.is_some()) {
        (true, true) => 3,
        (true, false) => 2,
        (false, true) => 1,
        (false, false) => 0,
    }
}

/// Returns the state of an edge. It is unknown if both of the edge's brokers are unreachable.
fn state(edge: &KnownEdge, own: Option<&OwnEdge>, reached: &BTreeSet<&str>) -> &'static str {
    match own {
        Some(own) if own.state.up && own.is_full => "full",
        Some(own) => own.state.code(),
        None if !edge.ends.iter().any(|end| reached.contains(end.as_str())) => "unknown",
        None if edge.cost.is_some() => "up",
        None => "down",
    }
}

/// Returns the tenants that an edge carries. If the edge is down, returns the tenants that it should carry.
fn tenants_of(context: &Context, tenants: &Tenants, own: &OwnEdge) -> Arc<TenantSet> {
    if own.state.up {
        return Arc::clone(&own.tenants);
    }
    let should_carry = planned_tenants(context, &own.name);
    Arc::new(tenants.iter().filter(|tenant| should_carry(tenant)).map(|tenant| tenant.key()).collect())
}

/// Names some tenants of an edge. A tenant that the operator searches for is the first, so that the search finds its
/// edges.
fn tenant_names(tenants: &Tenants, set: &TenantSet, wanted: Option<TenantKey>) -> String {
    let first = wanted.filter(|wanted| set.contains(*wanted));
    let keys = first.into_iter().chain(set.iter().filter(|key| Some(*key) != first));
    let names: Vec<_> = keys.take(NAMED_TENANTS_MAX).map(|key| name(tenants, key)).collect();
    names.join(", ") + if set.len() > NAMED_TENANTS_MAX { ", …" } else { "" }
}
