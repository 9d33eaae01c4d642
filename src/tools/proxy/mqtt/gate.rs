//! Handles new connections, from the accept to the password check.
//!
//! Unauthenticated clients can cause all of this work, so it runs on one dedicated thread. A flood then takes at most
//! one core, and no time from the threads that relay. Meanwhile each connection holds a slot in a pool of handshakes.
//! If the pool is full, the network with the most slots loses one.

use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use glocal_core::limits::MQTT_HANDSHAKE_MS_MAX;
use glocal_core::text::printable;
use glocal_net::handshakes::{HandshakeSlot, Handshakes};
use glocal_net::websocket::{self, Caller, Frames, Service};
use glocal_os::clock::Clock;
use glocal_wire::mqtt::{Code, split_login, version_of};
use tokio::io::AsyncReadExt as _;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::{LocalSet, spawn_local};
use tokio_util::sync::CancellationToken;

use super::logins::{Logins, Proof};
use super::origins;
use super::relay::{Device, Relay, Stream, turn_away};
use super::report::{Reason, Report};
use super::server_certificate::ServerCertificate;
use crate::ACCEPT_PAUSE;
use crate::limits::PROXY_DEVICE_GREETINGS_MAX;

const MQTT: Service = Service { name: "MQTT", subprotocols: &["mqtt", "mqttv3.1"] };
/// Delay of the response to a wrong password. A client that guesses passwords holds its slots meanwhile, so it is the
/// first to be evicted.
const WRONG_PASSWORD_PAUSE: Duration = Duration::from_millis(500);
/// Maximum size of the unsent TLS records of one connection, in bytes.
const TLS_BUFFER_BYTES: usize = 16 * 1024;

/// Kind of a port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Port {
    /// MQTT without TLS.
    Plain,
    /// MQTT with TLS.
    Tls,
    /// MQTT over WebSocket without TLS.
    Ws,
    /// MQTT over WebSocket with TLS.
    Wss,
}

impl Port {
    /// Returns true if the port needs a certificate.
    #[must_use]
    pub const fn has_tls(self) -> bool {
        matches!(self, Self::Tls | Self::Wss)
    }

    /// Returns true if the port uses WebSocket, so that web pages can reach it.
    #[must_use]
    pub const fn is_websocket(self) -> bool {
        matches!(self, Self::Ws | Self::Wss)
    }

    /// Returns the scheme of its URL.
    #[must_use]
    pub const fn scheme(self) -> &'static str {
        match self {
            Self::Plain => "mqtt",
            Self::Tls => "mqtts",
            Self::Ws => "ws",
            Self::Wss => "wss",
        }
    }

    /// Waits for the first byte of a new connection, and refuses a wrong protocol. Returns false for a health check,
    /// which sends nothing.
    pub(super) async fn check_first_byte(self, tcp: &TcpStream, place: &HandshakeSlot) -> io::Result<bool> {
        tcp.set_nodelay(true)?;
        let mut first = [0];
        if tcp.peek(&mut first).await.unwrap_or(0) == 0 {
            return Ok(false);
        }
        place.on_data();
        if let Some(other) = self.misfit(first[0]) {
            let scheme = self.scheme();
            return Err(io::Error::other(format!("the device speaks {other}, but this port is for {scheme}://")));
        }
        Ok(true)
    }

    /// Detects a wrong protocol from a connection's first byte, and returns its name. 0x16 begins a TLS handshake, `G`
    /// an HTTP GET, and 0x10 an MQTT CONNECT.
    fn misfit(self, first: u8) -> Option<&'static str> {
        match first {
            0x16 if !self.has_tls() => Some("TLS"),
            b'G' if self != Self::Ws => Some("HTTP or WebSocket without TLS"),
            0x10 if self != Self::Plain => Some("MQTT without TLS and WebSocket"),
            _ => None,
        }
    }
}

pub(super) struct Gate {
    pub(super) logins: Arc<Logins>,
    pub(super) certificate: Option<Arc<ServerCertificate>>,
    pub(super) origins: Vec<String>,
    pub(super) relay: Arc<Relay>,
    pub(super) report: Arc<Report>,
}

/// The thread of the gate. It must exit before the runtime whose timers it uses, so dropping this value joins it.
pub(super) struct Running {
    stop: CancellationToken,
    thread: Option<JoinHandle<()>>,
}

