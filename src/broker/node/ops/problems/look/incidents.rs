//! Reads the counters of drops and refusals, and finds the clients that the recent ones have affected.

use glocal_core::count::{Drop as DropReason, Harm};
use glocal_core::deny::Deny;
use glocal_core::name::Class;
use glocal_core::outcome::ClientNames;
use glocal_core::tenant::Tenant;
use glocal_engine::inquiry::usage::is_client;

use super::View;
use crate::context::problems::incidents::{Events, IncidentKind, Incidents};
use crate::ops::problems::facts::{Incident, Store};

/// Records the current counters, and returns the recent incidents that the view may show.
pub(super) fn recent(view: &View<'_>, store: &Store) -> Vec<Incident> {
    let recent = {
        let mut incidents = view.context.ops.problem_history.incidents.lock();
        note_broker(view, store, &mut incidents);
        for tenant in view.tenants.iter() {
            note_tenant(view, tenant, &mut incidents);
        }
        incidents.recent(view.now)
    };
    let mut shown = Vec::new();
    for (kind, key, events) in recent {
        let Events { count, began, last, .. } = events;
        let lasted_ms = last.micros_since(began) / 1000;
        let incident = Incident { lasted_ms, ..Incident::new(kind, count, view.millis_since(last)) };
        match key {
            None if view.covers_all_tenants() => shown.push(incident),
            None => {}
            Some(key) => {
                if let Some(tenant) = view.tenants.by_key(key)
                    && view.shows(tenant.id())
                {
                    shown.push(with_clients(view, store, tenant, incident));
                }
            }
        }
    }
    shown
}

fn note_broker(view: &View<'_>, store: &Store, incidents: &mut Incidents) {
    let context = view.context;
    let mut note = |kind, counted| incidents.note(kind, None, counted, view.now);
    for reason in Deny::ALL {
        note(IncidentKind::Certificate(*reason), view.trust.refusals().count(*reason));
    }
    note(IncidentKind::Connections, context.counters.connections_refused.value());
    note(IncidentKind::BridgeFaults, context.counters.bridge_faults.value());
    note(IncidentKind::FailedCommits, context.streams.failed_commits.value());
    note(IncidentKind::LostPublishes, store.survey.lost);
}

fn note_tenant(view: &View<'_>, tenant: &Tenant, incidents: &mut Incidents) {
    let mut note = |kind, counted| incidents.note(kind, Some(tenant.key()), counted, view.now);
    for class in Class::ALL {
        let drops = tenant.counters().class(class).drops_by_reason();
        for (reason, count) in drops.filter(|(reason, _)| reason.harm(class) != Harm::Nothing) {
            note(IncidentKind::Dropped(class, reason), count);
        }
    }
    // Refusals by a rate limit are skipped, because they were already counted as drops.
    for (reason, count) in tenant.counters().denials_by_reason().filter(|(reason, _)| *reason != Deny::Rate) {
        note(IncidentKind::Denied(reason), count);
    }
}

/// Adds the tenant and the affected clients to an incident.
fn with_clients(view: &View<'_>, store: &Store, tenant: &Tenant, mut incident: Incident) -> Incident {
    let lines = tenant.lines_so_far();
    let refused = |reason, is_within_share| lines?.refused_clients(reason, is_within_share, view.now);
    let above_limit = |reason| refused(reason, false).map(|(clients, _)| clients).unwrap_or_default();
    incident.tenant = Some(tenant.id().to_string());
    incident.is_home_away =
        tenant.section().streams.as_ref().is_some_and(|terms| super::store::is_away(view, &terms.home));
    match incident.kind {
        IncidentKind::Denied(reason) => {
            incident.clients = above_limit(reason);
            incident.locked_out = refused(reason, true).map(|(clients, last)| (clients, view.millis_since(last)));
            incident.example = lines.and_then(|lines| lines.last_refusal(reason));
        }
        IncidentKind::Dropped(_, DropReason::Rate) => incident.clients = above_limit(Deny::Rate),
        IncidentKind::Dropped(_, DropReason::TooLarge) => incident.clients = above_limit(Deny::PayloadTooLarge),
        IncidentKind::Dropped(_, DropReason::LaneFull | DropReason::Memory | DropReason::ParkedFull) => {
            incident.clients = slow_receivers(view, store, tenant);
        }
        _ => {}
    }
    incident
}

/// Returns the clients whose sessions have lost messages to a full queue, in memory or in the store.
fn slow_receivers(view: &View<'_>, store: &Store, tenant: &Tenant) -> ClientNames {
    let losing = view.context.shared.session_registry.principals_with_losses(tenant.key());
    let stored =
        store.survey.mqtt.iter().filter(|(key, _)| *key == tenant.key()).flat_map(|(_, report)| &report.holders);
    let stored = stored.filter(|holder| holder.dropped > 0 && is_client(&holder.name));
    losing.iter().map(|client| client.short_name()).chain(stored.map(|holder| holder.name.to_string())).collect()
}
