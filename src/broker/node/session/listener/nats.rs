//! Listener for NATS clients, always with TLS. One port supports both orders of the handshake: TLS first, or the
//! server's INFO first.
//!
//! The first byte shows that a client begins with TLS. A client that waits receives INFO in clear text, and must then
//! begin with TLS. The broker reads no other bytes in clear text.

use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use glocal_core::access::identity::Principal;
use glocal_core::limits::HANDSHAKE_MS_MAX;
use glocal_engine::session::nats::{Listening, NatsSession, info};
use glocal_net::handshakes::{HandshakeSlot, Handshakes};
use glocal_os::random::rand_u64;
use glocal_wire::nats::{Refusal, ServerInfo};
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsAcceptor;

use super::carrier::{Carrier, with_connect_urls};
use super::{TlsStream, accept, nats_ws, result_of_step, tls_handshake};
use crate::context::Context;
use crate::session;
use crate::trust::PeerChain;

/// First byte of a TLS connection: a handshake record (RFC 8446 section 5.1).
const TLS_HANDSHAKE: u8 = 0x16;

/// Accepts NATS clients over one transport until the shutdown begins.
pub(crate) async fn serve(
    context: Context,
    listener: TcpListener,
    carrier: Carrier,
    tls: Arc<rustls::ServerConfig>,
    listening: Listening,
    handshakes: Handshakes,
) {
    let acceptor = TlsAcceptor::from(tls);
    let listening = Arc::new(listening);
    accept(context, super::ConnectionSource::Port(listener), handshakes, |context, stream, slot| {
        let acceptor = acceptor.clone();
        let listening = Arc::clone(&listening);
        async move {
            match carrier {
                Carrier::Tcp => handshake(context, acceptor, listening, stream, slot).await,
                Carrier::WebSocket => nats_ws::handshake(context, acceptor, listening, stream, slot).await,
            }
        }
    })
    .await;
}

async fn handshake(
    context: Context,
    acceptor: TlsAcceptor,
    listening: Arc<Listening>,
    mut stream: TcpStream,
    slot: Box<HandshakeSlot>,
) {
    let remote = slot.remote();
    let info = info(&context.shared, &listening, rand_u64(), &remote.ip().to_string());
    let timeout = Duration::from_millis(HANDSHAKE_MS_MAX);
    let wait = Duration::from_millis(context.config().nats_tls_first_ms);
    let begun = slot.step(wait + timeout, await_tls_start(&mut stream, wait, &info)).await;
    let Some(tls_first) = result_of_step(&context, &slot, begun) else { return };
    let explain = |error: &std::io::Error| {
        if !tls_first && may_have_read_info(error) && context.may_log_unknown_peer() {
            tracing::warn!(%remote, "a NATS client has left during the TLS handshake; if it begins with TLS, its first \
                bytes came after INFO: raise nats_tls_first_ms");
        }
    };
    let client = tls_handshake(&context, &acceptor, stream, &slot, timeout, None, explain).await;
    let Some((stream, chain, principal)) = client else { return };
    let shared = Arc::clone(&context.shared);
    let now = context.clock.now();
    let info = with_connect_urls(&context, info, &principal, Carrier::Tcp);
    let machine = NatsSession::new(shared, principal, info, tls_first, Some(remote));
    session::run(context, stream, machine, chain, slot, now, 0).await;
}

/// Returns true if a handshake has ended as it does when the client takes INFO for a TLS record: the client closes the
/// connection, or complains about the record.
fn may_have_read_info(error: &std::io::Error) -> bool {
    use rustls::AlertDescription::{DecodeError, ProtocolVersion, RecordOverflow, UnexpectedMessage};
    matches!(
        error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>()),
        None | Some(rustls::Error::AlertReceived(DecodeError | ProtocolVersion | RecordOverflow | UnexpectedMessage))
    )
}

/// Runs the session of a client of `glocal proxy`. That client knows neither TLS nor other brokers.
pub(super) async fn serve_proxy(
    context: Context,
    stream: TlsStream,
    chain: PeerChain,
    principal: Arc<Principal>,
    slot: Box<HandshakeSlot>,
) {
    let remote = slot.remote();
    let listening = Listening { host: String::new(), port: 0 };
    let info = info(&context.shared, &listening, rand_u64(), &remote.ip().to_string());
    let info = ServerInfo { tls_required: false, tls_verify: false, ..info };
    let machine = NatsSession::new(Arc::clone(&context.shared), principal, info, true, Some(remote));
    let now = context.clock.now();
    session::run(context, stream, machine, chain, slot, now, 0).await;
}

/// Waits for the first byte of TLS. Sends INFO in clear text if no byte arrives within `wait`. Returns true if the
/// client began before that.
async fn await_tls_start(stream: &mut TcpStream, wait: Duration, info: &ServerInfo) -> std::io::Result<bool> {
    let mut first = [0];
    let early = tokio::time::timeout(wait, stream.peek(&mut first)).await;
    let tls_first = match early {
        Ok(peeked) => {
            peeked?;
            true
        }
        Err(_) => {
            let mut line = BytesMut::new();
            info.encode_into(&mut line).map_err(std::io::Error::other)?;
            stream.write_all(&line).await?;
            stream.peek(&mut first).await?;
            false
        }
    };
    if first == [TLS_HANDSHAKE] {
        return Ok(tls_first);
    }
    let mut line = BytesMut::new();
    Refusal::TlsRequired.encode_into(&mut line);
    stream.write_all(&line).await?;
    stream.shutdown().await?;
    Err(std::io::Error::new(std::io::ErrorKind::InvalidData, "bytes in clear where TLS must begin"))
}
