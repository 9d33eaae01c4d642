//! Implements one client connection to the NATS server, with one subscription for all responses. It has no task of its
//! own: only its caller reads and writes.

use std::hash::{BuildHasher as _, RandomState};
use std::io;
use std::time::Duration;

use bytes::{Buf as _, Bytes, BytesMut};
use glocal_core::limits::NATS_GREETING_BYTES_MAX;
use glocal_core::text::printable;
use glocal_wire::nats::client::{ClientLimits, ServerNext, ServerOp, encode_pub_into, encode_sub_into, next_server_op};
use rustls_pki_types::ServerName;
use serde::Deserialize;
use serde_json::json;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::time::Instant;
use tokio_rustls::TlsConnector;

use super::Server;
use crate::MigrateError;
use crate::limits::MIGRATION_ANSWER_BYTES_MAX;

const LIMITS: ClientLimits =
    ClientLimits { line_bytes_max: NATS_GREETING_BYTES_MAX, payload_bytes_max: MIGRATION_ANSWER_BYTES_MAX };
/// Free space of the buffer for one read, in bytes.
const READ_BYTES: usize = 256 * 1024;

trait Socket: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Socket for T {}

/// `INFO` of the server that the command has dialled.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct DialledInfo {
    tls_required: bool,
    tls_available: bool,
    nonce: String,
    pub(crate) server_name: String,
    pub(crate) cluster: String,
    pub(crate) jetstream: bool,
    pub(crate) domain: String,
    pub(crate) max_payload: i64,
}

/// Message from the server.
#[derive(Debug)]
pub(crate) struct Delivery {
    pub(crate) subject: Bytes,
    pub(crate) reply: Bytes,
    pub(crate) headers: Bytes,
    pub(crate) payload: Bytes,
}

impl Delivery {
    /// Returns the code in the first line of the headers.
    pub(crate) fn status(&self) -> Option<u16> {
        let code = self.headers.strip_prefix(b"NATS/1.0 ")?.get(..3)?;
        std::str::from_utf8(code).ok()?.parse().ok()
    }

    /// Returns the code with its text, for an error.
    pub(crate) fn status_line(&self) -> String {
        let line = self.headers.split(|byte| *byte == b'\r').next().unwrap_or_default();
        printable(line.strip_prefix(b"NATS/1.0 ").unwrap_or(line))
    }
}

enum Received {
    Greeting(DialledInfo),
    Pong,
    Message(Delivery),
}

/// An authenticated connection to the server.
pub(crate) struct ServerConnection {
    socket: Box<dyn Socket>,
    received: BytesMut,
    unsent: BytesMut,
    timeout: Duration,
    extends_timeout: bool,
    /// Prefix of all reply subjects. The number of the request follows it.
    inbox: String,
    requests: u64,
    pub(crate) greeting: DialledInfo,
}

impl ServerConnection {
    /// Connects, starts TLS if either side wants it, and logs in.
    pub(crate) async fn open(server: &Server) -> Result<Self, MigrateError> {
        let tcp = glocal_client::dial::connect(&server.host, server.port, None).await.map_err(io::Error::from)?;
        let mut link = Self {
            socket: Box::new(tcp),
            received: BytesMut::new(),
            unsent: BytesMut::new(),
            timeout: server.timeout,
            extends_timeout: server.extends_timeout,
            inbox: format!("_INBOX.{:016x}.", RandomState::new().hash_one(0)),
            requests: 0,
            greeting: DialledInfo::default(),
        };
        if server.tls.is_first {
            link = link.start_tls(server).await?;
        }
        let info = match link.receive(Instant::now() + link.timeout).await {
            Ok(Received::Greeting(greeting)) => greeting,
            Ok(_) => return Err(MigrateError::Malformed("the greeting")),
            Err(MigrateError::Interrupted(_)) => return Err(MigrateError::NoGreeting),
            Err(error) => return Err(error),
        };
        if !server.tls.is_first && (info.tls_required || server.tls.is_wanted()) {
            if !info.tls_required && !info.tls_available {
                return Err(MigrateError::NoTls);
            }
            link = link.start_tls(server).await?;
        }
        link.greeting = info;
        link.log_in(server).await?;
        Ok(link)
    }

    async fn start_tls(self, server: &Server) -> Result<Self, MigrateError> {
        let config = server.tls.config().map_err(|error| MigrateError::Tls(io::Error::other(error)))?;
        let name =
            ServerName::try_from(server.host.clone()).map_err(|error| MigrateError::Tls(io::Error::other(error)))?;
        let handshake = TlsConnector::from(config).connect(name, self.socket);
        let socket =
            tokio::time::timeout(self.timeout, handshake).await.map_err(|_| timed_out())?.map_err(classify_io_error)?;
        // Discard buffered clear text, so that it is not mistaken for encrypted data.
        Ok(Self { socket: Box::new(socket), received: BytesMut::new(), ..self })
    }

