//! Reports about a node as JSON, for `glocal status`, `glocal edges` and `glocal routes`. A report for one tenant contains no
//! other tenants.

use std::sync::Arc;
use std::time::Duration;

use glocal_core::access::bundle::{Bundle, Revocation};
use glocal_core::count::Drop as DropReason;
use glocal_core::delivery::reliable::outgoing::Snapshot;
use glocal_core::deny::{Access, Deny};
use glocal_core::keys::TenantKey;
use glocal_core::name::{Class, Label, NodeId, TenantId};
use glocal_core::policy::{Administer, Permit};
use glocal_core::tenant::Tenant;
use glocal_engine::bridge::handshake::mode;
use glocal_engine::shared::link::Link;
use glocal_store::{CellStatus, Role};
use serde::Serialize;
use serde_json::{Value, json};

use crate::context::Context;
use crate::context::control_queue::KnownEdge;
use crate::context::edge_status::{EdgeStatus, State};
use crate::context::reloader::RefusedBundle;
use crate::reload::awaited;
use crate::trust::unix_now;

/// Time for which a report waits for the task of the home. It is well below the deadline of the request.
const HOME_TIMEOUT: Duration = Duration::from_secs(1);

/// Returns the tenants that a report may contain.
fn permitted(context: &Context, permit: &Permit<Administer<'_>>) -> Vec<Arc<Tenant>> {
    let one = permit.tenant().map(|tenant| tenant.key());
    context.shared.tenants().iter().filter(|tenant| one.is_none_or(|one| one == tenant.key())).cloned().collect()
}

/// Returns the report about the whole node.
pub(crate) async fn status(context: &Context, permit: &Permit<Administer<'_>>) -> Value {
    let inspection = context.control.inspect().await;
    let refused_streams = refused_streams(context, permit).await;
    let trust = context.trust();
    let tenants = permitted(context, permit);
    let head = trust.bundle().head();
    let one = permit.tenant();
    let memory = context.shared.tenants().memory().clone();
    let awaited = awaited(context).into_iter().filter(|of| one.is_none_or(|one| one.id().as_str() == of.tenant));
    let is_shown = |tenant: &TenantId| one.is_none_or(|one| one.id() == tenant);
    let undone = context.reloader.undone_tenants().into_iter().filter(is_shown).map(|tenant| tenant.to_string());
    let count = |counts: &[(String, usize)], id: &str| counts.iter().find(|(t, _)| t == id).map_or(0, |(_, n)| *n);
    let reports = tenants.iter().filter_map(|tenant| {
        let id = tenant.id().as_str();
        tenant_report(tenant, count(&inspection.remote_filters, id), count(&inspection.present, id))
    });
    json!({
        "node": context.shared.node.to_string(),
        "role": context.config().role.as_str(),
        "fabric": head.fabric.to_string(),
        "version": env!("CARGO_PKG_VERSION"),
        "incarnation": context.shared.incarnation(),
        "uptime_s": context.clock.now().as_millis() / 1000,
        "lame_duck": context.lame_duck.is_cancelled(),
        "bundle": {
            "epoch": head.epoch,
            "version": head.version,
            // Seconds since 1970.
            "expires": head.expires.0,
            // `fresh`, `ageing`, `grace` or `dead`.
            "state": format!("{:?}", trust.bundle().state(unix_now())).to_lowercase(),
            "awaited": awaited.collect::<Vec<_>>(),
            // Bundles from the file or from neighbours that are not in force.
            "refused": refused_bundles(context, one.is_some()),
            // Tenants with changes by their administrators that this bundle lacks.
            "undone": undone.collect::<Vec<_>>(),
            "revocations": revocations(trust.bundle(), is_shown),
        },
        // Refused files, and a bundle that cannot be stored. The node tries them again. Empty in a report for one tenant.
        "pending": if one.is_none() { context.reloader.pending.texts() } else { Vec::new() },
        // Advice in the last third of the validity of the node's certificate, and after it. Null before.
        "certificate": trust.identity_remark(unix_now()),
        // Problems of the controller, or of the contact to it. Empty in a report for one tenant.
        "enrolment": if one.is_none() { context.enrolment.warnings() } else { Vec::new() },
        // Names that two running brokers use. Empty in a report for one tenant.
        "duplicates": if one.is_none() { context.duplicates.texts(context.clock.now()) } else { Vec::new() },
        // True while a controller waits for a neighbour's bundle after its start.
        "settling": context.enrolment.is_settling(),
        // A line for each tenant whose streams this home cannot serve, as in `/readyz`.
        "refused_streams": refused_streams,
        // A line for each sign that stored messages are missing, while the home serves the others.
        "stream_warnings": context.streams.warnings(&trust, one.map(|one| one.id())),
        // True while the store refuses messages because its disk is full.
        "disk_full": context.streams.store().is_full(),
        // Null unless the broker has `stream_store`.
        "cell": context.streams.store().cell_status().as_ref().map(cell),
        "sessions": context.counters.sessions.value(),
        // Queued bytes that are charged. A report for one tenant contains only its own.
        "memory_used_bytes": one.map_or_else(|| memory.used(), |tenant| tenant.memory().used()),
        "memory_bytes_max": memory.bounds().node_bytes,
        "tenant_memory_bytes_max": memory.bounds().tenant_bytes,
        // Subscriptions of local sessions.
        "subscriptions": inspection.subscriptions,
        "edges": status_of_edges(context, &tenants),
        // Tenants that have been active on this node.
        "tenants": reports.collect::<Vec<_>>(),
    })
}

