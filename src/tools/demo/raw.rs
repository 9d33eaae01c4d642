//! Low-level clients for the demo's attacks. Unlike the client library, they can use any certificate or none, any ALPN
//! protocol, and any frame.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use bytes::{Buf as _, BytesMut};
use glocal_client::{ConnectOptions, Identity, PemSource, Scheme};
use glocal_core::deny::Deny;
use glocal_core::limits::CONTROL_BYTES_MAX;
use glocal_fabric::testing::Forged;
use glocal_node::trust::{deny_of_alert, deny_of_quic};
use glocal_wire::control::{Control, Hello, PROTOCOL_VERSION, Welcome};
use glocal_wire::frame::{FrameLimits, Next, next_frame};
use quinn::crypto::rustls::QuicClientConfig;
use rustls::AlertDescription;
use rustls_pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use super::brokers::TIMEOUT;
use super::plan::Fabric;

/// Result of an attempt.
#[derive(Debug)]
pub(super) enum End {
    /// The session was still open after the last response.
    Welcomed {
        /// Identity that the broker assigned.
        welcome: Box<Welcome>,
        /// Reason codes of refused operations.
        denied: Vec<String>,
    },
    /// The broker sent an error frame and closed.
    Refused {
        /// Reason code.
        code: String,
        /// Text of the reason.
        text: String,
    },
    /// The handshake failed with a TLS alert or a QUIC close.
    Handshake {
        /// Deny reason for this alert, if known.
        deny: Option<Deny>,
        /// The alert.
        alert: AlertDescription,
    },
    /// The broker closed without an error frame.
    Closed(String),
}

/// Returns the identity of a forged certificate.
pub(super) fn forged(forged: &Forged) -> Option<Identity> {
    let certificate = PemSource::Text(forged.chain_pem());
    let key = PemSource::Text(forged.key_pem().to_owned());
    Some(Identity { certificate, key })
}

/// Makes a client's `Hello`. The name is only for logs.
pub(super) fn hello(name: &str) -> Control {
    let versions = vec![PROTOCOL_VERSION];
    Hello { versions, features: u64::MAX, client: name.to_owned(), default_class: 0, echo: true }.into()
}

/// Encodes control frames.
pub(super) fn frames(controls: &[Control]) -> anyhow::Result<BytesMut> {
    let mut bytes = BytesMut::new();
    for control in controls {
        control.encode_into(&mut bytes)?;
    }
    Ok(bytes)
}

/// Connects and sends `sent`. Reads until the broker closes or responds to the `Ping` at the end of `sent`.
pub(super) async fn dial(
    fabric: &Fabric,
    scheme: Scheme,
    at: SocketAddr,
    alpn: &[u8],
    identity: Option<Identity>,
    sent: &[u8],
) -> anyhow::Result<End> {
    let options = ConnectOptions { identity, ..ConnectOptions::new(Vec::new(), PemSource::File(fabric.root())) };
    let mut config = options.tls()?;
    config.alpn_protocols = vec![alpn.to_vec()];
    let attempt = async {
        match scheme {
            Scheme::Tls => tcp(config, at, sent).await,
            Scheme::Quic => quic(config, at, sent).await,
        }
    };
    let deadline = TIMEOUT + Duration::from_secs(1);
    tokio::time::timeout(deadline, attempt).await.context("the broker neither answers nor closes")?
}

async fn tcp(config: rustls::ClientConfig, at: SocketAddr, sent: &[u8]) -> anyhow::Result<End> {
    let stream = TcpStream::connect(at).await?;
    let connected = TlsConnector::from(Arc::new(config)).connect(ServerName::from(at.ip()), stream).await;
    let outcome = match connected {
        Ok(stream) => converse(stream, sent).await,
        Err(error) => Err(error),
    };
    Ok(outcome.unwrap_or_else(|error| ended(&error)))
}

