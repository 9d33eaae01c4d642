//! Reads one data stream from another broker, and passes its messages on to local sessions and to next hops. The stream
//! interleaves pieces of *lanes*, the queues of one tenant and delivery class each.
//!
//! Frames carry no tenant. All frames in a lane belong to the tenant that the lane was opened for, and this broker
//! checks its own effective tenant set before it routes them. Frames that the peer may not send are skipped and
//! counted. After too many of them the bridge is closed. Reading never waits for a target.
//!
//! Lanes share the reader round-robin, which avoids head-of-line blocking between the tenants of a stream. A lane gets
//! a limited amount of work (a *turn*) in each round. Frames that do not fit wait in the backlog of their lane, while
//! the reader continues with the stream.

use std::collections::BTreeMap;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use glocal_core::delivery::loss_report::Counts;
use glocal_core::delivery::reliable::incoming::Deliverer;
use glocal_core::limits::{BRIDGE_REFUSALS_MAX, PATH_RESPONSES_MAX, TURN_WORK};
use glocal_core::mesh::interest::presence::Record;
use glocal_core::mesh::routes::BrokerIndex;
use glocal_core::name::Class;
use glocal_core::queue::claims::Claims;
use glocal_core::quota::memory::Owner;
use glocal_core::table::Match;
use glocal_core::tenant::Tenant;
use glocal_core::time::Time;
use glocal_wire::FrameError;
use glocal_wire::control as wire;
use glocal_wire::frame::FrameLimits;
use glocal_wire::slice::{LaneBuffer, SliceEvent, SliceReader};
use hashbrown::HashMap;
use smallvec::SmallVec;

use crate::deliver::batch::Batch;
use crate::deliver::reliable;
use crate::driver::Command;
use crate::limits::BRIDGE_HELD_BYTES_MAX;
use crate::message::matches::MatchCache;
use crate::message::sender::{Delivered, Sender};
use crate::shared::Shared;

mod behind;
mod confined;
mod forgotten;
mod frames;
mod incoming;
mod prepared;
mod relay;
mod routed;
mod sealed;
mod versions;

use behind::LaneBacklog;
pub use forgotten::Forgotten;
pub use incoming::{Carries, Incoming};
use prepared::RouteCache;
use relay::UnfinishedFrame;

/// Maximum capacity of the map of lanes for each open lane. A map with more shrinks when a lane closes.
const LANE_MAP_SLACK: usize = 4;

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

/// Results of reading one chunk.
#[derive(Debug, Default)]
pub struct Arrivals {
    /// Frames for sessions and next hops.
    pub batch: Batch,
    /// Commands for the control task, in order.
    pub commands: Vec<Command>,
    /// Refused tenants, for the log. Their grammar makes escaping unnecessary.
    pub refused: Vec<String>,
    /// Probes to acknowledge on the control stream, at most [`PATH_RESPONSES_MAX`]. Further probes are ignored.
    pub probes: Vec<u64>,
    /// Senders to free.
    pub forgotten: Forgotten,
}

impl Arrivals {
    /// Flushes the batch, see [`reliable::flush`].
    pub fn flush(&mut self, shared: &Shared, now: Time) {
        reliable::flush(&mut self.batch, shared, now);
    }

    /// Returns true if the commands announce new subscribers, and so must be committed before the flush. A client may
    /// reply to a message at once, and the subscribers may have sent that message.
    pub const fn awaits_commit(&self) -> bool {
        self.batch.holds_sessions
    }
}

/// Broker that the peer has announced in a lane.
#[derive(Clone, Copy, Debug)]
struct RemoteBroker {
    index: BrokerIndex,
    /// Its newest incarnation. Zero if it was announced only as a target.
    incarnation: u64,
}

/// State of a sender that has sent a message.
#[derive(Debug)]
struct ActiveSender {
    sender: Arc<Sender>,
    delivered: Arc<Delivered>,
    /// Counts of the messages that were received from its broker.
    received: Counts,
}

