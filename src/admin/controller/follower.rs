//! The controller's client in an ordinary broker. It calls the controller that the broker's certificate names, and
//! fetches the broker's bundle, the addresses that the broker dials, and its next certificate.
//!
//! A failed call never stops the broker. A broker never fetches configuration, so its local operator can always narrow
//! the rules.

mod before_start;
mod credentials;
mod health;
mod kept;
mod moves;
mod questions;
mod rest;
mod returns;
mod usage;

use std::fmt;
use std::sync::atomic::Ordering;
use std::time::Duration;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use glocal_config::Config;
use glocal_core::access::bundle::{GRACE_PERIODS, KNOWN_EXTENSIONS, ROUTINE_REVOCATIONS};
use glocal_core::backoff::Backoff;
use glocal_core::name::HostPort;
use glocal_core::time::Time;
use glocal_enroll::api::{self, NodeFiles};
use glocal_enroll::{Chain, Controller, EnrollError, Head, roots_parameter};
use glocal_fabric::plan::Away;
use glocal_fabric::words::join;
use glocal_node::context::Context;
use glocal_node::context::controller::enrolment::CLOSED_PORTS;
use glocal_node::context::home::missing_streams;
use glocal_node::trust::read_bundle;
use glocal_os::clock::unix_now;
use rustls_pki_types::ServerName;

use self::credentials::{credentials, file_error, follow_rekey, follow_waiting, renew};
use self::kept::ReusedConnection;
use self::moves::Move;
use crate::directory::configured::closed_ports;
use crate::directory::{digest_of, envelope_of, write, write_addresses};

pub use self::before_start::Wait;
pub(crate) use self::before_start::{ask_for_earlier_run, catch_up};

/// Interval at which a broker compares its certificate with the clock, and first pause after a failed call.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(crate::limits::FETCH_PAUSE_SECONDS_MAX);

/// Returns the bundle file in a response.
///
/// # Errors
/// [`EnrollError::BadAnswer`].
pub fn bundle_of(files: &NodeFiles) -> Result<Vec<u8>, EnrollError> {
    BASE64_STANDARD.decode(&files.bundle).map_err(|error| EnrollError::BadAnswer(error.to_string()))
}

/// Queries again whether this broker has run before, if the query at its first start failed. This must precede the
/// broker's first report, because the controller treats any report as proof of an earlier run.
async fn ask_again(context: &Context, controller: &Controller) -> Result<(), EnrollError> {
    let state_dir = context.config().state_dir.clone();
    if !missing_streams::is_unasked(&state_dir) {
        return Ok(());
    }
    let files: NodeFiles = controller.get(api::NODE).await?;
    missing_streams::on_controller_response(&context.streams, &context.shared, files.has_run)
        .await
        .map_err(|cause| EnrollError::File { path: state_dir, cause })
}

/// Starts the tasks that call the controller. The tasks wait until the broker's certificate names a controller.
pub(crate) fn start(context: &Context) {
    let own = context.clone();
    context.tasks.spawn(async move {
        let calls = async {
            let mut changes = own.changes.subscribe();
            while own_chain(&own).and_then(|chain| chain.controller()).is_none() {
                let _ = changes.changed().await;
            }
            tracing::info!(node = %own.shared.node, "Installed region-CA-signed identity");
            let pending = Move::default();
            tokio::join!(
                keep_fetching(&own, &pending),
                moves::keep_following(&own, &pending),
                keep_renewing(&own),
                health::keep_reporting(&own),
                usage::keep_sending(&own)
            );
        };
        own.stop.run_until_cancelled(Box::pin(calls)).await;
    });
}

fn own_chain(context: &Context) -> Option<Chain> {
    Chain::new(context.trust().identity().chain().to_vec())
}

/// State from the last response that was put into force.
#[derive(Default)]
struct Fetched {
    tag: String,
    version: u64,
    /// True if the controller confirmed the bundle in the last call, and expects this broker to pause polling. See
    /// `rest`.
    may_rest: bool,
    /// True if the last attempt to follow the fabric's new keys has failed.
    lacks_rekey: bool,
}

