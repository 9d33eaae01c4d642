//! Failure detector for the connection to another broker. It detects a silent or dead peer, and data streams that the
//! peer does not read.
//!
//! A peer is *silent* if it has sent nothing for max(1 s, 4 × RTT), and *dead* after max(5 s, 10 × RTT). QUIC sends
//! keep-alives on an idle connection, so a count of received frames and the clock are enough. The operator can add a
//! *grace* to all times.
//!
//! A peer is also silent while a probe in a data stream has had no response for max(2 s, 10 × RTT, 100 µs × tenants),
//! although other frames arrive. Congestion on the path of the response looks the same, and a new bridge would not help
//! against it. So the peer is dead only after a further minute without responses or data, or after five minutes.
//!
//! On a calm or metered edge, keep-alives are rarer. So silence counts only while a frame of this end awaits its
//! acknowledgement, and only streams with new data get a probe. On a calm edge, the time until death still counts from
//! the peer's last frame.

use glocal_core::limits::{
    BRIDGE_STREAMS, CALM_PATH_DEAD_MS_MIN, CALM_PROBE_MS, DEAD_MS_MIN, DEAD_ROUND_TRIPS, KEEP_ALIVE_MS,
    METERED_IDLE_MS_MAX, METERED_PROBE_MS, PATH_PROBE_MS, SILENT_MS_MIN, SILENT_ROUND_TRIPS,
};
use glocal_core::mesh::edge::Pace;
use glocal_core::time::Time;

use crate::limits::{LIVENESS_GAP_MS_MAX, PATH_DEAD_MS_MIN, PATH_DEAD_TENANT_MICROS};

/// Time for a probe if packets were lost since it was written, in round trips. A full buffer can drop the same data
/// many times in a row, and the peer cannot read past the gap.
const LOSSY_PROBE_ROUND_TRIPS: u64 = 4 * DEAD_ROUND_TRIPS;

/// Time without any response or data after which an overdue probe ends its bridge, in milliseconds.
const OVERDUE_IDLE_MS_MAX: u64 = 60_000;
/// Time after which an overdue probe ends its bridge in any case, in milliseconds.
const OVERDUE_MS_MAX: u64 = 300_000;

/// Silence after which the link counts as stalled, in milliseconds: two keep-alives are missing.
const STALLED_MS: u64 = 2 * KEEP_ALIVE_MS;

/// Divisor of the waiting bytes that estimates their packet headers and retransmissions.
const OVERHEAD_DIVISOR: u64 = 4;

/// State of a peer, by the time since its last frame or by its responses to probes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerState {
    /// The peer responds.
    Heard,
    /// Routes should avoid it, but the link may only have stalled.
    Silent,
    /// The bridge must end.
    Dead,
}

/// Decides when a peer is silent or dead.
///
/// Silence is measured between calls of [`Self::check`]. A pause between two calls counts as at most
/// [`LIVENESS_GAP_MS_MAX`]: this process did not run, and frames of the peer may still wait to be read.
#[derive(Clone, Copy, Debug)]
pub struct Liveness {
    received: u64,
    /// Time since the peer's last frame.
    unheard_micros: u64,
    /// Part of that time in which a frame of the peer was due.
    silent_micros: u64,
    checked: Time,
    grace_micros: u64,
    pace: Pace,
    sent: Sent,
}

/// Frames of this end that the peer must acknowledge.
#[derive(Clone, Copy, Debug)]
struct Sent {
    frames: u64,
    /// True if one has left since the last check that found a frame of the peer. If an earlier one is lost, QUIC
    /// retransmits it.
    is_unanswered: bool,
}

impl Liveness {
    /// Creates the state of a peer that has sent `received` frames until `now`.
    #[must_use]
    pub const fn new(received: u64, now: Time) -> Self {
        let sent = Sent { frames: 0, is_unanswered: false };
        Self { received, unheard_micros: 0, silent_micros: 0, checked: now, grace_micros: 0, pace: Pace::Fast, sent }
    }

