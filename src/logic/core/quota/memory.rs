//! Accounts for the memory of queued messages and limits it: one pool for the broker, and in it an account for each
//! tenant.
//!
//! Lanes limit the memory of one session or edge. They do not limit the number of sessions that stop reading, or of
//! edges that a tenant fills. So each *holder* charges its memory to its tenant's account, in steps of
//! [`MEMORY_STEP_BYTES`], once for a batch and not for each message. Holders are: a session, for its lanes; an edge,
//! for each tenant with frames in it; a flow of messages that are kept until they are acknowledged; and a session that
//! reads a large message ([`Reading`]).
//!
//! When a tenant exceeds its limit, the lanes of its largest holders, those above an equal share, count as full. Each
//! class has its own rule for a full lane. Smaller holders are not affected. When the pool is nearly used up, the limit
//! of each tenant is an equal share of the pool, so the largest tenants are limited first. The last sixteenth of the
//! pool is kept for short queues. When the pool is used up, every holder is limited to one step, unless its tenant is
//! *light*: it uses little of the pool.
//!
//! Guarantees:
//! - Charged memory is released with the lanes.
//! - A tenant below its share is not limited until only the last sixteenth is left. For messages that the tenant's
//!   sessions read, the limit is half of that share.
//! - Use beyond the pool is bounded: one step for every holder, capacity that was granted earlier, one message for each
//!   otherwise empty lane and flow, two partly read messages for each tenant, one share for all light tenants, and
//!   the tenants' overdrafts.
//!
//! A payload for many targets is charged to each of them in full. Memory that stays in use beside messages is reserved
//! by tenants ([`Reserved`]), or set aside by the node ([`SetAside`]).
//!
//! A batch checks the remaining capacity once, and charges once for everything that it has queued. Once a second, the
//! task of a blocked session drops the messages above the session's share.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};

use hashbrown::HashMap;
use parking_lot::{Mutex, RwLock};

use crate::keys::TenantKey;
use crate::limits::{
    BURST_DIVISOR, BURSTS_KEPT_DIVISOR, COPY_FRAMES_DIVISOR, LIGHT_NODE_DIVISOR, MEMORY_BYTES_DEFAULT,
    MEMORY_STEP_BYTES,
};

mod aside;
mod names;
mod overdraft;
mod reading;
mod reserved;
mod trim;

pub use aside::{Loan, SetAside};
use names::BytesByOwner;
pub(crate) use names::ClaimOutcome;
pub use names::{IdentityClaim, Owner};
use overdraft::Overdraft;
pub use reading::{ReadGrant, Reading};
pub use reserved::Reserved;
pub use trim::Trim;

/// Divisor of the memory for messages. When less than that part is free, each tenant is limited to an equal share.
const SHORTAGE_PARTS: usize = 8;

/// Memory limits of a node and of any one tenant, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemoryLimits {
    /// Limit for the whole node.
    pub node_bytes: usize,
    /// Limit for each tenant.
    pub tenant_bytes: usize,
}

impl MemoryLimits {
    /// Returns limits for a node with this much memory. Each tenant may hold half of it.
    #[must_use]
    pub const fn of_node(node_bytes: usize) -> Self {
        Self { node_bytes, tenant_bytes: node_bytes / 2 }
    }
}

impl Default for MemoryLimits {
    fn default() -> Self {
        Self::of_node(MEMORY_BYTES_DEFAULT)
    }
}

/// Memory in use, in bytes.
#[derive(Debug, Default)]
struct Usage {
    used: AtomicUsize,
    /// Reserved bytes, which are not part of `used`.
    reserved: AtomicUsize,
    /// Number of tenants with charged memory, or of holders of one tenant.
    holders: AtomicUsize,
}

/// Memory in use by all holders of a node.
#[derive(Debug)]
pub struct Pool {
    usage: Usage,
    /// Part of the charged memory for messages that sessions read.
    reading: AtomicUsize,
    aside: AtomicUsize,
    /// Part of `aside` that is in [`Loan`]s.
    lent: AtomicUsize,
    node_max: AtomicUsize,
    tenant_max: AtomicUsize,
    /// Accounts by tenant key, for callers that know only the key.
    accounts: RwLock<HashMap<TenantKey, Weak<Account>>>,
}

impl Default for Pool {
    fn default() -> Self {
        Self::new(MemoryLimits::default())
    }
}

