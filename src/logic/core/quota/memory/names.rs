//! Keeps one client from reserving all the memory of its tenant, which would lock the other clients out.
//!
//! One client identity may hold as much memory as the tenant can still reserve. So a single gateway gets half. The same
//! identity can take a further quarter in the tenant's store, so a larger share here would leave nothing for other
//! clients.
//!
//! Connections, subscriptions, wills, parked sessions, routing caches and HTTP bodies count towards this limit.

use std::sync::Arc;

use hashbrown::HashMap;

use super::Account;
use crate::limits::{FAR_CACHES_FREE_DIVISOR, TENANT_RESERVED_BYTES_MIN};

/// Party within a tenant to which memory is attributed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Owner {
    /// All sessions of one client, by the hash of its identity.
    Client(u64),
    /// The clients of all other brokers together.
    OtherBrokers,
}

/// Number of bytes of each owner that has any.
#[derive(Debug, Default)]
pub(super) struct BytesByOwner(HashMap<Owner, usize>);

/// Result of [`Account::claim`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ClaimOutcome {
    /// No limit per client identity applies.
    Free,
    /// The bytes count against the client identity until [`Account::unclaim`].
    Counted,
}

/// Bytes that count against one client identity until this value is dropped. The claim reserves no memory itself.
#[derive(Debug)]
pub struct IdentityClaim {
    account: Arc<Account>,
    name: Option<u64>,
    claim: ClaimOutcome,
    bytes: usize,
}

impl BytesByOwner {
    pub(super) fn held(&self, owner: Owner) -> usize {
        self.0.get(&owner).copied().unwrap_or(0)
    }

    /// Returns the number of owners other than `owner`.
    pub(super) fn others(&self, owner: Owner) -> usize {
        self.0.len() - usize::from(self.0.contains_key(&owner))
    }

    /// Replaces `old` bytes of an owner by `new` ones.
    pub(super) fn replace(&mut self, owner: Owner, old: usize, new: usize) {
        match self.held(owner).saturating_sub(old) + new {
            0 => self.0.remove(&owner),
            bytes => self.0.insert(owner, bytes),
        };
    }
}

impl Account {
    /// Counts `bytes` that a client is about to reserve. `name` is the hash of its identity. Returns `None` if the
    /// identity would exceed its share.
    pub(crate) fn claim(&self, name: Option<u64>, bytes: usize) -> Option<ClaimOutcome> {
        let Some(name) = name else { return Some(ClaimOutcome::Free) };
        if self.claim_for(Owner::Client(name), bytes, 0) { Some(ClaimOutcome::Counted) } else { None }
    }

    /// Reverses [`Self::claim`].
    pub(crate) fn unclaim(&self, claim: ClaimOutcome, name: Option<u64>, bytes: usize) {
        let (ClaimOutcome::Counted, Some(name)) = (claim, name) else { return };
        self.reserved_by_owner.lock().replace(Owner::Client(name), bytes, 0);
    }

    /// Counts `bytes` that an owner is about to reserve. Returns false if it would then exceed its share by more than
    /// `excess_bytes`.
    pub(super) fn claim_for(&self, owner: Owner, bytes: usize, excess_bytes: usize) -> bool {
        let free_bytes = self.reservable(bytes).saturating_sub(self.reserved() + bytes);
        let share_bytes = match owner {
            Owner::Client(_) => free_bytes,
            Owner::OtherBrokers => free_bytes / FAR_CACHES_FREE_DIVISOR,
        };
        let mut names = self.reserved_by_owner.lock();
        let fits = names.held(owner) + bytes <= share_bytes.max(TENANT_RESERVED_BYTES_MIN) + excess_bytes;
        if fits {
            names.replace(owner, 0, bytes);
        }
        fits
    }
}

impl IdentityClaim {
    /// Counts `bytes` against the client identity with the hash `name`. Returns `None` if the identity would exceed its
    /// share. A client without an identity has no limit.
    #[must_use]
    pub fn new(account: &Arc<Account>, name: Option<u64>, bytes: usize) -> Option<Self> {
        let claim = account.claim(name, bytes)?;
        Some(Self { account: Arc::clone(account), name, claim, bytes })
    }
}

impl Drop for IdentityClaim {
    fn drop(&mut self) {
        self.account.unclaim(self.claim, self.name, self.bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::super::{MemoryLimits, Pool, Reserved};
    use super::*;

    const MIB: usize = 1 << 20;

    /// Reserves one MiB after the other for a client, as long as it gets one.
    fn take_all(account: &Arc<Account>, name: u64) -> Vec<(IdentityClaim, Reserved)> {
        let take = || {
            let claim = IdentityClaim::new(account, Some(name), MIB)?;
            let mut memory = Reserved::new(Arc::clone(account));
            memory.resize(MIB).then_some((claim, memory))
        };
        std::iter::from_fn(take).collect()
    }

    #[test]
    fn one_name_leaves_half_to_the_other_clients_of_a_fleet() {
        let pool = Arc::new(Pool::new(MemoryLimits { node_bytes: 1024 * MIB, tenant_bytes: 128 * MIB }));
        let account = Arc::new(Account::new(pool));
        let gateway = take_all(&account, 1);
        assert_eq!((gateway.len(), take_all(&account, 2).len()), (32, 16));
        drop(gateway);
        assert!(account.reserved_by_owner.lock().0.is_empty());
    }

    #[test]
    fn a_growing_reservation_stops_at_the_share_of_its_owner() {
        let pool = Arc::new(Pool::new(MemoryLimits { node_bytes: 1024 * MIB, tenant_bytes: 128 * MIB }));
        let account = Arc::new(Account::new(pool));
        let grow = |owner| {
            let mut memory = Reserved::owned_by(Arc::clone(&account), owner);
            (1..).take_while(|mib| memory.resize(mib * MIB)).count()
        };
        assert_eq!((grow(Owner::Client(1)), grow(Owner::OtherBrokers)), (32, 16));
        assert!(account.reserved_by_owner.lock().0.is_empty());
    }
}
