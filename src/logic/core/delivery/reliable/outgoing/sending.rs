//! Chooses the copies and probes to send, at each tick and after each response of a target.

use super::target::RouteStatus;
use super::{Accepted, Budget, Due, FirstHop, MessageTarget, Outgoing, Route, Sending, Step};
use crate::mesh::routes::BrokerIndex;
use crate::time::Time;

/// Maximum number of bytes that are sent after one response of a target. This limits the work in a bridge's turn. The
/// next tick sends the rest.
const RESPONSE_BYTES_MAX: usize = 64 * 1024;
/// Minimum size with which a copy counts against [`RESPONSE_BYTES_MAX`].
const COPY_COST_BYTES_MIN: usize = 512;

impl<M: Clone, R> Outgoing<M, R> {
    /// Returns the copies and probes to send now, and the abandoned copies. `route` returns the route to a broker.
    pub fn due(&mut self, now: Time, budget: &Budget, route: impl Fn(BrokerIndex) -> Option<Route>) -> Due<M> {
        let busy = self.targets.iter().filter(|(_, target)| !target.copies.is_empty());
        let busy: Vec<_> = busy.map(|(broker, _)| *broker).collect();
        let mut due = Due::default();
        for broker in busy {
            self.collect_due(broker, route(broker), usize::MAX, budget, now, &mut due);
        }
        self.add_companions(&mut due.sendings, now);
        due
    }

    /// Same as [`Self::due`] for one target, after its acknowledgement or echo.
    pub fn due_for(
        &mut self,
        broker: BrokerIndex,
        now: Time,
        budget: &Budget,
        route: impl FnOnce() -> Option<Route>,
    ) -> Due<M> {
        let mut due = Due::default();
        if self.targets.get(&broker).is_some_and(|target| !target.copies.is_empty()) {
            self.collect_due(broker, route(), RESPONSE_BYTES_MAX, budget, now, &mut due);
            self.add_companions(&mut due.sendings, now);
        }
        due
    }

    /// Releases the waiting copies of a new message that share their first hop with a copy that is sent now.
    pub(super) fn release_with_sent_copies(&mut self, accepted: &mut Accepted<M>, wanted: &[MessageTarget], now: Time) {
        let leaving = wanted.iter().zip(&accepted.steps).filter(|(_, step)| step.is_some());
        for first_hop in leaving.filter_map(|(target, _)| target.first_hop) {
            self.release_over(first_hop, accepted.seq, now, &mut accepted.earlier);
        }
        self.add_companions(&mut accepted.earlier, now);
        // The copies are sorted, so those of the new message are last. They belong in `steps`, not in `earlier`.
        while let Some(copy) = accepted.earlier.pop_if(|copy| copy.seq == accepted.seq) {
            let mut steps = wanted.iter().zip(&mut accepted.steps);
            if let Some((_, step)) = steps.find(|(target, _)| target.broker == copy.target) {
                *step = Some(copy.step);
            }
        }
    }

    /// Adds one target's due copies, probe and orphans to `due`. Stops adding copies when `bytes_left` is used up.
    fn collect_due(
        &mut self,
        broker: BrokerIndex,
        route: Option<Route>,
        mut bytes_left: usize,
        budget: &Budget,
        now: Time,
        due: &mut Due<M>,
    ) {
        let Some(target) = self.targets.get_mut(&broker) else { return };
        match target.check_route(route, now) {
            RouteStatus::Open => {}
            RouteStatus::Unreachable => return,
            RouteStatus::Blocked { seq } => {
                due.orphans.extend(self.refuse(seq, [broker], budget));
                return;
            }
            RouteStatus::Gone { through } => {
                let orphans = self.give_up_except(broker, budget, |copy| copy.seq > through);
                due.orphans.extend(orphans.into_iter().map(|orphan| (broker, orphan)));
                return;
            }
        }

        while bytes_left > 0
            && let Some((copy, step)) = target.next(now)
            && let Some(stored) = self.unacknowledged.get(copy.seq)
        {
            bytes_left = bytes_left.saturating_sub(copy.bytes.max(COPY_COST_BYTES_MIN));
            due.sendings.push(Sending::of(copy, broker, step, &stored.message));
        }
        if target.take_probe(now) {
            due.probes.push(broker);
        }
    }

    /// Adds the copies of the same messages for other targets behind the same first hop, and sorts all by sequence
    /// number. A message for many targets then crosses each edge once. The fastest of these targets sets the pace, so a
    /// slow one delays no other.
    fn add_companions(&mut self, sendings: &mut Vec<Sending<M>>, now: Time) {
        // The loop also visits the copies that `release_over` appends.
        let mut index = 0;
        while let Some(&Sending { seq, target, .. }) = sendings.get(index) {
            if let Some(first_hop) = self.targets.get(&target).and_then(|target| target.first_hop) {
                self.release_over(first_hop, seq, now, sendings);
            }
            index += 1;
        }
        sendings.sort_by_key(|sending| sending.seq);
    }

    /// Releases the unsent copies of message `seq` that go over `first_hop`, each after the earlier copies for its
    /// target.
    fn release_over(&mut self, first_hop: FirstHop, seq: u64, now: Time, sendings: &mut Vec<Sending<M>>) {
        let Some(stored) = self.unacknowledged.get_mut(seq) else { return };
        let released: Vec<_> = stored.unsent.extract_if(.., |(_, hop)| *hop == first_hop).collect();
        for (broker, _) in released {
            let Some(target) = self.targets.get_mut(&broker).filter(|target| target.first_hop == Some(first_hop))
            else {
                continue;
            };
            while let Some((copy, step)) = target.next_through(seq, now)
                && let Some(stored) = self.unacknowledged.get(copy.seq)
            {
                sendings.push(Sending::of(copy, broker, step, &stored.message));
            }
        }
    }
}

impl<M: Clone> Sending<M> {
    fn of(copy: &super::UnackedCopy, target: BrokerIndex, step: Step, message: &M) -> Self {
        Self {
            seq: copy.seq,
            target,
            groups: copy.groups.clone(),
            step,
            message: message.clone(),
            is_retransmission: copy.is_retransmission,
        }
    }
}
