//! Logs the number of suppressed log lines: once per tenant and interval, and once for unknown peers. Also writes the
//! engine's lines about messages that a tenant's rules have withheld from a subscriber.

use std::time::Duration;

use glocal_core::limits::LOG_SUMMARY_MS;

use crate::context::Context;
use crate::ops::telemetry;

/// Interval at which the node writes the log lines about withheld messages, in milliseconds.
const WITHHELD_LINES_INTERVAL_MS: u64 = 500;

/// Logs a summary at each interval, and a last one when the node stops.
pub(crate) async fn run(context: Context) {
    let mut reported = telemetry::lost_lines();
    while !context.stop.is_cancelled() {
        let pause = tokio::time::sleep(Duration::from_millis(LOG_SUMMARY_MS));
        tokio::select! {
            () = pause => {}
            () = context.stop.cancelled() => {}
        }
        let lost = telemetry::lost_lines();
        if lost > reported {
            tracing::warn!(lines = lost - reported, "log lines were lost because the log was not read in time");
            reported = lost;
        }
        summarise(&context);
    }
}

/// Writes the lines about withheld messages until the node stops.
pub(crate) async fn write_withheld(context: Context) {
    while !context.stop.is_cancelled() {
        context.stop.run_until_cancelled(tokio::time::sleep(Duration::from_millis(WITHHELD_LINES_INTERVAL_MS))).await;
        for line in context.shared.tenants().sweeps.pending_lines.take() {
            tracing::warn!("{line}");
        }
    }
}

/// Logs the summary of removed streams, and the numbers of lines that rate limits have suppressed.
fn summarise(context: &Context) {
    context.ops.removals.summarise();
    let lines = context.trust().refusals().take_left_out();
    if lines > 0 {
        tracing::warn!(lines, "log lines left out about connections of unknown peers");
    }
    if !context.shared.tenants().sweeps.lines.take() {
        return;
    }
    for tenant in context.shared.tenants().iter() {
        let Some(left_out) = tenant.lines_so_far() else { continue };
        let limits = [&left_out.denials, &left_out.allowances, &left_out.connections];
        let [denials, allowances, connections] = limits.map(|limit| limit.take_omitted());
        if denials + allowances + connections > 0 {
            tracing::warn!(tenant = %tenant.id(), denials, allowances, connections, "log lines left out");
        }
    }
}
