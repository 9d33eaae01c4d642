//! Control stream of a bridge: hellos, allowed sets, link state and the bundle. It has the highest priority and small frames.
//!
//! Once the bridge is up, three parts run concurrently. One reads frames, one answers the peer's probes, and one does the
//! slow work. A busy control task therefore delays no answer to a probe, in either direction.

use std::convert::Infallible;
use std::future::poll_fn;
use std::task::Poll;
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use glocal_core::limits::{BRIDGE_FRAMES_WAITING_MAX, BRIDGE_REFUSALS_MAX, CONTROL_BYTES_MAX};
use glocal_core::mesh::topology::{LinkError, LinkMessage, LinkRecord};
use glocal_core::time::{Time, UnixTime};
use glocal_engine::driver::{Command, Outcome};
use glocal_engine::shared::link::Link;
use glocal_engine::shared::link_state;
use glocal_wire::control::{BridgeError, BridgeHello, Control, PathProbeAck};
use glocal_wire::frame::{FrameLimits, Next, next_frame};
use tokio::io::AsyncReadExt;
use tokio::sync::{Mutex, mpsc, watch};
use tokio::time::Interval;

use super::follow::Follower;
use super::path::Path;
use super::{Ended, version};
use crate::context::Context;
use crate::context::edge_status::{EdgeStatus, Failure};
use crate::trust::{PeerChain, Usage, deny_of_quic, unix_now};

/// Priority of the control stream over the data streams.
const CONTROL_PRIORITY: i32 = 1;
/// Interval between checks of the peer's certificate, in milliseconds.
pub(super) const RECHECK_MS: u64 = 1_000;

/// Maximum time that the peer has to receive the last frame.
const LAST_FRAME: Duration = Duration::from_secs(1);
/// Interval at which the topology receives the round-trip time, in milliseconds.
const RTT_MS: u64 = 1_000;

/// Both halves of one control stream.
pub(super) struct ControlStream {
    pub(super) writer: ControlWriter,
    pub(super) reader: ControlReader,
}

/// Sending half of a control stream. Frames of concurrent callers are written one after the other.
pub(super) struct ControlWriter(Mutex<quinn::SendStream>);

/// Receiving half of a control stream, with the bytes of unfinished frames.
pub(super) struct ControlReader {
    stream: quinn::RecvStream,
    buffer: BytesMut,
    limits: FrameLimits,
}

impl ControlStream {
    /// Opens the stream, on the side that dialled.
    pub(super) async fn open(connection: &quinn::Connection) -> Result<Self, Ended> {
        Ok(Self::of(connection.open_bi().await.map_err(|error| super::dial::refusal(&error))?))
    }

    /// Accepts the stream, on the side that was dialled.
    pub(super) async fn accept(connection: &quinn::Connection) -> Result<Self, Ended> {
        Ok(Self::of(connection.accept_bi().await.map_err(|error| super::dial::refusal(&error))?))
    }

    fn of((send, stream): (quinn::SendStream, quinn::RecvStream)) -> Self {
        // This fails only if the stream is closed. The next write then reports it.
        let _ = send.set_priority(CONTROL_PRIORITY);
        let reader = ControlReader { stream, buffer: BytesMut::new(), limits: FrameLimits::BEFORE_HELLO };
        Self { writer: ControlWriter(Mutex::new(send)), reader }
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
        let stream = self.0.get_mut();
        if sent && stream.finish().is_ok() {
            let _ = tokio::time::timeout(LAST_FRAME, stream.stopped()).await;
        }
    }

    /// Sends encoded frames.
    async fn write(&self, frames: &mut [Bytes]) -> Result<(), Ended> {
        self.0.lock().await.write_all_chunks(frames).await.map_err(|error| match &error {
            quinn::WriteError::ConnectionLost(lost) => self::lost(lost),
            other => Ended::new(Failure::Closed, other),
        })
    }
}

impl ControlReader {
    /// Returns the next frame. Cancel-safe.
    pub(super) async fn receive(&mut self) -> Result<Control, Ended> {
        loop {
            match next_frame(&self.buffer, &self.limits).map_err(|error| version::of_bad_frame(&error))? {
                Next::Control { kind, body, frame_bytes } => {
                    let control = Control::decode(kind, body, CONTROL_BYTES_MAX);
                    let control = control.map_err(|error| Ended::new(Failure::Fault, error))?;
                    self.buffer.advance(frame_bytes);
                    if let Some(control) = control {
                        return Ok(control);
                    }
                }
                Next::Data { .. } => return Err(Ended::new(Failure::Fault, "data on the control stream")),
                Next::Need(_) => match self.stream.read_buf(&mut self.buffer).await {
                    Ok(0) => return Err(Ended::new(Failure::Closed, "the control stream has ended")),
                    Ok(_) => {}
                    Err(error) => return Err(unread(&error)),
                },
            }
        }
    }
}

