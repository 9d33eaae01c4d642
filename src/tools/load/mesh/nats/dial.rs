//! Opens a benchmark's connection to a NATS server: INFO, mutual TLS and CONNECT.
//!
//! The client starts TLS at once, which every server accepts. Some servers first send INFO in clear text; it is
//! skipped. No other clear text is read.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use anyhow::Context as _;
use bytes::{Buf as _, BytesMut};
use glocal_client::{Address, ConnectOptions};
use glocal_core::limits::MAX_PAYLOAD_BYTES_DEFAULT;
use glocal_wire::nats::client::{ClientLimits, ServerNext, ServerOp, encode_connect_into, next_server_op};
use rustls_pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, ReadBuf};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use crate::limits::BENCH_NATS_LINE_BYTES;
use crate::mesh::LoadError;

/// Encrypted connection to a server.
pub(crate) type Stream = tokio_rustls::client::TlsStream<InfoSkipper>;

/// A connection whose CONNECT the server has accepted.
pub(crate) struct Connected {
    pub(crate) stream: Stream,
    /// Bytes that were read after the first PONG. nats-server sends a further INFO there, which may be incomplete.
    pub(crate) unread: BytesMut,
}

const LIMITS: ClientLimits =
    ClientLimits { line_bytes_max: BENCH_NATS_LINE_BYTES, payload_bytes_max: BENCH_NATS_LINE_BYTES };
/// Size of one read while the clear-text INFO may still arrive, in bytes.
const INFO_READ_BYTES: usize = 1024;

/// INFO of a server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ServerInfo {
    /// Name of the server.
    pub(crate) name: String,
    /// The largest message, in bytes.
    pub(crate) payload_max: usize,
}

impl ServerInfo {
    /// Reads INFO's JSON.
    fn read(json: &[u8]) -> anyhow::Result<Self> {
        let info: serde_json::Value = serde_json::from_slice(json).context("INFO is malformed")?;
        let payload_max = info.get("max_payload").and_then(serde_json::Value::as_u64);
        let name = info.get("server_name").and_then(serde_json::Value::as_str);
        Ok(Self {
            name: name.unwrap_or_default().to_owned(),
            payload_max: payload_max
                .and_then(|bytes| usize::try_from(bytes).ok())
                .unwrap_or(MAX_PAYLOAD_BYTES_DEFAULT as usize),
        })
    }
}

/// TCP stream that strips the clear-text INFO, which a server may send before the TLS handshake.
#[derive(Debug)]
pub(crate) struct InfoSkipper {
    tcp: TcpStream,
    /// The clear-text INFO, if the server sent one.
    info: BytesMut,
    /// Bytes that were read but not passed on yet.
    rest: BytesMut,
    /// True once only TLS records can follow.
    is_info_skipped: bool,
}

impl AsyncRead for InfoSkipper {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        while !this.is_info_skipped {
            let mut storage = [0; INFO_READ_BYTES];
            let mut part = ReadBuf::new(&mut storage);
            std::task::ready!(Pin::new(&mut this.tcp).poll_read(context, &mut part))?;
            this.rest.extend_from_slice(part.filled());
            this.is_info_skipped = split_off_info(&mut this.info, &mut this.rest) || part.filled().is_empty();
            if this.rest.len() > BENCH_NATS_LINE_BYTES {
                return Poll::Ready(Err(io::Error::other("INFO is too long")));
            }
        }
        if this.rest.is_empty() {
            return Pin::new(&mut this.tcp).poll_read(context, buffer);
        }
        let bytes = this.rest.len().min(buffer.remaining());
        buffer.put_slice(&this.rest.split_to(bytes));
        Poll::Ready(Ok(()))
    }
}

/// Moves INFO from the read bytes to `info`. Returns `true` once only TLS follows: no TLS record begins with an `I`.
fn split_off_info(info: &mut BytesMut, read: &mut BytesMut) -> bool {
    match read.first() {
        None => false,
        Some(b'I') => match read.iter().position(|byte| *byte == b'\n') {
            Some(end) => {
                *info = read.split_to(end + 1);
                true
            }
            None => false,
        },
        Some(_) => true,
    }
}

impl AsyncWrite for InfoSkipper {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.get_mut().tcp).poll_write(context, bytes)
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().tcp).poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().tcp).poll_shutdown(context)
    }
}

