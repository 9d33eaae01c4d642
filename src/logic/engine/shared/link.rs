//! A *link* holds the outgoing queues towards one neighbouring broker. Messages wait in *lanes*, one for each tenant
//! and class, and name brokers and senders by short numbers (*handles*).
//!
//! Frames in a lane refer to brokers and senders by handle. A link announces each handle in the lane before the first
//! frame that uses it. The announcement is queued under the same lock and is never dropped, so the receiver can resolve
//! every handle. A lane that was reset starts without handles.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::BytesMut;
use glocal_core::count::Drop as DropReason;
use glocal_core::keys::TenantKey;
use glocal_core::mesh::edge::Edge;
use glocal_core::mesh::routes::{BrokerIndex, Brokers};
use glocal_core::name::Class;
use glocal_core::queue::inbox::{Inbox, Lanes};
use glocal_core::queue::sched::{Direction, DropRecord, Drops, Hdwrr, HdwrrConfig, Placement, Pushed, QueuedFrame};
use glocal_core::tenant::{Tenant, Tenants};
use glocal_core::time::Time;
use glocal_wire::control::{AnnounceBroker, ForgetHandles};
use hashbrown::{HashMap, HashSet};

use crate::limits::{BROKER_HANDLE_BYTES, EDGE_HANDLES_BYTES_MAX, LANE_HANDLES_MAX, SENDER_HANDLE_BYTES};
use crate::message::Message;
use crate::message::encoder::append;
use crate::message::sender::Sender;
use crate::shared::link_state::Outbox;

mod credit;
pub(super) mod meter;
mod saturation;
mod search;

use credit::EdgeLines;
pub use credit::{CreditFrames, LineRates, WireReport};
use meter::Meter;
pub use meter::TenantLoad;
use saturation::Saturation;
use search::EdgeSearch;

/// One edge with its outgoing queues.
#[derive(Debug)]
pub struct Link {
    edge: Arc<Edge>,
    inbox: Inbox<EdgeLanes>,
    outbox: Inbox<Outbox>,
    credit_frames: Inbox<CreditFrames>,
    is_silent: AtomicBool,
}

impl Link {
    /// Creates a link with empty queues.
    #[must_use]
    pub fn new(edge: Arc<Edge>, config: HdwrrConfig) -> Self {
        let inbox = Inbox::new(EdgeLanes::new(config));
        let outbox = Inbox::new(Outbox::default());
        Self {
            edge,
            inbox,
            outbox,
            credit_frames: Inbox::new(CreditFrames::default()),
            is_silent: AtomicBool::new(false),
        }
    }

    /// Returns true while the bridge is up, but its peer does not respond.
    pub fn is_silent(&self) -> bool {
        self.is_silent.load(Ordering::Acquire)
    }

    /// Sets the result of [`Self::is_silent`]. Returns true if it has changed.
    pub(crate) fn set_silent(&self, is_silent: bool) -> bool {
        self.is_silent.swap(is_silent, Ordering::AcqRel) != is_silent
    }

    /// Returns the edge.
    pub const fn edge(&self) -> &Arc<Edge> {
        &self.edge
    }

    /// Returns the queue of the data lanes.
    pub const fn inbox(&self) -> &Inbox<EdgeLanes> {
        &self.inbox
    }

    /// Returns the queue of the control stream.
    pub const fn outbox(&self) -> &Inbox<Outbox> {
        &self.outbox
    }

    /// Returns the queue of the control stream for requests and grants on lines.
    pub const fn credit_frames(&self) -> &Inbox<CreditFrames> {
        &self.credit_frames
    }
}

/// Incarnation of a broker whose incarnation does not matter to a frame.
const ANY_INCARNATION: u64 = 0;

/// Handles that a frame uses.
#[derive(Clone, Debug, Default)]
pub(crate) struct Handles {
    /// Brokers, each with its incarnation or [`ANY_INCARNATION`].
    pub(crate) brokers: smallvec::SmallVec<[(BrokerIndex, u64); 3]>,
    /// The sender, if the frame names one.
    pub(crate) sender: Option<Arc<Sender>>,
}

