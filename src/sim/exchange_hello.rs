//! Simulates the handshake of a new connection between brokers, in which they agree on the tenants that it may carry.
//! Both sides send a MAC for each of their allowed tenants, using the engine's functions.

use glocal_core::keys::TenantKey;
use glocal_core::mesh::edge::TenantSet;
use glocal_core::time::Time;
use glocal_engine::bridge::allowance::Allowance;
use glocal_engine::bridge::handshake::{Mac, PeerSet, allowed_frames};

use crate::oracle::{Violation, ensure};
use crate::plan::{PlannedEdge, Tenants};
use crate::random::Trace;

/// Exchanges allowed sets and returns the tenants that end `side` of `edge` computes for the bridge. Fails if the
/// result differs from the plan.
pub(crate) fn exchange_allowed(edge: &PlannedEdge, side: usize, bridge: u64) -> Result<TenantSet, Violation> {
    let local = |side: usize| -> Tenants {
        let configured = edge.configured.get(side);
        edge.bundle.iter().filter(|t| configured.is_some_and(|c| c.contains(t))).copied().collect()
    };
    let mut peer = PeerSet::default();
    for frame in allowed_frames(local(1 - side).iter().map(|t| tenant_mac(bridge, *t)).collect()) {
        peer.add(frame).map_err(|error| Violation(format!("handshake: {error}")))?;
    }
    ensure!(peer.is_complete(), "the allowed set has no end");
    let key = |tenant: usize| u32::try_from(tenant).map(TenantKey).unwrap_or(TenantKey(u32::MAX));
    let own = local(side).iter().map(|t| (key(*t), tenant_mac(bridge, *t))).collect();
    let effective = Allowance::agreed(own, peer, 0, Time(0)).accepted_tenants();
    let expected: TenantSet = edge.effective().into_iter().map(key).collect();
    ensure!(effective == expected, "edge {} may carry {effective:?}, not {expected:?}", edge.name);
    Ok(effective)
}

/// Returns a tenant's MAC for one connection. A real node uses an HMAC; the simulation uses a fast hash.
fn tenant_mac(bridge: u64, tenant: usize) -> Mac {
    let mut trace = Trace::default();
    trace.number(bridge);
    trace.number(tenant as u64);
    let mut mac = [0; 16];
    for (slot, byte) in mac.iter_mut().zip(trace.hash().to_le_bytes()) {
        *slot = byte;
    }
    mac
}
