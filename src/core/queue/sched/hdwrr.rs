//! Shares a connection between brokers (an *edge*) by hierarchical deficit-weighted round robin: first among tenants by weight,
//! then among each tenant's message classes.
//!
//! As in DRR++ and fq_codel (RFC 8290), a newly backlogged tenant is served first, for one quantum, and then joins the
//! tail of the round. Two rules are stricter here:
//! - A tenant whose queue has emptied keeps its place in the round until its next turn. So small bursts never earn a
//!   second quantum in one round. Unused credit is lost at once. A debt (less than a packet) is cancelled with the
//!   place.
//! - A quantum is spent to the byte, because slices may end inside frames. So shares do not depend on frame sizes.
//!
//! Granted messages of a tenant ([`TenantKey::granted`]) are queued like those of one more tenant, whose quantum is a tenth
//! of the tenant's own. This is less than a packet, so the queue pays for each packet with its next quanta. It keeps its
//! place until the debt is paid, even if it is empty. They use the weight, the memory and the caps of the tenant.
//!
//! Cost: taking a slice visits one tenant, and removes the places of emptied tenants before it. For a packet of granted
//! messages there are ten visits. All places are removed when the last byte is sent.
//!
//! The limit for all lanes together is shared by weight, too, among the tenants with a place. If a new frame exceeds
//! the limit, the part of its tenant decides:
//! - If the tenant is above its part, `live` drops its own oldest frames, and the other classes refuse the new frame.
//! - Otherwise, frames of the tenant with the longest queue for its weight (within a factor of two) are dropped, lossy
//!   classes first, but never a partly sent frame. The new frame is refused only if none of them may be dropped.
//!
//! Tenants may have their own connections ([`Hdwrr::gate`]). While such a connection is missing or busy, its tenant is
//! held: its frames stay queued and count against every limit, but it takes no turns and delays no other tenant.
//!
//! A tenant above a cap ([`Hdwrr::set_terms`]) rests in the same way until the cap has tokens. If only one class is
//! above its cap, the other classes continue. Caps are checked when the tenant has its turn, not when a frame is
//! queued. So the drainer always knows when to return ([`Hdwrr::wakes_at`]).

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use hashbrown::{HashMap, HashSet};

use super::backpressure::Backpressure;
use super::classes::{ClassConfig, ClassQueue, Pressure, quantum};
use super::lane::Lost;
use super::pace::Pace;
use super::{CumulativeAck, DropReason, Drops, Pushed, QueuedFrame};
use crate::keys::TenantKey;
use crate::limits::{
    EDGE_BYTES_DEFAULT, EDGE_LANE_BYTES_MAX, GRANTED_SHARE_DIVISOR, LABEL_BYTES_MAX, SLICE_BYTES_MAX, SPARE_LANES_MAX,
    TENANT_WEIGHT_MAX,
};
use crate::name::Class;
use crate::queue::inbox::Lanes;
use crate::quota::memory::Pool;
use crate::quota::rate::TokenBucket;
use crate::time::Time;

mod memory;
mod reports;
mod sums;
mod turns;

use memory::Share;
use sums::Sums;

/// Largest slice. It leaves room for the header of a slice that opens its lane.
const SLICE_BYTES_DEFAULT: usize = SLICE_BYTES_MAX - 2 - LABEL_BYTES_MAX;
/// Slices per second of a busy slow edge: each lasts half a millisecond. Longer ones wait in the link ahead of other
/// tenants' messages. A wake for every packet doubles the CPU time, and raises their latency, too.
const SLICES_PER_SECOND: u64 = 2000;

/// Limits and units of one edge's scheduler.
#[derive(Clone, Debug)]
pub struct HdwrrConfig {
    /// Limits and weights of every tenant's lanes, and the packet size as the unit of quanta and slices.
    pub classes: ClassConfig,
    /// Largest slice. The scheduler uses at least one packet.
    pub slice_bytes_max: usize,
    /// Limit for all lanes together, counted like the lane limits.
    pub held_bytes_max: usize,
}

impl Default for HdwrrConfig {
    fn default() -> Self {
        Self {
            classes: ClassConfig::new(EDGE_LANE_BYTES_MAX),
            slice_bytes_max: SLICE_BYTES_DEFAULT,
            held_bytes_max: EDGE_BYTES_DEFAULT,
        }
    }
}