pub(super) fn cell(status: &CellStatus) -> Value {
    let term = if let Role::Active { term } = status.role { Some(term) } else { None };
    json!({
        "role": if term.is_some() { "active" } else { "standby" },
        "term": term,
        "active": status.active,
        "answers": status.may_answer,
        "spare": status.is_spare,
        "takeovers": status.takeovers,
        "summary": status.to_string(),
        "problem": status.problem,
    })
}

async fn refused_streams(context: &Context, permit: &Permit<Administer<'_>>) -> Vec<String> {
    let mut lines = tokio::time::timeout(HOME_TIMEOUT, context.streams.refusals()).await.unwrap_or_default();
    if let Some(tenant) = permit.tenant() {
        let start = format!("streams of '{}':", tenant.id());
        lines.retain(|line| line.starts_with(&start));
    }
    lines
}

/// Returns the refused bundles. A report for one tenant has no details, because they can name other tenants.
fn refused_bundles(context: &Context, is_for_one: bool) -> Vec<RefusedBundle> {
    let mut refused = context.reloader.refusals.open();
    if is_for_one {
        for one in &mut refused {
            one.detail.clear();
        }
    }
    refused
}

/// Returns the revocations in force. Those of brokers have no tenant.
fn revocations(bundle: &Bundle, is_shown: impl Fn(&TenantId) -> bool) -> Vec<Value> {
    let report = |tenant: Option<&str>, revocation: &Revocation| match revocation {
        Revocation::Serial { issuer, serial } => {
            let serial: String = serial.iter().map(|byte| format!("{byte:02x}")).collect();
            json!({ "tenant": tenant, "issuer": issuer.to_string(), "serial": serial })
        }
        Revocation::IssuedBefore { region, agent, before } => {
            let agent = agent.as_ref().map(ToString::to_string);
            json!({ "tenant": tenant, "region": region.as_str(), "agent": agent, "before": before.0 })
        }
    };
    let mut found: Vec<_> = bundle.head().revocations.iter().map(|one| report(None, one)).collect();
    for section in bundle.sections().filter(|section| is_shown(&section.tenant)) {
        found.extend(section.revocations.iter().map(|one| report(Some(section.tenant.as_str()), one)));
    }
    found
}

/// Report about one edge: the common state, and fields of one kind of report.
#[derive(Default, Serialize)]
struct EdgeReport {
    name: String,
    peer: String,
    /// `up`, `connecting`, or the code of the failure: `unreachable`, `wrong-ca`, `not-in-bundle`, `wrong-name`, …
    state: &'static str,
    /// Description of the failure.
    detail: String,
    /// Seconds in this state.
    since_s: u64,
    /// Address of the peer.
    remote: String,
    /// True if this side dialled.
    dialled: bool,
    /// `shared` or `dedicated`.
    mode: &'static str,
    /// Smoothed round-trip time in microseconds.
    rtt_us: u64,
    /// Frames from the peer that the edge does not allow.
    refused: u64,
    /// Attempts to dial.
    dials: u64,
    #[serde(flatten)]
    more: Value,
}

impl EdgeReport {
    fn new(context: &Context, status: &EdgeStatus, more: Value) -> Self {
        let edge = status.edge();
        let state = status.state();
        Self {
            name: edge.name().to_string(),
            peer: edge.peer().to_string(),
            state: state.code(),
            detail: state.detail,
            since_s: context.clock.now().micros_since(state.since) / 1_000_000,
            remote: state.remote,
            dialled: state.dialled,
            mode: mode(edge.is_dedicated()),
            rtt_us: state.rtt_micros,
            refused: edge.refused.value(),
            dials: status.dials.value(),
            more,
        }
    }
}

