//! Checks that a connected client is still admitted, after a change of the bundle or the expiry of a certificate.

use glocal_core::access::identity::{Principal, leaf_name};
use glocal_core::deny::Deny;
use glocal_core::limits::BUNDLE_GRACE_SECONDS;
use glocal_core::time::Time;
use glocal_engine::session::mqtt::DisconnectKind;
use glocal_os::clock::unix_now;

use crate::context::Context;
use crate::trust::PeerChain;

/// Checks that the current bundle still admits a client at this node, with the same principal.
pub(super) fn check(context: &Context, chain: &PeerChain, admitted: &Principal) -> Result<(), Deny> {
    let principal = context.trust().retain_client(chain.certificates(), unix_now())?;
    if !principal.is_same_but_for_expiry(admitted) {
        return Err(Deny::CertRevoked);
    }
    context.trust().check_pause(principal.tenant())?;
    context.trust().check_region(&principal)?;
    let Some(tenant) = context.shared.tenant(principal.tenant().as_str()) else { return Ok(()) };
    tenant.seal().check_read()
}

/// Returns the kind of end for a device that [`check`] refuses. One that has only missed a routine rekey, or whose site
/// is paused, keeps its will, so that others learn that it is away.
pub(super) fn disconnect_kind(context: &Context, chain: &PeerChain, admitted: &Principal) -> DisconnectKind {
    // Only the fabric's own CAs name the controller.
    let of_fabric =
        chain.certificates().first().filter(|leaf| glocal_pki::controller::from_certificate(leaf).is_some());
    let leaf = of_fabric.and_then(|leaf| leaf_name(leaf).ok()).zip(admitted.issuer());
    let is_retired = leaf.is_some_and(|(leaf, issuer)| context.trust().bundle().has_retired_issuer(&leaf, issuer));
    let is_paused = check(context, chain, admitted) == Err(Deny::ShuttingDown);
    if is_retired || is_paused { DisconnectKind::Shutdown } else { DisconnectKind::Banned }
}

/// Returns the time from which [`check`] fails without any change, because the certificate or the bundle has expired.
pub(super) fn expires_at(context: &Context, principal: &Principal, now: Time) -> Time {
    let grace_end = context.trust().bundle().head().expires.0.saturating_add(BUNDLE_GRACE_SECONDS);
    let end = match principal.not_after() {
        Some(not_after) => not_after.0.min(grace_end),
        None => grace_end,
    };
    let left_seconds = end.saturating_sub(unix_now().0).max(0).unsigned_abs();
    // Expiries have whole seconds, so one more second ensures that the check finds them over.
    now.plus_millis(left_seconds.saturating_mul(1000).saturating_add(1000))
}
