//! Third step of a publish: adds a copy of the message for each receiver to the batch of outgoing frames.
//!
//! Copies for other brokers that may need a retransmission are also stored; [`crate::deliver::reliable`] takes care of
//! them from then on.

use std::sync::Arc;

use glocal_core::count::Drop as DropReason;
use glocal_core::delivery::reliable::outgoing::{Accepted, MessageTarget, Receipt};
use glocal_core::limits::RELIABLE_WINDOW_BYTES_MIN;
use glocal_core::mesh::routes::{BrokerIndex, Routes};
use glocal_core::table::Match;
use glocal_core::time::Time;
use smallvec::SmallVec;

use super::awaited::Awaited;
use super::choose::{Sessions, TargetBroker, TargetBrokers, has_substitutes};
use super::reserve::is_cut_off;
use super::{Progress, Publisher};
use crate::deliver::batch::Batch;
use crate::deliver::forward::relay_to;
use crate::deliver::local::Uncollected;
use crate::deliver::reliable::windows::{is_overdue, spare_bytes};
use crate::deliver::reliable::{self, Retransmitter, unresolved};
use crate::limits::{REQUESTS_BYTES_MAX, REQUESTS_KEPT_MAX, TARGET_GROUPS_MAX, WORK_KEPT};
use crate::message::{Message, TargetGroups};
use crate::shared::Shared;
use crate::shared::flows::{
    DeferredMessage, Flow, KeptRequest, LocalDelivery, RequestKey, RequestTarget, Requester, StoredMessage,
};

/// Maximum age of a broker's oldest unacknowledged copy, in milliseconds. From this age on, copies for its subscribers
/// with QoS 0 are dropped, because they would delay all other messages for that broker.
const MQTT_LOSSY_LAG_MS_MAX: u64 = 2_000;

/// Collects the copies for sessions here, after those that `local` has counted already.
///
/// # Errors
/// [`Uncollected::Paused`].
#[inline]
pub(super) fn for_sessions(
    shared: &Shared,
    sessions: Sessions<'_>,
    message: &Message<'_>,
    local: &mut LocalDelivery,
    now: Time,
    batch: &mut Batch,
) -> Result<(), Uncollected> {
    let is_complete =
        local.deliver(sessions.pieces(), message, batch, |batch| reliable::may_continue(batch, shared, now));
    if is_complete { Ok(()) } else { Err(Uncollected::Paused) }
}

/// Collects the copies for other brokers, and empties `brokers`. Returns the number of reached brokers that count for
/// the publisher.
pub(super) fn for_brokers(
    publisher: &Publisher<'_>,
    found: &Match,
    message: &Message<'_>,
    brokers: &mut TargetBrokers<'_>,
    progress: &mut Progress,
    now: Time,
    batch: &mut Batch,
) -> usize {
    let counted = brokers.iter().filter(|broker| broker.counts()).count();
    let has_parts = found.groups.len() > TARGET_GROUPS_MAX;
    if has_parts {
        let subscribed = brokers.iter().filter(|broker| !broker.has_only_observers);
        progress.counted_brokers.extend(subscribed.map(|broker| broker.target.broker));
    }
    progress.awaited.expect_answers(publisher, message, brokers);
    if !found.unresolved.is_empty() && !message.groups_only {
        keep_unresolved(publisher, found, message, &mut progress.awaited, now, batch);
    }

    if message.destination.class().is_reliable() {
        batch.work.add(WORK_KEPT);
        progress.reached.pending |= brokers.iter().any(TargetBroker::is_awaited);
        for_brokers_reliably(publisher, &found.routes, message, brokers, &mut progress.awaited, now, batch);
        // A stored copy counts even if it cannot be sent now.
        return counted;
    }

    progress.reached.wanted |= counted > 0;
    let requester = progress.awaited.requester();
    // A job expects no reply, and has a queue group in which another broker could replace the chosen member.
    let is_job = requester.is_none() && !publisher.is_granted && has_substitutes(found, &progress.members);
    // The reply token tells the target that the origin keeps the message, and expects a report if no member is left.
    let message = if is_job { &Message { reply_token: message.reply_token.or(Some(0)), ..*message } } else { message };
    if requester.is_some() || is_job {
        keep_request(publisher.shared, requester, message, brokers, now, batch);
    }

    let targets = brokers.drain(..).map(|broker| TargetGroups { counts: broker.counts(), ..broker.target }).collect();
    relay_to(publisher.shared, &found.routes, targets, message, now, batch)
}

