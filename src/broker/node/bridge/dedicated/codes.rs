//! Derives the codes that bind a tenant's own QUIC connection to the *bridge*, the main connection between two brokers.
//! All codes derive from keys that TLS exports (RFC 8446 section 7.5). They are valid on one connection only, and do
//! not reveal the tenant's name.
//!
//! A broker's name and certificate do not prove that it holds the bridge: a tenant's certificate has its own key, and
//! two brokers may share a name. TLS must choose a certificate before the first frame, so the dialler requests the
//! tenant's certificate by a server name that is derived from the bridge's secret.

use aws_lc_rs::hmac;
use glocal_core::keys::TenantKey;
use glocal_core::text::hex;
use glocal_engine::bridge::handshake::Mac;
use glocal_engine::shared::link::Link;

use crate::bridge::allowed::{self, EXPORTER_LABEL, code_of, exported_key, own_macs};
use crate::bridge::ended::Ended;
use crate::context::Context;
use crate::context::edges::attach::AttachPoint;

/// Label of the key that proves that a tenant's connection belongs to a bridge.
const PROOF_LABEL: &[u8] = b"EXPORTER-glocal-tenant-connection";
/// Label of the key for server names, by which the dialler requests certificates of tenants.
const NAME_LABEL: &[u8] = b"EXPORTER-glocal-tenant-name";

/// Returns the tenant's code on its own connection.
pub(super) fn tenant_code(link: &Link, connection: &quinn::Connection, tenant: &str) -> Result<Mac, Ended> {
    Ok(code_of(&exported_key(connection, EXPORTER_LABEL, link)?, tenant))
}

/// Returns the tenant with this code, if this side allows it on the edge.
pub(super) fn tenant_of(
    context: &Context,
    link: &Link,
    connection: &quinn::Connection,
    code: &Mac,
) -> Option<TenantKey> {
    let own = own_macs(context, link, connection).ok()?;
    own.into_iter().find(|(_, mac)| mac == code).map(|(tenant, _)| tenant)
}

/// Returns the proof that a connection belongs to the bridge. Only the bridge's two brokers can compute it.
pub(super) fn proof(point: &AttachPoint, link: &Link, connection: &quinn::Connection) -> Result<[u8; 32], Ended> {
    let key = exported_key(&point.connection, PROOF_LABEL, link)?;
    let tag = hmac::sign(&key, &connection_secret(link, connection)?);
    Ok(tag.as_ref().first_chunk::<32>().copied().unwrap_or_default())
}

/// Returns true if the proof is valid for this connection.
pub(super) fn is_valid_proof(
    point: &AttachPoint,
    link: &Link,
    connection: &quinn::Connection,
    received: &[u8; 32],
) -> bool {
    let Ok(key) = exported_key(&point.connection, PROOF_LABEL, link) else { return false };
    let Ok(exported) = connection_secret(link, connection) else { return false };
    // `verify` compares in constant time, unlike `==` on the result of `proof`.
    hmac::verify(&key, &exported, received).is_ok()
}

fn connection_secret(link: &Link, connection: &quinn::Connection) -> Result<[u8; 32], Ended> {
    allowed::export_secret(connection, PROOF_LABEL, link)
}

/// Returns the server name by which the dialler requests the certificate of a tenant.
pub(super) fn server_name(point: &AttachPoint, link: &Link, tenant: &str) -> Option<String> {
    let key = exported_key(&point.connection, NAME_LABEL, link).ok()?;
    let name = hex(&code_of(&key, tenant));
    Some(format!("{name}.tenant.glocal"))
}
