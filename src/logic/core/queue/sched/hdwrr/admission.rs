//! Admission control for the queues of an edge. A flood must never keep another tenant's frames out.
//!
//! The limit for all lanes is a threshold, which the tenants in the scheduler share by weight. A frame enters if,
//! before it is counted, one of these conditions holds:
//!
//! - The edge is below the threshold.
//! - The tenant is below its share.
//! - The lane is nearly empty.
//!
//! So the size of a frame does not matter, and no frame is dropped for another tenant. Otherwise the frame is refused.
//!
//! A `live` lane must hold a burst whatever else the edge holds, so it has no share. It must not fill the edge for
//! other tenants either. So it counts only with its largest frame, which is the most that the peer holds of it.
//!
//! The tenant's memory account limits the frames beyond the threshold. The peer's memory for unfinished frames limits
//! the large ones too, because the peer would close the bridge.

use super::super::classes::Pressure;
use super::super::{Drops, Pushed, QueuedFrame};
use super::{Flow, Hdwrr};
use crate::keys::TenantKey;
use crate::limits::{EDGE_UNFINISHED_BYTES_MAX, MEMORY_STEP_BYTES};
use crate::name::Class;
use crate::time::Time;

/// Size below which a lane is nearly empty, and up to which a frame is small, in bytes.
const SMALL_BYTES: usize = MEMORY_STEP_BYTES;

impl Hdwrr {
    /// Queues a frame. The result contains drops in its own lane. Drops in the tenant's other lanes are added to
    /// `drops`.
    pub fn push(
        &mut self,
        tenant: TenantKey,
        class: Class,
        frame: QueuedFrame,
        now: Time,
        drops: &mut Drops,
    ) -> Pushed {
        if frame.is_empty() {
            return Pushed::Queued;
        }
        if !self.flows.contains_key(&tenant) {
            self.add_flow(tenant);
        }
        let pushed = self.push_to_flow(tenant, class, frame, now, drops);
        if pushed != Pushed::Queued
            && class == Class::Live
            && let Some(flow) = self.flows.get_mut(&tenant)
        {
            flow.on_live_drop(now);
        }
        self.update(tenant);
        if !self.throttled.is_empty() {
            self.unthrottle_if_earlier(tenant, now);
        }
        pushed
    }

    /// Returns true if `held` bytes are at least the tenant's share of the threshold.
    pub(super) fn reaches_share(&self, flow: &Flow, held: usize) -> bool {
        held as u128 * u128::from(self.weight_sum) >= self.config.held_bytes_max as u128 * u128::from(flow.weight)
    }

    fn push_to_flow(
        &mut self,
        tenant: TenantKey,
        class: Class,
        mut frame: QueuedFrame,
        now: Time,
        drops: &mut Drops,
    ) -> Pushed {
        let is_full = self.sums.counted >= self.config.held_bytes_max;
        let may_enter = !is_full || self.may_exceed(tenant, class, &frame);
        let Some(flow) = self.flows.get_mut(&tenant) else { return Pushed::DroppedNewest };
        let config = &self.config.classes;
        if !may_enter && class == Class::Live {
            self.is_memory_short = false;
            return Pushed::DroppedNewest;
        }

        // Below the threshold, an empty queue takes any one frame, so that a tenant without memory never stalls.
        let needs_memory = is_full || flow.held_bytes > 0;
        self.is_memory_short = needs_memory && flow.lacks_memory_for(&frame, tenant, self.pool.as_ref());
        if self.is_memory_short {
            let has_freed_memory = may_enter && flow.displace_lossy(tenant, class, &frame, is_full, drops);
            if !has_freed_memory {
                let frame_bytes = frame.held();
                let pushed = flow.lanes.push_in_place(config, class, frame, now);
                if class == Class::Live && pushed != Pushed::DroppedNewest {
                    flow.backpressure.note_frame(frame_bytes);
                }
                return pushed;
            }
        }

        let lane_held = flow.lanes.lane(class).held();
        if class == Class::Live {
            flow.backpressure.on_push(lane_held, frame.held(), config.steady_bytes_max(), now);
        }
        // The limit of a reliable lane is a threshold too. Small frames would otherwise keep a large one out.
        if class.is_reliable() && may_enter && frame.len() > SMALL_BYTES && lane_held < config.lane_max(class) {
            frame.admitted = true;
        }

        if !may_enter {
            return Pushed::DroppedNewest;
        }
        let pressure = Pressure { excess: 0, is_memory_short: self.sums.held > self.config.held_bytes_max / 2 };
        flow.lanes.push(config, class, frame, pressure, now)
    }

    /// Returns true if a frame may enter although the edge is full.
    fn may_exceed(&self, tenant: TenantKey, class: Class, frame: &QueuedFrame) -> bool {
        // Lossy floods leave half of the peer's memory to reliable frames.
        let unfinished_max = EDGE_UNFINISHED_BYTES_MAX / if class.is_reliable() { 1 } else { 2 };
        if frame.len() > SMALL_BYTES && self.sums.counted + self.sums.begun + frame.len() > unfinished_max {
            return false;
        }
        let Some(flow) = self.flows.get(&tenant) else { return false };
        class == Class::Live
            || flow.lanes.lane(class).held() < SMALL_BYTES
            || !self.reaches_share(flow, flow.counted_bytes)
    }
}

impl Flow {
    /// Frees memory for a reliable frame by dropping the tenant's own lossy frames. Returns true if the frame may
    /// enter.
    ///
    /// The tenant's own flood would otherwise take each byte as soon as it is free.
    fn displace_lossy(
        &mut self,
        tenant: TenantKey,
        class: Class,
        frame: &QueuedFrame,
        is_edge_full: bool,
        drops: &mut Drops,
    ) -> bool {
        let reliable = self.lanes.lane(Class::Ctrl).held() + self.lanes.lane(Class::Bulk).held();
        let lossy = self.held_bytes - reliable;
        // The frame may be larger than all that it displaces only where an empty queue would take it.
        let fits = lossy >= frame.held() || (!is_edge_full && reliable < SMALL_BYTES);
        // Lossy frames yield only while they hold more memory than the reliable lane.
        if !class.is_reliable() || lossy <= self.lanes.lane(class).held() || !fits {
            return false;
        }
        self.lanes.shed(self.held_bytes.saturating_sub(frame.held()), Some(tenant), drops);
        true
    }
}
