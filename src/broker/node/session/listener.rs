//! Listeners for clients: TLS over TCP, and QUIC. A client holds one of a limited number of handshake slots
//! until its session is admitted or refused.

pub(crate) mod carrier;
pub(crate) mod http;
pub(crate) mod mqtt;
pub(crate) mod nats;
mod nats_ws;

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use glocal_core::access::identity::Principal;
use glocal_core::deny::Deny;
use glocal_core::limits::{HANDSHAKE_MS_MAX, HANDSHAKES_MAX, TCP_HANDSHAKE_BYTES};
use glocal_core::quota::memory::Reserved;
use glocal_engine::session::native::NativeSession;
use glocal_net::handshakes::{HandshakeSlot, Handshakes, Unfinished};
use glocal_net::quic_driver::Driver;
use glocal_net::read_ahead::ReadAhead;
use glocal_os::clock::unix_now;
use glocal_os::handoff::Handoff;
use glocal_os::random::rand_u64;
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsAcceptor;

use crate::accept::{next_connection, quic};
use crate::context::Context;
use crate::limits::{NATIVE_WINDOW_BYTES, QUIC_SESSION_RESERVED_BYTES};
use crate::session;
use crate::trust::PeerChain;
use crate::trust::tls::{ALPN_HTTP, ALPN_NATIVE, ALPN_NATS, require_alpn};

/// Send window of one native QUIC session while its tenant has memory to spare, in bytes. It is small, so that little
/// lies below the scheduler.
const NATIVE_SEND_WINDOW_BYTES: u32 = 256 * 1024;

/// Maximum number of unsent bytes in a client's socket, on systems that can limit them. This is the size of one write.
#[cfg(target_os = "linux")]
const TCP_UNSENT_BYTES: u32 = 64 * 1024;

/// First byte of an MQTT client that does not use TLS.
const MQTT_CONNECT: u8 = 0x10;

/// Time that a QUIC client has to read the last frames of its session.
const LAST_FRAMES_TIMEOUT: Duration = Duration::from_millis(100);

/// QUIC application error code of a session that has ended.
const CLOSE_NORMAL: u32 = 0;

/// QUIC application error code of a client whose certificate is refused.
const CLOSE_REFUSED: u32 = 1;

/// Origin of TCP connections.
enum ConnectionSource {
    Port(TcpListener),
    /// Connections that the shared ports pass on after they have read the ALPN.
    Arrivals,
}

impl ConnectionSource {
    async fn next(&self, context: &Context) -> Option<(TcpStream, std::net::SocketAddr)> {
        match self {
            Self::Port(listener) => next_connection(context, listener, &context.lame_duck).await,
            Self::Arrivals => context.ports.arrivals.sessions.next(&context.lame_duck).await,
        }
    }
}

/// Accepts connections until the shutdown begins. Runs `handshake` for each connection that gets a slot, in a task of
/// its own.
async fn accept<H, F>(context: Context, source: ConnectionSource, handshakes: Handshakes, handshake: H)
where
    H: Fn(Context, TcpStream, Box<HandshakeSlot>) -> F,
    F: Future<Output = ()> + Send + 'static,
{
    let handshakes = handshakes.charged_to(context.shared.tenants().memory(), TCP_HANDSHAKE_BYTES);
    while let Some((stream, remote)) = source.next(&context).await {
        let Some(slot) = handshakes.enter(remote, context.ports.descriptors.places().handshakes).await else {
            context.counters.connections_refused.add(1);
            continue;
        };
        // The pump already batches small writes. The kernel must not delay them further.
        let _ = stream.set_nodelay(true);
        // The socket must hold few bytes: they leave without priorities, and hide the speed at which the client reads.
        #[cfg(target_os = "linux")]
        let _ = socket2::SockRef::from(&stream).set_tcp_notsent_lowat(TCP_UNSENT_BYTES);
        let session = context.turns.run(handshake(context.clone(), stream, slot));
        context.tasks.spawn(Handoff::new(session));
    }
}

/// Server side of one TLS connection over TCP. It is boxed because it is moved several times.
type TlsStream = Box<tokio_rustls::server::TlsStream<ReadAhead<TcpStream>>>;