impl Pool {
    /// Returns an empty pool.
    #[must_use]
    pub fn new(bounds: MemoryLimits) -> Self {
        Self {
            usage: Usage::default(),
            reading: AtomicUsize::new(0),
            aside: AtomicUsize::new(0),
            lent: AtomicUsize::new(0),
            node_max: AtomicUsize::new(bounds.node_bytes),
            tenant_max: AtomicUsize::new(bounds.tenant_bytes),
            accounts: RwLock::default(),
        }
    }

    /// Opens an account for a tenant. [`Self::account`] finds it from now on.
    #[must_use]
    pub fn open(self: &Arc<Self>, tenant: TenantKey) -> Arc<Account> {
        let account = Arc::new(Account::new(Arc::clone(self)));
        self.accounts.write().insert(tenant.own(), Arc::downgrade(&account));
        account
    }

    /// Returns the account of a tenant. It is the same for both keys.
    #[must_use]
    pub fn account(&self, tenant: TenantKey) -> Option<Arc<Account>> {
        self.accounts.read().get(&tenant.own())?.upgrade()
    }

    /// Changes the limits. Sessions apply them from their next batch on.
    pub fn set(&self, bounds: MemoryLimits) {
        self.node_max.store(bounds.node_bytes, Ordering::Relaxed);
        self.tenant_max.store(bounds.tenant_bytes, Ordering::Relaxed);
    }

    /// Returns the current limits.
    pub fn limits(&self) -> MemoryLimits {
        MemoryLimits {
            node_bytes: self.node_max.load(Ordering::Relaxed),
            tenant_bytes: self.tenant_max.load(Ordering::Relaxed),
        }
    }

    /// Returns the number of charged bytes.
    pub fn used(&self) -> usize {
        self.usage.used.load(Ordering::Relaxed)
    }

    /// Returns true if so little memory is free that each tenant is limited to an equal share.
    pub fn is_short(&self) -> bool {
        self.used() > shortage_threshold(self.unreserved())
    }

    /// Returns the number of bytes below which a tenant is light. All light tenants together hold a small part of the
    /// pool.
    fn light_bytes(&self) -> usize {
        self.limits().node_bytes / LIGHT_NODE_DIVISOR / self.usage.holders.load(Ordering::Relaxed).max(1)
    }

    /// Returns the limit of one tenant: its configured limit, or an equal share of the pool if that is smaller and more
    /// than seven eighths of the pool are used.
    fn budget(&self, used: usize) -> usize {
        let node_bytes = self.unreserved();
        let tenant_bytes = self.limits().tenant_bytes;
        if used <= shortage_threshold(node_bytes) {
            return tenant_bytes;
        }
        tenant_bytes.min(long_queues_max(node_bytes) / self.usage.holders.load(Ordering::Relaxed).max(1))
    }
}

/// Returns the use of the memory for messages above which it is short.
const fn shortage_threshold(pool_bytes: usize) -> usize {
    pool_bytes / SHORTAGE_PARTS * (SHORTAGE_PARTS - 1)
}

/// Returns the part of the memory for messages that long queues may take. Stalled sessions would otherwise use it all
/// up, and leave no capacity for bursts to active sessions.
const fn long_queues_max(pool_bytes: usize) -> usize {
    pool_bytes - pool_bytes / BURSTS_KEPT_DIVISOR
}

/// Memory in use by the holders of one tenant.
#[derive(Debug)]
pub struct Account {
    pool: Arc<Pool>,
    usage: Usage,
    /// Limit from the tenant's section. The node's limit for any tenant applies, too.
    own_max: AtomicUsize,
    /// Part of the reserved memory that has an owner.
    reserved_by_owner: Mutex<BytesByOwner>,
    /// Part of the charged memory for messages that sessions read.
    reading_by_owner: Mutex<BytesByOwner>,
    overdraft: Overdraft,
}

impl Account {
    /// Returns an empty account that only the pool limits.
    #[must_use]
    pub fn new(pool: Arc<Pool>) -> Self {
        Self {
            pool,
            usage: Usage::default(),
            own_max: AtomicUsize::new(usize::MAX),
            reserved_by_owner: Mutex::default(),
            reading_by_owner: Mutex::default(),
            overdraft: Overdraft::default(),
        }
    }

    /// Changes the limit from the tenant's section, in bytes; `None` for no such limit. Sessions apply it from their
    /// next batch on.
    pub(crate) fn set_own_max(&self, bytes: Option<u64>) {
        let bytes = match bytes {
            Some(bytes) => usize::try_from(bytes).unwrap_or(usize::MAX),
            None => usize::MAX,
        };
        self.own_max.store(bytes, Ordering::Relaxed);
    }

