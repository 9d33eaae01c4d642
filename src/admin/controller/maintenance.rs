//! Periodic work of the controller: it renews its own certificate and an expired bundle, deletes old tokens, and warns
//! the operator.
//!
//! It also makes keys for newly joined members of *sealed* tenants, whose payloads only those brokers may read.

use std::os::unix::fs::MetadataExt as _;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use glocal_config::Config;
use glocal_core::access::bundle::BundleState;
use glocal_core::limits::CERTIFICATE_AHEAD_SECONDS_MAX;
use glocal_core::time::{Time, UnixTime};
use glocal_enroll::Chain;
use glocal_fabric::key_files::read_certificates;
use glocal_fabric::pki::DAY_SECONDS;
use glocal_fabric::plan::NodePlan;
use glocal_fabric::words::join_first_few;
use glocal_fabric::{Plan, authorities};
use glocal_node::context::Context;
use glocal_node::context::controller::enrolment::CLOSED_PORTS;
use glocal_node::reload::awaited;
use glocal_node::state_dir::with_reserve;
use glocal_os::clock::unix_now;

use crate::directory::configured::closed_ports;
use crate::directory::{Change, ChangeError, reports};
use crate::issuer::Issuer;
use crate::limits::AUTHORITY_WARNING_SECONDS;
use crate::server::Controller;
use crate::{Directory, StartError, keys};

/// Time after a restore at which the controller warns about brokers that have not called yet, in seconds. Most brokers
/// call within minutes.
const UNHEARD_WARNING_SECONDS: i64 = 86_400;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Pause after a renewal, in milliseconds. A failed or ineffective renewal must not sign a bundle every second.
const RENEWAL_PAUSE_MS: u64 = 10_000;
/// Interval between two reads of the plan and the CAs for warnings, in milliseconds.
const WARNINGS_MS: u64 = 5_000;
/// Interval between two searches for old tokens, in milliseconds.
const SWEEP_MS: u64 = 3_600_000;

/// Renews the controller's certificate and bundle if they would prevent its start. Returns true if any file has
/// changed.
pub(crate) fn catch_up(directory: &Directory, config: &Config) -> Result<bool, StartError> {
    let now = unix_now();
    let was_interrupted = glocal_fabric::rekey::is_interrupted(&directory.path(""));
    if was_interrupted {
        // Taking the lock completes the interrupted rekey. Until then, keys and certificates do not match.
        drop(directory.lock_for_change().map_err(ChangeError::from)?);
    }
    // The start itself reports files that cannot be read.
    let chain = read_certificates(&config.node_certificate).ok().and_then(Chain::new);
    let is_invalid = chain.is_some_and(|chain| !is_valid(&chain, now))
        || directory.bundle().is_ok_and(|bundle| now >= bundle.head().expires);
    if is_invalid {
        tracing::warn!("the controller's certificate or bundle is not valid at {now}: renewing them");
        with_reserve(&config.state_dir, || renew(directory))?;
    }
    Ok(is_invalid || was_interrupted)
}

/// Returns true if a certificate is valid now. Its validity starts in the future if the clock was ahead at its renewal.
fn is_valid(chain: &Chain, now: UnixTime) -> bool {
    (chain.name().not_before..=chain.ends()).contains(&now)
}

/// Runs an apply without changes, which renews the directory's certificates and the bundle if they are due.
fn renew(directory: &Directory) -> Result<(), ChangeError> {
    directory.lock_for_change()?.apply(Change::default()).map(drop)
}

/// Returns a warning if tenants have rules that are newer than the controller's, and that no neighbour can deliver.
fn lost_rules(context: &Context) -> Option<String> {
    let lost = awaited(context).into_iter().filter(|section| section.from.is_empty());
    let tenants = join_first_few(lost.map(|section| section.tenant));
    if tenants.is_empty() {
        return None;
    }
    Some(format!(
        "no neighbour has the newest rules of {tenants}, as after a restore, so the clients get no certificates. Run \
             'glocal fabric apply', follow its hint, and repeat the latest revocations and changes of rules"
    ))
}

