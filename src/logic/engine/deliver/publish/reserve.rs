//! Second step of a publish with acknowledged delivery: checks that every receiver's queue or send window has capacity
//! before any receiver gets a copy. Observers and lossy subscribers do not count.
//!
//! The capacity is taken only when the copies are queued. So a publish that fails here has nothing to roll back.

use std::sync::Arc;

use glocal_core::access::identity::Role;
use glocal_core::limits::PUBLISHER_WAIT_MS_MAX;
use glocal_core::mesh::routes::{BrokerIndex, Routes};
use glocal_core::name::Class;
use glocal_core::time::Time;
use smallvec::SmallVec;

use super::Publisher;
use super::choose::{Sessions, TargetBroker};
use crate::deliver::batch::Batch;
use crate::deliver::reliable::windows::{WindowTurn, spare_bytes};
use crate::message::{Full, Message};
use crate::shared::Shared;

/// Age of a target's oldest copy from which `bulk` is deferred, in milliseconds. A faster target only paces its
/// publishers.
const SLOW_TARGET_MS: u64 = 250;

/// Checks that the lanes of the sessions have capacity for the message.
///
/// # Errors
/// [`Full`].
pub(super) fn in_lanes(
    shared: &Shared,
    sessions: Sessions<'_>,
    message: &Message<'_>,
    now: Time,
    batch: &mut Batch,
) -> Result<(), Full> {
    if batch.all_have_capacity(sessions.needing_capacity(), message, now) {
        return Ok(());
    }
    // The frames in the batch count against the lanes, and the sessions cannot write them before they are pushed.
    batch.push(shared, now);
    if batch.all_have_capacity(sessions.needing_capacity(), message, now) { Ok(()) } else { Err(Full) }
}

/// Checks that the windows towards the brokers have capacity for the message, or reserves a place among the deferred
/// messages. The brokers were chosen with the routes `chosen_with`. `has_sessions` is true if sessions here get the
/// message too.
///
/// # Errors
/// [`Full`]. Then the publisher is woken when there may be capacity.
pub(super) fn in_windows(
    publisher: &Publisher<'_>,
    brokers: &[TargetBroker<'_>],
    chosen_with: &Routes,
    has_sessions: impl FnOnce() -> bool,
    message: &Message<'_>,
    now: Time,
) -> Result<(), Full> {
    if brokers.is_empty() {
        return Ok(());
    }
    let flows = publisher.shared.reliable.flows(message.tenant.key());
    let flow = flows.of(message.destination.class());
    let session = publisher.session;
    let bytes = message.stored_bytes();
    let mut deferred = flow.deferred.lock();
    let mut outgoing = flow.outgoing.lock();

    // Observers never slow a publisher. Their copies are dropped if the window is full. So are those for lossy
    // subscribers, unless their broker acknowledges quickly: a burst must not lose messages on a fast edge.
    let lag_ms = |broker| outgoing.lag(broker, now).1;
    let table = message.tenant.table();
    let needing_capacity: SmallVec<[_; 4]> = brokers
        .iter()
        .filter(|broker| {
            broker.is_awaited() || (broker.is_lossy && lag_ms(broker.target.broker) < PUBLISHER_WAIT_MS_MAX)
        })
        .map(|broker| broker.target.broker)
        .filter(|broker| !is_cut_off(chosen_with, table.routes(), *broker))
        .collect();

    // A message must not overtake its session's deferred ones, so it enters the windows only if none is ahead of it.
    let all = brokers.iter().map(|broker| broker.target.broker);
    let queue = deferred.ahead_of(session, all.clone());
    let has_memory = outgoing.may_keep(bytes) && flow.budget.fits(bytes);
    if has_memory && queue.is_none() {
        let turn = WindowTurn { shared: publisher.shared, tenant: message.tenant, flow, publisher: session.id(), now };
        if turn.take(&mut outgoing, &needing_capacity, has_sessions, bytes) {
            return Ok(());
        }
    }

    // A client's `bulk` for a slow target is deferred, so that its session can go on with other messages.
    let is_slow = |broker| outgoing.lag(broker, now).1 >= SLOW_TARGET_MS;
    let waits_long =
        needing_capacity.into_iter().any(is_slow) || queue.is_some_and(|queue| queue.targets().any(is_slow));
    let is_client = publisher.ingress.is_some() && session.principal().role() != Role::Internal;
    let may_defer = has_memory && waits_long && is_client && flow.class == Class::Bulk;
    if may_defer && deferred.reserve(session, all, bytes, spare_bytes(message.tenant)) {
        return Ok(());
    }

    if session.wait() {
        // Registered under the lock of the windows, so that no wake-up is missed.
        flow.waiters.lock().push(Arc::clone(session));
    }
    Err(Full)
}

/// Returns true if a broker was chosen for a message that has waited since, and the `current` routes do not reach it.
///
/// Such a broker's window empties only when its copies are given up, and the next waiting publish would then fill it
/// again. So no publish waits for this window.
pub(super) fn is_cut_off(chosen_with: &Routes, current: &Routes, broker: BrokerIndex) -> bool {
    !current.is_routed_or_missed(broker) && chosen_with.is_routed_or_missed(broker)
}
