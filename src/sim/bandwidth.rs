//! Limits the rate of one direction of a simulated edge.
//!
//! The writer takes only as many bytes from the engine's scheduler as the link has had time to send. The backlog
//! therefore stays in the lanes, as it does above the send window of a real bridge. Rates count stream bytes, without
//! packet headers.

use glocal_core::time::Time;

use crate::random::Random;

/// Lowest rate of a link, in kbit/s.
pub(crate) const KBITS_MIN: usize = 64;
/// Highest rate of a link, in kbit/s.
pub(crate) const KBITS_MAX: usize = 1_000_000;
/// Maximum time between two rounds that the link can use for sending. The simulation skips longer times only when idle.
const ROUND_MICROS_MAX: u64 = 250_000;

/// Bytes per kilobit, for converting rates.
const BYTES_PER_KBIT: u64 = 125;
/// Rate and occupancy of one direction of a link.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Bandwidth {
    /// Rate in bytes per second.
    pub(crate) bytes_per_s: u64,
    /// Time at which the last byte has left.
    busy_until: Time,
    last_round: Time,
}

impl Bandwidth {
    /// Returns an idle link with a rate in kbit/s.
    pub(crate) const fn new(kbits: usize, now: Time) -> Self {
        Self { bytes_per_s: kbits as u64 * BYTES_PER_KBIT, busy_until: now, last_round: now }
    }

    /// Begins a round, and returns the number of bytes that the link can send in it. Unused time is not carried over.
    pub(crate) fn begin_round(&mut self, now: Time) -> usize {
        let earliest = self.last_round.max(Time(now.0.saturating_sub(ROUND_MICROS_MAX)));
        self.busy_until = self.busy_until.max(earliest);
        self.last_round = now;
        let bytes = (now.micros_since(self.busy_until) * self.bytes_per_s).div_ceil(1_000_000);
        usize::try_from(bytes).unwrap_or(usize::MAX)
    }

    /// Appends `bytes` to the queue of a link that has no rounds. Returns the same as [`Self::send`].
    pub(crate) fn enqueue(&mut self, bytes: usize, now: Time) -> u64 {
        self.busy_until = self.busy_until.max(now);
        self.send(bytes, now)
    }

    /// Occupies the link with `bytes`. Returns the microseconds from `now` until the last byte has been sent.
    pub(crate) const fn send(&mut self, bytes: usize, now: Time) -> u64 {
        self.busy_until = self.busy_until.plus_micros((bytes as u64 * 1_000_000).div_ceil(self.bytes_per_s));
        self.busy_until.micros_since(now)
    }
}

/// Draws a rate of at least `least` kbit/s. Each doubling of the rate is equally likely.
pub(crate) fn draw_kbits(random: &mut Random, least: usize) -> usize {
    let least = least.clamp(KBITS_MIN, KBITS_MAX);
    let doublings = (KBITS_MAX / least).ilog2() as usize;
    let low = least << random.between(0, doublings);
    random.between(low, 2 * low).min(KBITS_MAX)
}

/// State of the shared links (*lines*) that carry the edges.
#[derive(Debug)]
pub(crate) struct Lines {
    /// For each broker, its uplink and its downlink; `None` if that direction has no limit.
    pub(crate) of_brokers: Vec<[Option<Bandwidth>; 2]>,
    /// For each edge, the times at which the last writes of its ends have passed their lines.
    pub(crate) passed_at: Vec<[Time; 2]>,
}

impl Lines {
    pub(crate) fn unlimited(brokers: usize, edges: usize) -> Self {
        Self { of_brokers: vec![[None; 2]; brokers], passed_at: vec![[Time(0); 2]; edges] }
    }
}
