//! Handles the control frames between two brokers, such as link state and probes, once their connection (*bridge*) is
//! up.
//!
//! Five parts run concurrently. One reads frames, one acknowledges the peer's probes, one sends credit requests and
//! grants for lines, one sends link state, and one does the slow work. A busy control task therefore delays neither a
//! probe's acknowledgement nor a grant, in either direction.

use std::convert::Infallible;
use std::future::poll_fn;
use std::time::Duration;

use bytes::Bytes;
use glocal_core::limits::BRIDGE_REFUSALS_MAX;
use glocal_core::mesh::cost::PathReport;
use glocal_core::mesh::edge::Pace;
use glocal_core::mesh::topology::{LinkError, LinkMessage, LinkRecord};
use glocal_core::time::{Time, UnixTime};
use glocal_engine::driver::{Command, Outcome};
use glocal_engine::shared::link::{CreditFrames, Link};
use glocal_engine::shared::link_state;
use glocal_os::clock::unix_now;
use glocal_wire::control::{BridgeError, Control, PathProbeAck, Ping};
use tokio::sync::mpsc;

use super::control_stream::{ControlReader, ControlStream, ControlWriter, RECHECK_MS, recheck_due};
use super::ended::Ended;
use super::follow::Follower;
use super::path::Path;
use super::standing;
use crate::context::Context;
use crate::context::edges::status::{EdgeStatus, Failure};
use crate::trust::{PeerChain, Usage};

/// Maximum number of a peer's control frames that are queued for the bridge's task. Each has at most 64 KiB.
const BRIDGE_FRAMES_WAITING_MAX: usize = 8;

/// Longest time for which a batch of link state holds its part of the window that all edges share.
const PERMIT_TIMEOUT: Duration = Duration::from_secs(3);

/// Interval at which the topology receives the round-trip time, in milliseconds.
const RTT_REPORT_MS: u64 = 1_000;
/// Reporting interval for a calm edge, in milliseconds. An edge's cost follows the minimum of several reports, so with
/// this interval a minute of overload at a hub changes no cost. Otherwise new costs for all of the hub's edges would be
/// flooded to all sites, and add to the load.
const CALM_RTT_REPORT_MS: u64 = 15_000;

/// Read-only state of a bridge that the exchange of control frames needs.
pub(super) struct Conversation<'b> {
    pub(super) context: &'b Context,
    pub(super) status: &'b EdgeStatus,
    /// Certificates of the peer, which are checked again at intervals.
    pub(super) chain: &'b PeerChain,
    pub(super) usage: Usage,
    pub(super) path: &'b Path,
}

impl Conversation<'_> {
    /// Exchanges frames with the peer until one side closes the bridge. `to_answer` yields the ids of the peer's
    /// probes.
    pub(super) async fn run(
        &self,
        follower: &mut Follower<'_>,
        control: ControlStream,
        to_answer: mpsc::Receiver<u64>,
    ) -> Ended {
        let ControlStream { mut writer, reader } = control;
        let (arrivals, arrived) = mpsc::channel(BRIDGE_FRAMES_WAITING_MAX);
        let link = follower.link();
        let Err(ended) = tokio::select! {
            ended = read(self.context, link, reader, self.path, arrivals) => ended,
            ended = send_credit_frames(self.context, link, &writer) => ended,
            ended = send_link_state(self.context, link, &writer, self.path) => ended,
            ended = acknowledge_probes(&writer, to_answer) => ended,
            ended = self.handle_slow_work(follower, &writer, arrived) => ended,
        };
        if ended.failure == Failure::Clock {
            // Send the details, because the peer's operator also needs to see both clock readings.
            let body = BridgeError { code: ended.failure.code().to_owned(), text: ended.detail.clone() };
            writer.send_last(&body.into()).await;
        }
        ended
    }

    fn peer_is_controller(&self) -> bool {
        let trust = self.context.trust();
        let has_controller = trust.identity().controller().is_some();
        has_controller && trust.bundle().head().resigner.as_ref() == Some(self.status.edge().peer())
    }

    /// Does all work that may have to wait for the control task or for the reloader.
    async fn handle_slow_work(
        &self,
        follower: &mut Follower<'_>,
        writer: &ControlWriter,
        mut arrived: mpsc::Receiver<Control>,
    ) -> Result<Infallible, Ended> {
        let Self { context, status, chain, usage, path } = *self;
        let mut changes = context.changes.subscribe();
        // Bundle and configuration may have changed since the handshake, and the peer needs the version of this end's
        // bundle.
        changes.mark_changed();
        let mut recheck = tokio::time::interval(Duration::from_millis(RECHECK_MS));
        recheck.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut link_state = LinkStateStream::new(follower.link());
        loop {
            path.wrote_control(writer.take_written());
            tokio::select! {
                Some(frame) = arrived.recv() => match frame {
                    Control::Ready(ready) => {
                        let ready = Command::EdgeReady { edge: status.edge().key(), lists: ready.tenants };
                        context.control.apply(vec![ready]).await;
                        follower.peer_is_ready();
                    }
                    // The controller sends a ping when it has news for this broker, so the broker should call it now.
                    Control::Ping(_) if self.peer_is_controller() => context.controller.enrolment.wake.notify_one(),
                    other => if let Some(other) = follower.on_frame(other, writer).await? {
                        link_state.on_frame(context, status, other).await?;
                    },
                },
                // The follower's queued frames are sent one at a time, so that the other branches get their turn.
                () = std::future::ready(()), if follower.has_next() => {
                    if let Some(next) = follower.next() {
                        writer.send(&next).await?;
                    }
                }
                () = status.wake_peer.notified() => {
                    writer.send(&Ping { token: 0 }.into()).await?;
                }
                () = follower.woken() => follower.follow_tenants().await,
                () = recheck_due(&mut changes, &mut recheck) => {
                    link_state.report_measurements(context, path).await;
                    let retained = standing::check(context, status, chain, usage);
                    retained.map_err(|reason| Ended::new(Failure::Refused, reason.template()))?;
                    follower.check_for_changes(writer).await?;
                }
            }
        }
    }
}

