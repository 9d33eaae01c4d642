//! Congestion control for a *bridge*, the QUIC connection between two brokers. It keeps enough bytes in flight to keep
//! the path busy, and no more.
//!
//! A path delays all packets alike, without regard to tenants. So the window is kept near `rate × least round trip`,
//! and all other frames wait in the scheduler. The rate is the configured one of the edge, or the greatest recent
//! delivery rate, measured as in BBR (draft-cardwell-iccrg-bbr-congestion-control). A few lost packets change nothing,
//! because radio links lose them without being full. Decisions are made once in a [`RoundSample`]:
//!
//! - **Start.** The window doubles in each round trip, until the rate stops growing or a queue forms.
//! - **No queue.** If the fastest packet of a round did not wait, the path may carry more. The window then gets
//!   [`Headroom`].
//! - **Congestion** is a long queue, a router's mark, or much more loss than [the link's own](LinkLoss). The rate
//!   falls to that of the round.
//! - **A queue that stays** belongs to other flows, or the path's delay has grown or varies much. It then counts as a
//!   part of the path, and the window returns. So the bridge yields to TCP, but does not starve.
//! - **Losses below a tunnel** show only as [`Stalls`]. TCP then controls congestion alone, and the window only bounds
//!   the bytes that wait in it.
//! - **Heavy loss behind a queue** at a small window means that many bridges share the link. A [`Cap`] then applies.
//! - **Idle time.** A round with idle time says nothing about the path, so it counts only if it is faster than the
//!   known rate.
//!
//! A peer that gets its processor only now and then sends acknowledgements in bursts. The path then seems longer than
//! its least round trip, and the window would be too small and shrink further. So the recent burst beyond the rate is
//! added to the window: up to [`SEND_BURST_MICROS_MIN`] of the rate, or more if the rate falls otherwise. The full
//! addition is not the default, because every tenant waits behind the bytes in the window.

use super::shaper::bytes_in_micros;
use crate::limits::{
    SEND_BURST_MICROS_MIN, SEND_WINDOW_BYTES_BASE, SEND_WINDOW_BYTES_INITIAL, SEND_WINDOW_PACKETS_FIRST,
    SEND_WINDOW_PACKETS_MIN,
};
use crate::time::Time;

mod baseline;
mod cap;
mod headroom;
mod least_rtt;
mod link_loss;
mod peaks;
mod round;
mod stalls;

use cap::Cap;
use headroom::Headroom;
use least_rtt::MinRtt;
use link_loss::LinkLoss;
use peaks::{BurstAllowance, WindowedMax};
use round::RoundSample;
use stalls::Stalls;

/// Time that bytes may queue on the path, in microseconds.
const QUEUE_MICROS: u64 = 500;
/// Shortest queue that is congestion, in microseconds. A quarter of the round trip applies if that is longer.
const LONG_QUEUE_MICROS_MIN: u64 = 5_000;
/// Least time for which the greatest rate and the greatest burst are remembered, in microseconds and in round trips.
/// The longest time is twice that.
const REMEMBERED_MICROS_MIN: u64 = 500_000;
const REMEMBERED_ROUND_TRIPS: u64 = 5;
/// Number of rounds without a quarter more after which the path counts as filled.
const FULL_ROUNDS: u8 = 3;
/// Number of rounds for which the window shrinks before a long queue must have become shorter.
const BACKOFF_ROUNDS: u8 = 3;
/// Divisor of the round trip. It gives the headroom up to which the window causes no loss by probing.
const CALM_HEADROOM_DIVISOR: u64 = 16;
/// Longest time that the smallest window should occupy a link, in microseconds. On a slower link, it shrinks by up to a
/// half. At 64 kbit/s, it would otherwise keep a buffer of one second overflowing.
const LEAST_WINDOW_MICROS_MAX: u64 = 500_000;

/// Acknowledgements that were processed together.
#[derive(Clone, Copy, Debug)]
pub struct Delivered {
    /// Number of acknowledged bytes.
    pub bytes: u64,
    /// Round trip of the last sent packet among them, in microseconds.
    pub rtt_micros: u64,
    /// True if there was a time with nothing to send since the previous acknowledgements.
    pub limited: bool,
}

