//! Shares a connection between brokers (an *edge*) by hierarchical deficit-weighted round robin: first among tenants by
//! weight, then among each tenant's message classes.
//!
//! [`Round`] orders the tenants. The heaviest backlogged tenant sends one slice in each round, and the others their
//! proportions of it. Slices may end inside frames, so shares do not depend on frame sizes.
//!
//! Granted messages of a tenant ([`TenantKey::granted`]) are queued like those of one more tenant, with a tenth of the
//! tenant's weight. They use the memory and the caps of the tenant.
//!
//! A queued frame is never dropped for another tenant. [`admission`] decides which new frames enter a full edge.
//!
//! Tenants may have their own connections ([`Hdwrr::gate`]). While such a connection is missing or busy, its tenant is
//! *gated*: its frames stay queued and count against every limit, but it takes no turns and delays no other tenant.
//!
//! A tenant above a cap ([`Hdwrr::set_terms`]) is *throttled*: it waits in the same way until the cap has tokens. If
//! only one class is above its cap, the other classes continue. Caps are checked when the tenant has its turn, not when
//! a frame is queued. So the drainer always knows when to return ([`Hdwrr::wakes_at`]).
//!
//! If the edge passes a line ([`Hdwrr::set_credit_window`]), a lane without credit waits in the same way for a grant.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use hashbrown::{HashMap, HashSet};
use smallvec::SmallVec;

use super::backpressure::Backpressure;
use super::classes::{ClassConfig, ClassQueue, ClassSlice};
use super::credit::Credits;
use super::lane::Contents;
use super::line::LaneCredit;
use super::pace::TenantShaper;
use super::round::{Credit, Round, round_weight_of};
use super::shaper::Shaper;
use super::{CumulativeAck, Drops, Overload};
use crate::keys::TenantKey;
use crate::limits::{
    EDGE_BYTES_DEFAULT, EDGE_LANE_BYTES_MAX, LABEL_BYTES_MAX, PACKET_OVERHEAD_BYTES, SLICE_BYTES_MAX, SPARE_LANES_MAX,
    TENANT_WEIGHT_MAX,
};
use crate::name::Class;
use crate::queue::inbox::Lanes;
use crate::quota::memory::Pool;
use crate::quota::rate::TokenBucket;
use crate::time::Time;

mod admission;
mod bursts;
mod lines;
mod memory;
mod reports;
mod sums;
mod turns;

use memory::Share;
use sums::Sums;

/// Largest slice. It leaves space for the header of a slice that opens its lane.
const SLICE_BYTES_DEFAULT: usize = SLICE_BYTES_MAX - 2 - LABEL_BYTES_MAX;
/// Slices per second of a busy slow edge: each lasts half a millisecond. Longer ones wait in the link ahead of other
/// tenants' messages. A wake for every packet doubles the CPU time, and raises their latency, too.
const SLICES_PER_SECOND: u64 = 2000;

/// Limits and units of one edge's scheduler.
#[derive(Clone, Debug)]
pub struct HdwrrConfig {
    /// Limits and weights of every tenant's lanes, and the packet size as the least slice.
    pub classes: ClassConfig,
    /// Largest slice. The scheduler uses at least one packet.
    pub slice_bytes_max: usize,
    /// Size of all lanes together from which the edge is full, counted like the lane limits.
    pub held_bytes_max: usize,
}