async fn keep_fetching(context: &Context, pending: &Move) {
    let mut fetched = Fetched::default();
    let mut kept = ReusedConnection::new(context);
    let mut followed = String::new();
    let mut pause = POLL_INTERVAL;
    loop {
        let mut changes = context.changes.subscribe();
        let mut failure = fetch(context, &mut fetched, &mut kept, pending).await.err();
        returns::keep_witness(context);
        if may_lack_rekey(context, failure.as_ref(), fetched.tag != followed) {
            // Give the neighbours time to load the bundle that admits the next certificate.
            tokio::time::sleep(POLL_INTERVAL).await;
            let error = follow_rekey(context).await.err();
            followed = if error.is_none() { fetched.tag.clone() } else { String::new() };
            // Keep polling, either to report the result to the controller or to repeat the attempt.
            fetched.may_rest = false;
            fetched.lacks_rekey = error.is_some();
            let lasting = error.filter(|error| matches!(error, EnrollError::Refused(_) | EnrollError::File { .. }));
            let warning = lasting.map(|error| format!("this broker cannot follow the fabric's new keys: {error}"));
            context.controller.enrolment.set_warning("rekey", warning);
        }
        let has_failed = failure.is_some();
        if let Some(duplicate) = failure.take_if(|error| matches!(error, EnrollError::Duplicate(_))) {
            context.counters.duplicate_nodes.add(1);
            context.bridges.duplicates.note(&context.shared.node, &duplicate.to_string(), context.clock.now());
        }
        if failure.is_some() {
            // Without a tag, the controller responds at once. The warning would otherwise last until the end of a long
            // poll.
            fetched.tag.clear();
        }
        context
            .controller
            .enrolment
            .set_warning("fetch", failure.map(|error| format!("this broker misses changes of the fabric: {error}")));
        if !has_failed {
            pause = POLL_INTERVAL;
            if fetched.may_rest {
                rest::rest(context, &fetched, &mut changes).await;
            }
            continue;
        }
        // Retry early after a new head, a new certificate or a new path to the controller.
        tokio::time::sleep(POLL_INTERVAL).await;
        tokio::select! {
            _ = tokio::time::timeout(pause - POLL_INTERVAL, changes.changed()) => {}
            () = controller_returns(context) => {}
        }
        pause = Backoff { first: POLL_INTERVAL, longest: rest::pause_max(context) }.after(pause);
    }
}

/// Waits for a sign that the path to the controller has changed. The signs are: the mesh reaches another incarnation of
/// the controller than the one that responded last, the mesh reaches it again after an outage, or a bridge was dialled
/// again.
async fn controller_returns(context: &Context) {
    let reached = async || {
        let controller = context.trust().bundle().head().resigner.clone()?;
        context.control.reached().await.get(&controller).copied()
    };
    let dials = || -> u64 {
        let edges = context.edges.list();
        edges.iter().filter(|edge| edge.state().dialled).map(|edge| edge.ups.value()).sum()
    };
    let first = reached().await;
    let first_dials = dials();
    let mut was_lost = false;
    loop {
        tokio::time::sleep(2 * POLL_INTERVAL).await;
        let Some(run) = reached().await else {
            was_lost = first.is_some();
            continue;
        };
        let answered = context.controller.enrolment.controller_incarnation.load(Ordering::Relaxed);
        if was_lost || dials() > first_dials || (Some(run) != first && run != answered) {
            return;
        }
    }
}

/// Returns true if the result of a fetch is a reason to compare roots and CA with the controller's.
fn may_lack_rekey(context: &Context, failure: Option<&EnrollError>, is_new_answer: bool) -> bool {
    match failure {
        None => is_new_answer && context.trust().bundle().head().epoch > glocal_fabric::bundle::EPOCH,
        Some(error) => {
            matches!(error, EnrollError::Untrusted { .. } | EnrollError::Refused(_) | EnrollError::BadAnswer(_))
        }
    }
}

