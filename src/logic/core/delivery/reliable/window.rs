//! Congestion window in bytes (RFC 5681) and probe timeout (RFC 6298) for reliable delivery to one target broker.
//!
//! There is one window for each origin, target, tenant and class. It doubles at first, then grows slowly, and is halved
//! after a loss. It stops growing when round trips show a queue, so that it does not fill the lanes on its path. The
//! sizes and times are in [`crate::limits`].

use crate::limits::{
    RELIABLE_BACKOFF_MS_MAX, RELIABLE_GIVE_UP_MS, RELIABLE_QUEUE_MS, RELIABLE_TIMEOUT_MS_FIRST,
    RELIABLE_TIMEOUT_MS_MAX, RELIABLE_TIMEOUT_MS_MIN, RELIABLE_WINDOW_BYTES_FIRST, RELIABLE_WINDOW_BYTES_MAX,
    RELIABLE_WINDOW_BYTES_MIN, SLICE_BYTES_MAX,
};

/// Number of round trips that a message may take on a bridge that loses packets. Each retransmission of an earlier
/// packet adds one round trip.
const LOSSY_ROUND_TRIPS: u64 = 3;

/// Reference round-trip time for the window's growth, in microseconds. The growth is proportional to the square of the
/// path's round-trip time, counted in whole multiples of this value.
const REFERENCE_RTT_MICROS: u64 = 50_000;

/// Number of cumulative acknowledgements that the window must cover: about the number of packets in the queues of a
/// saturated edge of 64 kbit/s.
const MERGED_ACKS: usize = 8;
/// Largest window that [`MERGED_ACKS`] can require, in bytes. A relay's lane holds four such windows.
const MERGED_BYTES_MAX: usize = RELIABLE_WINDOW_BYTES_MAX / 4;

/// Weight of the variance in the timeout: `K` of RFC 6298.
const VARIANCE_FACTOR: u64 = 4;

/// Number of round trips that a bridge may need to retransmit its lost packets, with a margin of two.
const REPAIR_ROUND_TRIPS: u64 = LOSSY_ROUND_TRIPS + 2;

/// Congestion window of one target.
#[derive(Clone, Debug)]
pub(crate) struct Window {
    bytes: usize,
    /// Slow-start threshold, in bytes.
    threshold: usize,
    /// Newest message in flight at the last loss. Losses of older messages belong to the same event.
    recover: u64,
    smoothed_micros: Option<u64>,
    variance_micros: u64,
    /// Lowest round-trip time on this path.
    min_rtt_micros: u64,
    /// Latest round-trip time on this path; zero before the first measurement.
    last_rtt_micros: u64,
}

impl Default for Window {
    fn default() -> Self {
        Self {
            bytes: RELIABLE_WINDOW_BYTES_FIRST,
            threshold: RELIABLE_WINDOW_BYTES_MAX,
            recover: 0,
            smoothed_micros: None,
            variance_micros: 0,
            min_rtt_micros: u64::MAX,
            last_rtt_micros: 0,
        }
    }
}

impl Window {
    /// Returns the number of bytes that may be unacknowledged.
    pub(crate) const fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the smoothed round-trip time in microseconds, once there is one.
    pub(crate) const fn round_trip_micros(&self) -> Option<u64> {
        self.smoothed_micros
    }

    /// Records that `bytes` were acknowledged. The window grows only if it was `used`: it doubles per round trip below
    /// the threshold, and grows by a step per round trip above it. It stops growing while the copies wait in a queue on
    /// the path, because additional copies would only add delay.
    pub(crate) fn acknowledged(&mut self, bytes: usize, used: bool) {
        if self.waits_in_queue() {
            self.threshold = self.threshold.min(self.bytes);
            return;
        }
        if !used {
            return;
        }
        let growth = if self.bytes < self.threshold {
            bytes
        } else {
            self.step_bytes().saturating_mul(bytes) / self.bytes.max(1)
        };
        self.bytes = self.bytes.saturating_add(growth).min(RELIABLE_WINDOW_BYTES_MAX);
    }

    /// Returns the growth per round trip above the threshold. A long path needs a larger window, and has fewer round
    /// trips in which to reach it. So the step grows with the square of the round-trip time, as in TCP Hybla, up to
    /// half of the window.
    fn step_bytes(&self) -> usize {
        let path_micros = if self.last_rtt_micros == 0 { 0 } else { self.min_rtt_micros };
        let ratio = usize::try_from(path_micros / REFERENCE_RTT_MICROS).unwrap_or(usize::MAX);
        let step = SLICE_BYTES_MAX.saturating_mul(ratio.saturating_pow(2));
        step.min(self.bytes / 2).max(SLICE_BYTES_MAX)
    }

    /// Notes the loss of message `seq` while `newest` was the last one in flight. The window halves, once per event.
    pub(crate) fn lost(&mut self, seq: u64, newest: u64) {
        if seq > self.recover {
            self.bytes = (self.bytes / 2).max(RELIABLE_WINDOW_BYTES_MIN);
            self.threshold = self.bytes;
            self.recover = newest;
        }
    }

