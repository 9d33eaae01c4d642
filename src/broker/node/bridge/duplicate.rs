//! Detects two running brokers with the same name, which compete for one *edge*, a link to this broker.
//!
//! If their private keys differ, the duplicate is obvious. If they share a key, for example after a directory was
//! copied, the broker that started later takes the edge, as it would after a restart. The earlier broker then dials
//! again.
//!
//! A broker that has restarted with its clock set back also dials with an earlier *incarnation* (run of the broker). An
//! earlier incarnation therefore counts as a duplicate only if the edge's holder is still alive: it has acknowledged
//! packets since the earlier incarnation first dialled.

use super::Candidate;
use super::ended::Ended;
use crate::accept::canonical;
use crate::context::Context;
use crate::context::edges::status::{EdgeStatus, Failure, Holder};

/// Refuses a candidate if it and the edge's holder are two different running brokers.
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
    let holder = canonical(held.connection.remote_address());
    let refused = canonical(candidate.connection.remote_address());
    let evidence = format!("the one at {holder} has the edge, and the one at {refused} is refused; they have {keys}");
    context.counters.duplicate_nodes.add(1);
    context.bridges.duplicates.note(status.edge().peer(), &evidence, context.clock.now());
    Err(Ended::new(Failure::DuplicateNode, evidence))
}

/// Records that the peer has refused this broker, because another broker with the same name holds the edge.
pub(super) fn note_refusal(context: &Context, status: &EdgeStatus) {
    let evidence = format!("{} is connected to the other one, and refuses this one", status.edge().peer());
    context.counters.duplicate_nodes.add(1);
    context.bridges.duplicates.note(&context.shared.node, &evidence, context.clock.now());
}

/// Returns true if the holder has acknowledged packets since the first call for it. The first call returns false.
fn has_answered_since_contest(held: &mut Holder) -> bool {
    let acks = held.connection.stats().frame_rx.acks;
    acks > *held.acks_when_contested.get_or_insert(acks)
}