/// Reports the bundle in force to the controller, waits for the next response, and puts that response into force.
async fn fetch(
    context: &Context,
    fetched: &mut Fetched,
    kept: &mut ReusedConnection,
    pending: &Move,
) -> Result<(), EnrollError> {
    let options = credentials::running_options(context)?;
    let controller = credentials::controller(&context.config(), &options)?;
    ask_again(context, &controller).await?;
    let has_rested = std::mem::take(&mut fetched.may_rest);
    let is_current = rest::is_possible(context, fetched).await;
    // A bundle that arrives over a bridge ends the pause in polling, and a single call can confirm that bundle.
    let rests = is_current || (has_rested && rest::reaches_controller(context, fetched).await);
    let held = held_file(context);
    let Fetched { tag, version, .. } = &*fetched;
    let clock = &context.controller.enrolment.clock;
    let skew = clock.skew().map(|skew| format!("&skew={}", skew.ahead_s())).unwrap_or_default();
    // No apply depends on a broker's support for these two, and a metered site pays for each byte of this call.
    let extensions = KNOWN_EXTENSIONS.iter().filter(|kind| ![GRACE_PERIODS, ROUTINE_REVOCATIONS].contains(kind));
    let path = format!(
        "{}?tag={tag}&version={version}&holds={}&health=1&returns=1{}{skew}&extensions={}&{}",
        api::NODE,
        digest_of(&held),
        if rests { "&rests=1" } else { "" },
        join(extensions).replace(' ', ""),
        roots_parameter(&options.root_certificates()?)
    );
    let poller = kept.share(context, controller.clone());
    let mut question = None;
    let on_head = |head: Head| {
        if let Some(date) = head.date {
            clock.note(unix_now(), date);
        }
        question = head.question;
    };
    let answer = tokio::select! {
        answer = poller.poll_with::<NodeFiles>(&path, on_head) => answer,
        () = rest::wait_until_possible_is(context, fetched, true), if !rests => return Ok(()),
        // The open request would fail when its certificate expires.
        () = credentials::await_new_certificate(context) => return Ok(()),
        () = controller_returns(context), if !tag.is_empty() => {
            // The open request may wait at the controller's old address.
            fetched.tag.clear();
            return Ok(());
        }
    };
    health::record_response(context, &answer);
    if let Some(question) = question {
        questions::answer(context, controller.address().clone(), &question).await;
    }
    let Some(mut files) = answer? else {
        fetched.may_rest = is_current;
        return Ok(());
    };

    let config = context.config();
    let bytes = match &files.patch {
        Some(patch) => restored(&held, patch)?,
        None => bundle_of(&files)?,
    };
    let refused = |error: &dyn fmt::Display| EnrollError::BadAnswer(format!("its bundle is refused: {error}"));
    let file = read_bundle(&bytes, context.trust().configured_roots(), config.bundle_min_version, unix_now());
    let file = file.map_err(|error| refused(&error))?;
    if returns::return_lost_data(context, &controller, &bytes).await? {
        return Ok(());
    }
    let (epoch, version) = (file.signed.head.epoch, file.signed.head.version);
    let is_complete = file.node == Some(config.node.to_string());
    let offered = context.reloader.offer(context, file.signed, file.pieces, is_complete, "the controller").await;
    offered.map_err(|error| refused(&error))?;
    // Ignore the settings of an outdated response: a controller restored from a backup also has old addresses and
    // hosts.
    let in_force = context.trust();
    if (epoch, version) == (in_force.bundle().head().epoch, in_force.bundle().head().version) {
        follow_settings(context, &mut files, &bytes, pending).await?;
    }
    *fetched = Fetched { tag: files.tag, version, may_rest: rests && files.is_confirmed, ..Fetched::default() };
    Ok(())
}

