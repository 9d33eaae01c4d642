//! Retransmits the messages that other brokers have not acknowledged, and chooses other targets for them if necessary.
//! It also handles the acknowledgements and refusals of those brokers.
//!
//! `tick` visits only tenants whose flows have work. It sends lost messages again, also over a new path, and gives
//! up targets that stay unreachable. A target's presence, bridge or responses show when it has restarted. Its plain
//! copies are then lost, messages of queue groups go to another member, and those for its stores stay (`closing`).

use std::sync::Arc;
use std::task::{Context, Poll};

use glocal_core::count::Drop as DropReason;
use glocal_core::delivery::reliable::outgoing::{AckError, Groups, MessageTarget, Orphan, Receipt, ReceivedAck};
use glocal_core::home::{self, HomeGroup};
use glocal_core::keys::TenantKey;
use glocal_core::limits::{QUALIFIED_BYTES_MAX, TURN_WORK, WORK_FOUND, WORK_TABLE_NODE};
use glocal_core::mesh::routes::BrokerIndex;
use glocal_core::mqtt::message::mark_of;
use glocal_core::name::{Class, Destination, NodeId, QueueGroup, RawName};
use glocal_core::site::home_form;
use glocal_core::table::{GroupMatch, choose_local};
use glocal_core::tenant::Tenant;
use glocal_core::time::Time;
use glocal_wire::control::Unsendable;
use glocal_wire::control::{Ack, Control, Delivered, LossReport, Memberless, NoResponders, clip};
use smallvec::SmallVec;

use super::{acknowledge_publishes, flush_if_large, probe, refuse};
use crate::deliver::batch::{Batch, Refused};
use crate::deliver::unreached::Missed;
use crate::limits::{WORK_DECISION, WORK_PUBLISH};
use crate::message::{Message, encoder};
use crate::shared::Shared;
use crate::shared::flows::{Flow, OwedAck, Requester, StoredMessage, TICK};

/// Waits until [`tick`] may have work.
pub fn poll_work(shared: &Shared, cx: &Context<'_>) -> Poll<()> {
    if shared.devices.commits.poll_committed(cx).is_ready() { Poll::Ready(()) } else { shared.reliable.poll_active(cx) }
}

/// Retransmits due messages, delivers messages that waited for a full lane, and gives up messages that have waited
/// too long. Returns true if a tenant has work left, so that the next call should follow without a pause.
pub fn tick(shared: &Shared, now: Time, batch: &mut Batch) -> bool {
    batch.work.begin();
    end_late_publishes(shared, now);
    let mut is_behind = false;
    // Copied, because `deactivate` below takes the same lock for writing.
    let active = shared.reliable.active.read().clone();
    let tenants = shared.tenants();
    for (key, flows) in active {
        flows.requests.lock().sweep(now);
        let Some(tenant) = tenants.by_key(key) else { continue };
        let mut retransmitter = Retransmitter { shared, tenant, now, batch };
        for flow in flows.both() {
            retransmitter.adopt_orphans(flow);
            is_behind |= retransmitter.resolve(flow);
            retransmitter.send_due(flow);
            is_behind |= retransmitter.admit_deferred(flow);
            is_behind |= !flow.orphans.lock().is_empty();
            retransmitter.collect_deliverable(flow);
            crate::deliver::transit::review(shared, tenant, flow, now);
            if flow.budget.take_exceeded() {
                // Memory released by other flows of the tenant does not wake these sessions.
                flow.wake();
            }
        }
        flush_if_large(batch, shared, now);
        if flows.is_idle() {
            // `deactivate` keeps flows to which anybody else has a reference.
            drop(flows);
            shared.reliable.deactivate(key);
        }
    }
    is_behind
}

