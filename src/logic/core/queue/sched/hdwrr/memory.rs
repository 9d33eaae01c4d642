//! Charges the frames that are queued for another broker to their tenants' memory accounts, and drops frames of tenants
//! above their limits.
//!
//! A queue checks its tenant's memory limit once per step of new bytes, and charges whole steps. So a message costs one
//! comparison, shared counters are rarely touched, and light traffic never touches them.

use std::sync::Arc;

use super::super::{DropReason, Drops, QueuedFrame};
use super::{Flow, Hdwrr};
use crate::keys::TenantKey;
use crate::limits::{MEMORY_STEP_BYTES, SESSION_CONTROL_QUEUE_BYTES_MIN};
use crate::name::Class;
use crate::queue::sched::Backlog;
use crate::quota::memory::{Charge, Pool};
use crate::time::Time;

/// Charge of one tenant's queue.
#[derive(Debug)]
pub(super) struct Share {
    charge: Charge,
    /// Bytes that may arrive before the next check.
    credit: usize,
}

impl Share {
    const fn new(charge: Charge) -> Self {
        Self { charge, credit: 0 }
    }

    /// Returns true if the tenant may not hold `bytes` more here. The queue may always grow to `capacity_min` bytes.
    fn lacks_memory(&mut self, held: usize, bytes: usize, capacity_min: usize) -> bool {
        if let Some(left) = self.credit.checked_sub(bytes) {
            self.credit = left;
            return false;
        }

        // The local credit is used up, so the shared account decides.
        let capacity = self.charge.account().holder_capacity().max(capacity_min);
        let Some(left) = capacity.checked_sub(held + bytes) else {
            self.credit = 0;
            return true;
        };
        self.credit = left.min(MEMORY_STEP_BYTES);
        false
    }
}

impl Flow {
    /// Returns true if the tenant's account has no memory for a frame. Pinned frames, such as records and responses of
    /// brokers, have the same minimum capacity as responses to clients.
    pub(super) fn lacks_memory_for(
        &mut self,
        frame: &QueuedFrame,
        tenant: TenantKey,
        pool: Option<&Arc<Pool>>,
    ) -> bool {
        if self.held_bytes + frame.held() <= MEMORY_STEP_BYTES {
            return false;
        }
        self.open_share(tenant, pool);
        let capacity_min = if frame.pinned { SESSION_CONTROL_QUEUE_BYTES_MIN } else { MEMORY_STEP_BYTES };
        self.share.as_mut().is_some_and(|share| share.lacks_memory(self.held_bytes, frame.held(), capacity_min))
    }

    pub(super) fn charge(&mut self, tenant: TenantKey, pool: Option<&Arc<Pool>>) {
        let held = self.held_bytes;
        if held >= MEMORY_STEP_BYTES {
            self.open_share(tenant, pool);
        }
        if let Some(share) = &mut self.share {
            share.charge.set_held(held);
        }
    }

    fn open_share(&mut self, tenant: TenantKey, pool: Option<&Arc<Pool>>) {
        if self.share.is_none() {
            let account = pool.and_then(|pool| pool.account(tenant));
            self.share = account.map(|account| Share::new(Charge::new(account)));
        }
    }
}

impl Hdwrr {
    /// Charges queued frames to their tenants' accounts in this pool. Must be called before the first push.
    pub fn charge_to(&mut self, pool: Arc<Pool>) {
        self.pool = Some(pool);
    }

    /// Returns the state of one lane.
    #[must_use]
    pub fn backlog(&self, tenant: TenantKey, class: Class, now: Time) -> Backlog {
        let Some(flow) = self.flows.get(&tenant) else { return Backlog::default() };
        let capacity_bytes = flow.share.as_ref().map_or(usize::MAX, |share| share.charge.account().holder_capacity());
        Backlog { expires: flow.is_overloaded(now), ..flow.lanes.backlog(&self.config.classes, class, capacity_bytes) }
    }

    /// Returns the reason for drops in the last push.
    pub const fn last_drop_reason(&self) -> DropReason {
        if self.is_memory_short { DropReason::Memory } else { DropReason::LaneFull }
    }

    /// Drops frames in the lossy lanes of tenants that exceed their memory limits, until each queue is at its part.
    /// Reports them as [`DropReason::Memory`].
    pub fn shed(&mut self, drops: &mut Drops) {
        let mut tenants = Vec::new();
        for (tenant, flow) in &self.flows {
            let held_max = flow.share.as_ref().map_or(usize::MAX, |share| share.charge.account().stalled_holder_max());
            if flow.held_bytes > held_max {
                tenants.push((*tenant, held_max));
            }
        }
        // The order of the map differs between processes.
        tenants.sort_unstable();
        for (tenant, held_max) in tenants {
            let Some(flow) = self.flows.get_mut(&tenant) else { continue };
            flow.lanes.shed(held_max, Some(tenant), drops);
            self.update(tenant);
        }
    }
}
