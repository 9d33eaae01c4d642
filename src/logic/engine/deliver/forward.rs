//! Forwards a message to other brokers. It groups them by next hop, and makes one copy for each *edge*, the link to a
//! neighbouring broker.
//!
//! This is explicit multicast: a frame lists its target brokers, and the list is split where their paths diverge.

use glocal_core::count::Drop as DropReason;
use glocal_core::limits::TARGETS_MAX;
use glocal_core::mesh::edge::Edge;
use glocal_core::mesh::routes::{Confined, Routes};
use glocal_core::time::Time;
use smallvec::SmallVec;

use crate::deliver::batch::Batch;
use crate::deliver::confined::{may_enter, note_request};
use crate::limits::TARGETS_BYTES_MAX;
use crate::message::{Message, TargetGroups};
use crate::shared::Shared;

mod sealed;

/// Sorts target brokers by next hop and collects one copy for each edge that allows the tenant. Returns the number of
/// reached targets, without observers.
pub(crate) fn relay_to(
    shared: &Shared,
    routes: &Routes,
    mut targets: SmallVec<[TargetGroups<'_>; 4]>,
    message: &Message<'_>,
    now: Time,
    batch: &mut Batch,
) -> usize {
    if let Some(confined) = routes.confined() {
        remove_forbidden(shared, confined, &mut targets, message, batch);
        if message.sender.origin() == shared.own {
            for target in &targets {
                note_request(confined, target.broker, message, now);
            }
        }
    }

    // Each round removes the first target, together with all others that have the same next hop.
    let counters = message.counters();
    let mut reached = 0;
    while let Some(first) = targets.first() {
        let Some(hop) = routes.hop(first.broker) else {
            counters.dropped(no_route_reason(message), 1);
            targets.remove(0);
            continue;
        };
        let takes_hop = |target: &TargetGroups<'_>| routes.leads_over(hop.edge.key(), target.broker);
        if targets.iter().all(takes_hop) {
            // Mostly one edge leads to all targets, and the list need not be divided.
            return reached + relay_over(shared, routes, &hop.edge, &targets, message, batch);
        }
        let (behind_hop, rest): (SmallVec<[TargetGroups<'_>; 4]>, _) = targets.into_iter().partition(takes_hop);
        targets = rest;
        reached += relay_over(shared, routes, &hop.edge, &behind_hop, message, batch);
    }
    reached
}

/// Removes the confined targets that must not get a message.
#[cold]
fn remove_forbidden(
    shared: &Shared,
    confined: &Confined,
    targets: &mut SmallVec<[TargetGroups<'_>; 4]>,
    message: &Message<'_>,
    batch: &mut Batch,
) {
    let (allowed, forbidden): (_, SmallVec<[TargetGroups<'_>; 4]>) =
        std::mem::take(targets).into_iter().partition(|target| may_enter(shared, confined, target.broker, message));
    *targets = allowed;
    if !forbidden.is_empty() {
        batch.refuse(&forbidden, message, DropReason::Confined);
    }
}

/// Collects one copy for an edge that allows the tenant, in as many frames as its targets need. Returns the number of
/// reached targets, without observers.
fn relay_over(
    shared: &Shared,
    routes: &Routes,
    edge: &Edge,
    targets: &[TargetGroups<'_>],
    message: &Message<'_>,
    batch: &mut Batch,
) -> usize {
    if !edge.may_send(message.tenant.key()) {
        message.counters().dropped(edge.drop_reason(no_route_reason(message)), targets.len() as u64);
        return 0;
    }
    let Some(link) = shared.link(edge.key()) else {
        message.counters().dropped(no_route_reason(message), targets.len() as u64);
        return 0;
    };

    if message.tenant.seal().is_on() && message.seal.is_none() {
        return sealed::relay(shared, routes, &link, targets, message, batch);
    }

    let mut reached = 0;
    let mut rest = targets;
    while !rest.is_empty() {
        let (chunk, after) = rest.split_at(targets_per_frame(rest, 0));
        batch.relay(&link, chunk, message);
        reached += chunk.iter().filter(|target| target.counts).count();
        rest = after;
    }
    reached
}

/// Returns the reason under which a copy without a path is counted. In a reliable class its origin sends it again, and
/// counts it as lost only when it gives the target up.
fn no_route_reason(message: &Message<'_>) -> DropReason {
    if message.destination.class().is_reliable() { DropReason::Unsaid } else { DropReason::NoRoute }
}

/// Returns the number of `targets` that fit into one frame, if each takes `more_bytes` in the seal; at least one.
fn targets_per_frame(targets: &[TargetGroups<'_>], more_bytes: usize) -> usize {
    /// Size of a target without its groups: its entry in the list, its step and its incarnation.
    const TARGET_BYTES: usize = 5 + 4 + 8;

    let mut bytes = 0;
    let mut fitting = 0;
    for target in targets.iter().take(TARGETS_MAX) {
        let groups_bytes: usize = target.groups.iter().map(|group| 1 + group.as_str().len()).sum();
        bytes += TARGET_BYTES + groups_bytes + more_bytes;
        if bytes > TARGETS_BYTES_MAX {
            break;
        }
        fitting += 1;
    }
    fitting.max(1)
}