    /// Gives the peer more time.
    #[must_use]
    pub const fn with_grace(self, grace_ms: u64) -> Self {
        Self { grace_micros: grace_ms * 1000, ..self }
    }

    /// Sets the timing. This end has so far sent `frames` that the peer must acknowledge.
    #[must_use]
    pub const fn with_pace(self, pace: Pace, frames: u64) -> Self {
        Self { pace, sent: Sent { frames, is_unanswered: false }, ..self }
    }

    /// Notes the total number of frames that the peer must acknowledge. Must precede each [`Self::check`] unless the
    /// pace is fast.
    pub const fn note_sent(&mut self, frames: u64) {
        self.sent.is_unanswered |= frames != self.sent.frames;
        self.sent.frames = frames;
    }

    /// Returns the time since the last call of [`Self::check`].
    #[must_use]
    pub fn elapsed_micros(&self, now: Time) -> u64 {
        now.micros_since(self.checked)
    }

    /// Returns the time since the last call of [`Self::check`] in which no response could be read, because this process
    /// did not run or the link has stalled.
    #[must_use]
    pub fn pause_micros(&self, now: Time) -> u64 {
        let elapsed = self.elapsed_micros(now);
        let is_stalled = self.silent_micros > STALLED_MS * 1000;
        if is_stalled { elapsed } else { elapsed.saturating_sub(LIVENESS_GAP_MS_MAX * 1000) }
    }

    /// Returns the state of the peer. `received` is the total number of frames received from it.
    pub fn check(&mut self, received: u64, rtt_micros: u64, now: Time) -> PeerState {
        let elapsed = now.micros_since(self.checked).min(LIVENESS_GAP_MS_MAX * 1000);
        self.checked = now;

        let is_heard = received != self.received;
        if is_heard {
            self.sent.is_unanswered = false;
        }
        let is_awaited = !is_heard && (self.pace == Pace::Fast || self.sent.is_unanswered);
        self.unheard_micros = if is_heard { 0 } else { self.unheard_micros + elapsed };
        self.silent_micros = if is_awaited { self.silent_micros + elapsed } else { 0 };
        self.received = received;

        // A healthy metered edge may be idle for long, so only the time in which a frame was due counts.
        let outage_micros = if self.pace == Pace::Metered { self.silent_micros } else { self.unheard_micros };
        let exceeds = |micros: u64, millis: u64, round_trips| {
            micros.saturating_sub(self.grace_micros) >= rtt_micros.saturating_mul(round_trips).max(millis * 1000)
        };
        // No bridge survives such a round trip, so a pause of the machine is in the measurement. All time-outs would
        // grow with it.
        let is_rtt_invalid = rtt_micros > METERED_IDLE_MS_MAX * 1000;
        if is_rtt_invalid || exceeds(outage_micros, DEAD_MS_MIN, DEAD_ROUND_TRIPS) {
            PeerState::Dead
        } else if exceeds(self.silent_micros, SILENT_MS_MIN, SILENT_ROUND_TRIPS) {
            PeerState::Silent
        } else {
            PeerState::Heard
        }
    }
}

/// Probes in the data streams of one bridge.
///
/// A probe is queued behind earlier data of its stream, which may take long on a slow link. Its timeout starts when
/// this data has left the machine, estimated from the number of transmitted bytes. A peer that does not respond in time
/// does not read that stream.
#[derive(Debug)]
pub struct PathProbes {
    streams: [PathProbe; BRIDGE_STREAMS],
    /// Number of the latest probe.
    newest: u64,
    written: u64,
    /// Total bytes written and transmitted when the newest acknowledged probe was written.
    base: Totals,
    /// Least time that a probe may be unanswered.
    timeout_micros: u64,
    lost_packets: u64,
    pace: Pace,
    /// True if the edge shares a thin line, which frequent probes would fill.
    is_sparing: bool,
    /// Time of the last response, or of the last data on any stream.
    last_progress: Time,
    /// Time since which a probe is overdue.
    overdue_since: Option<Time>,
}

