//! Keeps the order of messages when `glocal forward` resumes after an interruption: redeliveries must be forwarded
//! before new messages.
//!
//! A kill, a lost connection or a crash of the store can leave messages that are *leased* (delivered and
//! unacknowledged), but that no process holds. The store would deliver newer messages first. The source therefore waits
//! until all leases have expired. The store then redelivers these messages, oldest first.
//!
//! If the tenant's rate limit is exhausted, new messages still overtake the redeliveries. The source leaves these new
//! messages leased, and takes them in a further round. It pulls few at a time, so each round is shorter than the one
//! before.

use std::time::Duration;

use glocal_client::{ConsumerInfo, StreamError, Streams};
use tokio::time::{Instant, sleep};

use crate::queue::{LEASE, PULL_WAIT};

/// Interval at which the source polls a consumer while it waits for its leases to expire.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Number of consecutive pulls without a redelivery after which the source gives up. The remaining messages have
/// expired, or another running forward has them.
const FRUITLESS_PULLS_MAX: u32 = 5;
/// Number of consecutive redeliveries for which a pull grows by one message.
const STREAK_PER_MESSAGE: u64 = 4;

/// Messages that must be redelivered before any new message may be forwarded.
#[derive(Debug, Default)]
pub(crate) struct Redeliveries {
    /// Number of outstanding redeliveries.
    outstanding: u64,
    /// Highest sequence that was delivered before the interruption.
    frontier: u64,
    /// Number of redeliveries since the last pause.
    streak: u64,
    fruitless_pulls: u32,
    /// True if the current pull has returned a redelivery.
    has_progress: bool,
    /// True if the current pull has returned a new message too early.
    is_overtaken_in_pull: bool,
    /// True if any pull has returned a new message too early.
    was_overtaken: bool,
}

/// Step after a pull.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Step {
    Pull,
    /// Wait, so that the tenant's rate limit allows further redeliveries.
    Pause,
    /// Start a new round, because the messages that arrived too early are now leased.
    Again {
        /// True if some redeliveries never arrived.
        was_in_vain: bool,
    },
}

impl Redeliveries {
    /// Waits until a consumer's current leases have expired. It polls the consumer, because a restart of the store
    /// restarts the leases.
    pub(crate) async fn await_leases(streams: &Streams, first: &ConsumerInfo) -> Result<Self, StreamError> {
        let lease = first.config.ack_wait.unwrap_or(LEASE) + POLL_INTERVAL;
        let mut leases_end = Instant::now() + lease;
        // The broker may not have noticed yet that the last connection has closed, and then still serves its pull.
        let old_pull_ends = Instant::now() + PULL_WAIT + 2 * POLL_INTERVAL;
        let mut info = first.clone();
        loop {
            let now = Instant::now();
            let has_leases = info.num_ack_pending > 0 && now < leases_end;
            let may_get_leases = info.num_waiting > 0 && now < old_pull_ends;
            if !has_leases && !may_get_leases {
                return Ok(Self {
                    outstanding: info.num_ack_pending,
                    frontier: info.delivered.stream_seq,
                    ..Self::default()
                });
            }
            sleep(POLL_INTERVAL).await;
            let delivered = info.delivered;
            info = streams.consumer_info(&first.stream_name, &first.name).await?;
            if info.delivered == delivered {
                continue;
            }
            // Another forward uses this consumer, so there is no order to keep.
            if now >= old_pull_ends {
                return Ok(Self::default());
            }
            leases_end = Instant::now() + lease;
        }
    }

    /// Returns the size of the next pull, or `None` if no redeliveries are outstanding.
    pub(crate) fn pull_size(&self) -> Option<usize> {
        let batch = (self.streak / STREAK_PER_MESSAGE).max(1).min(self.outstanding);
        usize::try_from(batch).ok().filter(|batch| *batch > 0)
    }

    /// Records a delivery, and returns true if the message may be forwarded now.
    pub(crate) fn record_delivery(&mut self, seq: u64) -> bool {
        if self.outstanding == 0 {
            return !self.was_overtaken;
        }
        if seq > self.frontier {
            self.is_overtaken_in_pull = true;
            self.was_overtaken = true;
            return false;
        }
        self.outstanding -= 1;
        self.streak += 1;
        self.has_progress = true;
        true
    }

    /// Returns the next step after a pull has completed.
    pub(crate) fn after_pull(&mut self) -> Step {
        let has_progress = std::mem::take(&mut self.has_progress);
        let is_paced = std::mem::take(&mut self.is_overtaken_in_pull);
        self.fruitless_pulls = if has_progress || self.outstanding == 0 { 0 } else { self.fruitless_pulls + 1 };
        let was_in_vain = self.fruitless_pulls >= FRUITLESS_PULLS_MAX;
        if was_in_vain {
            self.outstanding = 0;
        }
        if self.outstanding == 0 {
            return if self.was_overtaken { Step::Again { was_in_vain } } else { Step::Pull };
        }
        if has_progress && !is_paced {
            return Step::Pull;
        }
        self.streak = 0;
        Step::Pause
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_new_message_passes_a_repeat_or_one_that_came_too_early() {
        let mut repeats = Redeliveries { outstanding: 2, frontier: 5, ..Redeliveries::default() };
        assert_eq!((repeats.record_delivery(4), repeats.after_pull()), (true, Step::Pull));
        assert_eq!((repeats.record_delivery(6), repeats.after_pull()), (false, Step::Pause));
        assert_eq!((repeats.record_delivery(5), repeats.record_delivery(7)), (true, false));
        assert_eq!(repeats.after_pull(), Step::Again { was_in_vain: false });
    }

    #[test]
    fn repeats_that_never_come_are_given_up() {
        for (is_idle, last) in [(true, Step::Pull), (false, Step::Again { was_in_vain: true })] {
            let mut repeats = Redeliveries { outstanding: 1, frontier: 5, ..Redeliveries::default() };
            for _ in 1..FRUITLESS_PULLS_MAX {
                assert!(is_idle || !repeats.record_delivery(6));
                assert_eq!(repeats.after_pull(), Step::Pause);
            }
            assert_eq!(repeats.after_pull(), last);
            assert_eq!(repeats.pull_size(), None);
        }
    }
}
