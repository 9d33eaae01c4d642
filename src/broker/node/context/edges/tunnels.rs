//! Counts and limits the open *tunnels*, TCP connections that carry QUIC between brokers. Each takes memory and a file
//! descriptor, so a peer may hold only as many as its links to this broker can need.

use std::collections::BTreeMap;
use std::sync::Arc;

use glocal_core::name::NodeId;
use glocal_core::quota::memory::SetAside;
use glocal_engine::shared::Shared;
use glocal_os::gauge::Gauge;
use parking_lot::Mutex;

use super::status::EdgeStatuses;
use crate::limits::{TUNNEL_BYTES, TUNNELS_PER_CONNECTION_MAX};

/// Open tunnels of the node.
#[derive(Debug, Default)]
pub struct Tunnels {
    open: Gauge,
    /// Number of tunnels that each peer has dialled.
    accepted: Mutex<BTreeMap<NodeId, usize>>,
}

impl Tunnels {
    /// Returns the number of open tunnels, including those that are closing.
    pub fn open_count(&self) -> usize {
        self.open.value()
    }
}

/// Guard that counts one open tunnel and reserves its memory.
pub(crate) struct TunnelSlot {
    tunnels: Arc<Tunnels>,
    dialler: Option<NodeId>,
    _memory: SetAside,
}

impl TunnelSlot {
    /// Counts a tunnel that this node has dialled.
    pub(crate) fn dialled(tunnels: &Arc<Tunnels>, shared: &Shared) -> Self {
        Self::new(tunnels, shared, None)
    }

    /// Counts a tunnel that a peer has dialled. Returns `None` if the peer has too many.
    pub(crate) fn accepted(
        tunnels: &Arc<Tunnels>,
        shared: &Shared,
        edges: &EdgeStatuses,
        peer: &NodeId,
    ) -> Option<Self> {
        let held_max = connections_with(edges, peer) * TUNNELS_PER_CONNECTION_MAX;
        let mut accepted = tunnels.accepted.lock();
        let held = accepted.entry(peer.clone()).or_default();
        if *held >= held_max {
            return None;
        }
        *held += 1;
        Some(Self::new(tunnels, shared, Some(peer.clone())))
    }

    fn new(tunnels: &Arc<Tunnels>, shared: &Shared, dialler: Option<NodeId>) -> Self {
        tunnels.open.add();
        let memory = shared.tenants().memory().set_aside(TUNNEL_BYTES);
        Self { tunnels: Arc::clone(tunnels), dialler, _memory: memory }
    }
}

impl Drop for TunnelSlot {
    fn drop(&mut self) {
        self.tunnels.open.subtract();
        let Some(peer) = &self.dialler else { return };
        let mut accepted = self.tunnels.accepted.lock();
        let held = accepted.remove(peer).unwrap_or_default();
        if held > 1 {
            accepted.insert(peer.clone(), held - 1);
        }
    }
}

/// Returns the number of connections that the edges with a peer need. It is at least 1, so that a peer can learn why it
/// has no bridge.
fn connections_with(edges: &EdgeStatuses, peer: &NodeId) -> usize {
    let statuses = edges.list();
    let edges = statuses.iter().map(|status| status.edge()).filter(|edge| edge.peer() == peer);
    let connections: usize = edges.map(|edge| if edge.is_dedicated() { 1 + edge.accepted().len() } else { 1 }).sum();
    connections.max(1)
}