/// Converts a frame that arrived in place of a hello.
pub(super) fn not_a_hello(control: &Control) -> Ended {
    match control {
        Control::BridgeError(error) => super::reported_by_peer(error),
        other => Ended::new(Failure::Fault, format!("{} instead of a hello", other.name())),
    }
}

/// Converts the error of a lost connection. With TLS 1.3, a dialler learns only after its handshake that its certificate
/// was refused.
fn lost(error: &quinn::ConnectionError) -> Ended {
    if deny_of_quic(error).is_some() { super::dial::refusal(error) } else { super::closed(error) }
}

fn unread(error: &std::io::Error) -> Ended {
    match error.get_ref().and_then(|inner| inner.downcast_ref()) {
        Some(quinn::ReadError::ConnectionLost(error)) => lost(error),
        _ => Ended::new(Failure::Closed, error),
    }
}

/// Exchanges frames with the peer until one side ends the bridge.
pub(super) async fn run(
    context: &Context,
    status: &EdgeStatus,
    follower: &mut Follower<'_>,
    ControlStream { mut writer, reader }: ControlStream,
    peer: (&PeerChain, Usage),
    (path, to_answer): (&Path, mpsc::Receiver<u64>),
) -> Ended {
    let (arrivals, arrived) = mpsc::channel(BRIDGE_FRAMES_WAITING_MAX);
    let Err(ended) = tokio::select! {
        ended = read(context, reader, path, arrivals) => ended,
        ended = answer(&writer, to_answer) => ended,
        ended = converse(context, status, follower, (&writer, arrived), peer, path) => ended,
    };
    if ended.failure == Failure::Clock {
        // The peer's operator needs both times, too.
        let body = BridgeError { code: ended.failure.code().to_owned(), text: ended.detail.clone() };
        writer.send_last(&body.into()).await;
    }
    ended
}

/// Reads frames. Answers to probes are handled at once.
async fn read(
    context: &Context,
    mut reader: ControlReader,
    path: &Path,
    arrivals: mpsc::Sender<Control>,
) -> Result<Infallible, Ended> {
    loop {
        match reader.receive().await? {
            Control::PathProbeAck(ack) => path.on_answer(ack.id, context.clock.now()),
            // The stream ends after this frame. Return the error itself, not the end of the stream.
            Control::BridgeError(error) => {
                let is_clock = error.code == Failure::Clock.code();
                return Err(Ended::new(if is_clock { Failure::Clock } else { Failure::Closed }, error.text));
            }
            // The receiver is closed only when the bridge has ended.
            other => drop(arrivals.send(other).await),
        }
    }
}

/// Answers the peer's probes.
async fn answer(writer: &ControlWriter, mut to_answer: mpsc::Receiver<u64>) -> Result<Infallible, Ended> {
    while let Some(id) = to_answer.recv().await {
        writer.send(&PathProbeAck { id }.into()).await?;
    }
    std::future::pending().await
}

/// Does all work that may have to wait for the control task or for the reloader.
async fn converse(
    context: &Context,
    status: &EdgeStatus,
    follower: &mut Follower<'_>,
    (writer, mut arrived): (&ControlWriter, mpsc::Receiver<Control>),
    (chain, usage): (&PeerChain, Usage),
    path: &Path,
) -> Result<Infallible, Ended> {
    let mut changes = context.changes.subscribe();
    // Bundle and configuration may have changed since the handshake, and the peer needs the version of this end's bundle.
    changes.mark_changed();
    let mut recheck = tokio::time::interval(Duration::from_millis(RECHECK_MS));
    let mut about = LinkStateStream::new(follower.link());
    loop {
        tokio::select! {
            mut frames = about.next() => writer.write(&mut frames).await?,
            Some(frame) = arrived.recv() => match frame {
                Control::Ready(ready) => {
                    let ready = Command::EdgeReady { edge: status.edge().key(), lists: ready.tenants };
                    context.control.apply(vec![ready]).await;
                    follower.peer_is_ready();
                }
                other => if let Some(other) = follower.on_frame(other, writer).await? {
                    about.take(context, other).await?;
                },
            },
            () = std::future::ready(()), if follower.has_next() => {
                if let Some(next) = follower.next() {
                    writer.send(&next).await?;
                }
            }
            () = follower.stirred() => follower.follow_tenants().await,
            () = due(&mut changes, &mut recheck) => {
                about.measured(context, path.rtt_micros()).await;
                let retained = context.trust().retain_node(chain.certificates(), usage, unix_now());
                retained.map_err(|reason| Ended::new(Failure::Refused, reason.template()))?;
                follower.look(writer).await?;
            }
        }
    }
}

