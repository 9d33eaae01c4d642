//! Limits the number and the memory of each tenant's *parked* MQTT sessions: those that stay in memory until their
//! clients reconnect.
//!
//! This limit is separate from the connection limit. Otherwise the parked sessions of a tenant at its limit would keep
//! their own devices from reconnecting.

use std::collections::BTreeMap;
use std::sync::Arc;

use glocal_core::access::identity::Principal;
use glocal_core::count::Counter;
use glocal_core::keys::TenantKey;
use glocal_core::quota::memory::{IdentityClaim, Reserved};
use glocal_core::tenant::Tenant;
use glocal_engine::session::mqtt::ParkedSessions;
use parking_lot::Mutex;

use crate::limits::MQTT_PARKED_RESERVED_BYTES;

/// Number of parked sessions by tenant.
type Counts = Arc<Mutex<BTreeMap<TenantKey, usize>>>;

/// Parked sessions of one node.
#[derive(Debug, Default)]
pub struct Parking {
    counts: Counts,
    /// States of the sessions, for the connections that resume them.
    pub(crate) parked_sessions: Arc<ParkedSessions>,
    /// Number of sessions that were discarded on disconnect, because their tenant had no free slot.
    pub refused: Counter,
}

/// Holds the slot and the memory of one parked session.
#[derive(Debug)]
pub(crate) struct Ticket {
    counts: Counts,
    tenant: TenantKey,
    _memory: Reserved,
    _claim: IdentityClaim,
}

impl Parking {
    /// Returns the number of parked sessions of `one` tenant, or of all.
    pub fn count(&self, one: Option<TenantKey>) -> usize {
        let counts = self.counts.lock();
        match one {
            Some(tenant) => counts.get(&tenant).copied().unwrap_or(0),
            None => counts.values().sum(),
        }
    }

    /// Takes a slot for a parked session, or counts a refusal and returns `None`. A tenant has at most `sessions_max`
    /// slots, which may use half of the memory that it may reserve. The memory also counts against the client identity.
    pub(crate) fn enter(&self, tenant: &Tenant, client: &Principal) -> Option<Ticket> {
        let mut memory = Reserved::new(Arc::clone(tenant.memory()));
        let by_memory = memory.half_of_limit() / MQTT_PARKED_RESERVED_BYTES;
        let slots_max = match tenant.section().sessions_max as usize {
            0 => by_memory,
            sessions_max => sessions_max.min(by_memory),
        };
        let mut counts = self.counts.lock();
        let count = counts.entry(tenant.key()).or_default();
        let claim = IdentityClaim::new(tenant.memory(), client.name_hash(), MQTT_PARKED_RESERVED_BYTES);
        let claim = match claim {
            Some(claim) if *count < slots_max => claim,
            _ => {
                self.refused.add(1);
                return None;
            }
        };
        *count += 1;
        // Forcing is safe: the session's connection holds a larger reservation, and is about to release it.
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
