//! Exchanges the *allowed sets* of two connected brokers: the tenants whose messages each broker allows on the bridge.
//!
//! A set contains HMACs instead of names, under a key that TLS exports. A broker therefore recognises only the tenants
//! whose ids it already knows.

use aws_lc_rs::hmac;
use glocal_core::keys::TenantKey;
use glocal_engine::bridge::allowance::Allowance;
use glocal_engine::bridge::handshake::{Mac, PeerSet, allowed_frames};
use glocal_engine::shared::link::Link;
use glocal_wire::control::Control;

use super::control_stream::ControlStream;
use super::ended::{Ended, reported_by_peer};
use crate::context::Context;
use crate::context::edges::status::Failure;

/// Label of the exported key for the codes of allowed tenants (RFC 8446 section 7.5).
pub(super) const EXPORTER_LABEL: &[u8] = b"EXPORTER-glocal-allowed-set";

/// Exchanges the allowed sets of both sides.
pub(super) async fn exchange_allowed(
    context: &Context,
    link: &Link,
    connection: &quinn::Connection,
    control: &mut ControlStream,
) -> Result<Allowance, Ended> {
    // Read the epoch before the set, so that a change in between is noticed.
    let revision = context.shared.policy().epoch();
    let own = own_macs(context, link, connection)?;
    for frame in allowed_frames(own.iter().map(|(_, mac)| *mac).collect()) {
        control.writer.send(&frame.into()).await?;
    }
    let mut peer = PeerSet::default();
    while !peer.is_complete() {
        match control.reader.receive().await? {
            Control::AllowedSet(frame) => peer.add(frame)?,
            Control::BridgeError(error) => return Err(reported_by_peer(&error)),
            other => return Err(Ended::new(Failure::Fault, format!("unexpected {}", other.name()))),
        }
    }
    Ok(Allowance::agreed(own, peer, revision, context.clock.now()))
}

/// Returns the tenants that configuration and bundle allow here, each with its code under this connection's key.
pub(super) fn own_macs(
    context: &Context,
    link: &Link,
    connection: &quinn::Connection,
) -> Result<Vec<(TenantKey, Mac)>, Ended> {
    let key = exported_key(connection, EXPORTER_LABEL, link)?;
    let name = link.edge().name();
    let config = context.config();
    let trust = context.trust();
    let configured = config.edges.iter().find(|edge| edge.name == *name);
    let tenants = context.shared.tenants();
    let allowed = tenants.iter().filter(|tenant| {
        trust.bundle().edge_allows(name, tenant.id().as_str())
            && configured.is_some_and(|edge| edge.tenants.matches(tenant.id()))
    });
    Ok(allowed.map(|tenant| (tenant.key(), code_of(&key, tenant.id().as_str()))).collect())
}

/// Exports keying material for this edge from TLS.
pub(super) fn export_secret(connection: &quinn::Connection, label: &[u8], link: &Link) -> Result<[u8; 32], Ended> {
    let mut secret = [0; 32];
    let edge = link.edge().name().as_str().as_bytes();
    match connection.export_keying_material(&mut secret, label, edge) {
        Ok(()) => Ok(secret),
        Err(_) => Err(Ended::new(Failure::Handshake, "the connection exports no key")),
    }
}

/// Exports the keying material as an HMAC key.
pub(super) fn exported_key(connection: &quinn::Connection, label: &[u8], link: &Link) -> Result<hmac::Key, Ended> {
    Ok(hmac::Key::new(hmac::HMAC_SHA256, &export_secret(connection, label, link)?))
}

/// Returns a tenant's code, an HMAC of its id.
pub(super) fn code_of(key: &hmac::Key, tenant: &str) -> Mac {
    hmac::sign(key, tenant.as_bytes()).as_ref().first_chunk::<16>().copied().unwrap_or_default()
}
