//! Copies of a message for other brokers: one for each edge that leads to some of them.

use glocal_core::count::Drop as DropReason;
use glocal_core::limits::{TARGETS_BYTES_MAX, TARGETS_MAX};
use glocal_core::mesh::edge::Edge;
use glocal_core::mesh::routes::Routes;
use smallvec::SmallVec;

use crate::deliver::batch::Batch;
use crate::message::{Message, TargetGroups};
use crate::shared::Shared;

/// Sorts target brokers by next hop and collects one copy for each edge that allows the tenant. Returns the number of
/// reached targets, without observers.
pub(crate) fn relay_to(
    shared: &Shared,
    routes: &Routes,
    mut targets: SmallVec<[TargetGroups<'_>; 4]>,
    message: &Message<'_>,
    batch: &mut Batch,
) -> usize {
    let counters = message.tenant.counters().class(message.destination.class());
    let mut reached = 0;
    while let Some(first) = targets.first() {
        let Some(hop) = routes.hop(first.broker) else {
            counters.dropped(DropReason::NoRoute, 1);
            targets.remove(0);
            continue;
        };
        let is_here = |one: &TargetGroups<'_>| routes.hop(one.broker).is_some_and(|h| h.edge.key() == hop.edge.key());
        if targets.iter().all(is_here) {
            // Mostly one edge leads to all of them.
            return reached + relay_over(shared, &hop.edge, &targets, message, batch);
        }
        let (here, rest): (SmallVec<[TargetGroups<'_>; 4]>, _) = targets.into_iter().partition(is_here);
        targets = rest;
        reached += relay_over(shared, &hop.edge, &here, message, batch);
    }
    reached
}

/// Collects one copy for an edge that allows the tenant, in as many frames as its targets need. Returns the number of
/// reached targets, without observers.
fn relay_over(
    shared: &Shared,
    edge: &Edge,
    targets: &[TargetGroups<'_>],
    message: &Message<'_>,
    batch: &mut Batch,
) -> usize {
    let lost = |reason| {
        message.tenant.counters().class(message.destination.class()).dropped(reason, targets.len() as u64);
        0
    };
    if !edge.may_send(message.tenant.key()) {
        return lost(edge.reason(DropReason::NoRoute));
    }
    let Some(link) = shared.link(edge.key()) else { return lost(DropReason::NoRoute) };
    let mut reached = 0;
    let mut rest = targets;
    while !rest.is_empty() {
        let (chunk, after) = rest.split_at(frame_targets(rest));
        batch.relay(&link, chunk, message);
        reached += chunk.iter().filter(|one| one.counts).count();
        rest = after;
    }
    reached
}

/// Returns the number of `targets` that fit into one frame; at least one.
fn frame_targets(targets: &[TargetGroups<'_>]) -> usize {
    let mut bytes = 0;
    // The step and the incarnation are included.
    let fitting = targets.iter().take(TARGETS_MAX).take_while(|one| {
        bytes += 5 + 4 + 8 + one.groups.iter().map(|g| 1 + g.as_str().len()).sum::<usize>();
        bytes <= TARGETS_BYTES_MAX
    });
    fitting.count().max(1)
}
