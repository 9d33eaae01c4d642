//! Connects to another broker through a *tunnel*: it opens TLS over TCP, directly or through the HTTP proxy, and then
//! QUIC inside it.

use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use glocal_client::dial;
use glocal_config::Config;
use glocal_core::limits::HANDSHAKE_MS_MAX;
use glocal_core::name::{HostPort, NodeId};
use glocal_net::tunnel::{Tunnel, TunnelAddresses, prepare};
use rustls_pki_types::ServerName;
use tokio_rustls::TlsConnector;

use crate::bridge::carrier::Carrier;
use crate::bridge::ended::{Ended, NO_TUNNELS, of_handshake};
use crate::context::Context;
use crate::context::edges::status::{Failure, Transport};
use crate::context::edges::tunnels::TunnelSlot;
use crate::trust::tls::pace::{self, PacketTransport, Timers};
use crate::trust::tls::{self, ALPN_TUNNEL};

/// Returns true if a tunnel to this address leads through the proxy.
pub(super) fn is_proxied(config: &Config, address: &HostPort) -> bool {
    config.proxy.as_ref().is_some_and(|proxy| proxy.serves(address.host(), address.port()))
}

/// Connects to `peer` through a new tunnel. `inner` and `name` are the QUIC configuration and the server name, as for a
/// dial over UDP.
pub(in super::super) async fn connect(
    context: &Context,
    peer: &NodeId,
    address: &HostPort,
    mut inner: quinn::ClientConfig,
    name: &str,
    timers: Timers,
) -> Result<(quinn::Connection, Carrier), Ended> {
    pace::request_timers(&mut inner, PacketTransport::Tunnel, timers).map_err(|error| unreachable(&error))?;
    let config = context.config();
    // QUIC starts only after the TCP and TLS handshakes, so that their duration does not count against its timers.
    let (tunnel, ends) = Box::pin(open(context, &config, peer, address)).await?;
    let connected = super::connect(tunnel.endpoint(), inner, ends.remote, name).await;
    let connected = connected.unwrap_or_else(|| Err(unreachable(&"no answer inside the tunnel")));
    if let Ok(connection) = &connected {
        tunnel.established(connection);
    }
    let transport = if is_proxied(&config, address) { Transport::TcpProxy } else { Transport::Tcp };
    let carrier = Carrier { transport, tunnel: Some(Arc::new(tunnel)), address: Some(address.clone()) };
    let connection = connected.map_err(|ended| carrier.explain(ended))?;
    Ok((connection, carrier))
}

/// Opens the TCP connection, performs the TLS handshake, and starts the tunnel on it.
async fn open(
    context: &Context,
    config: &Config,
    peer: &NodeId,
    address: &HostPort,
) -> Result<(Tunnel, TunnelAddresses), Ended> {
    let outer = tls::tunnel_client_config(&context.trust, peer.clone()).map_err(|error| unreachable(&error))?;
    let name = ServerName::try_from(address.host().to_owned()).map_err(|error| unreachable(&error))?;
    let stream = dial::connect(address.host(), address.port(), config.proxy.as_ref())
        .await
        .map_err(|error| Ended::new(if error.is_of_proxy() { Failure::Proxy } else { Failure::Unreachable }, error))?;
    let (stream, ends) = prepare(stream).map_err(|error| unreachable(&error))?;
    let handshake = TlsConnector::from(outer).connect(name, stream);
    let stream = match tokio::time::timeout(Duration::from_millis(HANDSHAKE_MS_MAX), handshake).await {
        Ok(result) => result.map_err(|error| of_handshake(&error))?,
        Err(_elapsed) => return Err(of_handshake(&std::io::ErrorKind::TimedOut.into())),
    };
    tls::require_alpn(stream.get_ref().1.alpn_protocol(), Some(ALPN_TUNNEL)).map_err(|_| unreachable(&NO_TUNNELS))?;
    let slot = TunnelSlot::dialled(&context.bridges.tunnels, &context.shared);
    let tunnel = Tunnel::start(stream, ends.clone(), None, &context.tasks, slot);
    Ok((tunnel.map_err(|error| unreachable(&error))?, ends))
}

fn unreachable(why: &dyn Display) -> Ended {
    Ended::new(Failure::Unreachable, why)
}