/// Acknowledges the publishes that a session store has committed, and that have waited too long for other brokers. A
/// client that wants notices about missed brokers is first told of the slowest one.
fn end_late_publishes(shared: &Shared, now: Time) {
    while let Some((waiting, tenant)) = shared.devices.commits.take_late(now) {
        let Some(composite) = &waiting.composite else { continue };
        let Some(targets) = composite.end_early() else { continue };
        let windows = shared.reliable.windows(tenant, now);
        let slowest = windows.iter().max_by_key(|(_, window)| window.oldest_micros);
        if let Some((_, window)) = slowest
            && waiting.session.wants_outage_notices()
            && let Some(tenant) = shared.tenants().by_key(tenant)
        {
            let missed = Missed::given_up(window.target, false).queued(composite.queued());
            encoder::answer(&waiting.session, &missed.notice(shared, tenant.table().routes(), waiting.number).into());
        }
        encoder::answer(&waiting.session, &Ack { seq: waiting.number, targets }.into());
    }
}

/// Retransmission of one tenant's messages.
pub(crate) struct Retransmitter<'r> {
    pub(crate) shared: &'r Shared,
    pub(crate) tenant: &'r Arc<Tenant>,
    pub(crate) now: Time,
    pub(crate) batch: &'r mut Batch,
}

