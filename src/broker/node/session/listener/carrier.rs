//! Transports of the NATS protocol, and the addresses that INFO lists for each.

use glocal_core::access::identity::Principal;
use glocal_wire::nats::ServerInfo;

use crate::context::Context;

/// Transport of the NATS protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Carrier {
    /// TLS over TCP, with either order of the handshake.
    Tcp,
    /// WebSocket over TLS.
    WebSocket,
}

/// Adds the addresses of other brokers that the client can use over the same transport.
pub(super) fn with_connect_urls(
    context: &Context,
    info: ServerInfo,
    principal: &Principal,
    carrier: Carrier,
) -> ServerInfo {
    let trust = context.trust();
    let tenant = principal.tenant().as_str();
    let addresses = trust.bundle().addresses_elsewhere(&context.shared.node, tenant, |clients| match carrier {
        Carrier::Tcp => clients.nats.as_ref(),
        Carrier::WebSocket => clients.nats_ws.as_ref(),
    });
    ServerInfo { connect_urls: addresses.into_iter().map(ToString::to_string).collect(), ..info }
}
