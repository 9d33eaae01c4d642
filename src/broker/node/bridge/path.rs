//! Checks the liveness of a connection to another broker. It detects silent and dead peers, and *half-dead* ones, which
//! respond but do not read a data stream.
//!
//! [`Path::watch`] uses the clock and the frames that QUIC has received. QUIC sends and acknowledges keep-alives in its
//! own task, so neither a blocked write nor a busy control task delays the detection, at either end.
//!
//! Probes in the data streams detect half-dead peers. The writer puts them into the streams that it uses. The peer's
//! readers acknowledge them on the control stream.
//!
//! An overdue probe first marks the peer as silent, so that routes avoid the edge. The bridge is closed much later.
//!
//! On a slow link, an acknowledgement can be queued for seconds behind link state. The probes' timeout therefore pauses
//! while other control frames arrive.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::BytesMut;
use glocal_config::Config;
use glocal_core::keys::TenantKey;
use glocal_core::limits::PATH_RESPONSES_MAX;
use glocal_core::mesh::cost::PathReport;
use glocal_core::mesh::edge::Pace;
use glocal_core::queue::sched::{PathSample, WindowLimit};
use glocal_core::time::Time;
use glocal_engine::bridge::lane_writer::StreamWrite;
use glocal_engine::bridge::liveness::{Liveness, PathProbes, PeerState};
use glocal_engine::driver::Command;
use glocal_engine::shared::link::WireReport;
use glocal_net::congestion::{QUIC_HEADERS_BYTES, Window};
use glocal_wire::slice::probe_slice;
use parking_lot::Mutex;
use quinn::{ConnectionStats, FrameStats, UdpStats};
use tokio::sync::{mpsc, watch};
use tokio::time::MissedTickBehavior;

use super::ended::Ended;
use crate::context::Context;
use crate::context::edges::status::{ConnectionState, EdgeStatus, Failure};
use crate::limits::SILENCE_LOG_MS;

/// Interval between checks for a dead peer, in milliseconds. It is also the maximum delay of the detection.
const LIVENESS_CHECK_MS: u64 = 100;
/// Size of the headers of Ethernet, IP and UDP before each datagram, in bytes.
const IPV4_HEADERS_BYTES: u64 = 42;
const IPV6_HEADERS_BYTES: u64 = 62;
/// Size of a full packet on a slow link, in bytes.
const ETHERNET_PACKET_BYTES: u64 = 1_500;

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
    probes: Mutex<PathProbes>,
    answers: mpsc::Sender<u64>,
    is_silent: watch::Sender<bool>,
    /// True if the control stream has delivered anything except probe acknowledgements since the last check.
    has_advanced: AtomicBool,
    /// True while the control stream is not read, because too many of its frames wait.
    is_reading_paused: AtomicBool,
    /// Value of the setting `bridge_grace_ms`.
    grace_ms: u64,
    pace: Pace,
    window: Option<Window>,
    /// Total of the acknowledged data at the last check.
    acknowledged_bytes: AtomicU64,
    /// Shortest round trip since the last report, in microseconds.
    fastest_micros: Mutex<Option<u64>>,
}

impl Path {
    /// Creates the probes of a connection. Also returns the queue of the peer's probes that must be acknowledged.
    pub(super) fn new(
        connection: &quinn::Connection,
        tenants: usize,
        grace_ms: u64,
        pace: Pace,
    ) -> (Self, mpsc::Receiver<u64>) {
        let (answers, to_answer) = mpsc::channel(PATH_RESPONSES_MAX);
        let transmitted = connection.stats().udp_tx.bytes;
        let probes = PathProbes::new(transmitted, tenants).with_grace(grace_ms).with_pace(pace);
        let is_silent = watch::Sender::new(false);
        let path = Self {
            connection: connection.clone(),
            probes: Mutex::new(probes),
            answers,
            is_silent,
            has_advanced: AtomicBool::new(false),
            is_reading_paused: AtomicBool::new(false),
            grace_ms,
            pace,
            window: Window::of(connection),
            acknowledged_bytes: AtomicU64::new(0),
            fastest_micros: Mutex::new(None),
        };
        (path, to_answer)
    }

