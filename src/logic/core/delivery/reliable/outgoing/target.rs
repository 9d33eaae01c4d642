//! The sender's state of reliable delivery for one target broker: the unacknowledged copies of messages in sequence,
//! the congestion window and the repair of losses.

use std::collections::VecDeque;

use smallvec::SmallVec;

use super::flight_limit::FlightLimit;
use super::probing::Probing;
use super::waiters::Waiters;
use super::{FirstHop, Groups, MessageTarget, Route, Step};
use crate::delivery::reliable::window::Window;
use crate::limits::{RELIABLE_FULL_LANE_MS, RELIABLE_GIVE_UP_MS, RELIABLE_SILENT_MS_MAX};
use crate::time::Time;

/// Reordering tolerance, in milliseconds: a gap at the target suggests a loss only after this time. Concurrent tasks
/// number their messages before they queue them, so a copy can be overtaken.
const REORDER_MS: u64 = 100;

/// Copy of a message that its target has not acknowledged.
#[derive(Debug)]
pub(super) struct UnackedCopy {
    pub(super) seq: u64,
    pub(super) bytes: usize,
    pub(super) groups: Groups,
    pub(super) has_plain_subscribers: bool,
    pub(super) counts_for_receipt: bool,
    /// Time at which the message was accepted.
    pub(super) accepted_at: Time,
    /// Time of the last transmission; `None` before the first one.
    pub(super) sent: Option<Time>,
    pub(super) is_retransmission: bool,
    /// Value of [`Target::delivered`] when the copy was sent.
    delivered_before: usize,
}

/// Copy that its target has acknowledged.
pub(super) struct DoneCopy {
    pub(super) seq: u64,
    /// True if the publisher's receipt waits for this copy.
    pub(super) counts_for_receipt: bool,
}

/// Copies that an earlier incarnation of the target may have accepted. They stay addressed to that incarnation, so that
/// the target accepts them only if it can recognise the duplicates among them.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct InDoubt {
    pub(super) incarnation: u64,
    /// Sequence number of the last such copy.
    pub(super) through: u64,
}

/// Result of [`Target::check_route`].
pub(super) enum RouteStatus {
    /// Copies can be sent.
    Open,
    /// There is no route now.
    Unreachable,
    /// The path delivers later messages, but not the first one, `seq`, which must be abandoned.
    Blocked { seq: u64 },
    /// All copies up to the sequence number `through` must be abandoned.
    Gone { through: u64 },
}

/// Broker to which copies are sent.
#[derive(Debug, Default)]
pub(super) struct Target {
    pub(super) incarnation: u64,
    pub(super) in_doubt: InDoubt,
    pub(super) copies: VecDeque<UnackedCopy>,
    /// Number of copies in flight. These are a prefix of `copies`.
    pub(super) in_flight_count: usize,
    /// Size of all copies.
    pub(super) bytes: usize,
    /// Size of the copies in flight, in bytes.
    pub(super) in_flight_bytes: usize,
    pub(super) newest_sent: u64,
    pub(super) window: Window,
    /// Bytes by which the copies may exceed the window, because they were accepted while the target did not respond.
    pub(super) overdraft: usize,
    flight_limit: FlightLimit,
    /// Size of all acknowledged copies. It wraps around.
    delivered: usize,
    pub(super) waiters: Waiters,
    pub(super) first_hop: Option<FirstHop>,
    /// Round-trip time of the idle route.
    route_micros: u64,
    pub(super) unreachable_since: Option<Time>,
    /// Time of the last acknowledgement, or of the first copy after an idle period.
    pub(super) last_acknowledgement: Time,
    pub(super) probing: Probing,
    /// Time before which no copy is sent, since a lane on the path was full.
    not_before: Time,
    /// Probe that has proved the loss of the first copy, or of its acknowledgement.
    loss_proof: Option<Time>,
    /// True if the retransmission after that probe was lost, too.
    is_lost_again: bool,
    /// True if the first copy must be retransmitted.
    is_first_lost: bool,
    /// True if the target has later copies, but not the first one.
    has_gap: bool,
}

