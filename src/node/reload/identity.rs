//! Applies a renewed certificate of this node while it runs. New handshakes use it at once. It also certifies the link
//! key of the node's next incarnation, for which bridges are dialled again. Sessions stay open.

use std::sync::Arc;

use super::put_in_force;
use crate::context::Context;
use crate::context::reloader::Reloader;
use crate::start::{self, StartError};
use crate::trust::unix_now;

impl Reloader {
    /// Applies the node's certificate and key, if the file contains another certificate than the current one.
    ///
    /// # Errors
    /// The reason for a refusal, with the file name.
    pub(super) async fn reload_identity(&self, context: &Context) -> Result<(), StartError> {
        // Only one update may run at a time. Otherwise a newer bundle could restore the old certificate.
        let held = self.held.lock().await;
        let config = &held.raw;
        let trust = context.trust();
        let certificate = |source| StartError::Credential { key: "node_certificate", source };
        if trust.identity().is_in(&config.node_certificate).map_err(certificate)? {
            return Ok(());
        }
        let identity = start::identity(config)?;
        let renewed = trust.renew(Arc::clone(trust.bundle()), start::options(config), identity, unix_now());
        let renewed = renewed.map_err(|source| StartError::of_trust(config, source))?;
        renewed.unlock(&context.shared.tenants(), context.clock.now());
        put_in_force(context, renewed);
        Ok(())
    }
}