/// One slice of one lane of one tenant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Slice {
    /// The tenant.
    pub tenant: TenantKey,
    /// The class.
    pub class: Class,
    /// Bytes added to the output; never zero.
    pub bytes: usize,
    /// Those of them that belong to messages, and not to the brokers' own frames.
    pub message_bytes: usize,
    /// Number of messages that end in the slice.
    pub messages: u64,
    /// False if the slice continues the frame in which the lane's previous one has ended.
    pub begins_frame: bool,
}

/// Queues of one edge.
#[derive(Debug, Default)]
pub struct Hdwrr {
    config: HdwrrConfig,
    flows: HashMap<TenantKey, Box<Flow>>,
    /// Newly backlogged tenants that have not had a turn yet, oldest first.
    new: VecDeque<TenantKey>,
    /// Tenants in the current round.
    old: VecDeque<TenantKey>,
    /// Weights other than one.
    weights: HashMap<TenantKey, u32>,
    /// Caps and class weights of tenants, unless they are the default ones.
    paces: HashMap<TenantKey, Box<Pace>>,
    /// Tenants that rest because they are above a cap, by the end of their rest.
    resting: BTreeSet<(Time, TenantKey)>,
    shaper: Option<TokenBucket>,
    /// Pool to which queued bytes are charged, if any.
    pool: Option<Arc<Pool>>,
    /// True if the last push dropped or refused a frame for lack of memory.
    is_short: bool,
    /// Emptied flows for reuse. They are boxed as in `flows`, so that lanes never move in memory.
    #[expect(clippy::vec_box, reason = "the boxes go back into the map")]
    spare: Vec<Box<Flow>>,
    /// Tenants that may take turns, or `None` for all if there is no gate.
    open: Option<HashSet<TenantKey>>,
    sums: Sums,
    part_sum: u64,
}

/// Queues of one tenant. It has a place in `new` or `old`, unless `is_off` is true.
#[derive(Debug, Default)]
struct Flow {
    lanes: ClassQueue,
    credit: i64,
    /// Part of each round: the weight times [`GRANTED_SHARE_DIVISOR`], or the weight for granted messages.
    part: u32,
    rank: u8,
    /// Queued bytes at the last update.
    bytes: usize,
    held: usize,
    /// True if the tenant's own connection is missing or busy.
    is_held: bool,
    /// End of the rest, if the tenant is above a cap. It is also in `resting` then.
    rests: Option<Time>,
    is_capped: bool,
    share: Option<Share>,
    /// True if the tenant has lost its place because it took no turns.
    is_off: bool,
    backpressure: Backpressure,
}

impl Flow {
    /// Returns true if the tenant takes turns and had queued bytes at the last update.
    const fn is_active(&self) -> bool {
        self.bytes > 0 && self.takes_turns()
    }

    const fn takes_turns(&self) -> bool {
        !self.is_held && self.rests.is_none()
    }

    /// Returns the credit in bytes that the queue gets in each round.
    fn quantum(&self, packet_bytes: usize) -> i64 {
        (quantum(self.part, packet_bytes) / i64::from(GRANTED_SHARE_DIVISOR)).max(1)
    }
}

impl Hdwrr {
    /// Returns an empty scheduler.
    #[must_use]
    pub fn new(config: HdwrrConfig) -> Self {
        Self { config, ..Self::default() }
    }

    /// Queues a frame. The result contains drops in its own lane. Drops in other lanes, of any tenant, are added to
    /// `drops` as `LaneFull`.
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
        self.is_short = false;
        let mut is_known = false;
        if let Some(flow) = self.flows.get_mut(&tenant) {
            is_known = true;
            if flow.is_short_of(&frame, tenant, self.pool.as_ref()) {
                self.is_short = true;
                let pushed = flow.lanes.push_in_place(&self.config.classes, class, frame, now);
                self.sums.update(tenant, flow, self.pool.as_ref());
                return pushed;
            }
        }

        // A tenant within its part takes room from the longest queues. One above it can only displace its own frames.
        let mut excess = self.excess(frame.held());
        let mut own = Lost::default();
        if excess > 0 && !self.is_above_part(tenant, frame.held()) {
            own = self.make_room(frame.held(), tenant, class, drops);
            if self.excess(frame.held()) > 0 {
                drops.add(Some(tenant), class, DropReason::LaneFull, own);
                // The other lanes of the tenant may be empty now.
                self.look_after(tenant);
                return Pushed::DroppedNewest;
            }
            excess = 0;
        }
        if !is_known {
            if excess > 0 {
                // The tenant has no frames that could give way.
                return Pushed::DroppedNewest;
            }
            self.admit(tenant);
        }

