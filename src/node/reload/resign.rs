//! Renews the bundle's signature, if the bundle names this node as the re-signer.
//!
//! `glocal_core::access::bundle::resign` decides the time and the contents. This module ensures that no crash harms the fabric.
//! It verifies the current bundle again, reserves the next version on disk, and signs it. Then it verifies the result
//! like a bundle from a peer, and applies it like any newer bundle. A reserved version is therefore signed at most once.

use glocal_core::access::bundle::{Head, Resign, ResignHold, SignedHead, SignerState, resign, resign_pause_ms};
use glocal_core::count::Counter;
use glocal_core::limits::RELOAD_RETRY_MS_MAX;
use glocal_core::time::{Time, UnixTime};
use parking_lot::Mutex;

use super::administration::Administration;
use super::{Held, Reloader};
use crate::context::Context;
use crate::os::reasons::reasons;
use crate::os::state;
use crate::trust::{BundleSigner, Roots, Unsigned, unix_now, verify_head};

reasons! {
    /// Error while signing. Together with the reasons to hold, these are the labels of the metric.
    pub(super) enum Fault {
        /// The current bundle or the new one failed the verification.
        Unverified = "unverified",
        /// The version could not be reserved.
        State = "state",
        /// The new bundle was refused.
        NotTaken = "not-taken",
    }
}

const FAILURES: usize = Fault::ALL.len() + ResignHold::ALL.len();

/// Signer of bundles, with the state of its attempts.
#[derive(Debug)]
pub struct Resigner {
    pub(super) signer: BundleSigner,
    pub(super) administration: Administration,
    /// Number of bundles that were signed and applied.
    pub signed: Counter,
    failures: [Counter; FAILURES],
    tries: Mutex<Tries>,
    /// Earliest time of the next attempt to restore changes of tenants.
    restores_from: Mutex<Time>,
}

#[derive(Debug, Default)]
struct Tries {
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
            tries: Mutex::default(),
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
        self.tries.lock().next
    }

    /// Returns true if the node has already decided whether to sign.
    pub fn has_looked(&self) -> bool {
        let tries = self.tries.lock();
        tries.next.is_some() || tries.logged.is_some() || self.signed.value() > 0
    }

    /// Returns true during the pause after a failure to restore changes of tenants. Failed renewals cause no such pause.
    pub(super) fn pauses_restoring(&self, now: Time) -> bool {
        now < *self.restores_from.lock()
    }

    pub(super) fn failed_restoring(&self, failed: Failed, now: Time) {
        *self.restores_from.lock() = now.plus_millis(RELOAD_RETRY_MS_MAX);
        self.failed(failed, now);
    }

    fn failed(&self, failed: Failed, now: Time) {
        let text = failed.to_string();
        let (index, code) = match failed {
            Failed::Fault(fault, _) => (fault as usize, fault.code()),
            Failed::Hold(hold) => (Fault::ALL.len() + hold as usize, hold.code()),
        };
        if let Some(counter) = self.failures.get(index) {
            counter.add(1);
        }
        let mut tries = self.tries.lock();
        tries.failures = tries.failures.saturating_add(1);
        let pause_ms = resign_pause_ms(tries.failures);
        tries.not_before = now.plus_millis(pause_ms);
        tries.next = None;
        if tries.logged.as_ref() != Some(&text) {
            tracing::error!(reason = code, retry_ms = pause_ms, "the bundle was not renewed: {text}");
            tries.logged = Some(text);
        }
    }

    fn waits(&self, until: UnixTime) {
        *self.tries.lock() = Tries { next: Some(until), ..Tries::default() };
    }
}

impl Reloader {
    /// Returns the signer of bundles, if one is configured.
    pub const fn resigner(&self) -> Option<&Resigner> {
        self.resigner.as_ref()
    }

