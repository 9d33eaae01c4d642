//! Limits *speculative* copies in the reliable classes. They go to a broker whose list of filters is outdated, in case
//! it has a new subscription.
//!
//! No publisher waits for their acknowledgement, and they never raise a broker's backlog above a small limit. At that
//! limit, a publisher pauses only while the list is about to arrive, so that a new subscriber on a healthy path gets a
//! whole burst. On a congested path, the copies are dropped and counted.

use glocal_core::count::Drop as DropReason;
use glocal_core::limits::PUBLISHER_WAIT_MS_MAX;
use glocal_core::mesh::routes::BrokerIndex;
use glocal_core::table::Resync;
use glocal_core::time::Time;

use super::choose::{TargetBroker, TargetBrokers};
use crate::message::{Full, Message};
use crate::shared::Shared;

/// Backlog of one tenant and class up to which a broker gets speculative copies, in bytes: 4 s at 64 kbit/s.
const SPECULATIVE_BYTES_MAX: usize = 32 * 1024;

/// Decision about one speculative copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Send,
    Wait,
    Drop,
}

/// Checks that the publisher need not pause for a speculative copy.
///
/// # Errors
/// [`Full`].
#[cold]
pub(super) fn check(
    shared: &Shared,
    brokers: &[TargetBroker<'_>],
    message: &Message<'_>,
    now: Time,
) -> Result<(), Full> {
    let mut speculative = brokers.iter().filter(|broker| broker.is_speculative);
    let must_wait = speculative.any(|broker| decide(shared, broker.target.broker, message, now) == Verdict::Wait);
    if must_wait { Err(Full) } else { Ok(()) }
}

/// Removes the speculative targets behind congested paths, and counts their copies.
#[cold]
pub(super) fn shed(shared: &Shared, brokers: &mut TargetBrokers<'_>, message: &Message<'_>, now: Time) {
    brokers.retain(|broker| {
        let is_dropped = broker.is_speculative && decide(shared, broker.target.broker, message, now) == Verdict::Drop;
        if is_dropped {
            message.counters().dropped(DropReason::Congested, 1);
        }
        !is_dropped
    });
}

/// Decides whether a speculative copy of `message` for `broker` is sent, delayed or dropped.
#[cold]
pub(super) fn decide(shared: &Shared, broker: BrokerIndex, message: &Message<'_>, now: Time) -> Verdict {
    let flows = shared.reliable.flows(message.tenant.key());
    let (backlog_bytes, lag_ms) = flows.of(message.destination.class()).outgoing.lock().lag(broker, now);
    if backlog_bytes + message.stored_bytes() <= SPECULATIVE_BYTES_MAX {
        return Verdict::Send;
    }
    let is_draining_fast = backlog_bytes > 0 && lag_ms < PUBLISHER_WAIT_MS_MAX;
    match message.tenant.table().outdated().get(&broker) {
        // The list has arrived in the middle of this publish, which keeps its targets.
        None => Verdict::Send,
        // The list overtakes the backlog, which may be old after an interruption.
        Some(Resync::Expected) => Verdict::Wait,
        Some(Resync::Overdue) if is_draining_fast => Verdict::Wait,
        Some(_) => Verdict::Drop,
    }
}