/// Connects and waits until the server has accepted CONNECT.
pub(crate) async fn dial(address: &Address, options: &ConnectOptions) -> Result<(Connected, ServerInfo), LoadError> {
    let host = address.host();
    let dialled = async {
        let tls = Arc::new(options.tls()?);
        let tcp =
            glocal_client::dial_host(host, address.port(), TcpStream::connect).await.context("cannot reach it")?;
        tcp.set_nodelay(true)?;
        let name = ServerName::try_from(host.to_owned()).context("not a host")?;
        let tcp = InfoSkipper { tcp, info: BytesMut::new(), rest: BytesMut::new(), is_info_skipped: false };
        let mut stream = TlsConnector::from(tls).connect(name, tcp).await.context("the TLS handshake failed")?;
        let mut unread = std::mem::take(&mut stream.get_mut().0.info);
        let info = exchange_connect(&mut stream, &mut unread).await?;
        anyhow::Ok((Connected { stream, unread }, info))
    };
    let timeout = options.timeouts.connect;
    let late = || format!("no answer within {} ms", timeout.as_millis());
    let dialled = tokio::time::timeout(timeout, dialled).await.with_context(late).and_then(|dialled| dialled);
    dialled.map_err(|source| LoadError::Nats { host: host.to_owned(), port: address.port(), source })
}

/// Sends CONNECT and waits for the PONG after it. On entry, `buffer` holds the bytes that arrived in clear text. On
/// return, it holds the bytes after the PONG.
async fn exchange_connect(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    buffer: &mut BytesMut,
) -> anyhow::Result<ServerInfo> {
    let connect = glocal_wire::nats::ConnectOptions {
        verbose: false,
        pedantic: false,
        headers: true,
        no_responders: true,
        tls_required: true,
        protocol: 1,
        name: concat!("glocal-bench/", env!("CARGO_PKG_VERSION")).to_owned(),
        lang: "rust".to_owned(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        ..glocal_wire::nats::ConnectOptions::default()
    };
    let mut out = BytesMut::new();
    encode_connect_into(&mut out, &connect);
    out.extend_from_slice(b"PING\r\n");
    stream.write_all(&out).await.context("it closed")?;
    stream.flush().await.context("it closed")?;
    let mut info = ServerInfo { name: String::new(), payload_max: MAX_PAYLOAD_BYTES_DEFAULT as usize };
    loop {
        match next_server_op(buffer, &LIMITS).map_err(|error| anyhow::anyhow!("not NATS: {error}"))? {
            ServerNext::Need(_) => {
                let read = stream.read_buf(buffer).await.context("it closed")?;
                anyhow::ensure!(read > 0, "it closed: the certificate was refused, or it is no NATS server");
            }
            ServerNext::Op { op, bytes } => {
                match op {
                    ServerOp::Info(json) => info = ServerInfo::read(json)?,
                    ServerOp::Err(text) => anyhow::bail!("it refuses: {}", String::from_utf8_lossy(text)),
                    ServerOp::Pong => {
                        buffer.advance(bytes);
                        return Ok(info);
                    }
                    ServerOp::Ok | ServerOp::Ping | ServerOp::Msg { .. } => {}
                }
                buffer.advance(bytes);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_without_a_name_or_a_limit_gets_the_usual_ones() {
        let read = |json: &str| ServerInfo::read(json.as_bytes()).unwrap();
        let expected = ServerInfo { name: "n".to_owned(), payload_max: 7 };
        assert_eq!(read(r#"{"server_name":"n","max_payload":7}"#), expected);
        assert_eq!(read("{}"), ServerInfo { name: String::new(), payload_max: 1_048_576 });
        assert!(ServerInfo::read(b"{").is_err());
    }

    #[tokio::test]
    async fn the_bytes_behind_the_first_pong_are_kept() {
        let (mut client, mut server) = tokio::io::duplex(4096);
        server.write_all(b"INFO {}\r\nPONG\r\nINFO {\"ser").await.unwrap();
        let mut unread = BytesMut::new();
        exchange_connect(&mut client, &mut unread).await.unwrap();
        assert_eq!(&unread[..], b"INFO {\"ser");
    }

    #[test]
    fn info_in_clear_is_passed_over_and_tls_is_not() {
        let pass_all = |parts: &[&[u8]]| {
            let mut info = BytesMut::new();
            let mut read = BytesMut::new();
            let mut past = false;
            for part in parts {
                assert!(!past);
                read.extend_from_slice(part);
                past = split_off_info(&mut info, &mut read);
            }
            (info.to_vec(), read.to_vec(), past)
        };
        assert_eq!(
            pass_all(&[b"IN", b"FO {}\r", b"\n\x16\x03"]),
            (b"INFO {}\r\n".to_vec(), b"\x16\x03".to_vec(), true)
        );
        assert_eq!(pass_all(&[b"INFO {}\r\n"]), (b"INFO {}\r\n".to_vec(), Vec::new(), true));
        assert_eq!(pass_all(&[b"\x16\x03"]), (Vec::new(), b"\x16\x03".to_vec(), true));
        assert_eq!(pass_all(&[b"", b"INFO"]), (Vec::new(), b"INFO".to_vec(), false));
    }
}
