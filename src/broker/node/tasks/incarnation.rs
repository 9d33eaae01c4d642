//! Gives a running broker a new *incarnation*: the number, normally raised at each start, by which other brokers tell
//! its runs apart.
//!
//! There are three reasons: the fabric knows a later incarnation of this node, a new certificate must certify its *link
//! key* (which signs its link state), or neighbours refuse the incarnation because the clock was far ahead when it
//! began.
//!
//! If a broker's disk was wiped and its clock was set back, it starts with an incarnation that other brokers consider
//! outdated. They then treat all its edges as down. The broker detects this when it receives one of its own records,
//! signed by its own leaf key, with a later incarnation. It stores an even later incarnation, closes all bridges,
//! switches the control plane, and dials again. Sessions stay open. `glocal_core::mesh::topology::Incarnations` decides
//! when this happens.

use glocal_core::mesh::topology::{Incarnations, NextIncarnation};
use glocal_core::time::UnixTime;
use glocal_engine::driver::{Change, Command, NewIncarnation};
use glocal_os::clock;

use crate::context::Context;
use crate::state_dir;
use crate::trust::{NodeLinkCrypto, admit_by};

/// Interval between checks while no new incarnation is needed, in milliseconds. Polling is necessary because the
/// decision depends on the wall clock, whose correction wakes no task.
const POLL_INTERVAL_MS: u64 = 1_000;

/// Starts a new incarnation whenever a report requires one, until the node ends.
pub(crate) async fn watch(context: Context) {
    let mut changes = context.bridges.later_incarnation.subscribe();
    let mut incarnations = Incarnations::default();
    let mut certificates = 0;
    loop {
        context.bridges.later_incarnation.forget_after(context.shared.incarnation());
        let reports = *changes.borrow_and_update();
        if reports.certificates != certificates {
            certificates = reports.certificates;
            certify(&context).await;
        }
        incarnations.note_later(reports.later);
        incarnations.note_must_leave(reports.must_replace);
        incarnations.note_refused(reports.refused);
        let now = context.clock.now();
        let until = match incarnations.next(context.shared.incarnation(), clock::unix_ms(), now) {
            NextIncarnation::Stay => now.plus_millis(POLL_INTERVAL_MS),
            NextIncarnation::Wait(until) => until,
            NextIncarnation::Begin(incarnation) => {
                // The next attempt must wait, even if this one fails.
                incarnations.note_attempt(now);
                begin_and_report(&context, incarnation, reports.later).await;
                continue;
            }
        };
        tokio::select! {
            changed = changes.changed() => if changed.is_err() { return },
            () = tokio::time::sleep_until(context.clock.instant(until)) => {}
            () = context.stop.cancelled() => return,
        }
    }
}

/// Certifies the link key with the node's new certificate, which also announces it to the neighbours.
async fn certify(context: &Context) {
    let identity = context.trust().identity().clone();
    context.control.apply(vec![Command::Change(Change::Certificate(Box::new(identity)))]).await;
    tracing::info!("this broker has a new certificate");
}

/// Starts an incarnation, and logs its reason. `later` is the latest incarnation of this node that other brokers know.
async fn begin_and_report(context: &Context, incarnation: u64, later: u64) {
    let before = context.shared.incarnation();
    let is_later_known = later > before;
    if incarnation < before {
        let began = UnixTime::of_millis(before);
        tracing::warn!(%began, "this broker started while its clock was ahead: it starts an earlier \
                     incarnation");
    } else if is_later_known {
        tracing::warn!(
            before,
            incarnation,
            "peers know a later incarnation of this broker: its disk or its clock was set back"
        );
    }
    match begin(context, incarnation).await {
        Ok(()) if is_later_known => context.counters.incarnations_exceeded.add(1),
        Ok(()) => {}
        Err(error) => tracing::error!(incarnation, "cannot start a new incarnation: {error}"),
    }
}

/// Reason why an incarnation was not started. The node then keeps the current one.
#[derive(Debug, thiserror::Error)]
enum BeginError {
    #[error(transparent)]
    State(#[from] state_dir::StateError),
    #[error(transparent)]
    Key(#[from] crate::trust::LinkKeyError),
}

/// Stores an incarnation, and switches the control plane to it while all bridges are suspended.
async fn begin(context: &Context, incarnation: u64) -> Result<(), BeginError> {
    tracing::info!(incarnation, "this broker starts a new incarnation: its bridges reconnect");
    state_dir::store_incarnation(&context.config().state_dir, incarnation)?;
    let live = context.trust.clone();
    let admit = admit_by(move || live.now());
    let trust = context.trust();
    let crypto = NodeLinkCrypto::generate(&context.shared.fabric, trust.identity(), incarnation, admit)?;

    // While this task holds the lock `turn` of every edge, no bridge runs.
    let statuses = context.edges.list();
    let end_bridges = || {
        for status in &statuses {
            status.end_bridge();
        }
    };
    end_bridges();
    let mut turns = Vec::with_capacity(statuses.len());
    for status in &statuses {
        turns.push(status.suspend().await);
    }
    let begun = NewIncarnation { incarnation, crypto: Box::new(crypto), now: context.clock.now() };
    context.control.apply(vec![Command::Change(Change::NewIncarnation(Box::new(begun)))]).await;
    // Bridges that wait for that lock have sent a hello with the previous incarnation.
    end_bridges();
    context.bridges.later_incarnation.forget_after(incarnation);
    if context.trust().identity().chain() != trust.identity().chain() {
        // The certificate was renewed meanwhile, so it does not certify this incarnation.
        context.bridges.later_incarnation.request_replacement(incarnation);
    }
    Ok(())
}
