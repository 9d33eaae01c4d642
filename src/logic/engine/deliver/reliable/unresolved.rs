//! Keeps a message for the queue groups of a broker whose filters are late, as during an interruption.
//!
//! A broker learns the filters of others when a tenant begins to publish there. Until then they get every message, but
//! only for their plain subscribers, because the origin must choose each group's member. So the origin keeps an
//! *unresolved* message, and serves the groups that are new to it once the filters have arrived. A message that cannot
//! wait for them counts as dropped, because it may have missed a group.

use std::sync::Arc;

use glocal_core::count::Drop;
use glocal_core::delivery::reliable::outgoing::Receipt;
use glocal_core::limits::{RELIABLE_GIVE_UP_MS, TURN_WORK, WORK_FOUND};
use glocal_core::mesh::routes::BrokerIndex;
use glocal_core::mqtt::message::mark_of;
use glocal_core::mqtt::share::ShareId;
use glocal_core::name::QueueGroup;
use glocal_core::table::Match;
use glocal_core::time::Time;

use super::acknowledge_publishes;
use super::retransmit::{Replacement, Retransmitter, member_at};
use super::windows::spare_bytes;
use crate::deliver::batch::Batch;
use crate::limits::WORK_PUBLISH;
use crate::message::Message;
use crate::shared::flows::{Flow, Requester, StoredMessage, Unresolved};

/// Longest wait for filters, in milliseconds. A broker that never sends them cannot hold a message for longer.
pub(super) const UNRESOLVED_MS_MAX: u64 = 2 * RELIABLE_GIVE_UP_MS;

/// Keeps a message that has served the groups in `found`. In a reliable class, its `receipt` stays open meanwhile.
pub(crate) fn keep(
    flow: &Flow,
    found: &Match,
    message: &Message<'_>,
    requester: Option<&Requester>,
    receipt: Option<Receipt>,
    now: Time,
    batch: &mut Batch,
) {
    let bytes = message.stored_bytes() + found.groups.len() * size_of::<QueueGroup>() + size_of_val(&*found.unresolved);
    if let Some(receipt) = receipt {
        flow.outgoing.lock().retain(receipt);
    } else if flow.budget.used() + bytes > spare_bytes(message.tenant) / 2 {
        // No window slows the publishers of this class. The other half of the spare memory stays free for `ctrl`.
        message.counters().dropped(Drop::NoRoute, 1);
        return;
    }
    flow.budget.reserve(bytes);
    requester.inspect(|requester| requester.keep_waiting());
    flow.unresolved.lock().push_back(Unresolved {
        class: message.destination.class(),
        seq: message.seq,
        stored: StoredMessage { requester: requester.cloned(), ..StoredMessage::of(message, &mut batch.scratch) },
        bytes,
        brokers: found.unresolved.clone(),
        served: found.groups.iter().map(|group| group.name.clone()).collect(),
        receipt,
        kept_at: now,
    });
}

impl Retransmitter<'_> {
    /// Serves the further groups of the messages that wait no longer. Returns true if the turn has ended before that
    /// was done.
    pub(super) fn resolve(&mut self, flow: &Flow) -> bool {
        let began = self.batch.work.units();
        while self.batch.work.units() - began < TURN_WORK {
            let is_due = |message: &Unresolved| {
                self.now >= message.kept_at.plus_millis(UNRESOLVED_MS_MAX) || !self.lacks_filters(message)
            };
            let mut unresolved = flow.unresolved.lock();
            if !unresolved.front().is_some_and(is_due) {
                return false;
            }
            let Some(message) = unresolved.pop_front() else { return false };
            drop(unresolved);
            if self.lacks_filters(&message) {
                self.tenant.counters().class(message.class).dropped(Drop::NoRoute, 1);
            }
            self.serve_further_groups(flow, message);
        }
        true
    }

    /// Returns true while filters that may match the message are still expected.
    fn lacks_filters(&self, message: &Unresolved) -> bool {
        let table = self.tenant.table();
        let is_awaited = |at: &BrokerIndex| table.expects_filters(*at) && table.routes().is_routed_or_missed(*at);
        message.brokers.iter().any(is_awaited)
    }

    fn serve_further_groups(&mut self, flow: &Flow, message: Unresolved) {
        let Unresolved { class, seq, stored, bytes, served, receipt, .. } = message;
        flow.budget.release(bytes);
        self.batch.work.add(WORK_PUBLISH);
        // Later jobs may have reached a member already, and only a redelivery may follow them.
        let stored = Arc::new(stored.in_incarnation(self.shared.incarnation()));
        if let Some(message) = stored.message(self.tenant, class, seq) {
            let found = self.tenant.table().find(class, message.destination.raw(), &self.tenant.section());
            self.batch.work.add_many(found.weight(), WORK_FOUND);
            // A marked message reaches the persistent members of MQTT shares through the stores.
            let is_queued = mark_of(message.headers).is_some();
            let is_served = |name| served.contains(name) || (is_queued && ShareId::of_stand_in(name).is_some());
            for group in found.groups.iter().filter(|group| !is_served(&group.name)) {
                let Some(Replacement::There(broker)) = self.choose_among(group, &stored, &message) else { continue };
                if let Some(receipt) = receipt {
                    self.accept(flow, &stored, bytes, &mut [member_at(broker, &group.name)], receipt);
                } else {
                    self.send_to_member(class, seq, &stored, broker, group.name.clone());
                }
            }
        }
        if let Some(receipt) = receipt {
            let finished = flow.outgoing.lock().release(receipt);
            acknowledge_publishes(finished);
        }
    }
}
