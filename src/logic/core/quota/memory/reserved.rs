//! Reserves a tenant's long-lived memory: for sessions, subscriptions, and the filters of subscribers at other brokers.
//!
//! This memory cannot be reclaimed. So it is reserved before anything is allocated, and a request that does not fit is
//! refused. Reservations take at most half of a node's memory; messages need the other half.
//!
//! A tenant may reserve as much as remains free afterwards (dynamic thresholds, Choudhury and Hahne 1998): one tenant
//! gets half of the reservable memory, the next one half of the rest, and there is always capacity for one more. Every
//! tenant can always reserve [`TENANT_RESERVED_BYTES_MIN`]. Queues need a few seconds to shrink, so while they exceed
//! their memory, only light tenants can reserve more.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::{Account, Owner, Pool};
use crate::limits::{
    LIGHT_NODE_DIVISOR, MEMORY_STEP_BYTES, MESSAGES_NODE_DIVISOR, ROUNDING_DIVISOR, SPARE_RESERVED_DIVISOR,
    TENANT_RESERVED_BYTES_MIN,
};

impl Pool {
    /// Returns the number of reserved bytes.
    pub fn reserved(&self) -> usize {
        self.usage.reserved.load(Ordering::Relaxed)
    }

    /// Returns the memory for messages, in bytes: four fifths of the memory that is neither reserved nor set aside, but
    /// at least an eighth of the node's memory.
    pub fn unreserved(&self) -> usize {
        let node_bytes = self.limits().node_bytes;
        let rest = node_bytes - self.reserved().min(node_bytes / 2);
        let free = rest.saturating_sub(self.aside.load(Ordering::Relaxed));
        (free - free / ROUNDING_DIVISOR).max(node_bytes / MESSAGES_NODE_DIVISOR)
    }

    /// Returns true if messages exceed their memory by more than light tenants may add.
    fn is_overdrawn(&self) -> bool {
        self.used() > self.unreserved() + self.limits().node_bytes / LIGHT_NODE_DIVISOR
    }
}

impl Account {
    /// Returns the number of bytes that the tenant has reserved.
    pub fn reserved(&self) -> usize {
        self.usage.reserved.load(Ordering::Relaxed)
    }

    /// Reserves `bytes`. Returns false and changes nothing if they exceed the limit.
    #[must_use]
    pub fn reserve(&self, bytes: usize) -> bool {
        let mut limit = self.reservable(bytes);
        if self.pool.is_overdrawn() {
            limit = limit.min(self.pool.light_bytes());
        }
        self.reserve_within(limit.max(TENANT_RESERVED_BYTES_MIN), bytes)
    }

    /// Returns the largest total that the tenant may have after it reserves `bytes` more.
    pub(super) fn reservable(&self, bytes: usize) -> usize {
        let free = (self.pool.limits().node_bytes / 2).saturating_sub(self.pool.reserved());
        (self.max() / 2).min(free.saturating_sub(bytes))
    }

    /// Reserves `bytes` if the tenant's total then does not exceed `limit`.
    fn reserve_within(&self, limit: usize, bytes: usize) -> bool {
        let add = |reserved: usize| reserved.checked_add(bytes).filter(|sum| *sum <= limit);
        let fits = self.usage.reserved.fetch_update(Ordering::Relaxed, Ordering::Relaxed, add).is_ok();
        if fits {
            self.pool.usage.reserved.fetch_add(bytes, Ordering::Relaxed);
        }
        fits
    }

    /// Releases `bytes` that were reserved.
    pub fn release(&self, bytes: usize) {
        self.usage.reserved.fetch_sub(bytes, Ordering::Relaxed);
        self.pool.usage.reserved.fetch_sub(bytes, Ordering::Relaxed);
    }
}

/// Reserved memory of one holder. It is released on drop.
#[derive(Debug)]
pub struct Reserved {
    account: Arc<Account>,
    owner: Option<Owner>,
    bytes: usize,
}

