//! Lets a tenant's administrators change its *section*, the tenant's part of the bundle. The *re-signer*, the broker
//! that holds the signing key, verifies and signs these changes.
//!
//! Each tenant with administrators has a [`responder`], which receives their requests over the mesh. Changes are queued
//! here. Once a second, [`Reloader::administer`] checks them against the current sections, and signs all of them as one
//! new bundle. However many tenants there are, they thus cause at most one new bundle per [`TENANT_CHANGES_MS_MIN`].

mod differences;
pub(super) mod request;
mod responder;

use std::sync::Arc;

use glocal_core::access::bundle::{
    Bundle, EncodedSection, Revocation, SectionDigest, TenantAnswer, TenantChange, TenantRefusal, successor,
};
use glocal_core::access::identity::Principal;
use glocal_core::limits::{TENANT_CHANGES_MS_MIN, TENANT_PART_BYTES_MAX};
use glocal_core::name::TenantId;
use glocal_core::sender;
use glocal_core::time::Time;
use glocal_os::clock::unix_now;
use glocal_wire::bundle::{encode_answer, encode_section};

use crate::audit;
use crate::context::Context;
use crate::context::reloader::resigner::{Administration, Served, Waiting};
use crate::context::reloader::{Reloader, Resigner, UpdateState};

/// Time after the start of a re-signer in which it signs no changes, in milliseconds. Its bridges may first deliver a
/// newer bundle.
const TENANT_CHANGES_SETTLE_MS: u64 = 5_000;

impl Administration {
    /// Starts a responder for each tenant that this node serves and that has none yet.
    fn start_responders(&self, context: &Context) {
        let bundle = Arc::clone(context.trust().bundle());
        let mut served = self.served.lock();
        // The list of tenants is computed only once for each bundle.
        if served.bundle.as_ptr() != Arc::as_ptr(&bundle) {
            let tenants = bundle.sections().map(|section| &section.tenant);
            let tenants = tenants.filter(|tenant| signs_changes_of(&bundle, context, tenant)).cloned().collect();
            *served = Served { bundle: Arc::downgrade(&bundle), tenants };
        }
        for tenant in &served.tenants {
            if self.responders.lock().insert(tenant.clone()) {
                context.tasks.spawn(context.turns.run(responder::serve(context.clone(), tenant.clone())));
            }
        }
    }
}

/// Returns true if this node signs the changes of the tenant's administrators.
fn signs_changes_of(bundle: &Bundle, context: &Context, tenant: &TenantId) -> bool {
    bundle.head().resigner.as_ref() == Some(&context.shared.node)
        && bundle.section(tenant.as_str()).is_some_and(|section| {
            // The administrators of a tenant that is sealed against this node use the controller's port instead.
            !section.administrators.agents.is_empty() && !section.is_sealed_against(&context.shared.node)
        })
}

impl Reloader {
    /// Starts the missing responders, and signs the changes that wait.
    pub(crate) async fn administer(&self, context: &Context) {
        let Some(resigner) = self.resigner() else { return };
        let now = context.clock.now();
        if now < Time::from_millis(TENANT_CHANGES_SETTLE_MS) {
            return;
        }
        let administration = &resigner.administration;
        administration.start_responders(context);
        if now < *administration.not_before.lock() {
            return;
        }
        let waiting = std::mem::take(&mut *administration.waiting.lock());
        if !waiting.is_empty() {
            self.apply_changes(context, resigner, waiting).await;
            *administration.not_before.lock() = now.plus_millis(TENANT_CHANGES_MS_MIN);
        }
    }

