//! Handles a message that arrives from another broker: delivers it to local subscribers, forwards it to further
//! brokers, or both.
//!
//! This is the general path. It decodes and authorises every frame, and fills the cache of the fast path in
//! [`super::prepared`]. A frame lists its target brokers. Each relay splits that list by next hop, so the targets
//! behind one edge share a copy (explicit multicast).

use std::sync::Arc;

use bytes::Bytes;
use glocal_core::count::Drop as DropReason;
use glocal_core::delivery::loss_report::{self, Counts};
use glocal_core::delivery::reliable::outgoing::Step;
use glocal_core::mesh::routes::{BrokerIndex, Routes};
use glocal_core::name::{Class, Destination, NodeId, QueueGroup, RawName};
use glocal_core::policy::Relay;
use glocal_core::quota::work::Work;
use glocal_core::table::Match;
use glocal_core::tenant::Tenant;
use glocal_wire::data::{DataFrame, DataKind};
use glocal_wire::frame::{FrameLimits, Next, next_frame};
use smallvec::SmallVec;

use super::versions::{Versions, current_versions};
use super::{ActiveSender, BridgeFault, Incoming, Lane, LaneTurn, RemoteBroker, sealed};
use crate::deliver::answer;
use crate::deliver::forward::relay_to;
use crate::deliver::local::{DeliveryStep, members};
use crate::deliver::queued::ignoring_receivers;
use crate::deliver::reliable::{self, Arrived};
use crate::limits::{HOPS_MAX, WORK_PUBLISH};
use crate::message::sender::{Delivered, Sender};
use crate::message::{Message, TargetGroups};
use crate::shared::flows::LocalDelivery;

/// Sender of a frame, and the state of its sequence.
pub(super) struct FrameSender {
    pub(super) sender: Arc<Sender>,
    incarnation: u64,
    last_seq: u64,
    pub(super) delivered: Arc<Delivered>,
    pub(super) received: Counts,
}

/// One target broker of a frame.
pub(super) struct FrameTarget {
    pub(super) broker: BrokerIndex,
    /// Queue groups that the broker serves.
    pub(super) groups: Vec<QueueGroup>,
    /// Position in the broker's sequence, in a reliable class.
    pub(super) step: Step,
}

/// Routing decision of the general path for one frame.
#[derive(Clone, Copy)]
pub(super) struct Decision<'d> {
    pub(super) source: &'d FrameSender,
    pub(super) targets: &'d [FrameTarget],
    /// Read before the frame's first check, so that a change during the checks makes the route outdated.
    pub(super) decided_in: Versions,
}

/// Frame that needs more than one turn.
#[derive(Debug)]
pub(super) enum UnfinishedFrame {
    /// The search for local subscribers has not ended. The frame has had no effect yet.
    Frame(Bytes),
    /// Some local subscribers still wait for the message.
    Delivery(Box<Delivery>),
}

impl UnfinishedFrame {
    pub(super) fn bytes(&self) -> usize {
        match self {
            Self::Frame(frame) => frame.len(),
            Self::Delivery(delivery) => delivery.frame.len(),
        }
    }
}

/// Local delivery of a message that takes more than one turn.
#[derive(Debug)]
pub(super) struct Delivery {
    frame: Bytes,
    sender: Arc<Sender>,
    incarnation: u64,
    local: LocalDelivery,
}

/// Builds the message of a frame and counts one more hop.
fn message<'m>(
    tenant: &'m Arc<Tenant>,
    class: Class,
    raw: RawName<'m>,
    frame: &DataFrame<'m>,
    sender: &'m Arc<Sender>,
    incarnation: u64,
) -> Message<'m> {
    let fields = frame.ext.fields();
    Message {
        tenant,
        destination: Destination::of(tenant.id(), class, raw),
        reply: frame.reply,
        headers: frame.headers,
        payload: frame.payload,
        ttl_ms: frame.ttl_ms,
        sender,
        incarnation,
        seq: frame.seq.unwrap_or(0),
        reply_token: fields.reply_token,
        inherited: fields.requester.and_then(|name| broker_named(tenant, name)),
        hops: frame.hops + 1,
        redelivered: fields.redelivered,
        groups_only: fields.groups_only,
        shown: if class.is_reliable() { fields.shown } else { None },
        seal: fields.seal,
    }
}