/// Reads frames. Handles probe acknowledgements and credit frames at once, and queues the others in `arrivals`.
async fn read(
    context: &Context,
    link: &Link,
    mut reader: ControlReader,
    path: &Path,
    arrivals: mpsc::Sender<Control>,
) -> Result<Infallible, Ended> {
    loop {
        let frame = reader.receive_with_progress(|| path.note_advance()).await?;
        let Some(frame) = link.on_credit_frame(frame, &context.shared, context.clock.now()) else { continue };
        match frame {
            Control::PathProbeAck(ack) => path.on_answer(ack.id, context.clock.now()),
            // The stream ends after this frame. Return the error itself, not the end of the stream.
            Control::BridgeError(error) => {
                let is_clock = error.code == Failure::Clock.code();
                return Err(Ended::new(if is_clock { Failure::Clock } else { Failure::Closed }, error.text));
            }
            // The receiver is closed only when the bridge has ended.
            other => path.pause_probes_during(arrivals.send(other)).await,
        }
    }
}

/// Acknowledges the peer's probes.
async fn acknowledge_probes(writer: &ControlWriter, mut to_answer: mpsc::Receiver<u64>) -> Result<Infallible, Ended> {
    while let Some(id) = to_answer.recv().await {
        writer.send(&PathProbeAck { id }.into()).await?;
    }
    std::future::pending().await
}

/// Sends this broker's credit requests for the peer's downlink, and its grants for its own downlink.
async fn send_credit_frames(context: &Context, link: &Link, writer: &ControlWriter) -> Result<Infallible, Ended> {
    let take = |frames: &mut CreditFrames| Some(frames.take(&context.shared.tenants()));
    while let Some(mut frames) = poll_fn(|cx| link.credit_frames().poll_drain(cx, take)).await {
        writer.write(&mut frames).await?;
    }
    std::future::pending().await
}

/// Sends this broker's link state, as far as the window of all edges allows.
async fn send_link_state(
    context: &Context,
    link: &Link,
    writer: &ControlWriter,
    path: &Path,
) -> Result<Infallible, Ended> {
    while let Some(mut frames) = poll_fn(|cx| link.outbox().poll_drain(cx, |outbox| Some(outbox.take()))).await {
        let bytes = frames.iter().map(Bytes::len).sum();
        let edges = context.shared.links().len();
        let permit = context.bridges.link_state_window.reserve(bytes, edges).await;
        // The permit has a time limit of its own, because a peer that does not read can block the write.
        let hold_permit = async {
            if let Some(_permit) = permit {
                let _ = tokio::time::timeout(PERMIT_TIMEOUT, path.acknowledged(bytes)).await;
            }
        };
        let write = async { writer.write(&mut frames).await.map(|()| path.wrote_control(writer.take_written())) };
        tokio::join!(hold_permit, write).1?;
    }
    std::future::pending().await
}

/// State of the link-state exchange with one peer.
struct LinkStateStream<'l> {
    link: &'l Link,
    /// Number of the peer's records that have failed verification.
    refusals: u64,
    reported_at: Option<Time>,
    /// Totals of the connection at `reported_at`.
    reported: PathReport,
    /// True if the log already contains the warning about records from the future.
    has_warned: bool,
}

impl<'l> LinkStateStream<'l> {
    fn new(link: &'l Link) -> Self {
        Self { link, refusals: 0, reported_at: None, reported: PathReport::default(), has_warned: false }
    }

    /// Handles a frame of the peer. A frame that is not link state breaks the protocol. Records that fail verification
    /// are counted, and too many of them end the bridge.
    async fn on_frame(&mut self, context: &Context, status: &EdgeStatus, control: Control) -> Result<(), Ended> {
        let edge = self.link.edge();
        let message = match link_state::from_wire(control) {
            Ok(Ok(message)) => message,
            Ok(Err(field)) => return Err(Ended::new(Failure::Fault, format!("link state with a bad {field}"))),
            Err(other) => return Err(Ended::new(Failure::Fault, format!("unexpected {}", other.name()))),
        };
        let own_chain = match &message {
            LinkMessage::Record(LinkRecord::Key(key)) if key.node == *edge.peer() => {
                Some(PeerChain::of_der(&key.chain))
            }
            _ => None,
        };
        let is_own_key = own_chain.is_some();
        if is_own_key {
            *status.announced_chain.lock() = own_chain;
        }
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
                if !self.has_warned {
                    self.has_warned = true;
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
                context.bridges.later_incarnation.note_later(*incarnation);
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

    /// Reports the round trip and the loss to the topology.
    async fn report_measurements(&mut self, context: &Context, path: &Path) {
        let now = context.clock.now();
        let interval_ms = if self.link.edge().pace() == Pace::Calm { CALM_RTT_REPORT_MS } else { RTT_REPORT_MS };
        if self.reported_at.is_none_or(|reported_at| now >= reported_at.plus_millis(interval_ms)) {
            self.reported_at = Some(now);
            let totals = path.take_report();
            let before = std::mem::replace(&mut self.reported, totals);
            let report = PathReport {
                // The counters begin again when the peer changes its address.
                sent_packets: totals.sent_packets.saturating_sub(before.sent_packets),
                lost_packets: totals.lost_packets.saturating_sub(before.lost_packets),
                ..totals
            };
            context.control.apply(vec![Command::Measured { edge: self.link.edge().key(), report }]).await;
        }
    }
}
