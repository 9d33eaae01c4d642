//! Keeps a connection to the controller between two of a broker's regular calls, as long as nothing changes on which
//! its handshake rests.

use glocal_enroll::{Controller, KeptConnection};
use glocal_node::context::Context;
use tokio::sync::watch;

pub(super) struct Kept {
    connection: KeptConnection,
    /// Changes of bundle, certificate and configuration.
    changes: watch::Receiver<u64>,
}

impl Kept {
    pub(super) fn new(context: &Context) -> Self {
        Self { connection: KeptConnection::default(), changes: context.changes.subscribe() }
    }

    /// Returns a controller whose calls share the connection. Behind a metered edge they do not, because a NAT forgets
    /// an idle one.
    pub(super) fn share(&mut self, context: &Context, controller: Controller) -> Controller {
        let is_metered = context.edges.list().iter().any(|status| status.edge().is_metered());
        if self.changes.borrow_and_update().has_changed() || is_metered {
            self.connection.clear();
        }
        if is_metered { controller } else { controller.keeping(&self.connection) }
    }
}
