//! Checks the liveness of a connection to another broker. It detects silent and dead peers, and *half-dead* ones, which respond but
//! do not read a data stream.
//!
//! [`Path::watch`] uses the clock and the frames that QUIC has received. QUIC sends and answers keep-alives in a task of
//! its own, so neither a blocked write nor a busy control task delays the decision, at either end.
//!
//! Probes in the data streams detect half-dead peers. The writer puts them into the streams that it uses. The peer's
//! readers pass them to its control stream, which answers. A peer that does not support probes receives none.
//!
//! On a slow link, an answer can wait for seconds behind link state. So the probes' clock pauses while other control frames arrive.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::BytesMut;
use glocal_core::keys::TenantKey;
use glocal_core::limits::PATH_ANSWERS_MAX;
use glocal_core::mesh::edge::Pace;
use glocal_core::queue::sched::{PathSample, WindowLimit};
use glocal_core::time::Time;
use glocal_engine::bridge::lane_writer::StreamWrite;
use glocal_engine::bridge::liveness::{Liveness, PathProbes, Pulse};
use glocal_engine::driver::Command;
use glocal_wire::control::{FEATURE_PATH_PROBE, FEATURE_WIDE_STREAMS};
use glocal_wire::slice::probe_slice;
use parking_lot::Mutex;
use quinn::FrameStats;
use tokio::sync::{mpsc, watch};
use tokio::time::MissedTickBehavior;

use super::ended::Ended;
use crate::context::Context;
use crate::edges::status::{ConnectionState, EdgeStatus, Failure};
use crate::limits::SILENCE_LOG_MS;
use crate::net::congestion::Window;

/// Interval in which a broker checks whether a peer is dead, in milliseconds: detection is late by this much at most.
const LIVENESS_CHECK_MS: u64 = 100;

/// Result of one check of a connection.
pub(super) struct Measured {
    /// Smoothed round-trip time.
    rtt_micros: u64,
    /// The peer's address, if it has changed.
    moved_to: Option<SocketAddr>,
}

impl Measured {
    pub(super) fn apply(self, state: &mut ConnectionState) {
        state.rtt_micros = self.rtt_micros;
        if let Some(remote) = self.moved_to {
            state.remote = remote.to_string();
        }
    }
}

/// Probes of one bridge, in both directions.
pub(super) struct Path {
    connection: quinn::Connection,
    /// `None` if the peer does not support probes.
    probes: Option<Mutex<PathProbes>>,
    answers: mpsc::Sender<u64>,
    is_silent: watch::Sender<bool>,
    /// True if the control stream has brought other bytes than answers since the last check.
    has_advanced: AtomicBool,
    /// True while the control stream is not read, because too many of its frames wait.
    is_unread: AtomicBool,
    /// `bridge_grace_ms`.
    grace_ms: u64,
    pace: Pace,
    /// `None` if the window must keep its base limit. A write that waited for the peer's receive window would stop all tenants.
    growing_window: Option<Window>,
}

impl Path {
    /// Creates the probes for a peer with these features. Also returns the queue of the peer's probes that must be answered.
    pub(super) fn new(
        connection: &quinn::Connection,
        features: u64,
        tenants: usize,
        grace_ms: u64,
        pace: Pace,
    ) -> (Self, mpsc::Receiver<u64>) {
        let (answers, to_answer) = mpsc::channel(PATH_ANSWERS_MAX);
        let transmitted = connection.stats().udp_tx.bytes;
        let probes = PathProbes::new(transmitted, tenants).with_grace(grace_ms).with_pace(pace);
        let probes = (features & FEATURE_PATH_PROBE != 0).then(|| Mutex::new(probes));
        let is_silent = watch::Sender::new(false);
        let path = Self {
            connection: connection.clone(),
            probes,
            answers,
            is_silent,
            has_advanced: AtomicBool::new(false),
            is_unread: AtomicBool::new(false),
            grace_ms,
            pace,
            growing_window: Window::of(connection).filter(|_| features & FEATURE_WIDE_STREAMS != 0),
        };
        (path, to_answer)
    }