    async fn log_in(&mut self, server: &Server) -> Result<(), MigrateError> {
        // With protocol 1, the server sends a second `INFO` if the account has a lower `max_payload`.
        let mut connect = json!({
            "verbose": false, "pedantic": false, "headers": true, "no_responders": true, "protocol": 1,
            "name": "glocal migrate", "lang": "rust", "version": env!("CARGO_PKG_VERSION"),
        });
        let mut login = server.login.connect_fields(&self.greeting.nonce);
        if let (Some(connect), Some(login)) = (connect.as_object_mut(), login.as_object_mut()) {
            connect.append(login);
        }
        self.unsent.extend_from_slice(format!("CONNECT {connect}\r\nPING\r\n").as_bytes());
        let deadline = Instant::now() + self.timeout;
        loop {
            match self.receive(deadline).await {
                Ok(Received::Pong) => break,
                Ok(Received::Greeting(greeting)) => self.greeting = greeting,
                Ok(_) => {}
                Err(MigrateError::Refused(text)) => return Err(MigrateError::Login(text)),
                Err(error) => return Err(error),
            }
        }
        let filter = format!("{}*", self.inbox);
        encode_sub_into(&mut self.unsent, filter.as_bytes(), b"", b"1").map_err(|_| MigrateError::Malformed("an inbox"))
    }

    /// Queues a request, and returns its number. The next call of [`Self::next`] sends it.
    pub(crate) fn queue_request(&mut self, subject: &str, payload: &str) -> Result<u64, MigrateError> {
        self.requests += 1;
        let reply = format!("{}{}", self.inbox, self.requests);
        encode_pub_into(&mut self.unsent, subject.as_bytes(), reply.as_bytes(), payload.as_bytes())
            .map_err(|_| MigrateError::Malformed("a name"))?;
        Ok(self.requests)
    }

    /// Returns the next message that `is_wanted` accepts, with the number of the request that it responds to. A stored
    /// message keeps its original subject, and so has no number.
    pub(crate) async fn next(
        &mut self,
        is_wanted: impl Fn(Option<u64>) -> bool,
    ) -> Result<(Option<u64>, Delivery), MigrateError> {
        // Neither pings nor other messages may prolong the wait.
        let deadline = Instant::now() + self.timeout;
        loop {
            match self.receive(deadline).await? {
                Received::Message(delivery) if is_wanted(self.request_of(&delivery)) => {
                    return Ok((self.request_of(&delivery), delivery));
                }
                Received::Greeting(greeting) => self.greeting = greeting,
                Received::Message(_) | Received::Pong => {}
            }
        }
    }

    fn request_of(&self, delivery: &Delivery) -> Option<u64> {
        let number = delivery.subject.strip_prefix(self.inbox.as_bytes())?;
        std::str::from_utf8(number).ok()?.parse().ok()
    }

    /// Sends the queued bytes, and waits for the server's next operation.
    async fn receive(&mut self, mut deadline: Instant) -> Result<Received, MigrateError> {
        /// Part of one message that counts as progress, in bytes. It is more than any ping.
        const PROGRESS_BYTES: usize = 8 * 1024;
        let mut counted_bytes = self.received.len();
        loop {
            if let Some(received) = self.parse()? {
                return Ok(received);
            }
            if self.extends_timeout && self.received.len() >= counted_bytes + PROGRESS_BYTES {
                counted_bytes = self.received.len();
                deadline = Instant::now() + self.timeout;
            }
            // Check the deadline explicitly, because `timeout_at` does not interrupt a future that is ready at once.
            if Instant::now() >= deadline {
                return Err(timed_out());
            }
            tokio::time::timeout_at(deadline, self.exchange())
                .await
                .map_err(|_| timed_out())?
                .map_err(classify_io_error)?;
        }
    }

    /// Sends the queued bytes, and reads some.
    async fn exchange(&mut self) -> io::Result<()> {
        if !self.unsent.is_empty() {
            self.socket.write_all_buf(&mut self.unsent).await?;
            self.socket.flush().await?;
        }
        self.received.reserve(READ_BYTES);
        match self.socket.read_buf(&mut self.received).await? {
            0 => Err(io::Error::new(io::ErrorKind::UnexpectedEof, "the server has closed it")),
            _ => Ok(()),
        }
    }

    /// Takes the next complete operation from the buffer, and queues a PONG for each PING before it.
    fn parse(&mut self) -> Result<Option<Received>, MigrateError> {
        loop {
            let next = next_server_op(&self.received, &LIMITS).map_err(|_| MigrateError::Malformed("its protocol"))?;
            let ServerNext::Op { op, bytes } = next else { return Ok(None) };
            let received = match op {
                ServerOp::Msg { subject, reply, headers, payload, .. } => {
                    let [subject, reply, headers, payload] =
                        [subject, reply, headers, payload].map(Bytes::copy_from_slice);
                    Ok(Some(Received::Message(Delivery { subject, reply, headers, payload })))
                }
                ServerOp::Info(json) => match serde_json::from_slice(json) {
                    Ok(greeting) => Ok(Some(Received::Greeting(greeting))),
                    Err(_) => Err(MigrateError::Malformed("INFO")),
                },
                ServerOp::Err(text) => Err(MigrateError::Refused(printable(text))),
                ServerOp::Pong => Ok(Some(Received::Pong)),
                ServerOp::Ping => {
                    self.unsent.extend_from_slice(b"PONG\r\n");
                    Ok(None)
                }
                ServerOp::Ok => Ok(None),
            };
            self.received.advance(bytes);
            if let Some(received) = received? {
                return Ok(Some(received));
            }
        }
    }
}

const fn timed_out() -> MigrateError {
    MigrateError::Interrupted("does not answer in time")
}

/// Distinguishes a TLS failure, which a retry cannot fix, from a lost connection.
fn classify_io_error(error: io::Error) -> MigrateError {
    let is_tls = error.get_ref().is_some_and(|inner| inner.is::<rustls::Error>());
    if is_tls { MigrateError::Tls(error) } else { MigrateError::Connection(error) }
}
