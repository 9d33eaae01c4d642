//! Builds the topology of a simulated *fabric*, a set of brokers with the connections (*edges*) between them, and
//! starts a broker in it.

use std::sync::Arc;

use glocal_core::access::bundle::{EdgeEntry, Head, NodeEntry};
use glocal_core::control::Control;
use glocal_core::mesh::edge::{Edge, EdgeKey};
use glocal_core::name::{Label, NodeId, TenantId};
use glocal_core::policy::Policy;
use glocal_core::queue::sched::HdwrrConfig;
use glocal_core::tenant::Tenants;
use glocal_core::time::UnixTime;
use glocal_engine::driver::Driver;
use glocal_engine::shared::Shared;
use glocal_engine::shared::link::Link;

use crate::fake_link_crypto::FakeLinkCrypto;
use crate::graph::Ends;

/// Returns the head of a bundle with these brokers and edges.
pub(crate) fn head(name: &str, nodes: &[NodeId], edges: impl Iterator<Item = (Label, Ends)>) -> Option<Head> {
    let operator = TenantId::parse("ops").ok()?;
    let mut head = Head::empty(Label::parse(name).ok()?, UnixTime(0), UnixTime(1));
    head.nodes = nodes.iter().map(|node| NodeEntry::new(node.clone(), operator.clone(), Vec::new())).collect();
    for (name, [a, b]) in edges {
        head.edges.push(EdgeEntry { name, a: nodes.get(a)?.clone(), b: nodes.get(b)?.clone() });
    }
    Some(head)
}

/// Returns the head of a bundle with `nodes` brokers. All names have the same length.
pub(crate) fn large_head(name: &str, nodes: usize, edges: &[Ends]) -> Option<Head> {
    let nodes: Vec<NodeId> = (0..nodes).filter_map(|n| NodeId::parse(&format!("r/n{n:05}")).ok()).collect();
    let label = |(number, ends): (usize, &Ends)| Some((Label::parse(&format!("e{number:06}")).ok()?, *ends));
    head(name, &nodes, edges.iter().enumerate().filter_map(label))
}

/// Returns the edges of a broker in the order of their keys: first their indexes in the head, then the edges.
pub(crate) fn edges_of(head: &Head, node: &NodeId) -> (Vec<usize>, Vec<Arc<Edge>>) {
    let mut numbers = Vec::new();
    let mut edges = Vec::new();
    let attached = head.edges.iter().enumerate().filter(|(_, edge)| edge.a == *node || edge.b == *node);
    for (key, (number, edge)) in (0u32..).zip(attached) {
        let peer = if edge.a == *node { &edge.b } else { &edge.a };
        numbers.push(number);
        edges.push(Arc::new(Edge::new(EdgeKey(key), edge.name.clone(), peer.clone())));
    }
    (numbers, edges)
}

/// Returns a broker's key for the edge with index `edge` in the head. `edges` is the first result of [`edges_of`].
pub(crate) fn key_of(edges: &[usize], edge: usize) -> Option<EdgeKey> {
    edges.iter().position(|known| *known == edge).and_then(|at| u32::try_from(at).ok()).map(EdgeKey)
}

/// Starts a broker with all bridges down.
pub(crate) fn start(
    head: &Head,
    node: &NodeId,
    incarnation: u64,
    tenants: &Arc<Tenants>,
    edges: Vec<Arc<Edge>>,
    lanes: &HdwrrConfig,
) -> Option<(Arc<Shared>, Driver)> {
    let links = edges.iter().map(|edge| Arc::new(Link::new(Arc::clone(edge), lanes.clone()))).collect();
    let crypto = FakeLinkCrypto::boxed(node, incarnation);
    let control = Control::new(node, incarnation, head, Arc::clone(tenants), edges, crypto)?;
    let brokers = Arc::clone(control.brokers());
    let policy = Arc::new(Policy::new(1, Arc::clone(tenants)));
    let own = brokers.own()?;
    let shared = Arc::new(Shared::new(node.clone(), own, incarnation, head, policy, brokers, links, false));
    Some((Arc::clone(&shared), Driver::new(control, shared)))
}