    /// Returns when the peer is dead or half-dead. `update` applies the measurements of each check to the connection's state.
    /// Each check also adds the connection's bytes to the counters of its edge, and adapts the limit of its send window.
    pub(super) async fn watch(&self, context: &Context, edge: &EdgeStatus, update: impl Fn(Measured)) -> Ended {
        let clock = context.clock;
        let mut limit = WindowLimit::default();
        let mut remote = self.connection.remote_address();
        let mut sent = 0;
        let mut arrived = 0;
        let first = self.connection.stats();
        let mut liveness = Liveness::new(received(&first.frame_rx), clock.now())
            .with_grace(self.grace_ms)
            .with_pace(self.pace, awaiting_acks(&first.frame_tx));
        let mut checks = tokio::time::interval(Duration::from_millis(LIVENESS_CHECK_MS));
        checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            checks.tick().await;
            let stats = self.connection.stats();
            let now = clock.now();
            let rtt_micros = micros(stats.path.rtt);
            let earlier = std::mem::replace(&mut remote, self.connection.remote_address());
            update(Measured { rtt_micros, moved_to: (remote != earlier).then_some(remote) });
            edge.sent_bytes.add(stats.udp_tx.bytes - sent);
            edge.received_bytes.add(stats.udp_rx.bytes - arrived);
            sent = stats.udp_tx.bytes;
            arrived = stats.udp_rx.bytes;
            if let Some(window) = &self.growing_window {
                let lost_packets = stats.path.lost_packets;
                let sample = PathSample { in_flight_bytes: window.used_bytes(), lost_packets, rtt_micros };
                limit.follow(sample, context.shared.tenants().memory(), now);
                window.set_limit(&self.connection, limit.bytes());
            }
            if let Some(probes) = &self.probes {
                let is_queued =
                    self.has_advanced.swap(false, Ordering::Relaxed) || self.is_unread.load(Ordering::Relaxed);
                let mut probes = probes.lock();
                probes.note_lost(stats.path.lost_packets);
                probes.excuse(if is_queued { liveness.passed_micros(now) } else { liveness.pause_micros(now) });
            }
            liveness.note_sent(awaiting_acks(&stats.frame_tx));
            let peer = liveness.check(received(&stats.frame_rx), rtt_micros, now);
            if peer == Pulse::Dead {
                return Ended::new(Failure::Silent, "the peer does not answer");
            }
            let is_silent = peer == Pulse::Silent;
            self.is_silent.send_if_modified(|was_silent| std::mem::replace(was_silent, is_silent) != is_silent);
            let is_stuck = |probes: &Mutex<PathProbes>| probes.lock().is_stuck(stats.udp_tx.bytes, rtt_micros, now);
            if self.probes.as_ref().is_some_and(is_stuck) {
                let detail = "the peer answers, but does not read a stream that carries data";
                return Ended::new(Failure::HalfDead, detail);
            }
        }
    }

    /// Tells the routes and the operator when the peer falls silent, and when it answers again. This is no part of
    /// [`Self::watch`], which must not wait for the control task. The log has at most one silence in [`SILENCE_LOG_MS`].
    pub(super) async fn report_silence(&self, context: &Context, status: &EdgeStatus) -> Infallible {
        let edge = status.edge();
        let mut changes = self.is_silent.subscribe();
        let mut next_line = Time(0);
        let mut is_logged = false;
        while changes.changed().await.is_ok() {
            let is_silent = *changes.borrow_and_update();
            status.set_silent(is_silent);
            let now = context.clock.now();
            if is_silent && now >= next_line {
                next_line = now.plus_millis(SILENCE_LOG_MS);
                is_logged = true;
                let silences = status.silences.value();
                tracing::info!(edge = %edge.name(), peer = %edge.peer(), silences, "the peer is silent; the bridge waits");
            } else if !is_silent && std::mem::take(&mut is_logged) {
                tracing::info!(edge = %edge.name(), peer = %edge.peer(), "the peer answers again");
            }
            context.control.apply(vec![Command::Silence { edge: edge.key(), is_silent }]).await;
        }
        std::future::pending().await
    }

    /// Returns the smoothed round-trip time in microseconds.
    pub(super) fn rtt_micros(&self) -> u64 {
        micros(self.connection.rtt())
    }

    /// Returns the probes that must be written now.
    pub(super) fn due(&self, now: Time) -> Vec<StreamWrite> {
        let Some(probes) = &self.probes else { return Vec::new() };
        let transmitted = self.connection.stats().udp_tx.bytes;
        let asked = probes.lock().ask(transmitted, now);
        let write = |(stream, id)| {
            let mut out = BytesMut::new();
            probe_slice(id, &mut out);
            // Probes belong to no tenant, because all tenants share the streams.
            StreamWrite { tenant: TenantKey(u32::MAX), stream, parts: vec![out.freeze()] }
        };
        asked.into_iter().map(write).collect()
    }

    /// Notes that bytes were written to a stream.
    pub(super) fn wrote(&self, stream: usize, bytes: usize) {
        if let Some(probes) = &self.probes {
            probes.lock().wrote(stream, bytes);
        }
    }

    /// Notes that bytes were written to the control stream.
    pub(super) fn wrote_control(&self, bytes: usize) {
        if let Some(probes) = &self.probes {
            probes.lock().overtake(bytes);
        }
    }

    /// Notes that the control stream has brought a part of a frame that is no answer.
    pub(super) fn note_advance(&self) {
        self.has_advanced.store(true, Ordering::Relaxed);
    }

    /// Awaits the passing on of such a frame. No answer is read meanwhile.
    pub(super) async fn pass_on(&self, passing: impl Future) {
        self.is_unread.store(true, Ordering::Relaxed);
        passing.await;
        self.is_unread.store(false, Ordering::Relaxed);
        self.note_advance();
    }

    /// Handles the peer's answer to a probe.
    pub(super) fn on_answer(&self, id: u64, now: Time) {
        if let Some(probes) = &self.probes {
            probes.lock().on_answer(id, now);
        }
    }

    /// Queues the answer to a probe of the peer. An honest peer has at most one unanswered probe per stream, so the queue
    /// has room. If the queue is full, the probe stays unanswered.
    pub(super) fn answer(&self, id: u64) {
        let _ = self.answers.try_send(id);
    }
}

/// Returns the number of frames that prove the peer alive: QUIC has authenticated them, and a keep-alive brings an ACK at least.
const fn received(frames: &FrameStats) -> u64 {
    frames.acks + frames.ping + frames.stream
}

/// Returns the number of frames that the peer must acknowledge: data, keep-alives, and the probes that QUIC sends without an answer.
const fn awaiting_acks(frames: &FrameStats) -> u64 {
    frames.stream + frames.ping + frames.immediate_ack
}

fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}
