//! Enforces a minimum transfer rate on HTTP clients in both directions, so that slow clients cannot hold memory. Only
//! the time that the broker spends waiting for the client counts.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use http_body_util::BodyExt as _;
use hyper::body::{Body, Incoming};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep, sleep, timeout};

use crate::digest::Digests;
use crate::failure::Failure;
use crate::limits::{HTTP_PROGRESS_BYTES, HTTP_STALL_MS_MAX};
use crate::memory::Memory;
use crate::reserved;

const STALL: Duration = Duration::from_millis(HTTP_STALL_MS_MAX);
/// Interval between checks of a client that does not read.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Time waited and bytes transferred since the client last completed [`HTTP_PROGRESS_BYTES`].
#[derive(Debug, Default)]
struct ProgressTimer {
    waited: Duration,
    bytes: usize,
}

impl ProgressTimer {
    fn remaining(&self) -> Duration {
        STALL.saturating_sub(self.waited)
    }

    fn on_transfer(&mut self, bytes: usize) {
        self.bytes += bytes;
        if self.bytes >= HTTP_PROGRESS_BYTES {
            *self = Self::default();
        }
    }
}

/// Request body that fails if the client sends it too slowly.
#[derive(Debug)]
pub(crate) struct Input<B = Incoming> {
    body: B,
    pace: ProgressTimer,
    digests: Digests,
}

impl<B: Body<Data = Bytes> + Unpin> Input<B> {
    pub(crate) fn new(body: B) -> Self {
        Self { body, pace: ProgressTimer::default(), digests: Digests::default() }
    }

    /// Makes the body end with an error unless it has these digests.
    pub(crate) fn verified(self, digests: Digests) -> Self {
        Self { digests, ..self }
    }

    /// Returns the number of bytes that the client has announced and not sent.
    pub(crate) fn announced_bytes(&self) -> Option<u64> {
        self.body.size_hint().exact()
    }

    /// Returns the next chunk, or `None` at the end of the body.
    pub(crate) async fn next(&mut self) -> Result<Option<Bytes>, Failure> {
        let began = Instant::now();
        let frame = timeout(self.pace.remaining(), self.body.frame()).await;
        let frame = frame.map_err(|_| Failure::new(408, "the body comes too slowly"))?;
        let frame = frame.transpose().map_err(|_| Failure::invalid("the body is incomplete or malformed"))?;
        let Some(frame) = frame else { return self.digests.finish().map(|()| None) };
        if let Some(trailers) = frame.trailers_ref() {
            reserved::check_trailers(trailers)?;
        }
        let part = frame.into_data().unwrap_or_default();
        self.digests.update(&part);
        self.pace.waited += began.elapsed();
        self.pace.on_transfer(part.len());
        Ok(Some(part))
    }
}

/// Stream whose writes fail if the client reads too slowly.
#[derive(Debug)]
pub(crate) struct PacedStream<S> {
    stream: S,
    memory: Memory,
    /// Start of the current wait, and the time of its next check.
    blocked: Option<(Instant, Pin<Box<Sleep>>)>,
    pace: ProgressTimer,
    has_stalled: Arc<AtomicBool>,
}

impl<S> PacedStream<S> {
    /// Wraps `stream`. Sets `has_stalled` if a write fails because the client is too slow.
    pub(crate) fn new(stream: S, memory: Memory, has_stalled: Arc<AtomicBool>) -> Self {
        Self { stream, memory, blocked: None, pace: ProgressTimer::default(), has_stalled }
    }

    /// Returns the result of a write. A pending write fails if the client is too slow, or its tenant lacks memory.
    fn watch<T>(&mut self, cx: &mut Context<'_>, written: Poll<io::Result<T>>) -> Poll<io::Result<T>> {
        if written.is_ready() {
            if let Some((since, _)) = self.blocked.take() {
                self.pace.waited += since.elapsed();
            }
            return written;
        }
        let (since, timer) = self.blocked.get_or_insert_with(|| (Instant::now(), Box::pin(sleep(POLL_INTERVAL))));
        let reason = loop {
            if since.elapsed() >= self.pace.remaining() {
                break io::ErrorKind::TimedOut;
            }
            ready!(timer.as_mut().poll(cx));
            if self.memory.must_disconnect() {
                break io::ErrorKind::OutOfMemory;
            }
            timer.as_mut().reset(Instant::now() + POLL_INTERVAL);
        };
        self.has_stalled.store(true, Ordering::Relaxed);
        Poll::Ready(Err(reason.into()))
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for PacedStream<S> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buf)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for PacedStream<S> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write_vectored(cx, parts);
        let bytes = ready!(self.watch(cx, written))?;
        self.pace.on_transfer(bytes);
        Poll::Ready(Ok(bytes))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let flushed = Pin::new(&mut self.stream).poll_flush(cx);
        self.watch(cx, flushed)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let ended = Pin::new(&mut self.stream).poll_shutdown(cx);
        self.watch(cx, ended)
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use futures_util::stream::unfold;
    use http_body_util::StreamBody;
    use hyper::body::Frame;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, duplex};

    use super::*;
    use crate::memory::tests::{MIB, memory};

    /// Reads a body of 60 parts, one each second.
    async fn receive(part_bytes: usize) -> Result<(), u16> {
        let parts = unfold(0, |sent| async move {
            sleep(Duration::from_secs(1)).await;
            (sent < 60).then(|| (Ok::<_, Infallible>(Frame::data(vec![0; part_bytes].into())), sent + 1))
        });
        let mut input = Input::new(StreamBody::new(Box::pin(parts)));
        while input.next().await.map_err(|failure| failure.code)?.is_some() {}
        Ok(())
    }

    /// Writes 100 KB to a client that reads one part each second.
    async fn send(part_bytes: usize, memory: Memory) -> Result<(), io::ErrorKind> {
        let (near, mut far) = duplex(part_bytes);
        tokio::spawn(async move {
            while far.read_exact(&mut vec![0; part_bytes]).await.is_ok() {
                sleep(Duration::from_millis(1_100)).await;
            }
        });
        PacedStream::new(near, memory, Arc::default()).write_all(&vec![0; 100_000]).await.map_err(|error| error.kind())
    }

    #[tokio::test(start_paused = true)]
    async fn a_trickle_ends_and_a_slow_line_does_not() {
        assert_eq!(receive(100).await, Err(408));
        assert_eq!(receive(2_000).await, Ok(()));
        assert_eq!(send(100, memory()).await, Err(io::ErrorKind::TimedOut));
        assert_eq!(send(2_000, memory()).await, Ok(()));
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_reader_gives_way_when_its_tenant_lacks_memory() {
        let memory = memory();
        let _answer = memory.charge(vec![0; 9 * MIB].into());
        assert_eq!(send(2_000, memory).await, Err(io::ErrorKind::OutOfMemory));
    }
}