/// Sender that the peer has announced in a lane.
#[derive(Debug)]
struct RemoteSender {
    /// Made for its first message, which names its broker.
    active: Option<ActiveSender>,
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
    /// Reassembles frames from the slices of the lane.
    buffer: LaneBuffer,
    /// Announced brokers by handle. A hash map would keep its capacity after `ForgetHandles`, when its entries no
    /// longer count.
    brokers: BTreeMap<u32, RemoteBroker>,
    /// Announced senders by handle. The peer decides how many it announces. The growth of a large hash map would stop
    /// all bridges of this thread.
    senders: BTreeMap<u32, RemoteSender>,
    /// Cached local subscribers by name.
    cache: MatchCache<Match>,
    route_cache: RouteCache,
    /// Complete frames that wait for a later turn.
    backlog: LaneBacklog,
    /// True if the cache needs another turn to free dropped entries.
    is_freeing_cache: bool,
    /// Frame that needs another turn. Later frames wait for it.
    unfinished: Option<UnfinishedFrame>,
    postponement: Postponement,
}

/// Reason why a lane has skipped its turn.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Postponement {
    None,
    /// The lane waits for a commit.
    Waits,
    /// The lane waits for a commit, and the peer has reset it since. It ends after its next turn.
    Ends,
}

/// One data stream of a bridge.
#[derive(Debug)]
pub struct LaneReader {
    incoming: Arc<Incoming>,
    slices: SliceReader,
    lanes: HashMap<u32, Lane>,
    /// Highest lane number so far. Numbers must increase, so that the number of a closed lane is never used again.
    newest_lane: u32,
    /// Bytes held by the lanes of this stream. They are part of [`Incoming::held_bytes`] until the reader is dropped.
    held_bytes: usize,
    deliverer: Deliverer,
    /// Queue of lanes that need more turns for data that has arrived.
    behind: VecDeque<u32>,
    /// Number of the lanes at the front of `behind` that have had no turn, because a commit was pending.
    postponed: usize,
    /// Queue in which the lanes wait if their tenant has no memory for a list of subscribers.
    claims: Arc<Claims>,
}

impl Drop for LaneReader {
    fn drop(&mut self) {
        self.incoming.lanes.fetch_sub(self.lanes.len(), Ordering::Relaxed);
        self.incoming.held_bytes.fetch_sub(self.held_bytes, Ordering::Relaxed);
    }
}

impl LaneReader {
    /// Creates the reader of a new stream.
    #[must_use]
    pub fn new(incoming: Arc<Incoming>) -> Self {
        Self {
            deliverer: incoming.shared.reliable.new_deliverer(),
            incoming,
            slices: SliceReader::new(),
            lanes: HashMap::new(),
            newest_lane: 0,
            held_bytes: 0,
            behind: VecDeque::new(),
            postponed: 0,
            claims: Arc::default(),
        }
    }

    /// Processes a chunk. All chunks with the same `now` form one round, in which each lane has one turn of work. While
    /// [`Self::is_behind`] returns true, call [`Self::catch_up`] after each round.
    ///
    /// # Errors
    /// The reason to close the bridge. `arrivals` holds the results up to the error.
    pub fn on_chunk(&mut self, mut chunk: Bytes, now: Time, arrivals: &mut Arrivals) -> Result<(), BridgeFault> {
        self.incoming.last_arrival.store(now.0, Ordering::Relaxed);
        arrivals.batch.reserve_for_input(chunk.len());
        while let Some(event) = self.slices.next_event(&mut chunk)? {
            match event {
                SliceEvent::Open { lane, class, tenant, is_granted } => {
                    let tenant = tenant.to_owned();
                    self.open(lane, class, &tenant, is_granted, arrivals)?;
                }
                SliceEvent::Reset { lane } => self.reset(lane, arrivals)?,
                SliceEvent::Probe { id } if arrivals.probes.len() < PATH_RESPONSES_MAX => arrivals.probes.push(id),
                SliceEvent::Probe { .. } => {}
                SliceEvent::Data { lane, bytes } => {
                    if self.incoming.shared.lines.is_searching() {
                        self.count_for_search(lane, bytes.len());
                    }
                    self.give_turn(lane, bytes, now, arrivals)?;
                    // Counted by slice, so that the result does not depend on the chunks.
                    if let Some(state) = self.lanes.get(&lane)
                        && state.tenant.is_none()
                        && self.slices.is_between_slices()
                    {
                        self.incoming.refuse_lane(state.is_misplaced)?;
                    }
                }
            }
        }
        Ok(())
    }

