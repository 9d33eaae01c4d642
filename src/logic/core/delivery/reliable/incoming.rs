//! Receiving side of reliable delivery between brokers: it restores the order of messages and drops duplicates. For
//! each *origin* (sending broker), it keeps the last delivered position and the messages that arrived out of order.
//!
//! A message is delivered after its predecessor, even if they took different paths. Several readers may receive
//! messages of one origin at once. While one reader has delivered a message that is not yet in the sessions' lanes, the
//! other readers only buffer their messages. So the order in the lanes is the order of the sequence numbers. Messages
//! are acknowledged when they are in all lanes.

use std::collections::BTreeMap;
use std::fmt;

use super::Budget;
use crate::limits::{
    RELIABLE_EARLY_BYTES_MAX, RELIABLE_EARLY_MESSAGES_MAX, RELIABLE_FLOWS_MAX, RELIABLE_GIVE_UP_MS, RELIABLE_IDLE_MS,
    RELIABLE_WAIT_MS_MAX,
};
use crate::mesh::routes::BrokerIndex;
use crate::time::Time;

/// Position of a message in the sequence of its origin.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Position {
    /// Broker at which the message entered.
    pub origin: BrokerIndex,
    /// Incarnation of that broker.
    pub incarnation: u64,
    /// Sequence number.
    pub seq: u64,
    /// Distance to the previous message for this target, or zero if there is none to wait for.
    pub back: u32,
    /// Size that counts against limits.
    pub bytes: usize,
}

/// Returns true if a message can have the number `seq`, and a predecessor at the distance `back`. Numbers begin at 1.
pub(super) fn is_possible(seq: u64, back: u32) -> bool {
    u64::from(back) < seq && seq < u64::MAX
}

/// Identifier of a deliverer: the reader of one stream, or the periodic task for waiting messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Deliverer(pub u64);

/// Action for a message that has arrived.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The message is next in sequence. Deliver it and call [`Incoming::delivered`], or buffer it with
    /// [`Incoming::buffer`].
    Deliver,
    /// The message is out of order. Buffer it with [`Incoming::buffer`].
    Early,
    /// The message is a duplicate.
    Repeat,
    /// The message is from an earlier incarnation of its origin.
    Stale,
    /// The message is out of order, and the buffer is full. The origin will retransmit it.
    Full,
    /// The sequence number and the distance to the predecessor are inconsistent.
    Malformed,
    /// There are too many origins.
    TooMany,
}

/// Acknowledgement for an origin.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Acknowledgement {
    /// Incarnation of the origin.
    pub incarnation: u64,
    /// Sequence number up to which all messages are in all lanes.
    pub through: u64,
    /// True if later messages wait for a missing one.
    pub gap: bool,
}

/// Buffered message.
#[derive(Debug)]
struct Early<M> {
    back: u32,
    bytes: usize,
    message: M,
}

impl<M> Early<M> {
    /// Adopts the distance in a retransmitted copy if it points to an earlier predecessor, because the origin has then
    /// abandoned the messages in between.
    const fn adopt_predecessor(&mut self, back: u32) {
        if self.back != 0 && (back == 0 || back > self.back) {
            self.back = back;
        }
    }
}

/// State for one origin.
#[derive(Debug)]
struct Flow<M> {
    incarnation: u64,
    /// Sequence number of the last delivered message.
    delivered: u64,
    /// Sequence number of the last message that is known to be in all lanes.
    acknowledged: u64,
    early: BTreeMap<u64, Early<M>>,
    early_bytes: usize,
    /// Deliverer whose messages are not all in the lanes yet, and the time of its last delivery.
    busy: Option<(Deliverer, Time)>,
    last_message: Time,
}

/// Messages of one tenant and class from other brokers.
#[derive(Debug)]
pub struct Incoming<M> {
    flows: BTreeMap<BrokerIndex, Flow<M>>,
}

impl<M> Default for Incoming<M> {
    fn default() -> Self {
        Self { flows: BTreeMap::new() }
    }
}

