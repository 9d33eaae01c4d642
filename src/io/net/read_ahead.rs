//! A read buffer between a client's socket and TLS. It reads large chunks for a busy client, and uses little memory for
//! all other clients.
//!
//! rustls reads 4 KiB at a time from its socket, which means one system call for a dozen small messages. For a busy
//! client, this layer reads more at once. It returns all buffered bytes before it reads the socket again.
//!
//! rustls allocates up to 32 KiB for an incomplete record, and frees that buffer only between two records. For other
//! clients, this layer therefore holds back an incomplete record until the rest has arrived. The layer uses memory only
//! while it holds bytes, or while its client is busy.

use std::future::Future;
use std::io::{self, IoSlice};
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf, BufMut, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};

use self::hello::Hello;
use self::records::Records;

mod hello;
mod records;

/// Bytes that encryption adds to a record, at most: the nonce and the tag of AES-GCM in TLS 1.2.
pub const RECORD_CIPHER_BYTES: usize = 24;
/// Number of bytes to read at once: four full TLS records.
pub const AHEAD_BYTES: usize = 64 * 1024;
/// Number of bytes after which reading in the small mode yields at the end of a record. TLS would otherwise keep
/// reading until its caller's buffer is full, and hold the last record in memory until the next read.
const PAUSE_BYTES: usize = 4 * 1024;
/// Minimum size of a read, in bytes, after which the large buffer is kept for the next read. Reallocating it would be
/// slow, because the allocator does not cache blocks of that size.
const BUSY_BYTES: usize = 16 * 1024;

/// Byte stream of a session.
pub trait Transport: AsyncRead + AsyncWrite + Unpin + Send {
    /// Switches between a small buffer for reading, and a large one of [`AHEAD_BYTES`].
    fn enlarge(&mut self, _is_large: bool) {}

    /// Sets the maximum number of written bytes that the stream holds while its client does not read.
    fn limit_output(&mut self, _bytes: usize) {}

    /// Makes a TCP connection fail if written bytes stay unacknowledged for `timeout`. `None` restores the system's
    /// default. The timeout also runs while the client's receive buffer is full, although its machine responds.
    fn set_ack_timeout(&self, _timeout: Option<Duration>) {}

    /// Frees the memory that the last read has allocated in the small mode. The next read also frees it.
    fn rest(&mut self) {}

    /// Waits for new input after a read has returned `Pending`. This is cheaper than another read, but may be ready
    /// spuriously.
    fn poll_input(&self, _cx: &mut Context<'_>) -> Poll<()> {
        Poll::Ready(())
    }
}

/// QUIC limits its buffers with flow control windows, so it needs none of these methods.
impl Transport for tokio::io::Join<quinn::RecvStream, quinn::SendStream> {}

impl Transport for Box<tokio_rustls::server::TlsStream<ReadAhead<tokio::net::TcpStream>>> {
    fn enlarge(&mut self, is_large: bool) {
        self.get_mut().0.set_mode(if is_large { Mode::Large } else { Mode::Small });
    }

    fn limit_output(&mut self, bytes: usize) {
        self.get_mut().1.set_buffer_limit(Some(bytes));
    }

    #[cfg(target_os = "linux")]
    fn set_ack_timeout(&self, timeout: Option<Duration>) {
        // If this fails, the session's own probes find a dead machine later.
        let _ = socket2::SockRef::from(&self.get_ref().0.stream).set_tcp_user_timeout(timeout);
    }

    fn rest(&mut self) {
        let (stream, tls) = self.get_mut();
        if stream.mode == Mode::Small {
            // Trigger a dummy read, because rustls shrinks an empty buffer before it reads. `NoData` always fails.
            let _ = tls.read_tls(&mut NoData);
        }
    }

    fn poll_input(&self, cx: &mut Context<'_>) -> Poll<()> {
        let (read_ahead, tls) = self.get_ref();
        if !tls.wants_read() {
            return Poll::Ready(());
        }
        // If this fails, the next read reports the error.
        read_ahead.stream.poll_read_ready(cx).map(drop)
    }
}

