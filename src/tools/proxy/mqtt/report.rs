//! The log lines and metrics of the MQTT proxy. They never contain a password, or an unknown user name, which may be a
//! password in the wrong field.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use glocal_core::limits::PROBLEM_ONGOING_MS;
use glocal_protocol::proxies::ProxyProblem;
use parking_lot::Mutex;

use crate::Notify;

/// Maximum number of log lines in a second about one kind of refusal.
const PROXY_REFUSAL_LINES_MAX: u64 = 10;

/// Reason why a device gets no connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reason {
    Password,
    Certificate,
    Broker,
    Protocol,
    Origin,
    Silent,
    /// Too many logins are in progress.
    Full,
    /// Too many devices are connected. It shares its label with `Full`.
    Crowded,
}

/// Labels of the reasons, in their order.
const LABELS: [&str; 8] = ["password", "certificate", "broker", "protocol", "origin", "silent", "full", "full"];

#[derive(Default)]
struct Refusals {
    count: u64,
    /// Start of the second in which `lines` were written.
    since: Option<Instant>,
    lines: u64,
    /// Number of refusals that were not logged since the last logged one.
    unnamed: u64,
    /// Text of the last logged refusal, and the number of accepted connections at that time.
    last: (String, u64),
}

pub(super) struct Report {
    pub(super) tell: Notify,
    refusals: Mutex<[Refusals; LABELS.len()]>,
    pub(super) open: AtomicU64,
    pub(super) accepted: AtomicU64,
    pub(super) from_devices_bytes: AtomicU64,
    pub(super) to_devices_bytes: AtomicU64,
    pub(super) failed_renewals: AtomicU64,
    /// Earliest expiry of the logins' certificates, in seconds since 1970; 0 if there is none.
    pub(super) first_expiry: AtomicI64,
}

impl Report {
    pub(super) fn new(tell: Notify) -> Self {
        Self {
            tell,
            refusals: Mutex::default(),
            open: 0.into(),
            accepted: 0.into(),
            from_devices_bytes: 0.into(),
            to_devices_bytes: 0.into(),
            failed_renewals: 0.into(),
            first_expiry: 0.into(),
        }
    }

    /// Counts a refusal, and logs it unless the rate limit for its reason is reached.
    pub(super) fn refuse(&self, reason: Reason, remote: SocketAddr, text: &str) {
        let mut all = self.refusals.lock();
        let Some((refusals, label)) = all.iter_mut().zip(LABELS).nth(reason as usize) else { return };
        refusals.count += 1;
        if refusals.since.is_none_or(|since| since.elapsed() >= Duration::from_secs(1)) {
            refusals.since = Some(Instant::now());
            refusals.lines = 0;
        }
        if refusals.lines == PROXY_REFUSAL_LINES_MAX {
            refusals.unnamed += 1;
            return;
        }
        refusals.lines += 1;
        refusals.last = (text.to_owned(), self.accepted.load(Ordering::Relaxed));
        let more = match std::mem::take(&mut refusals.unnamed) {
            0 => String::new(),
            count => format!(" ({count} more of this kind were only counted)"),
        };
        drop(all);
        (self.tell)(
            "warning",
            &format!("refused {}:{} ({label}): {text}{more}", remote.ip().to_canonical(), remote.port()),
        );
    }

    /// Returns the label and the number of refusals for each reason.
    pub(super) fn refusals(&self) -> Vec<(&'static str, u64)> {
        LABELS.into_iter().zip(self.refusals.lock().iter().map(|refusals| refusals.count)).collect()
    }

    /// Returns the recent refusals that no unauthenticated client can cause.
    pub(super) fn troubles(&self) -> Vec<ProxyProblem> {
        let all = self.refusals.lock();
        let recent = |reason: Reason| {
            let refusals = all.get(reason as usize)?;
            let since = refusals.since?;
            if since.elapsed() < Duration::from_millis(PROBLEM_ONGOING_MS) { Some(&refusals.last) } else { None }
        };
        // A refusal by the broker is no longer a problem once a later connection has been accepted.
        let of_broker =
            recent(Reason::Broker).filter(|(_, accepted)| *accepted == self.accepted.load(Ordering::Relaxed));
        let found = [(of_broker, true), (recent(Reason::Certificate), false), (recent(Reason::Crowded), false)];
        let describe = |(last, is_critical): (Option<&(String, u64)>, bool)| {
            Some(ProxyProblem { is_critical, text: format!("it refuses {}", last?.0) })
        };
        found.into_iter().filter_map(describe).collect()
    }
}
