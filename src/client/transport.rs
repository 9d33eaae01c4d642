//! Connections to a broker: TLS over TCP, or one bidirectional QUIC stream with the same bytes.
//!
//! With TLS 1.3, the client's handshake completes before the server has checked the client's certificate. [`refusal`]
//! therefore derives the real reason from a failed read or write on a new connection.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use quinn::crypto::rustls::{HandshakeData, QuicClientConfig};
use quinn::{ConnectionError, IdleTimeout, TransportConfig, VarInt};
use rustls::AlertDescription;
use rustls_pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite, BufReader};
use tokio::net::TcpStream;
use tokio::time::Instant;
use tokio_rustls::TlsConnector;

use crate::address::{Address, Scheme};
use crate::error::{ConnectError, REVOKED};
use crate::lookup::resolve;
use crate::tls::{ALPN, TlsConfig};

/// Idle time after which a client sends a QUIC keep-alive, in milliseconds. A restarted broker can reset a connection
/// only in response to a packet.
const CLIENT_KEEP_ALIVE_MS: u64 = 1_000;

/// Flow control window of a QUIC connection in each direction, in bytes.
const QUIC_WINDOW_BYTES: u32 = 4 * 1024 * 1024;
/// Time without any packet after which a QUIC connection is closed, in milliseconds.
const QUIC_IDLE_MS: u32 = 30_000;
/// Maximum wait for the closing packet of a QUIC connection to be sent.
const QUIC_CLOSE_WAIT: Duration = Duration::from_millis(50);
/// Size of the read buffer below TLS. Without it, rustls reads 4 KiB at once.
const READ_AHEAD_BYTES: usize = 32 * 1024;
/// First QUIC error code that carries a TLS alert (RFC 9001, section 4.8).
const QUIC_CRYPTO_ERROR: u64 = 0x100;

pub(crate) type Reader = Box<dyn AsyncRead + Send + Unpin>;
pub(crate) type Writer = Box<dyn AsyncWrite + Send + Unpin>;

/// A connection to a server that the verifier accepted, before the broker's welcome.
pub(crate) struct Dialled {
    pub(crate) reader: Reader,
    pub(crate) writer: Writer,
    pub(crate) quic: Option<QuicLink>,
}

/// Handles that keep a QUIC connection open. Dropping them closes it.
pub(crate) struct QuicLink {
    connection: quinn::Connection,
    endpoint: quinn::Endpoint,
}

impl QuicLink {
    /// Returns true if the broker has closed the connection with a stateless reset.
    pub(crate) fn is_reset(&self) -> bool {
        self.connection.close_reason() == Some(ConnectionError::Reset)
    }

    /// Closes the connection, and waits briefly until the closing packet is sent. If the packet is lost, the broker's
    /// idle timeout closes the connection.
    pub(crate) async fn close(self) {
        self.connection.close(VarInt::from_u32(0), b"");
        let _ = tokio::time::timeout(QUIC_CLOSE_WAIT, self.endpoint.wait_idle()).await;
    }
}

/// One route to a broker.
pub(crate) enum Route {
    /// One of the IP addresses of the broker's host.
    Direct(SocketAddr),
    /// A connection that a proxy has opened to the broker.
    Proxied(TcpStream),
}

/// Returns the routes to a broker. `timeout` is the total time of the attempt, and is used only in error messages.
pub(crate) async fn routes(
    address: &Address,
    deadline: Instant,
    timeout: Duration,
) -> Result<Vec<Route>, ConnectError> {
    let (host, port) = (address.host(), address.port());
    let Some(proxy) = address.proxy().filter(|proxy| proxy.serves(host, port)) else {
        let targets = tokio::time::timeout_at(deadline, resolve(host, port))
            .await
            .map_err(|_| ConnectError::Timeout { address: address.clone(), step: "name lookup", timeout })?
            .map_err(|source| ConnectError::Resolve { address: address.clone(), source })?;
        return Ok(targets.into_iter().map(Route::Direct).collect());
    };
    let unreachable = |source| ConnectError::Unreachable { address: address.clone(), source };
    if address.scheme() == Scheme::Quic {
        let text = format!("the proxy {proxy} carries no QUIC; use a tls:// address, or add this host to no_proxy");
        return Err(unreachable(io::Error::new(io::ErrorKind::Unsupported, text)));
    }
    let stream = crate::dial::connect_until(host, port, Some(proxy), deadline).await;
    Ok(vec![Route::Proxied(stream.map_err(|error| unreachable(error.into()))?)])
}

