//! Wraps the UDP socket for QUIC clients, so that quinn gets each packet in a separate allocation. This limits the
//! memory that a client can hold.
//!
//! quinn copies all data from one read into one allocation: up to 64 KiB of datagrams (receive offload), each with
//! several packets (RFC 9000, section 12.2). Data that arrives out of order keeps this whole allocation alive, but only
//! the size of its packet is counted. Without this wrapper, a client could hold a thousand times its window.

use std::collections::VecDeque;
use std::io::{self, IoSliceMut};
use std::net::SocketAddr;
use std::ops::Range;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use parking_lot::Mutex;
use quinn::udp::{RecvMeta, Transmit};
use quinn::{AsyncUdpSocket, UdpPoller};

mod packets;

/// Number of reads in one system call.
const READS: usize = 16;
/// Maximum size of one read, in bytes.
const READ_BYTES: usize = 64 * 1024;

/// Socket that returns one packet at a time. Writes pass through.
#[derive(Debug)]
pub(super) struct SeparatingSocket {
    socket: Arc<dyn AsyncUdpSocket>,
    received: Mutex<Received>,
}

/// Result of the last system call.
#[derive(Debug)]
struct Received {
    bytes: Vec<u8>,
    /// Datagrams, or their remainders, that have not been returned yet, with their ranges in `bytes`.
    waiting: VecDeque<(RecvMeta, Range<usize>)>,
}

impl SeparatingSocket {
    pub(super) fn new(socket: Arc<dyn AsyncUdpSocket>) -> Self {
        let received = Received { bytes: vec![0; READS * READ_BYTES], waiting: VecDeque::new() };
        Self { socket, received: Mutex::new(received) }
    }
}

impl Received {
    fn poll_fill(&mut self, cx: &mut Context<'_>, socket: &dyn AsyncUdpSocket) -> Poll<io::Result<()>> {
        let mut metas = [RecvMeta::default(); READS];
        let mut chunks = self.bytes.chunks_mut(READ_BYTES);
        let mut buffers = [(); READS].map(|()| IoSliceMut::new(chunks.next().unwrap_or_default()));
        let reads = ready!(socket.poll_recv(cx, &mut buffers, &mut metas))?;
        for (number, meta) in metas.into_iter().take(reads).enumerate() {
            let start = number * READ_BYTES;
            let end = start + meta.len;
            let datagrams = (start..end).step_by(meta.stride.max(1));
            self.waiting.extend(datagrams.map(|at| (meta, at..end.min(at + meta.stride))));
        }
        Poll::Ready(Ok(()))
    }

    /// Copies the next packet to `buffer`. Skips datagrams that do not fit: they exceed the size that the broker has
    /// announced.
    fn take(&mut self, buffer: &mut [u8]) -> Option<RecvMeta> {
        loop {
            let (meta, range) = self.waiting.pop_front()?;
            let (Some(datagram), Some(buffer)) = (self.bytes.get(range.clone()), buffer.get_mut(..range.len())) else {
                continue;
            };
            buffer.copy_from_slice(datagram);
            let len = packets::separate(buffer);
            if len < range.len() {
                self.waiting.push_front((meta, range.start + len..range.end));
            }
            return Some(RecvMeta { len, stride: len, ..meta });
        }
    }
}

impl AsyncUdpSocket for SeparatingSocket {
    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        metas: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        let mut received = self.received.lock();
        if received.waiting.is_empty() {
            ready!(received.poll_fill(cx, &*self.socket))?;
        }
        let mut count = 0;
        for (buffer, meta) in buffers.iter_mut().zip(metas) {
            let Some(taken) = received.take(buffer) else { break };
            *meta = taken;
            count += 1;
        }
        Poll::Ready(Ok(count))
    }

    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Arc::clone(&self.socket).create_io_poller()
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        self.socket.try_send(transmit)
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.socket.local_addr()
    }

    fn max_transmit_segments(&self) -> usize {
        self.socket.max_transmit_segments()
    }

    fn may_fragment(&self) -> bool {
        self.socket.may_fragment()
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use quinn::{Runtime as _, TokioRuntime};

    use super::*;

    fn socket() -> Arc<dyn AsyncUdpSocket> {
        TokioRuntime.wrap_udp_socket(std::net::UdpSocket::bind("127.0.0.1:0").unwrap()).unwrap()
    }

    #[tokio::test]
    async fn a_batch_arrives_as_single_datagrams_without_those_that_are_too_large() {
        let (near, far) = (socket(), SeparatingSocket::new(socket()));
        let destination = far.local_addr().unwrap();
        let mut poller = Arc::clone(&near).create_io_poller();
        poll_fn(|cx| poller.as_mut().poll_writable(cx)).await.unwrap();
        let batch = [[1; 100], [2; 100], [3; 100]].concat();
        for contents in [&[9; 2_000], batch.as_slice()] {
            let size = if contents == batch { 100 } else { contents.len() };
            for contents in contents.chunks(size * near.max_transmit_segments()) {
                let segment_size = Some(size).filter(|size| *size < contents.len());
                near.try_send(&Transmit { destination, ecn: None, contents, segment_size, src_ip: None }).unwrap();
            }
        }

        let mut got = Vec::new();
        while got.len() < 3 {
            let mut buffer = [0; 1_500];
            let mut metas = [RecvMeta::default()];
            if poll_fn(|cx| far.poll_recv(cx, &mut [IoSliceMut::new(&mut buffer)], &mut metas)).await.unwrap() == 1 {
                got.push((buffer[0], metas[0].len));
            }
        }
        assert_eq!(got, [(1, 100), (2, 100), (3, 100)]);
    }
}
