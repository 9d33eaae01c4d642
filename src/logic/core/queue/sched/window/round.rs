//! Collects the acknowledgements, losses and round-trip times of one *round* of congestion control, which lasts at
//! least one round trip.

use super::Delivered;
use crate::time::Time;

/// Minimum length of a round, in microseconds. Shorter rounds would only measure how a busy peer batches
/// acknowledgements.
const ROUND_MICROS_MIN: u64 = 20_000;

/// Acknowledgements and losses since a point in time.
#[derive(Clone, Copy, Debug)]
pub(super) struct RoundSample {
    since: Time,
    bytes: u64,
    pub(super) lost_bytes: u64,
    /// True if a router has marked a packet as congested (RFC 3168).
    pub(super) is_marked: bool,
    /// True if the sender was application-limited at some time, and did not fill its window.
    pub(super) is_limited: bool,
    pub(super) min_rtt_micros: u64,
    max_rtt_micros: u64,
    /// Longest round trip of any packet, also of those that were acknowledged together with later ones.
    max_packet_rtt_micros: u64,
    /// Largest increase from one round trip to a later one.
    rise_micros: u64,
    /// Largest decrease from one round trip to a later one.
    fall_micros: u64,
    /// Sum of the round trips of all bytes.
    rtt_sum: u64,
}

impl RoundSample {
    pub(super) const fn new(since: Time) -> Self {
        Self {
            since,
            bytes: 0,
            lost_bytes: 0,
            is_marked: false,
            is_limited: false,
            min_rtt_micros: u64::MAX,
            max_rtt_micros: 0,
            max_packet_rtt_micros: 0,
            rise_micros: 0,
            fall_micros: 0,
            rtt_sum: 0,
        }
    }

    pub(super) fn add(&mut self, delivered: Delivered) {
        self.bytes = self.bytes.saturating_add(delivered.bytes);
        self.is_limited |= delivered.limited;
        self.min_rtt_micros = self.min_rtt_micros.min(delivered.rtt_micros);
        self.max_rtt_micros = self.max_rtt_micros.max(delivered.rtt_micros);
        self.rise_micros = self.rise_micros.max(delivered.rtt_micros - self.min_rtt_micros);
        self.fall_micros = self.fall_micros.max(self.max_rtt_micros - delivered.rtt_micros);
        self.rtt_sum = self.rtt_sum.saturating_add(delivered.rtt_micros.saturating_mul(delivered.bytes));
    }

    pub(super) fn add_packet(&mut self, rtt_micros: u64) {
        self.max_packet_rtt_micros = self.max_packet_rtt_micros.max(rtt_micros);
    }

    /// Returns the difference between the shortest and the longest round trip of the round's packets.
    pub(super) const fn spread_micros(&self) -> u64 {
        self.max_packet_rtt_micros.saturating_sub(self.min_rtt_micros)
    }

    pub(super) const fn add_lost(&mut self, bytes: u64) {
        self.lost_bytes = self.lost_bytes.saturating_add(bytes);
    }

    pub(super) const fn mark(&mut self) {
        self.is_marked = true;
    }

    /// Returns true if a packet with this round trip was sent within the round, and the round is long enough.
    pub(super) fn is_over(&self, rtt_micros: u64, now: Time) -> bool {
        now.micros_since(self.since) >= rtt_micros.max(ROUND_MICROS_MIN)
    }

    /// Returns the delivered bytes per second.
    pub(super) fn rate(&self, now: Time) -> u64 {
        self.bytes.saturating_mul(1_000_000) / now.micros_since(self.since).max(1)
    }

    pub(super) fn mean_rtt_micros(&self) -> u64 {
        self.rtt_sum / self.bytes.max(1)
    }

    /// Returns the amount by which the round trips both rose and fell. A queue that only grows or only shrinks does not
    /// count as jitter.
    pub(super) fn jitter_micros(&self) -> u64 {
        self.rise_micros.min(self.fall_micros)
    }

    /// Returns the lost part of the sent bytes, in thousandths.
    pub(super) fn loss_permille(&self) -> u64 {
        self.lost_bytes.saturating_mul(1_000) / self.bytes.saturating_add(self.lost_bytes).max(1)
    }
}