impl Handles {
    /// Returns the handles of a message to these brokers.
    pub(crate) fn of(message: &Message<'_>, targets: impl Iterator<Item = BrokerIndex>) -> Self {
        let origin = (message.sender.origin(), message.incarnation);
        let brokers = std::iter::once(origin).chain(targets.map(|target| (target, ANY_INCARNATION))).collect();
        Self { brokers, sender: Some(Arc::clone(message.sender)) }
    }

    /// Returns true if both have the same sender and the same brokers in the same order.
    pub(crate) fn are_same(&self, other: &Self) -> bool {
        let is_same_sender = match (&self.sender, &other.sender) {
            (Some(one), Some(other)) => Arc::ptr_eq(one, other),
            (one, other) => one.is_none() && other.is_none(),
        };
        is_same_sender && self.brokers == other.brokers
    }
}

/// Handles that one lane has announced. For a broker, it also holds the announced incarnation.
#[derive(Debug, Default)]
struct Announced {
    brokers: HashMap<u32, u64>,
    senders: HashSet<u32>,
}

impl Announced {
    /// Returns the memory in bytes that these handles take at the receiver.
    fn held_bytes(&self) -> usize {
        self.brokers.len() * BROKER_HANDLE_BYTES + self.senders.len() * SENDER_HANDLE_BYTES
    }

    /// Returns the number of handles.
    fn len(&self) -> usize {
        self.brokers.len() + self.senders.len()
    }

    #[inline]
    fn contains(&self, handles: &Handles) -> bool {
        self.contains_brokers(handles)
            && handles.sender.as_ref().is_none_or(|sender| self.senders.contains(&sender.handle()))
    }

    #[inline]
    fn contains_brokers(&self, handles: &Handles) -> bool {
        handles.brokers.iter().all(|(broker, incarnation)| self.contains_broker(broker.0, *incarnation))
    }

    fn contains_broker(&self, handle: u32, incarnation: u64) -> bool {
        self.brokers.get(&handle).is_some_and(|known| incarnation == ANY_INCARNATION || *known == incarnation)
    }

    /// Appends announcements for the `handles` that this lane has not announced yet.
    fn write_missing(&self, handles: &Handles, brokers: &Brokers, frames: &mut BytesMut) {
        for &(broker, incarnation) in &handles.brokers {
            if !self.contains_broker(broker.0, incarnation)
                && let Some(name) = brokers.name(broker)
            {
                append(frames, &AnnounceBroker { handle: broker.0, node: name.to_string(), incarnation }.into());
            }
        }
        if let Some(sender) = &handles.sender
            && !self.senders.contains(&sender.handle())
        {
            append(frames, &sender.info.clone().into());
        }
    }

    fn add(&mut self, handles: &Handles) {
        for &(broker, incarnation) in &handles.brokers {
            let known = self.brokers.entry(broker.0).or_insert(incarnation);
            // The wildcard must not replace a known incarnation.
            if incarnation != ANY_INCARNATION {
                *known = incarnation;
            }
        }
        if let Some(sender) = &handles.sender {
            self.senders.insert(sender.handle());
        }
    }
}

/// Lanes of one edge, with the handles announced in each.
#[derive(Debug)]
pub struct EdgeLanes {
    sched: Hdwrr,
    announced: HashMap<(TenantKey, Class), Announced>,
    /// Memory in bytes that all announced handles take at the receiver.
    announced_bytes: usize,
    drops: Drops,
    /// Frames that were dropped to free space for announcements.
    displaced: Vec<DropRecord>,
    /// Number of frames lost at this edge since the start, by tenant, class and reason.
    lost: LostFrames,
    meter: Meter,
    /// Purged tenants with lanes that are not yet reset on the wire; see [`Self::purge`].
    purged: BTreeSet<TenantKey>,
    /// Maximum rate of each tenant at this edge, in bytes per second. It applies in addition to the tenant's own limit.
    tenant_bytes_per_s: Option<u64>,
    saturation: Saturation,
    lines: EdgeLines,
    search: EdgeSearch,
    /// Tenant of the last slice with a message.
    last_served: Option<TenantKey>,
}

