//! Handles the HTTP requests with which a broker fetches its bundle and its peers' addresses.
//!
//! Brokers also forward bundles, but a section crosses only the edges of its tenant. Each broker therefore keeps a long
//! poll open here, which completes when the broker's files change. A broker with a metered edge requests an immediate
//! response, and then *rests*: it stops polling for a while.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use glocal_core::limits::{EXTENSIONS_MAX, FETCH_WAIT_SECONDS};
use glocal_core::name::NodeId;
use glocal_enroll::api::NodeFiles;
use glocal_node::context::controller::clock::Skew;
use hyper::StatusCode;

use super::call::{Call, Response, json, respond};
use super::fetches::OpenRequest;
use super::offers::Snapshot;
use super::questions;
use super::queues::Queue;
use crate::directory::reports::{self, Report};
use crate::directory::served;
use crate::issuer::Refusal;

/// Delay before each response. A newer request of the same broker cancels an older one during the delay, so one broker
/// can cause at most ten responses and reports per second.
const RESPONSE_DELAY: Duration = Duration::from_millis(100);
/// Interval at which a waiting request checks for a new plan. A plan can change addresses without changing the bundle.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Responds with a broker's files as soon as their tag differs from the request's `tag`.
pub(super) async fn node_files(call: Call) -> Result<Response, Refusal> {
    let node = call.broker().map_err(Refusal::of_certificate)?;
    let open = OpenRequest::new(&call.controller, &node, &call.peer);
    call.peer.authenticated.cancel();
    if call.parameter("version").is_some() {
        let context = &call.controller.context;
        context.controller.brokers.note_call(&node, context.clock.now());
        let skew = call.parameter("skew").and_then(|seconds| Skew::new(seconds.parse().ok()?));
        context.controller.brokers.note_skew(&node, skew);
        if call.parameter("rests").is_some() {
            context.controller.brokers.note_rest(&node, context.clock.now());
        }
    }
    let changed = tokio::select! {
        biased;
        text = open.replaced() => {
            let mut duplicate = respond("text/plain; charset=utf-8", text);
            *duplicate.status_mut() = StatusCode::CONFLICT;
            return Ok(duplicate);
        }
        changed = tokio::time::timeout(Duration::from_secs(FETCH_WAIT_SECONDS), changed_files(&call, &node)) => changed,
    };
    // Only a running broker sends a version.
    let is_running = call.parameter("version").is_some();
    let mut response = Response::default();
    if let Some(files) = changed.unwrap_or(Ok(None))? {
        let has_run = !is_running && may_have_run(&call, node.clone()).await?;
        response = json(&NodeFiles { has_run, ..files });
    } else {
        *response.status_mut() = StatusCode::NO_CONTENT;
    }
    if is_running {
        questions::attach(&call, &node, &mut response);
    }
    Ok(response)
}

async fn may_have_run(call: &Call, node: NodeId) -> Result<bool, Refusal> {
    let asked = call.controller.decide_in(Queue::Broker(node.clone()), move |issuer| {
        let planned = issuer.plan.node(&node);
        Ok(planned.is_some_and(|node| reports::may_have_run(issuer.directory, issuer.plan, issuer.bundle, node)))
    });
    asked.await
}

