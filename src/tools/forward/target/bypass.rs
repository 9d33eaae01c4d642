//! Lets other subjects overtake a subject that the receiving tenant refuses, for example by a rule or for lack of a
//! stream.
//!
//! A refused message returns to its stream as [undecided](crate::undecided). Later messages of its subject are returned
//! too, without being sent, so each subject keeps its order. When the receiver accepts the subject again, the forward
//! *rewinds*: it restarts from the oldest unacknowledged message.

use std::time::Duration;

use tokio::time::Instant;

use crate::host::Problem;
use crate::log::{Log, shortened};
use crate::queue::{LEASE, Queue};

/// Time for which refusals must last before other subjects pass. A restart of the receiver should not change the order.
const REFUSAL_TIME_MIN: Duration = Duration::from_secs(5);
/// Maximum number of undecided messages. The limit is needed because the stream redelivers all of them after each
/// lease.
const UNDECIDED_MAX: usize = 4096;
/// Maximum total size of the undecided messages, in bytes.
const UNDECIDED_BYTES_MAX: usize = 4 << 20;
/// Minimum window while messages are returned unsent. There are no confirmations then that would make it grow.
const WINDOW_MIN: usize = 256;

/// State of the search for messages that the receiver accepts.
pub(super) struct Bypass<'f> {
    queue: &'f Queue,
    log: &'f Log<'f>,
    refused_since: Option<Instant>,
    /// True if the limits were reached before any message was stored. The forward then retries only its first message,
    /// until one is stored.
    is_exhausted: bool,
    must_rewind: bool,
}

impl<'f> Bypass<'f> {
    pub(super) const fn new(queue: &'f Queue, log: &'f Log<'f>) -> Self {
        Self { queue, log, refused_since: None, is_exhausted: false, must_rewind: false }
    }

    /// Returns to their stream the leading messages that must not overtake an undecided one, and rewinds if that is
    /// due. No message may be in flight.
    pub(super) async fn prepare(&mut self) {
        // The later messages of a subject must not keep waiting for a deleted one.
        if self.has_undecided() && self.queue.undecided.borrow_mut().forget_overdue(Instant::now()) {
            self.rewind_all();
        }
        while !self.must_rewind && self.is_first_behind_undecided() {
            self.defer_first().await;
        }
        if std::mem::take(&mut self.must_rewind) {
            self.queue.abandon();
        }
    }

    /// Returns true if nothing more may be sent before [`Self::prepare`].
    pub(super) const fn must_rewind(&self) -> bool {
        self.must_rewind
    }

    pub(super) fn has_undecided(&self) -> bool {
        !self.queue.undecided.borrow().is_empty()
    }

    /// Records a confirmation of the receiver.
    pub(super) fn record_stored(&mut self, is_new: bool, was_undecided: bool) {
        self.is_exhausted = false;
        if !self.has_undecided() {
            return;
        }
        if was_undecided {
            return self.rewind_all();
        }
        self.queue.undecided.borrow_mut().record_write(is_new, Instant::now());
    }

    /// Records that the receiver is unreachable.
    pub(super) const fn record_outage(&mut self) {
        self.refused_since = None;
    }

    /// Removes the refused first message from the queue. Returns false if the message must stay for a retry.
    pub(super) async fn remove_refused_first(&mut self, problem: &Problem) -> bool {
        let has_lasted = self.refused_since.get_or_insert_with(Instant::now).elapsed() >= REFUSAL_TIME_MIN;
        if !has_lasted || self.is_exhausted || self.must_rewind {
            return false;
        }
        if !self.queue.test_undecided(0, |undecided, first| undecided.proves_message_at_fault(&first)) {
            return self.defer_first().await;
        }
        if let Some(entry) = self.queue.remove(0) {
            entry.lease.give_up(&shortened(&format!("the receiver refuses it: {problem}")), self.log).await;
            self.queue.remove_undecided(&entry.lease);
        }
        true
    }

    fn is_first_behind_undecided(&self) -> bool {
        self.queue
            .test_undecided(0, |undecided, first| undecided.first_of(first.subject).is_some_and(|seq| seq < first.seq))
    }

    /// Returns the first message to its stream. If a limit is reached, requests a rewind instead, and returns false.
    async fn defer_first(&mut self) -> bool {
        let is_full = self.queue.test_undecided(0, |undecided, first| {
            let is_at_limit = undecided.len() >= UNDECIDED_MAX || undecided.bytes() >= UNDECIDED_BYTES_MAX;
            is_at_limit && !undecided.contains(first.subject, first.seq)
        });
        if is_full {
            self.must_rewind = true;
            self.is_exhausted = !self.queue.undecided.borrow().can_decide();
            if self.is_exhausted {
                self.rewind_all();
            }
            return false;
        }
        if let Some(entry) = self.queue.remove(0) {
            self.queue.undecided.borrow_mut().defer(&entry.refused(), Instant::now());
            // All messages get the same delay, so they are redelivered in order, and within a rewind's wait for leases.
            entry.lease.retry(LEASE).await;
            // The source must get past these messages before their delay is over.
            self.queue.set_window(self.queue.window().max(WINDOW_MIN));
        }
        true
    }

    /// Clears the undecided messages and requests a rewind, so that all messages are tried again.
    fn rewind_all(&mut self) {
        self.queue.undecided.take();
        self.must_rewind = true;
    }
}