/// Send window of one connection.
#[derive(Clone, Debug, Default)]
pub struct SendWindow {
    packet_bytes: u64,
    /// Bytes that may be in flight. They follow [`Self::target`].
    bytes: u64,
    limit_bytes: u64,
    /// Configured rate of the edge in bytes per second, if any.
    configured: Option<u64>,
    rate: WindowedMax,
    burst: WindowedMax,
    needed: BurstAllowance,
    rtt: Option<MinRtt>,
    round: Option<RoundSample>,
    headroom: Headroom,
    stalls: Stalls,
    link_loss: LinkLoss,
    cap: Cap,
    /// Time that acknowledgements may lose on a much slower return path, in microseconds.
    return_micros: u64,
    /// True while a found line limits the queue.
    is_on_found_line: bool,
    backoff: Option<Backoff>,
    /// Usual delay beyond the least round trip that a smaller window does not shorten, in microseconds.
    foreign_micros: u64,
    /// Greatest rate since the last round without a queue or with congestion.
    unqueued_rate: u64,
    /// True after the first congestion. A configured rate is only an upper bound from then on.
    was_congested: bool,
    /// Number of rounds without a quarter more than `full_rate`. The start ends at [`FULL_ROUNDS`].
    full_rounds: u8,
    full_rate: u64,
    /// Beginning of the present burst of acknowledgements, and its bytes.
    burst_since: Time,
    burst_bytes: u64,
}

/// Rounds in a row with a long queue: the window before them, and their longest round trip.
#[derive(Clone, Copy, Debug)]
struct Backoff {
    bytes: u64,
    rtt_micros: u64,
    rounds: u8,
}

impl SendWindow {
    /// Returns the window of a new connection.
    #[must_use]
    pub fn new(packet_bytes: u64) -> Self {
        let packet_bytes = packet_bytes.max(1);
        let bytes = packet_bytes * SEND_WINDOW_PACKETS_FIRST;
        Self { packet_bytes, bytes, limit_bytes: SEND_WINDOW_BYTES_BASE, ..Self::default() }
    }

    /// Sets the largest window in bytes, see [`super::WindowLimit`].
    pub const fn set_limit(&mut self, bytes: u64) {
        self.limit_bytes = bytes;
    }

    /// Sets the configured rate of the edge in bytes per second. With `None` the rate is measured.
    pub const fn set_rate(&mut self, configured: Option<u64>) {
        self.configured = configured;
    }

    /// Sets the packet size, when that of the path is known.
    pub fn set_packet_bytes(&mut self, packet_bytes: u64) {
        self.packet_bytes = packet_bytes.max(1);
    }

    /// Sets the time that acknowledgements may lose on a much slower return path, in microseconds. It counts as a part
    /// of the path, so that traffic in the other direction does not look like a queue.
    pub const fn set_return_micros(&mut self, micros: u64) {
        self.return_micros = micros;
    }

    /// Notes whether the edge takes credit from a [found line](super::Finder). That line keeps the buffer from
    /// overflowing, so the window needs no cap. Its probes for more must not shrink the window of a heavy tenant.
    pub const fn set_found_line(&mut self, is_on_line: bool) {
        self.is_on_found_line = is_on_line;
        if is_on_line {
            self.cap.lift();
        }
    }

    /// Returns the number of bytes that may be in flight.
    pub fn window(&self) -> u64 {
        match self.cap.bytes() {
            // Half a packet is left for keep-alives and control frames, which would otherwise block the only packet.
            Some(cap) => cap.max(self.packet_bytes + self.packet_bytes / 2).min(self.uncapped_bytes()),
            None => self.uncapped_bytes(),
        }
    }

    /// Returns the time that the writer must pause after a full packet, in microseconds. It is usually zero.
    pub fn pause_micros(&self) -> u64 {
        self.cap.pause_micros(self.packet_bytes)
    }

    fn uncapped_bytes(&self) -> u64 {
        self.bytes.max(self.least_bytes())
    }

