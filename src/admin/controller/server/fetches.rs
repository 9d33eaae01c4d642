//! Tracks each broker's long poll for its bundle, and diagnoses duplicate broker names and blocked UDP from it. It also
//! limits the rate at which the reports in these polls are stored.
//!
//! A broker has one request open at a time. If a request is replaced while its sender is still connected, two brokers
//! share one name. If a broker keeps calling over TCP while its edge receives no packets, UDP is blocked.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Weak};

use glocal_core::name::NodeId;
use glocal_core::time::Time;
use parking_lot::Mutex;

use super::Controller;
use super::call::Caller;

/// Longest gap between two requests of a broker that keeps calling, in milliseconds.
const CALL_GAP_MS_MAX: u64 = 2_000;
/// Time within which a running broker brings its edge up, in milliseconds: one dial that times out, the longest
/// backoff, and another dial.
const EDGE_UP_MS_MAX: u64 = 2 * glocal_core::limits::DIAL_MS_MAX + glocal_core::limits::REDIAL_MS_MAX;
/// Rate limit for storing a broker's changed reports: the burst, and the interval between further ones in milliseconds.
const REPORT_BURST: u64 = 20;
const REPORT_INTERVAL_MS: u64 = 10_000;

/// The newest request of each broker.
#[derive(Debug, Default)]
pub(super) struct Fetches(Mutex<BTreeMap<NodeId, Fetch>>);

#[derive(Debug)]
struct Fetch {
    remote: SocketAddr,
    caller: Weak<Caller>,
    began: Time,
    ended: Option<Time>,
    /// Start time of the current series of requests without a gap.
    calling_since: Time,
    /// Time at which the rate limit of the broker's stored reports has its full burst again, see
    /// [`Fetches::may_store`].
    full_burst_at: Time,
}

impl Fetches {
    /// Returns true if a broker's changed report may be written now. A broker that keeps changing its report must not
    /// keep the disk busy.
    pub(super) fn may_store(&self, node: &NodeId, now: Time) -> bool {
        let mut fetches = self.0.lock();
        let Some(fetch) = fetches.get_mut(node) else { return false };
        let has_credit = fetch.full_burst_at < now.plus_millis(REPORT_BURST * REPORT_INTERVAL_MS);
        if has_credit {
            fetch.full_burst_at = fetch.full_burst_at.max(now).plus_millis(REPORT_INTERVAL_MS);
        }
        has_credit
    }
}

impl Fetch {
    fn is_recent(&self, now: Time) -> bool {
        self.ended.is_none_or(|ended| now < ended.plus_millis(CALL_GAP_MS_MAX))
    }
}

/// A request that is waiting for its response. Dropping this value records the end of the request.
pub(super) struct OpenRequest<'c> {
    controller: &'c Controller,
    node: &'c NodeId,
    caller: &'c Caller,
}

impl<'c> OpenRequest<'c> {
    /// Records a request, and cancels the broker's earlier request, so that unread bundles do not accumulate.
    pub(super) fn new(controller: &'c Controller, node: &'c NodeId, caller: &'c Arc<Caller>) -> Self {
        let now = controller.context.clock.now();
        let mut fetches = controller.fetches.0.lock();
        let calling_since = match fetches.get(node) {
            Some(older) if older.is_recent(now) => older.calling_since,
            _ => now,
        };
        let full_burst_at = fetches.get(node).map_or(now, |older| older.full_burst_at);
        let fetch = Fetch {
            remote: caller.remote,
            caller: Arc::downgrade(caller),
            began: now,
            ended: None,
            calling_since,
            full_burst_at,
        };
        if let Some(older) = fetches.insert(node.clone(), fetch) {
            caller.replace(&older.caller);
        }
        Self { controller, node, caller }
    }

    /// Waits until a newer request of the broker arrives, and returns the error text for this request.
    pub(super) async fn replaced(&self) -> String {
        self.caller.replaced.cancelled().await;
        let newer = self.controller.fetches.0.lock().get(self.node).map(|newer| newer.remote.ip().to_string());
        format!("another broker with this name has called the controller from {}", newer.unwrap_or_default())
    }
}

impl Drop for OpenRequest<'_> {
    fn drop(&mut self) {
        if let Some(fetch) = self.controller.fetches.0.lock().get_mut(self.node)
            && !self.caller.replaced.is_cancelled()
        {
            fetch.ended = Some(self.controller.context.clock.now());
        }
    }
}

impl Controller {
    /// Adds a hint about a blocked port to the status of each of the controller's edges whose peer keeps calling over
    /// TCP, but sends no packet that arrives.
    pub(crate) fn explain_silent_edges(&self) {
        let now = self.context.clock.now();
        for status in self.context.edges.list() {
            let (edge, state) = (status.edge(), status.state());
            // The request of a machine that has lost power stays open, so only a request that began after the edge's
            // last state change proves that the peer is running.
            let runs = |fetch: &&Fetch| fetch.is_recent(now) && fetch.began >= state.since;
            let since =
                self.fetches.0.lock().get(edge.peer()).filter(runs).map(|fetch| fetch.calling_since.max(state.since));
            let is_blocked =
                state.lacks_packets() && since.is_some_and(|since| now >= since.plus_millis(EDGE_UP_MS_MAX));
            status.set_blocked(if is_blocked { self.blocked_text(edge.name(), edge.peer()) } else { None });
        }
    }

    fn blocked_text(&self, name: &glocal_core::name::Label, peer: &NodeId) -> Option<String> {
        let plan = self.plan();
        let edge = plan.edges.iter().find(|edge| edge.name == *name)?;
        let dial = &edge.dial;
        let advice = match (edge.udp_address(), plan.tunnel_address(edge, None)) {
            (Some(udp), Some(_)) => {
                format!("let UDP pass from {dial} to {udp}, or see in its status why no tunnel opens")
            }
            (Some(udp), None) => format!("let UDP pass from {dial} to {udp}"),
            (None, _) => format!("let TCP pass from {dial} to {}", edge.address),
        };
        Some(format!("{peer} runs, and reaches this controller over TCP, but no bridge comes up; {advice}"))
    }
}
