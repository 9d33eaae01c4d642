//! The receiving half of a bridge: reads the slices of one data stream and passes messages on to sessions and next
//! hops.
//!
//! Frames carry no tenant. All frames in a lane belong to the tenant that the lane was opened for, and this broker
//! checks its own effective tenant set before it routes them. Frames that the peer may not send are skipped and
//! counted. After too many of them the bridge is closed. Reading never waits for a target.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use bytes::{Buf, Bytes};
use glocal_core::access::identity::Principal;
use glocal_core::count::Drop as DropReason;
use glocal_core::delivery::loss_report::Counts;
use glocal_core::delivery::reliable::incoming::Deliverer;
use glocal_core::keys::TenantKey;
use glocal_core::limits::{
    BRIDGE_HELD_BYTES_MAX, BRIDGE_LANES_MAX, BRIDGE_REFUSALS_MAX, BROKER_HANDLE_BYTES, CONTROL_BYTES_MAX,
    LANE_HANDLES_MAX, PATH_ANSWERS_MAX, SENDER_HANDLE_BYTES, WORK_CONTROL_BYTE, WORK_OPERATION,
};
use glocal_core::mesh::edge::Edge;
use glocal_core::mesh::interest::presence::Record;
use glocal_core::mesh::routes::BrokerIndex;
use glocal_core::name::{Class, Label, NodeId};
use glocal_core::queue::claims::Claims;
use glocal_core::table::Match;
use glocal_core::tenant::Tenant;
use glocal_core::time::Time;
use glocal_wire::FrameError;
use glocal_wire::control::{self as wire, Control};
use glocal_wire::frame::{FrameLimits, Next, next_frame};
use glocal_wire::slice::{LaneBuffer, SliceEvent, SliceReader};
use hashbrown::HashMap;

use crate::deliver::batch::Batch;
use crate::deliver::reliable;
use crate::driver::Command;
use crate::message::matches::MatchCache;
use crate::message::sender::{Delivered, Sender};
use crate::shared::Shared;

mod behind;
mod forgotten;
mod prepared;
mod relay;
mod routed;

use behind::Behind;
pub use forgotten::Forgotten;
use prepared::Ways;
use relay::Owed;

/// Reason to close a bridge.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BridgeFault {
    /// The peer broke the protocol.
    #[error("protocol error: {0}")]
    Frame(#[from] FrameError),
    /// A kind of frame that is not allowed in a lane.
    #[error("protocol error: unexpected {0} in a lane")]
    Unexpected(&'static str),
    /// A slice of a lane that is not open, or an opening out of order.
    #[error("protocol error: lane {0} is opened out of order or not open")]
    Lane(u32),
    /// More lanes or handles than the limits allow.
    #[error("more {0} than a bridge may have")]
    TooMany(&'static str),
    /// More bytes of partial frames and announced handles than a bridge may hold.
    #[error("more than {BRIDGE_HELD_BYTES_MAX} bytes of partial frames, brokers and senders")]
    Held,
    /// The peer sent too many frames or lanes that this edge does not allow.
    #[error("more than {BRIDGE_REFUSALS_MAX} refusals: the peer sends messages that this edge does not allow")]
    Refusals,
}

impl BridgeFault {
    /// Stable code: log field, metric label and `code` of the error frame.
    pub const fn code(&self) -> &'static str {
        match self {
            Self::Frame(error) => error.code(),
            Self::Unexpected(_) => "unexpected-frame",
            Self::Lane(_) => "lane-order",
            Self::TooMany(_) => "too-many",
            Self::Held => "bridge-memory",
            Self::Refusals => "edge-refusals",
        }
    }
}

/// Tenants that may have lanes on a connection, if the edge allows them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Carries {
    /// All tenants: the bridge of a shared edge.
    All,
    /// One tenant: its own connection beside the bridge of a dedicated edge.
    One(TenantKey),
    /// No tenant: the bridge of a dedicated edge.
    None,
}

impl Carries {
    fn has(self, tenant: TenantKey) -> bool {
        match self {
            Self::All => true,
            Self::One(one) => one == tenant.own(),
            Self::None => false,
        }
    }
}

