//! Collects *remarks*: problems whose texts other components of the broker supply. `glocal status --json` also has a
//! field for each kind.

use std::collections::BTreeSet;

use glocal_core::access::bundle::Section;
use glocal_core::limits::PROBLEM_ONGOING_MS;
use glocal_core::listener::Listener;
use glocal_core::mqtt::RETAINED_STREAM;
use glocal_core::name::{SiteName, TenantId};
use glocal_core::tenant::Tenant;
use glocal_core::text::shell_word;
use glocal_host::HomeRefusal;
use glocal_net::tunnel::congestion_advice;
use glocal_protocol::health::Reason;
use glocal_protocol::last_backup::LastBackup;
use glocal_protocol::proxies;
use glocal_stream::keeper::{Gap, Receiver};

use super::View;
use crate::context::controller::enrolment;
use crate::context::home::recent::Count;
use crate::context::home::shortages::Shortage;
use crate::ops::problems::facts::{Remark, Store};

/// Maximum number of a proxy's problems in a broker's status.
const PROXY_PROBLEMS_MAX: usize = 8;

/// Maximum length of the text of such a problem, in characters.
const PROXY_PROBLEM_CHARS_MAX: usize = 400;

pub(super) fn all(
    view: &View<'_>,
    store: &Store,
    refusals: &[HomeRefusal],
    backup: Option<&LastBackup>,
) -> Vec<Remark> {
    let context = view.context;
    let only = view.only.map(|tenant| tenant.id());
    let mut found = if view.covers_all_tenants() { of_broker(view) } else { Vec::new() };
    let mut add =
        |reason, tenant: Option<&TenantId>, text| found.push(Remark::new(reason, tenant.map(TenantId::as_str), text));
    for text in context.streams.warnings(&view.trust, only) {
        add(Reason::StreamsMissing, None, text);
    }
    for (tenant, text) in context.streams.orphaned.warnings(&view.trust, only) {
        add(Reason::StreamsLeft, Some(&tenant), text);
    }
    for refusal in refusals.iter().filter(|refusal| only.is_none() || refusal.tenant.as_ref() == only) {
        add(Reason::StreamsRefused, refusal.tenant.as_ref(), refusal.to_string());
    }
    for (tenant, text) in view.shown_tenants().filter_map(|tenant| Some((tenant, far_topics(view, tenant)?))) {
        add(Reason::FarTopics, Some(tenant.id()), text);
    }
    for text in system_advice(view) {
        add(Reason::System, None, text);
    }
    if let Some(text) = awaits_restart(view) {
        found.push(Remark::new(Reason::RestartAwaited, None, text));
    }
    if let Some(text) = backup.and_then(|backup| backup.problem.clone()) {
        found.push(Remark::new(Reason::BackupUnknown, None, text));
    }
    found.extend(streams_at_session_stores(view, store));
    found.extend(unplanned_mqtt_port(view));
    found.extend(failing_devices(view));
    found.extend(dropping_queues(view, store));
    found.extend(shortages(store));
    found.extend(store.owned(&store.survey.gaps).map(|(owner, gap)| of_gap(&owner.tenant, gap)));
    found
}

/// Returns a remark for each tenant whose session store still has the streams of a removed site.
fn streams_at_session_stores(view: &View<'_>, store: &Store) -> Vec<Remark> {
    let streams = store.survey.streams.iter().filter(|(_, stream)| stream.name != RETAINED_STREAM);
    let keys: BTreeSet<_> = streams.map(|(key, _)| *key).collect();
    let tenants = keys.into_iter().filter_map(|key| view.tenants.by_key(key)).filter(|tenant| view.shows(tenant.id()));
    let left = tenants.filter(|tenant| tenant.section().session_store_at(&view.context.shared.node).is_some());
    let remark = |id: &TenantId| {
        let text = format!(
            "this broker still has the streams of a removed site of '{id}', beside MQTT sessions that are in use; to \
             delete only the streams, add the site again, delete them there, and remove the site"
        );
        Remark::new(Reason::StreamsLeft, Some(id.as_str()), text)
    };
    left.map(|tenant| remark(tenant.id())).collect()
}

