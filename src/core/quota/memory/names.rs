//! Keeps one client from reserving all the memory of its tenant, which would lock the other clients out.
//!
//! This applies to tenants with stored MQTT sessions, which serve fleets of devices. The connections, subscriptions, wills
//! and parked sessions of one certificate name may hold as much as the tenant can still reserve. So a gateway gets half. The same name
//! can take a further quarter in the tenant's store, so a larger part here would leave the others nothing.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::Account;
use crate::limits::TENANT_RESERVED_BYTES_MIN;

/// Result of [`Account::claim`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Claim {
    /// No limit for names applies.
    Free,
    /// The bytes count for the name until [`Account::unclaim`].
    Counted,
}

/// Bytes that count for one name until it is dropped. It reserves nothing itself.
#[derive(Debug)]
pub struct NameClaim {
    account: Arc<Account>,
    name: Option<u64>,
    claim: Claim,
    bytes: usize,
}

impl Account {
    /// Switches the limit for each name on or off. Earlier reservations do not count for it.
    pub(crate) fn set_limits_names(&self, limits_names: bool) {
        self.limits_names.store(limits_names, Ordering::Relaxed);
    }

    /// Counts `bytes` that a client is about to reserve, by the hash of its name. Returns `None` if that name holds too much.
    pub(crate) fn claim(&self, name: Option<u64>, bytes: usize) -> Option<Claim> {
        let Some(name) = name.filter(|_| self.limits_names.load(Ordering::Relaxed)) else { return Some(Claim::Free) };
        let free_bytes = self.reservable(bytes).saturating_sub(self.reserved() + bytes);
        let mut names = self.names.lock();
        let held_bytes = names.get(&name).copied().unwrap_or(0) + bytes;
        if held_bytes > free_bytes.max(TENANT_RESERVED_BYTES_MIN) {
            return None;
        }
        names.insert(name, held_bytes);
        Some(Claim::Counted)
    }

    /// Reverses [`Self::claim`].
    pub(crate) fn unclaim(&self, claim: Claim, name: Option<u64>, bytes: usize) {
        let (Claim::Counted, Some(name)) = (claim, name) else { return };
        let mut names = self.names.lock();
        let held_bytes = names.remove(&name).unwrap_or(0).saturating_sub(bytes);
        if held_bytes > 0 {
            names.insert(name, held_bytes);
        }
    }
}

impl NameClaim {
    /// Counts `bytes` for the name with this hash. Returns `None` if it holds too much. A client without a name has no limit.
    #[must_use]
    pub fn new(account: &Arc<Account>, name: Option<u64>, bytes: usize) -> Option<Self> {
        let claim = account.claim(name, bytes)?;
        Some(Self { account: Arc::clone(account), name, claim, bytes })
    }
}

impl Drop for NameClaim {
    fn drop(&mut self) {
        self.account.unclaim(self.claim, self.name, self.bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::super::{MemoryBounds, Pool, Reserved};
    use super::*;

    const MIB: usize = 1 << 20;

    /// Reserves one MiB after the other for a client, as long as it gets one.
    fn take_all(account: &Arc<Account>, name: u64) -> Vec<(NameClaim, Reserved)> {
        let take = || {
            let claim = NameClaim::new(account, Some(name), MIB)?;
            let mut memory = Reserved::new(Arc::clone(account));
            memory.resize(MIB).then_some((claim, memory))
        };
        std::iter::from_fn(take).collect()
    }

    #[test]
    fn one_name_leaves_half_to_the_other_clients_of_a_fleet() {
        let pool = Arc::new(Pool::new(MemoryBounds { node_bytes: 1024 * MIB, tenant_bytes: 128 * MIB }));
        let account = Arc::new(Account::new(pool));
        assert_eq!(take_all(&account, 1).len(), 64);
        account.set_limits_names(true);
        let gateway = take_all(&account, 1);
        assert_eq!((gateway.len(), take_all(&account, 2).len()), (32, 16));
        drop(gateway);
        assert!(account.names.lock().is_empty());
    }
}
