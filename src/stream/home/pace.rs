//! Paces the commits to the stream store, so that many clients share each disk sync, while a lone client waits only for the disk.
//!
//! Each operation in a commit moves the earliest start of the next one a little, like a token bucket. A client that awaits each
//! answer is slower than that, so it never waits. Under heavy load the commits would follow each other without a pause, and their
//! syncs would take the processor. There the pause grows with the commits, until they begin [`COMMIT_PAUSE_US_MAX`] apart.

use glocal_core::time::Time;

use crate::limits::COMMIT_PAUSE_US_MAX;

/// Pause that each operation in a commit adds before the next one, in microseconds: less than a round trip with a sync.
const COMMIT_PAUSE_US_PER_OPERATION: u64 = 150;
/// Pauses that an idle home saves up, in microseconds, so that a short burst waits only for the disk.
const COMMIT_BURST_US: u64 = 20_000;

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct CommitPace {
    next: Time,
}

impl CommitPace {
    /// Returns the earliest start of a commit that is not full.
    pub(super) const fn next(self) -> Time {
        self.next
    }

    /// Notes the start of a commit.
    pub(super) fn begin(&mut self, operations: usize, now: Time) {
        // Timed work has no operations, but its commits need a pace, too.
        let pause = (COMMIT_PAUSE_US_PER_OPERATION * operations.max(1) as u64).min(COMMIT_PAUSE_US_MAX);
        // Commits of both tracks can begin at once. They leave one pause.
        let from = self.next.clamp(Time(now.0.saturating_sub(COMMIT_BURST_US)), now);
        self.next = from.plus_micros(pause);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: Time = Time::from_millis(1000);
    const SYNC_US: u64 = 200;

    #[test]
    fn a_client_that_awaits_each_answer_never_waits() {
        let mut pace = CommitPace::default();
        for round in 0..10_000 {
            let now = START.plus_micros(round * SYNC_US);
            assert!(pace.next() <= now, "round {round}");
            pace.begin(1, now);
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
            pace.begin(usize::try_from(now.micros_since(last) / 100).unwrap(), now);
            last = now;
            commits += 1;
        }
        assert!((5000..5500).contains(&commits), "{commits} commits in 10 s");
    }

    #[test]
    fn commits_that_have_not_waited_leave_one_pause() {
        let mut pace = CommitPace::default();
        for round in 0..1000 {
            pace.begin(512, START.plus_micros(round * SYNC_US));
        }
        assert!(pace.next() <= START.plus_micros(1000 * SYNC_US + COMMIT_PAUSE_US_MAX));
    }
}
