//! Reads and writes frames on the QUIC control stream between two brokers. The stream carries hellos, allowed tenants,
//! link state and the bundle. Its frames are small, and have priority over all data streams.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use glocal_core::limits::CONTROL_BYTES_MAX;
use glocal_wire::control::{BridgeHello, Control};
use glocal_wire::frame::{FrameLimits, Next, next_frame};
use tokio::io::AsyncReadExt;
use tokio::sync::{Mutex, watch};
use tokio::time::Interval;

use super::ended::{Ended, closed, refusal, reported_by_peer};
use crate::context::edges::status::Failure;
use crate::trust::deny_of_quic;

/// Priority of the control stream over the data streams.
const CONTROL_PRIORITY: i32 = 1;
/// Interval between checks of the peer's certificate, in milliseconds.
pub(super) const RECHECK_MS: u64 = 1_000;

/// Maximum time that the peer has to receive the last frame.
pub(super) const LAST_FRAME_TIMEOUT: Duration = Duration::from_secs(1);

/// Both halves of one control stream.
pub(super) struct ControlStream {
    pub(super) writer: ControlWriter,
    pub(super) reader: ControlReader,
}

/// Sending half of a control stream. Frames of concurrent callers are written one after the other.
pub(super) struct ControlWriter {
    stream: Mutex<quinn::SendStream>,
    written_bytes: AtomicUsize,
}

/// Receiving half of a control stream, with the bytes of unfinished frames.
pub(super) struct ControlReader {
    stream: quinn::RecvStream,
    buffer: BytesMut,
    limits: FrameLimits,
}

impl ControlStream {
    /// Opens the stream, on the side that dialled.
    pub(super) async fn open(connection: &quinn::Connection) -> Result<Self, Ended> {
        Ok(Self::of(connection.open_bi().await.map_err(|error| refusal(&error))?))
    }

    /// Accepts the stream, on the side that was dialled.
    pub(super) async fn accept(connection: &quinn::Connection) -> Result<Self, Ended> {
        Ok(Self::of(connection.accept_bi().await.map_err(|error| refusal(&error))?))
    }

    fn of((send, stream): (quinn::SendStream, quinn::RecvStream)) -> Self {
        // This fails only if the stream is closed. The next write then reports it.
        let _ = send.set_priority(CONTROL_PRIORITY);
        let reader = ControlReader { stream, buffer: BytesMut::new(), limits: FrameLimits::BEFORE_HELLO };
        Self { writer: ControlWriter { stream: Mutex::new(send), written_bytes: AtomicUsize::new(0) }, reader }
    }

    /// Allows larger frames, because the hello has arrived.
    pub(super) const fn hello_done(&mut self) {
        self.reader.limits = FrameLimits::CONTROL_ONLY;
    }

    /// Returns the peer's hello, which must be its first frame.
    pub(super) async fn hello(&mut self) -> Result<BridgeHello, Ended> {
        match self.reader.receive().await? {
            Control::BridgeHello(hello) => Ok(hello),
            other => Err(not_a_hello(&other)),
        }
    }
}

impl ControlWriter {
    /// Sends one frame. Not cancel-safe: the peer may receive only a part of it.
    pub(super) async fn send(&self, control: &Control) -> Result<(), Ended> {
        let mut frame = BytesMut::new();
        control.encode_into(&mut frame).map_err(|error| Ended::new(Failure::Fault, error))?;
        self.write(&mut [frame.freeze()]).await
    }

    /// Sends one last frame, and waits a moment for the peer to receive it before the caller closes the connection.
    pub(super) async fn send_last(&mut self, control: &Control) {
        // The peer may not read any more.
        let sent = self.send(control).await.is_ok();
        let stream = self.stream.get_mut();
        if sent && stream.finish().is_ok() {
            let _ = tokio::time::timeout(LAST_FRAME_TIMEOUT, stream.stopped()).await;
        }
    }

    /// Returns the number of bytes that were written since the last call.
    pub(super) fn take_written(&self) -> usize {
        self.written_bytes.swap(0, Ordering::Relaxed)
    }

    /// Sends encoded frames.
    pub(super) async fn write(&self, frames: &mut [Bytes]) -> Result<(), Ended> {
        self.written_bytes.fetch_add(frames.iter().map(Bytes::len).sum(), Ordering::Relaxed);
        self.stream.lock().await.write_all_chunks(frames).await.map_err(|error| match &error {
            quinn::WriteError::ConnectionLost(lost) => self::lost(lost),
            other => Ended::new(Failure::Closed, other),
        })
    }
}

impl ControlReader {
    /// Returns the next frame. Cancel-safe.
    pub(super) async fn receive(&mut self) -> Result<Control, Ended> {
        self.receive_with_progress(|| ()).await
    }

    /// Returns the next frame like [`Self::receive`], and calls `on_part` whenever only a part of the frame has
    /// arrived.
    pub(super) async fn receive_with_progress(&mut self, on_part: impl Fn()) -> Result<Control, Ended> {
        loop {
            match next_frame(&self.buffer, &self.limits).map_err(|error| Ended::new(Failure::Fault, error))? {
                Next::Control { kind, body, frame_bytes } => {
                    let control = Control::decode(kind, body, CONTROL_BYTES_MAX);
                    let control = control.map_err(|error| Ended::new(Failure::Fault, error))?;
                    self.buffer.advance(frame_bytes);
                    // The decoder returns no frame for a kind that this release may skip.
                    if let Some(control) = control {
                        return Ok(control);
                    }
                }
                Next::Data { .. } => return Err(Ended::new(Failure::Fault, "data on the control stream")),
                Next::Need(_) => {
                    if !self.buffer.is_empty() {
                        on_part();
                    }
                    match self.stream.read_buf(&mut self.buffer).await {
                        Ok(0) => return Err(Ended::new(Failure::Closed, "the control stream has ended")),
                        Ok(_) => {}
                        Err(error) => return Err(read_failure(&error)),
                    }
                }
            }
        }
    }
}

/// Returns the error for a frame that arrived instead of a hello.
pub(super) fn not_a_hello(control: &Control) -> Ended {
    match control {
        Control::BridgeError(error) => reported_by_peer(error),
        other => Ended::new(Failure::Fault, format!("{} instead of a hello", other.name())),
    }
}

/// Converts the error of a lost connection. With TLS 1.3, a dialler learns only after its handshake that its
/// certificate was refused.
fn lost(error: &quinn::ConnectionError) -> Ended {
    if deny_of_quic(error).is_some() { refusal(error) } else { closed(error) }
}

/// Converts an error from reading the control stream.
fn read_failure(error: &std::io::Error) -> Ended {
    match error.get_ref().and_then(|inner| inner.downcast_ref()) {
        Some(quinn::ReadError::ConnectionLost(error)) => lost(error),
        _ => Ended::new(Failure::Closed, error),
    }
}

/// Waits until the peer's certificate and the allowed sets must be checked again. Cancel-safe.
pub(super) async fn recheck_due(changes: &mut watch::Receiver<u64>, recheck: &mut Interval) {
    tokio::select! {
        // The sender lives as long as the node.
        _ = changes.changed() => {}
        _ = recheck.tick() => {}
    }
}