    /// Returns the configured or measured rate in bytes per second; zero while it is unknown.
    pub fn rate(&self) -> u64 {
        match self.configured {
            Some(configured) if self.was_congested => configured.min(self.rate.value()),
            Some(configured) => configured,
            None => self.rate.value(),
        }
    }

    /// Returns the rate, unless it is only a lower bound because there was never enough to send.
    pub fn known_rate(&self) -> Option<u64> {
        self.is_full().then(|| self.rate())
    }

    /// Returns the size of packets in bytes.
    #[must_use]
    pub const fn packet_bytes(&self) -> u64 {
        self.packet_bytes
    }

    /// Notes lost packets.
    pub fn on_lost(&mut self, bytes: u64) {
        self.cap.on_lost(bytes, self.packet_bytes, self.uncapped_bytes(), self.link_loss.permille());
        if let Some(round) = &mut self.round {
            round.add_lost(bytes);
        }
    }

    /// Notes that a router has marked a packet as congested.
    pub const fn on_marked(&mut self) {
        if let Some(round) = &mut self.round {
            round.mark();
        }
    }

    /// Notes the round trip of each packet that has passed a tunnel.
    pub fn on_tunnelled(&mut self, rtt_micros: u64) {
        if let Some(round) = &mut self.round {
            round.add_packet(rtt_micros);
        }
    }

    /// Returns true if the packets pass a tunnel whose link loses many of them.
    pub const fn is_in_lossy_tunnel(&self) -> bool {
        self.stalls.is_lossy()
    }

    /// Applies acknowledgements: updates the estimates of the path, ends the round if it is due, and moves the window.
    pub fn on_delivered(&mut self, delivered: Delivered, now: Time) {
        let rtt_micros = delivered.rtt_micros.max(1);
        let rtt = self.rtt.get_or_insert(MinRtt::new(rtt_micros, now));
        rtt.add(rtt_micros, delivered.limited, now);
        let is_measuring = rtt.is_measuring();
        self.on_burst(delivered.bytes, now);

        // A measurement of the round trip shrinks the window on purpose, so such a round understates the path's rate.
        match &mut self.round {
            Some(round) => round.add(Delivered { limited: delivered.limited || is_measuring, ..delivered }),
            None => self.round = Some(RoundSample::new(now)),
        }
        if let Some(round) = self.round.take_if(|round| round.is_over(rtt_micros, now)) {
            self.round = Some(RoundSample::new(now));
            self.on_round(&round, now);
        }

        self.follow_target(delivered);
        self.cap.on_round_trip(rtt_micros, now);
        self.cap.on_acknowledged(delivered.bytes, self.packet_bytes, self.uncapped_bytes());
    }

    /// Moves the window towards its target. It at most doubles in a round trip, so that it causes no burst. It at most
    /// halves, so that the sender never pauses, which would delay all tenants.
    fn follow_target(&mut self, delivered: Delivered) {
        let is_starting = self.full_rounds < FULL_ROUNDS;
        let is_held = is_starting && (delivered.limited || self.is_long_queue(delivered.rtt_micros));
        let window = self.uncapped_bytes();
        let most = if is_held { window } else { window.saturating_add(delivered.bytes) };
        let least = window.saturating_sub(delivered.bytes / 2);
        self.bytes = self.target().clamp(least, most);
    }

