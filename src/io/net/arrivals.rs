//! Queues that pass accepted TCP connections from a port that chooses by ALPN to the service that they are for.

use std::net::SocketAddr;

use tokio::net::TcpStream;
use tokio::sync::{Mutex, mpsc};
use tokio_util::sync::CancellationToken;

/// Maximum number of connections with a complete hello in the queue of one service. Further ones wait in their places.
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

/// Unread connections for one service. They belong to no runtime, because the services have threads of their own.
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