impl Default for HdwrrConfig {
    fn default() -> Self {
        Self {
            classes: ClassConfig::new(EDGE_LANE_BYTES_MAX).with_bursts(),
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
    /// Queues by tenant. Each tenant here is in `round`, unless [`Flow::is_out_of_round`] is true. The map is
    /// empty whenever no bytes are queued.
    flows: HashMap<TenantKey, Box<Flow>>,
    round: Round<TenantKey>,
    /// Weights other than one.
    weights: HashMap<TenantKey, u32>,
    /// Caps and class weights of tenants, unless they are the default ones.
    tenant_shapers: HashMap<TenantKey, Box<TenantShaper>>,
    /// Tenants that are above a cap, by the time at which they may send again.
    throttled: BTreeSet<(Time, TenantKey)>,
    /// Rate limiter of the whole edge, if the edge has a stated rate.
    shaper: Option<Shaper>,
    /// Credit of the lanes on the lines that the edge passes.
    credits: Credits,
    /// Pool to which queued bytes are charged, if any.
    pool: Option<Arc<Pool>>,
    /// True if the last push dropped or refused a frame for lack of memory.
    is_memory_short: bool,
    /// Emptied flows for reuse. They are boxed as in `flows`, so that lanes never move in memory.
    #[expect(clippy::vec_box, reason = "the boxes go back into the map")]
    spare: Vec<Box<Flow>>,
    /// Tenants that may take turns, or `None` for all if there is no gate.
    open: Option<HashSet<TenantKey>>,
    sums: Sums,
    /// Sum of the weights of all `flows`. Admission divides the edge's capacity by it.
    weight_sum: u64,
}

/// Queues of one tenant. It has a place in the round, unless `is_out_of_round` is true.
#[derive(Debug, Default)]
struct Flow {
    lanes: ClassQueue,
    /// Weight in the round, see [`round_weight_of`].
    weight: u32,
    /// Queued bytes at the last update.
    bytes: usize,
    /// Queued bytes at the last update, including the overhead of each frame. Limits apply to this number.
    held_bytes: usize,
    /// Part of `held_bytes` that counts towards a full edge; see [`admission`].
    counted_bytes: usize,
    /// Sent bytes of unfinished frames at the last update.
    begun_bytes: usize,
    /// True if no lane with frames has the credit of a line.
    lacks_credit: bool,
    /// True if the tenant's own connection is missing or busy.
    is_gated: bool,
    /// Time until which the tenant is throttled, if it is above a cap. It is also in `throttled` then.
    throttled_until: Option<Time>,
    /// True if the tenant's terms have a bandwidth cap. Other tenants need no look-up of their shaper for a slice.
    is_capped: bool,
    /// Charge to the tenant's memory account. It is opened when the queue first outgrows light traffic.
    share: Option<Share>,
    /// True if the tenant has left the round. It then has queued bytes, but takes no turns.
    is_out_of_round: bool,
    backpressure: Backpressure,
    /// Present while the `live` lane is overloaded, or has a long backlog.
    overload: Option<Box<Overload>>,
}

impl Flow {
    /// Returns true if the tenant takes turns and had queued bytes at the last update.
    const fn is_active(&self) -> bool {
        self.bytes > 0 && self.takes_turns()
    }

    const fn takes_turns(&self) -> bool {
        !self.is_gated && self.throttled_until.is_none() && !self.lacks_credit
    }
}

impl Hdwrr {
    /// Returns an empty scheduler.
    #[must_use]
    pub fn new(config: HdwrrConfig) -> Self {
        Self { config, ..Self::default() }
    }

    /// Declares the urgent frame that was just queued in a tenant's `ctrl` lane to be `ack`. Of two such frames for one
    /// flow, only the newer one is sent.
    pub fn merge_last(&mut self, tenant: TenantKey, ack: CumulativeAck) {
        if let Some(flow) = self.flows.get_mut(&tenant) {
            flow.lanes.lane_mut(Class::Ctrl).merge_last(ack);
            self.update(tenant);
        }
    }

    /// Moves the next slice to the end of `out`, and adds expired frames to `drops`. Returns `None` if nothing is left,
    /// if the edge is shaped (until [`Self::ready_at`]), or if all tenants are above their caps (until
    /// [`Self::wakes_at`]).
    pub fn next_slice(&mut self, now: Time, out: &mut Vec<Bytes>, drops: &mut Drops) -> Option<Slice> {
        self.wake(now);
        if let Some(shaper) = &mut self.shaper
            && shaper.wait_micros(1, now) > 0
        {
            return None;
        }

        let packet_bytes = self.config.classes.packet_bytes.max(1);
        let slice_bytes_max = self.config.slice_bytes_max.max(packet_bytes);
        // A turn yields no slice if the tenant is above a cap or its frames have expired. The next tenant then follows.
        while self.sums.active > 0 {
            let turn = self.next_tenant(slice_bytes_max)?;
            // At least one packet is taken. The part above the credit becomes a debt.
            let budget = turn.bytes.clamp(packet_bytes, slice_bytes_max);
            if let Some(slice) = self.take_slice(turn.key, budget, now, out, drops) {
                return Some(slice);
            }
        }
        None
    }

    /// Returns the tenant whose turn it is.
    fn next_tenant(&mut self, quantum: usize) -> Option<Credit<TenantKey>> {
        let weight_of = |tenant| self.flows.get(&tenant).filter(|flow| flow.is_active()).map(|flow| flow.weight);
        // `weight_of` borrows the flows, so tenants that leave the round are handled afterwards.
        let mut left = SmallVec::<[TenantKey; 4]>::new();
        let turn = self.round.next(quantum, weight_of, |tenant| left.push(tenant));
        for tenant in left {
            self.leave_round(tenant);
        }
        turn
    }

    /// Takes a slice of at most `budget` bytes from a tenant. Returns `None` if the tenant is above a cap, or if all
    /// frames that it may send have expired.
    fn take_slice(
        &mut self,
        tenant: TenantKey,
        budget: usize,
        now: Time,
        out: &mut Vec<Bytes>,
        drops: &mut Drops,
    ) -> Option<Slice> {
        let flow = self.flows.get_mut(&tenant)?;
        if flow.is_capped
            && let Some(until) =
                self.tenant_shapers.get(&tenant).and_then(|shaper| shaper.apply_caps(&mut flow.lanes, now))
        {
            self.throttle(tenant, until);
            return None;
        }

        if flow.is_overloaded(now) {
            flow.expire_live(tenant, now, drops);
        }
        let Some(slice) = flow.lanes.pop_slice(&self.config.classes, budget, Some(tenant), now, out, drops) else {
            self.update(tenant);
            return None;
        };
        let ClassSlice { class, bytes, contents, begins_frame, .. } = slice;
        if class == Class::Live {
            flow.backpressure.on_read(flow.lanes.lane(class).held(), self.config.classes.steady_bytes_max(), now);
        }

        // The slice is charged at every level: the tenant's caps, the lines, the round and the edge's rate.
        if flow.is_capped {
            charge_caps(&mut self.tenant_shapers, tenant, class, bytes, now);
        }
        if self.credits.are_needed() {
            self.credits.spend(LaneCredit { tenant, class, bytes });
        }
        // On a shaped edge, a tenant of tiny frames would otherwise fill several times its share with packet headers.
        let headers = if self.shaper.is_some() { self.header_bytes(bytes) } else { 0 };
        self.round.charge(tenant, bytes + headers);
        self.charge(bytes, now);
        self.update(tenant);

        let Contents { messages, message_bytes, .. } = contents;
        Some(Slice { tenant, class, bytes, message_bytes, messages, begins_frame })
    }

    /// Returns the time at which a shaped edge may send the bytes of half a millisecond, since a wake-up for each
    /// packet would cost too much. Returns `None` if it may send now or has nothing to send.
    pub fn ready_at(&mut self, now: Time) -> Option<Time> {
        if self.sums.active == 0 {
            return None;
        }
        let shaper = self.shaper.as_mut()?;
        let turn_bytes = (shaper.rate() / SLICES_PER_SECOND).max(1);
        if shaper.wait_micros(1, now) == 0 {
            return None;
        }
        Some(now.plus_micros(shaper.wait_micros(turn_bytes, now)))
    }

    /// Charges bytes that were sent outside of the lanes (control, headers) to the shaped rate.
    pub fn charge(&mut self, bytes: usize, now: Time) {
        if let Some(shaper) = &mut self.shaper {
            shaper.charge(bytes, now);
        }
    }

    /// Notes the bytes that a connection of the edge has sent since its last report, with all headers. Those that were
    /// never charged, such as QUIC's acknowledgements, count against the shaped rate too.
    pub fn report(&mut self, wire_bytes: u64, now: Time) {
        if let Some(shaper) = &mut self.shaper {
            shaper.report(wire_bytes, now);
        }
    }

    /// Shapes the edge to the rate of a byte bucket, or ends the shaping.
    pub fn set_shaper(&mut self, bucket: Option<TokenBucket>) {
        self.shaper = bucket.map(Shaper::new);
    }

    /// Returns the rate to which the edge is shaped, in bytes per second.
    pub fn shaped_rate(&self) -> Option<u64> {
        self.shaper.as_ref().map(Shaper::rate)
    }

    /// Returns the size of the packet headers for `bytes` of frames.
    pub fn header_bytes(&self, bytes: usize) -> usize {
        bytes.div_ceil(self.config.classes.packet_bytes.max(1)) * PACKET_OVERHEAD_BYTES
    }

    /// Adapts the size of slices to the rate of the edge: half a millisecond, at least a packet, at most the limit of
    /// the protocol. Returns the bytes of half a millisecond.
    pub fn set_rate(&mut self, bytes_per_second: u64) -> usize {
        let bytes = usize::try_from(bytes_per_second / SLICES_PER_SECOND).unwrap_or(usize::MAX);
        self.config.slice_bytes_max = bytes.min(SLICE_BYTES_DEFAULT).max(self.config.classes.packet_bytes);
        bytes
    }

    /// Changes the limits for each lane and for all lanes. Queued frames stay; the limits apply to new ones.
    pub fn set_limits(&mut self, lane_bytes_max: usize, held_bytes_max: usize) {
        self.config.classes.lane_bytes_max = ClassConfig::new(lane_bytes_max).with_bursts().lane_bytes_max;
        self.config.held_bytes_max = held_bytes_max;
    }

    /// Sets the bytes of frames that fit into one packet, when the path's datagram size is known.
    pub fn set_packet_bytes(&mut self, packet_bytes: usize) {
        self.config.classes.packet_bytes = packet_bytes.clamp(1, SLICE_BYTES_DEFAULT);
    }

    /// Changes a tenant's weight from the next round on. Zero counts as one.
    pub fn set_weight(&mut self, tenant: TenantKey, weight: u32) {
        let weight = weight.clamp(1, TENANT_WEIGHT_MAX);
        if weight == self.weight(tenant) {
            return;
        }
        if weight == 1 {
            self.weights.remove(&tenant);
        } else {
            self.weights.insert(tenant, weight);
        }
        self.round.forgive_debts();
        for key in tenant.both() {
            let round_weight = self.round_weight(key);
            if let Some(flow) = self.flows.get_mut(&key) {
                self.weight_sum = self.weight_sum - u64::from(flow.weight) + u64::from(round_weight);
                flow.weight = round_weight;
            }
        }
    }

    /// Drops all queued frames of a tenant, also granted ones, and reports them as `Gone`. The lanes of partly sent
    /// frames must be reset.
    pub fn purge(&mut self, tenant: TenantKey, drops: &mut Drops) {
        for key in tenant.both() {
            self.credits.forget(key);
            if let Some(flow) = self.flows.get_mut(&key) {
                flow.lanes.clear(Some(key), drops);
                self.update(key);
            }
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

    /// Returns the least time for which a frame that enters a lane now will wait, in milliseconds. It is zero without a
    /// stated rate.
    #[must_use]
    pub fn lane_delay_ms_min(&self, tenant: TenantKey, class: Class) -> u64 {
        let Some(bytes_per_s) = self.shaped_rate() else { return 0 };
        1000 * self.lane_backlog(tenant, class) as u64 / bytes_per_s.max(1)
    }

    /// Returns true while publishers of a tenant must wait for its `live` lane here.
    #[must_use]
    pub fn slows_publishers(&self, tenant: TenantKey, now: Time) -> bool {
        self.flows.get(&tenant).is_some_and(|flow| flow.backpressure.is_active(now))
    }

    /// Returns the time at which the first frame in a lane was queued. It may be partly sent.
    #[must_use]
    pub fn lane_since(&self, tenant: TenantKey, class: Class) -> Option<Time> {
        self.flows.get(&tenant).and_then(|flow| flow.lanes.lane(class).oldest_queued_at())
    }

    /// Returns the bytes queued for all tenants, including the bookkeeping of every frame.
    pub const fn held_bytes(&self) -> usize {
        self.sums.held
    }

    /// Returns the number of tenants that use memory: those with queued bytes, and emptied ones that keep their place
    /// in the round.
    pub fn flow_count(&self) -> usize {
        self.flows.len()
    }

    /// Returns a tenant's weight, at least one.
    #[must_use]
    pub fn weight(&self, tenant: TenantKey) -> u32 {
        self.weights.get(&tenant.own()).copied().unwrap_or(1)
    }

    fn round_weight(&self, tenant: TenantKey) -> u32 {
        round_weight_of(tenant, self.weight(tenant))
    }

    /// Makes the queues of a tenant that has none, and gives it a place at the front of the round.
    fn add_flow(&mut self, tenant: TenantKey) {
        let mut flow = self.spare.pop().unwrap_or_default();
        flow.is_gated = self.open.as_ref().is_some_and(|open| !open.contains(&tenant.own()));
        flow.is_out_of_round = false;
        let terms = self.tenant_shapers.get(&tenant).map(|shaper| shaper.terms());
        flow.set_terms(terms);
        flow.weight = self.round_weight(tenant);
        self.weight_sum += u64::from(flow.weight);
        self.flows.insert(tenant, flow);
        self.round.join_first(tenant);
    }

    /// Updates the totals, the credit and the place of a tenant after a change of its lanes.
    fn update(&mut self, tenant: TenantKey) {
        self.change(tenant, |_| ());
    }

    /// Applies a change to a tenant, and does the same as [`Self::update`].
    fn change(&mut self, tenant: TenantKey, change: impl FnOnce(&mut Flow)) {
        let Some(flow) = self.flows.get_mut(&tenant) else { return };
        let was_active = flow.is_active();
        change(flow);
        self.sums.update(tenant, flow, self.pool.as_ref());
        if self.credits.are_needed() {
            flow.settle_credit(tenant, &mut self.credits);
        }
        self.sums.active = self.sums.active + usize::from(flow.is_active()) - usize::from(was_active);

        // A tenant outside the round rejoins when it can send again, and is removed when its lanes are empty.
        if flow.is_out_of_round && flow.is_active() {
            flow.is_out_of_round = false;
            self.round.join_last(tenant);
        } else if flow.is_out_of_round && flow.bytes == 0 {
            self.remove(tenant);
        }
        if self.sums.bytes == 0 {
            self.forget_all();
        }
    }

    /// Handles a tenant that has left the round. It keeps its queues if they have frames.
    fn leave_round(&mut self, tenant: TenantKey) {
        match self.flows.get_mut(&tenant) {
            Some(flow) if flow.bytes > 0 => flow.is_out_of_round = true,
            _ => self.remove(tenant),
        }
    }

    fn remove(&mut self, tenant: TenantKey) {
        if let Some(mut flow) = self.flows.remove(&tenant) {
            if let Some(until) = flow.throttled_until.take() {
                self.throttled.remove(&(until, tenant));
            }
            flow.share = None;
            flow.overload = None;
            flow.waive_credit();
            self.weight_sum -= u64::from(flow.weight);
            if self.spare.len() < SPARE_LANES_MAX {
                self.spare.push(flow);
            }
        }
    }

    /// Forgets all tenants and their debts, because nothing is queued.
    fn forget_all(&mut self) {
        let mut left = SmallVec::<[TenantKey; 4]>::new();
        self.round.clear(SPARE_LANES_MAX, |tenant| left.push(tenant));
        for tenant in left {
            self.remove(tenant);
        }
        self.flows.shrink_to(SPARE_LANES_MAX);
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
        assert_eq!(self.sums.counted, self.flows.values().map(|flow| flow.counted_bytes).sum::<usize>());
        let off = self.flows.values().filter(|flow| flow.is_out_of_round).count();
        assert_eq!(self.flows.len(), self.round.len() + off);
        assert_eq!(self.weight_sum, self.flows.values().map(|flow| u64::from(flow.weight)).sum::<u64>());
        assert_eq!(self.sums.begun, lanes().map(ClassQueue::begun_bytes).sum::<usize>());
        assert!(self.flows.values().all(|flow| !flow.is_out_of_round || (flow.bytes > 0 && !flow.takes_turns())));
        assert!(self.sums.bytes > 0 || self.flows.is_empty());
        let resting = self.flows.iter().filter_map(|(tenant, flow)| Some((flow.throttled_until?, *tenant)));
        assert_eq!(self.throttled, resting.collect());
    }
}

/// Charges a slice to the caps of its queue. Granted messages count towards the caps of the whole tenant, too.
fn charge_caps(
    tenant_shapers: &mut HashMap<TenantKey, Box<TenantShaper>>,
    tenant: TenantKey,
    class: Class,
    bytes: usize,
    now: Time,
) {
    if let Some(shaper) = tenant_shapers.get_mut(&tenant) {
        shaper.charge(class, bytes, now);
    }
    if tenant.is_granted()
        && let Some(shaper) = tenant_shapers.get_mut(&tenant.own())
    {
        shaper.charge(class, bytes, now);
    }
}

impl Lanes for Hdwrr {
    /// Returns true if the drainer has no work. Frames of tenants that are gated, throttled or without credit do not
    /// count.
    fn is_empty(&self) -> bool {
        self.sums.active == 0 && !self.credits.has_requests()
    }
}
