//! Acknowledged delivery between brokers, for the classes `ctrl` and `bulk`. This module applies the state machines of
//! `glocal_core::delivery::reliable` to real messages and queues.
//!
//! It is a sliding window protocol with cumulative acknowledgements, end to end between a message's origin and each
//! target. Relays only forward: the origin keeps the message, and only the origin retransmits it.
//!
//! - A message of a session here is stored by `crate::deliver::publish`, or by the fast path in `prepared`.
//! - A message of another broker is delivered in sequence (`arrive`) and acknowledged once it is in all lanes
//!   ([`flush`]).
//! - Messages without an acknowledgement are probed for, and retransmitted if they are lost ([`tick`]).
//! - Acknowledgements and refusals of other brokers are processed in `on_routed`.
//!
//! The state is in [`crate::shared::flows`]. Each lock belongs to one tenant and class, and is never held while
//! waiting.

use std::sync::Arc;

use glocal_core::delivery::reliable::incoming::Acknowledgement;
use glocal_core::delivery::reliable::outgoing::{Finished, FirstHop};
use glocal_core::keys::TenantKey;
use glocal_core::mesh::routes::{BrokerIndex, Routes};
use glocal_core::time::Time;
use glocal_wire::control::{Ack, Delivered, Overflowed, Unsendable};

use crate::deliver::batch::{Batch, Refused};
use crate::deliver::local::Uncollected;
use crate::deliver::routed;
use crate::message::encoder;
use crate::shared::Shared;
use crate::shared::flows::{OwedAck, Waiting};

mod arrival;
pub mod closing;
mod prepared;
mod probe;
mod request;
mod retransmit;
mod sending;
pub(crate) mod unresolved;
pub(crate) mod windows;

pub(crate) use arrival::{Arrived, arrive, arrive_with};
pub(crate) use prepared::PreparedPublisher;
pub(crate) use request::{is_kept, report_unserved};
pub(crate) use retransmit::{Retransmitter, begin_incarnation, no_responders, on_routed, set_incarnation};
pub use retransmit::{poll_work, tick};

/// Queues everything in a batch for its targets. Then sends acknowledgements and refusals to the origins of the
/// messages.
pub fn flush(batch: &mut Batch, shared: &Shared, now: Time) {
    batch.holds_sessions = false;
    batch.push(shared, now);
    acknowledge(batch, shared, now);
    for refused in std::mem::take(&mut batch.refused) {
        refuse(shared, refused, now);
    }
}

/// Flushes a batch that has become large. Otherwise a burst of small messages to many subscriptions could take
/// unlimited memory.
pub(crate) fn flush_if_large(batch: &mut Batch, shared: &Shared, now: Time) {
    if batch.is_heavy() {
        flush(batch, shared, now);
    }
}

/// Flushes a large batch between two copies of a message. Returns false if the turn is over.
pub(crate) fn may_continue(batch: &mut Batch, shared: &Shared, now: Time) -> bool {
    flush_if_large(batch, shared, now);
    !batch.work.is_spent()
}

/// Acknowledges messages that are in all lanes, and delivers the stored messages that follow them. This has its own
/// budget of work. The rest waits for the next flush.
fn acknowledge(batch: &mut Batch, shared: &Shared, now: Time) {
    if batch.owed_acks.is_empty() {
        return;
    }

    let work_of_caller = std::mem::take(&mut batch.work);
    let mut owed = std::mem::take(&mut batch.owed_acks);
    owed.retain_mut(|ack| !acknowledge_origin(ack, batch, shared, now));
    if owed.len() > 1 {
        // The next turn begins with another origin, so that a busy one cannot use up every budget.
        owed.rotate_left(1);
    }
    batch.owed_acks = owed;
    batch.work = work_of_caller;
}

