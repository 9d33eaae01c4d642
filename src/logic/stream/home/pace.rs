//! Paces the commits to the stream store, so that many clients share each disk sync, while a lone client waits only for
//! the disk.
//!
//! Each operation in a commit delays the earliest start of the next commit a little, like a token bucket. A client that
//! awaits each response is slower than that rate, so it never waits. Under heavy load, commits would otherwise run back
//! to back, and their syncs would occupy the processor. The pause then grows with the size of the commits, up to
//! [`COMMIT_PAUSE_US_MAX`].
//!
//! The pause for one operation is the measured fixed cost of a commit: the duration of the fastest recent commit. A
//! mean would cause a feedback loop, because longer pauses make larger and slower commits.

use glocal_core::time::Time;

use crate::limits::COMMIT_PAUSE_US_MAX;

/// Upper limit for the fixed cost of a commit, in microseconds. A slower commit is limited by the disk, so operations
/// accumulate even without a pause.
const COMMIT_COST_US_MAX: u64 = 150;
/// Lifetime of a measurement of the fastest commit, in milliseconds. Afterwards, a slower commit may replace it.
const COMMIT_COST_LIFETIME_MS: u64 = 1000;
/// Number of operations in a commit above which the pause grows no more.
const PACED_OPERATIONS_MAX: u64 = COMMIT_PAUSE_US_MAX.div_ceil(COMMIT_COST_US_MAX);
/// Credit that an idle home accumulates, in microseconds of pause, so that a short burst waits only for the disk.
const COMMIT_BURST_US: u64 = 20_000;

/// Fixed cost of a commit on this machine. It is zero until the first commit has ended.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct CommitCost {
    micros: u64,
    expires: Time,
}

impl CommitCost {
    /// Records the duration of a successful commit.
    pub(super) fn measure(&mut self, micros: u64, now: Time) {
        if micros <= self.micros || now >= self.expires {
            self.micros = micros.min(COMMIT_COST_US_MAX);
            self.expires = now.plus_millis(COMMIT_COST_LIFETIME_MS);
        }
    }
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct CommitPace {
    next: Time,
}

impl CommitPace {
    /// Returns the earliest start of a commit that is not full.
    pub(super) const fn next(self) -> Time {
        self.next
    }

    /// Records the start of a commit, and computes the earliest start of the next one.
    pub(super) fn begin(&mut self, operations: usize, cost: CommitCost, now: Time) {
        // Timed work has no operations, but its commits need a pace, too.
        let paced = (operations as u64).clamp(1, PACED_OPERATIONS_MAX);
        let pause = (cost.micros * paced).min(COMMIT_PAUSE_US_MAX);
        // Commits of both tracks can begin at the same time. Their pauses do not add up.
        let from = self.next.clamp(Time(now.0.saturating_sub(COMMIT_BURST_US)), now);
        self.next = from.plus_micros(pause);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: Time = Time::from_millis(1000);
    const SYNC_US: u64 = 200;
    const COST: CommitCost = CommitCost { micros: COMMIT_COST_US_MAX, expires: START };

    #[test]
    fn the_cost_is_that_of_the_fastest_recent_commit() {
        let mut cost = CommitCost::default();
        let costs = [(0, 90), (1, 30), (2, 120), (1001, 120), (2001, 10_000)].map(|(at_ms, micros)| {
            cost.measure(micros, START.plus_millis(at_ms));
            cost.micros
        });
        assert_eq!(costs, [90, 30, 30, 120, COMMIT_COST_US_MAX]);
    }

    #[test]
    fn a_client_that_awaits_each_answer_never_waits() {
        let mut pace = CommitPace::default();
        for round in 0..10_000 {
            let now = START.plus_micros(round * SYNC_US);
            assert!(pace.next() <= now, "round {round}");
            pace.begin(1, COST, now);
        }
    }

    #[test]
    fn heavy_load_gets_five_hundred_commits_in_a_second() {
        let mut pace = CommitPace::default();
        let mut last = START;
        let mut commits = 0;
        while last < START.plus_millis(10_000) {
            let now = pace.next().max(last.plus_micros(SYNC_US));
            // One operation arrives every 100 µs.
            pace.begin(usize::try_from(now.micros_since(last) / 100).unwrap(), COST, now);
            last = now;
            commits += 1;
        }
        assert!((5000..5500).contains(&commits), "{commits} commits in 10 s");
    }

    #[test]
    fn commits_that_have_not_waited_leave_one_pause() {
        let mut pace = CommitPace::default();
        for round in 0..1000 {
            pace.begin(512, COST, START.plus_micros(round * SYNC_US));
        }
        assert!(pace.next() <= START.plus_micros(1000 * SYNC_US + COMMIT_PAUSE_US_MAX));
    }
}
