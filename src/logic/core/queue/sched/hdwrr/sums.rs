//! The scheduler's running totals over the outgoing queues of all tenants, updated after each change of a queue.

use std::sync::Arc;

use super::Flow;
use crate::keys::TenantKey;
use crate::name::Class;
use crate::quota::memory::Pool;

/// Totals over all tenants, updated after each change of a queue.
#[derive(Debug, Default)]
pub(super) struct Sums {
    /// Number of tenants that have queued bytes and are being scheduled.
    pub(super) active: usize,
    /// Queued bytes.
    pub(super) bytes: usize,
    /// Queued bytes, with the bookkeeping of every frame.
    pub(super) held: usize,
    /// Part of `held` that counts towards a full edge.
    pub(super) counted: usize,
    /// Sent bytes of unfinished frames.
    pub(super) begun: usize,
}

impl Sums {
    /// Applies the changes of a tenant's lanes since the last call, and charges its memory. The caller updates
    /// `active`.
    pub(super) fn update(&mut self, tenant: TenantKey, flow: &mut Flow, pool: Option<&Arc<Pool>>) {
        let bytes = flow.lanes.bytes();
        let held = flow.lanes.held();
        let begun = flow.lanes.begun_bytes();
        let counted = held - flow.lanes.lane(Class::Live).held().saturating_sub(flow.backpressure.frame_bytes_max());
        self.counted = self.counted - flow.counted_bytes + counted;
        flow.counted_bytes = counted;
        self.bytes = self.bytes - flow.bytes + bytes;
        self.held = self.held - flow.held_bytes + held;
        self.begun = self.begun - flow.begun_bytes + begun;
        flow.bytes = bytes;
        flow.held_bytes = held;
        flow.begun_bytes = begun;
        flow.charge(tenant, pool);
    }
}
