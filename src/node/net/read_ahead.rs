//! Reads a socket in a few large chunks.
//!
//! rustls reads 4 KiB at a time from its socket, which means one system call for a dozen small messages. For a client
//! that sends much, this layer reads more at once. It only uses memory while it holds bytes, and never delays them: it
//! returns all buffered bytes before it reads the socket again.

use std::future::Future;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};

/// Number of bytes to read at once: four full TLS records.
pub(crate) const AHEAD_BYTES: usize = 64 * 1024;
/// Maximum number of encrypted bytes that TLS buffers for a client with small buffers. With large buffers, it is [`AHEAD_BYTES`].
const ENCRYPTED_BYTES: usize = 16 * 1024;

/// Byte stream of a session.
pub(crate) trait Transport: AsyncRead + AsyncWrite + Unpin + Send {
    /// Switches between large and small buffers. A stream begins with small ones. Large ones have [`AHEAD_BYTES`] for
    /// reading, and the same for writing.
    fn enlarge(&mut self, _is_large: bool) {}
}

/// QUIC has windows instead.
impl Transport for tokio::io::Join<quinn::RecvStream, quinn::SendStream> {}

impl Transport for Box<tokio_rustls::server::TlsStream<ReadAhead<tokio::net::TcpStream>>> {
    fn enlarge(&mut self, is_large: bool) {
        let (stream, tls) = self.get_mut();
        stream.allowed = is_large;
        tls.set_buffer_limit(Some(if is_large { AHEAD_BYTES } else { ENCRYPTED_BYTES }));
    }
}

/// Stream that may read ahead. Writes pass through.
#[derive(Debug)]
pub(crate) struct ReadAhead<S> {
    stream: S,
    ahead: BytesMut,
    allowed: bool,
}

impl<S> ReadAhead<S> {
    /// Wraps `stream`, which must be unread.
    pub(crate) fn new(stream: S) -> Self {
        Self { stream, ahead: BytesMut::new(), allowed: false }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for ReadAhead<S> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if this.ahead.is_empty() {
            if !this.allowed || buf.remaining() >= AHEAD_BYTES {
                return Pin::new(&mut this.stream).poll_read(cx, buf);
            }
            let mut ahead = BytesMut::with_capacity(AHEAD_BYTES);
            let read = std::pin::pin!(this.stream.read_buf(&mut ahead));
            ready!(read.poll(cx))?;
            this.ahead = ahead;
        }
        let taken = this.ahead.len().min(buf.remaining());
        buf.put_slice(this.ahead.get(..taken).unwrap_or_default());
        this.ahead.advance(taken);
        if this.ahead.is_empty() {
            this.ahead = BytesMut::new();
        }
        Poll::Ready(Ok(()))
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
    use tokio::io::AsyncWriteExt;

    use super::*;

    #[tokio::test]
    async fn bytes_arrive_in_order_for_any_pieces_and_then_the_end() {
        let sent: Vec<u8> = (0..300_000_u32).map(|n| u8::try_from(n % 251).unwrap()).collect();
        let (mut near, far) = tokio::io::duplex(50_000);
        let mut reader = ReadAhead { allowed: true, ..ReadAhead::new(far) };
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
        let mut reader = ReadAhead { allowed: true, ..ReadAhead::new(far) };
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
}