impl Target {
    /// Returns true if the window has capacity for a message of `bytes`, after reserving `ahead` bytes for other
    /// publishers. An empty window accepts one message of any size.
    pub(super) const fn fits(&self, bytes: usize, ahead: usize) -> bool {
        let taken = self.bytes + ahead;
        taken == 0 || taken + bytes <= self.window.bytes() + self.overdraft
    }

    /// Adds a copy. Returns its additional fields if it must be sent at once.
    pub(super) fn add(&mut self, seq: u64, bytes: usize, wanted: &MessageTarget, now: Time) -> Option<Step> {
        if self.copies.is_empty() {
            // The time without copies does not count as silence of the target.
            self.last_acknowledgement = now;
            self.first_hop = wanted.first_hop;
            self.unreachable_since = None;
            self.overdraft = 0;
            self.has_gap = false;
            self.forget_loss(now);
        }
        if self.incarnation == 0 {
            self.incarnation = wanted.incarnation;
        }

        self.copies.push_back(UnackedCopy {
            seq,
            bytes,
            groups: wanted.groups.clone(),
            has_plain_subscribers: wanted.has_plain_subscribers,
            counts_for_receipt: wanted.counts_for_receipt,
            accepted_at: now,
            sent: None,
            is_retransmission: false,
            delivered_before: 0,
        });
        self.bytes += bytes;

        // Only `check_route` switches to another path, because all earlier copies must be sent on that path first.
        if wanted.first_hop.is_none() || self.first_hop != wanted.first_hop {
            return None;
        }
        // Earlier copies that are lost or still unsent must be sent first.
        if self.is_first_lost || self.in_flight_count + 1 < self.copies.len() {
            return None;
        }
        self.next(now).map(|(_, step)| step)
    }

    /// Removes the copies up to `through`, adds them to `done`, and adapts the window. Returns their size in bytes.
    pub(super) fn remove_through(&mut self, through: u64, now: Time, done: &mut SmallVec<[DoneCopy; 16]>) -> usize {
        // The window counts as used if at least half of it was filled.
        let was_window_used = self.bytes.min(self.flight_limit.bytes()) * 2 >= self.window.bytes();
        let mut freed_bytes = 0;
        let mut largest_bytes = 0;
        let mut last_acknowledged = None;
        while self.copies.front().is_some_and(|copy| copy.seq <= through) {
            let Some(copy) = self.copies.pop_front() else { break };
            // After a rewind, an acknowledged copy may no longer count as in flight.
            if self.in_flight_count > 0 {
                self.in_flight_count -= 1;
                self.in_flight_bytes -= copy.bytes;
            }
            self.bytes -= copy.bytes;
            freed_bytes += copy.bytes;
            largest_bytes = largest_bytes.max(copy.bytes);
            done.push(DoneCopy { seq: copy.seq, counts_for_receipt: copy.counts_for_receipt });
            last_acknowledged = Some(copy);
        }
        // Half of the freed bytes repay the overdraft, and the other half is available to publishers.
        self.overdraft = self.overdraft.saturating_sub(freed_bytes.div_ceil(2));
        let Some(UnackedCopy { sent: Some(sent_at), delivered_before, is_retransmission, .. }) = last_acknowledged
        else {
            return freed_bytes;
        };
        let micros = now.micros_since(sent_at);

        // The acknowledgement of a retransmitted copy may belong to either transmission (Karn's algorithm).
        if !is_retransmission {
            self.window.measured(micros);
        }
        self.delivered = self.delivered.wrapping_add(freed_bytes);
        let delivered = self.delivered.wrapping_sub(delivered_before);
        let is_congested = self.flight_limit.measured(delivered, micros, self.idle_round_trip_micros());
        if is_congested {
            self.window.shrink(freed_bytes, self.flight_limit.bytes());
        } else {
            self.window.acknowledged(freed_bytes, was_window_used);
        }
        self.window.cover(largest_bytes, freed_bytes - largest_bytes, self.flight_limit.bytes());
        self.end_repair(now);
        freed_bytes
    }

