//! Gathers the facts about a broker's store, from which the problems of storage and replication are derived.

use glocal_core::access::bundle;
use glocal_core::keys::TenantKey;
use glocal_protocol::status::{Cell, Outlook};
use glocal_store::CellStatus;
use glocal_stream::store::Role;

use super::View;
use crate::context::home::recent::Count;
use crate::ops::problems::copies::origin;
use crate::ops::problems::facts::{Mesh, Store, TenantStore};

/// Returns the state of the store. If `has_survey` is false, the store has not responded, and its last survey is used.
pub(super) fn store(view: &View<'_>, mesh: &Mesh, has_survey: bool, outlook: Option<Outlook>) -> Store {
    let watch = &view.context.ops.problem_history;
    let files = view.context.streams.store();
    let (surveyed_at, survey) = watch.survey();
    let keys = keys(&survey.tenants).chain(keys(&survey.mqtt)).chain(keys(&survey.refusals)).chain(keys(&survey.gaps));
    let missed = survey.copies.iter().map(|(tenant, copy)| Count {
        tenant: *tenant,
        name: format!("{} {}", copy.stream, origin(copy)),
        value: copy.missed,
        may_be_new: false,
    });
    Store {
        owners: keys.filter_map(|key| Some((key, owner(view, mesh, key)?))).collect(),
        silent_ms: if has_survey { None } else { Some(view.millis_since(surveyed_at)) },
        missed_ms: watch.missed.review(missed, view.now),
        has_failed: files.has_failed(),
        lost_files: files.lost_files(),
        is_disk_full: files.is_full(),
        damaged_rows: if survey.damaged > 0 && view.covers_all_tenants() { Some(survey.damaged) } else { None },
        cell: files.cell_status().as_ref().map(cell),
        outlook,
        survey,
    }
}

fn keys<T>(items: &[(TenantKey, T)]) -> impl Iterator<Item = TenantKey> {
    items.iter().map(|(key, _)| *key)
}

/// Returns a tenant's store on this broker, and which of its other stores are unreachable.
fn owner(view: &View<'_>, mesh: &Mesh, key: TenantKey) -> Option<TenantStore> {
    let tenant = view.tenants.by_key(key).filter(|tenant| view.shows(tenant.id()))?;
    let section = tenant.section();
    let mut lost_stores = Vec::new();
    if !mesh.lost.is_empty() {
        for store in section.all_stores() {
            let brokers = Vec::from_iter(store.terms.home.brokers().iter().map(ToString::to_string));
            if brokers.iter().all(|broker| mesh.lost.contains(broker)) {
                lost_stores.push((store.site.cloned(), brokers));
            }
        }
    }
    Some(TenantStore {
        tenant: tenant.id().to_string(),
        site: section.any_store_at(&view.context.shared.node).and_then(|store| store.site.cloned()),
        lost_stores: lost_stores.into_iter().collect(),
        away_stores: section
            .all_stores()
            .filter(|store| is_away(view, &store.terms.home))
            .map(|store| store.site.cloned())
            .collect(),
    })
}

/// Returns true if a grace period covers an outage of a store's broker.
pub(super) fn is_away(view: &View<'_>, home: &bundle::Home) -> bool {
    home.brokers().iter().any(|broker| view.grace.covers(&broker.to_string()))
}

fn cell(status: &CellStatus) -> Cell {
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