    fn count_for_search(&self, lane: u32, bytes: usize) {
        if let Some(tenant) = self.lanes.get(&lane).and_then(|state| state.tenant.as_ref())
            && let Some(link) = self.incoming.shared.link(self.incoming.edge.key())
        {
            link.count_arrived(tenant.key(), bytes);
        }
    }

    /// Returns true if a lane needs another turn for data that has arrived.
    pub fn is_behind(&self) -> bool {
        !self.behind.is_empty()
    }

    /// Gives their turns to the lanes that have waited for a commit, and another turn to the lane that has waited
    /// longest. The commands of `arrivals` must be committed before.
    ///
    /// # Errors
    /// The reason to close the bridge. `arrivals` holds the results up to the error.
    pub fn catch_up(&mut self, now: Time, arrivals: &mut Arrivals) -> Result<(), BridgeFault> {
        let count = self.behind.len().min(std::mem::take(&mut self.postponed) + 1);
        for id in self.behind.drain(..count).collect::<SmallVec<[u32; 8]>>() {
            // The lane may have been closed meanwhile.
            let Some(lane) = self.lanes.get_mut(&id) else { continue };
            lane.backlog.is_listed = false;
            lane.backlog.reset_turn();
            let is_reset = std::mem::replace(&mut lane.postponement, Postponement::None) == Postponement::Ends;
            self.give_turn(id, Bytes::new(), now, arrivals)?;
            if is_reset {
                self.reset(id, arrivals)?;
            }
        }
        Ok(())
    }

    /// Closes a lane that the peer has reset. A lane that waits for a commit first gets its turn.
    fn reset(&mut self, id: u32, arrivals: &mut Arrivals) -> Result<(), BridgeFault> {
        match self.lanes.get_mut(&id) {
            Some(lane) if lane.postponement == Postponement::Waits => {
                lane.postponement = Postponement::Ends;
                Ok(())
            }
            _ => self.close(id, &mut arrivals.forgotten),
        }
    }

    /// Processes the waiting frames of a lane, then the new `bytes`, within one turn.
    fn give_turn(&mut self, id: u32, bytes: Bytes, now: Time, arrivals: &mut Arrivals) -> Result<(), BridgeFault> {
        let lane = self
            .lanes
            .get_mut(&id)
            .filter(|lane| lane.postponement != Postponement::Ends)
            .ok_or(BridgeFault::Lane(id))?;
        let before = lane.held_bytes();
        arrivals.batch.work = lane.backlog.turn(now);
        // In `live` and `tele`, only the check at its arrival keeps a message in order. The message must not wait for
        // a commit after that check, because a later one could arrive over another bridge meanwhile.
        let is_postponed = arrivals.awaits_commit() && !lane.class.is_reliable();
        if is_postponed {
            arrivals.batch.work.add(TURN_WORK);
        }
        lane.is_freeing_cache = false;
        // An error is returned last, because the memory of the lane must be accounted in any case.
        let result = match lane.tenant.clone() {
            Some(tenant) => {
                let mut turn =
                    LaneTurn { incoming: &self.incoming, tenant: &tenant, now, deliverer: self.deliverer, arrivals };
                lane.on_bytes(bytes, &mut turn)
            }
            None => Ok(()),
        };

        lane.settle_caches(&mut arrivals.batch.work);
        lane.backlog.record_work(now, arrivals.batch.work);
        if lane.is_behind() && !lane.backlog.is_listed {
            lane.backlog.is_listed = true;
            if is_postponed {
                self.behind.insert(self.postponed, id);
                self.postponed += 1;
                lane.postponement = Postponement::Waits;
            } else {
                self.behind.push_back(id);
            }
        }
        let after = lane.held_bytes();
        self.account(before, after)?;
        arrivals.commands.extend(Command::end_finished(&mut arrivals.batch));
        result
    }