    /// Updates the rate and the headroom from a finished round. The module comment explains each case.
    fn on_round(&mut self, round: &RoundSample, now: Time) {
        let rate = round.rate(now);
        self.foreign_micros = self.foreign_micros.min(self.mean_delay_micros(round));
        let path_micros = self.path_micros();
        if !round.is_limited {
            self.headroom.measure_jitter(round, path_micros);
            self.stalls.add(round.spread_micros(), path_micros - self.foreign_micros);
        }
        if self.is_in_lossy_tunnel() {
            return self.follow_tunnel(round, now);
        }

        // Congestion: heavy loss, a router's mark, or a long queue.
        let is_calm = self.headroom.micros() <= path_micros / CALM_HEADROOM_DIVISOR && !self.cap.has_queue();
        if self.link_loss.add(round, self.packet_bytes, is_calm) {
            self.headroom.on_overrun(path_micros);
            self.backoff = None;
            return self.slow_down(rate, now);
        }
        if !round.is_limited && self.is_long_queue(round.min_rtt_micros) {
            self.headroom.reset();
            self.slow_down(rate, now);
            return self.judge_backoff(round, now);
        }

        // Jitter or a short queue can also shrink the window, and may belong to the path.
        if !round.is_limited && (self.is_starved_by_jitter(round) || self.is_worn_down(round)) {
            self.judge_backoff(round, now);
        } else {
            self.backoff = None;
        }

        // A round with idle time (application-limited, in BBR's terms) can only raise the rate.
        if round.is_limited && rate <= self.rate.value() {
            return;
        }
        self.rate.add(rate, now, self.max_period_micros());
        if round.is_limited {
            return;
        }
        if !self.headroom.finds_queue(round, path_micros) {
            self.unqueued_rate = 0;
        }
        self.unqueued_rate = self.unqueued_rate.max(self.rate.value());

        // The start lasts while the rate grows by a quarter. Afterwards, the headroom probes for more.
        if self.full_rounds >= FULL_ROUNDS {
            self.needed.add(rate, now, self.max_period_micros());
            self.headroom.adjust(round, path_micros);
        } else if self.rate.value() >= self.full_rate.saturating_add(self.full_rate / 4) {
            self.full_rate = self.rate.value();
            self.full_rounds = 0;
        } else {
            self.full_rounds += 1;
        }
    }

    /// Takes the rate that TCP delivers. Its delays are no sign of congestion.
    fn follow_tunnel(&mut self, round: &RoundSample, now: Time) {
        self.foreign_micros = 0;
        self.full_rounds = FULL_ROUNDS;
        self.was_congested = true;
        if !round.is_limited {
            self.rate.add(round.rate(now), now, self.max_period_micros());
        }
    }

    fn slow_down(&mut self, rate: u64, now: Time) {
        // A round that contains a stall has almost no rate, although the path is as fast as before.
        let least = self.rate.value() / 2;
        self.rate.replace(rate.max(least), now);
        self.unqueued_rate = 0;
        self.was_congested = true;
        self.full_rounds = FULL_ROUNDS;
    }

    /// Ends a backoff that has not shortened the queue. That queue then counts as a part of the path.
    fn judge_backoff(&mut self, round: &RoundSample, now: Time) {
        let rtt_micros = round.mean_rtt_micros().max(1);
        let backoff = self.backoff.get_or_insert(Backoff { bytes: self.bytes, rtt_micros, rounds: 0 });
        backoff.rounds += 1;
        backoff.rtt_micros = backoff.rtt_micros.max(rtt_micros);
        let Some(backoff) = self.backoff.take_if(|backoff| backoff.rounds > BACKOFF_ROUNDS) else { return };
        if rtt_micros < backoff.rtt_micros / 8 * 7 {
            return;
        }
        self.foreign_micros = self.mean_delay_micros(round);
        self.unqueued_rate = 0;
        // The queue of TCP grows until it loses a packet, so only a window that also grows keeps its share.
        let bytes = backoff.bytes.saturating_add(backoff.bytes / 4);
        self.rate.replace(bytes.saturating_mul(1_000_000) / rtt_micros, now);
    }

    /// Measures the burst: the acknowledged bytes beyond the rate, since a time at which there were none.
    fn on_burst(&mut self, bytes: u64, now: Time) {
        let expected = bytes_in_micros(self.rate(), now.micros_since(self.burst_since));
        if self.burst_bytes <= expected || !self.is_full() {
            self.burst_since = now;
            self.burst_bytes = 0;
        }
        self.burst_bytes += bytes;
        if !self.is_full() {
            return;
        }
        let expected = bytes_in_micros(self.rate(), now.micros_since(self.burst_since));
        let ahead = self.burst_bytes.saturating_sub(expected).min(self.window());
        self.burst.add(ahead, now, self.max_period_micros());
    }

