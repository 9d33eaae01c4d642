//! Keeps one client from reserving all the memory of its tenant, which would lock the other clients out.
//!
//! This applies to tenants with stored MQTT sessions, which serve fleets of devices. The connections and subscriptions of one
//! certificate name may hold three times as much as the tenant can still reserve. So a gateway gets three quarters.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::Account;
use crate::access::identity::Principal;
use crate::hash::fnv1a;
use crate::limits::{NAME_RESERVED_PER_FREE, TENANT_RESERVED_BYTES_MIN};

/// Bytes that count for one name until it is dropped. It reserves nothing itself.
#[derive(Debug, Default)]
pub struct NameClaim(Option<Box<Claimed>>);

#[derive(Debug)]
struct Claimed {
    account: Arc<Account>,
    name: u64,
    bytes: usize,
}

impl Account {
    /// Switches the limit for each name on or off. Earlier reservations do not count for it.
    pub(crate) fn set_limits_names(&self, limits_names: bool) {
        self.limits_names.store(limits_names, Ordering::Relaxed);
    }

    /// Counts `bytes` that a client is about to reserve. Returns `None` if its name holds too much.
    #[must_use]
    pub fn claim(self: &Arc<Self>, client: &Principal, bytes: usize) -> Option<NameClaim> {
        let Some((region, agent)) = client.named().filter(|_| self.limits_names.load(Ordering::Relaxed)) else {
            return Some(NameClaim::default());
        };
        let name = fnv1a(region.as_str().bytes().chain([b'/']).chain(agent.as_str().bytes()));
        let free_bytes = self.reservable(bytes).saturating_sub(self.reserved() + bytes);
        let mut names = self.names.lock();
        let held_bytes = names.get(&name).copied().unwrap_or(0) + bytes;
        if held_bytes > free_bytes.saturating_mul(NAME_RESERVED_PER_FREE).max(TENANT_RESERVED_BYTES_MIN) {
            return None;
        }
        names.insert(name, held_bytes);
        Some(NameClaim(Some(Box::new(Claimed { account: Arc::clone(self), name, bytes }))))
    }
}

impl Drop for NameClaim {
    fn drop(&mut self) {
        let Some(Claimed { account, name, bytes }) = self.0.as_deref() else { return };
        let mut names = account.names.lock();
        let held_bytes = names.remove(name).unwrap_or(0).saturating_sub(*bytes);
        if held_bytes > 0 {
            names.insert(*name, held_bytes);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::{MemoryBounds, Pool, Reserved};
    use super::*;
    use crate::name::{Label, TenantId};

    const MIB: usize = 1 << 20;

    /// Reserves one MiB after the other for a client, as long as it gets one.
    fn take_all(account: &Arc<Account>, agent: &str) -> Vec<(NameClaim, Reserved)> {
        let [region, agent] = ["east", agent].map(|text| Label::parse(text).ok());
        let client = Principal::announced(TenantId::parse("acme").unwrap(), region, agent);
        let take = || {
            let claim = account.claim(&client, MIB)?;
            let mut memory = Reserved::new(Arc::clone(account));
            memory.resize(MIB).then_some((claim, memory))
        };
        std::iter::from_fn(take).collect()
    }

    #[test]
    fn one_name_leaves_a_quarter_to_the_other_clients_of_a_fleet() {
        let pool = Arc::new(Pool::new(MemoryBounds { node_bytes: 1024 * MIB, tenant_bytes: 128 * MIB }));
        let account = Arc::new(Account::new(pool));
        assert_eq!(take_all(&account, "alice").len(), 64);
        account.set_limits_names(true);
        let gateway = take_all(&account, "alice");
        assert_eq!((gateway.len(), take_all(&account, "bob").len()), (48, 12));
        drop(gateway);
        assert!(account.names.lock().is_empty());
    }
}
