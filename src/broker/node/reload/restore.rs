//! Restores the changes that tenants' administrators have made to their rules, if an operator's newer bundle lacks
//! them. It signs them again (`glocal_core::access::bundle::TenantChanges`).

use std::sync::Arc;

use glocal_core::access::bundle::{EncodedSection, Restored, amendment};
use glocal_os::clock::unix_now;
use glocal_wire::bundle::encode_section;

use crate::context::Context;
use crate::context::reloader::resigner::{Failed, Fault};
use crate::context::reloader::{Reloader, Resigner, UpdateState};

impl Reloader {
    /// Restores the administrators' changes that the current bundle lacks, if this node is its re-signer. The periodic
    /// check retries a failed attempt.
    pub(super) async fn restore(&self, context: &Context, update_state: &mut UpdateState) {
        let Some(resigner) = self.resigner() else { return };
        if update_state.holding.signed().head.resigner.as_ref() != Some(&update_state.raw.node) {
            return;
        }
        let restored = self.tenant_changes.lock().restored(update_state.holding.bundle());
        let now = context.clock.now();
        if restored.is_empty() || resigner.pauses_restoring(now) {
            return;
        }
        let tenants = restored.len();
        match self.sign_restored(context, resigner, update_state, restored).await {
            Ok(()) => {
                let version = update_state.holding.signed().head.version;
                tracing::info!(
                    tenants,
                    version,
                    "the operator's bundle lacked changes of tenants; they are signed again"
                );
            }
            Err(failed) => resigner.note_failed_restoring(failed, now),
        }
    }

    /// Signs a bundle with the restored sections, and applies it.
    async fn sign_restored(
        &self,
        context: &Context,
        resigner: &Resigner,
        update_state: &mut UpdateState,
        restored: Vec<Restored>,
    ) -> Result<(), Failed> {
        let state = update_state.signer_state(context, &resigner.signer)?;
        let mut next =
            amendment(&update_state.raw.node, &update_state.holding.signed().head, &state).map_err(Failed::Hold)?;
        let mut pieces = Vec::new();
        for Restored { base, section } in restored {
            let bytes =
                encode_section(&section).map_err(|error| Failed::Fault(Fault::Unverified, error.to_string()))?;
            let digest = glocal_pki::sha256(&bytes);
            next.replace_section(&base, digest, section.id());
            pieces.push(EncodedSection { section: Arc::new(section), digest, bytes: bytes.into() });
        }
        let signed = update_state.sign(context, &resigner.signer, next, unix_now())?;
        let result = update_state.offer(context, signed, pieces, false).await;
        let recorded = self.record_result(update_state, result, context, "the re-signer");
        recorded.map(drop).map_err(|refused| Failed::Fault(Fault::NotTaken, refused.to_string()))
    }
}