impl Lanes for EdgeLanes {
    fn is_empty(&self) -> bool {
        self.sched.is_empty()
    }
}

impl EdgeLanes {
    /// Creates empty lanes.
    #[must_use]
    pub fn new(config: HdwrrConfig) -> Self {
        Self {
            sched: Hdwrr::new(config),
            announced: HashMap::new(),
            announced_bytes: 0,
            drops: Drops::new(),
            displaced: Vec::new(),
            lost: HashMap::new(),
            meter: Meter::default(),
            purged: BTreeSet::new(),
            tenant_bytes_per_s: None,
            saturation: Saturation::default(),
            lines: EdgeLines::default(),
            search: EdgeSearch::default(),
            last_served: None,
        }
    }

    /// Returns the scheduler.
    pub const fn sched(&self) -> &Hdwrr {
        &self.sched
    }

    /// Returns the scheduler, to change weights and shaping or to take slices.
    pub const fn sched_mut(&mut self) -> &mut Hdwrr {
        &mut self.sched
    }

    /// Queues a frame after the announcement of its new handles. If the announcement does not fit, neither is queued.
    pub(crate) fn push(
        &mut self,
        tenant: TenantKey,
        class: Class,
        frame: QueuedFrame,
        handles: &Handles,
        brokers: &Brokers,
        now: Time,
    ) -> Pushed {
        let announced = self.announce(tenant, class, handles, brokers, now);
        if announced == Pushed::DroppedNewest {
            return announced;
        }
        if let Pushed::DroppedOldest { frames, bytes } = announced {
            // The caller sees only the result of its own frame.
            self.displaced.push(DropRecord {
                tenant: Some(tenant),
                class,
                reason: self.sched.last_drop_reason(),
                frames,
                bytes,
            });
        }
        self.sched.push(tenant, class, frame, now, &mut self.drops)
    }

    /// Queues the announcements of the handles that are new to the lane. Returns `Queued` if there are none.
    fn announce(&mut self, tenant: TenantKey, class: Class, handles: &Handles, brokers: &Brokers, now: Time) -> Pushed {
        let lane = self.announced.entry((tenant, class)).or_default();
        if lane.contains(handles) {
            return Pushed::Queued;
        }

        // If the lane has too many handles, or they take more memory than the edge has left, both ends first discard
        // all handles of the lane.
        let bytes_before = lane.held_bytes();
        let free_bytes = EDGE_HANDLES_BYTES_MAX.saturating_sub(self.announced_bytes);
        let is_full = lane.len() + handles.brokers.len() + 1 > LANE_HANDLES_MAX || bytes_before > free_bytes;
        let mut frames = BytesMut::new();
        if is_full {
            let count = u32::try_from(lane.len()).unwrap_or(u32::MAX);
            append(&mut frames, &ForgetHandles { count }.into());
            Announced::default().write_missing(handles, brokers, &mut frames);
        } else {
            lane.write_missing(handles, brokers, &mut frames);
        }

        // Urgent frames use the handles of brokers, so they must not overtake a change to those handles.
        let is_barrier = class == Class::Ctrl && (is_full || !lane.contains_brokers(handles));
        let order = if is_barrier { Placement::Barrier } else { Placement::Fifo };
        let announcement = QueuedFrame::new(frames.freeze()).pinned_as(order);
        let pushed = self.sched.push(tenant, class, announcement, now, &mut self.drops);
        // The state changes only if the frames were queued, so that it always equals that of the receiver.
        if pushed != Pushed::DroppedNewest {
            if is_full {
                *lane = Announced::default();
            }
            lane.add(handles);
            self.announced_bytes = self.announced_bytes + lane.held_bytes() - bytes_before;
        }
        pushed
    }

    /// Discards the handles announced in a lane that is being reset. Only an empty lane may be reset.
    pub(crate) fn forget_lane(&mut self, tenant: TenantKey, class: Class) {
        if let Some(lane) = self.announced.remove(&(tenant, class)) {
            self.announced_bytes -= lane.held_bytes();
        }
    }