/// Restores the revocations that are missing from a newer bundle of another broker, which can happen after a restore.
async fn keep_revocations(controller: &Arc<Controller>) {
    let context = &controller.context;
    let kept = controller.decide(|issuer| Ok(issuer.directory.lock_for_change()?.restore_lost_revocations(None))).await;
    if matches!(kept, Ok(Ok(true))) {
        context.reloader.reload(context).await;
    }
    let failure = kept.ok().and_then(Result::err);
    let warning = failure.map(|error| format!("the bundle in force may lack revocations; repeat them: {error}"));
    context.controller.enrolment.set_warning("revocations", warning);
}

/// Returns a warning if brokers have not called for a long time after a restore. Until they call, certificates are
/// renewed at ever shorter intervals.
fn unheard_warning(directory: &Directory, plan: &Plan, now: UnixTime) -> Option<String> {
    let is_overdue = |node: &&NodePlan| {
        let mark = directory.unheard_path(&node.id).metadata();
        mark.is_ok_and(|mark| now.0.saturating_sub(mark.mtime()) > UNHEARD_WARNING_SECONDS)
    };
    let silent = join_first_few(plan.nodes.iter().filter(is_overdue).map(|node| &node.id));
    if silent.is_empty() {
        return None;
    }
    Some(format!("no call of {silent} since the restore, so revocations may be missing; start, revoke or remove each"))
}

/// Runs the periodic work until the node stops.
pub(crate) async fn run(controller: Arc<Controller>) {
    let context = &controller.context;
    let mut next_renewal = Time::IMMEDIATELY;
    let mut next_warnings = Time::IMMEDIATELY;
    let mut compared = std::sync::Weak::new();
    let mut next_sweep = Time::IMMEDIATELY;
    loop {
        let now = context.clock.now();
        if context.controller.enrolment.is_settling() && controller.is_settled() {
            // Commands fail with a clear error if the stamp cannot be written.
            let _ = controller.decide(|issuer| Ok(issuer.directory.renew_stamp(issuer.plan)?)).await;
            context.controller.enrolment.set_settling(false);
        }
        if !needs_renewal(&controller) && !needs_tenant_keys(&controller).await {
            context.controller.enrolment.set_warning("renewal", None);
        } else if now >= next_renewal {
            next_renewal = now.plus_millis(RENEWAL_PAUSE_MS);
            let renewed = controller.decide(|issuer| Ok(renew(issuer.directory))).await;
            if let Ok(Err(error)) = renewed {
                context
                    .controller
                    .enrolment
                    .set_warning("renewal", Some(format!("the controller cannot renew its own files: {error}")));
            }
            context.reloader.reload(context).await;
        }
        // The bundle can be large, so it is compared with the directory only when it has changed.
        let in_force = Arc::downgrade(&context.reloader.holding());
        if !in_force.ptr_eq(&compared) {
            compared = in_force;
            keep_revocations(&controller).await;
            let missed = controller.decide(|issuer| Ok(issuer.directory.missed(None)?)).await.unwrap_or_default();
            let warning = missed.map(|missed| ChangeError::from(missed).to_string()).or_else(|| lost_rules(context));
            context.controller.enrolment.set_warning("restore", warning);
            // A new bundle may come from an apply, which clears the warning about an unapplied plan.
            next_warnings = now;
        }
        controller.explain_silent_edges();
        if now >= next_warnings {
            next_warnings = now.plus_millis(WARNINGS_MS);
            let found = controller.decide(|issuer| {
                let Issuer { directory, plan, now, .. } = issuer;
                Ok([
                    plan_warning(directory),
                    authority_warning(directory, plan, now),
                    unheard_warning(directory, plan, now),
                ])
            });
            let [plan, authority, unheard] = found.await.unwrap_or_default();
            context.controller.enrolment.set_warning("unheard", unheard);
            context.controller.enrolment.set_warning("plan", plan);
            let closed = controller.plan().controller().and_then(|node| closed_ports(&context.config(), node.ports));
            context.controller.enrolment.set_warning(CLOSED_PORTS, closed);
            context.controller.enrolment.set_warning("authorities", authority);
            let of_keys = controller.decide(|issuer| Ok(keys::warnings(issuer.directory, issuer.plan, issuer.now)));
            for (kind, warning) in of_keys.await.into_iter().flatten() {
                context.controller.enrolment.set_warning(kind, warning);
            }
        }
        if now >= next_sweep {
            next_sweep = now.plus_millis(SWEEP_MS);
            let failure = controller.decide(|issuer| issuer.sweep_tokens()).await.err();
            context
                .controller
                .enrolment
                .set_warning("tokens", failure.map(|error| format!("old tokens were not deleted: {error}")));
        }
        if context.stop.run_until_cancelled(tokio::time::sleep(POLL_INTERVAL)).await.is_none() {
            return;
        }
    }
}

