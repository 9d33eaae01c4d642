//! Computes the *headroom* of the congestion window: the bytes allowed in flight beyond `rate × least round trip`. It
//! is counted in microseconds at that rate.
//!
//! Headroom probes for a higher rate, and compensates for packet loss and jitter. Its growth doubles in each round in
//! which the fastest packet met no queue, and it shrinks when a queue appears. `path_micros` is the round-trip time
//! without a queue that the sender itself has caused.

use super::round::RoundSample;

/// Divisor of the round-trip time. It gives the initial headroom, and the largest queueing delay that is ignored.
const RTT_DIVISOR: u64 = 64;
/// Number of rounds without growth after headroom has overrun a path that shows no queue, such as a policer.
const PAUSE_ROUNDS: u8 = 24;

/// Headroom of one connection.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Headroom {
    micros: u64,
    /// Growth in the last round.
    step_micros: u64,
    paused_rounds: u8,
    /// Smoothed difference between short and long round trips.
    jitter_micros: u64,
}

impl Headroom {
    pub(super) const fn micros(&self) -> u64 {
        self.micros
    }

    pub(super) const fn jitter_micros(&self) -> u64 {
        self.jitter_micros
    }

    /// Updates the smoothed jitter with the spread of the round trips in a round with a full window.
    pub(super) fn measure_jitter(&mut self, round: &RoundSample, path_micros: u64) {
        let jitter_micros = round.jitter_micros().min(path_micros);
        // Exponential moving average, in which the new sample has a weight of 1/8.
        self.jitter_micros = (self.jitter_micros * 7 + jitter_micros) / 8;
    }

    /// Returns true if even the fastest packet of the round was delayed by a queue.
    pub(super) const fn finds_queue(&self, round: &RoundSample, path_micros: u64) -> bool {
        self.queue_micros(round, path_micros) > path_micros / RTT_DIVISOR
    }

    const fn queue_micros(&self, round: &RoundSample, path_micros: u64) -> u64 {
        round.min_rtt_micros.saturating_sub(path_micros.saturating_add(self.jitter_micros / 2))
    }

    /// Adjusts the headroom after a round with a full window and without congestion.
    pub(super) fn adjust(&mut self, round: &RoundSample, path_micros: u64) {
        self.paused_rounds = self.paused_rounds.saturating_sub(1);
        if self.finds_queue(round, path_micros) {
            self.micros = self.micros.saturating_sub(self.queue_micros(round, path_micros) / 2);
            self.step_micros = 0;
        } else if self.paused_rounds == 0 {
            // Allow at most a quarter of the round trip beyond the headroom in use, so that a saturated path gets only
            // a short queue.
            let used_micros = round.mean_rtt_micros().saturating_sub(path_micros);
            let limit_micros = used_micros.saturating_add(path_micros / 4).min(path_micros);
            self.step_micros = self.step_micros.saturating_mul(2).max(path_micros / RTT_DIVISOR).min(limit_micros);
            self.micros = self.micros.saturating_add(self.step_micros).min(limit_micros);
        }
    }

    /// Resets the headroom because of a long queue.
    pub(super) const fn reset(&mut self) {
        self.micros = 0;
        self.step_micros = 0;
    }

    /// Resets the headroom because of heavy loss. If the headroom was at least an eighth of the round trip, it may have
    /// caused the loss, so its growth also pauses.
    pub(super) const fn on_overrun(&mut self, path_micros: u64) {
        if self.micros >= path_micros / 8 {
            self.paused_rounds = PAUSE_ROUNDS;
        }
        self.reset();
    }
}
