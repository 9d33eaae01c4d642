//! Applies the [safeguard](glocal_fabric::safeguard) of closed tenants to an administrator's request, before it is
//! sent.

use glocal_client::ConnectOptions;
use glocal_core::access::bundle::{Revocation, Section, TenantPart};
use glocal_core::access::identity::KeyId;
use glocal_core::name::{NodeId, TenantId};
use glocal_enroll::Chain;
use glocal_fabric::safeguard::{Consent, Protection};

use super::consent::refused;
use super::reach;

/// Refuses a request that replaces the tenant's `held` part by `next`, if it has hazards that `consent` does not
/// accept.
///
/// The sender is a working administrator, so the tenant can lose its last one only if the request revokes the sender.
/// In that case the controller is queried for the others. If it does not respond, the sender is assumed to be the only
/// one.
pub(crate) async fn check_request(
    options: &ConnectOptions,
    tenant: &TenantId,
    (held, next): (&TenantPart, &TenantPart),
    consent: &Consent,
) -> anyhow::Result<()> {
    // The sections exist only for this comparison, so the fields outside the tenant's part are placeholders.
    let before = Section::new(tenant.clone(), [0; 32]).with_part(held.clone(), 0);
    let after = before.with_part(next.clone(), 0);
    let added: Vec<_> = before.missing_revocations(&next.revocations).collect();
    let sender = revoked_sender(options, &added);
    let mut others = if sender.is_some() { reach::administrators(options).await } else { Vec::new() };
    others.retain(|place| Some(place) != sender.as_ref() && !added.iter().any(|one| revokes_identity(one, place)));

    let before = Protection { section: &before, acting: Vec::from_iter(sender) };
    let hazards = before.hazards(&Protection { section: &after, acting: others });
    consent.check(hazards).map_err(|hazards| refused(&hazards))
}

/// Returns the sender's identity if `revocations` cover its certificate.
fn revoked_sender(options: &ConnectOptions, revocations: &[&Revocation]) -> Option<NodeId> {
    let chain = Chain::of(options).ok()?;
    let leaf = chain.name();
    let covers = |revocation: &&Revocation| match revocation {
        Revocation::Serial { serial, .. } => *serial == leaf.serial,
        // This kind of revocation does not depend on the issuer's key, so any key id will do.
        Revocation::IssuedBefore { .. } => revocation.covers(leaf, KeyId([0; 32])),
    };
    if !revocations.iter().any(covers) {
        return None;
    }
    Some(NodeId::new(leaf.region.clone()?, leaf.agent.clone()?))
}

fn revokes_identity(revocation: &Revocation, place: &NodeId) -> bool {
    let Revocation::IssuedBefore { region, agent, .. } = revocation else { return false };
    region == place.region() && agent.as_ref().is_none_or(|agent| agent == place.agent())
}
