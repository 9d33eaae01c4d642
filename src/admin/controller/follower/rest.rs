//! Suspends a broker's long polling of its controller while the broker is behind a *metered edge*, a link to another
//! broker on which traffic is kept to a minimum.
//!
//! Each long poll for the bundle costs a handshake, and a NAT drops the idle connection. A broker behind a metered edge
//! therefore *rests*: it stops polling while the mesh does the same work. Bridges deliver each new head, and reveal
//! that the controller has restarted or is unreachable. The controller also sees the broker through the mesh.

use std::sync::atomic::Ordering;
use std::time::Duration;

use glocal_core::limits::{METERED_CALL_SECONDS, METERED_RETRY_MS_MAX};
use glocal_node::context::Context;
use tokio::sync::watch;

use super::{Fetched, PAUSE_MAX, POLL_INTERVAL};

/// Longest wait for the sections of a new head before a call.
const SECTIONS_WAIT: Duration = Duration::from_secs(3);
/// Result of [`retry_max`] without a metered edge.
const RETRY_MAX: Duration = Duration::from_secs(30);

/// Returns true if the broker may rest: the last fetched bundle is in force, and the mesh reaches the same incarnation
/// of the controller.
pub(super) async fn is_possible(context: &Context, fetched: &Fetched) -> bool {
    fetched.version == context.trust().bundle().head().version && reaches_controller(context, fetched).await
}

/// Returns true if a metered edge is up, and the mesh reaches the incarnation of the controller that responded last.
pub(super) async fn reaches_controller(context: &Context, fetched: &Fetched) -> bool {
    let is_metered = context.edges.list().iter().any(|status| status.edge().is_up() && status.edge().is_metered());
    let controller = context.controller.enrolment.controller_incarnation.load(Ordering::Relaxed);
    if !is_metered || fetched.tag.is_empty() || fetched.lacks_rekey || controller == super::health::NO_RECEIVER {
        return false;
    }
    context.control.reached().await.values().any(|incarnation| *incarnation == controller)
}

/// Returns the maximum backoff after a failed call. The backoff is longer if the broker dials a metered edge and no
/// bridge is up.
pub(super) fn pause_max(context: &Context) -> Duration {
    let is_cut_off = !context.edges.list().iter().any(|status| status.edge().is_up());
    let trust = context.trust();
    let is_metered =
        context.config().edges.iter().any(|edge| edge.has_address() && trust.bundle().is_metered(&edge.name));
    if is_cut_off && is_metered { Duration::from_millis(METERED_RETRY_MS_MAX) } else { PAUSE_MAX }
}

/// Returns the maximum backoff for calls that are not urgent. The backoff is longer at a broker with a metered edge.
pub(super) fn retry_max(context: &Context) -> Duration {
    let is_metered = context.edges.list().iter().any(|status| status.edge().is_metered());
    if is_metered { Duration::from_secs(METERED_CALL_SECONDS) } else { RETRY_MAX }
}

/// Waits until [`is_possible`] returns `wanted`.
pub(super) async fn wait_until_possible_is(context: &Context, fetched: &Fetched, wanted: bool) {
    while is_possible(context, fetched).await != wanted {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Rests until the broker has a reason to call the controller: the bundle, certificate or configuration changes, the
/// controller becomes unreachable or requests a call, or the polling interval elapses.
pub(super) async fn rest(context: &Context, fetched: &Fetched, changes: &mut watch::Receiver<u64>) {
    tokio::select! {
        _ = changes.changed() => {}
        () = context.controller.enrolment.wake.notified() => {}
        () = wait_until_possible_is(context, fetched, false) => {}
        () = tokio::time::sleep(Duration::from_secs(METERED_CALL_SECONDS)) => {}
    }
    // The bridge delivers the sections after their head. Without them, the controller would send the whole bundle file.
    let is_whole = || context.reloader.holding().awaited().next().is_none();
    let sections = async { while !is_whole() && changes.changed().await.is_ok() {} };
    let _ = tokio::time::timeout(SECTIONS_WAIT, sections).await;
}
