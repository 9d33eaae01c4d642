//! Decodes and dispatches, in order, the frames that another broker sends in one *lane*: the traffic of one tenant and
//! class.
//!
//! Announcements and records are processed here, messages in [`super::relay`].

use bytes::{Buf, Bytes};
use glocal_core::count::Drop as DropReason;
use glocal_core::limits::{CONTROL_BYTES_MAX, PRESENCE_COMPARE_MS};
use glocal_core::mesh::interest::presence::Record;
use glocal_core::mesh::routes::BrokerIndex;
use glocal_core::name::{Class, Label, NodeId};
use glocal_core::quota::work::Work;
use glocal_core::tenant::Tenant;
use glocal_core::time::Time;
use glocal_wire::FrameError;
use glocal_wire::control::{self as wire, Control};
use glocal_wire::frame::{FrameLimits, Next, next_frame};

use super::{BridgeFault, Incoming, Lane, LaneTurn, RemoteBroker, RemoteSender, UnfinishedFrame};
use crate::limits::{BROKER_HANDLE_BYTES, LANE_HANDLES_MAX, SENDER_HANDLE_BYTES, WORK_OPERATION};

/// Maximum number of broker handles in one lane, for each broker of the fabric. A peer needs one.
const HANDLES_PER_BROKER_MAX: usize = 2;
/// Work of a byte of a control frame, in units: such frames have many small fields.
const WORK_CONTROL_BYTE: u32 = 1;

impl Lane {
    /// Processes the frames that have waited, then those in `bytes`. Frames for which the turn is too short are kept.
    pub(super) fn on_bytes(&mut self, mut bytes: Bytes, turn: &mut LaneTurn<'_>) -> Result<(), BridgeFault> {
        let LaneTurn { incoming, tenant, .. } = *turn;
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

        // The order of the lane is kept: first the frame that has begun, then the waiting ones, then the new ones.
        self.process_waiting(turn)?;

        // New frames take the fast path if they are complete in `bytes`, and their route is cached.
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

        // The rest is cut into frames now, because reading the stream must not wait for this lane.
        let mut dropped = 0;
        while let Some(frame) = self.buffer.next_frame(&mut bytes)? {
            dropped += self.backlog.enqueue(frame, self.class, incoming.is_memory_scarce(), tenant.memory(), turn.now);
        }
        if dropped > 0 {
            tenant.counters().class(self.class).relayed_in.add(dropped);
            tenant.counters().class(self.class).dropped(DropReason::Behind, dropped);
        }
        Ok(())
    }

    /// Processes the unfinished frame and then the backlog, until the turn is over.
    #[inline]
    fn process_waiting(&mut self, turn: &mut LaneTurn<'_>) -> Result<(), BridgeFault> {
        if !turn.arrivals.batch.work.is_spent()
            && let Some(unfinished) = self.unfinished.take()
        {
            match unfinished {
                UnfinishedFrame::Frame(frame) => self.on_frame(&frame, turn)?,
                UnfinishedFrame::Delivery(delivery) => self.resume_delivery(*delivery, turn)?,
            }
        }
        while !turn.arrivals.batch.work.is_spent()
            && self.unfinished.is_none()
            && let Some(frame) = self.backlog.next()
        {
            self.on_frame(&frame, turn)?;
        }
        Ok(())
    }

    /// Drops cached entries that are not charged, and notes if that needs another turn.
    #[inline]
    pub(super) fn settle_caches(&mut self, work: &mut Work) {
        self.is_freeing_cache = self.route_cache.drop_uncharged(work);
        // A frame that has begun still needs its search or its subscribers.
        if self.unfinished.is_none() {
            self.cache.abandon();
            self.is_freeing_cache |= self.cache.settle(work);
        }
    }