/// Stores a message for the queue groups that are not known yet.
#[cold]
fn keep_unresolved(
    publisher: &Publisher<'_>,
    found: &Match,
    message: &Message<'_>,
    awaited: &mut Awaited,
    now: Time,
    batch: &mut Batch,
) {
    let flows = publisher.shared.reliable.flows(message.tenant.key());
    let flow = flows.of(message.destination.class());
    let receipt = message.destination.class().is_reliable().then(|| awaited.receipt(flow, publisher));
    unresolved::keep(flow, found, message, awaited.requester(), receipt, now, batch);
}

/// Stores a message in a reliable class until the brokers acknowledge it, and collects the copies that may be sent now.
/// Empties `brokers`.
pub(super) fn for_brokers_reliably(
    publisher: &Publisher<'_>,
    routes: &Routes,
    message: &Message<'_>,
    brokers: &mut TargetBrokers<'_>,
    awaited: &mut Awaited,
    now: Time,
    batch: &mut Batch,
) {
    let shared = publisher.shared;
    let flows = shared.reliable.flows(message.tenant.key());
    let flow = flows.of(message.destination.class());
    let bytes = message.stored_bytes();
    let receipt = awaited.receipt(flow, publisher);
    let requester = awaited.requester().cloned();
    let stored = StoredMessage { requester, ..StoredMessage::of(message, &mut batch.scratch) };

    drop_congested(flow, message, bytes, brokers, now);
    let wanted: SmallVec<[MessageTarget; 4]> =
        brokers.iter().map(|broker| flow_target(shared, routes, message, broker)).collect();
    let counted = brokers.iter().filter(|broker| broker.counts()).count();

    let mut deferred = flow.deferred.lock();
    let mut outgoing = flow.outgoing.lock();
    outgoing.add_targets(receipt, u32::try_from(counted).unwrap_or(u32::MAX));
    if let Some(queue) = deferred.reserved_by(publisher.session) {
        // The second step has deferred the message. It gets its sequence number when it enters the windows.
        let receipt = if wanted.iter().any(|target| target.counts_for_receipt) { receipt } else { Receipt::default() };
        outgoing.retain(receipt);
        flow.budget.reserve(bytes);
        queue.push(DeferredMessage { stored, bytes, wanted: wanted.into_vec(), receipt });
        brokers.clear();
        return;
    }
    drop(deferred);
    let Accepted { seq, steps, earlier } =
        outgoing.accept(Arc::new(stored), bytes, &wanted, receipt, &flow.budget, now);
    drop(outgoing);

    if !earlier.is_empty() {
        Retransmitter { shared, tenant: message.tenant, now, batch }.send(flow.class, &earlier);
        batch.begin();
    }
    if steps.contains(&None) {
        give_up_unreachable(flow, routes, message, seq, &wanted, now);
    }

    // A copy without a step cannot be sent now. An acknowledgement or a tick sends it.
    let with_steps = brokers.drain(..).zip(steps);
    let targets = with_steps.filter_map(|(broker, step)| Some(TargetGroups { step: step?, ..broker.target })).collect();
    // Between brokers, the sequence number is that of the flow and not that of the session.
    relay_to(shared, routes, targets, &Message { seq, ..*message }, now, batch);
}

