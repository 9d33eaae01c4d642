//! Frees a closed QUIC connection before quinn does.
//!
//! quinn keeps a closed connection with its buffers for three probe timeouts (RFC 9000, section 10.2), which the peer
//! can stretch to almost a minute. quinn has no API to shorten this draining period, but it frees a connection whose
//! task is dropped. Endpoints therefore use a runtime that can drop this task. Later packets from the peer get a
//! stateless reset.

use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Instant;

use futures_util::FutureExt as _;
use glocal_os::handoff::Handoff;
use quinn::TokioRuntime;
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::bridge_socket::BridgeSocket;
use crate::datagrams::SeparatingSocket;
use crate::send_batch::{self, Batching};

tokio::task_local! {
    /// Token for the task that quinn spawns within [`Driver::accept`]. Cancelling the token stops the task, and the
    /// task cancels the token when it finishes.
    static END: CancellationToken;
}

/// Owner of the task that sends and receives for one connection. Dropping the driver stops the task.
#[derive(Debug)]
pub struct Driver {
    end: CancellationToken,
    guard: DropGuard,
}

impl Default for Driver {
    fn default() -> Self {
        let end = CancellationToken::new();
        Self { guard: end.clone().drop_guard(), end }
    }
}

impl Driver {
    /// Performs the handshake of a connection, and takes ownership of its task. `config` overrides the endpoint's
    /// configuration.
    pub async fn accept(
        &self,
        incoming: quinn::Incoming,
        config: Option<Arc<quinn::ServerConfig>>,
    ) -> Result<quinn::Connection, quinn::ConnectionError> {
        let connecting = END.sync_scope(self.end.clone(), || match config {
            Some(config) => incoming.accept_with(config),
            None => incoming.accept(),
        });
        connecting.inspect_err(|_| self.end.cancel())?.await
    }

    /// Waits until the connection's task has finished.
    pub async fn ended(&self) {
        self.end.cancelled().await;
    }

    /// Gives up ownership, so that the task runs until quinn finishes it.
    pub fn detach(self) {
        self.guard.disarm();
    }
}

/// Runtime for QUIC endpoints, on which a [`Driver`] can stop its connection's task.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Runtime {
    /// Runtime for the clients' port, where memory must be accounted exactly.
    Clients,
    /// Runtime for bridges, which send and read large batches of datagrams.
    Bridges,
}

impl quinn::Runtime for Runtime {
    fn spawn(&self, mut task: Pin<Box<dyn Future<Output = ()> + Send>>) {
        if *self == Self::Bridges {
            task = Box::pin(Handoff::new(send_batch::drive(task)));
        }
        let Ok(end) = END.try_with(CancellationToken::clone) else { return TokioRuntime.spawn(task) };
        tokio::spawn(async move {
            if end.run_until_cancelled(&mut task).await.is_none() {
                // One more poll sends the packet that closes the connection.
                tokio::task::unconstrained(task).now_or_never();
            }
            end.cancel();
        });
    }

    fn new_timer(&self, at: Instant) -> Pin<Box<dyn quinn::AsyncTimer>> {
        TokioRuntime.new_timer(at)
    }

    fn wrap_udp_socket(&self, socket: std::net::UdpSocket) -> io::Result<Arc<dyn quinn::AsyncUdpSocket>> {
        Ok(match self {
            Self::Clients => Arc::new(SeparatingSocket::new(TokioRuntime.wrap_udp_socket(socket)?)),
            Self::Bridges => Arc::new(Batching(Arc::new(BridgeSocket::new(socket)?))),
        })
    }

    fn now(&self) -> Instant {
        TokioRuntime.now()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use rustls::pki_types::PrivateKeyDer;

    use super::*;
    use crate::sockets;

    /// Returns a server and a client that trusts it.
    fn endpoints() -> (quinn::Endpoint, quinn::Endpoint) {
        let identity = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
        let key = PrivateKeyDer::Pkcs8(identity.signing_key.serialize_der().into());
        let config = quinn::ServerConfig::with_single_cert(vec![identity.cert.der().clone()], key).unwrap();
        let loopback = ([127, 0, 0, 1], 0).into();
        let server =
            sockets::endpoint(loopback, Some(config), quinn::EndpointConfig::default(), Runtime::Clients).unwrap();
        let mut roots = rustls::RootCertStore::empty();
        roots.add(identity.cert.der().clone()).unwrap();
        let mut client = quinn::Endpoint::client(loopback).unwrap();
        client.set_default_client_config(quinn::ClientConfig::with_root_certificates(Arc::new(roots)).unwrap());
        (server, client)
    }

    /// Waits until a connection neither sends nor receives. The server would respond to a packet in flight with a
    /// stateless reset, which replaces the reason of the close if both arrive together.
    async fn await_silence(connection: &quinn::Connection) {
        const SILENT_POLLS: usize = 200;
        let datagrams = || connection.stats().udp_tx.datagrams + connection.stats().udp_rx.datagrams;
        loop {
            let before = datagrams();
            for _ in 0..SILENT_POLLS {
                tokio::task::yield_now().await;
            }
            if datagrams() == before {
                return;
            }
        }
    }

    #[tokio::test]
    async fn a_closed_connection_sends_its_reason_and_is_freed_while_no_time_passes() {
        let (server, client) = endpoints();
        let driver = Driver::default();
        let connecting = client.connect(server.local_addr().unwrap(), "localhost").unwrap();
        let (near, far) = tokio::join!(driver.accept(server.accept().await.unwrap(), None), connecting);
        let far = far.unwrap();

        // The paused clock stands still, because this task never waits.
        tokio::time::pause();
        await_silence(&far).await;
        near.unwrap().close(7_u32.into(), b"enough");
        drop(driver);
        let began = Instant::now();
        while server.open_connections() > 0 || far.close_reason().is_none() {
            assert!(began.elapsed() < Duration::from_secs(20), "{:?}", far.close_reason());
            tokio::task::yield_now().await;
        }
        assert_eq!(far.close_reason().unwrap().to_string(), "closed by peer: enough (code 7)");
    }
}