    /// Empties all lanes after the loss of the bridge. Only the edge counts the drops, as [`DropReason::Gone`].
    pub fn clear(&mut self, tenants: &Tenants) {
        let keys: HashSet<TenantKey> = self.announced.keys().map(|(tenant, _)| *tenant).collect();
        for tenant in keys {
            self.sched.purge(tenant, &mut self.drops);
        }
        self.sched.forget_credit();
        self.announced.clear();
        self.announced_bytes = 0;
        self.purged.clear();
        self.count_drops(tenants);
    }

    /// Empties the lanes of a tenant that the edge no longer allows. Drops are counted as [`DropReason::EdgeTenant`].
    /// The writer must reset these lanes on the wire before it sends new data of the tenant.
    pub fn purge(&mut self, tenant: TenantKey, tenants: &Tenants) {
        // Earlier drops are counted first, so that they keep their own reasons.
        self.count_drops(tenants);
        self.sched.purge(tenant, &mut self.drops);
        for record in self.drops.drain() {
            count_drop(tenants, &mut self.lost, &record, DropReason::EdgeTenant);
        }
        for (key, class) in tenant.lanes() {
            self.forget_lane(key, class);
        }
        self.purged.insert(tenant.own());
    }

    /// Returns the purged tenants. Their lanes must be reset on the wire.
    pub(crate) fn take_purged(&mut self) -> BTreeSet<TenantKey> {
        std::mem::take(&mut self.purged)
    }

    /// Sets the maximum rate of each tenant at this edge. It takes effect at the next [`Self::apply_terms`].
    pub const fn set_tenant_cap(&mut self, bytes_per_s: Option<u64>) {
        self.tenant_bytes_per_s = bytes_per_s;
    }

    /// Sets the weight and terms of every tenant from its section of the bundle. They take effect at the tenant's next
    /// turn.
    pub fn apply_terms(&mut self, tenants: &Tenants, now: Time) {
        for tenant in tenants.iter() {
            let section = tenant.section();
            self.sched.set_weight(tenant.key(), section.weight);
            self.sched.set_terms(tenant.key(), section.terms.narrowed(self.tenant_bytes_per_s), now);
        }
    }

    /// Drops and counts frames of tenants that exceed their memory limit; see [`Hdwrr::shed`].
    pub fn shed(&mut self, tenants: &Tenants) {
        self.sched.shed(&mut self.drops);
        self.count_drops(tenants);
    }

    /// See [`Hdwrr::watch_overloads`]. The next [`Self::count_drops`] counts the expired frames.
    pub(crate) fn watch_overloads(&mut self, now: Time) {
        self.sched.watch_overloads(now, &mut self.drops);
    }

    /// Samples the backlog and the rates. Must be called about once a second. Returns true if earlier samples also
    /// found a backlog.
    pub(crate) fn sample_queue(&mut self, now: Time) -> bool {
        self.saturation.sample(self.sched.backlog_bytes() > 0, now);
        self.meter.sample(now);
        self.saturation.is_building()
    }

    /// Returns the time since which the edge has a standing queue.
    pub const fn saturated_since(&self) -> Option<Time> {
        self.saturation.since()
    }

    /// Returns the queueing delay of a lane: the age of its first frame, or the predicted wait of a new frame,
    /// whichever is longer. The prediction reveals a burst immediately.
    pub(crate) fn lane_delay_ms(&self, tenant: TenantKey, class: Class, now: Time) -> u64 {
        let waited_ms = match self.sched.lane_since(tenant, class) {
            Some(since) => now.micros_since(since) / 1000,
            None => 0,
        };
        waited_ms.max(self.sched.lane_delay_ms_min(tenant, class))
    }

    /// Returns the tenant among `tenants` with the largest backlog. If the queue is empty, returns the tenant that sent
    /// last.
    pub fn busiest(&self, tenants: impl Iterator<Item = TenantKey>) -> Option<TenantKey> {
        if self.sched.backlog_bytes() == 0 {
            return self.last_served.map(TenantKey::own);
        }
        tenants.max_by_key(|tenant| self.sched.tenant_backlog(*tenant))
    }

