//! Checks every second whether the broker must update itself: for changed files, for tenants' outdated rules, for a due
//! renewal of the signature on the fabric's rules (*bundle*), and for changes by tenants.

use std::sync::Arc;
use std::time::Duration;

use glocal_core::access::bundle::BundleState;
use glocal_os::clock::unix_now;

use super::awaited::Notices;
use crate::context::Context;
use crate::context::reloader::Reloader;

/// Interval between the checks.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Minimum backward jump of the wall clock that counts as a correction, in seconds.
const CLOCK_CORRECTION_SECONDS_MIN: i64 = 2;

/// Logs a warning if the bundle has aged beyond the state `before`. Returns its current state.
fn warn_of_age(context: &Context, before: BundleState) -> BundleState {
    let trust = context.trust();
    let state = trust.bundle().state(unix_now());
    let expires = trust.bundle().head().expires;
    if state > before {
        match state {
            BundleState::Fresh => {}
            // A controller renews the bundle at this point. Brokers log a separate warning if they cannot reach it.
            BundleState::Ageing if trust.identity().controller().is_some() => {}
            BundleState::Ageing => {
                tracing::warn!(%expires, "half of the bundle's validity has passed: renew it with 'glocal fabric \
                 sign'");
            }
            BundleState::Grace => tracing::error!(%expires, "the bundle has expired: no new sessions and bridges"),
            BundleState::Dead => {
                tracing::error!(%expires, "the bundle expired a day ago: all sessions and bridges end");
            }
        }
    }
    state
}

/// Logs once for each certificate of this node that it should be renewed.
fn warn_of_certificate(context: &Context, warned: &mut Option<String>) {
    let remark = context.trust().certificate_advice(unix_now());
    if remark != *warned
        && let Some(remark) = &remark
    {
        tracing::warn!("{remark}");
    }
    *warned = remark;
}

/// Reloads when the configuration, the bundle or the node's certificate has changed, and retries refused updates. Runs
/// until the node stops.
pub(crate) async fn watch(context: Context) {
    let mut bundle_state = BundleState::Fresh;
    let mut certificate_warning = None;
    let mut notices = Notices::default();
    let mut previous_bundle = Arc::downgrade(&context.reloader.holding());
    let mut checked_at = unix_now();
    let mut ticks = tokio::time::interval(POLL_INTERVAL);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            _ = ticks.tick() => {}
            () = context.stop.cancelled() => return,
        }
        let reloader = &context.reloader;
        let now = unix_now();
        let step_back_s = checked_at.0.saturating_sub(now.0);
        checked_at = now;
        if step_back_s >= CLOCK_CORRECTION_SECONDS_MIN {
            reloader.follow_clock(&context).await;
        }
        reloader.expire(&context).await;
        notices.log_late_sections(&context);
        reloader.resign(&context).await;
        reloader.administer(&context).await;
        bundle_state = warn_of_age(&context, bundle_state);
        warn_of_certificate(&context, &mut certificate_warning);
        if reloader.have_files_changed(&context).await {
            tracing::info!("a file has changed: reloading");
            reloader.reload(&context).await;
        } else if reloader.pending.is_due(context.clock.now()) {
            reloader.store_again(&context).await;
            reloader.read_again(&context).await;
        }
        // A newer bundle from another source may include the contents of the refused file, which clears the refusal.
        let current_bundle = Arc::downgrade(&reloader.holding());
        if !current_bundle.ptr_eq(&previous_bundle) && reloader.refusals.is_file_refused() {
            reloader.read_bundle_file(&context).await;
        }
        previous_bundle = current_bundle;
    }
}

impl Reloader {
    /// Checks the files on a thread that may wait for a slow disk.
    pub(super) async fn have_files_changed(&self, context: &Context) -> bool {
        let files = Arc::clone(&self.files);
        let config = context.config();
        tokio::task::spawn_blocking(move || files.lock().check_for_changes(&config)).await.unwrap_or(false)
    }
}