/// Byte counts of a bridge at one moment. Both only grow, so a later moment compares greater.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Totals {
    /// Bytes written to the data streams.
    written: u64,
    /// Bytes that have left the machine.
    transmitted: u64,
}

#[derive(Clone, Copy, Debug, Default)]
struct PathProbe {
    /// True if the stream needs probes, because data was written to it.
    used: bool,
    /// Earliest time of the next probe.
    due: Time,
    pending: Option<PendingProbe>,
}

#[derive(Clone, Copy, Debug)]
struct PendingProbe {
    id: u64,
    /// Total bytes written and transmitted before the probe was written.
    before: Totals,
    /// Number of transmitted bytes at which the probe has left the machine.
    sent_at_bytes: u64,
    /// Time at which the probe was found to have left the machine.
    sent_at: Option<Time>,
    /// Total of lost packets before the probe was written.
    lost_before: u64,
}

impl PathProbes {
    /// Creates the state of a bridge that begins with `tenants` tenants. `transmitted` is the number of bytes sent so
    /// far, none of them in data streams.
    #[must_use]
    pub fn new(transmitted: u64, tenants: usize) -> Self {
        let timeout_micros = (PATH_DEAD_MS_MIN * 1000).max(tenants as u64 * PATH_DEAD_TENANT_MICROS);
        Self {
            streams: [PathProbe::default(); BRIDGE_STREAMS],
            newest: 0,
            written: 0,
            base: Totals { written: 0, transmitted },
            timeout_micros,
            lost_packets: 0,
            pace: Pace::Fast,
            is_sparing: false,
            last_progress: Time(0),
            overdue_since: None,
        }
    }

    /// Gives the peer more time for each response.
    #[must_use]
    pub const fn with_grace(mut self, grace_ms: u64) -> Self {
        self.timeout_micros += grace_ms * 1000;
        self
    }

    /// Sets the timing. Unless it is fast, probes are rare, have more time, and end while a stream is idle.
    #[must_use]
    pub fn with_pace(mut self, pace: Pace) -> Self {
        self.pace = pace;
        if pace != Pace::Fast {
            self.timeout_micros += (CALM_PATH_DEAD_MS_MIN - PATH_DEAD_MS_MIN) * 1000;
        }
        self
    }

    /// Makes the probes of a fast bridge as rare as those of a calm one, or ends that.
    pub const fn set_sparing(&mut self, is_sparing: bool) {
        self.is_sparing = is_sparing;
    }

    /// Notes that data has arrived on a data stream of the peer.
    pub const fn note_data(&mut self, now: Time) {
        self.last_progress = now;
    }

    /// Extends the time of the open probes by a pause in which no response could be read.
    pub fn extend_deadlines(&mut self, pause_micros: u64) {
        for probe in self.streams.iter_mut().filter_map(|stream| stream.pending.as_mut()) {
            probe.sent_at = probe.sent_at.map(|sent_at| sent_at.plus_micros(pause_micros));
        }
    }

    /// Notes the total number of packets that the connection has lost.
    pub const fn note_lost(&mut self, packets: u64) {
        self.lost_packets = packets;
    }

    /// Counts bytes written to the control stream. They leave before all probes that still wait.
    pub fn note_control_write(&mut self, bytes: usize) {
        let bytes = bytes as u64;
        self.written = self.written.saturating_add(bytes);
        for probe in self.streams.iter_mut().filter_map(|stream| stream.pending.as_mut()) {
            probe.sent_at_bytes = probe.sent_at_bytes.saturating_add(bytes + bytes / OVERHEAD_DIVISOR);
        }
    }

    /// Counts bytes written to a stream and marks the stream as used.
    pub fn wrote(&mut self, stream: usize, bytes: usize) {
        self.written = self.written.saturating_add(bytes as u64);
        if let Some(stream) = self.streams.get_mut(stream) {
            stream.used = true;
        }
    }