#[cold]
fn broker_named(tenant: &Tenant, name: &str) -> Option<BrokerIndex> {
    tenant.table().routes().brokers()?.index(&NodeId::parse(name).ok()?)
}

impl Lane {
    /// Continues a local delivery that an earlier turn has suspended.
    pub(super) fn resume_delivery(&mut self, delivery: Delivery, turn: &mut LaneTurn<'_>) -> Result<(), BridgeFault> {
        let LaneTurn { incoming, tenant, now, .. } = *turn;
        let Delivery { frame: bytes, sender, incarnation, local } = delivery;
        let limits = FrameLimits::open(incoming.shared.max_payload_bytes);
        // The frame was parsed successfully before.
        let Next::Data { frame, .. } = next_frame(&bytes, &limits)? else { return Ok(()) };
        let Ok(raw) = RawName::parse(frame.name) else { return Ok(()) };
        // Only the first entry for this broker counts, as in the first turn.
        let mut targets = frame.ext.fields().targets.into_iter().flat_map(|targets| targets.iter());
        let here = targets.find(|target| self.broker(target.handle) == Some(incoming.shared.own));
        let groups = here.into_iter().flat_map(|target| target.groups.iter());
        let groups: Vec<QueueGroup> = groups.filter_map(|group| QueueGroup::parse(group).ok()).collect();
        // A sealed frame was opened in the first turn.
        let message = Message { seal: None, ..message(tenant, self.class, raw, &frame, &sender, incarnation) };

        // After a change of the route, another bridge may have delivered a later message during the pause.
        let active = frame.ext.fields().sender.and_then(|handle| self.senders.get(&handle)?.active.as_ref());
        if !message.redelivered && active.is_some_and(|active| active.delivered.has_later(self.class, message.seq)) {
            tenant.counters().class(self.class).dropped(DropReason::Late, 1);
            return Ok(());
        }

        turn.arrivals.batch.begin();
        self.deliver(&bytes, &groups, &message, local, turn);
        reliable::flush_if_large(&mut turn.arrivals.batch, &incoming.shared, now);
        Ok(())
    }

    /// Checks a data frame, and passes its message on. `frame` is the decoded form of `bytes`.
    pub(super) fn on_relay(
        &mut self,
        bytes: &Bytes,
        frame: &DataFrame<'_>,
        turn: &mut LaneTurn<'_>,
    ) -> Result<(), BridgeFault> {
        let LaneTurn { incoming, tenant, now, .. } = *turn;
        let batch = &mut turn.arrivals.batch;
        if frame.kind != DataKind::Relay {
            return Err(BridgeFault::Unexpected("data frame of a client"));
        }
        batch.work.add(WORK_PUBLISH);
        let decided_in = current_versions(incoming, tenant);
        let counters = tenant.counters().class(self.class);

        let Some(raw) = self.checked_name(frame) else {
            counters.dropped(DropReason::Malformed, 1);
            return incoming.refuse();
        };
        let relay = Relay { tenant, edge: &incoming.edge, class: self.class, raw };
        let Ok(permit) = incoming.shared.policy().authorize(&incoming.peer, relay) else {
            counters.dropped(DropReason::EdgeTenant, 1);
            return incoming.refuse();
        };
        let tenant = permit.tenant().unwrap_or(tenant);

        // The search comes before any effect, because the whole frame is processed again if it needs another turn.
        if self.class.is_reliable()
            && self.has_target(incoming.shared.own, frame)
            && self.find(tenant, raw, &mut batch.work).is_none()
        {
            self.unfinished = Some(UnfinishedFrame::Frame(bytes.clone()));
            return Ok(());
        }

        counters.relayed_in.add(1);
        if frame.hops >= HOPS_MAX {
            counters.dropped(DropReason::HopLimit, 1);
            return Ok(());
        }
        let fields = frame.ext.fields();
        // The frame must be sealed exactly if the tenant is.
        if fields.seal.is_some() != tenant.seal().is_on() {
            // The peer is not blamed: it may have passed the frame on before it got the tenant's newest section.
            let reason = if fields.seal.is_some() { DropReason::NoKey } else { DropReason::Unsealed };
            tenant.note_seal_failure(self.class, reason, incoming.edge.peer(), now);
            return Ok(());
        }

        self.relay_checked(bytes, frame, raw, tenant, decided_in, turn)
    }