impl<M> Incoming<M> {
    /// Returns the action for a received message. If the origin has begun a new incarnation, the buffered messages of
    /// the previous one are moved to `ended`.
    pub fn offer(
        &mut self,
        position: &Position,
        deliverer: Deliverer,
        budget: &Budget,
        now: Time,
        ended: &mut Vec<M>,
    ) -> Verdict {
        if !is_possible(position.seq, position.back) {
            return Verdict::Malformed;
        }
        if !self.flows.contains_key(&position.origin) && self.flows.len() >= RELIABLE_FLOWS_MAX {
            self.sweep(now);
            if self.flows.len() >= RELIABLE_FLOWS_MAX {
                return Verdict::TooMany;
            }
        }

        let flow = self.flows.entry(position.origin).or_insert_with(|| Flow::new(position.incarnation, now));
        if position.incarnation < flow.incarnation {
            return Verdict::Stale;
        }
        if position.incarnation > flow.incarnation {
            flow.drop_early(budget, ended);
            *flow = Flow::new(position.incarnation, now);
        }
        flow.last_message = now;

        if let Some(early) = flow.early.get_mut(&position.seq) {
            early.adopt_predecessor(position.back);
            return Verdict::Repeat;
        }
        if position.seq <= flow.delivered {
            return Verdict::Repeat;
        }
        if flow.may_deliver(deliverer, now) && flow.is_next(position.seq, position.back) {
            return Verdict::Deliver;
        }

        // The limit in bytes does not apply to the first message, which may be larger.
        let fits = flow.early.is_empty() || flow.early_bytes + position.bytes <= RELIABLE_EARLY_BYTES_MAX;
        if fits && flow.early.len() < RELIABLE_EARLY_MESSAGES_MAX && budget.fits(position.bytes) {
            Verdict::Early
        } else {
            Verdict::Full
        }
    }

    /// Buffers a message that is out of order, or whose lane is full. [`Self::offer`] must have allowed it.
    pub fn buffer(&mut self, position: &Position, message: M, budget: &Budget) {
        let Some(flow) = self.flows.get_mut(&position.origin) else { return };
        budget.reserve(position.bytes);
        flow.early_bytes += position.bytes;
        let early = Early { back: position.back, bytes: position.bytes, message };
        if let Some(replaced) = flow.early.insert(position.seq, early) {
            flow.early_bytes -= replaced.bytes;
            budget.release(replaced.bytes);
        }
    }

    /// Records that `deliverer` has delivered a message. The deliverer must call [`Self::acknowledge`] when the message
    /// is in all lanes.
    pub fn delivered(&mut self, origin: BrokerIndex, seq: u64, deliverer: Deliverer, budget: &Budget, now: Time) {
        let Some(flow) = self.flows.get_mut(&origin) else { return };
        flow.delivered = flow.delivered.max(seq);
        flow.busy = Some((deliverer, now));
        while let Some(entry) = flow.early.first_entry().filter(|entry| *entry.key() <= flow.delivered) {
            let bytes = entry.remove().bytes;
            flow.early_bytes -= bytes;
            budget.release(bytes);
        }
    }

    /// Records that `deliverer` has delivered a part of the next buffered message. The deliverer must call
    /// [`Self::acknowledge`] when that part is in the lanes.
    pub fn delivered_partly(&mut self, origin: BrokerIndex, deliverer: Deliverer, now: Time) {
        if let Some(flow) = self.flows.get_mut(&origin) {
            flow.busy = Some((deliverer, now));
        }
    }

    /// Returns the first buffered message, if it is next in sequence and `deliverer` may deliver it. The message stays
    /// buffered until it is delivered.
    pub fn ready(&self, origin: BrokerIndex, deliverer: Deliverer, now: Time) -> Option<(u64, &M)> {
        let flow = self.flows.get(&origin).filter(|flow| flow.may_deliver(deliverer, now))?;
        let (seq, early) = flow.early.first_key_value()?;
        if flow.is_next(*seq, early.back) { Some((*seq, &early.message)) } else { None }
    }

    /// Notes that all messages of `origin` that `deliverer` has delivered are in all lanes. Returns the acknowledgement
    /// for the origin.
    pub fn acknowledge(&mut self, origin: BrokerIndex, deliverer: Deliverer) -> Option<Acknowledgement> {
        let flow = self.flows.get_mut(&origin)?;
        if flow.busy.is_some_and(|(busy, _)| busy == deliverer) {
            flow.busy = None;
        }
        // While another deliverer is busy, the last delivered messages may not be in the lanes yet.
        if flow.busy.is_none() {
            flow.acknowledged = flow.delivered;
        }
        let gap = flow.early.first_key_value().is_some_and(|(seq, early)| !flow.is_next(*seq, early.back));
        Some(Acknowledgement { incarnation: flow.incarnation, through: flow.acknowledged, gap })
    }