/// Source that never has data.
struct NoData;

impl io::Read for NoData {
    fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
        Err(io::ErrorKind::WouldBlock.into())
    }
}

/// Strategy for reading the socket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mode {
    /// Reads pass through. This is for the handshake.
    Direct,
    /// Only whole records are returned.
    Small,
    /// Up to [`AHEAD_BYTES`] are read at once.
    Large,
}

/// Stream that may read ahead. Writes pass through.
#[derive(Debug)]
pub struct ReadAhead<S> {
    stream: S,
    mode: Mode,
    ahead: BytesMut,
    /// True while `ahead` holds the beginning of a record whose rest has not arrived.
    is_incomplete: bool,
    /// True if `ahead` keeps its memory when it is empty.
    is_busy: bool,
    records: Records,
    hello: Hello,
    /// Number of bytes that were returned since the last `Pending`.
    returned_bytes: usize,
}

impl<S: AsyncRead + Unpin> ReadAhead<S> {
    /// Wraps `stream`, which must be unread.
    pub fn new(stream: S) -> Self {
        Self {
            stream,
            mode: Mode::Direct,
            ahead: BytesMut::new(),
            is_incomplete: false,
            is_busy: false,
            records: Records::default(),
            hello: Hello::default(),
            returned_bytes: 0,
        }
    }

    /// Returns the maximum record size that the client's hello has requested, in bytes.
    pub const fn requested_record_bytes(&self) -> Option<usize> {
        self.hello.record_bytes()
    }

    fn set_mode(&mut self, mode: Mode) {
        self.mode = mode;
        self.is_busy = false;
        self.release();
    }

    /// Frees an empty buffer, unless the next read will probably need it.
    fn release(&mut self) {
        if self.ahead.is_empty() && !self.is_busy {
            self.ahead = BytesMut::new();
        }
    }

    /// Fills `buf` from the buffer or from the socket, as the mode requires.
    fn poll_next(&mut self, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if self.ahead.is_empty() {
            if self.mode == Mode::Large && buf.remaining() < AHEAD_BYTES {
                ready!(self.poll_ahead(cx))?;
            } else if ready!(self.poll_direct(cx, buf))? > 0 {
                return Poll::Ready(Ok(()));
            }
        }
        ready!(self.poll_rest_of_record(cx))?;
        let taken = self.ahead.len().min(buf.remaining());
        buf.put_slice(self.ahead.get(..taken).unwrap_or_default());
        self.ahead.advance(taken);
        self.release();
        Poll::Ready(Ok(()))
    }

    /// Fills the empty buffer with up to [`AHEAD_BYTES`].
    fn poll_ahead(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if !self.ahead.try_reclaim(AHEAD_BYTES) {
            self.ahead = BytesMut::with_capacity(AHEAD_BYTES);
        }
        let polled = pin!(self.stream.read_buf(&mut self.ahead)).poll(cx);
        if polled.is_ready() {
            self.is_busy = self.ahead.len() >= BUSY_BYTES;
            self.records.advance(&self.ahead);
        }
        self.release();
        polled.map_ok(drop)
    }

    /// Reads directly into the caller's buffer. In the small mode, an incomplete final record is then moved to `ahead`.
    /// Returns the number of bytes that remain in the caller's buffer.
    fn poll_direct(&mut self, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<usize>> {
        let before = buf.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(cx, buf))?;
        let new = buf.filled().get(before..).unwrap_or_default();
        self.records.advance(new);
        self.hello.feed(new);
        let kept = if self.mode == Mode::Small { self.records.begun_bytes() } else { 0 };
        let (whole, begun) = new.split_at(new.len().saturating_sub(kept));
        if !begun.is_empty() {
            self.ahead = BytesMut::from(begun);
            self.is_incomplete = true;
        }
        let left = whole.len();
        buf.set_filled(before + left);
        Poll::Ready(Ok(left))
    }

