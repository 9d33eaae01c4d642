//! Decides whether an open connection to another broker may stay.
//!
//! A broker that renews its certificate keeps its key, and its connections. Its link state announces the new
//! certificate, which takes the place of the handshake's certificate when that expires.

use glocal_core::access::identity::Principal;
use glocal_core::deny::Deny;
use glocal_os::clock::unix_now;

use crate::context::Context;
use crate::context::edges::status::EdgeStatus;
use crate::trust::{PeerChain, Usage};

/// Returns the principal of the peer that has presented `chain` in its handshake.
pub(super) fn check(
    context: &Context,
    status: &EdgeStatus,
    chain: &PeerChain,
    usage: Usage,
) -> Result<Principal, Deny> {
    let trust = context.trust();
    let now = unix_now();
    let retained = trust.retain_node(chain.certificates(), usage, now);
    if !matches!(retained, Err(Deny::CertExpired)) {
        return retained;
    }
    // The handshake has proved possession of this key only.
    let renewed = status.announced_chain.lock().clone().filter(|renewed| renewed.leaf_key() == chain.leaf_key());
    let principal = trust.retain_node(renewed.ok_or(Deny::CertExpired)?.certificates(), usage, now)?;
    if principal.node() == Some(status.edge().peer()) { Ok(principal) } else { Err(Deny::CertExpired) }
}