    /// Opens a lane for a tenant's own messages, or for granted ones.
    fn open(
        &mut self,
        id: u32,
        class: Class,
        tenant: &str,
        is_granted: bool,
        arrivals: &mut Arrivals,
    ) -> Result<(), BridgeFault> {
        if id <= self.newest_lane {
            return Err(BridgeFault::Lane(id));
        }
        self.newest_lane = id;

        // All streams of the connection share the count, so it is raised first and lowered again on a refusal.
        let open_lanes = self.incoming.lanes.fetch_add(1, Ordering::Relaxed);
        if !self.incoming.may_open(open_lanes) {
            self.incoming.lanes.fetch_sub(1, Ordering::Relaxed);
            return Err(BridgeFault::TooMany("lanes"));
        }

        let shared = &self.incoming.shared;
        let known = shared.tenant(tenant);
        let is_misplaced = known.as_ref().is_some_and(|tenant| !self.incoming.carries.has(tenant.key()));
        let allowed = known
            .filter(|tenant| self.incoming.may_receive(tenant.key()))
            .map(|tenant| if is_granted { Arc::clone(tenant.granted()) } else { tenant });
        let is_refused = allowed.is_none();
        let limits = FrameLimits::open(shared.max_payload_bytes);
        let account = allowed.as_ref().map(|tenant| Arc::clone(tenant.memory()));
        // A refused lane is opened, too, so that its slices can be skipped.
        self.lanes.insert(
            id,
            Lane {
                tenant: allowed,
                is_misplaced,
                allowed_at: None,
                class,
                buffer: LaneBuffer::new(limits),
                brokers: BTreeMap::new(),
                senders: BTreeMap::new(),
                cache: MatchCache::new(account.clone(), Arc::clone(&self.claims), None),
                route_cache: RouteCache::new(account, Owner::OtherBrokers),
                backlog: LaneBacklog::default(),
                is_freeing_cache: false,
                unfinished: None,
                postponement: Postponement::None,
            },
        );
        if is_refused {
            arrivals.refused.push(tenant.to_owned());
            self.incoming.refuse_lane(is_misplaced)?;
        }
        Ok(())
    }

    /// Ends all lanes and returns their senders, which the caller frees.
    pub fn end(&mut self) -> Forgotten {
        let mut forgotten = Forgotten::default();
        for lane in self.lanes.values_mut() {
            forgotten.take(&mut lane.senders);
        }
        forgotten
    }

    fn close(&mut self, id: u32, forgotten: &mut Forgotten) -> Result<(), BridgeFault> {
        let mut lane = self.lanes.remove(&id).ok_or(BridgeFault::Lane(id))?;
        self.lanes.shrink_to(LANE_MAP_SLACK * self.lanes.len());
        self.incoming.lanes.fetch_sub(1, Ordering::Relaxed);
        let held = lane.held_bytes();
        lane.discard();
        forgotten.take(&mut lane.senders);
        self.account(held, 0)
    }

    /// Records a change in the memory of a lane. Fails if the bridge is over its limit, unless the lane has shrunk.
    fn account(&mut self, before: usize, after: usize) -> Result<(), BridgeFault> {
        // Wraps around if less is held than before.
        let change = after.wrapping_sub(before);
        self.held_bytes = self.held_bytes.wrapping_add(change);
        let held = self.incoming.held_bytes.fetch_add(change, Ordering::Relaxed).wrapping_add(change);
        if after >= before && held > BRIDGE_HELD_BYTES_MAX { Err(BridgeFault::Held) } else { Ok(()) }
    }
}

/// Turn of a lane whose tenant is allowed.
struct LaneTurn<'t> {
    incoming: &'t Incoming,
    tenant: &'t Arc<Tenant>,
    now: Time,
    deliverer: Deliverer,
    arrivals: &'t mut Arrivals,
}

impl LaneTurn<'_> {
    fn command(&mut self, command: Command) {
        let batch = &mut self.arrivals.batch;
        if command.adds_interest() && !batch.holds_sessions {
            // Earlier messages have passed the check of their order, so another bridge must not overtake them.
            batch.push(&self.incoming.shared, self.now);
            batch.holds_sessions = true;
        }
        self.arrivals.commands.push(command);
    }

    /// Passes on a record of a broker with the given incarnation.
    fn record(&mut self, origin: BrokerIndex, incarnation: u64, record: Record) {
        let (edge, tenant) = (self.incoming.edge.key(), self.tenant.key());
        self.command(Command::Record { edge, tenant, origin, incarnation, record });
    }

    /// Passes on a record about the peer itself, which needs no incarnation.
    fn record_of_peer(&mut self, record: Record) {
        let peer = self.incoming.shared.brokers().index(self.incoming.edge.peer());
        if let Some(peer) = peer {
            self.record(peer, 0, record);
        }
    }
}

#[cfg(test)]
mod tests;