async fn quic(config: rustls::ClientConfig, at: SocketAddr, sent: &[u8]) -> anyhow::Result<End> {
    let crypto = QuicClientConfig::try_from(config)?;
    let endpoint = quinn::Endpoint::client(SocketAddr::from(([127, 0, 0, 1], 0)))?;
    let connecting = endpoint.connect_with(quinn::ClientConfig::new(Arc::new(crypto)), at, "localhost")?;
    let connection = match connecting.await {
        Ok(connection) => connection,
        Err(error) => return Ok(ended_quic(&error)),
    };
    let outcome = match connection.open_bi().await {
        Ok((send, receive)) => converse(tokio::io::join(receive, send), sent).await,
        Err(error) => return Ok(ended_quic(&error)),
    };
    Ok(match outcome {
        // A closed stream carries no reason, but the connection may have one.
        Ok(End::Closed(text)) => match connection.close_reason() {
            Some(reason) => ended_quic(&reason),
            None => End::Closed(text),
        },
        Ok(end) => end,
        Err(_) => ended_quic(&connection.closed().await),
    })
}

/// Sends the bytes, then reads frames until the result is known.
async fn converse(mut stream: impl AsyncRead + AsyncWrite + Unpin, sent: &[u8]) -> std::io::Result<End> {
    // A broker that refused us may have closed already. Its TLS alert can still be read.
    let written = async {
        stream.write_all(sent).await?;
        stream.flush().await
    }
    .await;
    let mut received = BytesMut::new();
    let mut welcome = None;
    let mut denied = Vec::new();
    loop {
        while let Some(control) = next_control(&mut received)? {
            match control {
                Control::Welcome(body) => welcome = Some(Box::new(body)),
                Control::Error(e) => return Ok(End::Refused { code: e.code, text: e.text }),
                Control::BridgeError(e) => return Ok(End::Refused { code: e.code, text: e.text }),
                Control::Goodbye(e) => return Ok(End::Refused { code: e.code, text: e.text }),
                Control::Denied(body) => denied.push(body.code),
                // The broker responds in order, so all refusals have arrived before the pong.
                Control::Pong(_) => {
                    let welcome = welcome.ok_or_else(|| std::io::Error::other("a pong without a welcome"))?;
                    return Ok(End::Welcomed { welcome, denied });
                }
                _ => {}
            }
        }
        if stream.read_buf(&mut received).await? == 0 {
            written?;
            return Ok(End::Closed("closed without a word".to_owned()));
        }
    }
}

fn next_control(received: &mut BytesMut) -> std::io::Result<Option<Control>> {
    loop {
        let (control, used) = match next_frame(received, &FrameLimits::open(1 << 20)).map_err(std::io::Error::other)? {
            Next::Need(_) => return Ok(None),
            Next::Data { frame_bytes, .. } => (None, frame_bytes),
            Next::Control { kind, body, frame_bytes } => {
                (Control::decode(kind, body, CONTROL_BYTES_MAX).map_err(std::io::Error::other)?, frame_bytes)
            }
        };
        received.advance(used);
        if control.is_some() {
            return Ok(control);
        }
    }
}

fn ended(error: &std::io::Error) -> End {
    match error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>()) {
        Some(rustls::Error::AlertReceived(alert)) => End::Handshake { deny: deny_of_alert(*alert), alert: *alert },
        _ => End::Closed(error.to_string()),
    }
}

fn ended_quic(error: &quinn::ConnectionError) -> End {
    let deny = deny_of_quic(error).map(|(_, deny)| deny);
    let quinn::ConnectionError::ConnectionClosed(close) = error else { return End::Closed(error.to_string()) };
    // QUIC adds 0x100 to the number of the TLS alert (RFC 9001, section 4.8).
    let alert = u64::from(close.error_code).checked_sub(0x100).and_then(|alert| u8::try_from(alert).ok());
    match alert.map(AlertDescription::from) {
        Some(alert) => End::Handshake { deny, alert },
        None => End::Closed(error.to_string()),
    }
}