impl Reserved {
    /// Returns an empty reservation.
    #[must_use]
    pub const fn new(account: Arc<Account>) -> Self {
        Self { account, owner: None, bytes: 0 }
    }

    /// Returns an empty reservation that also counts for the share of `owner`.
    #[must_use]
    pub const fn owned_by(account: Arc<Account>, owner: Owner) -> Self {
        Self { account, owner: Some(owner), bytes: 0 }
    }

    /// Changes the reservation to `bytes`. Returns false and changes nothing if that exceeds a limit.
    #[must_use]
    pub fn resize(&mut self, bytes: usize) -> bool {
        self.resize_beyond_share(bytes, 0)
    }

    /// Like [`Self::resize`], but for one message, of which at most [`Self::half_of_limit`] counts. Only the owner's
    /// other memory must be within its share, so that an otherwise idle client can send a message of any size.
    #[must_use]
    pub fn resize_for_message(&mut self, bytes: usize) -> bool {
        let bytes = bytes.min(self.half_of_limit());
        self.resize_beyond_share(bytes, bytes)
    }

    /// Returns the memory that the tenant may reserve now, in bytes.
    pub(crate) fn limit(&self) -> usize {
        self.account.reservable(0).max(TENANT_RESERVED_BYTES_MIN)
    }

    /// Returns half of the memory that the tenant may reserve now, in bytes. A holder that stays below this leaves
    /// capacity for sessions.
    pub fn half_of_limit(&self) -> usize {
        self.limit() / 2
    }

    /// Changes the reservation to `bytes` regardless of limits, for memory that is already in use.
    pub fn force(&mut self, bytes: usize) {
        if bytes != self.bytes && self.account.reserve_within(usize::MAX, bytes.saturating_sub(self.bytes)) {
            self.set(bytes);
        }
    }

    /// Reserves `bytes` more for an optimization. Returns false and changes nothing if too little would be left for the
    /// tenant's sessions and subscriptions.
    #[must_use]
    pub fn add_spare(&mut self, bytes: usize) -> bool {
        let limit = self.account.reservable(bytes) / SPARE_RESERVED_DIVISOR;
        let fits = !self.account.pool.is_overdrawn() && self.account.reserve_within(limit, bytes);
        if fits {
            self.set(self.bytes + bytes);
        }
        fits
    }

    /// Changes the reservation to `bytes`, rounded up to whole steps, so that holders of many small items rarely touch
    /// shared counters. Returns false and changes nothing if that exceeds a limit.
    #[must_use]
    pub fn resize_in_steps(&mut self, bytes: usize) -> bool {
        let steps = bytes.next_multiple_of(MEMORY_STEP_BYTES);
        steps == self.bytes || self.resize(steps)
    }

    fn resize_beyond_share(&mut self, bytes: usize, excess_bytes: usize) -> bool {
        if bytes <= self.bytes {
            self.set(bytes);
            return true;
        }
        let more = bytes - self.bytes;
        if let Some(owner) = self.owner
            && !self.account.claim_for(owner, more, excess_bytes)
        {
            return false;
        }
        if !self.account.reserve(more) {
            self.recount(more, 0);
            return false;
        }
        self.bytes = bytes;
        true
    }

    /// Sets the size, and releases any surplus. The caller has already reserved any growth.
    fn set(&mut self, bytes: usize) {
        self.account.release(self.bytes.saturating_sub(bytes));
        self.recount(self.bytes, bytes);
        self.bytes = bytes;
    }

    /// Replaces `old` bytes of the owner by `new` ones. Most requests reserve nothing, and take no lock.
    fn recount(&self, old: usize, new: usize) {
        if old != new
            && let Some(owner) = self.owner
        {
            self.account.reserved_by_owner.lock().replace(owner, old, new);
        }
    }
}