impl Retransmitter<'_> {
    /// Handles *orphans*, the copies that have lost their target, for about one turn. A lost broker can leave hundreds
    /// of thousands.
    pub(super) fn adopt_orphans(&mut self, flow: &Flow) {
        let began = self.batch.work.units();
        while self.batch.work.units() - began < TURN_WORK {
            let mut orphans = flow.orphans.lock();
            let Some((broker, orphan)) = orphans.pop_front() else {
                orphans.shrink_to_fit();
                return;
            };
            drop(orphans);

            self.batch.work.add(WORK_PUBLISH);
            // Only the acknowledgement may be lost. The target may have delivered the copy, or queued it for a stored
            // session.
            if let Some(requester) = &orphan.message.requester {
                requester.keep_waiting();
            }
            self.adopt(flow, broker, orphan);
        }
    }

    /// Collects stored messages that can be delivered now: a lane was full before, or their reader has ended.
    fn collect_deliverable(&mut self, flow: &Arc<Flow>) {
        let Self { tenant, now, .. } = *self;
        let mut incoming = flow.incoming.lock();
        let mut ended = Vec::new();
        incoming.give_up(now, &flow.budget, &mut ended);
        tenant.counters().class(flow.class).dropped(DropReason::OriginGone, ended.len() as u64);

        let waiting: SmallVec<[(BrokerIndex, u64); 4]> = incoming.waiting().collect();
        let work = &mut self.batch.work;
        flow.deliveries.lock().retain(|key, delivery| {
            if !waiting.contains(key) {
                // The entry stays until its cache is dropped, which may take several ticks.
                return delivery.matches.clear(work);
            }
            if delivery.local.pieces == 0 {
                delivery.matches.settle(work);
            }
            true
        });

        // The next flush delivers the messages, as it does for the reader of a stream.
        for (origin, _) in waiting {
            if incoming.ready(origin, TICK, now).is_some() {
                self.batch.owed_acks.push(OwedAck {
                    flow: Arc::clone(flow),
                    tenant: Arc::clone(tenant),
                    origin,
                    deliverer: TICK,
                    is_due: true,
                    unaware_origin: None,
                });
            }
        }

        // A relay may delay a sealed retransmission for any time, and only the sequence shows that it is a duplicate.
        if incoming.flow_count() > 0 && !tenant.seal().is_on() {
            incoming.sweep(now);
        }
    }

    /// Returns the flow that a report refers to, if the report belongs to the current incarnation.
    fn own_flow(&self, class: u8, incarnation: u64) -> Option<Arc<Flow>> {
        let class = Class::from_code(class).filter(|class| class.is_reliable())?;
        if incarnation != self.shared.incarnation() {
            return None;
        }
        let flows = self.shared.reliable.existing_flows(self.tenant.key())?;
        Some(Arc::clone(flows.of(class)))
    }

    fn on_delivered(&mut self, from: BrokerIndex, incarnation: u64, body: &Delivered) {
        let Self { shared, tenant, now, .. } = *self;
        let Some(flow) = self.own_flow(body.class, body.incarnation) else { return };
        let counters = tenant.counters().class(flow.class);
        if incarnation > shared.reliable.incarnation(from) || !flow.outgoing.lock().is_target(from) {
            counters.dropped(DropReason::BadTarget, 1);
            return;
        }

        // Copies for an earlier incarnation are taken back first, so that this acknowledgement cannot cover them.
        on_restarted(shared, tenant.key(), &flow, from, incarnation, 0);
        let mut finished = Vec::new();
        let acknowledgement = ReceivedAck { incarnation, through: body.through, gap: body.gap };
        let acknowledged = flow.outgoing.lock().acknowledged(from, acknowledgement, &flow.budget, now, &mut finished);
        match acknowledged {
            Ok(true) => flow.wake(),
            Ok(false) | Err(AckError::Stale) => {}
            Err(AckError::NoTarget | AckError::NeverSent) => counters.dropped(DropReason::BadTarget, 1),
        }
        acknowledge_publishes(finished);
        self.send_due_for(&flow, from);
    }

    fn on_echo(&mut self, from: BrokerIndex, body: &LossReport) {
        let (class, sent) = probe::parse(body.copies);
        let Some(flow) = self.own_flow(class.code(), body.incarnation) else { return };
        flow.outgoing.lock().echoed(from, sent, self.now);
        self.send_due_for(&flow, from);
    }

    /// Gives up the copy for a target that a relay can never pass the message to.
    fn on_unsendable(&self, body: &Unsendable) {
        let Self { shared, tenant, now, .. } = *self;
        let Some(target) = NodeId::parse(&body.target).ok().and_then(|node| shared.brokers().index(&node)) else {
            return;
        };
        let Some(flow) = self.own_flow(body.class, body.incarnation) else { return };
        let refused = Refused {
            tenant: Arc::clone(tenant),
            class: flow.class,
            origin: shared.own,
            incarnation: body.incarnation,
            seq: body.seq,
            never: SmallVec::from_iter([target]),
        };
        refuse(shared, refused, now);
    }

    /// Handles the report that a queue group has no member left at a target.
    fn on_memberless(&mut self, from: BrokerIndex, body: &Memberless) {
        let Some(flow) = self.own_flow(body.class, body.incarnation) else { return };
        let Ok(group) = QueueGroup::parse(&body.group) else { return };
        let orphan = flow.outgoing.lock().no_member(from, body.seq, &group);
        match orphan {
            Some(Orphan { message, receipt, .. }) if HomeGroup::of(&group).is_some() => {
                // The home has certainly not stored the message.
                if let Some(Message { sender, reply, .. }) = message.message(self.tenant, flow.class, 0) {
                    let inbox = std::str::from_utf8(reply).unwrap_or_default();
                    self.shared.devices.answer(sender.info.session, self.tenant, inbox, b"");
                }
                message.lose_answers(self.tenant, flow.class, 1, self.batch);
                flow.outgoing.lock().subtract_target(receipt);
                let finished = flow.outgoing.lock().release(receipt);
                acknowledge_publishes(finished);
            }
            Some(orphan) => self.adopt(&flow, from, orphan),
            None => self.tenant.counters().class(flow.class).dropped(DropReason::BadTarget, 1),
        }
    }

    /// Handles a copy that its target will not deliver. It counts as lost for the plain subscribers there. For each
    /// queue group another member is chosen.
    fn adopt(&mut self, flow: &Flow, broker: BrokerIndex, orphan: Orphan<Arc<StoredMessage>>) {
        let Orphan { message: stored, bytes, groups, has_plain_subscribers, counts_for_receipt, receipt } = orphan;
        let tenant = self.tenant;
        let reason = stored.reason_of_loss(tenant, flow.class);
        let lose = |reason| {
            tenant.counters().class(flow.class).dropped(reason, 1);
            flow.outgoing.lock().subtract_target(receipt);
        };

        let mut lost_answers = 0;
        let mut misses_home = false;
        if has_plain_subscribers {
            lose(if stored.is_queued_for(self.shared, tenant, flow.class, broker) { DropReason::Gone } else { reason });
            if counts_for_receipt {
                lost_answers += 1;
            }
        }

        let stored = Arc::new(stored.redirected(broker));
        for group in &groups {
            if HomeGroup::of(group).is_some() {
                // The home may have stored the message, so the requester must not be told that there were no
                // responders.
                lose(reason);
                misses_home = true;
                continue;
            }
            match self.choose_other_member(flow.class, 0, &stored, group) {
                Some(Replacement::Here) => {}
                Some(Replacement::There(broker)) => {
                    self.accept(flow, &stored, bytes, &mut [member_at(broker, group)], receipt);
                }
                None => {
                    lose(reason);
                    lost_answers += 1;
                }
            }
        }

        if reason == DropReason::TargetGone && (misses_home || lost_answers > 0) {
            self.notify_given_up(flow, receipt, Missed::given_up(broker, misses_home));
        }
        stored.lose_answers(tenant, flow.class, lost_answers, self.batch);
        // Released last, so that the publisher also waits for the replacements.
        let finished = flow.outgoing.lock().release(receipt);
        acknowledge_publishes(finished);
    }

    /// Tells the publisher that waits for `receipt` of a broker that will not get its message.
    fn notify_given_up(&self, flow: &Flow, receipt: Receipt, missed: Missed) {
        let outgoing = flow.outgoing.lock();
        let Some(waiting) = outgoing.waiter(receipt).filter(|waiting| waiting.session.wants_outage_notices()) else {
            return;
        };
        let is_granted = waiting.reported_targets.is_some();
        // The holder of a grant must not learn of the owner's subscribers.
        if is_granted && !missed.is_stream {
            return;
        }
        if waiting.composite.as_ref().is_some_and(|composite| composite.is_sent()) {
            return;
        }

        let queued = waiting.composite.as_ref().map(|composite| composite.queued()).unwrap_or_default();
        let missed = if is_granted { missed.anonymous() } else { missed.queued(queued) };
        let notice = missed.notice(self.shared, self.tenant.table().routes(), waiting.number);
        let session = Arc::clone(&waiting.session);
        drop(outgoing);
        encoder::answer(&session, &notice.into());
    }

    /// Chooses another member of a group. Prefers a local member and delivers to it at once. Otherwise returns the
    /// nearest broker that was not tried yet.
    pub(super) fn choose_other_member(
        &mut self,
        class: Class,
        seq: u64,
        stored: &StoredMessage,
        group: &QueueGroup,
    ) -> Option<Replacement> {
        let message: Message<'_> = stored.message(self.tenant, class, seq)?;
        let found = self.tenant.table().find(class, message.destination.raw(), &self.tenant.section());
        self.batch.work.add(WORK_DECISION);
        self.batch.work.add_many(found.weight(), WORK_FOUND);
        self.choose_among(found.group(group)?, stored, &message)
    }

    /// Like [`Self::choose_other_member`], for a group whose members are found already.
    pub(super) fn choose_among(
        &mut self,
        members: &GroupMatch,
        stored: &StoredMessage,
        message: &Message<'_>,
    ) -> Option<Replacement> {
        self.batch.begin();
        if let Some(sub) = choose_local(members, message.seed(), |sub| !sub.has_reached_max())
            && self.batch.deliver_to(sub, message)
        {
            return Some(Replacement::Here);
        }
        let mut brokers = members.remotes.iter().map(|remote| remote.broker);
        brokers.find(|broker| !stored.tried.contains(broker)).map(Replacement::There)
    }
}