    /// Returns the streams that need a probe now, with the probes' numbers. Each used stream has at most one open
    /// probe.
    pub fn start_due_probes(&mut self, transmitted: u64, now: Time) -> Vec<(usize, u64)> {
        let before = Totals { written: self.written, transmitted };
        let sent = transmitted.saturating_sub(self.base.transmitted);
        let waiting = self.written.saturating_sub(self.base.written).saturating_sub(sent);
        let sent_at_bytes = transmitted.saturating_add(waiting).saturating_add(waiting / OVERHEAD_DIVISOR);

        let mut started = Vec::new();
        for (index, stream) in self.streams.iter_mut().enumerate() {
            if stream.used && stream.pending.is_none() && now >= stream.due {
                self.newest += 1;
                stream.pending = Some(PendingProbe {
                    id: self.newest,
                    before,
                    sent_at_bytes,
                    sent_at: None,
                    lost_before: self.lost_packets,
                });
                started.push((index, self.newest));
            }
        }
        started
    }

    /// Processes a response. The response to an unknown probe has no effect.
    pub fn on_answer(&mut self, id: u64, now: Time) {
        let probed = self.streams.iter_mut().find(|stream| stream.pending.is_some_and(|probe| probe.id == id));
        let Some(stream) = probed else { return };
        if let Some(probe) = stream.pending.take() {
            let pace = if self.is_sparing && self.pace == Pace::Fast { Pace::Calm } else { self.pace };
            stream.due = now.plus_millis(match pace {
                Pace::Fast => PATH_PROBE_MS,
                Pace::Calm => CALM_PROBE_MS,
                Pace::Metered => METERED_PROBE_MS,
            });
            if pace != Pace::Fast {
                // The stream gets its next probe only after new data.
                stream.used = false;
            }
            self.last_progress = now;
            self.base = self.base.max(probe.before);
        }
    }

    /// Returns the state of the peer by its responses.
    pub fn check(&mut self, transmitted: u64, rtt_micros: u64, now: Time) -> PeerState {
        if !self.check_overdue(transmitted, rtt_micros, now) {
            self.overdue_since = None;
            return PeerState::Heard;
        }
        let since = *self.overdue_since.get_or_insert(now);
        let is_idle = now >= since.max(self.last_progress).plus_millis(OVERDUE_IDLE_MS_MAX);
        if is_idle || now >= since.plus_millis(OVERDUE_MS_MAX) { PeerState::Dead } else { PeerState::Silent }
    }