/// Returns the edges of this node, followed by configured edges that the bundle does not contain.
fn status_of_edges(context: &Context, tenants: &[Arc<Tenant>]) -> Vec<EdgeReport> {
    let known = context.edges.list();
    let known = known.iter().map(|status| {
        let edge = status.edge();
        let effective = status.edge().effective();
        let link = context.shared.link(edge.key());
        let should_carry = planned(context, edge.name());
        let more = json!({
            "up": edge.is_up(),
            // Tenants that the edge carries now.
            "tenants": names(tenants, |tenant| effective.contains(tenant.key())),
            // Tenants that the edge should carry; empty while it is up.
            "cut_off": names(tenants, |tenant| !edge.is_up() && should_carry(tenant)),
            "queued_bytes": link.map_or(0, |link| link.inbox().with(|lanes| lanes.sched().backlog_bytes())),
        });
        EdgeReport::new(context, status, more)
    });
    let config = context.config();
    let unknown = config.unknown_edges.iter().map(|edge| EdgeReport {
        name: edge.name.to_string(),
        peer: edge.peer.to_string(),
        state: "not-in-bundle",
        detail: "ignored until the bundle contains this edge".to_owned(),
        more: json!({ "up": false, "tenants": [], "cut_off": [], "queued_bytes": 0 }),
        ..EdgeReport::default()
    });
    known.chain(unknown).collect()
}

/// Returns a test for the tenants that an edge should carry: those that the bundle and this broker's configuration allow.
pub(super) fn planned(context: &Context, edge: &Label) -> impl Fn(&Tenant) -> bool + use<> {
    let trust = context.trust();
    let configured = context.config().edges.iter().find(|one| one.name == *edge).map(|one| one.tenants.clone());
    let edge = edge.clone();
    move |tenant: &Tenant| {
        trust.bundle().edge_allows(&edge, tenant.id().as_str())
            && configured.as_ref().is_none_or(|globs| globs.matches(tenant.id()))
    }
}

/// Returns the ids of the tenants for which `of` returns true.
fn names(tenants: &[Arc<Tenant>], of: impl Fn(&Tenant) -> bool) -> Vec<String> {
    tenants.iter().filter(|tenant| of(tenant)).map(|tenant| tenant.id().to_string()).collect()
}

/// Returns the report about a tenant, unless the tenant was never active here.
fn tenant_report(tenant: &Tenant, remote_filters: usize, present: usize) -> Option<Value> {
    let counters = tenant.counters();
    let denials = |access| Deny::ALL.iter().map(move |reason| counters.denials(access, *reason));
    let denied: u64 = [Access::Read, Access::Write].into_iter().flat_map(denials).sum();
    let classes: Vec<_> = Class::ALL.into_iter().filter_map(|class| class_report(tenant, class)).collect();
    let filters = tenant.table().filters();
    if filters == 0 && denied == 0 && classes.is_empty() {
        return None;
    }
    Some(json!({
        "tenant": tenant.id().to_string(),
        // Filters in the tenant's table, local and remote.
        "filters": filters,
        // Filters from other brokers. They are known while a local session publishes.
        "remote_filters": remote_filters,
        // Other brokers with subscribers.
        "present": present,
        "denied": denied,
        // `member`, `relay` or `no-key`. Null if the tenant is not sealed.
        "sealed": tenant.seal().is_on().then(|| match tenant.seal().check_write() {
            Ok(()) => "member",
            Err(Deny::NoKey) => "no-key",
            Err(_) => "relay",
        }),
        // Rate limits for the tenant and its sessions, from bundle and configuration.
        "limits": tenant.ingress().limits().to_string(),
        // Weight of the tenant on every edge, then the weights of its classes, and its caps.
        "weight": tenant.section().weight,
        "edge_terms": tenant.section().terms.to_string(),
        // Queued bytes that are charged to the tenant, and their limit: the lower one of bundle and configuration.
        "memory_used_bytes": tenant.memory().used(),
        "memory_bytes_max": tenant.memory().max(),
        "classes": classes,
    }))
}

/// Returns the counters of one class of a tenant, unless all are zero.
fn class_report(tenant: &Tenant, class: Class) -> Option<Value> {
    let counters = tenant.counters().class(class);
    let drops = DropReason::ALL.iter().map(|reason| (reason, counters.drops(*reason))).filter(|(_, n)| *n > 0);
    let dropped: u64 = drops.clone().filter(|(reason, _)| !reason.is_harmless()).map(|(_, n)| n).sum();
    let published = counters.published.value();
    let delivered = counters.written.value();
    let relayed_out = counters.relayed_out.value();
    let relayed_in = counters.relayed_in.value();
    if published + delivered + relayed_out + relayed_in + dropped == 0 {
        return None;
    }
    Some(json!({
        "class": class.as_str(),
        // Messages accepted from local clients, and copies written to local sessions.
        "published": published,
        "delivered": delivered,
        // Copies made for other brokers, also if a lane has lost them, and copies received from other brokers.
        "relayed_out": relayed_out,
        "relayed_in": relayed_in,
        // Copies lost here: the drops, except copies that are sent again.
        "dropped": dropped,
        "drops": drops.map(|(reason, n)| (reason.code(), n)).collect::<Vec<_>>(),
    }))
}