    /// Identifies the sender of an authorised frame, passes its message on unless it is late, and caches the route.
    fn relay_checked(
        &mut self,
        bytes: &Bytes,
        frame: &DataFrame<'_>,
        raw: RawName<'_>,
        tenant: &Arc<Tenant>,
        decided_in: Versions,
        turn: &mut LaneTurn<'_>,
    ) -> Result<(), BridgeFault> {
        let LaneTurn { incoming, now, .. } = *turn;
        let counters = tenant.counters().class(self.class);
        let fields = frame.ext.fields();
        let seq = frame.seq.unwrap_or(0);
        let Some(source) = self.source(incoming, tenant, frame) else {
            counters.dropped(DropReason::BadTarget, 1);
            let origin = fields.origin;
            return if self.has_looped(incoming, tenant, origin, frame.hops) { Ok(()) } else { incoming.refuse() };
        };
        let FrameSender { sender, incarnation, last_seq, .. } = &source;
        // Redelivered messages may arrive after later ones.
        if !self.class.is_reliable() && seq < *last_seq && !fields.redelivered {
            counters.dropped(DropReason::Late, 1);
            return Ok(());
        }

        let message = message(tenant, self.class, raw, frame, sender, *incarnation);
        let targets = self.dispatch(bytes, frame, &message, &source, turn)?;
        if let Some(known) = fields.sender.and_then(|handle| self.senders.get_mut(&handle)) {
            known.last_seq = known.last_seq.max(seq);
        }
        if self.unfinished.is_none() {
            let decision = Decision { source: &source, targets: &targets, decided_in };
            self.cache_route(incoming, bytes, frame, &message, decision);
        }
        reliable::flush_if_large(&mut turn.arrivals.batch, &incoming.shared, now);
        Ok(())
    }