    /// Returns when the peer is dead or half-dead. `update` applies the measurements of each check to the connection's
    /// state. Each check also adds the connection's bytes to the counters and the rates of its edge, and adapts its
    /// send window.
    pub(super) async fn watch(&self, context: &Context, edge: &EdgeStatus, update: impl Fn(Measured)) -> Ended {
        let clock = context.clock;
        let mut limit = WindowLimit::default();
        let mut remote = self.connection.remote_address();
        let mut counted = ConnectionStats::default();
        let mut config = Weak::new();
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
            // A NAT or a mobile network can give the peer a new address.
            let moved_to = if remote == earlier { None } else { Some(remote) };
            update(Measured { rtt_micros, moved_to });
            let before = std::mem::replace(&mut counted, stats);
            self.count_traffic(context, edge, [&before, &stats], remote, now);
            self.follow_config(context, edge, &mut config);
            self.adapt_window(context, &mut limit, &stats, now);

            let streams = self.check_probes(&liveness, [&before, &stats], now);
            liveness.note_sent(awaiting_acks(&stats.frame_tx));
            let peer = liveness.check(received(&stats.frame_rx), rtt_micros, now);
            if peer == PeerState::Dead {
                return Ended::new(Failure::Silent, "the peer does not answer");
            }
            if streams == PeerState::Dead {
                let detail = "the peer answers, but does not read a stream that carries data";
                return Ended::new(Failure::HalfDead, detail);
            }
            let is_silent = peer == PeerState::Silent || streams == PeerState::Silent;
            self.is_silent.send_if_modified(|was_silent| std::mem::replace(was_silent, is_silent) != is_silent);
        }
    }

    /// Adds the traffic between two checks to the edge's counters, and reports it to the edge's rates and lines.
    fn count_traffic(
        &self,
        context: &Context,
        edge: &EdgeStatus,
        [before, stats]: [&ConnectionStats; 2],
        remote: SocketAddr,
        now: Time,
    ) {
        edge.sent_bytes.add(stats.udp_tx.bytes - before.udp_tx.bytes);
        edge.received_bytes.add(stats.udp_rx.bytes - before.udp_rx.bytes);
        let Some(link) = context.shared.link(edge.edge().key()) else { return };
        let fastest_micros = self.window.as_ref().and_then(Window::take_fastest_micros);
        let mut for_costs = self.fastest_micros.lock();
        *for_costs = for_costs.iter().copied().chain(fastest_micros).min();
        drop(for_costs);

        let header_bytes = if remote.ip().to_canonical().is_ipv4() { IPV4_HEADERS_BYTES } else { IPV6_HEADERS_BYTES };
        let on_wire = |udp: UdpStats| udp.bytes + udp.datagrams * header_bytes;
        let quic_bytes = (stats.udp_rx.datagrams - before.udp_rx.datagrams) * QUIC_HEADERS_BYTES;
        let acknowledged_bytes = self.window.as_ref().map_or(0, Window::acknowledged_bytes);
        let acknowledged_before = self.acknowledged_bytes.swap(acknowledged_bytes, Ordering::Relaxed);
        let report = WireReport {
            sent_bytes: on_wire(stats.udp_tx) - on_wire(before.udp_tx),
            received_bytes: on_wire(stats.udp_rx) - on_wire(before.udp_rx),
            arrived_data_bytes: (stats.udp_rx.bytes - before.udp_rx.bytes).saturating_sub(quic_bytes),
            acknowledged_data_bytes: acknowledged_bytes - acknowledged_before,
            sent_packets: stats.path.sent_packets.saturating_sub(before.path.sent_packets),
            lost_packets: stats.path.lost_packets.saturating_sub(before.path.lost_packets),
            rtt_micros: micros(stats.path.rtt),
            fastest_micros,
        };
        let is_on_found_line = link.report(report, &context.shared, now);
        if let Some(window) = &self.window {
            window.set_found_line(is_on_found_line);
        }
    }

    /// Adapts the limit of the send window to the path and to the free memory.
    fn adapt_window(&self, context: &Context, limit: &mut WindowLimit, stats: &ConnectionStats, now: Time) {
        if let Some(window) = &self.window {
            let sample = PathSample {
                in_flight_bytes: window.used_bytes(),
                lost_packets: stats.path.lost_packets,
                rtt_micros: micros(stats.path.rtt),
            };
            limit.update(sample, context.shared.tenants().memory(), now);
            window.set_limit(&self.connection, limit.bytes());
        }
    }

    /// Adapts the probes and the send window to the stated rates, if the configuration has changed since `known`.
    fn follow_config(&self, context: &Context, edge: &EdgeStatus, known: &mut Weak<Config>) {
        let config = context.config();
        if known.as_ptr() == Arc::as_ptr(&config) {
            return;
        }
        *known = Arc::downgrade(&config);
        let path = config.path_of(edge.edge().name());
        self.probes.lock().set_sparing(path.has_rare_probes());
        if let Some(window) = &self.window {
            window.set_return_micros(path.return_micros(ETHERNET_PACKET_BYTES));
        }
    }

    /// Returns the state of the peer according to its probe acknowledgements. Call it before `liveness` is updated for
    /// this check.
    fn check_probes(&self, liveness: &Liveness, [before, stats]: [&ConnectionStats; 2], now: Time) -> PeerState {
        let is_queued =
            self.has_advanced.swap(false, Ordering::Relaxed) || self.is_reading_paused.load(Ordering::Relaxed);
        let mut probes = self.probes.lock();
        probes.note_lost(stats.path.lost_packets);
        probes.extend_deadlines(if is_queued { liveness.elapsed_micros(now) } else { liveness.pause_micros(now) });
        if stats.frame_rx.stream > before.frame_rx.stream {
            probes.note_data(now);
        }
        probes.check(stats.udp_tx.bytes, micros(stats.path.rtt), now)
    }

    /// Reports to the routing and to the log when the peer falls silent, and when it responds again. This is separate
    /// from [`Self::watch`], which must not wait for the control task. At most one silence is logged per
    /// [`SILENCE_LOG_MS`].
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

    /// Returns the next report. Its counts of packets are totals since the start of the connection.
    pub(super) fn take_report(&self) -> PathReport {
        let path = self.connection.stats().path;
        PathReport {
            rtt_micros: micros(path.rtt),
            fastest_micros: self.fastest_micros.lock().take(),
            sent_packets: path.sent_packets,
            lost_packets: path.lost_packets,
        }
    }

    /// Returns the probes that must be written now.
    pub(super) fn due_probes(&self, now: Time) -> Vec<StreamWrite> {
        let transmitted = self.connection.stats().udp_tx.bytes;
        let asked = self.probes.lock().start_due_probes(transmitted, now);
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
        self.probes.lock().wrote(stream, bytes);
    }

    /// Notes that bytes were written to the control stream.
    pub(super) fn wrote_control(&self, bytes: usize) {
        self.probes.lock().note_control_write(bytes);
    }

    /// Returns when the peer has acknowledged this many further bytes, or is silent.
    pub(super) async fn acknowledged(&self, bytes: usize) {
        let Some(window) = &self.window else { return };
        // The count only estimates the headers, so it may fall a little short.
        let total_bytes = window.acknowledged_bytes() + bytes as u64 * 7 / 8;
        while window.acknowledged_bytes() < total_bytes && !*self.is_silent.borrow() {
            tokio::time::sleep((self.connection.rtt() / 2).min(Duration::from_millis(LIVENESS_CHECK_MS))).await;
        }
    }

    /// Records progress of a control frame other than a probe acknowledgement.
    pub(super) fn note_advance(&self) {
        self.has_advanced.store(true, Ordering::Relaxed);
    }

    /// Awaits `passing`, which queues a control frame. No probe acknowledgement can be read meanwhile, so the probes'
    /// timeout pauses.
    pub(super) async fn pause_probes_during(&self, passing: impl Future) {
        self.is_reading_paused.store(true, Ordering::Relaxed);
        passing.await;
        self.is_reading_paused.store(false, Ordering::Relaxed);
        self.note_advance();
    }

    /// Handles the peer's acknowledgement of a probe.
    pub(super) fn on_answer(&self, id: u64, now: Time) {
        self.probes.lock().on_answer(id, now);
    }

    /// Queues the acknowledgement of a peer's probe. A well-behaved peer has at most one outstanding probe per stream,
    /// which the queue can hold. If the queue is full, the probe is not acknowledged.
    pub(super) fn queue_acknowledgement(&self, id: u64) {
        let _ = self.answers.try_send(id);
    }
}

/// Returns the number of received frames that prove the peer alive. QUIC has authenticated them, and every keep-alive
/// causes at least an ACK.
const fn received(frames: &FrameStats) -> u64 {
    frames.acks + frames.ping + frames.stream
}

/// Returns the number of sent frames that the peer must acknowledge: data, keep-alives, and the probes that QUIC sends
/// when acknowledgements are overdue.
const fn awaiting_acks(frames: &FrameStats) -> u64 {
    frames.stream + frames.ping + frames.immediate_ack
}

fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}
