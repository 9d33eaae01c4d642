//! The scheduler's running totals over the outgoing queues of all tenants, updated after each change of a queue.

use std::sync::Arc;

use super::super::longest::LongestQueues;
use super::Flow;
use crate::keys::TenantKey;
use crate::limits::GRANTED_SHARE_DIVISOR;
use crate::quota::memory::Pool;

/// Totals over all tenants, updated after each change of a queue.
#[derive(Debug, Default)]
pub(super) struct Sums {
    /// Number of tenants with queued bytes that take turns.
    pub(super) active: usize,
    pub(super) bytes: usize,
    pub(super) held: usize,
    pub(super) longest: LongestQueues,
}

impl Sums {
    /// Applies the changes of a tenant's lanes since the last call, and charges its memory.
    pub(super) fn update(&mut self, tenant: TenantKey, flow: &mut Flow, pool: Option<&Arc<Pool>>) {
        let bytes = flow.lanes.bytes();
        let held = flow.lanes.held();
        self.bytes = self.bytes - flow.bytes + bytes;
        self.held = self.held - flow.held + held;
        let was_active = flow.is_active();
        flow.bytes = bytes;
        flow.held = held;
        flow.charge(tenant, pool);
        self.active = self.active + usize::from(flow.is_active()) - usize::from(was_active);
        let rank = LongestQueues::rank(held * GRANTED_SHARE_DIVISOR as usize, flow.part);
        if rank != flow.rank {
            self.longest.set(tenant, flow.rank, rank);
            flow.rank = rank;
        }
    }
}
