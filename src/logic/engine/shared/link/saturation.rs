//! Detects a standing queue at an edge from one sample a second.
//!
//! The queue length is a poor signal, because the send windows of the reliable classes keep the queue short however
//! slow the edge is. An edge therefore counts as saturated while most samples find at least one frame waiting.

use glocal_core::time::Time;

/// Amount that a sample without a queue subtracts from the score. A sample with a queue adds 1.
const EMPTY_SAMPLE_PENALTY: u8 = 2;
/// Score from which an edge is saturated.
const SATURATED_SCORE: u8 = 3;
/// Highest score. A saturation ends after at most half as many samples without a queue.
const SCORE_MAX: u8 = 6;

#[derive(Debug, Default)]
pub(super) struct Saturation {
    score: u8,
    since: Option<Time>,
}

impl Saturation {
    pub(super) fn sample(&mut self, has_queue: bool, now: Time) {
        self.score =
            if has_queue { SCORE_MAX.min(self.score + 1) } else { self.score.saturating_sub(EMPTY_SAMPLE_PENALTY) };
        if self.score == 0 {
            self.since = None;
        } else if self.score >= SATURATED_SCORE {
            self.since.get_or_insert(now);
        }
    }

    /// Returns true one sample before a saturation begins, and during it.
    pub(super) const fn is_building(&self) -> bool {
        self.score >= SATURATED_SCORE - 1
    }

    pub(super) const fn since(&self) -> Option<Time> {
        self.since
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_standing_queue_is_a_saturation() {
        for (samples, since) in [("q.q.qq.q.", None), ("qqqqqq.qq..q", Some(Time(2))), ("qqqqqqqqq...", None)] {
            let mut saturation = Saturation::default();
            for (at, sample) in (0..).zip(samples.chars()) {
                saturation.sample(sample == 'q', Time(at));
            }
            assert_eq!(saturation.since(), since, "{samples}");
        }
    }
}
