//! Schedules the frames of other tenants for a session that *observes* them, that is, subscribes to their subjects.
//! Frames wait in *lanes*, one bounded queue for each tenant and class.
//!
//! Every tenant has its own lanes, so a flood of one tenant drops no messages of another. Tenants take turns by bytes:
//! the one that was served least is next (start-time fair queueing, Goyal et al. 1996). A turn ends with a whole frame,
//! because the stream of a session has no slices.

use std::collections::BTreeSet;

use bytes::Bytes;
use hashbrown::HashMap;

use super::classes::{ClassConfig, ClassQueue, ClassSlice, Pressure};
use super::{Drops, Pushed, QueuedFrame};
use crate::keys::TenantKey;
use crate::limits::OBSERVED_LANE_BYTES_MIN;
use crate::name::Class;
use crate::time::Time;

/// Bytes after which another tenant with queued frames is served.
const TURN_BYTES: usize = 16 * 1024;

/// Returns the length of a turn: the `unfinished` bytes of a partly sent frame, or a whole turn.
pub(super) const fn turn_bytes(unfinished: usize) -> usize {
    if unfinished > 0 { unfinished } else { TURN_BYTES }
}

/// Tenant of a turn, or `None` for the session's own.
pub(super) type TurnOwner = Option<TenantKey>;

#[derive(Debug, Default)]
struct ObservedTenant {
    queue: ClassQueue,
    /// Start tag of the tenant's next turn: the virtual time at its first frame, plus the bytes served since.
    served: u64,
}

/// Lanes of all other tenants with queued frames.
#[derive(Debug, Default)]
pub(super) struct ObservedLanes {
    queues: HashMap<TenantKey, ObservedTenant>,
    /// One entry for each tenant in `queues`, sorted by [`ObservedTenant::served`].
    order: BTreeSet<(u64, TenantKey)>,
    /// Bytes served of the session's own tenant, in the same count.
    own_served: u64,
    /// Start tag of the latest turn. New tenants begin here, so idle time earns no credit.
    virtual_time: u64,
    /// Bytes held, with the bookkeeping of frames.
    held: usize,
    /// Tenant of a partly sent frame.
    mid_frame_tenant: TurnOwner,
}

impl ObservedLanes {
    pub(super) fn is_empty(&self) -> bool {
        self.queues.is_empty()
    }

    pub(super) const fn held(&self) -> usize {
        self.held
    }

    /// Queues a frame of `tenant` by the rule of its class. All observed tenants together have the same capacity as the
    /// session's own tenant.
    pub(super) fn push(
        &mut self,
        config: &ClassConfig,
        tenant: TenantKey,
        class: Class,
        frame: QueuedFrame,
        is_memory_short: bool,
        now: Time,
    ) -> Pushed {
        let count = self.queues.len() + usize::from(!self.queues.contains_key(&tenant));
        let lane_bytes_max = config.lane_bytes_max.map(|bytes| (bytes / count).max(OBSERVED_LANE_BYTES_MIN.min(bytes)));
        let config = ClassConfig { lane_bytes_max, ..config.clone() };
        let observed = self.queues.entry(tenant).or_insert_with(|| {
            self.order.insert((self.virtual_time, tenant));
            ObservedTenant { queue: ClassQueue::default(), served: self.virtual_time }
        });
        let before = observed.queue.held();
        let pushed = if is_memory_short {
            observed.queue.push_in_place(&config, class, frame, now)
        } else {
            observed.queue.push(&config, class, frame, Pressure { excess: 0, is_memory_short: false }, now)
        };
        self.held = self.held + observed.queue.held() - before;
        self.remove_if_empty(tenant);
        pushed
    }

    /// Returns the next tenant. One with a partly sent frame continues.
    pub(super) fn next(&self, own_is_empty: bool) -> TurnOwner {
        let (served, tenant) = *self.order.first()?;
        if self.mid_frame_tenant.is_some() {
            return self.mid_frame_tenant;
        }
        // The session's own tenant wins a tie.
        if own_is_empty || served < self.own_served.max(self.virtual_time) { Some(tenant) } else { None }
    }

    pub(super) const fn is_mid_frame(&self) -> bool {
        self.mid_frame_tenant.is_some()
    }

    /// Notes that `bytes` of the session's own tenant were sent.
    pub(super) fn charge_own(&mut self, bytes: usize) {
        self.virtual_time = self.own_served.max(self.virtual_time);
        self.own_served = self.virtual_time + bytes as u64;
    }

    pub(super) fn pop_slice(
        &mut self,
        config: &ClassConfig,
        tenant: TenantKey,
        max_bytes: usize,
        now: Time,
        out: &mut Vec<Bytes>,
        drops: &mut Drops,
    ) -> Option<ClassSlice> {
        let observed = self.queues.get_mut(&tenant)?;
        let before = observed.queue.held();
        let turn_bytes = turn_bytes(observed.queue.unfinished_bytes());
        let slice = observed.queue.pop_slice(config, max_bytes.min(turn_bytes), Some(tenant), now, out, drops);
        self.held = self.held + observed.queue.held() - before;

        // The start tag is the sort key, so the tenant is reinserted with its new tag.
        self.order.remove(&(observed.served, tenant));
        self.virtual_time = self.virtual_time.max(observed.served);
        observed.served += slice.map_or(0, |slice| slice.bytes as u64);
        self.mid_frame_tenant = if slice.is_some_and(|slice| !slice.ends_frame) { Some(tenant) } else { None };
        self.order.insert((observed.served, tenant));
        self.remove_if_empty(tenant);
        slice
    }