    /// Returns each origin with its incarnation, and the number of its last delivered message.
    pub fn last_delivered(&self) -> impl Iterator<Item = (BrokerIndex, u64, u64)> + '_ {
        self.flows.iter().map(|(origin, flow)| (*origin, flow.incarnation, flow.delivered))
    }

    /// Records that the messages of an origin up to `seq` were delivered before this broker restarted. It has no effect
    /// if another incarnation of the origin is known.
    pub fn resume(&mut self, origin: BrokerIndex, incarnation: u64, seq: u64, now: Time) {
        let flow = self.flows.entry(origin).or_insert_with(|| Flow::new(incarnation, now));
        if flow.incarnation == incarnation {
            flow.delivered = flow.delivered.max(seq);
        }
    }

    /// Records a probe, which shows that the origin still awaits an acknowledgement. Returns true if the origin's next
    /// message has arrived, and only its delivery is unfinished.
    pub fn probed(&mut self, origin: BrokerIndex, incarnation: u64, now: Time) -> bool {
        let Some(flow) = self.flows.get_mut(&origin).filter(|flow| flow.incarnation == incarnation) else {
            return false;
        };
        flow.last_message = now;
        let is_busy = flow.busy.is_some_and(|(_, since)| now < since.plus_millis(RELIABLE_WAIT_MS_MAX));
        is_busy || flow.early.first_key_value().is_some_and(|(seq, early)| flow.is_next(*seq, early.back))
    }

    /// Records a new incarnation of the origin. Returns the buffered messages of earlier incarnations, whose missing
    /// predecessors will never arrive.
    pub fn restarted(&mut self, origin: BrokerIndex, incarnation: u64, budget: &Budget) -> Vec<M> {
        let mut ended = Vec::new();
        if let Some(flow) = self.flows.get_mut(&origin).filter(|flow| flow.incarnation < incarnation) {
            flow.drop_early(budget, &mut ended);
            *flow = Flow::new(incarnation, flow.last_message);
        }
        ended
    }

    /// Removes the state of an origin if it belongs to a later incarnation than `incarnation`, because that later
    /// incarnation never existed. Returns the buffered messages.
    pub fn forget_later_incarnation(&mut self, origin: BrokerIndex, incarnation: u64, budget: &Budget) -> Vec<M> {
        let mut ended = Vec::new();
        if self.flows.get(&origin).is_some_and(|flow| flow.incarnation > incarnation)
            && let Some(mut flow) = self.flows.remove(&origin)
        {
            flow.drop_early(budget, &mut ended);
        }
        ended
    }

    /// Returns the origins with buffered messages, and their incarnations.
    pub fn waiting(&self) -> impl Iterator<Item = (BrokerIndex, u64)> + '_ {
        let buffering = self.flows.iter().filter(|(_, flow)| !flow.early.is_empty());
        buffering.map(|(origin, flow)| (*origin, flow.incarnation))
    }

    /// Returns true if no message is buffered or being delivered.
    pub fn is_idle(&self) -> bool {
        self.flows.values().all(|flow| flow.early.is_empty() && flow.busy.is_none())
    }

    /// Returns the number of origins.
    pub fn flow_count(&self) -> usize {
        self.flows.len()
    }

    /// Moves the buffered messages of origins that have been silent for [`RELIABLE_GIVE_UP_MS`] to `ended`.
    pub fn give_up(&mut self, now: Time, budget: &Budget, ended: &mut Vec<M>) {
        for flow in self.flows.values_mut() {
            if !flow.early.is_empty() && now >= flow.last_message.plus_millis(RELIABLE_GIVE_UP_MS) {
                // The sequence numbers are kept, so that a late duplicate is still recognised.
                flow.drop_early(budget, ended);
            }
        }
    }

    /// Forgets origins that have been idle for [`RELIABLE_IDLE_MS`].
    pub fn sweep(&mut self, now: Time) {
        let idle = |flow: &Flow<M>| flow.early.is_empty() && now >= flow.last_message.plus_millis(RELIABLE_IDLE_MS);
        self.flows.retain(|_, flow| !idle(flow));
    }
}

impl<M> fmt::Display for Incoming<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (origin, flow) in self.flows.iter().filter(|(_, flow)| !flow.early.is_empty() || flow.busy.is_some()) {
            let early = flow.early.len();
            let first = flow.early.first_key_value().map(|(seq, early)| (*seq, early.back));
            let Flow { delivered, busy, .. } = flow;
            write!(f, "from {}: {delivered} delivered, {early} early, the first {first:?}, {busy:?};", origin.0)?;
        }
        Ok(())
    }
}

impl<M> Flow<M> {
    const fn new(incarnation: u64, now: Time) -> Self {
        Self {
            incarnation,
            delivered: 0,
            acknowledged: 0,
            early: BTreeMap::new(),
            early_bytes: 0,
            busy: None,
            last_message: now,
        }
    }

    /// Releases the memory of buffered messages and moves them to `ended`.
    fn drop_early(&mut self, budget: &Budget, ended: &mut Vec<M>) {
        budget.release(std::mem::take(&mut self.early_bytes));
        ended.extend(std::mem::take(&mut self.early).into_values().map(|early| early.message));
    }

    /// Returns true if the predecessor of message `seq` is delivered, or `back` is zero.
    fn is_next(&self, seq: u64, back: u32) -> bool {
        back == 0 || seq.saturating_sub(u64::from(back)) <= self.delivered
    }

    /// Returns true if no other deliverer is active. A stalled deliverer is ignored after [`RELIABLE_WAIT_MS_MAX`].
    fn may_deliver(&self, deliverer: Deliverer, now: Time) -> bool {
        self.busy.is_none_or(|(busy, since)| busy == deliverer || now >= since.plus_millis(RELIABLE_WAIT_MS_MAX))
    }
}