/// Returns the result of [`HandshakeSlot::step`]. If the step has failed, counts that and returns `None`.
fn result_of_step<T, E: std::fmt::Display>(
    context: &Context,
    slot: &HandshakeSlot,
    step: Result<Result<T, E>, Unfinished>,
) -> Option<T> {
    let failure = match step {
        Ok(Ok(done)) => return Some(done),
        Ok(Err(error)) => error.to_string(),
        Err(unfinished) => unfinished.to_string(),
    };
    context.counters.handshakes_failed.add(1);
    tracing::debug!(remote = %slot.remote(), "handshake failed: {failure}");
    None
}

/// Returns the principal of a new client. Counts and logs a refusal.
fn identify(context: &Context, slot: &HandshakeSlot, chain: &PeerChain) -> Result<Arc<Principal>, Deny> {
    match context.trust().identify_client(chain.certificates(), unix_now()) {
        Ok(principal) => Ok(Arc::new(principal)),
        Err(reason) => {
            record_refusal(context, slot, reason);
            Err(reason)
        }
    }
}

/// Counts and logs a refused handshake.
fn record_refusal(context: &Context, slot: &HandshakeSlot, reason: Deny) {
    context.counters.handshakes_failed.add(1);
    if context.may_log_unknown_peer() {
        tracing::warn!(remote = %slot.remote(), reason = reason.code(), "connection refused: {}", reason.template());
    }
}

/// Performs the TLS handshake within `timeout`, and identifies the client. The negotiated protocol must be `alpn`.
/// Returns `None` if this fails. `explain` may log the likely cause of an error of TLS.
async fn tls_handshake(
    context: &Context,
    acceptor: &TlsAcceptor,
    stream: TcpStream,
    slot: &HandshakeSlot,
    timeout: Duration,
    alpn: Option<&[u8]>,
    explain: impl FnOnce(&std::io::Error),
) -> Option<(TlsStream, PeerChain, Arc<Principal>)> {
    let handshake = async {
        let mut first = [0];
        stream.peek(&mut first).await?;
        slot.on_data();
        // An MQTT client without TLS shows its user no reason for the failure, so the broker logs one.
        if first == [MQTT_CONNECT] && context.may_log_unknown_peer() {
            tracing::warn!(remote = %slot.remote(), "connection refused: an MQTT client needs TLS and a certificate");
        }
        acceptor.accept(ReadAhead::new(stream)).await.inspect_err(|error| {
            // The verifier counts the certificates that it refuses. It is not called if there is no certificate.
            let inner = error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>());
            if matches!(inner, Some(rustls::Error::NoCertificatesPresented)) {
                context.trust().refusals().record(Deny::NoCertificate, "client", "-");
            }
            context.trust().refusals().log_incompatible(error, slot.remote());
            explain(error);
        })
    };
    let stream = Box::new(result_of_step(context, slot, slot.step(timeout, handshake).await)?);

    let (_, tls) = stream.get_ref();
    let chain = PeerChain::new(tls.peer_certificates().unwrap_or_default());
    let protocol = match tls.alpn_protocol() {
        // A NATS session of `glocal proxy` has the role of a native one. Only the ports of native sessions offer its
        // ALPN.
        Some(negotiated) if negotiated == ALPN_NATS => Some(ALPN_NATIVE),
        // Many HTTP clients name no protocol.
        None if alpn == Some(ALPN_HTTP) => alpn,
        negotiated => negotiated,
    };
    if let Err(reason) = require_alpn(protocol, alpn) {
        record_refusal(context, slot, reason);
        return None;
    }
    let principal = identify(context, slot, &chain).ok()?;
    Some((stream, chain, principal))
}

/// Accepts clients over TLS/TCP until the shutdown begins.
pub(crate) async fn serve_tcp(
    context: Context,
    listener: TcpListener,
    tls: Arc<rustls::ServerConfig>,
    handshakes: Handshakes,
) {
    let acceptor = TlsAcceptor::from(tls);
    let handshake = |context, stream, slot| handshake_tcp(context, acceptor.clone(), stream, slot);
    let of_port = accept(context.clone(), ConnectionSource::Port(listener), handshakes.clone(), handshake);
    tokio::join!(of_port, accept(context, ConnectionSource::Arrivals, handshakes, handshake));
}

