//! Send window of an edge: enough bytes below its scheduler to keep the path busy, and no more.
//!
//! The transport sends bytes in the order in which it receives them, without regard to tenants. So the send window is
//! kept at `rate × (least round trip + 0.5 ms)`, between [`SEND_WINDOW_PACKETS_MIN`] packets and
//! [`SEND_WINDOW_BYTES_MAX`]. All other frames wait in the scheduler. The rate is the configured one of the edge, or
//! the greatest recent delivery rate, measured as in BBR (draft-cardwell-iccrg-bbr-congestion-control):
//!
//! - A round is at least a round trip. A round with idle time says nothing about the path, so it counts only if it is
//!   faster than the known rate.
//! - Until three rounds in a row have brought less than a quarter more, the window is twice as large. So a long path is
//!   filled in a few round trips.
//! - A peer that gets its processor only now and then sends acknowledgements in bursts. The path then seems longer than
//!   its least round trip, and the window would be too small and shrink further. So the recent burst beyond the rate is
//!   added to the window: up to [`SEND_BURST_MICROS_MIN`] of the rate, or up to [`SEND_BURST_MICROS_MAX`] if the rate
//!   falls otherwise. The full addition is not the default, because every tenant waits behind the bytes in the window.
//! - If the least round trip was not seen again for [`RTT_AGE_MICROS`], it is measured afresh. The window is small
//!   during that time, so that the edge's own queue is not measured.

use crate::limits::{
    SEND_BURST_MICROS_MAX, SEND_BURST_MICROS_MIN, SEND_WINDOW_BYTES_INITIAL, SEND_WINDOW_BYTES_MAX,
    SEND_WINDOW_PACKETS_MIN,
};
use crate::time::Time;

/// Time that bytes may queue on the path, in microseconds.
const QUEUE_MICROS: u64 = 500;
/// Least length of a round, in microseconds. Shorter rounds would measure how a busy peer bundles acknowledgements.
const ROUND_MICROS_MIN: u64 = 20_000;
/// Least time for which the greatest rate and the greatest burst are remembered, in microseconds and in round trips.
/// The longest time is twice that.
const REMEMBERED_MICROS_MIN: u64 = 500_000;
const REMEMBERED_ROUND_TRIPS: u64 = 5;
/// Number of rounds without a quarter more after which the path counts as filled.
const FULL_ROUNDS: u8 = 3;
/// Number of periods, of [`REMEMBERED_MICROS_MIN`] or more, with full additions for bursts before smaller ones are
/// tried.
const BURST_PERIODS: u8 = 8;
/// Age at which the least round trip is measured afresh, in microseconds.
const RTT_AGE_MICROS: u64 = 10_000_000;
/// Least time for which the window is small for that measurement, in microseconds.
const RTT_PROBE_MICROS_MIN: u64 = 10_000;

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
    /// Configured rate of the edge in bytes per second, if any.
    configured: Option<u64>,
    rate: Greatest,
    burst: Greatest,
    needed: NeededBurst,
    rtt: Option<LeastRtt>,
    round: Option<Round>,
    /// Number of rounds without a quarter more than `full_rate`. The start phase ends at [`FULL_ROUNDS`].
    full_rounds: u8,
    full_rate: u64,
    epoch: Round,
}

/// Bytes delivered since a point in time.
#[derive(Clone, Copy, Debug, Default)]
struct Round {
    since: Time,
    bytes: u64,
    limited: bool,
}

#[derive(Clone, Copy, Debug)]
struct LeastRtt {
    micros: u64,
    seen: Time,
    /// End of a fresh measurement, and its least round trip so far.
    probe: Option<(Time, u64)>,
}

impl SendWindow {
    /// Returns the window of a new connection.
    #[must_use]
    pub fn new(packet_bytes: u64) -> Self {
        Self { packet_bytes: packet_bytes.max(1), ..Self::default() }
    }

    /// Sets the configured rate of the edge in bytes per second. With `None` the rate is measured.
    pub const fn set_rate(&mut self, configured: Option<u64>) {
        self.configured = configured;
    }

    /// Sets the packet size, when that of the path is known.
    pub fn set_packet_bytes(&mut self, packet_bytes: u64) {
        self.packet_bytes = packet_bytes.max(1);
    }

    /// Applies acknowledgements.
    pub fn on_delivered(&mut self, delivered: Delivered, now: Time) {
        self.on_rtt(delivered.rtt_micros.max(1), now);
        self.on_burst(delivered.bytes, now);
        let round_micros = delivered.rtt_micros.max(ROUND_MICROS_MIN);
        let Some(round) = &mut self.round else {
            self.round = Some(Round { since: now, ..Round::default() });
            return;
        };
        round.bytes += delivered.bytes;
        round.limited |= delivered.limited;
        let elapsed = now.micros_since(round.since);
        if elapsed < round_micros {
            return;
        }
        let rate = per_second(round.bytes, elapsed);
        let limited = round.limited;
        self.round = Some(Round { since: now, ..Round::default() });
        self.on_round(rate, limited, now);
    }

    fn on_round(&mut self, rate: u64, limited: bool, now: Time) {
        if limited && rate <= self.rate.value() {
            return;
        }
        self.rate.add(rate, now, self.remembered());
        if limited {
            return;
        }
        if self.is_full() {
            self.needed.add(rate, now, self.remembered());
            return;
        }
        if self.rate.value() >= self.full_rate.saturating_add(self.full_rate / 4) {
            self.full_rate = self.rate.value();
            self.full_rounds = 0;
        } else {
            self.full_rounds += 1;
        }
    }