/// State shared by all data streams of one connection: a bridge, or the connection of one tenant.
#[derive(Debug)]
pub struct Incoming {
    /// State of this broker.
    pub shared: Arc<Shared>,
    /// Edge that the bridge belongs to.
    pub edge: Arc<Edge>,
    /// Broker at the other end.
    pub peer: Arc<Principal>,
    carries: Carries,
    lanes: AtomicUsize,
    /// Bytes of partial frames and announced handles.
    held_bytes: AtomicUsize,
    refusals: AtomicU64,
    /// Time of the last arrival.
    now: AtomicU64,
}

impl Incoming {
    /// Creates the state of a new connection.
    #[must_use]
    pub const fn new(shared: Arc<Shared>, edge: Arc<Edge>, peer: Arc<Principal>, carries: Carries) -> Self {
        Self {
            shared,
            edge,
            peer,
            carries,
            lanes: AtomicUsize::new(0),
            held_bytes: AtomicUsize::new(0),
            refusals: AtomicU64::new(0),
            now: AtomicU64::new(0),
        }
    }

    /// Returns true if this connection may carry lanes of the tenant.
    fn may_receive(&self, tenant: TenantKey) -> bool {
        self.carries.has(tenant) && self.edge.may_receive(tenant)
    }

    /// Returns true if the peer may open a lane besides the `open` ones.
    fn may_open(&self, open: usize) -> bool {
        open < BRIDGE_LANES_MAX || (self.carries == Carries::All && open < self.edge.lanes_needed())
    }

    /// Returns true if more than half of the bridge's memory limit is used.
    fn is_scarce(&self) -> bool {
        self.held_bytes.load(Ordering::Relaxed) > BRIDGE_HELD_BYTES_MAX / 2
    }

    /// Counts a refused lane, or a slice of one. A lane on the connection of another tenant always counts as a
    /// violation, because a configuration change at one end cannot explain it.
    fn refuse_lane(&self, is_misplaced: bool) -> Result<(), BridgeFault> {
        if is_misplaced { self.count_violation() } else { self.refuse() }
    }

    /// Counts a frame or lane that the peer should not have sent. It is not a violation while the two ends may have
    /// different bundles.
    ///
    /// # Errors
    /// [`BridgeFault::Refusals`] after too many violations.
    pub fn refuse(&self) -> Result<(), BridgeFault> {
        if self.edge.is_excused(Time(self.now.load(Ordering::Relaxed))) {
            self.edge.refused.add(1);
            return Ok(());
        }
        self.count_violation()
    }

    fn count_violation(&self) -> Result<(), BridgeFault> {
        self.edge.refused.add(1);
        if self.refusals.fetch_add(1, Ordering::Relaxed) >= BRIDGE_REFUSALS_MAX {
            return Err(BridgeFault::Refusals);
        }
        Ok(())
    }
}

/// Results of reading one chunk.
#[derive(Debug, Default)]
pub struct Arrivals {
    /// Frames for sessions and next hops.
    pub batch: Batch,
    /// Commands for the control half, in order.
    pub commands: Vec<Command>,
    /// Refused tenants, for the log. Their grammar makes escaping unnecessary.
    pub refused: Vec<String>,
    /// Probes to answer on the control stream, at most [`PATH_ANSWERS_MAX`]. Further probes are ignored.
    pub probes: Vec<u64>,
    /// Senders to free.
    pub forgotten: Forgotten,
}

impl Arrivals {
    /// Flushes the batch, see [`reliable::flush`].
    pub fn flush(&mut self, shared: &Shared, now: Time) {
        reliable::flush(&mut self.batch, shared, now);
    }

    /// Passes on a record of a broker with the given incarnation.
    fn record(&mut self, on: &Incoming, tenant: &Tenant, (origin, incarnation): (BrokerIndex, u64), record: Record) {
        let edge = on.edge.key();
        let tenant = tenant.key();
        self.commands.push(Command::Record { edge, tenant, origin, incarnation, record });
    }