    /// Reads the rest of the record in `ahead`, and no more.
    fn poll_rest_of_record(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while self.is_incomplete {
            let before = self.ahead.len();
            let missing = self.records.missing_bytes();
            if self.ahead.capacity() < before + missing {
                // `reserve` would double the memory.
                let mut whole = BytesMut::with_capacity(before + missing);
                whole.extend_from_slice(&self.ahead);
                self.ahead = whole;
            }
            let mut limited = (&mut self.ahead).limit(missing);
            let read = ready!(pin!(self.stream.read_buf(&mut limited)).poll(cx))?;
            self.records.advance(self.ahead.get(before..).unwrap_or_default());
            // At the end of the stream, release the partial record, so that TLS sees that it is truncated.
            self.is_incomplete = read > 0 && self.records.begun_bytes() > 0;
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for ReadAhead<S> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let is_between_records = this.ahead.is_empty() || this.is_incomplete;
        let before = buf.filled().len();
        let polled = if this.mode == Mode::Small && this.returned_bytes >= PAUSE_BYTES && is_between_records {
            // Yield once; see `PAUSE_BYTES`.
            cx.waker().wake_by_ref();
            Poll::Pending
        } else {
            this.poll_next(cx, buf)
        };
        let returned = buf.filled().len() - before;
        this.returned_bytes = if polled.is_ready() { this.returned_bytes.saturating_add(returned) } else { 0 };
        polled
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for ReadAhead<S> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.get_mut().stream).poll_write(cx, buf)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.get_mut().stream).poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use proptest::prelude::*;
    use tokio::io::AsyncWriteExt;

    use super::*;

    #[tokio::test]
    async fn bytes_arrive_in_order_for_any_pieces_and_then_the_end() {
        let sent: Vec<u8> = (0..300_000_u32).map(|n| u8::try_from(n % 251).unwrap()).collect();
        let (mut near, far) = tokio::io::duplex(50_000);
        let mut reader = ReadAhead { mode: Mode::Large, ..ReadAhead::new(far) };
        let writing = {
            let sent = sent.clone();
            tokio::spawn(async move {
                for piece in sent.chunks(7_001) {
                    near.write_all(piece).await.unwrap();
                }
            })
        };
        let mut got = Vec::new();
        let mut piece = vec![0; 40_000];
        for size in [1, 5, 4_096, 40_000].into_iter().cycle() {
            match reader.read(&mut piece[..size]).await.unwrap() {
                0 => break,
                n => got.extend_from_slice(&piece[..n]),
            }
        }
        writing.await.unwrap();
        assert!(got == sent);
    }

    #[tokio::test]
    async fn memory_is_held_only_with_bytes_in_it() {
        let (mut near, far) = tokio::io::duplex(1_000);
        let mut reader = ReadAhead { mode: Mode::Large, ..ReadAhead::new(far) };
        near.write_all(b"abc").await.unwrap();
        let mut two = [0; 2];
        reader.read_exact(&mut two).await.unwrap();
        assert_eq!(reader.ahead.as_ref(), b"c");
        reader.read_exact(&mut two[..1]).await.unwrap();
        assert_eq!(reader.ahead.capacity(), 0);
        let mut buf = ReadBuf::new(&mut two);
        let waiting =
            std::future::poll_fn(|cx| Poll::Ready(Pin::new(&mut reader).poll_read(cx, &mut buf).is_pending()));
        assert!(waiting.await);
        assert_eq!(reader.ahead.capacity(), 0);
    }

    #[test]
    fn a_large_buffer_stays_after_a_large_read_until_the_mode_changes() {
        let (mut near, far) = tokio::io::duplex(1 << 20);
        let mut reader = ReadAhead { mode: Mode::Large, ..ReadAhead::new(far) };
        let mut places = Vec::new();
        for _ in 0..2 {
            near.write_all(&record(16_384)).now_or_never().unwrap().unwrap();
            read_all(&mut reader, &mut Vec::new());
            places.push((reader.ahead.as_ptr(), reader.ahead.capacity()));
        }
        assert_eq!(places, [(places[0].0, AHEAD_BYTES); 2]);
        reader.set_mode(Mode::Small);
        assert_eq!(reader.ahead.capacity(), 0);
    }

