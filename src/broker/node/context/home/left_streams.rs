//! Warns of orphaned streams: those still in this broker's store, although the signed rules no longer make it their
//! tenant's *home* (main store) or *site* (further store).
//!
//! Nothing deletes these streams, and nothing serves them. The streams of a removed site may have messages that no
//! other store has, so the operator is warned until they are erased, closed for a move, or served again.

use std::collections::BTreeSet;

use glocal_core::name::TenantId;
use glocal_os::live::Live;
use glocal_store::Local;
use parking_lot::Mutex;

use crate::trust::Trust;

/// Tenants that have orphaned streams in this broker's store.
#[derive(Debug, Default)]
pub(crate) struct OrphanedStreams {
    tenants: Mutex<BTreeSet<TenantId>>,
    /// Serialises reviews, so that an older result cannot overwrite a newer one.
    reviewing: tokio::sync::Mutex<()>,
}

impl OrphanedStreams {
    /// Compares the store with the bundle, and logs the tenants that are new in the list.
    pub(crate) async fn review(&self, store: &Local, trust: &Live<Trust>) {
        let _turn = self.reviewing.lock().await;
        // A store that fails to open is reported elsewhere.
        let Ok(stored) = store.unclosed_tenants().await else { return };
        let trust = trust.now();
        let left: BTreeSet<_> = stored.into_iter().filter(|tenant| !is_store_of(&trust, tenant)).collect();
        let mut known = self.tenants.lock();
        let mut new = left.difference(&known);
        if let Some(first) = new.next() {
            tracing::warn!(tenants = 1 + new.count(), "{}", warning(first));
        }
        *known = left;
    }

    /// Returns each tenant with its warning. With `only`, the result is limited to that tenant.
    pub(crate) fn warnings(&self, trust: &Trust, only: Option<&TenantId>) -> Vec<(TenantId, String)> {
        let is_shown = |tenant: &&TenantId| only.is_none_or(|only| only == *tenant) && !is_store_of(trust, tenant);
        self.tenants.lock().iter().filter(is_shown).map(|tenant| (tenant.clone(), warning(tenant))).collect()
    }
}

/// Returns true if the bundle names this broker as any store of a tenant.
pub(super) fn is_store_of(trust: &Trust, tenant: &TenantId) -> bool {
    trust.bundle().section(tenant.as_str()).is_some_and(|section| section.any_store_at(trust.node()).is_some())
}

fn warning(tenant: &TenantId) -> String {
    format!(
        "this broker still has streams or MQTT sessions of '{tenant}', but its bundle gives it no store for them; if that \
         is intended, save them with 'glocal stream export', and delete them with 'glocal stream erase'"
    )
}
