//! Listener for NATS clients over WebSocket. It uses the same TLS and the same state machine as NATS over TCP, with
//! binary messages.
//!
//! A browser presents its client certificate for every page that opens a WebSocket, including pages of other origins. A
//! request with an origin is therefore refused unless the configuration lists this origin.

use std::sync::Arc;
use std::time::Duration;

use glocal_core::access::identity::Principal;
use glocal_core::deny::Escaped;
use glocal_core::limits::HANDSHAKE_MS_MAX;
use glocal_engine::session::nats::{Listening, NatsSession, info};
use glocal_net::handshakes::HandshakeSlot;
use glocal_net::websocket::{self, Frames, Service};
use glocal_os::random::rand_u64;
use tokio::net::TcpStream;
use tokio_rustls::TlsAcceptor;

use super::carrier::{Carrier, with_connect_urls};
use super::{result_of_step, tls_handshake};
use crate::context::Context;
use crate::session;

const NATS: Service = Service { name: "NATS", subprotocols: &[] };

/// Performs the TLS and WebSocket handshakes with one client, and runs its session.
pub(super) async fn handshake(
    context: Context,
    acceptor: TlsAcceptor,
    listening: Arc<Listening>,
    stream: TcpStream,
    slot: Box<HandshakeSlot>,
) {
    let remote = slot.remote();
    let timeout = Duration::from_millis(HANDSHAKE_MS_MAX);
    let client = tls_handshake(&context, &acceptor, stream, &slot, timeout, None, |_| ()).await;
    let Some((mut stream, chain, principal)) = client else { return };
    let upgrade = Box::pin(websocket::accept(&mut stream, NATS, |caller| {
        is_origin_allowed(&context, &principal, caller.origins)
    }));
    let Some(()) = result_of_step(&context, &slot, slot.step(timeout, upgrade).await) else { return };
    let info = info(&context.shared, &listening, rand_u64(), &remote.ip().to_string());
    let info = with_connect_urls(&context, info, &principal, Carrier::WebSocket);
    let shared = Arc::clone(&context.shared);
    let now = context.clock.now();
    let machine = NatsSession::new(shared, principal, info, true, Some(remote));
    session::run(context, Frames::new(stream), machine, chain, slot, now, 0).await;
}

/// Returns false for requests from pages whose origin is not in the configuration.
fn is_origin_allowed(context: &Context, principal: &Principal, origins: &[&[u8]]) -> bool {
    let Some((origin, others)) = origins.split_first() else { return true };
    let config = context.config();
    let mut allowed = config.nats_ws_allowed_origins.iter();
    if others.is_empty() && allowed.any(|listed| listed.as_bytes().eq_ignore_ascii_case(origin)) {
        return true;
    }
    if context.may_log_connection(principal) {
        let origin = Escaped(origin);
        tracing::warn!("WebSocket refused for {principal}: origin '{origin}' is not in nats_ws_allowed_origins");
    }
    false
}
