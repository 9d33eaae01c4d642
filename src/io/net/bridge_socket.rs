//! The UDP socket of bridges. Unlike quinn's default socket, it registers only for read readiness.
//!
//! Linux reports a UDP socket as writable each time a datagram has been sent. After a [direct
//! handoff](glocal_os::handoff), that event would wake the very thread that the handoff avoided waking. A writer that
//! finds the socket full therefore retries after a pause, instead of waiting for write readiness.

use std::io::{self, ErrorKind, IoSliceMut};
use std::net::{SocketAddr, UdpSocket};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use quinn::udp::{RecvMeta, Transmit, UdpSocketState};
use quinn::{AsyncUdpSocket, UdpPoller};
use tokio::net::unix::pipe;
use tokio::time::Sleep;

/// Pause after a write to a full socket. Even Linux's default buffer keeps a link of 1 Gbit/s busy for longer.
const FULL_PAUSE: Duration = Duration::from_millis(1);

#[derive(Debug)]
pub(super) struct BridgeSocket {
    /// The UDP socket. Wrapping it as a pipe's read end is tokio's safe way to register a descriptor for reading only.
    socket: pipe::Receiver,
    address: SocketAddr,
    state: UdpSocketState,
    /// True if a write has found the buffer full, and its writer has not begun to pause yet.
    is_full: AtomicBool,
}

impl BridgeSocket {
    pub(super) fn new(socket: UdpSocket) -> io::Result<Self> {
        // This also makes the socket non-blocking.
        let state = UdpSocketState::new((&socket).into())?;
        let address = socket.local_addr()?;
        let socket = pipe::Receiver::from_owned_fd_unchecked(socket.into())?;
        Ok(Self { socket, address, state, is_full: AtomicBool::new(false) })
    }
}

impl AsyncUdpSocket for BridgeSocket {
    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        // The only error is a full buffer. quinn treats all others as lost packets.
        let sent = self.state.send((&self.socket).into(), transmit);
        sent.inspect_err(|_| self.is_full.store(true, Ordering::Relaxed))
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        metas: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        loop {
            ready!(self.socket.poll_read_ready(cx))?;
            let mut count = 0;
            // `WouldBlock` clears the readiness. Any other error concerns one datagram, and must not close the
            // endpoint.
            let _ = self.socket.try_io(|| {
                count = self.state.recv((&self.socket).into(), buffers, metas)?;
                // A short read has emptied the socket. Reporting `WouldBlock` now saves the system call that would
                // confirm that.
                if count < buffers.len() { Err(ErrorKind::WouldBlock.into()) } else { Ok(()) }
            });
            if count > 0 {
                return Poll::Ready(Ok(count));
            }
        }
    }

    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Box::pin(Writer { socket: self, pause: None })
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.address)
    }

    fn max_transmit_segments(&self) -> usize {
        self.state.max_gso_segments()
    }

    fn max_receive_segments(&self) -> usize {
        self.state.gro_segments()
    }

    fn may_fragment(&self) -> bool {
        self.state.may_fragment()
    }
}

/// Poller with which one connection waits for space in the socket's send buffer.
#[derive(Debug)]
struct Writer {
    socket: Arc<BridgeSocket>,
    pause: Option<Pin<Box<Sleep>>>,
}

impl UdpPoller for Writer {
    fn poll_writable(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.socket.is_full.swap(false, Ordering::Relaxed) && self.pause.is_none() {
            self.pause = Some(Box::pin(tokio::time::sleep(FULL_PAUSE)));
        }
        if let Some(pause) = &mut self.pause {
            ready!(pause.as_mut().poll(cx));
            self.pause = None;
        }
        Poll::Ready(Ok(()))
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use futures_util::FutureExt as _;

    use super::*;

    fn socket() -> Arc<BridgeSocket> {
        Arc::new(BridgeSocket::new(UdpSocket::bind("127.0.0.1:0").unwrap()).unwrap())
    }

    #[tokio::test]
    async fn every_datagram_arrives_after_short_and_full_reads() {
        let (near, far) = (socket(), socket());
        let destination = far.local_addr().unwrap();
        for burst in [1, 5, 2, 1] {
            for _ in 0..burst {
                near.try_send(&Transmit { destination, ecn: None, contents: b"a", segment_size: None, src_ip: None })
                    .unwrap();
            }
            let mut received = 0;
            while received < burst {
                let mut memory = [[0; 8]; 2];
                let mut buffers = memory.each_mut().map(|bytes| IoSliceMut::new(bytes));
                let read = poll_fn(|cx| far.poll_recv(cx, &mut buffers, &mut [RecvMeta::default(); 2]));
                received += tokio::time::timeout(Duration::from_secs(60), read).await.unwrap().unwrap();
            }
            assert_eq!(received, burst);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_writer_pauses_only_after_a_full_buffer() {
        let socket = socket();
        let mut writer = Arc::clone(&socket).create_io_poller();
        let mut writable = poll_fn(|cx| writer.as_mut().poll_writable(cx));
        assert!((&mut writable).now_or_never().is_some());
        socket.is_full.store(true, Ordering::Relaxed);
        assert!((&mut writable).now_or_never().is_none());
        (&mut writable).await.unwrap();
        assert!(writable.now_or_never().is_some());
    }
}
