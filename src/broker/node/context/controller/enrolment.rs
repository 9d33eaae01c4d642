//! Warnings and counters of certificate enrolment and renewal. The crate `glocal-controller` does this work beside the
//! node, which only reports it.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use glocal_core::access::bundle::Revocation;
use glocal_core::count::Counter;
use glocal_core::name::{NodeId, TenantId};
use glocal_core::time::UnixTime;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::clock::ClockComparison;

/// The work whose warning tells the phase of a rekey that is not finished.
pub const REKEY_PHASE: &str = "phase of the rekey";
/// The work that warns of a root's key on the controller's machine.
pub const ROOT_KEY: &str = "root key";

/// Knowledge in the controller's files.
pub trait Records: fmt::Debug + Send + Sync {
    /// Returns a broker of the tenant that has not reported that it knows rules for fleets. It reads files.
    ///
    /// # Errors
    /// The reason why that is not known.
    fn without_fleets(&self, tenant: &TenantId) -> Result<Option<NodeId>, String>;

    /// Returns a broker that would have to check the tenant's confined sites, and has not reported that it can. It
    /// reads files.
    ///
    /// # Errors
    /// The reason why that is not known.
    fn without_confinement(&self, tenant: &TenantId) -> Result<Option<NodeId>, String>;

    /// Returns a revocation for each agent that `revocations` name, but of which they miss a known certificate. It
    /// reads files.
    fn missed_by(&self, tenant: &TenantId, revocations: &[Revocation], now: UnixTime) -> Vec<Revocation>;

    /// Returns the time at which each tenant was last removed. It reads a file.
    fn removals(&self) -> BTreeMap<String, UnixTime>;
}

/// Warnings and counters of enrolment and renewal.
#[derive(Debug, Default)]
pub struct Enrolment {
    /// Current problems, by the work that has them.
    warnings: Mutex<BTreeMap<&'static str, String>>,
    is_settling: AtomicBool,
    /// Incarnation of this broker's controller, or 0 while the controller accepts no health reports.
    pub health_to: AtomicU64,
    /// Notified when this broker's controller asks for a call, over their bridge.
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
    /// Sets or ends the problem of one kind of work. Logs a new one.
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

    /// Begins or ends that wait.
    pub fn set_settling(&self, is_settling: bool) {
        self.is_settling.store(is_settling, Ordering::Relaxed);
    }

    /// Returns the current problems, each with the work that has it.
    pub fn warnings_by_work(&self) -> Vec<(&'static str, String)> {
        self.warnings.lock().iter().map(|(work, text)| (*work, text.clone())).collect()
    }

    /// Returns the current problems.
    pub fn warnings(&self) -> Vec<String> {
        self.warnings.lock().values().cloned().collect()
    }
}
