//! A virtual UDP socket for quinn, whose packets travel in the byte stream of a TCP tunnel.

use std::fmt;
use std::io::{self, IoSliceMut};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};

use futures_util::task::AtomicWaker;
use parking_lot::Mutex;
use quinn::udp::{RecvMeta, Transmit};
use quinn::{AsyncUdpSocket, UdpPoller};
use tokio::io::AsyncRead;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use super::TunnelAddresses;
use super::frames::{self, BadLength, FULL_FRAME_BYTES, Frames};

/// Maximum number of bytes that wait in the broker for one tunnel's socket, before and after their encryption.
pub(super) const TUNNEL_QUEUE_BYTES_MAX: usize = 64 * 1024;
/// Number of packets that QUIC may send in one call.
const SEGMENTS: usize = 10;
/// Size of a full batch in bytes. One batch is written while the next one is filled.
const BATCH_BYTES: usize = TUNNEL_QUEUE_BYTES_MAX / 2;

type Input = Box<dyn AsyncRead + Send + Unpin>;

/// Socket with one peer. It hides stream errors from quinn, which would otherwise lose the peer's close reason.
pub(super) struct Socket {
    pub(super) ends: TunnelAddresses,
    /// Read half of the stream with its buffer; `None` once the stream has closed.
    input: Mutex<Option<(Input, Frames)>>,
    close_reason: OnceLock<io::Error>,
    ended: CancellationToken,
    output: Mutex<Output>,
    /// Wakes the task that writes.
    filled: Notify,
    /// Wakes the connection, of which there is only one.
    emptied: AtomicWaker,
}

#[derive(Default)]
struct Output {
    batch: Vec<u8>,
    is_finished: bool,
}

impl Output {
    const fn has_capacity(&self) -> bool {
        self.batch.len() + SEGMENTS * FULL_FRAME_BYTES <= BATCH_BYTES
    }
}

impl Socket {
    pub(super) fn new(input: Input, ends: TunnelAddresses) -> Self {
        Self {
            ends,
            input: Mutex::new(Some((input, Frames::new()))),
            close_reason: OnceLock::new(),
            ended: CancellationToken::new(),
            output: Mutex::default(),
            filled: Notify::new(),
            emptied: AtomicWaker::new(),
        }
    }

    /// Returns the reason if the stream has closed.
    pub(super) fn close_reason(&self) -> Option<&io::Error> {
        self.close_reason.get()
    }

    /// Waits until the stream has closed, and QUIC has taken all its packets.
    pub(super) async fn ended(&self) {
        self.ended.cancelled().await;
    }

    /// Waits for packets, and replaces `batch` with them. Returns false after the last ones.
    pub(super) async fn next_batch(&self, batch: &mut Vec<u8>) -> bool {
        batch.clear();
        loop {
            let is_finished = {
                let mut output = self.output.lock();
                std::mem::swap(&mut output.batch, batch);
                output.is_finished
            };
            if !batch.is_empty() {
                self.emptied.wake();
                return true;
            }
            if is_finished {
                return false;
            }
            self.filled.notified().await;
        }
    }

    /// Makes [`Self::next_batch`] return false once the queued packets have been taken.
    pub(super) fn finish(&self) {
        self.output.lock().is_finished = true;
        self.filled.notify_one();
    }

    /// Drops the stream.
    pub(super) fn release(&self) {
        *self.input.lock() = None;
    }

    /// Copies whole packets to QUIC's buffers. Returns their number.
    fn take(&self, frames: &mut Frames, buffers: &mut [IoSliceMut<'_>], metas: &mut [RecvMeta]) -> io::Result<usize> {
        let mut count = 0;
        for (buffer, meta) in buffers.iter_mut().zip(metas) {
            let packet = match frames.take() {
                Ok(Some(packet)) => packet,
                // Deliver the packets before an invalid frame first. The next call returns the error.
                Err(error) if count == 0 => return Err(error.into()),
                Ok(None) | Err(_) => break,
            };
            let len = packet.len();
            buffer.get_mut(..len).ok_or(BadLength(len))?.copy_from_slice(packet);
            *meta = RecvMeta { addr: self.ends.remote, len, stride: len, ..RecvMeta::default() };
            count += 1;
        }
        Ok(count)
    }
}

impl AsyncUdpSocket for Socket {
    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        metas: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        let mut open = self.input.lock();
        let Some((input, frames)) = open.as_mut() else { return Poll::Pending };
        let error = loop {
            let filled = match self.take(frames, buffers, metas) {
                Ok(0) => ready!(frames.poll_fill(cx, input)),
                Ok(count) => return Poll::Ready(Ok(count)),
                Err(error) => Err(error),
            };
            if let Err(error) = filled {
                break error;
            }
        };
        *open = None;
        let _ = self.close_reason.set(error);
        self.ended.cancel();
        Poll::Pending
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        let mut output = self.output.lock();
        if !output.has_capacity() {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        if output.batch.len() + transmit.contents.len() > FULL_FRAME_BYTES {
            // Reserve exactly one batch, because doubling the capacity would exceed the memory that is accounted for.
            let free = BATCH_BYTES - output.batch.len();
            output.batch.reserve_exact(free);
        }
        let packet_bytes = transmit.segment_size.unwrap_or(transmit.contents.len());
        for packet in transmit.contents.chunks(packet_bytes.max(1)) {
            frames::put(packet, &mut output.batch)?;
        }
        drop(output);
        self.filled.notify_one();
        Ok(())
    }

    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Box::pin(Poller(self))
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.ends.local)
    }

    fn max_transmit_segments(&self) -> usize {
        SEGMENTS
    }
}

impl fmt::Debug for Socket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Socket").field("ends", &self.ends).finish_non_exhaustive()
    }
}

#[derive(Debug)]
struct Poller(Arc<Socket>);

impl UdpPoller for Poller {
    fn poll_writable(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let output = self.0.output.lock();
        if output.has_capacity() {
            return Poll::Ready(Ok(()));
        }
        self.0.emptied.register(cx.waker());
        Poll::Pending
    }
}
