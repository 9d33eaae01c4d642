//! Builds the report for `glocal status`: the state of the whole broker.

use std::sync::Arc;
use std::time::Duration;

use glocal_core::access::bundle::{Bundle, BundleState, Revocation};
use glocal_core::count::Drop as DropReason;
use glocal_core::deny::{Access, Deny};
use glocal_core::name::{Class, SiteName, TenantId};
use glocal_core::policy::{Administer, Permit};
use glocal_core::tenant::Tenant;
use glocal_core::text::hex;
use glocal_store::{CellStatus, Role};
use glocal_stream::home::Survey;
use glocal_stream::keeper::CopyState;

use super::sites;
use super::{bridge, names, permitted, planned};
use crate::context::Context;
use crate::net::tunnel::congestion_advice;
use crate::ops::outlook::outlook;
use crate::ops::protocol::edges::Bridge;
use crate::ops::protocol::status::{
    BundleStatus, Cell, ClassCounts, EdgeSummary, RefusedBundle, Revoked, Scope, Status, TenantStatus, WaitingCopy,
};
use crate::os::last_backup::LastBackup;
use crate::reload::awaited;
use crate::streams::shortages::Shortage;
use crate::trust::unix_now;

/// Time for which a report waits for the task of the home. It is well below the deadline of the request.
const HOME_TIMEOUT: Duration = Duration::from_secs(1);

