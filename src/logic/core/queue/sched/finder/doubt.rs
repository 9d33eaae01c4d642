//! Limits the rate that trials take from the tenants that are not needy.
//!
//! A peer can feign a thin link before a trial, and a gain during the trial. But a peer cannot cause a queue on the
//! separate links of other edges. So the loss of the other tenants counts as *doubt*, until the line proves to be
//! [full](super::curve::Cut::Full).
//!
//! The unit of doubt is one second of the rate that these tenants had before the trial. In ten minutes, they lose at
//! most [`SECONDS_MAX`] plus the doubt that fades, which is less than a tenth of their rate.

use super::{seconds, smooth};
use crate::time::Time;

/// Doubt that ends a trial. On a long path, one probe of a really shared line causes most of this amount.
const SECONDS_MAX: f64 = 30.0;
/// Doubt below which a trial may begin.
const BEGINNING_SECONDS_MAX: f64 = 20.0;
/// Doubt that fades in each second.
const FADING_PART: f64 = 0.04;
/// Time over which the loss is smoothed.
const LOSS_SECONDS: f64 = 0.5;
/// Factor from the loss at a full line to the excused loss. The rate peaks at a full line, so the mean loss is greater.
const EXCUSED_FACTOR: f64 = 1.5;

#[derive(Debug, Default)]
pub(super) struct Doubt {
    seconds: f64,
    /// Smoothed part of their rate that the tenants lose.
    lost_part: f64,
    /// Time of the trial for which no loss is excused yet.
    uncovered_seconds: f64,
    ticked_at: Time,
}

impl Doubt {
    /// Applies a tick. `lost_part` is `None` between trials.
    pub(super) fn tick(&mut self, lost_part: Option<f64>, now: Time) {
        let tick_seconds = seconds(now.micros_since(std::mem::replace(&mut self.ticked_at, now)));
        if let Some(lost_part) = lost_part {
            smooth(&mut self.lost_part, lost_part, tick_seconds / LOSS_SECONDS);
            self.uncovered_seconds += tick_seconds;
        } else {
            (self.lost_part, self.uncovered_seconds) = (0.0, 0.0);
        }
        self.seconds = (self.seconds + (self.lost_part.max(0.0) - FADING_PART) * tick_seconds).max(0.0);
    }

    /// Notes that the line is full. That excuses the present loss for the time since it was last full.
    pub(super) fn excuse(&mut self) {
        let excused_seconds = EXCUSED_FACTOR * self.lost_part.max(0.0) * std::mem::take(&mut self.uncovered_seconds);
        self.seconds = (self.seconds - excused_seconds).max(0.0);
    }

    pub(super) fn allows_beginning(&self) -> bool {
        self.seconds < BEGINNING_SECONDS_MAX
    }

    pub(super) fn allows_continuing(&self) -> bool {
        self.seconds < SECONDS_MAX
    }
}
