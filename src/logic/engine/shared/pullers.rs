//! Registry of the sessions with JetStream pulls. They are woken when the route to their *home*, the broker that stores
//! their streams, changes.

use std::collections::BTreeMap;
use std::sync::Arc;

use glocal_core::keys::TenantKey;
use glocal_core::queue::session::SessionHandle;
use parking_lot::Mutex;

/// Sessions of this broker that have pulled, by tenant and number.
#[derive(Debug, Default)]
pub(crate) struct Pullers(Mutex<BTreeMap<(TenantKey, u64), Arc<SessionHandle>>>);

impl Pullers {
    pub(crate) fn add(&self, tenant: TenantKey, session: &Arc<SessionHandle>) {
        self.0.lock().insert((tenant, session.id()), Arc::clone(session));
    }

    pub(crate) fn remove(&self, tenant: TenantKey, session: &SessionHandle) {
        self.0.lock().remove(&(tenant, session.id()));
    }

    /// Wakes the sessions of tenants whose routes have changed, so that they resolve their home again.
    pub(crate) fn wake(&self, tenants: &[TenantKey]) {
        let sessions = self.0.lock();
        for tenant in tenants {
            for (_, session) in sessions.range((*tenant, 0)..=(*tenant, u64::MAX)) {
                session.retry();
            }
        }
    }
}