/// Location of the newly chosen member of a group.
pub(super) enum Replacement {
    Here,
    There(BrokerIndex),
}

/// Returns a target that gets a message only for a member of `group`.
pub(super) fn member_at(broker: BrokerIndex, group: &QueueGroup) -> MessageTarget {
    MessageTarget {
        broker,
        groups: Groups::from_iter([group.clone()]),
        has_plain_subscribers: false,
        counts_for_receipt: true,
        incarnation: 0,
        first_hop: None,
    }
}

/// Returns the flows of all tenants.
fn all_flows(shared: &Shared) -> Vec<(TenantKey, Arc<Flow>)> {
    let tenants = shared.reliable.tenants.read();
    tenants.iter().flat_map(|(tenant, flows)| flows.both().map(|flow| (*tenant, Arc::clone(flow)))).collect()
}

/// Records the incarnation of another broker, or zero if it is unknown. Copies for a later incarnation go to this one,
/// because the broker never had the later one.
pub(crate) fn set_incarnation(shared: &Shared, broker: BrokerIndex, incarnation: u64) {
    if incarnation == 0 {
        shared.reliable.incarnations.write().remove(&broker);
        return;
    }
    shared.reliable.incarnations.write().insert(broker, incarnation);
    for (tenant, flow) in all_flows(shared) {
        // Forgets everything received from later incarnations.
        let forgotten = flow.incoming.lock().forget_later_incarnation(broker, incarnation, &flow.budget).len();
        flow.outgoing.lock().forget_later_incarnation(broker, incarnation);
        on_restarted(shared, tenant, &flow, broker, incarnation, forgotten);
    }
}