pub(in crate::ops) async fn status(context: &Context, permit: &Permit<Administer<'_>>) -> Status {
    let one = permit.tenant();
    let only = one.map(|tenant| tenant.id());
    let inspection = context.control.inspect().await;
    let survey = async { tokio::time::timeout(HOME_TIMEOUT, context.streams.survey()).await.ok().flatten() };
    let (refused_streams, outlook, survey) =
        tokio::join!(refused_streams(context, only), outlook(context, only), survey);
    let trust = context.trust();
    let tenants = permitted(context, permit);
    let memory = context.shared.tenants().memory().clone();
    let store = context.streams.store();
    let count = |counts: &[(String, usize)], id: &str| counts.iter().find(|(t, _)| t == id).map_or(0, |(_, n)| *n);
    let reports = tenants.iter().filter_map(|tenant| {
        let id = tenant.id().as_str();
        tenant_status(tenant, count(&inspection.remote_filters, id), count(&inspection.present, id))
    });
    Status {
        node: context.shared.node.to_string(),
        role: context.config().role.as_str().to_owned(),
        fabric: trust.bundle().head().fabric.to_string(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        incarnation: context.shared.incarnation(),
        uptime_s: context.clock.now().as_millis() / 1000,
        lame_duck: context.lame_duck.is_cancelled(),
        bundle: bundle_status(context, trust.bundle(), only),
        pending: if one.is_none() { context.reloader.pending.texts() } else { Vec::new() },
        certificate: trust.identity_remark(unix_now()),
        enrolment: if one.is_none() { context.controller.enrolment.warnings() } else { Vec::new() },
        duplicates: if one.is_none() { context.bridges.duplicates.texts(context.clock.now()) } else { Vec::new() },
        settling: context.controller.enrolment.is_settling(),
        refused_streams,
        stream_warnings: context.streams.warnings(&trust, only),
        store_failed: store.has_failed(),
        disk_full: store.is_full(),
        cell: store.cell_status().as_ref().map(cell),
        left_streams: context.streams.left.warnings(&trust, only),
        damaged_rows: survey.as_ref().map(|survey| survey.damaged).filter(|rows| *rows > 0 && one.is_none()),
        dropping_queues: survey.as_ref().map(|survey| dropping_queues(context, survey, only)).unwrap_or_default(),
        session_shortages: survey.as_ref().map(|survey| session_shortages(context, survey, only)).unwrap_or_default(),
        site_gaps: survey.as_ref().map(|survey| sites::gaps(context, survey, only)).unwrap_or_default(),
        expected_streams: survey.as_ref().map(|survey| sites::expected(context, survey, only)).unwrap_or_default(),
        drained_sites: survey.as_ref().map(|survey| sites::drained(context, survey, only)).unwrap_or_default(),
        awaits_restart: awaits_restart(context, trust.bundle()).into_iter().collect(),
        waiting_copies: survey.map(|survey| waiting_copies(context, survey, only)),
        backup: one.is_none().then(|| LastBackup::read(&context.config().state_dir, unix_now())),
        brokers: if one.is_none() { context.controller.brokers.list(context.clock.now()) } else { Vec::new() },
        outlook,
        system_advice: system_advice(context),
        device_advice: tenants.iter().filter_map(|tenant| device_advice(context, tenant)).collect(),
        failing_devices: context.clients.relapses.lines(only, context.clock.now()),
        ending_certificates: context.ending_certificates(one.map(|tenant| tenant.key())),
        sessions: context.counters.sessions.value(),
        sessions_parked: Some(context.clients.parking.count(one.map(|tenant| tenant.key()))).filter(|count| *count > 0),
        memory_used_bytes: one.map_or_else(|| memory.used(), |tenant| tenant.memory().used()),
        memory_bytes_max: memory.bounds().node_bytes,
        tenant_memory_bytes_max: memory.bounds().tenant_bytes,
        subscriptions: inspection.subscriptions,
        edges: edge_summaries(context, &tenants),
        tenants: reports.collect(),
    }
}

pub(in crate::ops) fn cell(status: &CellStatus) -> Cell {
    let term = if let Role::Active { term } = status.role { Some(term) } else { None };
    Cell {
        role: if term.is_some() { "active" } else { "standby" }.to_owned(),
        term,
        active: status.active.clone(),
        answers: status.may_answer,
        spare: status.is_spare,
        takeovers: status.takeovers,
        summary: status.to_string(),
        problem: status.problem.clone(),
    }
}

/// Returns a line if the bundle has a setting that the broker has read only at its start.
pub(in crate::ops) fn awaits_restart(context: &Context, bundle: &Bundle) -> Option<String> {
    let (planned, used) = (bundle.head().max_payload_bytes, context.shared.max_payload_bytes);
    (planned != used)
        .then(|| format!("max_payload is {planned} in the plan, and {used} here until this broker restarts"))
}

fn system_advice(context: &Context) -> Vec<String> {
    let mut lines = if context.bridges.tunnels.open() > 0 { congestion_advice() } else { Vec::new() };
    lines.extend(context.streams.store().priority_error().map(|error| {
        format!(
            "checkpoints delay commits, because their thread cannot lower its priority: {error}; allow the system call \
             setpriority, in a unit of systemd with SystemCallFilter=setpriority, and restart the broker"
        )
    }));
    lines
}

fn device_advice(context: &Context, tenant: &Tenant) -> Option<String> {
    let site = tenant.section().store_at(&context.shared.node)?.site?.clone();
    let subjects = Vec::from_iter(context.shared.far_topics.subjects(tenant)).join(", ");
    (!subjects.is_empty()).then(|| {
        format!(
            "devices of {} publish to {subjects}, which only the home stores: a cut refuses these messages, and in MQTT 3.1.1 all \
             later ones wait; 'glocal stream create NAME --at-sites --update' stores them at the site {site}, too",
            tenant.id()
        )
    })
}

fn dropping_queues(context: &Context, survey: &Survey, only: Option<&TenantId>) -> Vec<String> {
    let tenants = context.shared.tenants();
    let line = |(key, store, dropped)| {
        let tenant = tenants.by_key(key).filter(|tenant| only.is_none_or(|only| only == tenant.id()))?.id();
        Some(format!(
            "the queue of {tenant} for the store '{store}' drops acknowledged MQTT messages, {dropped} so far; restore the link, or raise \
             queues_percent or the store's stream_bytes in the plan"
        ))
    };
    context.ops.dropping.review(&survey.mqtt, context.clock.now()).into_iter().filter_map(line).collect()
}

fn session_shortages(context: &Context, survey: &Survey, only: Option<&TenantId>) -> Vec<String> {
    let tenants = context.shared.tenants();
    let line = |shortage: Shortage| {
        let tenant = tenants.by_key(shortage.tenant)?.id();
        let is_shown = only.is_none_or(|only| only == tenant);
        is_shown.then(|| format!("{}; {}", shortage.title(tenant.as_str()), shortage.remedy(tenant.as_str())))
    };
    context.streams.shortages.review(&survey.mqtt, context.clock.now()).into_iter().filter_map(line).collect()
}

fn waiting_copies(context: &Context, survey: Survey, only: Option<&TenantId>) -> Vec<WaitingCopy> {
    let tenants = context.shared.tenants();
    let waiting =
        survey.copies.into_iter().filter(|(_, copy)| !matches!(copy.state, CopyState::Current | CopyState::Quiet));
    let shown = waiting.filter_map(|(key, copy)| {
        let tenant = tenants.by_key(key).filter(|tenant| only.is_none_or(|only| only == tenant.id()))?;
        Some(WaitingCopy {
            tenant: tenant.id().to_string(),
            stream: copy.stream,
            origin: copy.origin,
            site: SiteName::store_name(copy.site.as_ref()).to_owned(),
            state: copy.state.code().to_owned(),
            cause: copy.error,
            lag: copy.lag,
        })
    });
    shown.collect()
}

async fn refused_streams(context: &Context, only: Option<&TenantId>) -> Vec<String> {
    let refusals = tokio::time::timeout(HOME_TIMEOUT, context.streams.refusals()).await.unwrap_or_default();
    let shown = refusals.iter().filter(|refusal| only.is_none() || refusal.tenant.as_ref() == only);
    shown.map(ToString::to_string).collect()
}

fn bundle_status(context: &Context, bundle: &Bundle, only: Option<&TenantId>) -> BundleStatus {
    let head = bundle.head();
    let is_shown = |tenant: &TenantId| only.is_none_or(|only| only == tenant);
    let state = match bundle.state(unix_now()) {
        BundleState::Fresh => "fresh",
        BundleState::Ageing => "ageing",
        BundleState::Grace => "grace",
        BundleState::Dead => "dead",
    };
    let awaited = awaited(context).into_iter().filter(|of| only.is_none_or(|only| only.as_str() == of.tenant));
    let undone = context.reloader.undone_tenants().into_iter().filter(is_shown);
    BundleStatus {
        epoch: head.epoch,
        version: head.version,
        expires: head.expires.0,
        state: state.to_owned(),
        awaited: awaited.collect(),
        refused: refused_bundles(context, only.is_some()),
        undone: undone.map(|tenant| tenant.to_string()).collect(),
        revocations: Some(revocations(bundle, is_shown)),
    }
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

fn revocations(bundle: &Bundle, is_shown: impl Fn(&TenantId) -> bool) -> Vec<Revoked> {
    let mut found: Vec<_> = bundle.head().revocations.iter().map(|one| revoked(None, one)).collect();
    for section in bundle.sections().filter(|section| is_shown(&section.tenant)) {
        found.extend(section.revocations.iter().map(|one| revoked(Some(&section.tenant), one)));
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
        let should_carry = planned(context, edge.name());
        EdgeSummary {
            up: edge.is_up(),
            tenants: names(tenants, |tenant| effective.contains(tenant.key())),
            cut_off: names(tenants, |tenant| !edge.is_up() && should_carry(tenant)),
            queued_bytes: link.map_or(0, |link| link.inbox().with(|lanes| lanes.sched().backlog_bytes())),
            bridge: bridge(context, status),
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
    let sealed = tenant.seal().is_on().then(|| match tenant.seal().check_write() {
        Ok(()) => "member",
        Err(Deny::NoKey) => "no-key",
        Err(_) => "relay",
    });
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
