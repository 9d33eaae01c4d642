//! Queue of requests to dial the *edges*, links to other brokers, that a reload has added.
//!
//! The queue avoids a cyclic dependency. A *bridge*, the connection of an edge, can receive a signed bundle with
//! further edges, so bridges use the reloader. The reloader starts no bridge itself.

use glocal_core::mesh::edge::EdgeKey;
use parking_lot::Mutex;
use tokio::sync::Notify;

/// Queue of edges that need a dialler. It stays short, because its reader waits for nothing else.
#[derive(Debug, Default)]
pub struct DialRequests {
    edges: Mutex<Vec<EdgeKey>>,
    added: Notify,
}

impl DialRequests {
    /// Requests a dialler for an edge.
    pub(crate) fn push(&self, edge: EdgeKey) {
        self.edges.lock().push(edge);
        self.added.notify_one();
    }

    /// Waits for requests, and takes all of them. Cancel-safe.
    pub(crate) async fn take(&self) -> Vec<EdgeKey> {
        self.added.notified().await;
        std::mem::take(&mut *self.edges.lock())
    }
}
