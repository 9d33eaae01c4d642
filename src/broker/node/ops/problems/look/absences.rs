//! Finds the brokers that are unreachable, and keeps the record of their absences up to date.

use std::collections::BTreeSet;
use std::time::Duration;

use glocal_core::access::bundle::GracePeriods;
use glocal_os::clock::unix_now;
use glocal_protocol::brokers::BrokerState;
use glocal_protocol::routes::KnownEdge;

use super::edges::{lost, reachable};
use crate::context::Context;
use crate::context::problems::absences::{Absences, DATABASE, Grace};
use crate::state_dir::absence_file;

/// Interval at which a broker reads its own link state for absences. An alarm can be late by this much.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(5);

/// Samples the absences periodically, and saves those that must survive a restart. Inspections alone are too rare to
/// distinguish two short outages from a long one.
pub(super) async fn keep_sampling(context: &Context) {
    let state_dir = context.config().state_dir.clone();
    let mut saved = absence_file::read(&state_dir);
    let mut has_failed = false;
    let mut changes = context.changes.subscribe();
    let mut periods = context.trust().bundle().grace_periods();
    loop {
        tokio::time::sleep(SAMPLE_INTERVAL).await;
        if changes.borrow_and_update().has_changed() {
            periods = context.trust().bundle().grace_periods();
        }
        if periods.is_empty() && saved.is_empty() {
            continue;
        }
        sample(context, &periods, &context.control.edges().await);
        let durable = context.ops.problem_history.absences.lock().as_ref().map(Absences::durable).unwrap_or_default();
        // A broker that is shutting down loses all its neighbours. These absences must not be saved.
        if durable == saved || context.lame_duck.is_cancelled() {
            continue;
        }
        let state_dir = state_dir.clone();
        let write = move || absence_file::write(&state_dir, &durable).map(|()| durable);
        let Ok(written) = tokio::task::spawn_blocking(write).await else { return };
        match written {
            Ok(durable) => {
                saved = durable;
                has_failed = false;
            }
            // Only the first of consecutive failures is logged.
            Err(_) if has_failed => {}
            Err(error) => {
                has_failed = true;
                tracing::warn!("absences are not saved, so a restart would extend their grace periods: {error}");
            }
        }
    }
}

/// Records the present absences, and returns those that raise no alarm.
pub(super) fn sample(context: &Context, periods: &GracePeriods, edges: &[KnownEdge]) -> Grace {
    let own = context.shared.node.to_string();
    let absent = absent(context, &own, edges);
    // If this broker is itself cut off from the hub, like a ship at sea, its own grace period applies to all others.
    let is_away = context.trust().bundle().head().resigner.as_ref().is_none_or(|hub| absent.contains(&hub.to_string()));
    let own_period_s = if is_away { periods.of(&own) } else { 0 };

    let mut absences = context.ops.problem_history.absences.lock();
    let absences = absences.get_or_insert_with(|| Absences::resumed(absence_file::read(&context.config().state_dir)));
    let (now, date) = (context.clock.now(), unix_now());
    absences.note(absent, |broker| periods.of(broker).max(own_period_s), now, date);
    let grace = absences.grace(periods.fabric_s, now, date);
    context.controller.brokers.note_grace(|broker| grace.left_s(broker), periods.fabric_s);
    grace
}

/// Returns the brokers that are unreachable, and [`DATABASE`] if the database of this broker's cell has a problem.
fn absent(context: &Context, own: &str, edges: &[KnownEdge]) -> BTreeSet<String> {
    let reached = reachable(own, edges);
    let mut absent = lost(own, edges);
    for status in context.controller.brokers.list(context.clock.now()) {
        match status.state {
            // The state of a broker without a planned path to its controller is known only from its calls.
            BrokerState::Silent | BrokerState::Awaited if !reached.contains(status.broker.as_str()) => {
                absent.insert(status.broker);
            }
            BrokerState::NotJoined | BrokerState::Revoked => {
                absent.remove(&status.broker);
            }
            _ => {}
        }
    }
    if context.streams.store().cell_status().is_some_and(|cell| cell.problem.is_some()) {
        absent.insert(DATABASE.to_owned());
    }
    absent
}