    /// Passes on a record about the peer itself, which needs no incarnation.
    fn record_of_peer(&mut self, on: &Incoming, tenant: &Tenant, record: Record) {
        if let Some(peer) = on.shared.brokers().index(on.edge.peer()) {
            self.record(on, tenant, (peer, 0), record);
        }
    }
}

#[derive(Debug)]
struct RemoteSender {
    sender: Option<(Arc<Sender>, Arc<Delivered>, Counts)>,
    info: wire::AnnounceSender,
    /// Highest sequence number so far. It may repeat: a message with too many targets for one frame is sent in several.
    last_seq: u64,
}

#[derive(Debug)]
struct Lane {
    /// `None` if the edge does not allow the tenant. Everything in the lane is then skipped.
    tenant: Option<Arc<Tenant>>,
    /// True if the lane belongs on another connection.
    is_misplaced: bool,
    /// Version of the edge's tenant sets at the last check that allowed this lane.
    allowed_at: Option<u64>,
    class: Class,
    buffer: LaneBuffer,
    brokers: HashMap<u32, (BrokerIndex, u64)>,
    senders: HashMap<u32, RemoteSender>,
    /// Cached local subscribers by name.
    cache: MatchCache<Match>,
    ways: Ways,
    behind: Behind,
    /// True if the cache needs another turn to free dropped entries.
    drops: bool,
    /// Frame that needs another turn. Later frames wait for it.
    owed: Option<Owed>,
}

/// One data stream of a bridge.
#[derive(Debug)]
pub struct LaneReader {
    incoming: Arc<Incoming>,
    slices: SliceReader,
    lanes: HashMap<u32, Lane>,
    newest_lane: u32,
    /// Bytes held by the lanes of this stream.
    held: usize,
    turn: u64,
    deliverer: Deliverer,
    /// Queue of lanes that need more turns for data that has arrived.
    behind: VecDeque<u32>,
    /// Queue of its lanes for lists of subscribers that cannot be charged.
    lists: Arc<Claims>,
}

impl Drop for LaneReader {
    fn drop(&mut self) {
        self.incoming.lanes.fetch_sub(self.lanes.len(), Ordering::Relaxed);
        self.incoming.held_bytes.fetch_sub(self.held, Ordering::Relaxed);
    }
}

impl LaneReader {
    /// Creates the reader of a new stream.
    #[must_use]
    pub fn new(incoming: Arc<Incoming>) -> Self {
        let slices = SliceReader::new();
        let lanes = HashMap::new();
        let deliverer = incoming.shared.reliable.new_deliverer();
        let behind = VecDeque::new();
        let lists = Arc::default();
        Self { incoming, slices, lanes, newest_lane: 0, held: 0, turn: 0, deliverer, behind, lists }
    }

    /// Processes a chunk. All chunks with the same `now` form one round, in which each lane has one turn of work. While
    /// [`Self::is_behind`] returns true, call [`Self::catch_up`] after each round.
    ///
    /// # Errors
    /// The reason to close the bridge. `arrivals` holds the results up to the error.
    pub fn on_chunk(&mut self, mut chunk: Bytes, now: Time, arrivals: &mut Arrivals) -> Result<(), BridgeFault> {
        self.incoming.now.store(now.0, Ordering::Relaxed);
        while let Some(event) = self.slices.next_event(&mut chunk)? {
            match event {
                SliceEvent::Open { lane, class, tenant, is_granted } => {
                    let tenant = tenant.to_owned();
                    self.open(lane, class, (&tenant, is_granted), arrivals)?;
                }
                SliceEvent::Reset { lane } => self.close(lane, &mut arrivals.forgotten)?,
                SliceEvent::Probe { id } if arrivals.probes.len() < PATH_ANSWERS_MAX => arrivals.probes.push(id),
                SliceEvent::Probe { .. } => {}
                SliceEvent::Data { lane, bytes } => {
                    self.give_turn(lane, bytes, now, arrivals)?;
                    let refused = self.lanes.get(&lane).filter(|state| state.tenant.is_none());
                    if let Some(refused) = refused.filter(|_| self.slices.is_between_slices()) {
                        // Counted by slice, so that the result does not depend on the chunks.
                        self.incoming.refuse_lane(refused.is_misplaced)?;
                    }
                }
            }
        }
        Ok(())
    }