        let Some(flow) = self.flows.get_mut(&tenant) else { return Pushed::DroppedNewest };
        let pressure = Pressure { excess, is_short: self.sums.held > self.config.held_bytes_max / 2 };
        if class == Class::Live {
            let before = flow.lanes.lane(class).held();
            let max = self.config.classes.lane_max(class);
            flow.backpressure.pushed(before, frame.held(), max, now);
        }
        let pushed = flow.lanes.push(&self.config.classes, class, frame, pressure, now);
        let rests = flow.rests.is_some();
        self.sums.update(tenant, flow, self.pool.as_ref());
        if rests {
            self.end_early_rest(tenant, now);
        }
        if pushed == Pushed::Queued {
            return own.pushed();
        }
        drops.add(Some(tenant), class, DropReason::LaneFull, own);
        pushed
    }

    /// Declares the urgent frame that was just queued in a tenant's `ctrl` lane to be `ack`. Of two such frames for one flow, only the
    /// newer one is sent.
    pub fn merge_last(&mut self, tenant: TenantKey, ack: CumulativeAck) {
        if let Some(flow) = self.flows.get_mut(&tenant) {
            flow.lanes.lane_mut(Class::Ctrl).merge_last(ack);
            self.sums.update(tenant, flow, self.pool.as_ref());
        }
    }

    /// Moves the next slice to the end of `out`, and adds expired frames to `drops`. Returns `None` if nothing is left,
    /// if the edge is shaped (until [`Self::ready_at`]), or if all tenants are above their caps (until
    /// [`Self::wakes_at`]).
    pub fn next_slice(&mut self, now: Time, out: &mut Vec<Bytes>, drops: &mut Drops) -> Option<Slice> {
        self.wake(now);
        if self.shaper.as_mut().is_some_and(|bucket| bucket.wait_micros(1, now) > 0) {
            return None;
        }
        let packet_bytes = self.config.classes.packet_bytes.max(1);
        let slice_bytes_max = self.config.slice_bytes_max.max(packet_bytes);
        loop {
            let tenant = self.new.front().or_else(|| self.old.front()).copied()?;
            let Some(flow) = self.flows.get_mut(&tenant).filter(|flow| !flow.lanes.is_empty()) else {
                self.pass(tenant);
                continue;
            };
            if !flow.takes_turns() {
                flow.is_off = true;
                self.pop_front();
                continue;
            }
            if flow.is_capped
                && let Some(until) = self.paces.get(&tenant).and_then(|pace| pace.apply_caps(&mut flow.lanes, now))
            {
                self.rest(tenant, until);
                continue;
            }
            let alone = self.sums.active == 1;
            if flow.credit <= 0 && !alone {
                self.requeue(tenant);
                continue;
            }

            // At least one packet is taken. The part above the credit becomes a debt for the next turn.
            let credit = usize::try_from(flow.credit).unwrap_or(0).max(packet_bytes);
            let budget = if alone { slice_bytes_max } else { credit.min(slice_bytes_max) };
            let slice = flow.lanes.pop_slice(&self.config.classes, budget, Some(tenant), now, out, drops);
            let spent = slice.map_or(0, |slice| i64::try_from(slice.bytes).unwrap_or(i64::MAX));
            if slice.is_some_and(|slice| slice.class == Class::Live) {
                let held = flow.lanes.lane(Class::Live).held();
                let max = self.config.classes.lane_max(Class::Live);
                flow.backpressure.read(held, max, now);
            }
            if flow.is_capped
                && let Some(slice) = slice
            {
                charge_caps(&mut self.paces, tenant, slice.class, slice.bytes, now);
            }

            // A tenant that is alone has no debt: a new tenant is served before it anyway.
            flow.credit = if alone { 0 } else { flow.credit.saturating_sub(spent) };
            let ends_turn = flow.credit <= 0 || flow.lanes.is_empty();
            self.sums.update(tenant, flow, self.pool.as_ref());
            if ends_turn {
                self.requeue(tenant);
            }
            if self.sums.active == 0 {
                self.forget_all();
            }
            // There is no slice if all frames have expired. Then the next tenant is tried.
            if let Some(slice) = slice {
                self.charge(slice.bytes, now);
                return Some(Slice {
                    tenant,
                    class: slice.class,
                    bytes: slice.bytes,
                    message_bytes: slice.contents.message_bytes,
                    messages: slice.contents.messages,
                    begins_frame: slice.begins_frame,
                });
            }
        }
    }

    /// Returns the time at which a shaped edge may send the bytes of half a millisecond, since a wake-up for each
    /// packet would cost too much. Returns `None` if it may send now or has nothing to send.
    pub fn ready_at(&mut self, now: Time) -> Option<Time> {
        let bucket = self.shaper.as_mut().filter(|_| self.sums.active > 0)?;
        let turn = (bucket.rate() / SLICES_PER_SECOND).max(1);
        (bucket.wait_micros(1, now) > 0).then(|| now.plus_micros(bucket.wait_micros(turn, now)))
    }

    /// Charges bytes that were sent outside of the lanes (control, headers) to the shaped rate.
    pub fn charge(&mut self, bytes: usize, now: Time) {
        if let Some(bucket) = &mut self.shaper {
            bucket.charge(bytes as u64, now);
        }
    }

    /// Shapes the edge to the rate of a byte bucket, or ends the shaping.
    pub fn set_shaper(&mut self, shaper: Option<TokenBucket>) {
        self.shaper = shaper;
    }

    /// Returns the rate to which the edge is shaped, in bytes per second.
    pub fn shaped_rate(&self) -> Option<u64> {
        self.shaper.as_ref().map(TokenBucket::rate)
    }

    /// Returns the packet size, the unit of quanta, in bytes.
    pub const fn packet_bytes(&self) -> usize {
        self.config.classes.packet_bytes
    }

    /// Adapts the size of slices to the rate of the edge: half a millisecond, at least a packet, at most the limit of
    /// the protocol. Returns the bytes of half a millisecond.
    pub fn set_rate(&mut self, bytes_per_second: u64) -> usize {
        let bytes = usize::try_from(bytes_per_second / SLICES_PER_SECOND).unwrap_or(usize::MAX);
        self.config.slice_bytes_max = bytes.min(SLICE_BYTES_DEFAULT).max(self.config.classes.packet_bytes);
        bytes
    }

    /// Changes the limits for each lane and for all lanes. Queued frames stay; the limits apply to new ones.
    pub const fn set_limits(&mut self, lane_bytes_max: usize, held_bytes_max: usize) {
        self.config.classes.lane_bytes_max = [lane_bytes_max; 4];
        self.config.held_bytes_max = held_bytes_max;
    }

    /// Changes the packet size, the unit of quanta, when the path's datagram size is known.
    pub fn set_packet_bytes(&mut self, packet_bytes: usize) {
        self.config.classes.packet_bytes = packet_bytes.clamp(1, SLICE_BYTES_DEFAULT);
    }

    /// Changes a tenant's weight from its next turn on. Zero counts as one.
    pub fn set_weight(&mut self, tenant: TenantKey, weight: u32) {
        let weight = weight.clamp(1, TENANT_WEIGHT_MAX);
        if weight == 1 {
            self.weights.remove(&tenant);
        } else {
            self.weights.insert(tenant, weight);
        }
        for key in tenant.both() {
            let part = self.part(key);
            if let Some(flow) = self.flows.get_mut(&key) {
                self.part_sum = self.part_sum - u64::from(flow.part) + u64::from(part);
                flow.part = part;
                self.update_sums(key);
            }
        }
    }

    /// Drops all queued frames of a tenant, also granted ones, and reports them as `Gone`. The lanes of partly sent frames
    /// must be reset.
    pub fn purge(&mut self, tenant: TenantKey, drops: &mut Drops) {
        for key in tenant.both() {
            if let Some(flow) = self.flows.get_mut(&key) {
                flow.lanes.clear(Some(key), drops);
                self.update_sums(key);
                self.look_after(key);
            }
        }
    }

    /// Removes the place of a tenant that is empty and takes no turns. If no tenant is active, removes all places.
    fn look_after(&mut self, tenant: TenantKey) {
        if self.flows.get(&tenant).is_some_and(|flow| flow.is_off && flow.lanes.is_empty()) {
            self.remove(tenant);
        }
        if self.sums.active == 0 {
            self.forget_all();
        }
    }

    /// Returns the bytes queued for all tenants.
    pub const fn backlog_bytes(&self) -> usize {
        self.sums.bytes
    }

    /// Returns the bytes queued for one tenant, including granted messages.
    #[must_use]
    pub fn tenant_backlog(&self, tenant: TenantKey) -> usize {
        tenant.both().iter().filter_map(|key| self.flows.get(key)).map(|flow| flow.bytes).sum()
    }

    /// Returns the bytes queued in one lane.
    #[must_use]
    pub fn lane_backlog(&self, tenant: TenantKey, class: Class) -> usize {
        self.flows.get(&tenant).map_or(0, |flow| flow.lanes.lane(class).bytes())
    }

    /// Returns true while publishers of a tenant must wait for its `live` lane here.
    #[must_use]
    pub fn slows_publishers(&self, tenant: TenantKey, now: Time) -> bool {
        self.flows.get(&tenant).is_some_and(|flow| flow.backpressure.is_asked(now))
    }

    /// Returns the time at which the first frame in a lane was queued. It may be partly sent.
    #[must_use]
    pub fn lane_since(&self, tenant: TenantKey, class: Class) -> Option<Time> {
        self.flows.get(&tenant).and_then(|flow| flow.lanes.lane(class).since())
    }

    /// Returns the bytes queued for all tenants, including the bookkeeping of every frame.
    pub const fn held_bytes(&self) -> usize {
        self.sums.held
    }

    /// Returns the number of tenants that use memory: those with queued bytes, and those that emptied within the
    /// current round.
    pub fn entries(&self) -> usize {
        self.flows.len()
    }

    fn excess(&self, held: usize) -> usize {
        (self.sums.held + held).saturating_sub(self.config.held_bytes_max)
    }

    /// Returns true if the tenant would exceed its part of the limit with `held` more bytes.
    fn is_above_part(&self, tenant: TenantKey, held: usize) -> bool {
        let flow = self.flows.get(&tenant);
        let part = self.part(tenant);
        let part_sum = self.part_sum + if flow.is_some() { 0 } else { u64::from(part) };
        let total = (flow.map_or(0, |flow| flow.held) + held) as u128;
        total * u128::from(part_sum) > self.config.held_bytes_max as u128 * u128::from(part)
    }

    /// Drops frames of the longest queues until `held` more bytes fit. Returns the drops in the lane of the new frame
    /// if it is lossy, and adds all others to `drops`.
    fn make_room(&mut self, held: usize, own_tenant: TenantKey, own_class: Class, drops: &mut Drops) -> Lost {
        let mut own_lost = Lost::default();
        while self.excess(held) > 0
            && let Some(tenant) = self.sums.longest.top()
            && let Some(flow) = self.flows.get_mut(&tenant)
            && let Some((class, lost)) = flow.lanes.drop_for_other_tenant()
        {
            if tenant == own_tenant && class == own_class && !class.is_reliable() {
                own_lost += lost;
            } else {
                drops.add(Some(tenant), class, DropReason::LaneFull, lost);
            }
            self.update_sums(tenant);
        }
        own_lost
    }

    /// Returns a tenant's weight, at least one.
    #[must_use]
    pub fn weight(&self, tenant: TenantKey) -> u32 {
        self.weights.get(&tenant.own()).copied().unwrap_or(1)
    }

    /// Returns the result for [`Flow::part`].
    fn part(&self, tenant: TenantKey) -> u32 {
        let weight = self.weight(tenant);
        if tenant.is_granted() { weight } else { weight * GRANTED_SHARE_DIVISOR }
    }

    fn admit(&mut self, tenant: TenantKey) {
        let mut flow = self.spare.pop().unwrap_or_default();
        flow.is_held = self.open.as_ref().is_some_and(|open| !open.contains(&tenant.own()));
        flow.is_off = false;
        let pace = self.paces.get(&tenant).map(|pace| pace.terms());
        flow.agree(pace);
        flow.part = self.part(tenant);
        flow.credit = flow.quantum(self.config.classes.packet_bytes);
        self.part_sum += u64::from(flow.part);
        self.flows.insert(tenant, flow);
        self.new.push_back(tenant);
    }

    /// Updates totals, the number of active tenants and the rank after a change of a tenant's lanes.
    fn update_sums(&mut self, tenant: TenantKey) {
        if let Some(flow) = self.flows.get_mut(&tenant) {
            self.sums.update(tenant, flow, self.pool.as_ref());
        }
    }

    /// Ends the turn of the tenant at the front. It moves to the tail of the round with a new quantum, and unused
    /// credit is lost.
    fn requeue(&mut self, tenant: TenantKey) {
        self.pop_front();
        if let Some(flow) = self.flows.get_mut(&tenant) {
            flow.credit = flow.credit.min(0).saturating_add(flow.quantum(self.config.classes.packet_bytes));
            self.old.push_back(tenant);
        }
    }

    /// Removes the empty tenant at the front from the round, unless it still has to pay for granted messages.
    fn pass(&mut self, tenant: TenantKey) {
        let packet_bytes = self.config.classes.packet_bytes;
        if tenant.is_granted() && self.flows.get(&tenant).is_some_and(|flow| flow.credit < flow.quantum(packet_bytes)) {
            self.requeue(tenant);
        } else {
            self.forget(tenant);
        }
    }

    /// Removes the empty tenant at the front from the round.
    fn forget(&mut self, tenant: TenantKey) {
        self.pop_front();
        self.remove(tenant);
    }

    fn remove(&mut self, tenant: TenantKey) {
        if let Some(mut flow) = self.flows.remove(&tenant) {
            if let Some(until) = flow.rests.take() {
                self.resting.remove(&(until, tenant));
            }
            flow.share = None;
            self.part_sum -= u64::from(flow.part);
            if self.spare.len() < SPARE_LANES_MAX {
                self.spare.push(flow);
            }
        }
    }

    fn forget_all(&mut self) {
        while let Some(tenant) = self.new.front().or_else(|| self.old.front()).copied() {
            match self.flows.get_mut(&tenant).filter(|flow| !flow.lanes.is_empty()) {
                // Only tenants that take no turns still have frames.
                Some(flow) => {
                    flow.is_off = true;
                    self.pop_front();
                }
                None => self.forget(tenant),
            }
        }
        self.flows.shrink_to(SPARE_LANES_MAX);
        self.new.shrink_to(SPARE_LANES_MAX);
        self.old.shrink_to(SPARE_LANES_MAX);
    }

    /// Checks the invariants between calls.
    #[cfg(test)]
    pub(super) fn check(&self) {
        let lanes = || self.flows.values().map(|flow| &flow.lanes);
        assert_eq!(
            self.sums.active,
            self.flows.values().filter(|flow| flow.takes_turns() && !flow.lanes.is_empty()).count()
        );
        assert_eq!(self.sums.bytes, lanes().map(ClassQueue::bytes).sum::<usize>());
        assert_eq!(self.sums.held, lanes().map(ClassQueue::held).sum::<usize>());
        let off = self.flows.values().filter(|flow| flow.is_off).count();
        assert_eq!(self.flows.len(), self.new.len() + self.old.len() + off);
        assert!(self.new.iter().chain(&self.old).all(|tenant| self.flows.contains_key(tenant)));
        assert_eq!(self.part_sum, self.flows.values().map(|flow| u64::from(flow.part)).sum::<u64>());
        assert_eq!(self.sums.longest.len(), self.flows.values().filter(|flow| flow.rank > 0).count());
        assert!(self.sums.active > 0 || self.flows.values().all(|flow| !flow.takes_turns()));
        let resting = self.flows.iter().filter_map(|(tenant, flow)| Some((flow.rests?, *tenant)));
        assert_eq!(self.resting, resting.collect());
    }

    fn pop_front(&mut self) {
        if self.new.pop_front().is_none() {
            self.old.pop_front();
        }
    }
}

/// Charges a slice to the caps of its queue. Granted messages count towards the caps of the whole tenant, too.
fn charge_caps(paces: &mut HashMap<TenantKey, Box<Pace>>, tenant: TenantKey, class: Class, bytes: usize, now: Time) {
    if let Some(pace) = paces.get_mut(&tenant) {
        pace.charge(class, bytes, now);
    }
    if tenant.is_granted()
        && let Some(pace) = paces.get_mut(&tenant.own())
    {
        pace.charge(class, bytes, now);
    }
}

impl Lanes for Hdwrr {
    /// Returns true if no tenant can take a turn now. Frames of held or resting tenants do not count.
    fn is_empty(&self) -> bool {
        self.sums.active == 0
    }
}