/// Returns the report about edges and unacknowledged messages.
pub(crate) async fn edges(context: &Context, permit: &Permit<Administer<'_>>) -> Value {
    let known = context.control.inspect().await.edges;
    let tenants = permitted(context, permit);
    let one = permit.tenant().and(tenants.first());
    let mut edges: Vec<_> =
        context.edges.list().iter().map(|status| edge(context, status, &tenants, one, &known)).collect();
    edges.sort_by(|a, b| a.name.cmp(&b.name));
    let windows: Vec<_> = tenants.iter().flat_map(|tenant| windows(context, tenant)).collect();
    json!({ "node": context.shared.node.to_string(), "edges": edges, "windows": windows })
}

fn edge(
    context: &Context,
    status: &EdgeStatus,
    tenants: &[Arc<Tenant>],
    one: Option<&Arc<Tenant>>,
    known: &[KnownEdge],
) -> EdgeReport {
    let edge = status.edge();
    let effective = status.edge().effective();
    let config = context.config();
    let trust = context.trust();
    let configured = config.edges.iter().find(|e| e.name == *edge.name());
    let by_configuration = |tenant: &Tenant| configured.is_none_or(|e| e.tenants.matches(tenant.id()));
    let by_bundle = |tenant: &Tenant| trust.bundle().edge_allows(edge.name(), tenant.id().as_str());
    let crosses = |tenant: &Tenant| effective.contains(tenant.key());
    let lacks_peer = |t: &Tenant| edge.is_up() && by_bundle(t) && by_configuration(t) && !crosses(t);
    let globs = configured.into_iter().flat_map(|e| e.tenants.globs());
    let globs = globs.filter(|glob| one.is_none_or(|tenant| glob.matches(tenant.id())));
    let link = context.shared.link(edge.key());
    let (queued_bytes, lanes) = link.as_ref().map_or_else(Default::default, |link| lanes(link, tenants));
    let more = json!({
        // Tenants' connections. Empty unless the bridge of a dedicated edge is up.
        "connections": connections(context, status, tenants),
        // Cost of the edge, as both ends have announced it; `null` if they have not.
        "cost": known.iter().find(|k| k.name == edge.name().as_str()).and_then(|k| k.cost),
        // Value that this side's configuration adds to the cost.
        "metric": edge.metric(),
        "tenants": {
            // Names and prefixes in this side's configuration. For one tenant, those that match it.
            "configured": globs.map(ToString::to_string).collect::<Vec<_>>(),
            "bundle": names(tenants, by_bundle),
            // Tenants that the peer does not allow or has not agreed to yet; empty while the edge is down.
            "not_by_peer": names(tenants, lacks_peer),
            // Tenants that the edge carries now.
            "effective": names(tenants, crosses),
        },
        "queued_bytes": queued_bytes,
        "lanes": lanes,
        "drops": link.map_or_else(Vec::new, |link| drops(&link, tenants)),
        // Bridges that came up.
        "ups": status.ups.value(),
    });
    EdgeReport::new(context, status, more)
}

/// Returns the connections of single tenants, sorted by tenant.
fn connections(context: &Context, status: &EdgeStatus, tenants: &[Arc<Tenant>]) -> Vec<Value> {
    let states = status.tenants();
    let now = context.clock.now();
    let mut found: Vec<_> = tenants.iter().filter_map(|t| Some((t.id(), states.get(&t.key())?))).collect();
    found.sort_by_key(|(tenant, _)| tenant.as_str());
    let report = |(tenant, state): (&TenantId, &State)| {
        json!({
            "tenant": tenant.to_string(),
            "state": state.code(),
            "detail": state.detail,
            "since_s": now.micros_since(state.since) / 1_000_000,
            "remote": state.remote,
            // Certificate of the peer: its own, or one of the tenant; `null` while the connection is down.
            "certificate": state.up.then_some(if state.under_tenant { "tenant" } else { "node" }),
            "rtt_us": state.rtt_micros,
            // Number of times that the connection came up since the bridge is up.
            "ups": state.ups,
        })
    };
    found.into_iter().map(report).collect()
}