/// Takes back copies that an earlier incarnation of a broker has not acknowledged. Drops stored messages of its earlier
/// incarnations, and counts them together with the `forgotten` ones.
fn on_restarted(
    shared: &Shared,
    tenant: TenantKey,
    flow: &Flow,
    broker: BrokerIndex,
    incarnation: u64,
    forgotten: usize,
) {
    let ended = forgotten + flow.incoming.lock().restarted(broker, incarnation, &flow.budget).len();
    if let Some(tenant) = shared.tenants().by_key(tenant) {
        tenant.counters().class(flow.class).dropped(DropReason::OriginGone, ended as u64);
    }
    let orphans = flow.outgoing.lock().restarted(broker, incarnation, &flow.budget);
    if !orphans.is_empty() {
        flow.orphans.lock().extend(orphans.into_iter().map(|orphan| (broker, orphan)));
        flow.wake();
    }
}

/// Starts a new incarnation of this broker. Unacknowledged copies get new sequence numbers and are sent to the same
/// targets.
pub(crate) fn begin_incarnation(shared: &Shared, incarnation: u64, now: Time) {
    for (_, flow) in all_flows(shared) {
        let budget = &flow.budget;
        let mut outgoing = flow.outgoing.lock();
        for (broker, orphan) in outgoing.restart(budget) {
            let Orphan { message: stored, bytes, groups, has_plain_subscribers, counts_for_receipt, receipt } = orphan;
            let target_incarnation = shared.reliable.incarnation(broker);
            let wanted = MessageTarget {
                broker,
                groups,
                has_plain_subscribers,
                counts_for_receipt,
                incarnation: target_incarnation,
                first_hop: None,
            };
            outgoing.accept(Arc::new(stored.in_incarnation(incarnation)), bytes, &[wanted], receipt, budget, now);
            // Never the last reference: the accepted copy holds the receipt.
            let _ = outgoing.release(receipt);
        }
    }
}

/// Processes the report of another broker about this broker's messages. Returns any other control frame.
pub(crate) fn on_routed(
    shared: &Shared,
    tenant: &Arc<Tenant>,
    from: BrokerIndex,
    incarnation: u64,
    control: Control,
    now: Time,
    batch: &mut Batch,
) -> Option<Control> {
    let mut retransmitter = Retransmitter { shared, tenant, now, batch };
    match control {
        Control::Delivered(body) => retransmitter.on_delivered(from, incarnation, &body),
        Control::LossQuery(body) if probe::is_probe(body.copies) => probe::echo(shared, tenant, from, &body, now),
        Control::LossReport(body) if probe::is_probe(body.copies) => retransmitter.on_echo(from, &body),
        Control::Overflowed(body) => {
            if let Some(flow) = retransmitter.own_flow(body.class, body.incarnation) {
                flow.outgoing.lock().dropped(body.seq, now);
            }
        }
        Control::Unsendable(body) => retransmitter.on_unsendable(&body),
        Control::Unserved(body) => {
            let is_known = body.incarnation == shared.incarnation() && retransmitter.on_unserved(from, &body);
            if !is_known && let Some(class) = Class::from_code(body.class) {
                tenant.counters().class(class).dropped(DropReason::BadTarget, 1);
            }
        }
        Control::Memberless(body) => retransmitter.on_memberless(from, &body),
        Control::Undelivered(body) => shared.reliable.home.push_undelivered(tenant, from, body, now),
        other => return Some(other),
    }
    None
}

