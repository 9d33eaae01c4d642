//! Reuses one connection for a broker's regular calls to the controller. The connection is dropped when the bundle,
//! certificate or configuration changes, because its TLS handshake depends on them.

use glocal_enroll::{Controller, KeptConnection};
use glocal_node::context::Context;
use tokio::sync::watch;

/// The reused connection, which is opened by the first call.
pub(super) struct ReusedConnection {
    connection: KeptConnection,
    /// Changes of bundle, certificate and configuration.
    changes: watch::Receiver<u64>,
}

impl ReusedConnection {
    pub(super) fn new(context: &Context) -> Self {
        Self { connection: KeptConnection::default(), changes: context.changes.subscribe() }
    }

    /// Returns a controller client that reuses the connection. Behind a metered edge the connection is not reused,
    /// because a NAT drops idle connections.
    pub(super) fn share(&mut self, context: &Context, controller: Controller) -> Controller {
        let is_metered = context.edges.list().iter().any(|status| status.edge().is_metered());
        if self.changes.borrow_and_update().has_changed() || is_metered {
            self.connection.clear();
        }
        if is_metered { controller } else { controller.keeping(&self.connection) }
    }
}
