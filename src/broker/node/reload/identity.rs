//! Applies new root certificates, and this broker's renewed certificate, while it runs. New handshakes use the
//! certificate at once, and client sessions stay open.
//!
//! The certificate also certifies the *link key*, with which this broker signs link state. Connections to other brokers
//! stay open, unless the certificate has another key or another issuer.

use std::sync::Arc;

use glocal_core::mesh::topology::certificate_rank;
use glocal_os::clock::unix_now;

use crate::context::Context;
use crate::context::reloader::Reloader;
use crate::start::{self, StartError};
use crate::trust::{Trust, Usage, successors};

impl Reloader {
    /// Adds the root certificates that are new in the files. Returns true if there are any. No root is removed, because
    /// the bundle decides which roots are trusted.
    pub(super) async fn reload_roots(&self, context: &Context) -> bool {
        let update_state = self.update_lock.lock().await;
        let Ok(configured) = start::roots(&update_state.raw, unix_now()) else { return false };
        let Some(trust) = context.trust().with_roots(&configured, successors::read(&update_state.raw.state_dir)) else {
            return false;
        };
        put_in_force(context, trust);
        true
    }

    /// Applies the node's certificate and key, if the file contains another certificate than the current one.
    ///
    /// # Errors
    /// The reason for a refusal, with the file name.
    pub(super) async fn reload_identity(&self, context: &Context) -> Result<(), StartError> {
        // Only one update may run at a time. Otherwise a newer bundle could restore the old certificate.
        let update_state = self.update_lock.lock().await;
        let config = &update_state.raw;
        let trust = context.trust();
        let certificate = |source| StartError::Credential { key: "node_certificate", source };
        if trust.identity().is_in(&config.certificate_file()).map_err(certificate)? {
            return Ok(());
        }
        let identity = start::identity(config)?;
        let renewed = trust.renew(Arc::clone(trust.bundle()), start::trust_options(config), identity, unix_now());
        let renewed = renewed.map_err(|source| StartError::of_trust(config, source))?;
        renewed.unlock(&context.shared.tenants(), context.clock.now());
        put_in_force(context, renewed);
        // Connections to the controller must stop using the old certificate.
        context.changes.announce();
        Ok(())
    }
}

/// Starts a trust epoch. A new certificate must also certify a link key: either the current key, or the key of a new
/// incarnation.
pub(super) fn put_in_force(context: &Context, trust: Trust) {
    let before = context.trust();
    let trust = Arc::new(trust);
    context.trust.replace(Arc::clone(&trust));
    let (old, new) = (before.identity().chain(), trust.identity().chain());
    // The end of a rekey only reorders the certificates.
    if new.len() == old.len() && new.iter().all(|certificate| old.contains(certificate)) {
        return;
    }
    let is_old_still_admitted = trust.admit_broker(old, Usage::Server, unix_now()).is_ok();
    if is_old_still_admitted && certificate_rank(new) > certificate_rank(old) {
        context.bridges.later_incarnation.request_certification();
        let keys = [old, new].map(|chain| chain.first().and_then(|leaf| glocal_pki::key_of(leaf)));
        if keys[0] != keys[1] || old.get(1..) != new.get(1..) {
            tracing::info!("this broker has a new key or a new CA: its bridges reconnect");
            context.edges.list().iter().for_each(|status| status.end_bridge());
        }
    } else {
        context.bridges.later_incarnation.request_replacement(context.shared.incarnation());
    }
}