/// Returns true if the controller must renew its certificate or bundle. The node itself renews a bundle that is still
/// valid, so an expired bundle means that the machine was suspended.
fn needs_renewal(controller: &Controller) -> bool {
    let now = unix_now();
    let trust = controller.context.trust();
    let Some(chain) = Chain::new(trust.identity().chain().to_vec()) else { return false };
    // With expired files there are no bridges, so waiting for a neighbour's newer bundle is pointless.
    let is_invalid = !is_valid(&chain, now) || trust.bundle().state(now) > BundleState::Ageing;
    // The node signs nothing before the date of its bundle.
    let is_bundle_ahead = trust.bundle().head().issued.0.saturating_sub(now.0) > CERTIFICATE_AHEAD_SECONDS_MAX;
    is_invalid || ((now >= chain.due() || is_bundle_ahead) && !controller.context.controller.enrolment.is_settling())
}

/// Returns true if a member of a sealed tenant has presented a leaf key for which the bundle in force has no copy of
/// the tenant key.
async fn needs_tenant_keys(controller: &Arc<Controller>) -> bool {
    if controller.context.controller.enrolment.is_settling() || !controller.has_new_leaf.swap(false, Ordering::AcqRel) {
        return false;
    }
    let lacks = controller.decide(|issuer| Ok(reports::lacks_tenant_key(issuer.directory, issuer.plan, issuer.bundle)));
    let lacks = lacks.await.unwrap_or(false);
    // The check is repeated until the new keys are in force.
    controller.has_new_leaf.fetch_or(lacks, Ordering::AcqRel);
    lacks
}

fn plan_warning(directory: &Directory) -> Option<String> {
    // While a command changes the fabric, the directory looks unfinished and its plan unapplied. The lock avoids a
    // false warning.
    let _turn = directory.lock_for_change().ok()?;
    if directory.is_unfinished() {
        return Some("the last change of the fabric was interrupted; run 'glocal fabric apply'".to_owned());
    }
    if directory.is_applied() {
        return None;
    }
    Some(format!("{} has changes that are not applied; run 'glocal fabric apply'", directory.plan_path().display()))
}

fn authority_warning(directory: &Directory, plan: &Plan, now: UnixTime) -> Option<String> {
    // The lock is needed because the certificates of a new region are written after the plan.
    let _turn = directory.lock_for_change().ok()?;
    let first = match authorities::list(plan, &directory.path("")) {
        Ok(all) => all.into_iter().min_by_key(|authority| authority.ends)?,
        Err(error) => return Some(error.to_string()),
    };
    // A holder gets the CA's next certificate only with its own renewal.
    let notice = AUTHORITY_WARNING_SECONDS.max(i64::from(plan.leaf_days) * DAY_SECONDS);
    if first.ends.0 - now.0 >= notice {
        return None;
    }
    let path = first.path.display();
    Some(format!(
        "{path} expires at {}, and the fabric with it; run 'glocal fabric renew-ca' with the root key",
        first.ends
    ))
}
