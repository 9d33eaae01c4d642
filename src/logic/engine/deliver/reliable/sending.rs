//! Sends the copies that could not leave with their publish: those that have waited for a window or for the path, and
//! retransmissions.

use std::sync::Arc;

use glocal_core::count::Drop as DropReason;
use glocal_core::delivery::reliable::outgoing::{Due, FirstHop, MessageTarget, Receipt, Route, Sending};
use glocal_core::limits::TURN_WORK;
use glocal_core::mesh::routes::BrokerIndex;
use glocal_core::name::Class;
use smallvec::SmallVec;

use super::retransmit::Retransmitter;
use super::windows::WindowTurn;
use super::{acknowledge_publishes, first_hop, flush_if_large, probe};
use crate::deliver::forward::relay_to;
use crate::limits::WORK_KEPT;
use crate::message::TargetGroups;
use crate::shared::flows::{DeferredMessage, Flow, StoredMessage};

impl Retransmitter<'_> {
    /// Sends all copies and probes of a flow that are due.
    pub(super) fn send_due(&mut self, flow: &Flow) {
        let Self { shared, tenant, now, .. } = *self;
        let mut outgoing = flow.outgoing.lock();
        if outgoing.is_idle() {
            outgoing.sweep(now);
            return;
        }
        // Time at which the next frame in the flow's lane was queued.
        let lane_since = |hop: FirstHop| {
            let link = shared.link(hop.edge)?;
            link.inbox().with(|lanes| lanes.sched().lane_since(tenant.key(), flow.class))
        };
        outgoing.postpone_probes(now, lane_since);
        let due = outgoing.due(now, &flow.budget, |broker| self.route(broker));
        drop(outgoing);
        self.send_copies_and_probes(flow, due);
    }

    /// Sends the copies and probes that are due after a response of `target`.
    pub(super) fn send_due_for(&mut self, flow: &Flow, target: BrokerIndex) {
        // Publishers must first learn of earlier copies that were given up. The next tick does both in order.
        if !flow.orphans.lock().is_empty() {
            return;
        }
        let due = flow.outgoing.lock().due_for(target, self.now, &flow.budget, || self.route(target));
        self.send_copies_and_probes(flow, due);
    }

    fn route(&self, broker: BrokerIndex) -> Option<Route> {
        let table = self.tenant.table();
        let first_hop = first_hop(self.shared, table.routes(), self.tenant.key(), broker)?;
        Some(Route { first_hop, round_trip_ms: table.routes().hop(broker)?.round_trip_ms_max() })
    }

    fn send_copies_and_probes(&mut self, flow: &Flow, due: Due<Arc<StoredMessage>>) {
        let Self { shared, tenant, now, .. } = *self;
        self.send(flow.class, &due.sendings);
        for target in due.probes {
            // The probe must follow the copies in the batch.
            self.batch.push(shared, now);
            probe::send(shared, tenant, flow.class, target, now);
        }
        if !due.orphans.is_empty() {
            flow.orphans.lock().extend(due.orphans);
            self.adopt_orphans(flow);
            // The copies have left their windows, so publishers may have capacity now.
            flow.wake();
        }
    }

    /// Moves deferred messages into the windows, round robin over their queues. Returns true if the turn has ended
    /// before that was done.
    pub(super) fn admit_deferred(&mut self, flow: &Flow) -> bool {
        let began = self.batch.work.units();
        while self.admit_round(flow) {
            flush_if_large(self.batch, self.shared, self.now);
            flow.wake();
            if self.batch.work.units() - began >= TURN_WORK {
                return true;
            }
        }
        false
    }

    /// Returns true if a message has left its queue.
    fn admit_round(&mut self, flow: &Flow) -> bool {
        let routes = Arc::clone(self.tenant.table().routes());
        let mut has_admitted = false;
        // The lock is held until the messages have their numbers, so that no session overtakes its own queue.
        let mut deferred = flow.deferred.lock();
        for queue in deferred.open_queues() {
            let publisher = queue.publisher();
            let has_turn = |message: &DeferredMessage| {
                // The window of an unreachable broker would open only when its copies are given up.
                let awaited = message
                    .wanted
                    .iter()
                    .filter(|target| target.counts_for_receipt && routes.is_routed_or_missed(target.broker));
                let awaited: SmallVec<[_; 4]> = awaited.map(|target| target.broker).collect();
                let turn = WindowTurn { shared: self.shared, tenant: self.tenant, flow, publisher, now: self.now };
                let mut outgoing = flow.outgoing.lock();
                outgoing.may_keep(message.bytes) && turn.take(&mut outgoing, &awaited, || false, message.bytes)
            };
            if let Some(message) = queue.pop_if(has_turn) {
                self.admit(flow, message);
                has_admitted = true;
            }
        }
        has_admitted
    }

    /// Moves a deferred message into the windows. Copies for which nobody waits are dropped if their window is full.
    fn admit(&mut self, flow: &Flow, message: DeferredMessage) {
        let DeferredMessage { stored, bytes, mut wanted, receipt } = message;
        self.batch.work.add(WORK_KEPT);
        flow.budget.release(bytes);
        let is_congested = |target: &mut MessageTarget| {
            !target.counts_for_receipt && !flow.outgoing.lock().has_capacity([target.broker], bytes, &flow.budget)
        };
        let congested = wanted.extract_if(.., is_congested).count();
        self.tenant.counters().class(flow.class).dropped(DropReason::Congested, congested as u64);

        let stored = Arc::new(StoredMessage { incarnation: self.shared.incarnation(), ..stored });
        self.accept(flow, &stored, bytes, &mut wanted, receipt);
        let finished = flow.outgoing.lock().release(receipt);
        acknowledge_publishes(finished);
    }

    /// Numbers a stored message, and sends the copies that may leave now. It fills in the path and the incarnation of
    /// each target.
    pub(super) fn accept(
        &mut self,
        flow: &Flow,
        stored: &Arc<StoredMessage>,
        bytes: usize,
        wanted: &mut [MessageTarget],
        receipt: Receipt,
    ) {
        for target in wanted.iter_mut() {
            target.incarnation = self.shared.reliable.incarnation(target.broker);
            target.first_hop = self.route(target.broker).map(|route| route.first_hop);
        }
        let accepted = flow.outgoing.lock().accept(Arc::clone(stored), bytes, wanted, receipt, &flow.budget, self.now);
        let mut sendings = accepted.earlier;
        for (target, step) in wanted.iter().zip(accepted.steps) {
            // A copy without a step cannot be sent now.
            let Some(step) = step else { continue };
            sendings.push(Sending {
                seq: accepted.seq,
                target: target.broker,
                groups: target.groups.clone(),
                step,
                message: Arc::clone(stored),
                is_retransmission: false,
            });
        }
        self.send(flow.class, &sendings);
    }

    /// Collects copies for their first hops. Successive copies of one message share a frame.
    pub(crate) fn send(&mut self, class: Class, sendings: &[Sending<Arc<StoredMessage>>]) {
        for copies in sendings.chunk_by(|one, next| one.seq == next.seq) {
            let Some(first) = copies.first() else { continue };
            let Some(message) = first.message.message(self.tenant, class, first.seq) else { continue };
            if copies.iter().any(|copy| copy.is_retransmission) {
                message.counters().retransmitted(message.payload.len() as u64);
                self.count_at_edges(copies, message.payload.len() as u64);
            }
            let targets = copies.iter().map(|copy| TargetGroups {
                groups: copy.groups.iter().collect(),
                step: copy.step,
                ..TargetGroups::plain(copy.target)
            });
            let routes = Arc::clone(self.tenant.table().routes());
            self.batch.begin();
            relay_to(self.shared, &routes, targets.collect(), &message, self.now, self.batch);
        }
    }

    /// Counts a retransmitted payload once for each edge that it takes.
    #[cold]
    fn count_at_edges(&self, copies: &[Sending<Arc<StoredMessage>>], bytes: u64) {
        let targets: Vec<_> = copies.iter().filter(|copy| copy.is_retransmission).map(|copy| copy.target).collect();
        for next in self.tenant.table().routes().by_edge(&targets) {
            if let Some(link) = self.shared.link(next.edge.key()) {
                link.inbox().with(|lanes| lanes.count_retransmitted(self.tenant.key(), bytes));
            }
        }
    }
}
