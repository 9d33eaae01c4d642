//! Second step of a publish with acknowledged delivery: checks that every receiver's queue or send window has capacity before any receiver
//! gets a copy. Observers and lossy subscribers do not count.
//!
//! The room is taken when the copies are queued. So a publish that fails here has nothing to give back.

use std::sync::Arc;

use glocal_core::limits::PUBLISHER_WAIT_MS_MAX;
use glocal_core::mesh::routes::{BrokerIndex, Routes};
use glocal_core::time::Time;

use super::Publisher;
use super::choose::{Sessions, TargetBroker};
use crate::deliver::batch::Batch;
use crate::message::{Full, Message};
use crate::shared::Shared;

/// Checks that the lanes of the sessions have room for the message.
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
    if batch.have_room(sessions.needing_room(), message, now) {
        return Ok(());
    }
    // The frames in the batch count against the lanes, and the sessions cannot write them before they are pushed.
    batch.push(shared, now);
    if batch.have_room(sessions.needing_room(), message, now) { Ok(()) } else { Err(Full) }
}

/// Checks that the windows towards the brokers have room for the message. The brokers were chosen with the routes `chosen_with`.
///
/// # Errors
/// [`Full`]. Then the publisher is woken when there may be room.
pub(super) fn in_windows(
    publisher: &Publisher<'_>,
    brokers: &[TargetBroker<'_>],
    chosen_with: &Routes,
    message: &Message<'_>,
    now: Time,
) -> Result<(), Full> {
    if brokers.is_empty() {
        return Ok(());
    }
    let flows = publisher.shared.reliable.flows(message.tenant.key());
    let flow = flows.of(message.destination.class());
    let outgoing = flow.outgoing.lock();
    // Observers never slow a publisher. Their copies are dropped if they have no room. So are those for lossy subscribers, unless
    // their broker acknowledges quickly: a burst must not lose messages on a fast edge.
    let is_quick = |broker: &TargetBroker<'_>| outgoing.lag(broker.target.broker, now).1 < PUBLISHER_WAIT_MS_MAX;
    let needs_room = |broker: &&TargetBroker<'_>| broker.is_awaited() || (broker.is_lossy && is_quick(broker));
    let needing_room = brokers.iter().filter(needs_room).map(|broker| broker.target.broker);
    if outgoing.room(needing_room.clone(), message.stored_bytes(), &flow.budget) {
        return Ok(());
    }
    // A publish that has begun keeps its targets, even one that is now cut off. That target's window empties only when its copies are
    // given up, and the next waiting publish would then fill it again. So no publish waits for this window.
    let table = message.tenant.table();
    let is_cut_off = |broker: BrokerIndex| takes_copies(chosen_with, broker) && !takes_copies(table.routes(), broker);
    if outgoing.room(needing_room.filter(|broker| !is_cut_off(*broker)), message.stored_bytes(), &flow.budget) {
        return Ok(());
    }
    if publisher.session.wait() {
        // Registered under the lock of the windows, so that no wake-up is missed.
        flow.waiters.lock().push(Arc::clone(publisher.session));
    }
    Err(Full)
}

/// Returns true if a new message of a reliable class is kept for a broker.
fn takes_copies(routes: &Routes, broker: BrokerIndex) -> bool {
    routes.hop(broker).is_some() || routes.is_missed(broker)
}