/// Waits until the broker's files have a different tag than the request. Returns `None` instead if the broker wants to
/// rest, or if the operator has a query for it.
async fn changed_files(call: &Call, node: &NodeId) -> Result<Option<NodeFiles>, Refusal> {
    let controller = &call.controller;
    let mut changes = controller.context.changes.subscribe();
    let questions = &controller.context.controller.questions;
    let mut asked = questions.subscribe();
    tokio::time::sleep(RESPONSE_DELAY).await;
    let health_to = call.parameter("health").map(|_| controller.context.shared.incarnation());
    let named = call.named_controller();

    let mut snapshot = current_snapshot(call);
    let mut next_offer = snapshot.offer(node, named.as_ref(), &controller.former_addresses.lock(), health_to)?;
    let mut patch_base = None;
    let mut confirmed_version = None;
    // If the broker holds the offered bundle, that bundle is the base of a later patch. If it also has the offered
    // settings, its request confirms the bundle's version.
    if let Some(offer) = &next_offer
        && offer.is_held(call.parameter("holds"))
    {
        patch_base = Some(snapshot.clone());
        if offer.has_settings_of(call.parameter("tag")) {
            confirmed_version = Some(snapshot.holding.signed().head.version);
        }
    }
    // Only log the error, because a full disk must not prevent a broker from receiving a revocation.
    if let Err(error) = store_report(call, node.clone(), confirmed_version).await
        && controller.context.may_log_unknown_peer()
    {
        tracing::warn!("the report of a broker was not stored: {error}");
    }
    loop {
        // The change for which a broker waits may be its own revocation.
        call.broker().map_err(Refusal::of_certificate)?;
        if let Some(offer) = next_offer.take() {
            if call.parameter("tag") != Some(offer.tag()) {
                let Some(base) = &patch_base else { return Ok(Some(offer.into_files(None))) };
                let is_confirmed = confirmed_version.is_some() && base.is_same(&snapshot);
                let base_file = base.bundle_file(node)?;
                return Ok(Some(NodeFiles { is_confirmed, ..offer.into_files(Some(base_file.as_slice())) }));
            }
            record_contact(call, node);
            if call.parameter("rests").is_some() {
                return Ok(None);
            }
        }
        // Wait for a new plan or bundle.
        while snapshot.is_same(&current_snapshot(call)) {
            if questions.waits_for(node) {
                return Ok(None);
            }
            tokio::select! {
                _ = tokio::time::timeout(POLL_INTERVAL, changes.changed()) => {}
                _ = asked.changed() => {}
            }
        }
        snapshot = current_snapshot(call);
        next_offer = snapshot.offer(node, named.as_ref(), &controller.former_addresses.lock(), health_to)?;
    }
}

fn current_snapshot(call: &Call) -> Snapshot {
    Snapshot { plan: call.controller.plan(), holding: call.controller.context.reloader.holding() }
}

/// Stores a broker's certificate, and then its report. In this order, any broker that has reported can become a member
/// of a sealed tenant. `confirmed` is the version that the request's digest proves, and overrides the reported version.
async fn store_report(call: &Call, node: NodeId, confirmed: Option<u64>) -> Result<(), Refusal> {
    let report = parse_report(call).map(|report| Report { version: confirmed.unwrap_or(report.version), ..report });
    let leaf = call.peer.chain.first().cloned();
    let roots = call.parameter("roots").map(str::to_owned);
    let controller = Arc::clone(&call.controller);
    let stored = call.controller.decide_in(Queue::Broker(node.clone()), move |issuer| {
        if let Some(leaf) = &leaf {
            issuer.record_rekey_progress(leaf, roots.as_deref());
        }
        if let Some(leaf) = leaf
            && reports::store_certificate(issuer.directory, &node, &leaf, issuer.now)?
        {
            controller.has_new_leaf.store(true, Ordering::Release);
        }
        let is_current = report.as_ref().is_some_and(|report| report.version == issuer.bundle.head().version);
        let confirmed_at = if is_current { Some(issuer.now) } else { None };
        issuer.directory.served(&node, served::current_tenants(issuer.plan, issuer.bundle, &node), confirmed_at)?;
        let stored = reports::read(issuer.directory, &node);
        let Some(report) = report.filter(|report| stored.as_ref() != Some(report)) else { return Ok(()) };
        // Commands wait for the report of the newest version, so it is exempt from the rate limit. It can repeat only
        // after a report of another version, which the limit has counted.
        let newest = issuer.bundle.head().version;
        let confirms = report.version == newest && stored.is_some_and(|stored| stored.version != newest);
        if confirms || controller.fetches.may_store(&node, controller.context.clock.now()) {
            reports::store(issuer.directory, &node, &report)?;
        }
        Ok(())
    });
    stored.await
}

/// Clears the *unheard* mark of a broker that has seen the controller's current bundle.
///
/// A controller that was restored from a backup may lack revocations that a marked broker has. A broker that sends the
/// parameter `returns` has already uploaded the data that the bundle lacked.
fn record_contact(call: &Call, node: &NodeId) {
    let directory = &call.controller.directory;
    if call.parameter("returns").is_some() && directory.unheard_path(node).exists() {
        directory.clear_unheard(node);
    }
}

fn parse_report(call: &Call) -> Option<Report> {
    let version = call.parameter("version")?.parse().ok()?;
    let extensions = call.parameter("extensions")?.split(',').filter_map(|number| number.parse().ok());
    Some(Report { version, extensions: extensions.take(EXTENSIONS_MAX).collect() })
}
