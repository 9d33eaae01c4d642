//! Builds the report for `glocal status`: the state of the whole broker.

use std::sync::Arc;

use glocal_core::access::bundle::{Bundle, Revocation};
use glocal_core::count::Drop as DropReason;
use glocal_core::deny::{Access, Deny};
use glocal_core::name::{Class, SiteName, TenantId};
use glocal_core::policy::{Administer, Permit};
use glocal_core::tenant::Tenant;
use glocal_core::text::hex;
use glocal_protocol::edges::Bridge;
use glocal_protocol::health::Reason;
use glocal_protocol::remote::Uncollected;
use glocal_protocol::status::{
    BundleStatus, ClassCounts, EdgeSummary, Revoked, Scope, Status, TenantStatus, WaitingCopy,
};
use glocal_stream::keeper::{CopyReport, CopyState, Receiver};

use super::{bridge_report, permitted_tenants, planned_tenants, tenant_ids};
use crate::context::Context;
use crate::ops::problems::facts::{Store, TenantStore};
use crate::ops::problems::look::{Inspection, StoreWait, look};

/// Maximum number of problems in a broker's status. The rest are only counted.
const STATUS_PROBLEMS_MAX: usize = 1_000;

/// Returns the report, or `None` while the broker is stopping.
pub(in crate::ops) async fn status(context: &Context, permit: &Permit<Administer<'_>>) -> Option<Status> {
    let one = permit.tenant();
    let inspection = context.control.inspect().await;
    let Inspection { facts, mut findings, .. } = look(context, one.cloned(), StoreWait::Short).await?;
    let trust = context.trust();
    let tenants = permitted_tenants(context, permit);
    let memory = context.shared.tenants().memory().clone();
    let count = |counts: &[(String, usize)], id: &str| {
        counts.iter().find(|(tenant, _)| tenant == id).map_or(0, |(_, count)| *count)
    };
    let reports = tenants.iter().filter_map(|tenant| {
        let id = tenant.id().as_str();
        tenant_status(tenant, count(&inspection.remote_filters, id), count(&inspection.present, id))
    });
    let revocations = revocations(trust.bundle(), |tenant| one.is_none_or(|one| one.id() == tenant));
    // Commands act on these figures, so a stale survey of the store must not be used.
    let fresh = if facts.store.silent_ms.is_none() { Some(&facts.store) } else { None };
    let problems_omitted = findings.problems.len().saturating_sub(STATUS_PROBLEMS_MAX);
    findings.problems.truncate(STATUS_PROBLEMS_MAX);
    Some(Status {
        node: context.shared.node.to_string(),
        role: context.config().role.as_str().to_owned(),
        fabric: trust.bundle().head().fabric.to_string(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        incarnation: context.shared.incarnation(),
        uptime_s: facts.uptime_ms / 1000,
        lame_duck: context.lame_duck.is_cancelled(),
        problems: findings.problems,
        problems_omitted,
        summary: findings.summary,
        pending: facts.texts(&[Reason::FileRefused]),
        enrolment: facts.texts(&[Reason::Enrolment, Reason::Rekey, Reason::RootKey, Reason::PortClosed]),
        duplicates: facts.texts(&[Reason::Duplicate]),
        refused_streams: facts.texts(&[Reason::StreamsRefused]),
        stream_warnings: facts.texts(&[Reason::StreamsMissing]),
        left_streams: facts.texts(&[Reason::StreamsLeft]),
        dropping_queues: facts.texts(&[Reason::QueueDrops]),
        session_shortages: facts.texts(&[Reason::SessionCapacity]),
        expected_streams: facts.texts(&[Reason::StreamExpected]),
        system_advice: facts.texts(&[Reason::System]),
        device_advice: facts.texts(&[Reason::FarTopics]),
        drained_sites: fresh.map(drained_sites).unwrap_or_default(),
        drain: facts.mesh.routing.drain.clone(),
        waiting_copies: fresh.map(waiting_copies),
        bundle: BundleStatus { revocations, ..facts.bundle? },
        certificate: facts.certificate.map(|certificate| certificate.remark),
        settling: context.controller.enrolment.is_settling(),
        store_failed: facts.store.has_failed,
        disk_full: facts.store.is_disk_full,
        cell: facts.store.cell,
        damaged_rows: facts.store.damaged_rows,
        outlook: facts.store.outlook,
        backup: facts.backup,
        // The brokers' states cover all tenants, so a report for one tenant omits them.
        brokers: if one.is_none() { facts.brokers } else { Vec::new() },
        ending_certificates: facts.clients.expiring,
        sessions: context.counters.sessions.value(),
        sessions_parked: Some(context.clients.parking.count(one.map(|tenant| tenant.key()))).filter(|count| *count > 0),
        memory_used_bytes: one.map_or_else(|| memory.used(), |tenant| tenant.memory().used()),
        memory_bytes_max: memory.limits().node_bytes,
        tenant_memory_bytes_max: memory.limits().tenant_bytes,
        subscriptions: inspection.subscriptions,
        edges: edge_summaries(context, &tenants),
        tenants: reports.collect(),
    })
}

/// Returns the messages that the removal of a tenant's site would abandon. The error is a text for the operator.
pub(in crate::ops) async fn uncollected(
    context: &Context,
    permit: &Permit<Administer<'_>>,
) -> Result<Uncollected, String> {
    let inspection = look(context, permit.tenant().cloned(), StoreWait::Long).await;
    let Inspection { facts, .. } = inspection.ok_or("the broker stops")?;
    let store = &facts.store;
    if store.silent_ms.is_some() || store.has_failed || !facts.texts(&[Reason::StreamsRefused]).is_empty() {
        return Err("its store is not available".to_owned());
    }
    let streams = store.owned(&store.survey.streams).filter(|(_, stream)| stream.uncollected > 0);
    let sessions = store.owned(&store.survey.mqtt).flat_map(|(_, report)| &report.clients);
    let peers = store.owned(&store.survey.mqtt).flat_map(|(_, report)| &report.peers);
    Ok(Uncollected {
        for_home: peers.map(|peer| peer.backlog).max(),
        node: context.shared.node.to_string(),
        in_streams: store.owned(&store.survey.tenants).map(|(_, storage)| storage.uncollected).sum(),
        streams: streams.map(|(_, stream)| stream.name.clone()).collect(),
        in_sessions: sessions.filter(|session| !session.is_connected).map(|session| session.backlog).sum(),
    })
}

/// Returns `<tenant>/<site>` for each site whose peer session is drained.
fn drained_sites(store: &Store) -> Vec<String> {
    let peers =
        store.owned(&store.survey.mqtt).flat_map(|(owner, report)| report.peers.iter().map(move |peer| (owner, peer)));
    let drained = peers.filter(|(_, peer)| peer.is_drained).filter_map(|(owner, peer)| match &peer.receiver {
        Receiver::Store(Some(site)) => Some(format!("{}/{site}", owner.tenant)),
        Receiver::Store(None) | Receiver::Client(_) => None,
    });
    drained.collect()
}

/// Returns the sources and mirrors that are neither current nor quiet.
fn waiting_copies(store: &Store) -> Vec<WaitingCopy> {
    let describe = |(owner, copy): (&TenantStore, &CopyReport)| WaitingCopy {
        tenant: owner.tenant.clone(),
        stream: copy.stream.clone(),
        origin: copy.origin.clone(),
        site: SiteName::store_name(copy.site.as_ref()).to_owned(),
        state: copy.state.code().to_owned(),
        cause: copy.error.clone(),
        lag: copy.lag,
    };
    let copies = store.owned(&store.survey.copies);
    copies.filter(|(_, copy)| !matches!(copy.state, CopyState::Current | CopyState::Quiet)).map(describe).collect()
}

fn revocations(bundle: &Bundle, is_shown: impl Fn(&TenantId) -> bool) -> Vec<Revoked> {
    let mut found: Vec<_> = bundle.head().revocations.iter().map(|revocation| revoked(None, revocation)).collect();
    for section in bundle.sections().filter(|section| is_shown(&section.tenant)) {
        found.extend(section.revocations.iter().map(|revocation| revoked(Some(&section.tenant), revocation)));
    }
    found
}

fn revoked(tenant: Option<&TenantId>, revocation: &Revocation) -> Revoked {
    let scope = match revocation {
        Revocation::Serial { issuer, serial } => {
            let serial = hex(serial);
            Scope::Serial { issuer: issuer.to_string(), serial }
        }
        Revocation::IssuedBefore { region, agent, before } => {
            let agent = agent.as_ref().map(ToString::to_string);
            Scope::IssuedBefore { region: region.to_string(), agent, before: before.0 }
        }
    };
    Revoked { tenant: tenant.map(ToString::to_string), scope }
}

fn edge_summaries(context: &Context, tenants: &[Arc<Tenant>]) -> Vec<EdgeSummary> {
    let known = context.edges.list();
    let known = known.iter().map(|status| {
        let edge = status.edge();
        let effective = edge.effective();
        let link = context.shared.link(edge.key());
        let should_carry = planned_tenants(context, edge.name());
        EdgeSummary {
            up: edge.is_up(),
            tenants: tenant_ids(tenants, |tenant| effective.contains(tenant.key())),
            cut_off: tenant_ids(tenants, |tenant| !edge.is_up() && should_carry(tenant)),
            queued_bytes: link.map_or(0, |link| link.inbox().with(|lanes| lanes.sched().backlog_bytes())),
            bridge: bridge_report(context, status),
        }
    });
    let config = context.config();
    let unknown = config.unknown_edges.iter().map(|edge| {
        let bridge = Bridge {
            name: edge.name.to_string(),
            peer: edge.peer.to_string(),
            state: "not-in-bundle".to_owned(),
            detail: "ignored until the bundle contains this edge".to_owned(),
            ..Bridge::default()
        };
        EdgeSummary { bridge, ..EdgeSummary::default() }
    });
    known.chain(unknown).collect()
}

/// Returns the state of a tenant, unless the tenant was never active here.
fn tenant_status(tenant: &Tenant, remote_filters: usize, present: usize) -> Option<TenantStatus> {
    let counters = tenant.counters();
    let denials = |access| Deny::ALL.iter().map(move |reason| counters.denials(access, *reason));
    let denied: u64 = [Access::Read, Access::Write].into_iter().flat_map(denials).sum();
    let classes: Vec<_> = Class::ALL.into_iter().filter_map(|class| class_counts(tenant, class)).collect();
    let filters = tenant.table().filters();
    if filters == 0 && denied == 0 && classes.is_empty() {
        return None;
    }
    let sealed = if tenant.seal().is_on() {
        match tenant.seal().check_write() {
            Ok(()) => Some("member"),
            Err(Deny::NoKey) => Some("no-key"),
            Err(_) => Some("relay"),
        }
    } else {
        None
    };
    Some(TenantStatus {
        tenant: tenant.id().to_string(),
        filters,
        remote_filters,
        present,
        denied,
        sealed: sealed.map(str::to_owned),
        limits: tenant.ingress().limits().to_string(),
        weight: tenant.section().weight,
        edge_terms: tenant.section().terms.to_string(),
        memory_used_bytes: tenant.memory().used(),
        memory_bytes_max: tenant.memory().max(),
        classes,
    })
}

/// Returns the counters of one class of a tenant, unless all are zero.
fn class_counts(tenant: &Tenant, class: Class) -> Option<ClassCounts> {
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
    let drops = drops.map(|(reason, n)| (reason.code().to_owned(), n)).collect();
    Some(ClassCounts {
        class: class.as_str().to_owned(),
        published,
        delivered,
        relayed_out,
        relayed_in,
        dropped,
        drops,
    })
}