    /// Signs the contents of the bundle again, if this node is the re-signer and the time has come.
    pub(crate) async fn resign(&self, context: &Context) {
        let (Some(resigner), now) = (&self.resigner, context.clock.now()) else { return };
        let mut held = self.held.lock().await;
        self.restore(context, &mut held).await;
        if now < resigner.tries.lock().not_before {
            return;
        }
        match held.resign(context, &resigner.signer) {
            Ok(Done::Waits(until)) => resigner.waits(until),
            Ok(Done::Signed(signed)) => {
                let epoch = signed.head.epoch;
                let version = signed.head.version;
                let expires = signed.head.expires;
                let half = signed.head.half_life();
                let result = held.offer(context, *signed, Vec::new(), false).await;
                match self.record(&held, result, context, "the re-signer") {
                    Ok(_) => {
                        resigner.signed.add(1);
                        resigner.waits(half);
                        tracing::info!(epoch, version, %expires, "the bundle was renewed as {epoch}.{version}");
                    }
                    Err(refused) => resigner.failed(Failed::Fault(Fault::NotTaken, refused.to_string()), now),
                }
            }
            // Only a new bundle can change this, so log it once.
            Err(Failed::Hold(ResignHold::NotNamed)) => {
                let mut tries = resigner.tries.lock();
                let text = ResignHold::NotNamed.to_string();
                if tries.logged.as_ref() != Some(&text) {
                    tracing::warn!("bundle_signing_key has no effect: {text}");
                }
                *tries = Tries { logged: Some(text), ..Tries::default() };
            }
            Err(failed) => resigner.failed(failed, now),
        }
    }
}

enum Done {
    Waits(UnixTime),
    Signed(Box<SignedHead>),
}

/// Reason why nothing was signed.
#[derive(Debug, thiserror::Error)]
pub(super) enum Failed {
    #[error(transparent)]
    Hold(ResignHold),
    #[error("{1}")]
    Fault(Fault, String),
}

impl Held {
    /// Signs the next version, if the time has come. Does not apply the new bundle.
    fn resign(&self, context: &Context, signer: &BundleSigner) -> Result<Done, Failed> {
        let state = self.signer_state(context, signer)?;
        let now = unix_now();
        match resign(&self.raw.node, &self.holding.signed().head, &state, now) {
            Resign::Wait(until) => Ok(Done::Waits(until)),
            Resign::Hold(hold) => Err(Failed::Hold(hold)),
            Resign::Sign(next) => self.sign(context, signer, *next, now).map(|signed| Done::Signed(Box::new(signed))),
        }
    }

    pub(super) fn signer_state(&self, context: &Context, signer: &BundleSigner) -> Result<SignerState, Failed> {
        let set_aside = state::version_set_aside(&self.raw.state_dir);
        Ok(SignerState {
            key_epoch: signer.epoch(),
            newest_seen: self.newest_seen,
            set_aside: set_aside.map_err(|error| Failed::Fault(Fault::State, error.to_string()))?,
            up_for_seconds: context.clock.now().as_millis() / 1000,
        })
    }

    /// Reserves the version of a head on disk and signs it. Does not apply it.
    pub(super) fn sign(
        &self,
        context: &Context,
        signer: &BundleSigner,
        next: Head,
        now: UnixTime,
    ) -> Result<SignedHead, Failed> {
        let fault = |fault| move |error: &dyn std::fmt::Display| Failed::Fault(fault, error.to_string());
        let signed = self.holding.signed();
        let trust = context.trust();
        let roots = trust.configured_roots();
        let in_force = Unsigned {
            certificate: signed.certificate.clone(),
            head: signed.bytes.clone(),
            signature: signed.signature.clone(),
        };
        let unverified = fault(Fault::Unverified);
        let verified = self.verify(in_force, roots, now).map_err(|error| unverified(&error))?;
        if verified.digest != signed.digest || verified.head != signed.head {
            return Err(unverified(&"the bundle in force differs from the verified bundle"));
        }
        let set = state::set_version_aside(&self.raw.state_dir, next.epoch, next.version);
        set.map_err(|error| fault(Fault::State)(&error))?;
        let unsigned = signer.sign(&next).map_err(|error| unverified(&error))?;
        let made = self.verify(unsigned, roots, now).map_err(|error| unverified(&error))?;
        if made.head != next {
            return Err(unverified(&"the signed bundle differs from its draft"));
        }
        Ok(made)
    }

    fn verify(
        &self,
        head: Unsigned,
        roots: &Roots,
        now: UnixTime,
    ) -> Result<SignedHead, crate::trust::BundleFileError> {
        verify_head(head, roots, self.raw.bundle_min_version, now)
    }
}