    /// Returns the window that suits the path.
    fn target(&self) -> u64 {
        let (Some(rtt), rate @ 1..) = (self.rtt, self.rate()) else { return SEND_WINDOW_BYTES_INITIAL };
        let rtt_micros = self.path_micros();
        let filled = bytes_in_micros(rate, rtt_micros.saturating_add(QUEUE_MICROS));
        let target = if rtt.is_measuring() {
            bytes_in_micros(rate, rtt_micros).saturating_mul(3) / 4
        } else if self.is_in_lossy_tunnel() {
            // Delivered packets are acknowledged only when a lost one before them is repaired, and BBR needs a backlog.
            filled.saturating_mul(3)
        } else if self.is_full() {
            let burst_micros = if self.configured.is_some() { SEND_BURST_MICROS_MIN } else { self.needed.micros() };
            let burst = self.burst.value().min(bytes_in_micros(rate, burst_micros));
            filled.saturating_add(burst).saturating_add(bytes_in_micros(rate, self.headroom.micros()))
        } else {
            // The rate is that of the last round, and the window has doubled since.
            filled.saturating_mul(4).max(SEND_WINDOW_BYTES_INITIAL)
        };
        target.min(self.limit_bytes)
    }

    fn least_rtt_micros(&self) -> u64 {
        let pair_micros = (2 * self.packet_bytes * 1_000_000).checked_div(self.rate()).unwrap_or(0);
        self.rtt.map_or(0, |rtt| rtt.micros(pair_micros))
    }

    /// Returns the round trip without a queue of the sender's own.
    fn path_micros(&self) -> u64 {
        self.least_rtt_micros().saturating_add(self.foreign_micros).saturating_add(self.tolerated_micros())
    }

    /// Returns by how much the mean round trip of a round exceeds the least one.
    fn mean_delay_micros(&self, round: &RoundSample) -> u64 {
        round.mean_rtt_micros().saturating_sub(self.least_rtt_micros()).saturating_sub(self.tolerated_micros())
    }

    /// Returns the delay that a slow return path and the probes of a found line may add.
    fn tolerated_micros(&self) -> u64 {
        let probe_micros = if self.is_on_found_line { LONG_QUEUE_MICROS_MIN + self.least_rtt_micros() / 4 } else { 0 };
        self.return_micros.saturating_add(probe_micros)
    }

    fn least_bytes(&self) -> u64 {
        let usual = self.packet_bytes.saturating_mul(SEND_WINDOW_PACKETS_MIN);
        if !self.was_congested {
            return usual;
        }
        bytes_in_micros(self.rate(), LEAST_WINDOW_MICROS_MAX).clamp(usual / 2, usual)
    }

    /// Returns true if a delay that varies has made the window small. The sender's own queue would be steady.
    fn is_starved_by_jitter(&self, round: &RoundSample) -> bool {
        let delay_micros = self.mean_delay_micros(round);
        let is_delayed = delay_micros > self.foreign_micros.saturating_add(LONG_QUEUE_MICROS_MIN);
        is_delayed && self.bytes <= 2 * self.least_bytes() && self.headroom.jitter_micros() > delay_micros / 5
    }

    /// Returns true if the rate has fallen by a fifth, and a short queue is still there. The sender's own would have
    /// drained. Any other delay lowers the rate of each round, which lowers the window, without an end.
    fn is_worn_down(&self, round: &RoundSample) -> bool {
        self.rate.value() < self.unqueued_rate / 5 * 4 && self.headroom.finds_queue(round, self.path_micros())
    }

    fn is_long_queue(&self, rtt_micros: u64) -> bool {
        let path_micros = self.path_micros();
        let queue_micros = rtt_micros.saturating_sub(path_micros).saturating_sub(self.headroom.jitter_micros());
        queue_micros > (path_micros / 4).max(LONG_QUEUE_MICROS_MIN)
    }

    /// Returns the period of the windowed maxima of the rate and the burst.
    fn max_period_micros(&self) -> u64 {
        self.path_micros().saturating_mul(REMEMBERED_ROUND_TRIPS).max(REMEMBERED_MICROS_MIN)
    }

    /// Returns true if the rate is known: configured, or no longer growing.
    const fn is_full(&self) -> bool {
        self.configured.is_some() || self.full_rounds >= FULL_ROUNDS
    }
}