    /// Returns true if a lane needs another turn for data that has arrived.
    pub fn is_behind(&self) -> bool {
        !self.behind.is_empty()
    }

    /// Gives another turn to the lane that has waited longest.
    ///
    /// # Errors
    /// The reason to close the bridge. `arrivals` holds the results up to the error.
    pub fn catch_up(&mut self, now: Time, arrivals: &mut Arrivals) -> Result<(), BridgeFault> {
        let Some(id) = self.behind.pop_front() else { return Ok(()) };
        // The lane may have been closed meanwhile.
        let Some(lane) = self.lanes.get_mut(&id) else { return Ok(()) };
        lane.behind.is_listed = false;
        lane.behind.rest();
        self.give_turn(id, Bytes::new(), now, arrivals)
    }

    /// Processes the waiting frames of a lane, then the new `bytes`, within one turn.
    fn give_turn(&mut self, id: u32, bytes: Bytes, now: Time, arrivals: &mut Arrivals) -> Result<(), BridgeFault> {
        let lane = self.lanes.get_mut(&id).ok_or(BridgeFault::Lane(id))?;
        let before = lane.held_bytes();
        arrivals.batch.work = lane.behind.turn(now);
        lane.drops = false;
        let taken = lane.tenant.clone().map_or(Ok(()), |tenant| {
            let incoming = &*self.incoming;
            let tenant = &tenant;
            let number = &mut self.turn;
            let deliverer = self.deliverer;
            lane.on_bytes(bytes, &mut Turn { incoming, tenant, now, number, deliverer, arrivals })
        });
        if lane.owed.is_none() {
            lane.cache.abandon();
        }
        let work = &mut arrivals.batch.work;
        lane.drops = lane.ways.forget_unpaid(work) | (lane.owed.is_none() && lane.cache.settle(work));
        lane.behind.worked(now, arrivals.batch.work);
        if lane.is_behind() && !std::mem::replace(&mut lane.behind.is_listed, true) {
            self.behind.push_back(id);
        }
        let after = lane.held_bytes();
        self.account(before, after)?;
        arrivals.commands.extend(Command::end_finished(&mut arrivals.batch));
        taken
    }

    /// Opens a lane for a tenant's own messages, or for granted ones.
    fn open(
        &mut self,
        id: u32,
        class: Class,
        (tenant, is_granted): (&str, bool),
        arrivals: &mut Arrivals,
    ) -> Result<(), BridgeFault> {
        if id <= self.newest_lane {
            return Err(BridgeFault::Lane(id));
        }
        self.newest_lane = id;
        if !self.incoming.may_open(self.incoming.lanes.fetch_add(1, Ordering::Relaxed)) {
            self.incoming.lanes.fetch_sub(1, Ordering::Relaxed);
            return Err(BridgeFault::TooMany("lanes"));
        }
        let shared = &self.incoming.shared;
        let known = shared.tenant(tenant);
        let is_misplaced = known.as_ref().is_some_and(|t| !self.incoming.carries.has(t.key()));
        let allowed = known.filter(|t| self.incoming.may_receive(t.key()));
        let allowed = allowed.map(|tenant| if is_granted { Arc::clone(tenant.granted()) } else { tenant });
        let refused = allowed.is_none();
        let limits = FrameLimits::open(shared.max_payload_bytes);
        let account = allowed.as_ref().map(|tenant| Arc::clone(tenant.memory()));
        self.lanes.insert(
            id,
            Lane {
                tenant: allowed,
                is_misplaced,
                allowed_at: None,
                class,
                buffer: LaneBuffer::new(limits),
                brokers: HashMap::new(),
                senders: HashMap::new(),
                cache: MatchCache::new(account.clone(), (Arc::clone(&self.lists), None)),
                ways: Ways::new(account),
                behind: Behind::default(),
                drops: false,
                owed: None,
            },
        );
        if refused {
            arrivals.refused.push(tenant.to_owned());
            self.incoming.refuse_lane(is_misplaced)?;
        }
        Ok(())
    }

