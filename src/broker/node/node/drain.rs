//! Delays the shutdown of a broker until other brokers have acknowledged the messages that it has accepted.

use std::time::Duration;

use glocal_engine::deliver::drain::{Drain, Unacknowledged};

use crate::context::Context;

/// Interval between checks for unacknowledged messages.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Wait after which the log explains the delay, in milliseconds.
const EXPLAINED_AFTER_MS: u64 = 1_000;

/// Waits for at most `drain_ms`, and logs the messages that are lost.
pub(super) async fn run(context: &Context) {
    let drain_ms = context.config().drain_ms;
    let began = context.clock.now();
    let mut drain = Drain::begin(began);
    let mut is_explained = false;
    loop {
        let now = context.clock.now();
        if drain.is_done(&context.shared, now) || now >= began.plus_millis(drain_ms) {
            break;
        }
        if !is_explained && now >= began.plus_millis(EXPLAINED_AFTER_MS) {
            is_explained = true;
            tracing::info!(drain_ms, "shutting down: waiting until other brokers have the accepted messages");
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }

    for left in drain.unacknowledged(&context.shared, context.clock.now()) {
        let Unacknowledged { tenant, target, messages, is_reachable } = left;
        let cause = if is_reachable { "drain_ms is over" } else { "their broker is unreachable" };
        tracing::warn!(%tenant, broker = %target, messages, "stopping with unacknowledged messages: {cause}");
    }
}