/// Waits until the peer's certificate and the allowed sets must be checked again. Cancel-safe.
pub(super) async fn due(changes: &mut watch::Receiver<u64>, recheck: &mut Interval) {
    tokio::select! {
        // The sender lives as long as the node.
        _ = changes.changed() => {}
        _ = recheck.tick() => {}
    }
}

/// Exchange of the link state of the fabric's edges.
struct LinkStateStream<'l> {
    link: &'l Link,
    refusals: u64,
    reported_at: Option<Time>,
    /// True if the log already contains the warning about records from the future.
    has_warned: bool,
}

impl<'l> LinkStateStream<'l> {
    const fn new(link: &'l Link) -> Self {
        Self { link, refusals: 0, reported_at: None, has_warned: false }
    }

    /// Waits for frames to send. Cancel-safe: frames are returned as soon as they are taken.
    async fn next(&self) -> Vec<Bytes> {
        poll_fn(|cx| match self.link.outbox().poll_drain(cx, |outbox| Some(outbox.take())) {
            Poll::Ready(Some(frames)) => Poll::Ready(frames),
            Poll::Ready(None) | Poll::Pending => Poll::Pending,
        })
        .await
    }

    /// Handles a frame of the peer. A frame that is not link state breaks the protocol. Records that fail verification
    /// are counted, and too many of them end the bridge.
    async fn take(&mut self, context: &Context, control: Control) -> Result<(), Ended> {
        let edge = self.link.edge();
        let message = match link_state::from_wire(control) {
            Ok(Ok(message)) => message,
            Ok(Err(field)) => return Err(Ended::new(Failure::Fault, format!("link state with a bad {field}"))),
            Err(other) => return Err(Ended::new(Failure::Fault, format!("unexpected {}", other.name()))),
        };
        let is_own_key = matches!(&message, LinkMessage::Record(LinkRecord::Key(key)) if key.node == *edge.peer());
        let outcomes = context.control.apply(vec![Command::LinkState { edge: edge.key(), message }]).await;
        let Some(Outcome::LinkRefused(error)) = outcomes.first() else { return Ok(()) };
        match error {
            LinkError::Ahead(began) if is_own_key => {
                let peer = edge.peer();
                let node = &context.shared.node;
                let now = unix_now();
                let began = UnixTime::of_millis(*began);
                let text = format!(
                    "{peer} reports {began} as its start, but the clock of {node} shows {now}: correct the wrong \
                     clock"
                );
                return Err(Ended::new(Failure::Clock, text));
            }
            LinkError::Ahead(_) => {
                // The clock of another broker may be wrong, or the clock of this one. The peer only forwards records.
                if !std::mem::replace(&mut self.has_warned, true) {
                    tracing::warn!(edge = %edge.name(), peer = %edge.peer(), "link state is refused: {error}; compare the clocks");
                }
                return Ok(());
            }
            // The peer may have another bundle, or the key may not have arrived yet.
            LinkError::Unknown | LinkError::NoKey | LinkError::NotAdmitted => {
                tracing::debug!(edge = %edge.name(), peer = %edge.peer(), "link state is ignored: {error}");
                return Ok(());
            }
            LinkError::LaterIncarnation(incarnation) => {
                // This is no fault of the peer, which only forwards the record.
                context.later_incarnation.later(*incarnation);
                return Ok(());
            }
            LinkError::OwnName => {
                tracing::error!(edge = %edge.name(), peer = %edge.peer(), "duplicate-node: {error}");
            }
            LinkError::Signature | LinkError::Range => {
                tracing::warn!(edge = %edge.name(), peer = %edge.peer(), "link state is refused: {error}");
            }
        }
        edge.refused.add(1);
        self.refusals += 1;
        if self.refusals > BRIDGE_REFUSALS_MAX {
            return Err(Ended::new(Failure::Fault, "the peer keeps sending link state that does not verify"));
        }
        Ok(())
    }

    /// Reports the round-trip time to the topology.
    async fn measured(&mut self, context: &Context, micros: u64) {
        let now = context.clock.now();
        if self.reported_at.is_none_or(|reported_at| now >= reported_at.plus_millis(RTT_MS)) {
            self.reported_at = Some(now);
            context.control.apply(vec![Command::Rtt { edge: self.link.edge().key(), micros }]).await;
        }
    }
}
