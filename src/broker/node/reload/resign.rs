//! Signs the bundle again before it expires. Only the broker that the bundle names as its *re-signer* does this.
//!
//! `glocal_core::access::bundle::resign` decides the time and the contents. This module ensures that no crash harms the
//! fabric. It verifies the current bundle again, reserves the next version on disk, and signs it. Then it verifies the
//! result like a bundle from a peer, and applies it like any newer bundle. A reserved version is therefore signed at
//! most once.

use glocal_core::access::bundle::{Head, Resign, ResignHold, SignedHead, SignerState, resign};
use glocal_core::time::UnixTime;
use glocal_os::clock::unix_now;
use glocal_protocol::revision::Revision;

use crate::context::Context;
use crate::context::reloader::resigner::{Failed, Fault};
use crate::context::reloader::{Reloader, UpdateState};
use crate::state_dir;
use crate::trust::{BundleSigner, Roots, UnverifiedHead, verify_head};

impl Reloader {
    /// Signs the contents of the bundle again, if this node is the re-signer and a renewal is due.
    pub(crate) async fn resign(&self, context: &Context) {
        let Some(resigner) = self.resigner() else { return };
        let now = context.clock.now();
        let mut update_state = self.update_lock.lock().await;
        self.restore(context, &mut update_state).await;
        if resigner.is_pausing(now) {
            return;
        }
        match update_state.resign(context, &resigner.signer) {
            Ok(ResignOutcome::Waits(until)) => resigner.note_next(until),
            Ok(ResignOutcome::Signed(signed)) => {
                let epoch = signed.head.epoch;
                let version = signed.head.version;
                let expires = signed.head.expires;
                let next_renewal = signed.head.half_life();
                let result = update_state.offer(context, *signed, Vec::new(), false).await;
                match self.record_result(&update_state, result, context, "the re-signer") {
                    Ok(_) => {
                        resigner.signed.add(1);
                        resigner.note_next(next_renewal);
                        tracing::info!(epoch, version, %expires, "the bundle was renewed as {}", Revision(version));
                    }
                    Err(refused) => resigner.note_failure(Failed::Fault(Fault::NotTaken, refused.to_string()), now),
                }
            }
            Err(Failed::Hold(ResignHold::NotNamed)) => resigner.note_not_named(),
            Err(failed) => resigner.note_failure(failed, now),
        }
    }
}

/// Result of an attempt to renew the bundle: the time at which it is due, or the newly signed head.
enum ResignOutcome {
    Waits(UnixTime),
    Signed(Box<SignedHead>),
}

impl UpdateState {
    /// Signs the next version, if it is due. Does not apply the new bundle.
    fn resign(&self, context: &Context, signer: &BundleSigner) -> Result<ResignOutcome, Failed> {
        let state = self.signer_state(context, signer)?;
        let now = unix_now();
        match resign(&self.raw.node, &self.holding.signed().head, &state, now) {
            Resign::Wait(until) => Ok(ResignOutcome::Waits(until)),
            Resign::Hold(hold) => Err(Failed::Hold(hold)),
            Resign::Sign(next) => {
                self.sign(context, signer, *next, now).map(|signed| ResignOutcome::Signed(Box::new(signed)))
            }
        }
    }

    /// Returns the facts about this signer from which the next version is chosen.
    pub(super) fn signer_state(&self, context: &Context, signer: &BundleSigner) -> Result<SignerState, Failed> {
        let set_aside = state_dir::reserved_version(&self.raw.state_dir);
        Ok(SignerState {
            key_epoch: signer.epoch(),
            newest_seen: self.newest_seen,
            reserved: set_aside.map_err(|error| Failed::Fault(Fault::State, error.to_string()))?,
            uptime_seconds: context.clock.now().as_millis() / 1000,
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
        let unverified = |error: &dyn std::fmt::Display| Failed::Fault(Fault::Unverified, error.to_string());
        let signed = self.holding.signed();
        let trust = context.trust();
        let roots = trust.configured_roots();
        let in_force = UnverifiedHead {
            certificate: signed.certificate.clone(),
            head: signed.bytes.clone(),
            signature: signed.signature.clone(),
        };
        let verified = self.verify(in_force, roots, now).map_err(|error| unverified(&error))?;
        if verified.digest != signed.digest || verified.head != signed.head {
            return Err(unverified(&"the bundle in force differs from the verified bundle"));
        }

        // A crash after the signature must not lead to a second bundle with this version.
        state_dir::reserve_version(&self.raw.state_dir, next.epoch, next.version)
            .map_err(|error| Failed::Fault(Fault::State, error.to_string()))?;
        let unsigned = signer.sign(&next).map_err(|error| unverified(&error))?;
        let new_head = self.verify(unsigned, roots, now).map_err(|error| unverified(&error))?;
        if new_head.head != next {
            return Err(unverified(&"the signed bundle differs from its draft"));
        }
        Ok(new_head)
    }

    fn verify(
        &self,
        head: UnverifiedHead,
        roots: &Roots,
        now: UnixTime,
    ) -> Result<SignedHead, crate::trust::BundleFileError> {
        verify_head(head, roots, self.raw.bundle_min_version, now)
    }
}