    /// Ends all lanes and returns their senders, which the caller frees.
    pub fn end(&mut self) -> Forgotten {
        let mut forgotten = Forgotten::default();
        self.lanes.values_mut().for_each(|lane| forgotten.take(&mut lane.senders));
        forgotten
    }

    fn close(&mut self, id: u32, forgotten: &mut Forgotten) -> Result<(), BridgeFault> {
        let mut lane = self.lanes.remove(&id).ok_or(BridgeFault::Lane(id))?;
        self.lanes.shrink_to(4 * self.lanes.len());
        self.incoming.lanes.fetch_sub(1, Ordering::Relaxed);
        let held = lane.held_bytes();
        lane.discard();
        forgotten.take(&mut lane.senders);
        self.account(held, 0)
    }

    fn account(&mut self, before: usize, after: usize) -> Result<(), BridgeFault> {
        // Wraps around if less is held than before.
        let change = after.wrapping_sub(before);
        self.held = self.held.wrapping_add(change);
        let held = self.incoming.held_bytes.fetch_add(change, Ordering::Relaxed).wrapping_add(change);
        if after >= before && held > BRIDGE_HELD_BYTES_MAX { Err(BridgeFault::Held) } else { Ok(()) }
    }
}

fn is_named_well(info: &wire::AnnounceSender) -> bool {
    // Tenant ids have the grammar of labels. The announcing broker has checked that this tenant exists.
    let is_label = |text: &str| Label::parse(text).is_ok();
    is_label(&info.tenant) && [&info.region, &info.agent].into_iter().flatten().all(|text| is_label(text))
}

/// Turn of a lane whose tenant is allowed.
struct Turn<'t> {
    incoming: &'t Incoming,
    tenant: &'t Arc<Tenant>,
    now: Time,
    /// Number of the last message. It selects the members of queue groups.
    number: &'t mut u64,
    deliverer: Deliverer,
    arrivals: &'t mut Arrivals,
}

impl Lane {
    fn on_bytes(&mut self, mut bytes: Bytes, turn: &mut Turn<'_>) -> Result<(), BridgeFault> {
        let incoming = turn.incoming;
        let tenant = turn.tenant;
        let version = incoming.edge.version();
        if self.allowed_at != Some(version) {
            if !incoming.may_receive(tenant.key()) {
                // The edge stopped allowing the tenant while the lane was open.
                self.discard();
                self.tenant = None;
                return Ok(());
            }
            self.allowed_at = Some(version);
        }
        if !turn.arrivals.batch.work.is_spent()
            && let Some(owed) = self.owed.take()
        {
            match owed {
                Owed::Frame(frame) => self.on_frame(&frame, turn)?,
                Owed::Delivery(delivery) => self.go_on(*delivery, turn)?,
            }
        }
        while !turn.arrivals.batch.work.is_spent()
            && self.owed.is_none()
            && let Some(frame) = self.behind.next()
        {
            self.on_frame(&frame, turn)?;
        }
        while !turn.arrivals.batch.work.is_spent() && !self.is_behind() {
            if self.buffer.buffered_bytes() == 0
                && let Some(taken) = self.take_prepared(&bytes, turn)
            {
                let work = &mut turn.arrivals.batch.work;
                work.add(WORK_OPERATION);
                work.add_bytes(taken);
                bytes.advance(taken);
                continue;
            }
            let Some(frame) = self.buffer.next_frame(&mut bytes)? else { return Ok(()) };
            self.on_frame(&frame, turn)?;
        }
        let mut dropped = 0;
        while let Some(frame) = self.buffer.next_frame(&mut bytes)? {
            dropped += self.behind.keep(frame, self.class, incoming.is_scarce());
        }
        if dropped > 0 {
            tenant.counters().class(self.class).relayed_in.add(dropped);
            tenant.counters().class(self.class).dropped(DropReason::Behind, dropped);
        }
        Ok(())
    }