    fn on_frame(&mut self, frame: &Bytes, turn: &mut LaneTurn<'_>) -> Result<(), BridgeFault> {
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
            Next::Data { frame: data, .. } => self.on_relay(frame, &data, turn),
        }
    }

    fn on_control(&mut self, control: Control, turn: &mut LaneTurn<'_>) -> Result<(), BridgeFault> {
        let LaneTurn { incoming, tenant, now, .. } = *turn;
        match control {
            Control::AnnounceBroker(body) => self.on_broker_announced(&body, incoming)?,
            Control::AnnounceSender(info) => self.on_sender_announced(info, incoming)?,
            Control::ForgetHandles(_) => {
                self.brokers.clear();
                turn.arrivals.forgotten.take(&mut self.senders);
                self.route_cache.clear();
            }
            // A broker's records belong to the tenant itself.
            Control::Presence(_) | Control::EdgeExclusion(_) | Control::PresenceSum(_) | Control::PresenceEnd(_)
                if tenant.key().is_granted() =>
            {
                return Err(BridgeFault::Unexpected(control.name()));
            }
            Control::Presence(body) => {
                let Some(origin) = self.broker(body.origin) else { return incoming.refuse() };
                let record = Record::Presence { seq: body.seq, present: body.present };
                turn.record(origin, body.incarnation, record);
            }
            Control::EdgeExclusion(body) => {
                let Some(origin) = self.broker(body.origin) else { return incoming.refuse() };
                let Ok(edge) = Label::parse(&body.edge) else { return incoming.refuse() };
                let record = Record::Exclusion { edge, seq: body.seq, excluded: body.excluded };
                turn.record(origin, body.incarnation, record);
            }
            // The records that the peer lacks may still wait here, and a whole list would only add to that queue.
            Control::PresenceSum(_) if is_presence_delayed(incoming, tenant, now) => {}
            Control::PresenceSum(body) => turn.record_of_peer(Record::Sum { digest: body.digest }),
            Control::PresenceEnd(body) => turn.record_of_peer(Record::End { sent: body.sent }),
            Control::Routed(routed) => self.on_routed(routed, turn)?,
            other => return Err(BridgeFault::Unexpected(other.name())),
        }
        Ok(())
    }

    fn on_broker_announced(&mut self, body: &wire::AnnounceBroker, incoming: &Incoming) -> Result<(), BridgeFault> {
        let node = NodeId::parse(&body.node).ok();
        let index = node.and_then(|node| incoming.shared.brokers().index(&node));
        let Some(index) = index else { return incoming.refuse() };
        if !self.brokers.contains_key(&body.handle) {
            Self::check_handle_limit(self.brokers.len(), HANDLES_PER_BROKER_MAX * incoming.shared.brokers().len())?;
        }
        let broker = RemoteBroker { index, incarnation: body.incarnation };
        if self.brokers.insert(body.handle, broker).is_some() {
            // Cached routes may depend on the earlier meaning of the handle.
            self.route_cache.clear();
        }
        Ok(())
    }

    fn on_sender_announced(&mut self, info: wire::AnnounceSender, incoming: &Incoming) -> Result<(), BridgeFault> {
        // Subscribers would refuse frames with names outside the grammar.
        if !has_valid_names(&info) {
            return incoming.refuse();
        }
        Self::check_handle_limit(self.senders.len(), LANE_HANDLES_MAX)?;
        if self.senders.insert(info.handle, RemoteSender { active: None, info, last_seq: 0 }).is_some() {
            self.route_cache.clear();
        }
        Ok(())
    }

    /// Returns the broker that a handle was announced for.
    pub(super) fn broker(&self, handle: u32) -> Option<BrokerIndex> {
        self.brokers.get(&handle).map(|broker| broker.index)
    }

    /// Returns the memory in bytes of incomplete frames, waiting frames and announced handles.
    pub(super) fn held_bytes(&self) -> usize {
        let handles = self.brokers.len() * BROKER_HANDLE_BYTES + self.senders.len() * SENDER_HANDLE_BYTES;
        let unfinished = self.unfinished.as_ref().map_or(0, UnfinishedFrame::bytes);
        self.buffer.buffered_bytes() + self.backlog.bytes() + unfinished + handles
    }

    const fn check_handle_limit(held: usize, max: usize) -> Result<(), BridgeFault> {
        if held >= max { Err(BridgeFault::TooMany("handles")) } else { Ok(()) }
    }
}

fn has_valid_names(info: &wire::AnnounceSender) -> bool {
    // Tenant ids have the grammar of labels. The announcing broker has checked that this tenant exists.
    let is_label = |text: &str| Label::parse(text).is_ok();
    is_label(&info.tenant) && [&info.region, &info.agent].into_iter().flatten().all(|text| is_label(text))
}

/// Returns true if the tenant's records for the peer wait for longer than the interval of the comparisons.
fn is_presence_delayed(incoming: &Incoming, tenant: &Tenant, now: Time) -> bool {
    let Some(link) = incoming.shared.link(incoming.edge.key()) else { return false };
    let since = link.inbox().with(|lanes| lanes.sched().lane_since(tenant.key(), Class::Ctrl));
    since.is_some_and(|since| now >= since.plus_millis(PRESENCE_COMPARE_MS))
}