impl Drop for Reserved {
    fn drop(&mut self) {
        self.set(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::quota::memory::{Charge, MemoryLimits};

    const MIB: usize = 1 << 20;

    fn accounts(node_bytes: usize, count: usize) -> (Arc<Pool>, Vec<Arc<Account>>) {
        let pool = Arc::new(Pool::new(MemoryLimits { node_bytes, tenant_bytes: node_bytes }));
        let accounts = (0..count).map(|_| Arc::new(Account::new(Arc::clone(&pool)))).collect();
        (pool, accounts)
    }

    /// Reserves as much as a tenant gets, in MiB.
    fn take_all(account: &Account) -> usize {
        while account.reserve(MIB) {}
        account.reserved() / MIB
    }

    #[test]
    fn each_tenant_leaves_room_for_the_next_one_and_all_leave_half_for_messages() {
        let (pool, accounts) = accounts(1024 * MIB, 12);
        let taken: Vec<_> = accounts.iter().map(|account| take_all(account)).collect();
        assert_eq!(taken[..4], [256, 128, 64, 32]);
        assert!(pool.reserved() <= 512 * MIB && pool.unreserved() >= 512 * MIB / 5 * 4);
        let last = accounts.last().unwrap();
        last.release(last.reserved());
        assert!(last.reserve(TENANT_RESERVED_BYTES_MIN), "something is free for everybody");
        assert!(!last.reserve(MIB));
        accounts[0].release(256 * MIB);
        assert!(last.reserve(64 * MIB), "what is given back is free for all");
    }

    #[test]
    fn a_tenant_reserves_half_of_its_own_bound_and_has_the_rest_for_messages() {
        let (_, accounts) = accounts(1024 * MIB, 2);
        let [own, other] = accounts.as_slice() else { panic!() };
        own.set_own_max(Some(32 * MIB as u64));
        assert_eq!(take_all(own), 16);
        let mut messages = Charge::new(Arc::clone(own));
        messages.set_held(16 * MIB);
        assert_eq!((own.holder_capacity(), other.holder_capacity()), (usize::MAX, usize::MAX));
        messages.set_held(17 * MIB);
        assert_eq!((own.holder_capacity(), other.holder_capacity()), (16 * MIB, usize::MAX));
    }

    #[test]
    fn while_queues_exceed_their_memory_only_light_tenants_reserve_more() {
        let (pool, accounts) = accounts(128 * MIB, 2);
        let [greedy, other] = accounts.as_slice() else { panic!() };
        let mut messages = Charge::new(Arc::clone(greedy));
        messages.set_held(96 * MIB);
        assert_eq!(take_all(greedy), 19, "the free memory, and a sixteenth of all");
        assert_eq!(take_all(other), 8);
        messages.set_held(pool.unreserved());
        assert!(other.reserve(MIB), "the queues have made room");
    }

    #[test]
    fn spare_buffers_leave_most_of_the_memory_free() {
        let (pool, accounts) = accounts(64 * MIB, 1);
        let mut sessions: Vec<_> = (0..20).map(|_| Reserved::new(Arc::clone(&accounts[0]))).collect();
        assert_eq!(sessions.iter_mut().filter_map(|one| one.add_spare(MIB).then_some(())).count(), 6);
        assert!(sessions[10].resize(9 * MIB), "there is room for what is needed");
        assert!(!sessions[11].add_spare(MIB));
        drop(sessions);
        assert_eq!(pool.reserved(), 0);
    }

    #[test]
    fn a_reservation_changes_its_size_and_ends_with_its_owner() {
        let (pool, accounts) = accounts(64 * MIB, 1);
        let mut reserved = Reserved::new(Arc::clone(&accounts[0]));
        assert!(reserved.resize(16 * MIB) && !reserved.resize(17 * MIB));
        assert!(reserved.resize(3 * MIB));
        assert_eq!((accounts[0].reserved(), pool.reserved()), (3 * MIB, 3 * MIB));
        drop(reserved);
        assert_eq!((accounts[0].reserved(), pool.reserved()), (0, 0));
    }
}
