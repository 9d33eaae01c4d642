//! Accepts *tunnels* from other brokers: TLS connections over TCP, each of which carries one QUIC connection.

use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use glocal_core::deny::Deny;
use glocal_core::limits::HANDSHAKE_MS_MAX;
use glocal_core::name::NodeId;
use glocal_net::handshakes::{HandshakeSlot, Handshakes};
use glocal_net::tunnel::{self, Tunnel};
use glocal_os::clock::unix_now;
use tokio::net::TcpStream;
use tokio_rustls::TlsAcceptor;

use super::{count_failure, dispatch_first_frame, identify, refuse_certificate};
use crate::bridge::carrier::Carrier;
use crate::context::Context;
use crate::context::edges::status::Transport;
use crate::context::edges::tunnels::TunnelSlot;
use crate::limits::{BRIDGE_HANDSHAKES_MAX, QUIC_HANDSHAKE_BYTES};
use crate::trust::Usage;
use crate::trust::tls::{self, ALPN_TUNNEL, TlsError};

type Error = Box<dyn std::error::Error + Send + Sync>;

/// Settings of a tunnel's two handshakes: the outer TLS handshake and the inner QUIC handshake.
#[derive(Clone)]
pub(crate) struct TunnelServer {
    outer: TlsAcceptor,
    inner: quinn::ServerConfig,
}

impl TunnelServer {
    pub(crate) fn new(context: &Context) -> Result<Self, TlsError> {
        let mut inner = tls::bridge_server_config(&context.trust, Arc::clone(&context.bridges.certificates))?;
        // Only the first QUIC connection is accepted. One more may wait with a limited buffer, and others are refused.
        inner.transport_config(Arc::new(tls::tunnel_transport()?)).max_incoming(1);
        Ok(Self { outer: tls::tunnel_server_config(&context.trust)?.into(), inner })
    }

    /// Accepts tunnels until the node stops. Their handshakes have a separate limit.
    pub(crate) async fn serve(self, context: Context) {
        let memory = Arc::clone(context.shared.tenants().memory());
        let handshakes = Handshakes::new(context.clock).charged_to(&memory, QUIC_HANDSHAKE_BYTES);
        while let Some((stream, remote)) = context.ports.arrivals.tunnels.next(&context.stop).await {
            let places_max = context.ports.descriptors.places().handshakes.min(BRIDGE_HANDSHAKES_MAX);
            let Some(place) = handshakes.enter(remote, places_max).await else {
                context.counters.connections_refused.add(1);
                continue;
            };
            // The hello has arrived.
            place.on_data();
            context.tasks.spawn(self.clone().carry(context.clone(), stream, place));
        }
    }

    async fn carry(self, context: Context, stream: TcpStream, place: Box<HandshakeSlot>) {
        let failed = |why: &dyn Display| count_failure(&context, place.remote(), why);
        let opened = place.step(Duration::from_millis(HANDSHAKE_MS_MAX), Box::pin(self.open(&context, stream))).await;
        let (tunnel, peer, connection) = match opened {
            Ok(Ok(opened)) => opened,
            Ok(Err(error)) => return failed(&error),
            Err(unfinished) => return failed(&unfinished),
        };
        let Some((chain, principal)) = identify(&context, &connection) else { return };
        // Both handshakes must authenticate the same broker, or one broker's tunnels would count against another's
        // limit.
        if principal.node() != Some(&peer) {
            return refuse_certificate(&context, &connection, Deny::UnknownNode);
        }
        let carrier = Carrier { transport: Transport::Tcp, tunnel: Some(Arc::new(tunnel)), address: None };
        Box::pin(dispatch_first_frame(&context, connection, carrier, chain, principal, place)).await;
    }

    /// Performs both handshakes. Also returns the broker that the outer handshake has authenticated.
    async fn open(self, context: &Context, stream: TcpStream) -> Result<(Tunnel, NodeId, quinn::Connection), Error> {
        let (stream, ends) = tunnel::prepare(stream)?;
        let stream = self.outer.accept(stream).await?;
        let (_, session) = stream.get_ref();
        tls::require_alpn(session.alpn_protocol(), Some(ALPN_TUNNEL)).map_err(Deny::template)?;
        let chain = session.peer_certificates().unwrap_or_default();
        let principal = context.trust().identify_node(chain, Usage::Client, unix_now()).map_err(Deny::template)?;
        let peer = principal.node().ok_or("no broker name")?.clone();
        let Some(counted) = TunnelSlot::accepted(&context.bridges.tunnels, &context.shared, &context.edges, &peer)
        else {
            if context.may_log_unknown_peer() {
                tracing::warn!(%peer, "tunnel refused: this peer holds more tunnels than its edges need");
            }
            return Err("too many tunnels".into());
        };
        let mut inner = self.inner;
        let tunnel = Tunnel::start(stream, ends, Some(inner.clone()), &context.tasks, counted)?;
        let incoming = tunnel.endpoint().accept().await.ok_or("the tunnel has ended")?;
        let mut transport = tls::tunnel_transport()?;
        tls::pace::apply_requested_timers(&mut transport, &incoming)?;
        inner.transport_config(Arc::new(transport));
        let connection = incoming.accept_with(Arc::new(inner))?.await?;
        tunnel.established(&connection);
        Ok((tunnel, peer, connection))
    }
}
