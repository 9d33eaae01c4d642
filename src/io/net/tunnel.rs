//! *Tunnels* carry the packets of one QUIC connection between brokers in TLS over TCP, for networks that block UDP.
//!
//! Each tunnel has its own QUIC endpoint. The endpoint reads the stream, and one task writes to it. No packet is
//! dropped while the stream is open: if the write queue is full, QUIC waits. Closing either the connection or the
//! stream closes the other.

mod frames;
mod outer;
mod socket;

#[cfg(test)]
mod tests;

use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use quinn::TokioRuntime;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;
use tokio_util::sync::{CancellationToken, DropGuard};
use tokio_util::task::TaskTracker;

use self::outer::Outer;
use self::socket::Socket;
use super::congestion::Window;

pub use self::outer::congestion_advice;

/// Largest packet in a tunnel, in bytes: the largest UDP payload on Ethernet with IPv6.
pub const TUNNEL_PACKET_BYTES_MAX: u16 = 1_452;
/// Time that a tunnel stays open for the last packets of its connection, in milliseconds.
const TUNNEL_LINGER_MS: u64 = 1_000;

/// Number of bytes to read from the kernel at once. TLS alone would read 4 KiB at a time.
const READ_BYTES: usize = 32 * 1024;

/// The addresses of a tunnel's TCP connection, which QUIC reports as its own.
#[derive(Clone, Debug)]
pub struct TunnelAddresses {
    pub(crate) local: SocketAddr,
    /// Address of the TCP connection's other end.
    pub remote: SocketAddr,
    /// True while the link loses many packets.
    is_lossy: Arc<AtomicBool>,
}

/// Sets the options of a tunnel's socket. Returns the stream for TLS.
pub fn prepare(stream: TcpStream) -> io::Result<(BufReader<Outer>, TunnelAddresses)> {
    stream.set_nodelay(true)?;
    let canonical = |address: SocketAddr| SocketAddr::new(address.ip().to_canonical(), address.port());
    let local = canonical(stream.local_addr()?);
    let remote = canonical(stream.peer_addr()?);
    let is_lossy = Arc::default();
    let outer = Outer::new(stream, Arc::clone(&is_lossy));
    Ok((BufReader::with_capacity(READ_BYTES, outer), TunnelAddresses { local, remote, is_lossy }))
}

/// An open tunnel. Dropping it closes its connection, and then its stream.
#[derive(Debug)]
pub struct Tunnel {
    endpoint: quinn::Endpoint,
    socket: Arc<Socket>,
    connection: Arc<OnceLock<quinn::Connection>>,
    _in_use: DropGuard,
}

impl Tunnel {
    /// Starts a tunnel on the current runtime. The accepting side passes a `server` configuration. `held` is a guard
    /// that is dropped when the stream is closed.
    pub fn start(
        stream: impl AsyncRead + AsyncWrite + Send + 'static,
        ends: TunnelAddresses,
        server: Option<quinn::ServerConfig>,
        tasks: &TaskTracker,
        held: impl Send + 'static,
    ) -> io::Result<Self> {
        let (input, output) = tokio::io::split(stream);
        let socket = Arc::new(Socket::new(Box::new(input), ends));
        let mut config = quinn::EndpointConfig::default();
        config.max_udp_payload_size(TUNNEL_PACKET_BYTES_MAX).map_err(io::Error::other)?;
        let closed = CancellationToken::new();
        let runtime = Arc::new(ScopedRuntime(closed.clone()));
        let for_quinn = Arc::clone(&socket);
        let endpoint = quinn::Endpoint::new_with_abstract_socket(config, server, for_quinn, runtime)?;
        let unused = CancellationToken::new();
        let connection = Arc::default();
        let carried =
            run_stream(output, Arc::clone(&socket), endpoint.clone(), Arc::clone(&connection), unused.clone());
        tasks.spawn(async move {
            let _held = (held, closed.drop_guard());
            carried.await;
        });
        Ok(Self { endpoint, socket, connection, _in_use: unused.drop_guard() })
    }

    /// Returns the endpoint. Only one connection may be made or accepted on it.
    pub const fn endpoint(&self) -> &quinn::Endpoint {
        &self.endpoint
    }

    /// Registers the connection after its handshake, so that closing the stream does not overwrite the peer's close
    /// reason. From then on, the connection's send window selects the congestion control of TCP.
    pub fn established(&self, connection: &quinn::Connection) {
        let _ = self.connection.set(connection.clone());
        if let Some(window) = Window::of(connection) {
            window.set_tunnel(Arc::clone(&self.socket.ends.is_lossy));
        }
    }

    /// Returns the reason if the stream has closed. QUIC itself reports this case only as `LocallyClosed`.
    pub fn close_reason(&self) -> Option<&io::Error> {
        self.socket.close_reason()
    }
}

/// Writes to the stream until it closes or the tunnel is dropped, and then closes the connection and the stream.
async fn run_stream(
    output: impl AsyncWrite + Unpin,
    socket: Arc<Socket>,
    endpoint: quinn::Endpoint,
    connection: Arc<OnceLock<quinn::Connection>>,
    unused: CancellationToken,
) {
    let mut writing = pin!(write(output, &socket));
    tokio::select! {
        // The writer cannot finish before `Socket::finish`.
        () = &mut writing => return,
        () = unused.cancelled() => {}
        () = socket.ended() => {}
    }
    if connection.get().is_none_or(|connection| connection.close_reason().is_none()) {
        // The connection processes this after all received packets, so a close reason from the peer takes precedence.
        endpoint.close(quinn::VarInt::from_u32(0), b"");
    }
    let closing = async {
        endpoint.wait_idle().await;
        socket.finish();
    };
    let _ =
        tokio::time::timeout(Duration::from_millis(TUNNEL_LINGER_MS), async { tokio::join!(writing, closing) }).await;
    // A handle to the connection may keep the socket alive, but must not keep the stream open.
    socket.release();
}

/// Writes all waiting packets at once, until [`Socket::finish`].
async fn write(mut output: impl AsyncWrite + Unpin, socket: &Socket) {
    let mut batch = Vec::new();
    while socket.next_batch(&mut batch).await {
        // Ignore write errors. The reader gets the same error, after it has delivered the packets that have arrived.
        if output.write_all(&batch).await.is_ok() {
            let _ = output.flush().await;
        }
    }
    let _ = output.shutdown().await;
}

/// Runtime whose tasks stop when the stream closes. Otherwise the peer could make quinn keep a closed connection for a
/// long time.
#[derive(Debug)]
struct ScopedRuntime(CancellationToken);

impl quinn::Runtime for ScopedRuntime {
    fn spawn(&self, task: Pin<Box<dyn Future<Output = ()> + Send>>) {
        let closed = self.0.clone();
        tokio::spawn(async move {
            // Check for cancellation first, so that all tasks stop together. A connection that outlived its endpoint's
            // task would replace its close reason with an internal error.
            tokio::select! {
                biased;
                () = closed.cancelled() => {}
                () = task => {}
            }
        });
    }

    fn new_timer(&self, at: Instant) -> Pin<Box<dyn quinn::AsyncTimer>> {
        TokioRuntime.new_timer(at)
    }

    fn wrap_udp_socket(&self, _: std::net::UdpSocket) -> io::Result<Arc<dyn quinn::AsyncUdpSocket>> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn now(&self) -> Instant {
        TokioRuntime.now()
    }
}