/// Returns a remark if this broker's MQTT port refuses a tenant's clients, because the plan does not know the port.
fn unplanned_mqtt_port(view: &View<'_>) -> Option<Remark> {
    let node = &view.context.shared.node;
    // A broker of a cell serves only the cell's tenants.
    let port = view.context.config().ports.get(Listener::Mqtt).filter(|_| !view.context.streams.has_database())?;
    let is_refused = |section: &Section| {
        section.streams.is_some() && section.any_store_at(node).is_none() && !section.is_sealed_against(node)
    };
    let tenant = view.shown_tenants().find(|tenant| is_refused(&tenant.section()))?;
    let text = format!(
        "MQTT clients of '{}' are refused, because this broker has no store for their sessions; add 'mqtt_port = {port}' \
         to the [[node]] of {node} in the plan, and apply the plan",
        tenant.id()
    );
    Some(Remark::new(Reason::PortUnplanned, None, text))
}

/// Returns the remarks that can name any tenant.
fn of_broker(view: &View<'_>) -> Vec<Remark> {
    let context = view.context;
    let pending = context.reloader.pending.texts().into_iter().map(|text| (Reason::FileRefused, text));
    let duplicates = context.bridges.duplicates.texts(view.now).into_iter().map(|text| (Reason::Duplicate, text));
    let enrolment = context.controller.enrolment.warnings_by_work().into_iter().map(|(work, text)| match work {
        enrolment::REKEY_PHASE => (Reason::Rekey, text),
        enrolment::ROOT_KEY => (Reason::RootKey, text),
        enrolment::CLOSED_PORTS => (Reason::PortClosed, text),
        _ => (Reason::Enrolment, text),
    });
    let of_proxies = proxies::records_of_broker(&context.config().state_dir).into_iter().flat_map(of_proxy);
    pending
        .chain(duplicates)
        .chain(enrolment)
        .chain(of_proxies)
        .map(|(reason, text)| Remark::new(reason, None, text))
        .collect()
}

fn of_proxy(found: proxies::RecordFile) -> Vec<(Reason, String)> {
    let (name, file) = (&found.name, shell_word(found.file.as_os_str().as_encoded_bytes()));
    if !found.is_running() {
        let text = format!(
            "the proxy {name} does not run, so its devices cannot connect; start it, or delete {file} if it is gone \
             for good"
        );
        return vec![(Reason::ProxyStopped, text)];
    }
    let Some(record) = &found.record else {
        return vec![(
            Reason::ProxyFlawed,
            format!("the state of the proxy {name} is not known: {file} cannot be read"),
        )];
    };
    let describe = |problem: &proxies::ProxyProblem| {
        let reason = if problem.is_critical { Reason::ProxyFailing } else { Reason::ProxyFlawed };
        let text: String =
            problem.text.chars().filter(|letter| !letter.is_control()).take(PROXY_PROBLEM_CHARS_MAX).collect();
        (reason, format!("the proxy {name}: {text}"))
    };
    record.problems.iter().take(PROXY_PROBLEMS_MAX).map(describe).collect()
}

/// Returns a text if the bundle has changed a setting that the broker reads only at its start.
fn awaits_restart(view: &View<'_>) -> Option<String> {
    let planned = view.trust.bundle().head().max_payload_bytes;
    let used = view.context.shared.max_payload_bytes;
    if planned == used {
        return None;
    }
    Some(format!("max_payload is {planned} in the plan, and {used} here until this broker restarts"))
}

fn system_advice(view: &View<'_>) -> Vec<String> {
    let context = view.context;
    let mut lines = if context.bridges.tunnels.open_count() > 0 { congestion_advice() } else { Vec::new() };
    lines.extend(context.streams.store().priority_error().map(|error| {
        format!(
            "checkpoints delay commits, because their thread cannot lower its priority: {error}; allow the system \
             call setpriority, in a systemd unit with SystemCallFilter=setpriority, and restart the broker"
        )
    }));
    lines
}