/// Connects to `address` on one of its routes.
pub(crate) async fn dial(address: &Address, route: Route, tls: &TlsConfig) -> Result<Dialled, ConnectError> {
    let name = ServerName::try_from(address.host().to_owned()).map_err(|_| ConnectError::Resolve {
        address: address.clone(),
        source: io::Error::from(io::ErrorKind::InvalidInput),
    })?;
    let unreachable = |source| ConnectError::Unreachable { address: address.clone(), source };
    let tcp = match (route, address.scheme()) {
        (Route::Direct(target), Scheme::Quic) => return dial_quic(address, target, tls).await,
        (Route::Direct(target), Scheme::Tls) => TcpStream::connect(target).await.map_err(unreachable)?,
        (Route::Proxied(tcp), _) => tcp,
    };
    tcp.set_nodelay(true).map_err(unreachable)?;
    dial_tls(address, tcp, name, tls).await
}

async fn dial_tls(
    address: &Address,
    tcp: TcpStream,
    name: ServerName<'static>,
    tls: &TlsConfig,
) -> Result<Dialled, ConnectError> {
    let stream = TlsConnector::from(Arc::clone(&tls.rustls))
        .connect(name, BufReader::with_capacity(READ_AHEAD_BYTES, tcp))
        .await
        .map_err(|error| refusal(address, tls, &error, None))?;
    // A server without ALPN completes the handshake and names no protocol. rustls refuses any that was not offered.
    let (_, connection) = stream.get_ref();
    if connection.alpn_protocol().is_none() {
        return Err(ConnectError::RefusedProtocol { address: address.clone() });
    }
    let (reader, writer) = tokio::io::split(stream);
    Ok(Dialled { reader: Box::new(reader), writer: Box::new(writer), quic: None })
}

async fn dial_quic(address: &Address, target: SocketAddr, tls: &TlsConfig) -> Result<Dialled, ConnectError> {
    let failed = |reason: String| ConnectError::Handshake { address: address.clone(), reason };
    let crypto = QuicClientConfig::try_from(Arc::clone(&tls.rustls)).map_err(|error| failed(error.to_string()))?;
    let mut config = quinn::ClientConfig::new(Arc::new(crypto));
    config.transport_config(Arc::new(quic_transport()));
    let unreachable = |source| ConnectError::Unreachable { address: address.clone(), source };
    let local = match target.ip() {
        IpAddr::V4(_) => IpAddr::V4(Ipv4Addr::UNSPECIFIED),
        IpAddr::V6(_) => IpAddr::V6(Ipv6Addr::UNSPECIFIED),
    };
    let endpoint = quinn::Endpoint::client(SocketAddr::new(local, 0)).map_err(unreachable)?;
    let connection = endpoint
        .connect_with(config, target, address.host())
        .map_err(|error| unreachable(io::Error::other(error)))?
        .await
        .map_err(|error| quic_refusal(address, tls, &error))?;
    let protocol = connection
        .handshake_data()
        .and_then(|data| data.downcast::<HandshakeData>().ok())
        .and_then(|data| data.protocol);
    if protocol.as_deref() != Some(ALPN) {
        return Err(ConnectError::RefusedProtocol { address: address.clone() });
    }
    let (writer, reader) = connection.open_bi().await.map_err(|error| quic_refusal(address, tls, &error))?;
    let quic = Some(QuicLink { connection, endpoint });
    Ok(Dialled { reader: Box::new(reader), writer: Box::new(writer), quic })
}

fn quic_transport() -> TransportConfig {
    // A session is one stream that the client opens, so the broker may open none.
    let mut transport = TransportConfig::default();
    transport
        .max_concurrent_bidi_streams(VarInt::from_u32(0))
        .max_concurrent_uni_streams(VarInt::from_u32(0))
        .stream_receive_window(VarInt::from_u32(QUIC_WINDOW_BYTES))
        .receive_window(VarInt::from_u32(QUIC_WINDOW_BYTES))
        .send_window(u64::from(QUIC_WINDOW_BYTES))
        .datagram_receive_buffer_size(None)
        .max_idle_timeout(Some(IdleTimeout::from(VarInt::from_u32(QUIC_IDLE_MS))))
        .keep_alive_interval(Some(Duration::from_millis(CLIENT_KEEP_ALIVE_MS)));
    transport
}

