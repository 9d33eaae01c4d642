//! Queues that pass accepted TCP connections from the shared port, which selects a service by ALPN, to that service.

use std::net::SocketAddr;

use tokio::net::TcpStream;
use tokio::sync::{Mutex, mpsc};
use tokio_util::sync::CancellationToken;

/// Maximum number of connections with a complete TLS hello in the queue of one service. Further connections wait at the
/// port, and keep their slots there.
const ARRIVALS_MAX: usize = 16;

/// Connections that wait for each service.
#[derive(Debug, Default)]
pub struct Arrivals {
    /// Tunnels of other brokers.
    pub tunnels: Queue,
    /// Connections of clients.
    pub sessions: Queue,
    /// Requests to the controller.
    pub enrolments: Queue,
}

/// Unread connections for one service. They are not registered with a runtime, because each service runs on its own
/// threads.
#[derive(Debug)]
pub struct Queue {
    /// The port's end of the queue.
    pub sender: mpsc::Sender<(std::net::TcpStream, SocketAddr)>,
    receiver: Mutex<mpsc::Receiver<(std::net::TcpStream, SocketAddr)>>,
}

impl Default for Queue {
    fn default() -> Self {
        let (sender, receiver) = mpsc::channel(ARRIVALS_MAX);
        Self { sender, receiver: Mutex::new(receiver) }
    }
}

impl Queue {
    /// Returns the next connection, on the caller's runtime. When `until` is cancelled, closes the queue and returns
    /// `None`.
    pub async fn next(&self, until: &CancellationToken) -> Option<(TcpStream, SocketAddr)> {
        let mut receiver = self.receiver.lock().await;
        while let Some(Some((stream, remote))) = until.run_until_cancelled(receiver.recv()).await {
            match TcpStream::from_std(stream) {
                Ok(stream) => return Some((stream, remote)),
                Err(error) => tracing::debug!(%remote, "a connection could not be accepted: {error}"),
            }
        }
        receiver.close();
        while receiver.try_recv().is_ok() {}
        None
    }
}
