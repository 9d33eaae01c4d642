//! Limits the number and the memory of each tenant's *parked* MQTT sessions: those that stay in memory until their
//! clients reconnect.
//!
//! This limit is separate from that of connections. Otherwise the parked sessions of a tenant at its limit would keep
//! their own devices from returning.

use std::collections::BTreeMap;
use std::sync::Arc;

use glocal_core::access::identity::Principal;
use glocal_core::count::Counter;
use glocal_core::keys::TenantKey;
use glocal_core::quota::memory::{NameClaim, Reserved};
use glocal_core::tenant::Tenant;
use glocal_engine::session::mqtt::ParkedSessions;
use parking_lot::Mutex;

use crate::limits::MQTT_PARKED_RESERVED_BYTES;

type Counts = Arc<Mutex<BTreeMap<TenantKey, usize>>>;

/// Parked sessions of one node.
#[derive(Debug, Default)]
pub struct Parking {
    counts: Counts,
    /// States of the sessions, for the connections that resume them.
    pub(crate) parked_sessions: Arc<ParkedSessions>,
    /// Sessions that have ended with their connection, because their tenant had no place left.
    pub refused: Counter,
}

/// Holds the place and the memory of one parked session.
#[derive(Debug)]
pub(crate) struct Ticket {
    counts: Counts,
    tenant: TenantKey,
    _memory: Reserved,
    _claim: NameClaim,
}

impl Parking {
    /// Returns the number of parked sessions of `one` tenant, or of all.
    pub fn count(&self, one: Option<TenantKey>) -> usize {
        let counts = self.counts.lock();
        one.map_or_else(|| counts.values().sum(), |tenant| counts.get(&tenant).copied().unwrap_or(0))
    }

    /// Takes a place. A tenant has at most `sessions_max` of them, within half of the memory that it may reserve. They
    /// also count for the name of their client. Counts a refusal.
    pub(crate) fn enter(&self, tenant: &Tenant, client: &Principal) -> Option<Ticket> {
        let mut memory = Reserved::new(Arc::clone(tenant.memory()));
        let by_memory = memory.half_of_limit() / MQTT_PARKED_RESERVED_BYTES;
        let most = match tenant.section().sessions_max as usize {
            0 => by_memory,
            sessions_max => sessions_max.min(by_memory),
        };
        let mut counts = self.counts.lock();
        let count = counts.entry(tenant.key()).or_default();
        let claim = NameClaim::new(tenant.memory(), client.name_hash(), MQTT_PARKED_RESERVED_BYTES);
        let Some(claim) = claim.filter(|_| *count < most) else {
            self.refused.add(1);
            return None;
        };
        *count += 1;
        // The session's connection has reserved more, and is about to return it.
        memory.force(MQTT_PARKED_RESERVED_BYTES);
        Some(Ticket { counts: Arc::clone(&self.counts), tenant: tenant.key(), _memory: memory, _claim: claim })
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        if let Some(count) = self.counts.lock().get_mut(&self.tenant) {
            *count = count.saturating_sub(1);
        }
    }
}