impl Drop for Running {
    fn drop(&mut self) {
        self.stop.cancel();
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

impl Gate {
    /// Starts the thread. Its sockets and timers belong to the caller's runtime, which gets the admitted devices.
    pub(super) fn open(self, listeners: Vec<(Port, TcpListener)>) -> io::Result<Running> {
        let runtime = tokio::runtime::Handle::current();
        let stop = CancellationToken::new();
        let stopped = stop.clone().cancelled_owned();
        let serve = move || {
            let (gate, tasks, places) = (Rc::new(self), LocalSet::new(), Handshakes::new(Clock::start()));
            for (port, listener) in listeners {
                tasks.spawn_local(Rc::clone(&gate).accept(port, listener, places.clone()));
            }
            runtime.block_on(tasks.run_until(stopped));
        };
        Ok(Running { stop, thread: Some(std::thread::Builder::new().name("logins".to_owned()).spawn(serve)?) })
    }

    async fn accept(self: Rc<Self>, port: Port, listener: TcpListener, places: Handshakes) {
        loop {
            let Ok((stream, remote)) = listener.accept().await else {
                tokio::time::sleep(ACCEPT_PAUSE).await;
                continue;
            };
            match places.enter(remote, PROXY_DEVICE_GREETINGS_MAX).await {
                Some(place) => drop(spawn_local(Rc::clone(&self).greet(port, stream, place))),
                None => self.report.refuse(Reason::Full, remote, "too many logins of its network are under way"),
            }
            // Connections that already have a slot run first, so a burst waits in the listener's backlog.
            tokio::task::yield_now().await;
        }
    }

    async fn greet(self: Rc<Self>, port: Port, stream: TcpStream, place: Box<HandshakeSlot>) {
        let remote = place.remote();
        let mut is_answered = false;
        let greeting = async {
            let Some(stream) = self.wrap(port, stream, &place).await? else { return Ok(None) };
            self.log_in(stream, remote, &mut is_answered).await
        };
        let greeting = Box::pin(greeting);
        let result: Result<io::Result<_>, _> = place.step(Duration::from_millis(MQTT_HANDSHAKE_MS_MAX), greeting).await;
        match result {
            Ok(Ok(Some((device, proof)))) => drop(tokio::spawn(Arc::clone(&self.relay).serve(device, proof))),
            Ok(Ok(None)) => {}
            _ if is_answered => {}
            Ok(Err(error)) => self.report.refuse(Reason::Protocol, remote, &error.to_string()),
            Err(unfinished) => self.report.refuse(Reason::Silent, remote, &format!("no CONNECT: {unfinished}")),
        }
    }

    /// Performs the port's TLS and WebSocket handshakes. Returns `None` for a health check, which sends nothing, and
    /// for a refused origin.
    async fn wrap(&self, port: Port, tcp: TcpStream, place: &HandshakeSlot) -> io::Result<Option<Stream>> {
        if !port.check_first_byte(&tcp, place).await? {
            return Ok(None);
        }
        let mut stream: Stream = match &self.certificate {
            Some(certificate) if port.has_tls() => {
                let handshake =
                    certificate.acceptor().accept_with(tcp, |tls| tls.set_buffer_limit(Some(TLS_BUFFER_BYTES)));
                Box::new(handshake.await.map_err(|error| io::Error::other(format!("TLS has failed: {error}")))?)
            }
            _ => Box::new(tcp),
        };
        if !port.is_websocket() {
            return Ok(Some(stream));
        }
        let is_foreign = std::cell::Cell::new(false);
        let admits = |caller: Caller<'_>| {
            is_foreign.set(!self.admits(caller, place.remote()));
            !is_foreign.get()
        };
        match websocket::accept(&mut stream, MQTT, admits).await {
            Ok(()) => Ok(Some(Box::new(Frames::binary(stream)))),
            Err(_) if is_foreign.get() => Ok(None),
            Err(error) => Err(error),
        }
    }

    fn admits(&self, caller: Caller<'_>, remote: SocketAddr) -> bool {
        let Some(foreign) = origins::foreign(caller, &self.origins) else { return true };
        let shown: String = printable(foreign).chars().take(100).collect();
        let text = format!("a page of '{shown}' is not listed with --origin; list it, or admit all with --origin '*'");
        self.report.refuse(Reason::Origin, remote, &text);
        false
    }

    /// Reads `CONNECT`, and checks its password. Sets `is_answered` when a refusal is reported.
    async fn log_in(
        &self,
        mut stream: Stream,
        remote: SocketAddr,
        is_answered: &mut bool,
    ) -> io::Result<Option<(Device, Proof)>> {
        let mut bytes = Vec::new();
        let (reason, code, text) = loop {
            read_more(&mut stream, &mut bytes).await?;
            let sent = match split_login(&bytes) {
                Err(error) if bytes.starts_with(b"GET ") => {
                    break (
                        Reason::Protocol,
                        error.code(),
                        "the device speaks WebSocket, which needs --mqtt-wss".to_owned(),
                    );
                }
                Ok(Some(sent)) => sent,
                Ok(None) => continue,
                Err(error) => break (Reason::Protocol, error.code(), error.to_string()),
            };
            let text = match sent.user.zip(sent.password).map(|(user, password)| self.logins.check(user, password)) {
                Some(Ok(proof)) => {
                    return Ok(Some((
                        Device { stream, remote, version: sent.version, greeting: sent.for_broker },
                        proof,
                    )));
                }
                Some(Err(Some(name))) => format!("wrong password for {name}"),
                Some(Err(None)) => "no login has this user name".to_owned(),
                None => {
                    "the device has sent no user name, or no password; 'glocal proxy add-login' makes both".to_owned()
                }
            };
            break (Reason::Password, Code::BadUserNameOrPassword, text);
        };
        self.report.refuse(reason, remote, &text);
        *is_answered = true;
        let version = version_of(&bytes);
        drop(bytes);
        if reason == Reason::Password {
            tokio::time::sleep(WRONG_PASSWORD_PAUSE).await;
        }
        turn_away(&mut stream, version, code).await;
        Ok(None)
    }
}

/// Appends the next bytes of an incomplete `CONNECT`. The buffer grows only with the bytes that have arrived.
pub(super) async fn read_more(stream: &mut Stream, bytes: &mut Vec<u8>) -> io::Result<()> {
    bytes.reserve_exact(bytes.len().clamp(256, 16 * 1024));
    if stream.read_buf(bytes).await? == 0 {
        return Err(io::Error::other("the device has closed the connection before its CONNECT"));
    }
    Ok(())
}