async fn handshake_tcp(context: Context, acceptor: TlsAcceptor, stream: TcpStream, slot: Box<HandshakeSlot>) {
    let began = context.clock.now();
    let timeout = Duration::from_millis(HANDSHAKE_MS_MAX);
    let client = tls_handshake(&context, &acceptor, stream, &slot, timeout, Some(ALPN_NATIVE), |_| ()).await;
    let Some((stream, chain, principal)) = client else { return };
    if stream.get_ref().1.alpn_protocol() == Some(ALPN_NATS) {
        // Boxed, so that the task of a native session does not grow.
        return Box::pin(nats::serve_proxy(context, stream, chain, principal, slot)).await;
    }
    let machine = native_machine(&context, principal, &slot);
    session::run(context, stream, machine, chain, slot, began, 0).await;
}

/// Creates the machine of a native session.
fn native_machine(context: &Context, principal: Arc<Principal>, slot: &HandshakeSlot) -> NativeSession {
    NativeSession::new(Arc::clone(&context.shared), principal, rand_u64(), Some(slot.remote()))
}

/// Accepts clients over QUIC until the shutdown begins. One bidirectional stream replaces the TCP connection.
pub(crate) async fn serve_quic(context: Context, endpoint: quinn::Endpoint, handshakes: Handshakes) {
    let next = || quic::next_connection(&context, &endpoint, &handshakes, HANDSHAKES_MAX, &context.lame_duck);
    while let Some((incoming, slot)) = next().await {
        context.tasks.spawn(context.turns.run(session_quic(context.clone(), incoming, slot)));
    }
}

/// Runs a session over QUIC. Its connection is freed at the end, so a closed session costs nothing.
async fn session_quic(context: Context, incoming: quinn::Incoming, slot: Box<HandshakeSlot>) {
    let began = context.clock.now();
    let driver = Driver::default();
    let Some(client) = quic_handshake(&context, &driver, incoming, &slot).await else {
        return quic::free_refused(driver, slot).await;
    };
    let QuicClient { connection, stream, chain, principal } = client;
    let _windows = enlarge_windows(&context, &connection, &principal);
    let machine = native_machine(&context, principal, &slot);
    session::run(context, stream, machine, chain, slot, began, QUIC_SESSION_RESERVED_BYTES).await;
    let _ = tokio::time::timeout(LAST_FRAMES_TIMEOUT, connection.closed()).await;
    connection.close(quinn::VarInt::from_u32(CLOSE_NORMAL), b"");
}

/// Identified client over QUIC.
struct QuicClient {
    connection: quinn::Connection,
    stream: tokio::io::Join<quinn::RecvStream, quinn::SendStream>,
    chain: PeerChain,
    principal: Arc<Principal>,
}

/// Performs the QUIC handshake, and identifies the client. Returns `None` if this fails.
async fn quic_handshake(
    context: &Context,
    driver: &Driver,
    incoming: quinn::Incoming,
    slot: &HandshakeSlot,
) -> Option<QuicClient> {
    let opened = async {
        let connection = driver.accept(incoming, None).await?;
        let stream = connection.accept_bi().await?;
        Ok::<_, quinn::ConnectionError>((connection, stream))
    };
    let opened = slot.step(Duration::from_millis(HANDSHAKE_MS_MAX), opened).await;
    let (connection, (send, receive)) = result_of_step(context, slot, opened)?;
    let chain = PeerChain::of_quic(&connection);
    let principal = match identify(context, slot, &chain) {
        Ok(principal) => principal,
        Err(reason) => {
            connection.close(quinn::VarInt::from_u32(CLOSE_REFUSED), reason.code().as_bytes());
            return None;
        }
    };
    Some(QuicClient { connection, stream: tokio::io::join(receive, send), chain, principal })
}

/// Enlarges the windows of a session, if its tenant has spare memory. Returns the reserved memory.
fn enlarge_windows(context: &Context, connection: &quinn::Connection, principal: &Principal) -> Option<Reserved> {
    let tenant = context.shared.tenant(principal.tenant().as_str())?;
    let mut memory = Reserved::new(Arc::clone(tenant.memory()));
    let receive = NATIVE_WINDOW_BYTES;
    let send = NATIVE_SEND_WINDOW_BYTES;
    let bytes = (receive as usize + send as usize).saturating_sub(QUIC_SESSION_RESERVED_BYTES);
    if !memory.add_spare(bytes) {
        return None;
    }
    connection.set_receive_window(receive.into());
    connection.set_send_window(send.into());
    Some(memory)
}
