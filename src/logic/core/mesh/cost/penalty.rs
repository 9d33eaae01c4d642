//! Raises the cost of an edge that loses packets or fails repeatedly, and decides when routes may return to it.
//!
//! This is route flap damping (RFC 2439) with fixed steps. A penalty ends once its cause has been absent for a
//! hold-down time (the *wait*). Each relapse doubles the wait, so an edge that always fails again soon moves the routes
//! only a few times an hour.

use super::loss::Loss;
use crate::backoff::Backoff;
use crate::time::Time;

/// Penalty for light loss. It equals a round trip of 250 ms.
const LIGHT_PENALTY: u32 = 50;
/// Penalty for heavy loss, and for flapping. It outweighs the usual `metric = 1000` of a backup path.
const HEAVY_PENALTY: u32 = 2_000;
/// Loss from which each penalty begins, in thousandths. It lasts while the loss is at least half of that. The limit for
/// heavy loss lies below a fifth, so that a link with that loss exceeds it in nearly every window.
const LIGHT_LOSS_PERMILLE: u32 = 50;
const HEAVY_LOSS_PERMILLE: u32 = 150;
/// Longest time between two failures of a flapping edge, in milliseconds.
const FLAP_INTERVAL_MS_MAX: u64 = 300_000;
/// Time without a fault after which a penalty ends, in milliseconds.
const WAIT: Backoff<u64> = Backoff { first: 30_000, longest: 900_000 };
/// Time after the end of a penalty in which the next one is a relapse, in milliseconds.
const RELAPSE_MS: u64 = 900_000;

/// Penalties of one edge. They outlive its bridges.
#[derive(Debug, Default)]
pub(crate) struct Penalties {
    /// Ends of the three penalties. One that was never imposed has ended at time zero.
    light_loss_until: Time,
    heavy_loss_until: Time,
    flapping_until: Time,
    last_failure: Option<Time>,
    /// Wait of the latest penalties; zero before the first.
    wait_ms: u64,
}

impl Penalties {
    /// Notes that the edge has fallen silent, or that its bridge broke.
    pub(crate) fn note_failure(&mut self, now: Time) {
        let previous = self.last_failure.replace(now);
        if previous.is_some_and(|previous| now < previous.plus_millis(FLAP_INTERVAL_MS_MAX)) {
            self.flapping_until = self.restart_wait(now);
        }
    }

    pub(crate) fn note_loss(&mut self, loss: &Loss, now: Time) {
        if exceeds(loss.unloaded_permille(), LIGHT_LOSS_PERMILLE, now < self.light_loss_until) {
            self.light_loss_until = self.restart_wait(now);
        }
        if exceeds(loss.recent_permille(), HEAVY_LOSS_PERMILLE, now < self.heavy_loss_until) {
            self.heavy_loss_until = self.restart_wait(now);
        }
    }

    pub(crate) fn for_loss(&self, now: Time) -> u32 {
        if now < self.heavy_loss_until {
            HEAVY_PENALTY
        } else if now < self.light_loss_until {
            LIGHT_PENALTY
        } else {
            0
        }
    }

    pub(crate) fn for_flapping(&self, now: Time) -> u32 {
        if now < self.flapping_until { HEAVY_PENALTY } else { 0 }
    }

    /// Returns the time at which the last penalty ends, or has ended.
    pub(crate) fn until(&self) -> Time {
        self.light_loss_until.max(self.heavy_loss_until).max(self.flapping_until)
    }

    /// Returns the end of a penalty whose cause is present now. If no penalty is in force, this first chooses the wait,
    /// which doubles after a relapse.
    fn restart_wait(&mut self, now: Time) -> Time {
        let ended = self.until();
        if now >= ended {
            let is_relapse = self.wait_ms > 0 && now < ended.plus_millis(RELAPSE_MS);
            self.wait_ms = if is_relapse { WAIT.after(self.wait_ms) } else { WAIT.first };
        }
        now.plus_millis(self.wait_ms)
    }
}

/// Compares a loss with its limit, with hysteresis: half of the limit is enough to keep a penalty in force.
const fn exceeds(permille: u32, limit: u32, is_penalised: bool) -> bool {
    let threshold = if is_penalised { limit / 2 } else { limit };
    permille >= threshold
}