/// Returns the queued bytes of an edge, and its lanes with queued frames.
fn lanes(link: &Link, tenants: &[Arc<Tenant>]) -> (usize, Vec<Value>) {
    let mut queued_bytes = 0;
    let mut found = Vec::new();
    link.inbox().with(|lanes| {
        let sched = lanes.sched();
        for tenant in tenants.iter().filter(|tenant| sched.tenant_backlog(tenant.key()) > 0) {
            for (key, class) in tenant.key().lanes() {
                let bytes = sched.lane_backlog(key, class);
                if bytes > 0 {
                    queued_bytes += bytes;
                    found.push(json!({
                        "tenant": tenant.id().to_string(),
                        "class": class.as_str(),
                        "bytes": bytes,
                        // True for messages that agents of other tenants have published under a grant.
                        "granted": key.is_granted(),
                        // True if the frames wait because the class or the tenant is above a cap.
                        "above_cap": sched.rests(key, class),
                    }));
                }
            }
        }
    });
    (queued_bytes, found)
}

/// Returns the frames to the peer that were lost here since the start, by tenant, class and reason.
fn drops(link: &Link, tenants: &[Arc<Tenant>]) -> Vec<Value> {
    let lost: Vec<_> = link.inbox().with(|lanes| lanes.lost().collect());
    let named = |(key, class, reason, frames): (TenantKey, Class, _, u64)| {
        let tenant = tenants.iter().find(|tenant| tenant.key() == key)?;
        Some((tenant.id().as_str(), class.as_str(), reason, frames))
    };
    let mut lost: Vec<_> = lost.into_iter().filter_map(named).collect();
    lost.sort_unstable();
    let report = |(tenant, class, reason, frames)| json!({ "tenant": tenant, "class": class, "reason": reason, "frames": frames });
    lost.into_iter().map(report).collect()
}

/// Returns the messages of `ctrl` and `bulk` from this node that are not acknowledged, by class and target.
fn windows(context: &Context, tenant: &Tenant) -> Vec<Value> {
    let shared = &context.shared;
    let table = tenant.table();
    let brokers = shared.brokers();
    let report = |key: TenantKey, class: Class, window: Snapshot| {
        json!({
            "tenant": tenant.id().to_string(),
            "class": class.as_str(),
            "granted": key.is_granted(),
            "origin": shared.node.to_string(),
            "target": brokers.name(window.target).map(ToString::to_string).unwrap_or_default(),
            // Next edge on the route; `null` if there is no route.
            "edge": table.routes().hop(window.target).map(|hop| hop.edge.name().to_string()),
            // Sent bytes without acknowledgement, and their limit.
            "in_flight_bytes": window.in_flight_bytes,
            "window_bytes": window.window_bytes,
            // Messages without acknowledgement, including unsent ones, with their bytes and the age of the oldest one.
            "unacknowledged": window.unacknowledged,
            "unacknowledged_bytes": window.unacknowledged_bytes,
            "oldest_ms": window.oldest_micros / 1000,
        })
    };
    let mut reports = Vec::new();
    for key in tenant.key().both() {
        for (class, window) in shared.reliable.windows(key, context.clock.now()) {
            reports.push(report(key, class, window));
        }
    }
    reports
}

/// Returns the edges of the fabric and the routes of the tenants, as this node knows them.
pub(crate) async fn routes(context: &Context, permit: &Permit<Administer<'_>>) -> Value {
    let edges = context.control.inspect().await.edges;
    let brokers = context.shared.brokers();
    let of_tenant = |tenant: &Arc<Tenant>| {
        let table = tenant.table();
        let route = |(name, index): (&NodeId, _)| {
            let hop = table.routes().hop(index);
            json!({
                "broker": name.to_string(),
                // Next edge on the route; `null` if there is no route.
                "edge": hop.map(|hop| hop.edge.name().to_string()),
                // Cost of the whole route.
                "cost": hop.map(|hop| hop.cost),
                // Incarnation of the broker; 0 if it is unknown.
                "incarnation": table.routes().incarnation(index),
            })
        };
        let others = brokers.iter().filter(|(_, index)| *index != context.shared.own);
        json!({
            "tenant": tenant.id().to_string(),
            // True if the node knows all subscribers of the tenant, so that "no responders" is certain.
            "in_sync": table.in_sync(),
            "brokers": others.map(route).collect::<Vec<_>>(),
        })
    };
    let tenants: Vec<_> = permitted(context, permit).iter().map(of_tenant).collect();
    json!({ "node": context.shared.node.to_string(), "edges": edges, "tenants": tenants })
}