/// Does the work of [`acknowledge`] for one origin. Returns false if the budget is spent while the lanes can take more
/// stored messages.
fn acknowledge_origin(owed: &mut OwedAck, batch: &mut Batch, shared: &Shared, now: Time) -> bool {
    let OwedAck { flow, tenant, origin, deliverer, .. } = &*owed;
    let mut is_due = owed.is_due;
    // Each round delivers the stored messages that are ready, and pushes them. The acknowledgement of the last round,
    // which delivers nothing, covers them all.
    let (acknowledgement, is_done) = loop {
        let mut incoming = flow.incoming.lock();
        // Everything that was collected so far is in the lanes, since the batch has just been pushed.
        let acknowledgement = incoming.acknowledge(*origin, *deliverer);
        let mut has_collected = false;
        let mut is_done = true;
        while let Some((seq, stored)) = incoming.ready(*origin, *deliverer, now) {
            let stored = Arc::clone(stored);
            is_done = !batch.work.is_spent();
            if batch.is_heavy() || !is_done {
                break;
            }
            match arrival::deliver_stored(shared, tenant, flow, seq, &stored, now, batch) {
                Ok(()) => {
                    incoming.delivered(*origin, seq, *deliverer, &flow.budget, now);
                    is_due = true;
                }
                Err(Uncollected::Paused) => incoming.delivered_partly(*origin, *deliverer, now),
                Err(Uncollected::Full) => break,
            }
            has_collected = true;
        }
        drop(incoming);

        if !has_collected {
            break (acknowledgement, is_done);
        }
        batch.push(shared, now);
    };

    if is_due {
        send_acknowledgement(shared, owed, acknowledgement, now);
    }
    owed.is_due = false;
    is_done
}

/// Sends an origin the state of its flow. An origin that does not know this broker's incarnation gets a response even
/// without such a state, because it learns the incarnation from it.
fn send_acknowledgement(shared: &Shared, owed: &OwedAck, state: Option<Acknowledgement>, now: Time) {
    let Acknowledgement { incarnation, through, gap } = match (state, owed.unaware_origin) {
        (Some(state), None) => state,
        (Some(state), Some(incarnation)) if state.incarnation == incarnation => state,
        (_, Some(incarnation)) => Acknowledgement { incarnation, through: 0, gap: false },
        (None, None) => return,
    };
    let body = Delivered { class: owed.flow.class.code(), incarnation, through, gap };
    routed::send(shared, &owed.tenant, owed.origin, &body.into(), now);
}

/// Reports to the origin of a message, which may be this broker, that an edge could not take it. Targets that the
/// message can never reach are given up. Later messages continue, and the publisher is informed at the next [`tick`] of
/// the origin.
fn refuse(shared: &Shared, refused: Refused, now: Time) {
    let Refused { tenant, class, origin, incarnation, seq, never } = refused;
    if origin != shared.own {
        let class = class.code();
        if never.is_empty() {
            routed::send(shared, &tenant, origin, &Overflowed { class, incarnation, seq }.into(), now);
        }
        for target in never.iter().filter_map(|target| shared.brokers().name(*target).map(ToString::to_string)) {
            routed::send(shared, &tenant, origin, &Unsendable { class, incarnation, seq, target }.into(), now);
        }
        return;
    }

    let Some(flows) = shared.reliable.existing_flows(tenant.key()) else { return };
    let flow = flows.of(class);
    if never.is_empty() {
        flow.outgoing.lock().dropped(seq, now);
        return;
    }
    let orphans = flow.outgoing.lock().refuse(seq, never, &flow.budget);
    flow.orphans.lock().extend(orphans);
    flow.wake();
}

/// Returns the first hop towards a broker, if its edge carries the tenant now.
pub(crate) fn first_hop(shared: &Shared, routes: &Routes, tenant: TenantKey, broker: BrokerIndex) -> Option<FirstHop> {
    let edge = &routes.hop(broker)?.edge;
    let link = shared.link(edge.key())?;
    if !link.edge().may_send(tenant) {
        return None;
    }
    Some(FirstHop { edge: edge.key(), bridge: edge.ended_bridges() })
}

/// Acknowledges completed publishes to their sessions.
fn acknowledge_publishes(finished: impl IntoIterator<Item = Finished<Waiting>>) {
    for Finished { to, targets } in finished {
        if let Some(targets) = to.finish(targets) {
            encoder::answer(&to.session, &Ack { seq: to.number, targets }.into());
        }
    }
}

#[cfg(test)]
mod tests;
