//! Lowers the send window below its floor when many bridges overflow the buffer of one link.
//!
//! Each bridge keeps a few packets in flight, however slow its path is. A dozen bridges together can exceed what a thin
//! link and its buffer hold, and then lose most of their packets. The cap ends that by additive increase and
//! multiplicative decrease, as TCP Reno does, but continues below one packet. The writer then pauses between its
//! packets.
//!
//! Random loss on a radio link must not lower the window, so losses count only while the round trip is well above
//! its [`Baseline`].

use super::baseline::Baseline;
use crate::time::Time;

/// Divisor of a packet that gives the least cap, and the increase for each packet that has met a queue.
const PACKET_DIVISOR: u64 = 32;
/// Number of losses among the latest 32 packets that shows an overflow. Twice the link's own losses are added to it.
const LOSSES_MIN: u64 = 8;
/// Largest window that gets a cap, in packets. A larger one can still shrink by the ordinary rules.
const WINDOW_PACKETS_MAX: u64 = 32;
/// Half of the time over which the least round trip shows a queue, in microseconds.
const PERIOD_MICROS: u64 = 1_000_000;
/// Longest pause between two packets, in microseconds. Even a small share then keeps a bridge useful.
const PAUSE_MICROS_MAX: u64 = 3_200_000;

/// Cap of one connection, and the signs of congestion that set it.
#[derive(Clone, Debug, Default)]
pub(super) struct Cap {
    /// The cap, or `None` while the ordinary window applies.
    bytes: Option<u64>,
    /// One bit for each of the latest packets, which is set if the packet was lost.
    losses: u32,
    /// Acknowledged and lost bytes that do not make a whole packet yet.
    acknowledged_bytes: u64,
    lost_bytes: u64,
    /// The window's own least round trip is no use here, because it adopts every standing queue.
    baseline: Option<Baseline>,
    /// Least round trips of the previous period and of the current one.
    recent_micros: [u64; 2],
    period_ends: Time,
    /// Latest round trip, and the time of its measurement.
    rtt_micros: u64,
    now: Time,
    /// Time before which the cap is not halved again.
    halves_at: Time,
}

impl Cap {
    pub(super) const fn bytes(&self) -> Option<u64> {
        self.bytes
    }

    /// Removes the cap, and forgets the losses that have set it.
    pub(super) const fn lift(&mut self) {
        self.bytes = None;
        self.losses = 0;
    }

    /// Returns the pause after each full packet, in microseconds. It is zero unless the cap is below one packet.
    pub(super) fn pause_micros(&self, packet_bytes: u64) -> u64 {
        match self.bytes {
            Some(bytes) if bytes < packet_bytes => {
                (self.rtt_micros.saturating_mul(packet_bytes) / bytes.max(1)).min(PAUSE_MICROS_MAX)
            }
            _ => 0,
        }
    }

    /// Notes the round trip of an acknowledgement.
    pub(super) fn on_round_trip(&mut self, micros: u64, now: Time) {
        let [_, current] = self.recent_micros;
        if now >= self.period_ends {
            let is_recent = self.baseline.is_some() && now < self.period_ends.plus_micros(PERIOD_MICROS);
            self.recent_micros = [if is_recent { current } else { micros }, micros];
            self.period_ends = now.plus_micros(PERIOD_MICROS);
        }
        let [_, current] = &mut self.recent_micros;
        *current = micros.min(*current);
        let recent_micros = self.recent_min_micros();
        self.baseline.get_or_insert(Baseline::new(micros, now)).add(recent_micros, now);
        self.rtt_micros = micros;
        self.now = now;
    }

    /// Raises the cap for acknowledged bytes, and removes it when it exceeds the ordinary window.
    pub(super) fn on_acknowledged(&mut self, bytes: u64, packet_bytes: u64, window_bytes: u64) {
        let packets = take_packets(&mut self.acknowledged_bytes, bytes, packet_bytes);
        self.losses = self.losses.unbounded_shl(packets);
        if let Some(cap) = self.bytes {
            // The cap grows slowly while the path has a queue, and by half of the acknowledged bytes otherwise.
            let raised = cap + if self.has_queue() { bytes / PACKET_DIVISOR } else { bytes / 2 };
            self.bytes = if raised <= window_bytes { Some(raised) } else { None };
        }
    }

    /// Sets or halves the cap for lost bytes, if the path has a queue. `link_permille` is the link's own loss.
    pub(super) fn on_lost(&mut self, bytes: u64, packet_bytes: u64, window_bytes: u64, link_permille: u64) {
        let packets = take_packets(&mut self.lost_bytes, bytes, packet_bytes);
        // Each lost packet shifts a set bit into the history.
        self.losses = self.losses.unbounded_shl(packets) | !u32::MAX.unbounded_shl(packets);
        let losses_min = LOSSES_MIN + 2 * u64::from(u32::BITS) * link_permille / 1_000;
        let is_overflowing = u64::from(self.losses.count_ones()) >= losses_min;
        if is_overflowing && let Some(baseline) = &mut self.baseline {
            baseline.on_overflow(self.now);
        }

        if packets == 0 || !self.has_queue() || self.now < self.halves_at {
            return;
        }
        if self.bytes.is_some() || (is_overflowing && window_bytes <= WINDOW_PACKETS_MAX * packet_bytes) {
            let before = self.bytes.unwrap_or(window_bytes);
            self.bytes = Some((before / 2).max(packet_bytes / PACKET_DIVISOR));
            self.halves_at = self.now.plus_micros(self.rtt_micros);
        }
    }

    pub(super) fn has_queue(&self) -> bool {
        self.baseline.is_some_and(|baseline| baseline.is_queue(self.recent_min_micros()))
    }

    fn recent_min_micros(&self) -> u64 {
        let [previous, current] = self.recent_micros;
        previous.min(current)
    }
}

/// Adds `bytes` to a remainder, and removes the whole packets from it. Returns their number.
fn take_packets(remainder: &mut u64, bytes: u64, packet_bytes: u64) -> u32 {
    let total = remainder.saturating_add(bytes);
    *remainder = total % packet_bytes;
    u32::try_from(total / packet_bytes).unwrap_or(u32::MAX)
}