    fn on_rtt(&mut self, micros: u64, now: Time) {
        let Some(rtt) = &mut self.rtt else {
            self.rtt = Some(LeastRtt { micros, seen: now, probe: None });
            return;
        };
        if micros <= rtt.micros.saturating_add(rtt.micros / 16) {
            *rtt = LeastRtt { micros: rtt.micros.min(micros), seen: now, probe: None };
            return;
        }
        match &mut rtt.probe {
            Some((until, least)) => {
                *least = micros.min(*least);
                if now >= *until {
                    *rtt = LeastRtt { micros: *least, seen: now, probe: None };
                }
            }
            None if now.micros_since(rtt.seen) > RTT_AGE_MICROS => {
                let lasts = micros.saturating_mul(2).max(RTT_PROBE_MICROS_MIN);
                rtt.probe = Some((now.plus_micros(lasts), micros));
            }
            None => {}
        }
    }

    /// Measures the burst: the acknowledged bytes beyond the rate, since a time at which there were none.
    fn on_burst(&mut self, bytes: u64, now: Time) {
        let expected = in_micros(self.rate(), now.micros_since(self.epoch.since));
        if self.epoch.bytes <= expected || !self.is_full() {
            self.epoch = Round { since: now, ..Round::default() };
        }
        self.epoch.bytes += bytes;
        if !self.is_full() {
            return;
        }
        let expected = in_micros(self.rate(), now.micros_since(self.epoch.since));
        let ahead = self.epoch.bytes.saturating_sub(expected).min(self.window());
        self.burst.add(ahead, now, self.remembered());
    }

    fn remembered(&self) -> u64 {
        let rtt = self.rtt.map_or(0, |rtt| rtt.micros);
        rtt.saturating_mul(REMEMBERED_ROUND_TRIPS).max(REMEMBERED_MICROS_MIN)
    }

    /// Returns true if the rate is known: configured, or no longer growing.
    const fn is_full(&self) -> bool {
        self.configured.is_some() || self.full_rounds >= FULL_ROUNDS
    }

    /// Returns the configured or measured rate in bytes per second; zero while it is unknown.
    pub fn rate(&self) -> u64 {
        self.configured.unwrap_or_else(|| self.rate.value())
    }

    /// Returns the rate, unless it is only a lower bound because there was never enough to send.
    pub fn known_rate(&self) -> Option<u64> {
        self.is_full().then(|| self.rate())
    }

    /// Returns the number of bytes that may be unacknowledged in the transport.
    pub fn window(&self) -> u64 {
        let least = self.packet_bytes.saturating_mul(SEND_WINDOW_PACKETS_MIN);
        let (Some(rtt), rate @ 1..) = (self.rtt, self.rate()) else {
            return SEND_WINDOW_BYTES_INITIAL.max(least);
        };
        let filled = in_micros(rate, rtt.micros.saturating_add(QUEUE_MICROS));
        let window = if rtt.probe.is_some() {
            in_micros(rate, rtt.micros).saturating_mul(3) / 4
        } else if self.is_full() {
            let burst_micros = if self.configured.is_some() { SEND_BURST_MICROS_MIN } else { self.needed.micros() };
            filled.saturating_add(self.burst.value().min(in_micros(rate, burst_micros)))
        } else {
            filled.saturating_mul(2).max(SEND_WINDOW_BYTES_INITIAL)
        };
        window.max(least).min(SEND_WINDOW_BYTES_MAX)
    }
}

/// Greatest recent value, of the last one to two periods. Periods without values do not count.
#[derive(Clone, Copy, Debug, Default)]
struct Greatest {
    before: u64,
    now: u64,
    since: Time,
}

impl Greatest {
    fn add(&mut self, value: u64, now: Time, period_micros: u64) {
        if now.micros_since(self.since) > period_micros {
            *self = Self { before: self.now, now: 0, since: now };
        }
        self.now = self.now.max(value);
    }

    fn value(&self) -> u64 {
        self.now.max(self.before)
    }
}

/// Decision how much is added to the window for bursts.
///
/// A window that is too small for bursts lowers the rate, and the lower rate makes the window smaller. So less is added
/// only while the rate is more than half of the rate with full additions. If it falls below that, full additions are
/// made for [`BURST_PERIODS`], and the rate is learned afresh, since the path may have become slower.
#[derive(Clone, Copy, Debug, Default)]
struct NeededBurst {
    /// True if less is added.
    sparing: bool,
    /// Number of periods before less is tried.
    keep: u8,
    /// Greatest rate of those periods and since.
    known: u64,
    period: Greatest,
}

impl NeededBurst {
    /// Applies the rate of a round without idle time.
    fn add(&mut self, rate: u64, now: Time, period_micros: u64) {
        let ends = now.micros_since(self.period.since) > period_micros;
        self.period.add(rate, now, period_micros);
        if !ends {
            return;
        }
        let seen = self.period.before;
        if self.sparing && seen < self.known / 2 {
            *self = Self { keep: BURST_PERIODS, period: self.period, ..Self::default() };
            return;
        }
        self.known = self.known.max(seen);
        self.sparing = self.keep == 0 && self.known > 0;
        self.keep = self.keep.saturating_sub(1);
    }

    /// Returns the most that may be added, in microseconds of the rate.
    const fn micros(&self) -> u64 {
        if self.sparing { SEND_BURST_MICROS_MIN } else { SEND_BURST_MICROS_MAX }
    }
}

fn per_second(bytes: u64, micros: u64) -> u64 {
    bytes.saturating_mul(1_000_000) / micros.max(1)
}

fn in_micros(rate: u64, micros: u64) -> u64 {
    u64::try_from(u128::from(rate) * u128::from(micros) / 1_000_000).unwrap_or(u64::MAX)
}