/// Gives up the copies of message `seq` for unreachable brokers, if the flow has no spare memory left. No window limits
/// such copies, so many waiting publishers would take the memory that messages for other brokers need.
fn give_up_unreachable(
    flow: &Flow,
    chosen_with: &Routes,
    message: &Message<'_>,
    seq: u64,
    wanted: &[MessageTarget],
    now: Time,
) {
    if flow.budget.used() <= spare_bytes(message.tenant) {
        return;
    }
    let table = message.tenant.table();
    let mut outgoing = flow.outgoing.lock();
    let is_given_up = |broker: &BrokerIndex| {
        let exceeds_window = outgoing.load(*broker).is_some_and(|(bytes, window_bytes)| bytes > window_bytes);
        is_cut_off(chosen_with, table.routes(), *broker) || (exceeds_window && is_overdue(table.routes(), *broker, now))
    };
    let given_up: SmallVec<[_; 4]> = wanted.iter().map(|target| target.broker).filter(is_given_up).collect();
    let orphans = outgoing.refuse(seq, given_up, &flow.budget);
    drop(outgoing);
    flow.orphans.lock().extend(orphans);
}

/// Removes the brokers for which nobody waits and which have no capacity for `bytes`, and counts their copies as lost.
fn drop_congested(flow: &Flow, message: &Message<'_>, bytes: usize, brokers: &mut TargetBrokers<'_>, now: Time) {
    let has_capacity = |broker: &TargetBroker<'_>| {
        let outgoing = flow.outgoing.lock();
        let (lag_bytes, lag_ms) = outgoing.lag(broker.target.broker, now);
        // On a slow edge, a full window would delay all other messages for that broker.
        let is_behind = broker.is_lossy && lag_ms >= MQTT_LOSSY_LAG_MS_MAX && lag_bytes >= RELIABLE_WINDOW_BYTES_MIN;
        !is_behind && outgoing.has_capacity([broker.target.broker], bytes, &flow.budget)
    };
    brokers.retain(|broker| {
        let fits = broker.is_awaited() || has_capacity(broker);
        if !fits {
            message.counters().dropped(DropReason::Congested, 1);
        }
        fits
    });
}

/// Returns a target in the form in which a flow stores it.
fn flow_target(shared: &Shared, routes: &Routes, message: &Message<'_>, broker: &TargetBroker<'_>) -> MessageTarget {
    let index = broker.target.broker;
    MessageTarget {
        broker: index,
        groups: broker.target.owned_groups(),
        has_plain_subscribers: broker.has_plain_subscribers,
        counts_for_receipt: broker.is_awaited(),
        incarnation: shared.reliable.incarnation(index),
        first_hop: reliable::first_hop(shared, routes, message.tenant.key(), index),
    }
}

/// Stores a request or a job in an unacknowledged class for a moment, in case a target has no subscriber left.
fn keep_request(
    shared: &Shared,
    requester: Option<&Requester>,
    message: &Message<'_>,
    brokers: &[TargetBroker<'_>],
    now: Time,
    batch: &mut Batch,
) {
    let mut targets = SmallVec::new();
    for TargetBroker { target, has_plain_subscribers, .. } in brokers.iter().filter(|broker| !broker.has_only_observers)
    {
        targets.push(RequestTarget {
            broker: target.broker,
            plain: *has_plain_subscribers,
            groups: target.owned_groups(),
        });
    }
    if targets.is_empty() {
        return;
    }
    let requester = requester.cloned();
    let stored = Arc::new(StoredMessage { requester, ..StoredMessage::of(message, &mut batch.scratch) });
    let class = message.destination.class().code();
    let key = RequestKey { class, session: message.sender.info.session, seq: message.seq };
    let bytes = message.stored_bytes();

    let flows = shared.reliable.flows(message.tenant.key());
    let mut requests = flows.requests.lock();
    requests.shrink(REQUESTS_KEPT_MAX - 1, REQUESTS_BYTES_MAX.saturating_sub(bytes), now);
    // Without memory the request is still sent. It only cannot be redirected.
    if requests.reserve(message.tenant, bytes) {
        requests.bytes += bytes;
        requests.order.push_back((now, key));
        requests.kept.insert(key, KeptRequest { stored, targets, bytes });
    }
}
