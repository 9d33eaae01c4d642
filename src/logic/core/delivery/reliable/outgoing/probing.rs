//! Loss detection for one target: distinguishes a lost message from a late one.
//!
//! Bridges are reliable streams, and a tenant's share of one can be a few kbit/s. So a timeout proves nothing, and only
//! sends a *probe*. A probe travels behind the messages in their lanes, and the target echoes it behind its
//! acknowledgements. An echo without the acknowledgement of an earlier message means that one of the two was lost.
//!
//! A probe can overtake messages that a broker has collected but not queued yet. So the first such echo only raises a
//! suspicion, which the echo of a later probe must confirm. A probe is identified by the time at which it was sent.

use crate::limits::{RELIABLE_BACKOFF_MS_MAX, RELIABLE_GIVE_UP_MS};
use crate::time::Time;

/// The pause between probes is at least the time without progress divided by this number. So the number of probes that
/// queue behind a slow message grows only logarithmically.
const BACKOFF_DIVISOR: u64 = 4;

/// State of the loss detection for the oldest unacknowledged copy.
#[derive(Debug, Default)]
pub(super) struct Probing {
    /// Start of the wait for an acknowledgement.
    since: Time,
    last_probe: Time,
    /// Time at which a probe is due regardless of the timeout.
    forced_probe_at: Option<Time>,
    suspected_at: Option<Time>,
    /// Time of the first proof of a loss.
    lost_since: Option<Time>,
}

impl Probing {
    /// Restarts the timeout, after progress or on a new path.
    pub(super) fn restart(&mut self, now: Time) {
        *self = Self { since: now, ..Self::default() };
    }

    /// Defers the next probe, because the copy has not left this broker.
    pub(super) const fn postpone(&mut self, now: Time) {
        self.since = now;
    }

    /// Schedules a probe at the time `at`, before the timeout.
    pub(super) fn force_probe(&mut self, at: Time) {
        self.forced_probe_at.get_or_insert(at);
    }

    /// Notes a sign of a loss, which a probe at the time `at` must confirm.
    pub(super) fn suspect(&mut self, at: Time) {
        if self.suspected_at.is_none() {
            self.suspected_at = Some(at);
            self.forced_probe_at = Some(at);
        }
    }

    /// Records that a full lane explains the losses so far, so that they do not count towards abandoning the copy.
    pub(super) const fn clear_loss(&mut self) {
        self.lost_since = None;
    }

    /// Returns true if a probe must follow the copy that was last transmitted at the time `sent`.
    pub(super) fn take_due(&mut self, sent: Time, timeout_micros: u64, now: Time) -> bool {
        let last = self.since.max(sent).max(self.last_probe);
        let pause_micros = timeout_micros.max(self.backoff_micros(last));
        let is_due = now >= last.plus_micros(pause_micros) || self.forced_probe_at.is_some_and(|at| now >= at);
        if is_due {
            self.last_probe = now;
            self.forced_probe_at = None;
        }
        is_due
    }

    fn backoff_micros(&self, last: Time) -> u64 {
        match self.lost_since {
            // Each probe may now lead to a retransmission, so the pauses double.
            Some(since) => last.micros_since(since).min(RELIABLE_BACKOFF_MS_MAX * 1000),
            None => (last.micros_since(self.since) / BACKOFF_DIVISOR).min(RELIABLE_GIVE_UP_MS * 1000),
        }
    }

    /// Returns true if `probe` is a plausible time for a probe that followed the transmission at the time `sent`.
    pub(super) fn has_followed(&self, probe: Time, sent: Time) -> bool {
        sent < probe && probe <= self.last_probe
    }

    /// Handles the echo of a probe that has followed the copy. Returns true if it proves a loss.
    pub(super) fn echoed(&mut self, probe: Time, now: Time) -> bool {
        let is_confirmed = self.suspected_at.is_some_and(|suspected_at| probe >= suspected_at);
        if !is_confirmed {
            self.suspect(now);
            return false;
        }
        self.suspected_at = None;
        self.lost_since.get_or_insert(now);
        true
    }

    /// Returns true if the first proof of a loss is at least [`RELIABLE_GIVE_UP_MS`] old.
    pub(super) fn has_repair_timed_out(&self, now: Time) -> bool {
        self.lost_since.is_some_and(|since| now >= since.plus_millis(RELIABLE_GIVE_UP_MS))
    }
}