    fn on_frame(&mut self, frame: &Bytes, turn: &mut Turn<'_>) -> Result<(), BridgeFault> {
        turn.arrivals.batch.work.add(WORK_OPERATION);
        turn.arrivals.batch.work.add_bytes(frame.len());
        // A prepared frame may have arrived in several pieces.
        if self.take_prepared(frame, turn).is_some() {
            return Ok(());
        }
        match next_frame(frame, &FrameLimits::open(turn.incoming.shared.max_payload_bytes))? {
            Next::Need(_) => Err(FrameError::Truncated.into()),
            Next::Control { kind, body, .. } => {
                turn.arrivals.batch.work.add_many(body.len(), WORK_CONTROL_BYTE);
                match Control::decode(kind, body, CONTROL_BYTES_MAX)? {
                    Some(control) => self.on_control(control, turn),
                    None => Ok(()),
                }
            }
            Next::Data { frame: data, .. } => {
                *turn.number = turn.number.wrapping_add(1);
                self.on_relay((frame, &data), turn)
            }
        }
    }

    fn on_control(&mut self, control: Control, turn: &mut Turn<'_>) -> Result<(), BridgeFault> {
        let Turn { incoming, tenant, ref mut arrivals, .. } = *turn;
        match control {
            Control::AnnounceBroker(body) => {
                let node = NodeId::parse(&body.node).ok();
                let index = node.and_then(|node| incoming.shared.brokers().index(&node));
                let Some(index) = index else { return incoming.refuse() };
                Self::room(self.brokers.len())?;
                if self.brokers.insert(body.handle, (index, body.incarnation)).is_some() {
                    self.ways.clear();
                }
            }
            // Subscribers would refuse frames with names outside the grammar.
            Control::AnnounceSender(info) if !is_named_well(&info) => return incoming.refuse(),
            Control::AnnounceSender(info) => {
                Self::room(self.senders.len())?;
                if self.senders.insert(info.handle, RemoteSender { sender: None, info, last_seq: 0 }).is_some() {
                    self.ways.clear();
                }
            }
            Control::ForgetHandles(_) => {
                self.brokers.clear();
                arrivals.forgotten.take(&mut self.senders);
                self.ways.clear();
            }
            // A broker's records belong to the tenant itself.
            Control::Presence(_) | Control::EdgeExclusion(_) | Control::PresenceSum(_) | Control::PresenceEnd(_)
                if tenant.key().is_granted() =>
            {
                return Err(BridgeFault::Unexpected(control.name()));
            }
            Control::Presence(body) => {
                let Some((origin, _)) = self.brokers.get(&body.origin).copied() else { return incoming.refuse() };
                let record = Record::Presence { seq: body.seq, present: body.present };
                arrivals.record(incoming, tenant, (origin, body.incarnation), record);
            }
            Control::EdgeExclusion(body) => {
                let origin = self.brokers.get(&body.origin).copied();
                let Some(((origin, _), name)) = origin.zip(Label::parse(&body.edge).ok()) else {
                    return incoming.refuse();
                };
                let record = Record::Exclusion { edge: name, seq: body.seq, excluded: body.excluded };
                arrivals.record(incoming, tenant, (origin, body.incarnation), record);
            }
            Control::PresenceSum(body) => {
                arrivals.record_of_peer(incoming, tenant, Record::Sum { digest: body.digest });
            }
            Control::PresenceEnd(body) => arrivals.record_of_peer(incoming, tenant, Record::End { sent: body.sent }),
            Control::Routed(routed) => self.on_routed(routed, turn)?,
            other => return Err(BridgeFault::Unexpected(other.name())),
        }
        Ok(())
    }

    /// Returns the memory in bytes of incomplete frames, waiting frames and announced handles.
    fn held_bytes(&self) -> usize {
        let handles = self.brokers.len() * BROKER_HANDLE_BYTES + self.senders.len() * SENDER_HANDLE_BYTES;
        let owed = self.owed.as_ref().map_or(0, Owed::bytes);
        self.buffer.buffered_bytes() + self.behind.bytes() + owed + handles
    }

    const fn room(held: usize) -> Result<(), BridgeFault> {
        if held >= LANE_HANDLES_MAX { Err(BridgeFault::TooMany("handles")) } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests;