    /// Shrinks a grown window towards `needed` bytes, after the acknowledgement of `bytes` on a path that has become
    /// slow. Half of the freed bytes remain available to publishers, so that they do not stall.
    pub(crate) fn shrink(&mut self, bytes: usize, needed: usize) {
        let least = needed.max(RELIABLE_WINDOW_BYTES_FIRST).min(self.bytes);
        self.bytes = self.bytes.saturating_sub(bytes / 2).max(least);
    }

    /// Grows the window so that the path is not idle between two acknowledgements, unless a message was ever lost. The
    /// last acknowledgement has freed one message of `largest` bytes and `others` further bytes, on a path that allows
    /// `flight_max` bytes in flight.
    ///
    /// The window must hold two large messages. It must also cover several acknowledgements that each free many
    /// messages. Such acknowledgements indicate a slow return path, whose delay [`Self::acknowledged`] mistakes for a
    /// queue on the forward path.
    pub(crate) fn cover(&mut self, largest: usize, others: usize, flight_max: usize) {
        if self.recover == 0 {
            let for_large = 2 * largest + SLICE_BYTES_MAX;
            let for_merged = (MERGED_ACKS * others).min(flight_max).min(MERGED_BYTES_MAX);
            self.bytes = self.bytes.max(for_large).max(for_merged).min(RELIABLE_WINDOW_BYTES_MAX);
        }
    }

    /// Discards the round-trip measurements after a change of the path.
    pub(crate) const fn rerouted(&mut self) {
        self.min_rtt_micros = u64::MAX;
        self.last_rtt_micros = 0;
    }

    /// Returns true if the last round trip was longer than the path explains.
    const fn waits_in_queue(&self) -> bool {
        self.last_rtt_micros
            > self.min_rtt_micros.saturating_mul(LOSSY_ROUND_TRIPS).saturating_add(RELIABLE_QUEUE_MS * 1000)
    }

    /// Notes the round-trip time of a message that was sent only once.
    pub(crate) fn measured(&mut self, micros: u64) {
        self.last_rtt_micros = micros;
        self.min_rtt_micros = self.min_rtt_micros.min(micros);
        self.smooth(micros);
    }

    /// Returns the lowest round-trip time on the current route, or `u64::MAX` before the first measurement.
    pub(crate) const fn min_rtt_micros(&self) -> u64 {
        self.min_rtt_micros
    }

    /// Adds the round-trip time of a message or a probe to the estimate for the timeout.
    pub(crate) const fn smooth(&mut self, micros: u64) {
        match self.smoothed_micros {
            None => {
                self.smoothed_micros = Some(micros);
                self.variance_micros = micros / 2;
            }
            Some(smoothed) => {
                // RFC 6298 section 2.3, with beta = 1/4 and alpha = 1/8.
                self.variance_micros = (3 * self.variance_micros + smoothed.abs_diff(micros)) / 4;
                self.smoothed_micros = Some((7 * smoothed + micros) / 8);
            }
        }
    }

    /// Returns the time to wait for an acknowledgement before a probe, in microseconds.
    pub(crate) fn timeout_micros(&self) -> u64 {
        let smoothed = self.smoothed_micros.unwrap_or(RELIABLE_TIMEOUT_MS_FIRST * 1000);
        let expected = smoothed.saturating_add(self.variance_micros.saturating_mul(VARIANCE_FACTOR));
        let timeout = expected.clamp(RELIABLE_TIMEOUT_MS_MIN * 1000, RELIABLE_BACKOFF_MS_MAX * 1000);
        // Behind a long queue, more than two probes per round trip would take bandwidth from the messages.
        let probe_interval_min = (smoothed / 2).min(RELIABLE_GIVE_UP_MS * 1000);
        timeout.max(probe_interval_min).max(self.repair_micros())
    }