    /// Completes the repair of a first copy that is now acknowledged. If the next copy was also sent before the probe
    /// that proved the loss, that copy is lost too, and all copies are retransmitted.
    fn end_repair(&mut self, now: Time) {
        if let Some(next_sent) = self.first_in_flight().and_then(|copy| copy.sent)
            && let Some(probe) = self.loss_proof
            && next_sent < probe
        {
            self.rewind(0);
        }
        self.forget_loss(now);
    }

    fn forget_loss(&mut self, now: Time) {
        self.loss_proof = None;
        self.is_lost_again = false;
        self.is_first_lost = false;
        self.probing.restart(now);
    }

    /// Records whether the target has later copies, but not the first one.
    pub(super) fn note_gap(&mut self, has_gap: bool, now: Time) {
        self.has_gap = has_gap;
        // The target reports the gap until a retransmission arrives, so a report is no evidence that the retransmission
        // was lost.
        let original = self.first_in_flight().filter(|copy| !copy.is_retransmission);
        if has_gap && let Some(sent) = original.and_then(|copy| copy.sent) {
            self.probing.suspect(now.max(sent.plus_millis(REORDER_MS)));
        }
    }

    /// Handles the echo of the probe that was sent at the time `probe`.
    pub(super) fn echoed(&mut self, probe: Time, now: Time) {
        let Some(&UnackedCopy { seq, sent: Some(sent), .. }) = self.first_in_flight() else { return };
        if !self.probing.has_followed(probe, sent) {
            return;
        }
        self.window.smooth(now.micros_since(probe));
        if self.probing.echoed(probe, now) {
            self.window.lost(seq, self.newest_sent);
            self.is_lost_again = self.loss_proof.replace(probe).is_some();
            self.is_first_lost = true;
        }
    }

    /// Notes that a lane on the path had no capacity for message `seq`.
    pub(super) fn overflowed(&mut self, seq: u64, now: Time) {
        let Ok(index) = self.copies.binary_search_by_key(&seq, |copy| copy.seq) else { return };
        let is_in_flight = index < self.in_flight_count;
        if !is_in_flight {
            return;
        }
        let Some(copy) = self.copies.get(index) else { return };
        let pause_micros = self.window.round_trip_micros().unwrap_or(0).max(RELIABLE_FULL_LANE_MS * 1000);
        let resumes_at = now.plus_micros(pause_micros.min(self.window.timeout_micros()));
        if index == 0 {
            self.probing.clear_loss();
        }
        if copy.is_retransmission {
            // The report may be about an earlier transmission, so a probe decides.
            self.probing.force_probe(resumes_at);
            return;
        }
        self.window.lost(seq, self.newest_sent);
        self.rewind(index);
        self.flight_limit.overflowed(self.in_flight_bytes);
        self.not_before = resumes_at;
    }

    /// Returns the round-trip time without queueing. The route's cost and the lowest measurement are both upper bounds:
    /// the cost includes configured metrics, and the measurement may include the queues of other senders.
    pub(super) fn idle_round_trip_micros(&self) -> u64 {
        self.route_micros.min(self.window.min_rtt_micros())
    }

    /// Adopts the current route, and checks whether copies must be abandoned.
    pub(super) fn check_route(&mut self, route: Option<Route>, now: Time) -> RouteStatus {
        const ALL_GONE: RouteStatus = RouteStatus::Gone { through: u64::MAX };
        let has_lasted = |since: Time, millis| now >= since.plus_millis(millis);
        if has_lasted(self.last_acknowledgement, RELIABLE_SILENT_MS_MAX) {
            return ALL_GONE;
        }
        let Some(Route { first_hop, round_trip_ms }) = route else {
            let since = *self.unreachable_since.get_or_insert(now);
            return if has_lasted(since, RELIABLE_GIVE_UP_MS) { ALL_GONE } else { RouteStatus::Unreachable };
        };
        self.route_micros = round_trip_ms.saturating_mul(1000);
        let has_returned = self.unreachable_since.take().is_some();
        if self.first_hop != Some(first_hop) {
            // Copies on the old path may be lost, so all are retransmitted without a probe.
            self.first_hop = Some(first_hop);
            self.window.rerouted();
            self.not_before = now;
            self.rewind(0);
        } else if has_returned {
            self.forget_loss(now);
            self.probing.force_probe(now);
        }

        // A target that was killed drops the copies in doubt. One loss does not show that, because a target also drops
        // the messages that arrive before their origin's incarnation is known.
        if self.is_lost_again && self.first_in_flight().is_some_and(|first| first.seq <= self.in_doubt.through) {
            return RouteStatus::Gone { through: self.in_doubt.through };
        }

        let has_repair_failed = self.is_first_lost && self.probing.has_repair_timed_out(now);
        if !has_repair_failed {
            return RouteStatus::Open;
        }
        match self.first_in_flight() {
            Some(first) if self.has_gap => RouteStatus::Blocked { seq: first.seq },
            // A target that acknowledges the retransmissions has the copy, and waits for a subscriber.
            Some(_) if has_lasted(self.last_acknowledgement, RELIABLE_GIVE_UP_MS) => ALL_GONE,
            _ => RouteStatus::Open,
        }
    }