/// Returns a text if devices at this site publish to subjects that only the home stores.
fn far_topics(view: &View<'_>, tenant: &Tenant) -> Option<String> {
    let shared = &view.context.shared;
    let site = tenant.section().store_at(&shared.node)?.site?.clone();
    let subjects = Vec::from_iter(shared.far_topics.subjects(tenant)).join(", ");
    if subjects.is_empty() {
        return None;
    }
    Some(format!(
        "devices of {} publish to {subjects}, which only the home stores: an outage makes the site refuse these \
         messages, and in MQTT 3.1.1 all later ones wait; 'glocal stream create NAME --at-sites --update' stores \
         them at the site {site}, too",
        tenant.id()
    ))
}

fn failing_devices(view: &View<'_>) -> impl Iterator<Item = Remark> {
    let lines = view.context.clients.repeated_errors.lines(view.only.map(|tenant| tenant.id()), view.now);
    lines.into_iter().map(|(tenant, clients, text)| Remark {
        clients,
        ..Remark::new(Reason::DeviceFailing, Some(tenant.as_str()), text)
    })
}

/// Returns a remark for each MQTT queue towards another store that has recently dropped acknowledged messages.
fn dropping_queues(view: &View<'_>, store: &Store) -> Vec<Remark> {
    let queues =
        store.survey.mqtt.iter().flat_map(|(tenant, report)| report.peers.iter().map(|queue| (*tenant, queue)));
    let queues = queues.filter_map(|(tenant, queue)| match &queue.receiver {
        Receiver::Store(site) => Some((tenant, SiteName::store_name(site.as_ref()), queue)),
        Receiver::Client(_) => None,
    });
    let counts = queues.clone().map(|(tenant, name, queue)| {
        // An empty queue has caught up since its losses.
        Count { tenant, name: name.to_owned(), value: queue.lost, may_be_new: queue.backlog > 0 }
    });
    let idle = view.context.ops.problem_history.peer_losses.review(counts, view.now);
    let mut found = Vec::new();
    for ((key, name, queue), idle_ms) in queues.zip(idle) {
        let Some((owner, idle_ms)) = store.owners.get(&key).zip(idle_ms) else { continue };
        let text = format!(
            "the queue of {} for the store '{name}' drops acknowledged MQTT messages, {} so far; restore the link, or raise \
             queues_percent or the store's stream_bytes in the plan",
            owner.tenant, queue.lost
        );
        let is_over = queue.is_connected && idle_ms >= PROBLEM_ONGOING_MS;
        found.push(Remark { is_over, ..Remark::new(Reason::QueueDrops, Some(&owner.tenant), text) });
    }
    found
}

fn shortages(store: &Store) -> impl Iterator<Item = Remark> {
    let full = store
        .owned(&store.survey.mqtt)
        .flat_map(|(owner, report)| Shortage::of_limits(report).map(move |shortage| (owner, shortage)));
    let refused = store
        .owned(&store.survey.refusals)
        .filter_map(|(owner, refusal)| Some((owner, Shortage::of_refusal(refusal)?)));
    full.chain(refused).map(|(owner, shortage)| {
        let tenant = &owner.tenant;
        let text = format!("{}; {}", shortage.title(tenant), shortage.remedy(tenant));
        Remark { clients: shortage.clients(), ..Remark::new(Reason::SessionCapacity, Some(tenant), text) }
    })
}

fn of_gap(tenant: &str, gap: &Gap) -> Remark {
    let (reason, text) = match gap {
        Gap::NotTaken { stream, site, state, cause } => (
            Reason::SiteGap,
            format!("site {site} of {tenant} lacks the settings of {stream} ({}): {cause}", state.code()),
        ),
        Gap::Orphaned(stream) => {
            let text = format!(
                "the stream {stream} of {tenant} is for all sites, but no longer at the home; it keeps storing here until you create it \
                 there with --at-sites, or delete it here"
            );
            (Reason::SiteGap, text)
        }
        Gap::Expected(stream) => (Reason::StreamExpected, format!("{tenant}/{stream}")),
    };
    Remark::new(reason, Some(tenant), text)
}
