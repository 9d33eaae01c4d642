//! Serves one NATS client of `glocal proxy`: exchanges `INFO` and `CONNECT`, and then relays bytes between the client
//! and a broker.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use glocal_client::{ConnectOptions, NatsSession};
use glocal_core::limits::{CLIENT_WRITE_BYTES, NATS_GREETING_BYTES_MAX};
use parking_lot::Mutex;
use tokio::io::{
    AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader, copy_bidirectional_with_sizes,
};
use tokio::net::TcpStream;
use tokio::sync::oneshot;

use super::greeting::{self, Refusal};
use crate::Notify;
use crate::error::explain;

/// Timeout for a client's `CONNECT`, in milliseconds. It exceeds nats-server's 2 s, to allow for busy machines.
const PROXY_GREETING_MS_MAX: u64 = 10_000;
/// Maximum time for which the proxy redials for a refused client that stays connected, in milliseconds. This is the
/// time that nats.js waits.
const PROXY_REDIAL_MS_MAX: u64 = 20_000;

/// Line that a client sends after `CONNECT`, to learn whether it was accepted.
const PING: &[u8] = b"PING\r\n";
/// Pause between two dials for one client.
const REDIAL_PAUSE: Duration = Duration::from_secs(1);

/// Number of refusals from which only every power of two is logged.
const REFUSALS_ALL_LOGGED_MAX: u64 = 16;
/// State that all clients share.
pub struct Relay {
    options: ConnectOptions,
    password: Mutex<Option<String>>,
    tell: Notify,
    address: SocketAddr,
    brokers: Mutex<Brokers>,
    clients: AtomicU64,
    refusals: AtomicU64,
}

/// Results of the latest dials.
struct Brokers {
    /// JSON of the latest `INFO`. A client gets it before any dial, so an unauthenticated client costs the brokers
    /// nothing.
    info: Vec<u8>,
    /// True if the last dial failed.
    are_away: bool,
}

impl Relay {
    /// Returns the state for a port at this address. `info` is the JSON of a broker's `INFO`.
    #[must_use]
    pub fn new(
        options: ConnectOptions,
        info: Vec<u8>,
        password: Option<String>,
        address: SocketAddr,
        tell: Notify,
    ) -> Self {
        let brokers = Mutex::new(Brokers { info, are_away: false });
        let password = Mutex::new(password);
        Self { options, password, tell, address, brokers, clients: AtomicU64::new(0), refusals: AtomicU64::new(0) }
    }

    /// Replaces the password that new clients must send.
    pub fn set_password(&self, password: String) {
        *self.password.lock() = Some(password);
    }

    /// Serves a client until either side closes. `eviction` disconnects a client that has not sent `CONNECT` yet.
    pub(super) async fn serve(self: Arc<Self>, stream: TcpStream, eviction: oneshot::Receiver<()>) {
        // NATS clients batch their writes themselves.
        let _ = stream.set_nodelay(true);
        let mut client = BufReader::new(stream);
        let greeted = tokio::select! {
            greeted = self.greet(&mut client) => greeted,
            () = tokio::time::sleep(Duration::from_millis(PROXY_GREETING_MS_MAX)) => Ok(Err(Refusal::Late)),
            _ = eviction => Ok(Err(Refusal::Late)),
        };
        let ended = match greeted {
            Ok(Ok(connect)) => self.relay(&mut client, &connect).await,
            Ok(Err(refusal)) => {
                self.count_refusal(refusal.reason());
                client.write_all(greeting::error(refusal.answer()).as_bytes()).await
            }
            Err(error) => Err(error),
        };
        if let Err(error) = ended {
            tracing::info!("a client's connection has ended: {error}");
        }
    }

    /// Counts a refused client. Warnings become exponentially rarer, so that an attacker cannot fill the log.
    pub(super) fn count_refusal(&self, reason: &str) {
        let count = self.refusals.fetch_add(1, Ordering::Relaxed) + 1;
        if count < REFUSALS_ALL_LOGGED_MAX || count.is_power_of_two() {
            (self.tell)("warning", &format!("{reason} (refusal {count})"));
        }
    }

