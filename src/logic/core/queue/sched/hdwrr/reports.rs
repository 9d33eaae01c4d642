//! Reads the state of an edge's queues for reports. Scheduling decisions do not use these functions.

use super::Hdwrr;
use crate::keys::TenantKey;
use crate::name::Class;
use crate::time::Time;

impl Hdwrr {
    /// Returns each tenant with queued frames, and the time at which its oldest frame was queued, in any order.
    pub fn waiting_since(&self) -> impl Iterator<Item = (TenantKey, Time)> {
        self.flows.iter().filter_map(|(tenant, flow)| {
            let oldest = Class::ALL.into_iter().filter_map(|class| flow.lanes.lane(class).oldest_queued_at()).min()?;
            Some((*tenant, oldest))
        })
    }

    /// Returns true if a frame of one of `classes` that was queued at or before `until` has not been sent yet.
    #[must_use]
    pub fn has_unsent_from(&self, classes: &[Class], until: Time) -> bool {
        let mut lanes = self.flows.values().flat_map(|flow| classes.iter().map(|class| flow.lanes.lane(*class)));
        lanes.any(|lane| lane.oldest_queued_at().is_some_and(|since| since <= until))
    }

    /// Returns true if the edge has used three quarters of its limit for all lanes, and the tenant three quarters of
    /// its share of that limit. The tenant can then lose frames outside `live`, although none of its lanes is full.
    #[must_use]
    pub fn is_near_its_share(&self, tenant: TenantKey) -> bool {
        let is_edge_full = self.sums.counted > self.config.held_bytes_max / 4 * 3;
        // Four thirds of the held bytes reach the share exactly if the held bytes reach three quarters of it.
        is_edge_full
            && self
                .flows
                .get(&tenant)
                .is_some_and(|flow| self.reaches_share(flow, flow.counted_bytes + flow.counted_bytes / 3))
    }
}