/// Returns the reason for a failed read or write before the broker's welcome.
pub(crate) fn refusal(address: &Address, tls: &TlsConfig, error: &io::Error, quic: Option<&QuicLink>) -> ConnectError {
    // The error of a QUIC stream reports only that the connection is lost, so take the reason from the connection.
    if let Some(reason) = quic.and_then(|q| q.connection.close_reason()) {
        return quic_refusal(address, tls, &reason);
    }
    if let Some(source) = tls.verifier.refusal() {
        return ConnectError::Server { address: address.clone(), source };
    }
    match error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>()) {
        Some(rustls::Error::AlertReceived(alert)) => alert_refusal(address, *alert),
        Some(rustls::Error::NoApplicationProtocol) => ConnectError::RefusedProtocol { address: address.clone() },
        Some(rustls::Error::InvalidMessage(_)) => {
            ConnectError::Handshake { address: address.clone(), reason: "the server does not speak TLS".to_owned() }
        }
        _ => ConnectError::Handshake { address: address.clone(), reason: describe_io_error(error) },
    }
}

fn describe_io_error(error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::UnexpectedEof
        | io::ErrorKind::ConnectionReset
        | io::ErrorKind::ConnectionAborted
        | io::ErrorKind::BrokenPipe => {
            "the connection was closed before the broker's welcome (a certificate missing or refused, or not a broker)"
                .to_owned()
        }
        _ => error.to_string(),
    }
}

fn quic_refusal(address: &Address, tls: &TlsConfig, error: &ConnectionError) -> ConnectError {
    if let Some(source) = tls.verifier.refusal() {
        return ConnectError::Server { address: address.clone(), source };
    }
    let code = match error {
        ConnectionError::TransportError(error) => u64::from(error.code),
        ConnectionError::ConnectionClosed(close) => u64::from(close.error_code),
        ConnectionError::ApplicationClosed(close) => {
            let text = String::from_utf8_lossy(&close.reason).into_owned();
            return ConnectError::Refused { address: address.clone(), code: close.error_code.to_string(), text };
        }
        ConnectionError::TimedOut => {
            let source = io::Error::from(io::ErrorKind::TimedOut);
            return ConnectError::Unreachable { address: address.clone(), source };
        }
        _ => return ConnectError::Handshake { address: address.clone(), reason: error.to_string() },
    };
    match code.checked_sub(QUIC_CRYPTO_ERROR).and_then(|alert| u8::try_from(alert).ok()) {
        Some(alert) => alert_refusal(address, AlertDescription::from(alert)),
        None => ConnectError::Handshake { address: address.clone(), reason: error.to_string() },
    }
}

/// Translates a TLS alert of the broker into a text for users.
fn alert_refusal(address: &Address, alert: AlertDescription) -> ConnectError {
    use AlertDescription as Alert;
    let reason = match alert {
        Alert::NoApplicationProtocol => return ConnectError::RefusedProtocol { address: address.clone() },
        Alert::CertificateRequired => "a certificate is required, but none was sent",
        Alert::UnknownCA => "it is not issued by this fabric",
        Alert::CertificateExpired => "it has expired, or is not valid yet",
        Alert::CertificateRevoked => REVOKED,
        Alert::BadCertificate => "it is malformed or not acceptable",
        Alert::UnsupportedCertificate => "it is not for clients",
        Alert::CertificateUnknown => "it is not acceptable to this fabric",
        Alert::AccessDenied => "its issuer may not issue this name",
        Alert::DecryptError => "it is not issued by this fabric: a signature does not verify",
        Alert::ProtocolVersion => {
            let reason = "the broker does not speak TLS 1.3".to_owned();
            return ConnectError::Handshake { address: address.clone(), reason };
        }
        other => {
            return ConnectError::Handshake { address: address.clone(), reason: format!("TLS alert {other:?}") };
        }
    };
    ConnectError::RefusedCertificate { address: address.clone(), reason: reason.to_owned() }
}
