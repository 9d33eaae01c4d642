//! Delays the shutdown of a broker until its subscribers have their queued messages, and other brokers have
//! acknowledged the messages that it has accepted.

use std::time::Duration;

use glocal_core::time::Time;
use glocal_engine::deliver::drain::{Drain, Unacknowledged, patience_ms};
use glocal_engine::deliver::reliable::closing::close_stores;
use glocal_net::congestion::Window;

use crate::context::Context;

/// Interval between checks for open sessions and unacknowledged messages.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Time that sessions get to close after their deadlines, in milliseconds.
const CLOSE_MARGIN_MS: u64 = 200;
/// Wait after which the log explains the delay, in milliseconds.
const EXPLAINED_AFTER_MS: u64 = 1_000;
/// Longest wait for the last packets of the bridges to be acknowledged, in milliseconds: a round trip by satellite. A
/// relay under load always has packets in flight.
const FLUSH_MS_MAX: u64 = 700;

/// Waits for the clients until `lame_duck_ms` after the time `began`, and then for at most `drain_ms`. Logs the messages
/// that are lost.
pub(super) async fn run(context: &Context, began: Time) {
    let config = context.config();
    let drain_ms = config.drain_ms;
    let has_no_sessions = || context.counters.sessions.value() == 0;
    poll_until(context, began.plus_millis(config.lame_duck_ms + CLOSE_MARGIN_MS), has_no_sessions).await;

    let began = context.clock.now();
    let (gives_up_at, ends_at) = (began.plus_millis(patience_ms(drain_ms)), began.plus_millis(drain_ms));
    let explained_at = began.plus_millis(EXPLAINED_AFTER_MS).min(ends_at);
    if !poll_until(context, explained_at, has_no_sessions).await {
        tracing::info!(drain_ms, "shutting down: waiting until subscribers have their queued messages");
        poll_until(context, gives_up_at, has_no_sessions).await;
    }

    let mut drain = Drain::begin(&context.shared, context.clock.now(), gives_up_at);
    let mut is_done = || drain.is_done(&context.shared, context.clock.now());
    if !poll_until(context, context.clock.now().plus_millis(EXPLAINED_AFTER_MS).min(ends_at), &mut is_done).await {
        tracing::info!(drain_ms, "shutting down: waiting until other brokers have the accepted messages");
        poll_until(context, ends_at, is_done).await;
    }

    // The stores have served other brokers until now, and still owe some responses.
    close_stores(&context.shared, context.clock.now());
    let _ = tokio::time::timeout_at(context.clock.instant(ends_at), context.streams.settled()).await;
    drain.extend(context.clock.now());
    poll_until(context, ends_at, || drain.is_done(&context.shared, context.clock.now())).await;

    // The end of a QUIC connection discards the packets that it has not delivered.
    poll_until(context, context.clock.now().plus_millis(FLUSH_MS_MAX).min(ends_at), || are_bridges_flushed(context))
        .await;

    for left in drain.finish(&context.shared, context.clock.now()) {
        let Unacknowledged { tenant, target, messages, is_reachable } = left;
        let cause = if is_reachable { "drain_ms is over" } else { "their broker is unreachable" };
        tracing::warn!(%tenant, broker = %target, messages, "stopping with unacknowledged messages: {cause}");
    }
}

/// Waits until `is_met` returns true, at most until `deadline`. Returns its last result.
async fn poll_until(context: &Context, deadline: Time, mut is_met: impl FnMut() -> bool) -> bool {
    while !is_met() {
        if context.clock.now() >= deadline {
            return false;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    true
}

/// Returns true if no bridge with a responding peer has a packet in flight.
fn are_bridges_flushed(context: &Context) -> bool {
    let links = context.shared.links();
    let responding = links.iter().filter(|link| !link.is_silent());
    responding.filter_map(|link| context.edges.get(link.edge().key())).all(|status| {
        let window = status.holder.lock().as_ref().and_then(|holder| Window::of(&holder.connection));
        window.is_none_or(|window| window.used_bytes() == 0)
    })
}
