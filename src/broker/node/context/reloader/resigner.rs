//! State of the *re-signer*, the broker that signs the fabric's rules again before they expire: its key, its attempts,
//! and the changes of tenants that wait for its signature.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Weak;

use glocal_core::access::bundle::{Bundle, ResignHold, Revocation, TenantChange, resign_backoff_ms};
use glocal_core::access::identity::Principal;
use glocal_core::count::Counter;
use glocal_core::name::TenantId;
use glocal_core::quota::rate::TokenBucket;
use glocal_core::time::{Time, UnixTime};
use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::limits::RELOAD_RETRY_MS_MAX;
use crate::reasons::reasons;
use crate::trust::BundleSigner;

/// Reason why nothing was signed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Failed {
    #[error(transparent)]
    Hold(ResignHold),
    #[error("{1}")]
    Fault(Fault, String),
}

reasons! {
    /// Error while signing. Together with the reasons to hold, these are the labels of the metric.
    pub(crate) enum Fault {
        /// The current bundle or the new one failed the verification.
        Unverified = "unverified",
        /// The version could not be reserved.
        State = "state",
        /// The new bundle was refused.
        NotTaken = "not-taken",
    }
}

/// Number of failure reasons: the faults, followed by the reasons to hold.
const FAILURES: usize = Fault::ALL.len() + ResignHold::ALL.len();

/// Signer of bundles, with the state of its attempts.
#[derive(Debug)]
pub struct Resigner {
    pub(crate) signer: BundleSigner,
    pub(crate) administration: Administration,
    /// Number of renewals that were signed and applied. Bundles with changes of tenants do not count.
    pub signed: Counter,
    failures: [Counter; FAILURES],
    attempts: Mutex<Attempts>,
    /// Earliest time of the next attempt to restore changes of tenants.
    restores_from: Mutex<Time>,
}

#[derive(Debug, Default)]
struct Attempts {
    failures: u32,
    not_before: Time,
    /// Last error, which is logged only once.
    logged: Option<String>,
    next: Option<UnixTime>,
}

impl Resigner {
    pub(crate) fn new(signer: BundleSigner) -> Self {
        Self {
            signer,
            administration: Administration::default(),
            signed: Counter::default(),
            failures: Default::default(),
            attempts: Mutex::default(),
            restores_from: Mutex::default(),
        }
    }

    /// Returns the number of failures for each reason.
    pub fn failures(&self) -> impl Iterator<Item = (&'static str, u64)> {
        let codes = Fault::ALL.iter().map(|fault| fault.code()).chain(ResignHold::ALL.map(ResignHold::code));
        codes.zip(self.failures.iter().map(Counter::value))
    }

    /// Returns the time of the next signature, if it is known.
    #[must_use]
    pub fn next(&self) -> Option<UnixTime> {
        self.attempts.lock().next
    }

    /// Returns true if the node has already decided whether to sign.
    pub fn has_decided(&self) -> bool {
        let tries = self.attempts.lock();
        tries.next.is_some() || tries.logged.is_some() || self.signed.value() > 0
    }

    /// Returns true during the pause after a failure to restore changes of tenants. Failed renewals cause no such
    /// pause.
    pub(crate) fn pauses_restoring(&self, now: Time) -> bool {
        now < *self.restores_from.lock()
    }

    pub(crate) fn note_failed_restoring(&self, failed: Failed, now: Time) {
        *self.restores_from.lock() = now.plus_millis(RELOAD_RETRY_MS_MAX);
        self.note_failure(failed, now);
    }

    /// Counts a failure, and sets the pause before the next attempt.
    pub(crate) fn note_failure(&self, failed: Failed, now: Time) {
        let text = failed.to_string();
        let (index, code) = match failed {
            Failed::Fault(fault, _) => (fault as usize, fault.code()),
            Failed::Hold(hold) => (Fault::ALL.len() + hold as usize, hold.code()),
        };
        if let Some(counter) = self.failures.get(index) {
            counter.add(1);
        }
        let mut tries = self.attempts.lock();
        tries.failures = tries.failures.saturating_add(1);
        let pause_ms = resign_backoff_ms(tries.failures);
        tries.not_before = now.plus_millis(pause_ms);
        tries.next = None;
        if tries.logged.as_ref() != Some(&text) {
            tracing::error!(reason = code, retry_ms = pause_ms, "the bundle was not renewed: {text}");
            tries.logged = Some(text);
        }
    }

    /// Returns true during the pause after a failure.
    pub(crate) fn is_pausing(&self, now: Time) -> bool {
        now < self.attempts.lock().not_before
    }

    /// Notes that the bundle names another re-signer, or none. Only a new bundle can change this, so it is logged once.
    pub(crate) fn note_not_named(&self) {
        let mut tries = self.attempts.lock();
        let text = ResignHold::NotNamed.to_string();
        if tries.logged.as_ref() != Some(&text) {
            tracing::warn!("bundle_signing_key has no effect: {text}");
        }
        *tries = Attempts { logged: Some(text), ..Attempts::default() };
    }

    /// Notes the time of the next signature, and forgets earlier failures.
    pub(crate) fn note_next(&self, until: UnixTime) {
        *self.attempts.lock() = Attempts { next: Some(until), ..Attempts::default() };
    }
}

/// Changes that wait for the next bundle, and the running responders.
#[derive(Debug, Default)]
pub(crate) struct Administration {
    pub(crate) responders: Mutex<BTreeSet<TenantId>>,
    pub(crate) served: Mutex<Served>,
    pub(crate) waiting: Mutex<Vec<Waiting>>,
    /// Rate limit of each tenant's changes. A bucket gains one token a second, and a change costs
    /// `TENANT_CHANGE_SECONDS` tokens.
    pub(crate) rates: Mutex<BTreeMap<TenantId, TokenBucket>>,
    /// Earliest time of the next bundle with changes.
    pub(crate) not_before: Mutex<Time>,
}

/// Cache of the tenants that need a responder. Most of 100,000 tenants need none.
#[derive(Debug, Default)]
pub(crate) struct Served {
    /// Bundle that was searched.
    pub(crate) bundle: Weak<Bundle>,
    pub(crate) tenants: Vec<TenantId>,
}

/// Change that waits for the next bundle.
#[derive(Debug)]
pub(crate) struct Waiting {
    pub(crate) administrator: Principal,
    pub(crate) change: TenantChange,
    /// Additional revocations, for certificates that the change is meant to revoke but whose dates it does not cover.
    pub(crate) extra_revocations: Vec<Revocation>,
    pub(crate) done: oneshot::Sender<Result<(), String>>,
}
