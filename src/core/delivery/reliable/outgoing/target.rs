//! The sender's state of reliable delivery for one target broker: the unacknowledged copies of messages in sequence, the congestion
//! window and the retransmission time-outs.

use std::collections::VecDeque;

use smallvec::SmallVec;

use super::transfer::Transfer;
use super::{FirstHop, Groups, Step, Wanted};
use crate::delivery::reliable::window::Window;
use crate::limits::RELIABLE_GIVE_UP_MS;
use crate::time::Time;

/// Copy of a message that its target has not acknowledged.
#[derive(Debug)]
pub(super) struct UnackedCopy {
    pub(super) seq: u64,
    pub(super) bytes: usize,
    pub(super) groups: Groups,
    pub(super) plain: bool,
    pub(super) counts: bool,
    /// Time at which the message was accepted.
    pub(super) since: Time,
    pub(super) sent: Option<Time>,
    is_retransmission: bool,
}

/// Copy that its target has acknowledged.
pub(super) struct DoneCopy {
    pub(super) seq: u64,
    /// True if the receipt waits for it.
    pub(super) counts: bool,
}

/// Broker to which copies are sent.
#[derive(Debug, Default)]
pub(super) struct Target {
    pub(super) incarnation: u64,
    pub(super) copies: VecDeque<UnackedCopy>,
    /// Number of `copies` in flight, from the first.
    pub(super) sent: usize,
    /// Size of all copies, and of those in flight.
    pub(super) bytes: usize,
    pub(super) flight: usize,
    pub(super) newest_sent: u64,
    pub(super) window: Window,
    transfer: Transfer,
    pub(super) way: Option<FirstHop>,
    unreachable_since: Option<Time>,
    /// Time of the last acknowledgement, or of the first copy after an idle period.
    pub(super) last_acknowledgement: Time,
    /// Time of the last acknowledgement of new messages. The time-out for the rest begins there (RFC 6298 section 5,
    /// rule 5.3).
    pub(super) progressed: Time,
    /// Time before which no copy is sent, since a lane on the path was full.
    pub(super) not_before: Time,
    /// True if the first copy is missing at the target and must be sent again.
    pub(super) missing: bool,
    /// Time since which the target has had later copies, but not the first one.
    pub(super) gap_since: Option<Time>,
}

impl Target {
    /// Adds a copy. Returns its additional fields if it must be sent at once.
    pub(super) fn add(&mut self, seq: u64, bytes: usize, wanted: &Wanted, now: Time) -> Option<Step> {
        if self.copies.is_empty() {
            // The time without copies does not count as silence of the target.
            self.last_acknowledgement = now;
            self.way = wanted.way;
            self.unreachable_since = None;
        }
        if self.incarnation == 0 {
            self.incarnation = wanted.incarnation;
        }

        self.copies.push_back(UnackedCopy {
            seq,
            bytes,
            groups: wanted.groups.clone(),
            plain: wanted.plain,
            counts: wanted.counts,
            since: now,
            sent: None,
            is_retransmission: false,
        });
        self.bytes += bytes;

        // Only `look` adopts another path, because all earlier copies must take it first.
        if wanted.way.is_none() || self.way != wanted.way {
            return None;
        }
        // Copies before it are sent first.
        if self.sent + 1 < self.copies.len() { None } else { self.next(false, now).map(|(_, step)| step) }
    }

    /// Removes the copies up to `through`, adds them to `done`, and adapts the window. Returns their size in bytes.
    pub(super) fn remove_through(&mut self, through: u64, now: Time, done: &mut SmallVec<[DoneCopy; 16]>) -> usize {
        let was_window_used = self.bytes * 2 >= self.window.bytes();
        let first_since = self.copies.front().map_or(now, |copy| copy.since);
        let mut freed_bytes = 0;
        let mut measured_since = None;
        while self.copies.front().is_some_and(|copy| copy.seq <= through) {
            let Some(copy) = self.copies.pop_front() else { break };
            // After a rewind, an acknowledged copy may no longer count as in flight.
            if self.sent > 0 {
                self.sent -= 1;
                self.flight -= copy.bytes;
            }
            self.bytes -= copy.bytes;
            freed_bytes += copy.bytes;
            // The acknowledgement of a retransmitted copy may belong to either transmission (Karn's algorithm).
            if !copy.is_retransmission && copy.sent.is_some() {
                measured_since = copy.sent;
            }
            done.push(DoneCopy { seq: copy.seq, counts: copy.counts });
        }

        if let Some(sent) = measured_since {
            self.window.measured(now.micros_since(sent));
        }
        if freed_bytes > 0 {
            self.progressed = now;
            self.transfer.acknowledged(freed_bytes, first_since, now);
            self.window.acknowledged(freed_bytes, was_window_used);
        }
        freed_bytes
    }

