//! Keeps a message for the queue groups of a broker whose filters are late, as during an interruption.
//!
//! A broker learns the filters of others when a tenant begins to publish there. Until then they get every message, but
//! only for their plain subscribers, because the origin must choose each group's member. So the origin keeps an
//! *unresolved* message, and serves the groups that are new to it once the filters have arrived.

use std::sync::Arc;

use glocal_core::count::Drop;
use glocal_core::delivery::reliable::outgoing::Receipt;
use glocal_core::limits::{RELIABLE_GIVE_UP_MS, TURN_WORK, WORK_FOUND};
use glocal_core::mesh::routes::BrokerIndex;
use glocal_core::name::QueueGroup;
use glocal_core::table::Match;
use glocal_core::time::Time;

use super::acknowledge_publishes;
use super::retransmit::{Replacement, Retransmitter, member_at};
use crate::deliver::batch::Batch;
use crate::limits::{REQUESTS_BYTES_MAX, WORK_PUBLISH};
use crate::message::Message;
use crate::shared::flows::{Flow, Requester, StoredMessage, Unresolved};

/// Longest wait for filters, in milliseconds. A broker that never sends them cannot hold a message for longer.
const UNRESOLVED_MS_MAX: u64 = 2 * RELIABLE_GIVE_UP_MS;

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
    } else if flow.budget.used() + bytes > REQUESTS_BYTES_MAX {
        // Nothing slows the publishers of this class. Without an interruption, a group is unlikely to miss the message.
        if found.unresolved.iter().any(|broker| found.routes.hop(*broker).is_some_and(|hop| hop.is_silent)) {
            message.counters().dropped(Drop::NoRoute, 1);
        }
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
    /// Serves the further groups of the messages that wait no longer, for about one turn.
    pub(super) fn resolve(&mut self, flow: &Flow) {
        let began = self.batch.work.units();
        while self.batch.work.units() - began < TURN_WORK {
            let mut unresolved = flow.unresolved.lock();
            if unresolved.front().is_none_or(|message| self.awaits_filters(message)) {
                return;
            }
            let Some(message) = unresolved.pop_front() else { return };
            drop(unresolved);
            self.serve_further_groups(flow, message);
        }
    }

    fn awaits_filters(&self, message: &Unresolved) -> bool {
        let table = self.tenant.table();
        let is_awaited = |at: &BrokerIndex| table.expects_filters(*at) && table.routes().is_routed_or_missed(*at);
        self.now < message.kept_at.plus_millis(UNRESOLVED_MS_MAX) && message.brokers.iter().any(is_awaited)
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
            for group in found.groups.iter().filter(|group| !served.contains(&group.name)) {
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
