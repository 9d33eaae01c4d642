//! Detects two running brokers with the same name, which compete for one *edge*, a link to this broker.
//!
//! If their private keys differ, the duplicate is obvious. With the same key, as after a copy of a directory, the
//! broker that started later takes the edge, as it would after a restart. The earlier one then dials again. A broker
//! that has restarted with its clock set back does the same, so the earlier *incarnation* (run of the broker) counts as
//! a duplicate only if the broker that holds the edge has acknowledged packets since the earlier one first dialled.

use super::Candidate;
use super::ended::Ended;
use crate::accept::canonical;
use crate::context::Context;
use crate::context::edges::status::{EdgeStatus, Failure, Holder};

/// Refuses a candidate that is another running broker than the edge's holder.
pub(super) fn check(
    context: &Context,
    status: &EdgeStatus,
    held: &mut Holder,
    candidate: &Candidate,
    incarnation: u64,
) -> Result<(), Ended> {
    let keys = if held.key != candidate.chain.leaf_key() {
        "different keys"
    } else if incarnation < held.peer_incarnation && has_answered_since_contest(held) {
        "the same key"
    } else {
        return Ok(());
    };
    let [holder, refused] =
        [&held.connection, &candidate.connection].map(|connection| canonical(connection.remote_address()));
    let sign = format!("the one at {holder} has the edge, and the one at {refused} is refused; they have {keys}");
    context.counters.duplicate_nodes.add(1);
    context.bridges.duplicates.note(status.edge().peer(), &sign, context.clock.now());
    Err(Ended::new(Failure::DuplicateNode, sign))
}

/// Notes that the peer has refused this broker, because another one with its name holds the edge.
pub(super) fn note_refusal(context: &Context, status: &EdgeStatus) {
    let sign = format!("{} is connected to the other one, and refuses this one", status.edge().peer());
    context.counters.duplicate_nodes.add(1);
    context.bridges.duplicates.note(&context.shared.node, &sign, context.clock.now());
}

fn has_answered_since_contest(held: &mut Holder) -> bool {
    let acks = held.connection.stats().frame_rx.acks;
    acks > *held.acks_when_contested.get_or_insert(acks)
}