    /// Notes if the target has later copies, but not the first one.
    pub(super) fn note_gap(&mut self, has_gap: bool, has_progressed: bool, now: Time) {
        // A copy that was sent a moment ago may only have been overtaken.
        self.missing = has_gap && self.is_overdue(now);
        if !has_gap {
            self.gap_since = None;
        } else if has_progressed || self.gap_since.is_none() {
            // After progress, the gap is before another copy.
            self.gap_since = Some(now);
        }
    }

    /// Adopts the current path, and checks the time-out. Returns true if the target must be given up.
    pub(super) fn look(&mut self, way: Option<FirstHop>, now: Time) -> bool {
        let Some(way) = way else {
            let since = *self.unreachable_since.get_or_insert(now);
            return now >= since.plus_millis(RELIABLE_GIVE_UP_MS);
        };
        if self.unreachable_since.take().is_some() {
            self.last_acknowledgement = now;
        }
        if self.way != Some(way) {
            // Copies on the old path may be lost, so all are sent again without waiting for a time-out.
            self.way = Some(way);
            self.window.rerouted();
            self.not_before = now;
            self.rewind(0);
            return false;
        }

        if let Some(first) = self.first_in_flight()
            && let Some(sent) = first.sent
            && now >= sent.max(self.progressed).plus_micros(self.timeout_micros(first))
        {
            self.window.lost(first.seq, self.newest_sent);
            self.window.timed_out();
            self.rewind(0);
        }
        now >= self.last_acknowledgement.plus_millis(RELIABLE_GIVE_UP_MS)
    }

    fn timeout_micros(&self, first: &UnackedCopy) -> u64 {
        self.window.timeout_micros() + self.transfer.allowance_micros(first.bytes)
    }

    /// Returns the oldest copy, if it is in flight.
    pub(super) fn first_in_flight(&self) -> Option<&UnackedCopy> {
        if self.sent > 0 { self.copies.front() } else { None }
    }

    /// Marks the copies from `at` on as not in flight.
    pub(super) fn rewind(&mut self, at: usize) {
        self.sent = self.sent.min(at);
        self.flight = self.copies.iter().take(self.sent).map(|copy| copy.bytes).sum();
    }

    /// Returns the next copy to send, if the window has room for it. With `retransmit`, that is the first copy.
    pub(super) fn next(&mut self, retransmit: bool, now: Time) -> Option<(&UnackedCopy, Step)> {
        if now < self.not_before {
            return None;
        }
        let at = if retransmit { 0 } else { self.sent };
        let before = at.checked_sub(1).and_then(|before| self.copies.get(before)).map(|copy| copy.seq);
        let copy = self.copies.get_mut(at)?;
        // If the distance does not fit its field, the copy waits until it is the first one.
        let back = u32::try_from(before.map_or(0, |before| copy.seq - before)).ok()?;
        if at == self.sent {
            // One copy may always be in flight, even if it is larger than the window.
            if self.flight > 0 && self.flight + copy.bytes > self.window.bytes() {
                return None;
            }
            self.sent += 1;
            self.flight += copy.bytes;
        }
        copy.is_retransmission = copy.sent.is_some();
        copy.sent = Some(now);
        self.newest_sent = self.newest_sent.max(copy.seq);
        Some((copy, Step { back, incarnation: self.incarnation }))
    }

    /// Returns true if the first copy has been in flight for longer than a round trip.
    fn is_overdue(&self, now: Time) -> bool {
        let Some(sent) = self.first_in_flight().and_then(|copy| copy.sent) else { return false };
        let round_trip = self.window.round_trip_micros().unwrap_or(0);
        now >= sent.plus_micros(round_trip + round_trip / 2 + 1)
    }
}