    /// Takes the next slice; see [`Hdwrr::next_slice`].
    pub fn next_slice(&mut self, now: Time, out: &mut Vec<bytes::Bytes>) -> Option<glocal_core::queue::sched::Slice> {
        let slice = self.sched.next_slice(now, out, &mut self.drops)?;
        self.search.count(Direction::Uplink, slice.tenant, slice.bytes);
        if slice.message_bytes > 0 {
            self.meter.count_sent(slice.tenant, slice.message_bytes as u64, slice.messages);
            self.last_served = Some(slice.tenant);
        }
        Some(slice)
    }

    /// Returns the bytes of each tenant's messages that were sent since the last call, in any order.
    pub fn take_sent(&mut self) -> Vec<(TenantKey, u64)> {
        self.meter.take_sent()
    }

    /// Counts payload bytes that this broker retransmits as their origin.
    pub(crate) fn count_retransmitted(&mut self, tenant: TenantKey, bytes: u64) {
        self.meter.count_retransmitted(tenant, bytes);
    }

    /// Returns the loads of the wanted tenants that have recent traffic, a queue, or retransmissions.
    pub fn loads(&self, is_wanted: impl Fn(&TenantKey) -> bool, now: Time) -> BTreeMap<TenantKey, TenantLoad> {
        let mut loads = self.meter.loads(&is_wanted);
        for (tenant, since) in self.sched.waiting_since().filter(|(tenant, _)| is_wanted(&tenant.own())) {
            let load = loads.entry(tenant.own()).or_default();
            load.delay_ms = load.delay_ms.max(now.micros_since(since) / 1_000);
        }
        loads
    }

    /// Counts the drops since the last call.
    pub fn count_drops(&mut self, tenants: &Tenants) {
        for record in self.drops.drain().chain(self.displaced.drain(..)) {
            count_drop(tenants, &mut self.lost, &record, record.reason);
        }
    }

    /// Counts lost frames for the edge. The caller counts them for the tenant.
    pub(crate) fn note_lost(&mut self, tenant: TenantKey, class: Class, reason: DropReason, frames: u64) {
        count_for_edge(&mut self.lost, tenant, class, reason, frames);
    }

    /// Counts frames of a tenant that the edge does not carry now.
    pub(crate) fn count_refused(&mut self, edge: &Edge, tenant: &Tenant, class: Class, frames: u64) {
        let reason = edge.drop_reason(DropReason::Gone);
        count_for_tenant(tenant, class, reason, frames);
        self.note_lost(tenant.key(), class, reason, frames);
    }

    /// Returns the number of frames lost at this edge since the start, by tenant, class and reason, in no order.
    pub fn lost(&self) -> impl Iterator<Item = (TenantKey, Class, &'static str, u64)> + '_ {
        self.lost.iter().map(|((tenant, class, reason), frames)| (*tenant, *class, *reason, *frames))
    }
}

/// Number of lost frames by tenant, class and the code of the drop reason.
type LostFrames = HashMap<(TenantKey, Class, &'static str), u64>;

/// Counts lost frames for the edge.
fn count_for_edge(lost: &mut LostFrames, tenant: TenantKey, class: Class, reason: DropReason, frames: u64) {
    if frames > 0 {
        *lost.entry((tenant.own(), class, reason.code())).or_default() += frames;
    }
}

/// Counts lost frames for the tenant and the edge.
fn count_drop(tenants: &Tenants, lost: &mut LostFrames, record: &DropRecord, reason: DropReason) {
    let Some(key) = record.tenant else { return };
    if let Some(tenant) = tenants.by_key(key) {
        count_for_tenant(tenant, record.class, reason, record.frames);
    }
    count_for_edge(lost, key, record.class, reason, record.frames);
}

/// Counts lost frames for the tenant, unless they were lost when their bridge closed. Such frames are treated like
/// frames in flight: their origin retransmits them, or counts them itself.
fn count_for_tenant(tenant: &Tenant, class: Class, reason: DropReason, frames: u64) {
    if reason != DropReason::Gone {
        tenant.counters().class(class).dropped(reason, frames);
    }
}

#[cfg(test)]
mod tests;
