//! The TCP connection that tunnels QUIC between two brokers. It switches its congestion control between Cubic and BBR.
//!
//! Cubic adds no delay of its own, but treats every lost packet as congestion. BBR fills a lossy link, but needs a
//! queue in the socket, and nearly stops for 200 ms every 10 s. A tunnel therefore uses BBR only while its send window
//! sees losses.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

/// Limit on a tunnel's unsent bytes in the kernel (`TCP_NOTSENT_LOWAT`). It is small because the broker can no longer
/// prioritise these bytes.
const TUNNEL_UNSENT_BYTES: u32 = 16 * 1024;
/// Algorithm for links without losses.
const FOR_CLEAN_LINKS: Algorithm = Algorithm { name: "cubic", effect: "may add delay" };
/// Algorithm for links with losses.
const FOR_LOSSY_LINKS: Algorithm = Algorithm { name: "bbr", effect: "are slow on a link that loses packets" };

/// A congestion control algorithm of TCP.
struct Algorithm {
    /// Name in the kernel.
    name: &'static str,
    /// Effect on tunnels if the kernel refuses the algorithm.
    effect: &'static str,
}

/// Returns a line of advice for each congestion control algorithm that the kernel currently refuses to this process.
pub fn congestion_advice() -> Vec<String> {
    let Ok(socket) = socket2::Socket::new(socket2::Domain::IPV4, socket2::Type::STREAM, None) else {
        return Vec::new();
    };
    let advice = |Algorithm { name, effect }: Algorithm| {
        let error = set_congestion_control(&socket, name).err()?;
        let step = if error.kind() == io::ErrorKind::PermissionDenied {
            format!("add {name} to the sysctl net.ipv4.tcp_allowed_congestion_control")
        } else {
            format!("run 'modprobe tcp_{name}', and add tcp_{name} to a file in /etc/modules-load.d")
        };
        Some(format!("tunnels {effect}, because the kernel refuses {name}: {error}; on the host, {step}"))
    };
    [FOR_CLEAN_LINKS, FOR_LOSSY_LINKS].into_iter().filter_map(advice).collect()
}

#[cfg(target_os = "linux")]
fn set_congestion_control(socket: &socket2::Socket, name: &str) -> io::Result<()> {
    socket.set_tcp_congestion(name.as_bytes())
}

#[cfg(not(target_os = "linux"))]
fn set_congestion_control(_: &socket2::Socket, _: &str) -> io::Result<()> {
    Ok(())
}

/// TCP connection that applies a change of `is_lossy` with its next write.
#[derive(Debug)]
pub struct Outer {
    stream: TcpStream,
    is_lossy: Arc<AtomicBool>,
    was_lossy: bool,
}

impl Outer {
    pub(super) fn new(stream: TcpStream, is_lossy: Arc<AtomicBool>) -> Self {
        #[cfg(target_os = "linux")]
        let _ = socket2::SockRef::from(&stream).set_tcp_notsent_lowat(TUNNEL_UNSENT_BYTES);
        let outer = Self { stream, is_lossy, was_lossy: false };
        outer.choose_congestion_control();
        outer
    }

    /// Sets the algorithm that suits the link. If the kernel lacks it or reserves it for root, the connection keeps its
    /// current algorithm.
    fn choose_congestion_control(&self) {
        let Algorithm { name, .. } = if self.was_lossy { FOR_LOSSY_LINKS } else { FOR_CLEAN_LINKS };
        if let Err(error) = set_congestion_control(&socket2::SockRef::from(&self.stream), name) {
            tracing::debug!("a tunnel cannot use {name}: {error}");
        }
    }
}

impl AsyncRead for Outer {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buffer)
    }
}

impl AsyncWrite for Outer {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[io::IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let is_lossy = self.is_lossy.load(Ordering::Relaxed);
        if self.was_lossy != is_lossy {
            self.was_lossy = is_lossy;
            self.choose_congestion_control();
        }
        Pin::new(&mut self.stream).poll_write_vectored(cx, parts)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
