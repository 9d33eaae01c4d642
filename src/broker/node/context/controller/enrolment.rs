//! Warnings and counters of certificate enrolment and renewal. The crate `glocal-controller` does this work beside the
//! node, which only reports it.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use glocal_core::access::bundle::Revocation;
use glocal_core::count::Counter;
use glocal_core::name::TenantId;
use glocal_core::time::UnixTime;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::clock::ClockComparison;

/// Key of the warning that shows the phase of an unfinished rekey.
pub const REKEY_PHASE: &str = "phase of the rekey";
/// Key of the warning that a root CA's private key is on the controller's machine.
pub const ROOT_KEY: &str = "root key";
/// Key of the warning that the plan has ports which this broker does not open.
pub const CLOSED_PORTS: &str = "closed ports";

/// Queries on the controller's files. Every method does blocking file I/O.
pub trait Records: fmt::Debug + Send + Sync {
    /// Returns a revocation for each agent that `revocations` name, but that has a known certificate which they do not
    /// cover.
    fn missed_by(&self, tenant: &TenantId, revocations: &[Revocation], now: UnixTime) -> Vec<Revocation>;

    /// Returns the time at which each tenant was last removed.
    fn removals(&self) -> BTreeMap<String, UnixTime>;
}

/// Warnings and counters of enrolment and renewal.
#[derive(Debug, Default)]
pub struct Enrolment {
    /// Current problems, by the activity that has caused them.
    warnings: Mutex<BTreeMap<&'static str, String>>,
    is_settling: AtomicBool,
    /// Incarnation of this broker's controller, or 0 while the controller accepts no health reports.
    pub controller_incarnation: AtomicU64,
    /// Notified when this broker's controller requests a call over their bridge.
    pub wake: Notify,
    /// Difference between this broker's clock and its controller's.
    pub clock: ClockComparison,
    /// Version of the last bundle that has revoked a whole region, once the usage of the revoked clients is saved;
    /// or 0.
    pub usage_settled: AtomicU64,
    /// Present once this broker's controller has started.
    pub records: OnceLock<Box<dyn Records>>,
    /// Certificates that this controller has issued for a token.
    pub enrolled: Counter,
    /// Certificates that this controller has renewed.
    pub renewed: Counter,
    /// Requests and connections that this controller has refused.
    pub refused: Counter,
}

impl Enrolment {
    /// Sets or clears the warning of one activity. Logs a new or changed warning.
    pub fn set_warning(&self, work: &'static str, problem: Option<String>) {
        let mut warnings = self.warnings.lock();
        let Some(problem) = problem else {
            warnings.remove(work);
            return;
        };
        if warnings.get(work) != Some(&problem) {
            tracing::warn!("{problem}");
            warnings.insert(work, problem);
        }
    }

    /// Returns true while this controller waits for a neighbour's bundle after its start. Commands sign nothing
    /// meanwhile.
    pub fn is_settling(&self) -> bool {
        self.is_settling.load(Ordering::Relaxed)
    }

    /// Sets the state that [`Self::is_settling`] returns.
    pub fn set_settling(&self, is_settling: bool) {
        self.is_settling.store(is_settling, Ordering::Relaxed);
    }

    /// Returns the current problems, each with the key of its activity.
    pub fn warnings_by_work(&self) -> Vec<(&'static str, String)> {
        self.warnings.lock().iter().map(|(work, text)| (*work, text.clone())).collect()
    }

    /// Returns the current problems.
    pub fn warnings(&self) -> Vec<String> {
        self.warnings.lock().values().cloned().collect()
    }
}