    /// Returns the time that a bridge needs to retransmit its lost packets. An earlier probe would only queue behind
    /// these retransmissions.
    fn repair_micros(&self) -> u64 {
        // Before the first measurement, the product overflows, and there is no such time.
        let micros = self.min_rtt_micros.checked_mul(REPAIR_ROUND_TRIPS).unwrap_or(0);
        micros.min(RELIABLE_TIMEOUT_MS_MAX * 1000)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_window_doubles_then_creeps_and_halves_once_per_event() {
        let mut window = Window::default();
        window.acknowledged(RELIABLE_WINDOW_BYTES_FIRST, false);
        assert_eq!(window.bytes(), RELIABLE_WINDOW_BYTES_FIRST, "what is not used does not grow");
        window.acknowledged(RELIABLE_WINDOW_BYTES_FIRST, true);
        assert_eq!(window.bytes(), 2 * RELIABLE_WINDOW_BYTES_FIRST);
        window.lost(5, 9);
        window.lost(7, 9);
        assert_eq!(window.bytes(), RELIABLE_WINDOW_BYTES_FIRST, "5 to 9 were lost together");
        window.acknowledged(window.bytes(), true);
        assert_eq!(window.bytes(), RELIABLE_WINDOW_BYTES_FIRST + SLICE_BYTES_MAX);
        for seq in 10..100 {
            window.lost(seq, seq);
        }
        assert_eq!(window.bytes(), RELIABLE_WINDOW_BYTES_MIN);
        (0..100_000).for_each(|_| window.acknowledged(1 << 20, true));
        assert_eq!(window.bytes(), RELIABLE_WINDOW_BYTES_MAX);
    }

    #[test]
    fn a_window_stops_growing_while_its_own_queue_makes_the_way_long() {
        let mut window = Window::default();
        window.measured(5_000);
        window.acknowledged(window.bytes(), true);
        let doubled = window.bytes();
        assert_eq!(doubled, 2 * RELIABLE_WINDOW_BYTES_FIRST);
        window.measured(10_000 + RELIABLE_QUEUE_MS * 1000);
        window.acknowledged(doubled, true);
        assert!(window.bytes() > doubled, "a way may take twice as long");
        let before = window.bytes();
        window.measured(20_000 + RELIABLE_QUEUE_MS * 1000);
        (0..100).for_each(|_| window.acknowledged(before, true));
        assert_eq!(window.bytes(), before);
        window.measured(6_000);
        window.acknowledged(before, true);
        assert_eq!(window.bytes(), before + SLICE_BYTES_MAX, "and then it creeps");
        window.rerouted();
        window.measured(90_000);
        window.acknowledged(window.bytes(), true);
        assert_eq!(window.bytes(), before + 2 * SLICE_BYTES_MAX, "a longer way is no queue");
    }

    #[test]
    fn a_window_covers_large_messages_and_merged_acknowledgements_until_a_loss() {
        let mut window = Window::default();
        for (largest, others, flight_max, expected) in [
            (1_000, 1_000, usize::MAX, RELIABLE_WINDOW_BYTES_FIRST),
            (200_000, 0, 0, 400_000 + SLICE_BYTES_MAX),
            (1_000, 100_000, 500_000, 500_000),
            (1_000, 100_000, usize::MAX, 800_000),
            (1_000, 800_000, usize::MAX, MERGED_BYTES_MAX),
        ] {
            window.cover(largest, others, flight_max);
            assert_eq!(window.bytes(), expected);
        }
        window.lost(1, 1);
        window.cover(1_000_000, 1_000_000, usize::MAX);
        assert_eq!(window.bytes(), MERGED_BYTES_MAX / 2);
    }

    #[test]
    fn a_window_on_a_long_way_grows_in_larger_steps() {
        for (micros, step) in
            [(40_000, SLICE_BYTES_MAX), (100_000, 4 * SLICE_BYTES_MAX), (600_000, RELIABLE_WINDOW_BYTES_FIRST / 2)]
        {
            let mut window = Window::default();
            window.measured(micros);
            // The first copies wait until the bridge has found its rate.
            window.measured(5 * micros);
            window.acknowledged(window.bytes(), true);
            window.measured(2 * micros);
            window.acknowledged(window.bytes(), true);
            assert_eq!(window.bytes(), RELIABLE_WINDOW_BYTES_FIRST + step, "{micros}");
        }
    }

    #[test]
    fn a_long_way_has_time_to_repair_its_lost_packets() {
        let mut window = Window::default();
        (0..50).for_each(|_| window.measured(600_000));
        assert_eq!(window.timeout_micros(), 3_000_000);
        window.measured(1_800_000);
        window.acknowledged(window.bytes(), true);
        assert_eq!(window.bytes(), 2 * RELIABLE_WINDOW_BYTES_FIRST, "two repetitions of a packet are no queue");
    }

    #[test]
    fn waiting_follows_the_round_trip_between_its_bounds() {
        let mut window = Window::default();
        assert_eq!(window.timeout_micros(), RELIABLE_TIMEOUT_MS_FIRST * 1000);
        window.measured(10);
        assert_eq!(window.timeout_micros(), RELIABLE_TIMEOUT_MS_MIN * 1000);
        (0..50).for_each(|_| window.measured(300_000));
        let steady = window.timeout_micros();
        assert!((300_000..400_000).contains(&steady), "{steady}");
        window.measured(10_000_000);
        assert_eq!(window.timeout_micros(), RELIABLE_BACKOFF_MS_MAX * 1000, "a late answer makes no way long");
        window.rerouted();
        window.measured(10_000_000);
        assert_eq!(window.timeout_micros(), RELIABLE_TIMEOUT_MS_MAX * 1000);
        window.measured(u64::MAX / 16);
        assert_eq!(window.timeout_micros(), RELIABLE_GIVE_UP_MS * 1000);
    }
}