    /// Notes which probes have left the machine. Returns true if the response to one is overdue.
    fn check_overdue(&mut self, transmitted: u64, rtt_micros: u64, now: Time) -> bool {
        for probe in self.streams.iter_mut().filter_map(|stream| stream.pending.as_mut()) {
            if probe.sent_at.is_none() && transmitted >= probe.sent_at_bytes {
                probe.sent_at = Some(now);
            }
            // Each lost packet before the probe, and each loss of its retransmission, costs another round trip.
            let round_trips =
                if self.lost_packets > probe.lost_before { LOSSY_PROBE_ROUND_TRIPS } else { DEAD_ROUND_TRIPS };
            let timeout = self.timeout_micros.max(rtt_micros.saturating_mul(round_trips));
            if probe.sent_at.is_some_and(|sent_at| now >= sent_at.plus_micros(timeout)) {
                return true;
            }
        }
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Milliseconds of silence after which a peer that is checked every 100 ms is silent, and dead.
    fn silent_and_dead_after(mut liveness: Liveness, rtt_micros: u64) -> [u64; 2] {
        let Liveness { received, checked, .. } = liveness;
        let mut times = (100..60_000).step_by(100);
        let mut until =
            |state| times.find(|ms| liveness.check(received, rtt_micros, checked.plus_millis(*ms)) == state);
        [until(PeerState::Silent).unwrap(), until(PeerState::Dead).unwrap()]
    }

    #[test]
    fn a_peer_is_silent_after_a_second_and_dead_after_five_and_a_distant_one_later() {
        let mut liveness = Liveness::new(7, Time(0));
        assert_eq!(silent_and_dead_after(liveness, 0), [1_000, 5_000]);
        let states = [250, 500, 750, 1_000].map(|ms| liveness.check(7, 0, Time::from_millis(ms)));
        assert_eq!(states, [PeerState::Heard, PeerState::Heard, PeerState::Heard, PeerState::Silent]);
        assert_eq!(liveness.check(8, 0, Time::from_millis(1_100)), PeerState::Heard, "it has sent something");
        assert_eq!(silent_and_dead_after(liveness, 250_000), [1_000, 5_000]);
        assert_eq!(silent_and_dead_after(liveness, 600_000), [2_400, 6_000]);
    }

    #[test]
    fn time_in_which_this_process_stood_still_does_not_kill_the_peer() {
        let mut liveness = Liveness::new(1, Time(0));
        assert_eq!(liveness.check(1, 0, Time::from_millis(30_000)), PeerState::Heard, "what has come is not read yet");
        assert_eq!(silent_and_dead_after(liveness, 0), [800, 4_800], "the pause counts as 250 ms");
    }

    #[test]
    fn a_bridge_ends_if_a_pause_has_spoilt_its_round_trip_time() {
        let mut liveness = Liveness::new(1, Time(0));
        assert_eq!(liveness.check(2, 20_000_000, Time::from_millis(100)), PeerState::Heard);
        assert_eq!(liveness.check(3, 20_000_000_000, Time::from_millis(200)), PeerState::Dead);
    }

    #[test]
    fn a_stall_of_the_link_does_not_count_against_a_probe() {
        let mut liveness = Liveness::new(1, Time(0));
        let mut path = PathProbes::new(0, 1);
        path.wrote(0, 100);
        path.start_due_probes(200, Time(0));
        let stuck = |ms: &u64| {
            let now = Time::from_millis(*ms);
            path.extend_deadlines(liveness.pause_micros(now));
            liveness.check(if *ms < 4_000 { 1 } else { *ms }, 0, now);
            path.check_overdue(200, 0, now)
        };
        assert_eq!((0..9_000).step_by(100).find(stuck), Some(5_500));
    }

    #[test]
    fn a_used_stream_without_a_probe_answer_is_stuck_after_two_seconds() {
        let mut path = PathProbes::new(1_000, 20_000);
        let ms = Time::from_millis;
        assert_eq!(path.start_due_probes(1_000, ms(0)), [], "no stream is used");
        path.wrote(3, 100);
        path.wrote(5, 100);
        assert_eq!(path.start_due_probes(1_300, ms(10)), [(3, 1), (5, 2)]);
        assert_eq!(path.start_due_probes(1_400, ms(600)), [], "one at a time");
        assert!(!path.check_overdue(1_400, 0, ms(10)));
        path.on_answer(1, ms(20));
        assert_eq!(path.start_due_probes(1_400, ms(519)), []);
        assert_eq!(path.start_due_probes(1_400, ms(520)), [(3, 3)]);
        path.on_answer(3, ms(530));
        path.on_answer(99, ms(540));
        assert!(!path.check_overdue(1_500, 0, ms(2_009)), "the other one answers, this one has time yet");
        assert!(path.check_overdue(1_500, 0, ms(2_010)));
        assert!(!path.check_overdue(1_500, 1_000_000, ms(10_009)), "a long way takes its time");
        assert!(path.check_overdue(1_500, 1_000_000, ms(10_010)));
        path.on_answer(2, ms(10_020));
        assert!(!path.check_overdue(1_500, 0, ms(60_000)));
    }

    #[test]
    fn time_in_which_this_process_stood_still_does_not_count_against_a_probe() {
        let ms = Time::from_millis;
        let liveness = Liveness::new(1, ms(0));
        let mut path = PathProbes::new(0, 1);
        path.wrote(0, 100);
        path.start_due_probes(200, ms(0));
        assert!(!path.check_overdue(200, 0, ms(0)));
        assert_eq!(liveness.pause_micros(ms(200)), 0);
        path.extend_deadlines(liveness.pause_micros(ms(3_000)));
        assert_eq!([3_000, 4_749, 4_750].map(|now| path.check_overdue(200, 0, ms(now))), [false, false, true]);
    }

    #[test]
    fn on_a_metered_edge_only_an_unanswered_frame_begins_a_silence() {
        let mut liveness = Liveness::new(7, Time(0)).with_pace(Pace::Metered, 3);
        let mut idle = |sent, received, from: u64| {
            (from..from + 20_000).step_by(100).all(|ms| {
                liveness.note_sent(sent);
                liveness.check(received, 0, Time::from_millis(ms)) == PeerState::Heard
            })
        };
        assert!(idle(3, 7, 0));
        assert!(idle(4, 8, 20_000), "the frame was answered");
        liveness.note_sent(5);
        assert_eq!(silent_and_dead_after(liveness, 0), [1_000, 5_000]);
    }

    #[test]
    fn a_calm_edge_is_silent_a_second_after_its_keep_alive_and_dead_five_after_the_last_frame() {
        let mut liveness = Liveness::new(7, Time(0)).with_pace(Pace::Calm, 3);
        for ms in (100..=1_200).step_by(100) {
            liveness.note_sent(3);
            assert_eq!(liveness.check(7, 0, Time::from_millis(ms)), PeerState::Heard);
        }
        liveness.note_sent(4);
        assert_eq!(silent_and_dead_after(liveness, 0), [1_000, 5_000 - 1_200]);
    }

    #[test]
    fn on_a_calm_edge_a_busy_peer_has_half_a_minute_for_a_probe() {
        let ms = Time::from_millis;
        let mut path = PathProbes::new(0, 1).with_pace(Pace::Calm);
        path.wrote(0, 100);
        assert_eq!(path.start_due_probes(200, ms(0)), [(0, 1)]);
        assert_eq!([0, 29_999, 30_000].map(|at| path.check_overdue(300, 0, ms(at))), [false, false, true]);
    }

    #[test]
    fn on_a_metered_edge_only_new_data_gets_a_probe() {
        let ms = Time::from_millis;
        let mut path = PathProbes::new(0, 1).with_pace(Pace::Metered);
        path.wrote(0, 100);
        assert_eq!(path.start_due_probes(200, ms(0)), [(0, 1)]);
        path.on_answer(1, ms(0));
        assert_eq!(path.start_due_probes(300, ms(METERED_PROBE_MS)), []);
        path.wrote(0, 100);
        assert_eq!(path.start_due_probes(500, ms(METERED_PROBE_MS - 1)), []);
        assert_eq!(path.start_due_probes(500, ms(METERED_PROBE_MS)), [(0, 2)]);
    }

    #[test]
    fn a_grace_extends_all_deadlines() {
        assert_eq!(silent_and_dead_after(Liveness::new(7, Time(0)).with_grace(3_000), 0), [4_000, 8_000]);
        let mut path = PathProbes::new(0, 1).with_grace(3_000);
        path.wrote(0, 100);
        path.start_due_probes(200, Time(0));
        assert_eq!([0, 4_999, 5_000].map(|ms| path.check_overdue(200, 0, Time::from_millis(ms))), [false, false, true]);
    }

    #[test]
    fn lost_packets_extend_the_deadline() {
        let mut path = PathProbes::new(0, 1);
        path.wrote(0, 100);
        path.start_due_probes(200, Time(0));
        path.note_lost(1);
        let is_stuck = |ms| path.check_overdue(200, 1_000_000, Time::from_millis(ms));
        assert_eq!([0, 39_999, 40_000].map(is_stuck), [false, false, true]);
    }

    #[test]
    fn an_overdue_probe_ends_the_bridge_after_a_minute_without_data_or_after_five() {
        for (data_until_s, dead_at_s) in [(0, 62), (100, 160), (1_000, 302)] {
            let mut path = PathProbes::new(0, 1);
            path.wrote(0, 100);
            path.start_due_probes(200, Time(0));
            let mut states = (0..=dead_at_s).map(|second| {
                let now = Time::from_millis(second * 1_000);
                if second <= data_until_s {
                    path.note_data(now);
                }
                path.check(200, 0, now)
            });
            assert!(states.by_ref().take(2).all(|state| state == PeerState::Heard));
            assert_eq!(states.position(|state| state != PeerState::Silent), usize::try_from(dead_at_s - 2).ok());
            assert_eq!(path.check(200, 0, Time::from_millis(dead_at_s * 1_000)), PeerState::Dead);
        }
    }

    #[test]
    fn a_late_answer_ends_the_silence() {
        let ms = Time::from_millis;
        let mut path = PathProbes::new(0, 1);
        path.wrote(0, 100);
        path.start_due_probes(200, ms(0));
        assert_eq!([0, 50_000].map(|at| path.check(200, 0, ms(at))), [PeerState::Heard, PeerState::Silent]);
        path.on_answer(1, ms(51_000));
        assert_eq!(path.check(200, 0, ms(200_000)), PeerState::Heard);
    }

    #[test]
    fn on_a_thin_line_an_idle_stream_gets_no_probe() {
        let ms = Time::from_millis;
        let mut path = PathProbes::new(0, 1);
        path.set_sparing(true);
        path.wrote(0, 100);
        assert_eq!(path.start_due_probes(200, ms(0)), [(0, 1)]);
        path.on_answer(1, ms(0));
        assert_eq!(path.start_due_probes(300, ms(CALM_PROBE_MS)), []);
    }

    #[test]
    fn many_tenants_extend_the_deadline() {
        let mut path = PathProbes::new(0, 100_000);
        path.wrote(0, 100);
        path.start_due_probes(200, Time(0));
        assert_eq!(
            [0, 9_999, 10_000].map(|ms| path.check_overdue(200, 0, Time::from_millis(ms))),
            [false, false, true]
        );
    }

    #[test]
    fn queued_bytes_before_a_probe_on_a_slow_link_extend_the_deadline() {
        let mut path = PathProbes::new(0, 1);
        let ms = Time::from_millis;
        path.wrote(0, 1_000_000);
        assert_eq!(path.start_due_probes(200_000, ms(0)), [(0, 1)], "800 000 bytes wait before it");
        for second in 1..20u64 {
            let transmitted = 200_000 + second * 50_000;
            assert!(!path.check_overdue(transmitted, 0, ms(second * 1000)), "after {second} s");
        }
        assert!(!path.check_overdue(1_200_000, 0, ms(20_000)), "now it has left");
        assert!(path.check_overdue(1_200_000, 0, ms(22_000)));
        // An answer shows that all data written before the probe has arrived.
        path.on_answer(1, ms(22_100));
        path.wrote(0, 10);
        assert_eq!(path.start_due_probes(1_200_100, ms(23_000)), [(0, 2)]);
        assert!(!path.check_overdue(1_200_100, 0, ms(23_000)));
        assert!(path.check_overdue(1_200_100, 0, ms(25_000)));
    }

    #[test]
    fn a_probe_behind_link_state_has_not_left() {
        let mut probes = PathProbes::new(0, 1);
        probes.wrote(0, 100);
        assert_eq!(probes.start_due_probes(0, Time(0)).len(), 1);
        probes.note_control_write(100_000);
        let second = |number: u64| Time(number * 1_000_000);
        // The link carries 16 kB a second.
        assert!((0..=9).all(|number| !probes.check_overdue(number * 16_000, 1000, second(number))));
        assert!(probes.check_overdue(160_000, 1000, second(10)));
    }
}