impl StoredMessage {
    /// Returns the reason under which a copy is counted that its target will not deliver. `TargetGone` raises an alert,
    /// and is only for what agents have published. A request to a home or an inquiry times out, and a home still has
    /// what it has sent.
    fn reason_of_loss(&self, tenant: &Arc<Tenant>, class: Class) -> DropReason {
        let is_from_home = self.shown.is_some();
        let is_request =
            self.message(tenant, class, 0).is_some_and(|message| home::is_request(message.destination.raw().as_str()));
        if is_from_home || is_request { DropReason::Gone } else { DropReason::TargetGone }
    }

    /// Returns true for the live copy of a message that also waits on disk for the MQTT sessions of `broker`. Every
    /// outage drops such copies, and the sessions still get the message.
    fn is_queued_for(&self, shared: &Shared, tenant: &Arc<Tenant>, class: Class, broker: BrokerIndex) -> bool {
        let is_marked = self.message(tenant, class, 0).is_some_and(|message| mark_of(message.headers).is_some());
        is_marked && shared.brokers().name(broker).is_some_and(|node| tenant.section().any_store_at(node).is_some())
    }

    /// Returns true if a client would suffer from the loss of the copy for `broker`, even after its session has closed.
    /// That holds for its messages, and for its acknowledgements of stored messages.
    pub(crate) fn is_irreplaceable(
        &self,
        shared: &Shared,
        tenant: &Arc<Tenant>,
        class: Class,
        broker: BrokerIndex,
    ) -> bool {
        if self.reason_of_loss(tenant, class) == DropReason::TargetGone {
            return !self.is_queued_for(shared, tenant, class, broker);
        }
        let message = self.message(tenant, class, 0);
        message.is_some_and(|message| home_form(message.destination.raw().as_str()).starts_with(home::ACK_PREFIX))
    }

    /// Notes that `lost` possible replies will not come. Informs the requester if none is left.
    pub(super) fn lose_answers(&self, tenant: &Arc<Tenant>, class: Class, lost: usize, batch: &mut Batch) {
        if let Some(requester) = &self.requester
            && requester.lose(lost)
            && let Some(message) = self.message(tenant, class, 0)
        {
            no_responders(requester, &message, batch);
        }
    }
}

/// Informs the requester that no reply will come, if the tenant's subscription table is complete.
pub(crate) fn no_responders(requester: &Requester, message: &Message<'_>, batch: &mut Batch) {
    let tenant = message.tenant;
    if !tenant.table().in_sync() {
        return;
    }
    let name = message.destination.raw().as_str().as_bytes();
    let Some(headers) = encoder::of(&requester.session).no_responders(name) else {
        let subject = clip(name, QUALIFIED_BYTES_MAX);
        let reply = clip(message.reply, QUALIFIED_BYTES_MAX);
        encoder::answer(&requester.session, &NoResponders { seq: requester.number, subject, reply }.into());
        return;
    };

    // NATS clients expect a status message on the reply subject. Other subscribers of that subject do not get it.
    let Ok(raw) = RawName::parse(message.reply) else { return };
    if tenant.section().check_response(requester.session.principal(), raw).is_err() {
        return;
    }
    let table = tenant.table();
    let (subs, nodes) = table.subscriptions_of(requester.session.id(), Class::Live, raw);
    batch.work.add(nodes.saturating_mul(WORK_TABLE_NODE));
    let destination = Destination::of(tenant.id(), Class::Live, raw);
    let status = Message { destination, reply: b"", headers: &headers, payload: b"", ..*message };
    batch.begin();
    batch.deliver_to_each(&subs, &status);
}
