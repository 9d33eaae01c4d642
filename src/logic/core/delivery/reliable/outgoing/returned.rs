//! Takes undeliverable copies of messages out of retransmission, and returns them to the caller. Their target broker
//! has restarted, is unreachable, has no member of a queue group, or can never receive them.

use std::collections::VecDeque;

use smallvec::SmallVec;

use super::target::InDoubt;
use super::{Budget, Orphan, Outgoing, UnackedCopy};
use crate::delivery::reliable::window::Window;
use crate::home::HomeGroup;
use crate::mesh::routes::BrokerIndex;
use crate::name::QueueGroup;

impl<M: Clone, R> Outgoing<M, R> {
    /// Records the incarnation of a broker. Returns the copies that the previous incarnation has not acknowledged. An
    /// incarnation that is not newer has no effect.
    ///
    /// A store outlasts a restart, unlike a subscriber, so its copies stay. Those that were sent are *in doubt*: only
    /// the target can know whether it has accepted them.
    pub fn restarted(&mut self, broker: BrokerIndex, incarnation: u64, budget: &Budget) -> Vec<Orphan<M>> {
        let Some(target) = self.targets.get_mut(&broker).filter(|target| target.incarnation < incarnation) else {
            return Vec::new();
        };
        let ended = std::mem::replace(&mut target.incarnation, incarnation);
        if ended == 0 {
            // The target has not delivered the copies without an incarnation, so they must be retransmitted.
            target.rewind(0);
            return Vec::new();
        }
        let first = target.copies.front().map_or(u64::MAX, |copy| copy.seq);
        // After two restarts, the target must account for both of its earlier incarnations.
        let since = if first <= target.in_doubt.through { target.in_doubt.incarnation } else { ended };
        target.in_doubt = InDoubt { incarnation: since, through: target.newest_sent };
        target.window = Window::default();
        self.give_up_except(broker, budget, |copy| copy.groups.first().and_then(HomeGroup::of).is_some())
    }

    /// Records that a broker is in `incarnation` and never had a later one. Copies for a later incarnation are
    /// retransmitted after the next call of [`Self::restarted`].
    pub fn forget_later_incarnation(&mut self, broker: BrokerIndex, incarnation: u64) {
        if let Some(target) = self.targets.get_mut(&broker).filter(|target| target.incarnation > incarnation) {
            target.incarnation = 0;
        }
    }

    /// Removes and returns all copies for one target.
    pub fn give_up(&mut self, broker: BrokerIndex, budget: &Budget) -> Vec<Orphan<M>> {
        self.give_up_except(broker, budget, |_| false)
    }

    pub(super) fn give_up_except(
        &mut self,
        broker: BrokerIndex,
        budget: &Budget,
        stays: impl Fn(&UnackedCopy) -> bool,
    ) -> Vec<Orphan<M>> {
        let Some(target) = self.targets.get_mut(&broker) else { return Vec::new() };
        let (kept, ended): (VecDeque<_>, VecDeque<_>) = std::mem::take(&mut target.copies).into_iter().partition(stays);
        target.in_flight_count = 0;
        target.in_flight_bytes = 0;
        target.bytes = kept.iter().map(|copy| copy.bytes).sum();
        target.copies = kept;
        ended.into_iter().filter_map(|copy| self.orphan(copy, budget)).collect()
    }

    /// Turns a copy that was removed from its target into an orphan, and releases its reference to the message.
    fn orphan(&mut self, copy: UnackedCopy, budget: &Budget) -> Option<Orphan<M>> {
        let message = self.unacknowledged.get(copy.seq)?.message.clone();
        let kept_before = self.kept_bytes;
        let receipt = self.copy_done(copy.seq, copy.counts_for_receipt);
        budget.release(kept_before - self.kept_bytes);
        let UnackedCopy { bytes, groups, has_plain_subscribers, counts_for_receipt, .. } = copy;
        Some(Orphan { message, bytes, groups, has_plain_subscribers, counts_for_receipt, receipt })
    }

    /// Removes and returns all copies when this broker begins a new incarnation. Each target's copies are in sequence,
    /// and the caller must pass them to [`Self::accept`] again.
    pub fn restart(&mut self, budget: &Budget) -> Vec<(BrokerIndex, Orphan<M>)> {
        let brokers: Vec<_> = self.targets.keys().copied().collect();
        let mut orphans = Vec::new();
        for broker in brokers {
            orphans.extend(self.give_up(broker, budget).into_iter().map(|orphan| (broker, orphan)));
        }
        self.targets.clear();
        orphans
    }

    /// Records that `from` has no member of `group` for message `seq`. The target must still acknowledge the message.
    /// Returns `None` if the copy was not for that group.
    pub fn no_member(&mut self, from: BrokerIndex, seq: u64, group: &QueueGroup) -> Option<Orphan<M>> {
        let target = self.targets.get_mut(&from)?;
        let index = target.copies.binary_search_by_key(&seq, |copy| copy.seq).ok()?;
        let copy = target.copies.get_mut(index)?;
        let found = copy.groups.iter().position(|listed| listed == group)?;
        let groups = SmallVec::from_iter([copy.groups.remove(found)]);
        let stored = self.unacknowledged.get(seq)?;
        let receipt = stored.receipt;
        let bytes = stored.bytes;
        let message = stored.message.clone();
        // The copy stays until it is acknowledged, so the orphan needs its own share of the receipt.
        self.retain(receipt);
        Some(Orphan { message, bytes, groups, has_plain_subscribers: false, counts_for_receipt: true, receipt })
    }

    /// Removes and returns the copies of message `seq` for `brokers`, to which it can never be sent. Later copies no
    /// longer wait for it.
    pub fn refuse(
        &mut self,
        seq: u64,
        brokers: impl IntoIterator<Item = BrokerIndex>,
        budget: &Budget,
    ) -> Vec<(BrokerIndex, Orphan<M>)> {
        let mut orphans = Vec::new();
        for broker in brokers {
            let Some(target) = self.targets.get_mut(&broker) else { continue };
            let Ok(at) = target.copies.binary_search_by_key(&seq, |copy| copy.seq) else { continue };
            // Later copies name this one as their predecessor, so they must be retransmitted.
            target.rewind(at);
            let Some(copy) = target.copies.remove(at) else { continue };
            target.bytes -= copy.bytes;
            if let Some(orphan) = self.orphan(copy, budget) {
                orphans.push((broker, orphan));
            }
        }
        orphans
    }
}