/// Applies the parts of a response other than the bundle: the addresses, and the host names and lifetime that the
/// certificate should have. Ports are only compared, because they belong to the broker's own configuration.
async fn follow_settings(
    context: &Context,
    files: &mut NodeFiles,
    bundle: &[u8],
    pending: &Move,
) -> Result<(), EnrollError> {
    moves::record_announcement(context, pending, files);
    context.controller.enrolment.set_warning(CLOSED_PORTS, closed_ports(&context.config(), files.settings.ports));
    let targets = files.proxy_targets.iter().filter_map(|address| HostPort::parse(address).ok());
    context.controller.enroll_proxy.set_targets(targets.collect());
    if store_files(&context.config(), files, bundle)? {
        context.reloader.reload(context).await;
    }
    if has_outdated_hosts(context, files) || is_short_lived(context, files.away_days) {
        renew(context).await?;
    }
    Ok(())
}

/// Returns the bundle in force as the file that the controller would send.
fn held_file(context: &Context) -> Vec<u8> {
    let mut envelope = envelope_of(&context.reloader.holding(), |_| true);
    envelope.node = Some(context.shared.node.to_string());
    envelope.encode().unwrap_or_default()
}

fn restored(held: &[u8], patch: &str) -> Result<Vec<u8>, EnrollError> {
    let bytes = BASE64_STANDARD.decode(patch).ok().and_then(|patch| glocal_node::patch::restore(held, &patch));
    bytes.ok_or_else(|| EnrollError::BadAnswer("its patch does not fit this broker's bundle".to_owned()))
}

/// Returns true if the certificate's lifetime is too short to outlast a network partition of `away_days`.
fn is_short_lived(context: &Context, away_days: Option<u32>) -> bool {
    let Some((away, chain)) = away_days.and_then(Away::new).zip(own_chain(context)) else { return false };
    away.can_expire_during_partition(chain.name().not_before, chain.name().not_after)
}

fn has_outdated_hosts(context: &Context, files: &NodeFiles) -> bool {
    let trust = context.trust();
    let Some(leaf) = trust.identity().chain().first() else { return false };
    let mut hosts = files.hosts.iter().filter_map(|host| ServerName::try_from(host.as_str()).ok());
    hosts.any(|host| !glocal_pki::names_host(leaf, &host))
        || glocal_pki::neighbours::from_certificate(leaf) != files.neighbour_hosts
}

/// Stores the addresses. Also replaces the configured bundle file if it is in `state_dir`. Returns true if the
/// addresses have changed.
fn store_files(config: &Config, files: &NodeFiles, bundle: &[u8]) -> Result<bool, EnrollError> {
    // A file elsewhere belongs to the operator. The node stores the bundle in force anyway.
    let is_own =
        config.bundle.parent().and_then(|parent| parent.canonicalize().ok()) == config.state_dir.canonicalize().ok();
    if is_own {
        write(&config.bundle, bundle).map_err(file_error)?;
    }
    write_addresses(&config.state_dir, &files.addresses, &files.tunnels).map_err(file_error)
}

async fn keep_renewing(context: &Context) {
    let mut pause = POLL_INTERVAL;
    let mut not_before = Time::IMMEDIATELY;
    loop {
        // A rekey or a new host can also leave a pending certificate, so this check does not depend on the age of the
        // current certificate.
        if let Some(chain) = own_chain(context) {
            let failure = follow_waiting(context, &chain).await.err();
            let warning = failure.map(|error| format!("the certificate was not renewed: {error}"));
            context.controller.enrolment.set_warning("successor", warning);
            context.controller.enrolment.set_warning("address", moves::setting_warning(context, chain.controller()));
        }
        let now = unix_now();
        let is_due = own_chain(context).is_some_and(|chain| now >= chain.due() || now < chain.name().not_before);
        if !is_due {
            context.controller.enrolment.set_warning("renewal", None);
            pause = POLL_INTERVAL;
        } else if context.clock.now() >= not_before {
            let failure = renew(context).await.err();
            context
                .controller
                .enrolment
                .set_warning("renewal", failure.map(|error| format!("the certificate was not renewed: {error}")));
            not_before = context.clock.now().plus_millis(pause.as_secs() * 1000);
            pause = Backoff { first: POLL_INTERVAL, longest: rest::pause_max(context) }.after(pause);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