    fn record(size: u16) -> Vec<u8> {
        let body = (0..size).map(|at| u8::try_from(at % 251).unwrap());
        [23, 3, 3].into_iter().chain(size.to_be_bytes()).chain(body).collect()
    }

    /// Reads like rustls until nothing more is returned.
    fn read_all(reader: &mut ReadAhead<tokio::io::DuplexStream>, got: &mut Vec<u8>) {
        let mut piece = [0; 4_096];
        let mut read = || reader.read(&mut piece).now_or_never().map(|read| piece[..read.unwrap()].to_vec());
        // The first attempt may meet a pause.
        while let Some(bytes) = read().or_else(&mut read).filter(|bytes| !bytes.is_empty()) {
            got.extend(bytes);
        }
    }

    #[test]
    fn bytes_that_are_no_record_and_a_record_that_is_cut_off_are_returned() {
        let (mut near, far) = tokio::io::duplex(1_000);
        let mut reader = ReadAhead { mode: Mode::Small, ..ReadAhead::new(far) };
        let mut got = Vec::new();
        near.write_all(b"hello\x17\x03\x03\xff\xff\x17\x03").now_or_never().unwrap().unwrap();
        read_all(&mut reader, &mut got);
        assert_eq!(got.len(), 10);
        drop(near);
        read_all(&mut reader, &mut got);
        assert_eq!(got.len(), 12);
    }

    #[test]
    fn a_small_buffer_pauses_after_each_large_record() {
        let (mut near, far) = tokio::io::duplex(1 << 20);
        let mut reader = ReadAhead { mode: Mode::Small, ..ReadAhead::new(far) };
        near.write_all(&record(9_995).repeat(3)).now_or_never().unwrap().unwrap();
        let mut piece = [0; 4_096];
        for _ in 0..3 {
            let reads = std::iter::from_fn(|| reader.read(&mut piece).now_or_never());
            assert_eq!(reads.map(Result::unwrap).sum::<usize>(), 10_000);
        }
    }

    proptest! {
        #[test]
        fn a_small_buffer_returns_each_record_as_soon_as_it_is_whole_after_any_other_mode(
            sizes in prop::collection::vec(prop_oneof![0u16..20, 0u16..16_640], 1..8),
            pieces in prop::collection::vec((prop_oneof![1usize..9, 1usize..30_000], 0..4), 1..6),
        ) {
            let sent: Vec<u8> = sizes.iter().flat_map(|size| record(*size)).collect();
            let ends: Vec<usize> = sizes.iter().scan(0, |end, size| {
                *end += 5 + usize::from(*size);
                Some(*end)
            }).collect();
            let (mut near, far) = tokio::io::duplex(1 << 20);
            let mut reader = ReadAhead::new(far);
            let mut got = Vec::new();
            let mut written = 0;
            for (piece, mode) in pieces.into_iter().chain([(sent.len(), 0)]) {
                let end = sent.len().min(written + piece);
                near.write_all(&sent[written..end]).now_or_never().unwrap().unwrap();
                written = end;
                reader.set_mode([Mode::Small, Mode::Small, Mode::Direct, Mode::Large][usize::try_from(mode).unwrap()]);
                let before = got.len();
                read_all(&mut reader, &mut got);
                let whole = ends.iter().copied().filter(|end| *end <= written).max().unwrap_or(0);
                prop_assert!(got.len() >= whole);
                if reader.mode == Mode::Small {
                    prop_assert_eq!(got.len(), whole.max(before));
                    prop_assert!(reader.ahead.capacity() <= 16_645);
                }
            }
            prop_assert!(got == sent);
        }
    }
}