    /// Signs the changes that are allowed, and sends each administrator the result.
    async fn apply_changes(&self, context: &Context, resigner: &Resigner, waiting: Vec<Waiting>) {
        let mut update_state = self.update_lock.lock().await;
        let mut changes = Vec::new();
        let mut allowed = Vec::new();
        for Waiting { administrator, change, extra_revocations: further, done } in waiting {
            // The responder and the controller's port can each deliver a change of the same section. Only the first can
            // replace that section.
            if changes.iter().any(|(base, _)| *base == change.base) {
                drop(done.send(Err(TenantRefusal::Outdated.to_string())));
                continue;
            }
            match changed_section(update_state.holding.bundle(), &administrator, &change, &further) {
                Ok(piece) => {
                    let old = update_state.holding.bundle().section(administrator.tenant().as_str());
                    let items = old.map(|old| differences::describe(old, &piece.section)).unwrap_or_default();
                    changes.push((change.base, piece));
                    allowed.push((administrator, items, done));
                }
                // The send fails harmlessly if the administrator no longer waits.
                Err(refusal) => drop(done.send(Err(refusal))),
            }
        }
        if allowed.is_empty() {
            return;
        }
        let result = self.sign_changes(context, resigner, &mut update_state, changes).await;
        if let Err(error) = &result {
            tracing::error!("changes of tenants were not signed: {error}");
        }
        for (administrator, items, done) in allowed {
            if result.is_ok() {
                let tenant = administrator.tenant();
                let version = update_state.holding.signed().head.version;
                tracing::info!(%tenant, version, "an administrator has changed the tenant's rules: {administrator}");
                audit::log(&format!("administrator {}", sender::value_of(&administrator)), unix_now(), &items);
            }
            drop(done.send(result.clone()));
        }
    }

    /// Signs the bundle with these sections, each with the digest of the one that it replaces, and applies it.
    async fn sign_changes(
        &self,
        context: &Context,
        resigner: &Resigner,
        update_state: &mut UpdateState,
        changes: Vec<(SectionDigest, EncodedSection)>,
    ) -> Result<(), String> {
        let state = update_state.signer_state(context, &resigner.signer).map_err(|error| error.to_string())?;
        let now = unix_now();
        let next = successor(&update_state.raw.node, &update_state.holding.signed().head, &state, now);
        let mut next = next.map_err(|hold| hold.to_string())?;
        for (old, piece) in &changes {
            next.replace_section(old, piece.digest, piece.section.id());
        }
        let signed = update_state.sign(context, &resigner.signer, next, now).map_err(|error| error.to_string())?;
        let pieces = changes.into_iter().map(|(_, piece)| piece).collect();
        let result = update_state.offer(context, signed, pieces, false).await;
        self.record_result(update_state, result, context, "the re-signer")
            .map(drop)
            .map_err(|refused| refused.to_string())
    }
}

/// Returns the changed section of the administrator's tenant. Its rules and grants must fit into one response, so that
/// administrators can always read them. The administrators' revocations also count against this limit, because they
/// stay in every later bundle.
fn changed_section(
    bundle: &Bundle,
    administrator: &Principal,
    change: &TenantChange,
    further: &[Revocation],
) -> Result<EncodedSection, String> {
    let section = bundle.section_after_change(administrator, change, further, unix_now());
    let section = section.map_err(|refusal| refusal.to_string())?;
    // The largest version gives the longest possible encoding.
    let answer = TenantAnswer { version: u64::MAX, digest: change.base, part: section.rules_part() };
    let rules_bytes = encode_answer(&Ok(answer)).map_err(|error| error.to_string())?.len() as u64;
    let revocation_bytes = section.administrators.revocation_bytes();
    if rules_bytes + revocation_bytes > TENANT_PART_BYTES_MAX as u64 {
        return Err(format!(
            "administrators have {TENANT_PART_BYTES_MAX} bytes, but rules and grants would take {rules_bytes}, and their \
                 revocations {revocation_bytes}; remove rules, or ask the operator to revoke"
        ));
    }
    let bytes = encode_section(&section).map_err(|error| error.to_string())?;
    Ok(EncodedSection { section: Arc::new(section), digest: glocal_pki::sha256(&bytes), bytes: bytes.into() })
}