    /// Sends `INFO`, and returns the client's `CONNECT` for the broker.
    async fn greet(&self, client: &mut BufReader<TcpStream>) -> io::Result<Result<String, Refusal>> {
        let id = self.clients.fetch_add(1, Ordering::Relaxed) + 1;
        let info = greeting::info(&self.brokers.lock().info, self.address, id, self.password.lock().is_some());
        client.write_all(info.as_bytes()).await?;
        let mut line = Vec::new();
        // A health check connects and sends nothing. It is not counted as a refusal.
        if client.take(NATS_GREETING_BYTES_MAX as u64).read_until(b'\n', &mut line).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        Ok(greeting::connect(&line, self.password.lock().as_deref()))
    }

    async fn relay(&self, client: &mut BufReader<TcpStream>, connect: &str) -> io::Result<()> {
        let (mut session, unanswered) = match self.dial().await {
            Some(session) => (session, &[][..]),
            None => {
                let refusal = greeting::error("glocal proxy has no session with a broker; see its output");
                client.write_all(refusal.as_bytes()).await?;
                let patience = Duration::from_millis(PROXY_REDIAL_MS_MAX);
                (tokio::time::timeout(patience, self.redial(client)).await??, PING)
            }
        };
        session.stream.write_all(connect.as_bytes()).await?;
        session.stream.write_all(unanswered).await?;
        session.stream.flush().await?;
        copy_bidirectional_with_sizes(client, &mut session.stream, CLIENT_WRITE_BYTES, CLIENT_WRITE_BYTES)
            .await
            .map(drop)
    }

    /// Dials until a broker responds, for a refused client that has sent `PING` and nothing else.
    ///
    /// Most clients close after the refusal, and try again soon. nats.js waits for its `PONG`, also on a closed
    /// connection.
    async fn redial(&self, client: &mut BufReader<TcpStream>) -> io::Result<NatsSession> {
        let mut line = [0; PING.len()];
        client.read_exact(&mut line).await?;
        let gone = || io::Error::from(io::ErrorKind::ConnectionAborted);
        if line != PING {
            return Err(gone());
        }
        loop {
            if tokio::time::timeout(REDIAL_PAUSE, client.fill_buf()).await.is_ok() {
                return Err(gone());
            }
            if let Some(session) = self.dial().await {
                return Ok(session);
            }
        }
    }

    /// Opens a session. Notifies the operator when the brokers become unreachable, and when they are reachable again.
    async fn dial(&self) -> Option<NatsSession> {
        let dialled = self.options.dial_nats().await;
        let mut brokers = self.brokers.lock();
        let were_away = std::mem::replace(&mut brokers.are_away, dialled.is_err());
        match dialled {
            Ok(session) => {
                if were_away {
                    (self.tell)("note", &format!("connected to {}", session.address));
                }
                brokers.info.clone_from(&session.info);
                Some(session)
            }
            Err(error) => {
                if !were_away {
                    (self.tell)("warning", &format!("{}; clients are refused meanwhile", explain(&error)));
                }
                None
            }
        }
    }
}

/// Returns true if the broker refuses the identity of a new `session` to a port without a login.
///
/// # Errors
/// The connection has failed, or the broker has not responded in time.
pub async fn needs_login(session: NatsSession) -> io::Result<bool> {
    let mut stream = session.stream;
    let connect = greeting::connect(br#"CONNECT {"verbose":false}"#, None).unwrap_or_default();
    let exchange = async {
        stream.write_all(&[connect.as_bytes(), PING].concat()).await?;
        stream.flush().await?;
        let mut line = String::new();
        BufReader::new((&mut stream).take(NATS_GREETING_BYTES_MAX as u64)).read_line(&mut line).await?;
        // This error is the protocol's only means to refuse a login.
        Ok(line == greeting::error(Refusal::WrongPassword.answer()))
    };
    tokio::time::timeout(Duration::from_millis(PROXY_GREETING_MS_MAX), exchange).await?
}