    /// Returns the name of a frame. Returns `None` if a name, the class or the sequence number is invalid.
    fn checked_name<'f>(&self, frame: &DataFrame<'f>) -> Option<RawName<'f>> {
        let is_valid = frame.class == Some(self.class)
            && frame.seq.is_some_and(|seq| seq > 0)
            && (frame.reply.is_empty() || RawName::parse(frame.reply).is_ok());
        if is_valid { RawName::parse(frame.name).ok() } else { None }
    }

    /// Returns the sender of a frame. Returns `None` if a handle is unknown, if the origin cannot be behind this edge,
    /// or if the frame names an incarnation of the origin that was not announced yet.
    fn source(&mut self, incoming: &Incoming, tenant: &Tenant, frame: &DataFrame<'_>) -> Option<FrameSender> {
        let fields = frame.ext.fields();
        let RemoteBroker { index: origin, incarnation: announced } = *self.brokers.get(&fields.origin?)?;
        if !tenant.table().routes().is_behind(incoming.edge.key(), origin) {
            return None;
        }
        // The announcement names the newest incarnation. A message in transit may be from an earlier one.
        let incarnation = fields.incarnation.unwrap_or(announced);
        if incarnation > announced {
            return None;
        }

        let known = self.senders.get_mut(&fields.sender?)?;
        let active = known.active.get_or_insert_with(|| ActiveSender {
            sender: Sender::remote(incoming.shared.numbers.next_sender(), origin, known.info.clone()),
            delivered: incoming.shared.delivered.of(tenant.key(), origin, incarnation, known.info.session),
            received: tenant.loss_reports().counts_of(origin, incarnation),
        });
        // A sender stays with the broker of its first message.
        if active.sender.origin() != origin {
            return None;
        }
        Some(FrameSender {
            sender: Arc::clone(&active.sender),
            incarnation,
            last_seq: known.last_seq,
            delivered: Arc::clone(&active.delivered),
            received: Arc::clone(&active.received),
        })
    }

    /// Splits the target list and returns it. This broker delivers to its own sessions. Other brokers get one copy per
    /// next hop.
    fn dispatch(
        &mut self,
        bytes: &Bytes,
        frame: &DataFrame<'_>,
        message: &Message<'_>,
        source: &FrameSender,
        turn: &mut LaneTurn<'_>,
    ) -> Result<SmallVec<[FrameTarget; 2]>, BridgeFault> {
        let incoming = turn.incoming;
        let shared = &incoming.shared;
        let batch = &mut turn.arrivals.batch;
        let routes = Arc::clone(message.tenant.table().routes());
        let targets = self.targets(incoming, frame, message, &routes)?;
        if let Some(confined) = routes.confined() {
            let brokers = targets.iter().map(|target| target.broker);
            if !super::confined::admit(shared, confined, brokers, message, turn.now, batch) {
                return Ok(targets);
            }
        }

        batch.begin();
        let mut onward: SmallVec<[TargetGroups<'_>; 4]> = SmallVec::new();
        let mut here = None;
        for target @ FrameTarget { broker, groups, step } in &targets {
            if *broker == shared.own {
                here = Some(target);
            } else {
                let groups = groups.iter().collect();
                onward.push(TargetGroups { groups, step: *step, ..TargetGroups::plain(*broker) });
            }
        }

        // Other brokers come first, because the delivery here may pause and continues without them.
        relay_to(shared, &routes, onward, message, turn.now, batch);

        let Some(here) = here else { return Ok(targets) };
        if message.seal.is_none() {
            self.accept(bytes, here, message, source, turn)?;
        } else if let Some(opened) = sealed::open(bytes, message, &here.groups, here.step, turn) {
            self.accept(&opened, here, &sealed::decrypted_message(&opened, message), source, turn)?;
        }
        Ok(targets)
    }

    /// Processes a clear message for which this broker is a target. `bytes` is its frame.
    fn accept(
        &mut self,
        bytes: &Bytes,
        here: &FrameTarget,
        message: &Message<'_>,
        source: &FrameSender,
        turn: &mut LaneTurn<'_>,
    ) -> Result<(), BridgeFault> {
        let LaneTurn { incoming, now, deliverer, .. } = *turn;
        let FrameTarget { groups, step, .. } = here;
        if self.class.is_reliable() {
            let arrived = Arrived { shared: &incoming.shared, message, groups, step: *step, deliverer };
            let is_valid = reliable::arrive(&arrived, self.cache.entries.last(), now, &mut turn.arrivals.batch);
            return if is_valid { Ok(()) } else { incoming.refuse() };
        }
        if message.redelivered || source.delivered.note(self.class, message.seq) {
            loss_report::count_arrival(&source.received, self.class);
            let stored_receivers = ignoring_receivers(&incoming.shared, message);
            self.deliver(bytes, groups, message, LocalDelivery { stored_receivers, ..LocalDelivery::default() }, turn);
        } else {
            message.tenant.counters().class(self.class).dropped(DropReason::Late, 1);
        }
        Ok(())
    }

    /// Returns true if `broker` is among the targets of a frame.
    fn has_target(&self, broker: BrokerIndex, frame: &DataFrame<'_>) -> bool {
        let mut targets = frame.ext.fields().targets.into_iter().flat_map(|targets| targets.iter());
        targets.any(|target| self.broker(target.handle) == Some(broker))
    }

    /// Returns the targets of a frame: each known broker once, never one that is reached over the same edge. All other
    /// entries are dropped and counted.
    fn targets(
        &self,
        incoming: &Incoming,
        frame: &DataFrame<'_>,
        message: &Message<'_>,
        routes: &Routes,
    ) -> Result<SmallVec<[FrameTarget; 2]>, BridgeFault> {
        let counters = message.tenant.counters().class(self.class);
        let shared = &incoming.shared;
        let fields = frame.ext.fields();
        let mut list: SmallVec<[FrameTarget; 2]> = SmallVec::new();
        let mut backs = fields.steps.into_iter().flat_map(|steps| steps.iter());
        let mut incarnations = fields.incarnations.into_iter().flat_map(|incarnations| incarnations.iter());
        for target in fields.targets.iter().flat_map(|targets| targets.iter()) {
            let step = Step { back: backs.next().unwrap_or(0), incarnation: incarnations.next().unwrap_or(0) };
            let index = self.broker(target.handle);
            let leads_back = index.is_some_and(|index| routes.leads_over(incoming.edge.key(), index));
            if let Some(broker) = index
                && !leads_back
                && list.iter().all(|seen| seen.broker != broker)
            {
                let groups = target.groups.iter().filter_map(|group| QueueGroup::parse(group).ok()).collect();
                list.push(FrameTarget { broker, groups, step });
                continue;
            }

            counters.dropped(DropReason::BadTarget, 1);
            // In a ring, the peer may not know yet that this broker has lost a route. The target is dropped, but the
            // peer is not blamed.
            let is_peer = index.is_some() && index == shared.brokers().index(incoming.edge.peer());
            let is_only_edge = shared.links().iter().filter(|link| !link.edge().is_retired()).count() == 1;
            if !leads_back || is_peer || is_only_edge {
                incoming.refuse()?;
            }
        }
        Ok(list)
    }

    /// Returns the local subscribers of a name, from the lane's cache while the table is unchanged. Returns `None` if
    /// the turn ends before all are found.
    pub(super) fn find(&mut self, tenant: &Tenant, raw: RawName<'_>, work: &mut Work) -> Option<&Match> {
        self.cache.subscribers(tenant, self.class, raw, work).ok()
    }

    /// Delivers the message of a frame to local sessions. If the turn ends before that, the rest is stored in
    /// `unfinished`.
    fn deliver(
        &mut self,
        frame: &Bytes,
        groups: &[QueueGroup],
        message: &Message<'_>,
        mut local: LocalDelivery,
        turn: &mut LaneTurn<'_>,
    ) {
        let LaneTurn { incoming, now, .. } = *turn;
        let shared = &*incoming.shared;
        let batch = &mut turn.arrivals.batch;
        let found = if local.pieces > 0 {
            // A delivery that has begun continues with the same subscribers, even if the table has changed.
            self.cache.entries.last()
        } else {
            self.find(message.tenant, message.destination.raw(), &mut batch.work)
        };
        let Some(found) = found else { return self.suspend_delivery(frame, message, local) };
        let sessions = if message.groups_only { &[] } else { found.sessions.as_slice() };
        let pieces = sessions.iter().flat_map(DeliveryStep::plain);
        if !local.deliver(pieces, message, batch, |batch| reliable::may_continue(batch, shared, now)) {
            return self.suspend_delivery(frame, message, local);
        }

        if answer::hand_over(shared, message, now, batch) {
            local.sessions += 1;
        }
        // Read before the members of groups are added to the count.
        let has_plain_receiver = local.sessions > 0;
        let mut memberless = Vec::new();
        let members = members(found, groups, message, &mut batch.work);
        local.finish(found, members, message, now, batch, |group| memberless.push(group.as_str().to_owned()));
        let is_unanswered = !message.reply.is_empty() && local.sessions == 0;
        if reliable::is_kept(message) && (is_unanswered || !memberless.is_empty()) {
            reliable::report_unserved(shared, message, memberless, has_plain_receiver, now);
        }
    }

    /// Stores a delivery that must continue in the next turn.
    fn suspend_delivery(&mut self, frame: &Bytes, message: &Message<'_>, local: LocalDelivery) {
        let delivery = Delivery {
            frame: frame.clone(),
            sender: Arc::clone(message.sender),
            incarnation: message.incarnation,
            local,
        };
        self.unfinished = Some(UnfinishedFrame::Delivery(Box::new(delivery)));
    }
}