    pub(super) fn unfinished_bytes(&self) -> usize {
        self.queues.values().map(|observed| observed.queue.unfinished_bytes()).sum()
    }

    /// Drops the oldest `live` and `tele` messages until each tenant holds at most an equal part of `held_max`.
    pub(super) fn shed(&mut self, held_max: usize, drops: &mut Drops) {
        let part = held_max / self.queues.len().max(1);
        for tenant in self.tenants() {
            let Some(observed) = self.queues.get_mut(&tenant) else { continue };
            let before = observed.queue.held();
            observed.queue.shed(part, Some(tenant), drops);
            self.held = self.held + observed.queue.held() - before;
            self.remove_if_empty(tenant);
        }
    }

    /// Drops all frames and reports them as `Gone`.
    pub(super) fn clear(&mut self, drops: &mut Drops) {
        for tenant in self.tenants() {
            if let Some(mut observed) = self.queues.remove(&tenant) {
                observed.queue.clear(Some(tenant), drops);
            }
        }
        *self = Self::default();
    }

    fn tenants(&self) -> Vec<TenantKey> {
        self.order.iter().map(|(_, tenant)| *tenant).collect()
    }

    /// Forgets a tenant without queued frames.
    fn remove_if_empty(&mut self, tenant: TenantKey) {
        if let Some(observed) = self.queues.get(&tenant)
            && observed.queue.is_empty()
        {
            self.order.remove(&(observed.served, tenant));
            self.queues.remove(&tenant);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::queue::inbox::Lanes;
    use crate::queue::sched::SessionLanes;

    const NOW: Time = Time(1);

    fn frame(tenant: u8, bytes: usize) -> QueuedFrame {
        QueuedFrame::new(Bytes::from(vec![tenant; bytes]))
    }

    /// Reads `bytes`, and returns the number of bytes of each of three tenants.
    fn read(lanes: &mut SessionLanes, bytes: usize, drops: &mut Drops) -> [usize; 3] {
        let mut parts = Vec::new();
        let mut counts = [0; 3];
        lanes.fill(bytes, NOW, &mut parts, drops);
        parts.iter().for_each(|part| counts[usize::from(part[0])] += part.len());
        counts
    }

    fn lanes() -> SessionLanes {
        SessionLanes::new(ClassConfig::new(1 << 20)).for_tenant(TenantKey(0))
    }

    #[test]
    fn a_flood_of_one_tenant_drops_only_its_own_messages_and_keeps_to_its_turns() {
        let mut lanes = lanes();
        let mut drops = Drops::new();
        let mut flood_lost = 0;
        for round in 0..4_000 {
            if let Pushed::DroppedOldest { frames, .. } =
                lanes.push_for_tenant(TenantKey(1), Class::Live, frame(1, 1_000), NOW)
            {
                flood_lost += frames;
            }
            if round % 10 == 0 {
                assert_eq!(lanes.push_for_tenant(TenantKey(2), Class::Live, frame(2, 100), NOW), Pushed::Queued);
                assert_eq!(lanes.push_for_tenant(TenantKey(0), Class::Live, frame(0, 100), NOW), Pushed::Queued);
            }
        }
        assert!(flood_lost > 2_000);
        let [own, flood, other] = read(&mut lanes, 250_000, &mut drops);
        assert_eq!((own, other), (40_000, 40_000), "both have all of theirs beside {flood} bytes of the flood");
        while read(&mut lanes, 70_000, &mut drops).iter().sum::<usize>() > 0 {}
        assert!(drops.is_empty() && lanes.is_empty());
    }

    #[test]
    fn backlogged_tenants_get_equal_parts_and_frames_stay_whole() {
        let mut lanes = lanes();
        let mut drops = Drops::new();
        for tenant in 0..3 {
            for _ in 0..10 {
                let pushed =
                    lanes.push_for_tenant(TenantKey(u32::from(tenant)), Class::Bulk, frame(tenant, 30_000), NOW);
                assert_eq!(pushed, Pushed::Queued);
            }
        }
        let mut all = [0; 3];
        let mut parts = Vec::new();
        while all.iter().sum::<usize>() < 450_000 {
            parts.clear();
            lanes.fill(7_000, NOW, &mut parts, &mut drops);
            parts.iter().for_each(|part| all[usize::from(part[0])] += part.len());
        }
        assert!(all.iter().all(|bytes| (120_000..=180_000).contains(bytes)), "{all:?}");
        lanes.clear_classes(&mut drops);
        let tenants: Vec<_> = drops.iter().map(|drop| drop.tenant).collect();
        assert_eq!(tenants, [None, Some(TenantKey(1)), Some(TenantKey(2))]);
    }
}