    /// Returns the tenant's limit in bytes: the lesser of the limits of node and section.
    pub fn max(&self) -> usize {
        self.pool.limits().tenant_bytes.min(self.own_max.load(Ordering::Relaxed))
    }

    /// Returns the number of charged bytes.
    pub fn used(&self) -> usize {
        self.usage.used.load(Ordering::Relaxed)
    }

    /// Returns the number of bytes that one holder may have before its lanes count as full; `usize::MAX` if there is no
    /// shortage.
    pub fn holder_capacity(&self) -> usize {
        let pool_used = self.pool.used();
        let pool_bytes = self.pool.unreserved();
        if pool_used <= long_queues_max(pool_bytes) || self.used() < self.pool.light_bytes() {
            self.holder_share(pool_used)
        } else if pool_used < pool_bytes {
            // Only the memory for bursts is left, so queues must stay short.
            self.holder_share(pool_used).min(pool_bytes / BURST_DIVISOR).max(MEMORY_STEP_BYTES)
        } else {
            MEMORY_STEP_BYTES
        }
    }

    /// Returns true if the tenant's queued frames must take no more memory than is charged for them.
    pub fn is_tight(&self) -> bool {
        self.used() > 0 && self.pool.used() > self.pool.unreserved() / COPY_FRAMES_DIVISOR
    }

    /// Returns the number of bytes that all holders of the tenant may have now.
    pub fn messages_max(&self) -> usize {
        self.budget(self.pool.used())
    }

    /// Returns true if the tenant's holders have more than [`Self::messages_max`].
    pub fn exceeds_limit(&self) -> bool {
        self.used() > self.messages_max()
    }

    /// Returns the number of bytes that a holder may keep if it sends nothing; `usize::MAX` unless its tenant exceeds
    /// its limit.
    pub fn stalled_holder_max(&self) -> usize {
        self.holder_share(self.pool.used())
    }

    /// Returns the tenant's limit for messages, given the bytes that the whole pool has charged.
    fn budget(&self, pool_used: usize) -> usize {
        let unreserved = self.max() - self.reserved().min(self.max() / 2);
        self.pool.budget(pool_used).min(unreserved)
    }

    /// Returns the limit of one holder: an equal share of the tenant's budget, or `usize::MAX` while the tenant is
    /// within that budget.
    fn holder_share(&self, pool_used: usize) -> usize {
        let budget = self.budget(pool_used);
        if self.used() <= budget {
            return usize::MAX;
        }
        (budget / self.usage.holders.load(Ordering::Relaxed).max(1)).max(MEMORY_STEP_BYTES)
    }

    fn charge(&self, bytes: usize) {
        // `AcqRel` orders the last release after the first charge, so that the pool's `holders` never drops below zero.
        if self.usage.used.fetch_add(bytes, Ordering::AcqRel) == 0 {
            self.pool.usage.holders.fetch_add(1, Ordering::AcqRel);
        }
        self.pool.usage.used.fetch_add(bytes, Ordering::Relaxed);
    }

    fn uncharge(&self, bytes: usize) {
        if self.usage.used.fetch_sub(bytes, Ordering::AcqRel) == bytes {
            self.pool.usage.holders.fetch_sub(1, Ordering::AcqRel);
        }
        self.pool.usage.used.fetch_sub(bytes, Ordering::Relaxed);
    }
}

/// Memory that one holder has charged to its tenant. It is released on drop.
#[derive(Debug)]
pub struct Charge {
    account: Arc<Account>,
    charged: usize,
}

impl Charge {
    /// Returns an empty charge.
    #[must_use]
    pub const fn new(account: Arc<Account>) -> Self {
        Self { account, charged: 0 }
    }

    /// Returns the tenant's account.
    pub fn account(&self) -> &Account {
        &self.account
    }

    /// Charges the memory that is held now, in whole steps. Less than a step is free.
    pub fn set_held(&mut self, held: usize) {
        let due = held - held % MEMORY_STEP_BYTES;
        let before = std::mem::replace(&mut self.charged, due);
        if due > before {
            self.account.usage.holders.fetch_add(usize::from(before == 0), Ordering::Relaxed);
            self.account.charge(due - before);
        } else if due < before {
            self.account.usage.holders.fetch_sub(usize::from(due == 0), Ordering::Relaxed);
            self.account.uncharge(before - due);
        }
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.set_held(0);
    }
}

#[cfg(test)]
mod tests;