    /// Returns true if a probe must be sent now.
    pub(super) fn take_probe(&mut self, now: Time) -> bool {
        let Some(sent) = self.first_in_flight().and_then(|copy| copy.sent) else { return false };
        self.probing.take_due(sent, self.window.timeout_micros(), now)
    }

    /// Returns the oldest copy, if it is in flight.
    pub(super) fn first_in_flight(&self) -> Option<&UnackedCopy> {
        if self.in_flight_count > 0 { self.copies.front() } else { None }
    }

    /// Marks the copies from `at` on as not in flight.
    pub(super) fn rewind(&mut self, at: usize) {
        self.in_flight_count = self.in_flight_count.min(at);
        self.in_flight_bytes = self.copies.iter().take(self.in_flight_count).map(|copy| copy.bytes).sum();
    }

    /// Returns the next copy to send: a missing first one, or one that fits the limits for bytes in flight.
    pub(super) fn next(&mut self, now: Time) -> Option<(&UnackedCopy, Step)> {
        if now < self.not_before {
            return None;
        }
        if std::mem::take(&mut self.is_first_lost) {
            return self.transmit(0, now);
        }
        // One copy may always be in flight, even if it is larger than the window.
        if let Some(first) = self.first_in_flight() {
            let bytes = self.copies.get(self.in_flight_count)?.bytes;
            if self.in_flight_bytes + bytes > self.window.bytes()
                || self.in_flight_bytes - first.bytes >= self.flight_limit.bytes()
            {
                return None;
            }
        }
        self.transmit(self.in_flight_count, now)
    }

    /// Returns the next unsent copy up to message `seq`, ignoring the limits for bytes in flight. Returns `None` while
    /// the target is unreachable or copies await retransmission.
    pub(super) fn next_through(&mut self, seq: u64, now: Time) -> Option<(&UnackedCopy, Step)> {
        let is_new = self.copies.get(self.in_flight_count).is_some_and(|copy| copy.seq <= seq && copy.sent.is_none());
        if is_new && self.unreachable_since.is_none() { self.transmit(self.in_flight_count, now) } else { None }
    }

    /// Marks the copy at index `at` as sent, and returns it with its additional fields.
    fn transmit(&mut self, at: usize, now: Time) -> Option<(&UnackedCopy, Step)> {
        if self.in_flight_count == 0 {
            self.forget_loss(now);
        }
        let previous_seq = at.checked_sub(1).and_then(|index| self.copies.get(index)).map(|copy| copy.seq);
        let copy = self.copies.get_mut(at)?;
        // If the distance does not fit its field, the copy waits until it is the first one.
        let back = match previous_seq {
            Some(previous_seq) => u32::try_from(copy.seq - previous_seq).ok()?,
            None => 0,
        };
        if at == self.in_flight_count {
            self.in_flight_count += 1;
            self.in_flight_bytes += copy.bytes;
        }
        copy.is_retransmission = copy.sent.is_some();
        copy.sent = Some(now);
        copy.delivered_before = self.delivered;
        self.newest_sent = self.newest_sent.max(copy.seq);
        let incarnation = if copy.seq <= self.in_doubt.through { self.in_doubt.incarnation } else { self.incarnation };
        Some((copy, Step { back, incarnation }))
    }
}
