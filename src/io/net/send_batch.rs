//! Joins quinn's writes to a UDP socket, so that one system call sends up to 40 datagrams.
//!
//! With segmentation offload, the kernel's work depends mostly on the number of calls, at the sender and at the
//! receiver. quinn puts at most ten datagrams into a call, which is only 14 kB on Ethernet. [`Batching`] therefore
//! holds back a full write of ten datagrams, and appends the following writes to it. No datagram waits for a timer:
//! [`drive`] sends the batch before the connection's task sleeps.

use std::cell::RefCell;
use std::future::poll_fn;
use std::io::{self, ErrorKind, IoSliceMut};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures_util::future::BoxFuture;
use quinn::udp::{RecvMeta, Transmit};
use quinn::{AsyncUdpSocket, UdpPoller};

/// Number of datagrams in quinn's largest write. A smaller write means that quinn has nothing more to send.
const WRITE_DATAGRAMS: usize = 10;
/// Maximum size of a batch in bytes. With its headers, it must fit the 64 KiB of one IP packet.
const BATCH_BYTES_MAX: usize = 59_000;

tokio::task_local! {
    /// Unsent datagrams of the connection whose task runs.
    static BATCH: RefCell<Option<Batch>>;
}

/// Runs a task of quinn, and sends any pending batch after each poll.
pub(super) fn drive(mut task: BoxFuture<'static, ()>) -> impl Future<Output = ()> {
    let driven = poll_fn(move |cx| {
        let mut polled = task.as_mut().poll(cx);
        // quinn yields after two writes, which is half a batch, so poll once more to fill it.
        if polled.is_pending() && BATCH.with(|batch| batch.borrow().is_some()) {
            polled = task.as_mut().poll(cx);
        }
        BATCH.with(|batch| batch.borrow_mut().take_if(|batch| batch.poll_send(cx).is_ready()));
        polled
    });
    BATCH.scope(RefCell::default(), driven)
}

/// Socket that joins the writes of a task in [`drive`]. Other writes and all reads pass through.
#[derive(Debug)]
pub(super) struct Batching(pub(super) Arc<dyn AsyncUdpSocket>);

/// Datagrams for one destination. Only the last one may be shorter than the others.
struct Batch {
    socket: Arc<dyn AsyncUdpSocket>,
    /// The first write, without its contents.
    head: Transmit<'static>,
    datagram_bytes: usize,
    contents: Vec<u8>,
    /// `Some` once the socket's buffer has been full.
    poller: Option<Pin<Box<dyn UdpPoller>>>,
}

impl Batching {
    /// Appends a write to the `held` batch if possible. Otherwise sends that batch, and then holds back or sends the
    /// write.
    fn append_or_send(&self, held: &mut Option<Batch>, transmit: &Transmit<'_>) -> io::Result<()> {
        if let Some(batch) = held {
            if batch.can_append(transmit) {
                batch.contents.extend_from_slice(transmit.contents);
                return Ok(());
            }
            // If the socket is full, quinn retries its write, so the datagrams stay in order.
            batch.send()?;
        }
        *held = Batch::begin(&self.0, transmit);
        if held.is_some() { Ok(()) } else { self.0.try_send(transmit) }
    }
}

impl Batch {
    /// Starts a batch with `transmit`. Returns `None` unless a further write is likely, and would fit.
    fn begin(socket: &Arc<dyn AsyncUdpSocket>, transmit: &Transmit<'_>) -> Option<Self> {
        let Transmit { destination, ecn, contents: first, segment_size, src_ip } = *transmit;
        let datagram_bytes = segment_size?;
        if first.len() != WRITE_DATAGRAMS * datagram_bytes || 2 * first.len() > BATCH_BYTES_MAX {
            return None;
        }
        let mut contents = Vec::with_capacity(BATCH_BYTES_MAX);
        contents.extend_from_slice(first);
        let head = Transmit { destination, ecn, contents: &[], segment_size, src_ip };
        Some(Self { socket: Arc::clone(socket), head, datagram_bytes, contents, poller: None })
    }

    /// Returns true if `next` can be appended: it fits, has the same path, and the kernel would split the longer batch
    /// at the same datagram boundaries.
    fn can_append(&self, next: &Transmit<'_>) -> bool {
        let head = &self.head;
        let is_same_path = (head.destination, head.ecn, head.src_ip) == (next.destination, next.ecn, next.src_ip);
        let is_same_size = match next.segment_size {
            Some(bytes) => bytes == self.datagram_bytes,
            None => next.contents.len() <= self.datagram_bytes,
        };
        let bytes_max = BATCH_BYTES_MAX.min(self.socket.max_transmit_segments() * self.datagram_bytes);
        let fits = self.contents.len() + next.contents.len() <= bytes_max;
        is_same_path && is_same_size && fits && self.contents.len().is_multiple_of(self.datagram_bytes)
    }

    fn send(&self) -> io::Result<()> {
        self.socket.try_send(&Transmit { contents: &self.contents, ..self.head })
    }

    /// Sends the batch once the socket has space. After any other error, QUIC counts the datagrams as lost and
    /// retransmits their data.
    fn poll_send(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        loop {
            match self.send() {
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                result => return Poll::Ready(result),
            }
            let poller = self.poller.get_or_insert_with(|| Arc::clone(&self.socket).create_io_poller());
            std::task::ready!(poller.as_mut().poll_writable(cx))?;
        }
    }
}

impl AsyncUdpSocket for Batching {
    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        let sent = BATCH.try_with(|batch| self.append_or_send(&mut batch.borrow_mut(), transmit));
        sent.unwrap_or_else(|_outside| self.0.try_send(transmit))
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        metas: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        self.0.poll_recv(cx, buffers, metas)
    }

    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Arc::clone(&self.0).create_io_poller()
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.0.local_addr()
    }

    fn max_transmit_segments(&self) -> usize {
        self.0.max_transmit_segments()
    }

    fn max_receive_segments(&self) -> usize {
        self.0.max_receive_segments()
    }

    fn may_fragment(&self) -> bool {
        self.0.may_fragment()
    }
}

#[cfg(test)]
mod tests;
