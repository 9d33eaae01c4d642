//! Sending side of reliable delivery between brokers. It keeps each message that has entered at this broker, and
//! retransmits it until all its target brokers have acknowledged it.
//!
//! A target's window limits its unacknowledged copies, and publishers wait for it in turn (`waiters`). The copies are
//! sent in sequence, as fast as the path delivers them (`flight_limit`). A copy is retransmitted only on evidence: a
//! new first hop, a report of a full lane, or a probe that has arrived without it (`probing`).
//!
//! If a target begins a new incarnation or is unreachable for too long, its copies are returned as [`Orphan`]s. The
//! caller redirects orphans for a queue group to another member.

use std::collections::BTreeMap;
use std::fmt;

use hashbrown::HashMap;
use smallvec::SmallVec;

use super::Budget;
use crate::limits::{RELIABLE_IDLE_MS, RELIABLE_KEPT_BYTES_MAX};
use crate::mesh::edge::EdgeKey;
use crate::mesh::routes::BrokerIndex;
use crate::name::QueueGroup;
use crate::quota::memory::Trim as _;
use crate::time::Time;

mod flight_limit;
mod held;
mod probing;
mod returned;
mod sending;
mod sequence_map;
mod target;
mod waiters;

use sequence_map::SequenceMap;
use target::{DoneCopy, Target, UnackedCopy};

/// Queue groups with a member at one target.
pub type Groups = SmallVec<[QueueGroup; 1]>;

/// First hop towards a target. A new bridge of the same edge counts as a new path, since the copies on the old one are
/// lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FirstHop {
    /// The edge.
    pub edge: EdgeKey,
    /// Number of the bridge of that edge.
    pub bridge: u64,
}

/// Route to a target.
#[derive(Clone, Copy, Debug)]
pub struct Route {
    /// The first hop.
    pub first_hop: FirstHop,
    /// Round-trip time by the costs of its edges, in milliseconds.
    pub round_trip_ms: u64,
}

/// Target of a message.
#[derive(Clone, Debug)]
pub struct MessageTarget {
    /// The broker.
    pub broker: BrokerIndex,
    /// Queue groups with a member at this broker.
    pub groups: Groups,
    /// True if there are plain subscribers at this broker.
    pub has_plain_subscribers: bool,
    /// True if the receipt waits for this target.
    pub counts_for_receipt: bool,
    /// Incarnation of the broker, or zero if it is unknown.
    pub incarnation: u64,
    /// Path to the broker, or `None` if there is none.
    pub first_hop: Option<FirstHop>,
}

/// Additional fields of one copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Step {
    /// Distance to the previous message that this target may not have, or zero if there is none.
    pub back: u32,
    /// Incarnation of the target, or zero if it is unknown. The target does not deliver a copy with zero, and only
    /// responds with its incarnation. A copy for a store keeps the incarnation to which it was first sent.
    pub incarnation: u64,
}

impl Step {
    /// Returns true if a correct origin can send this step with the sequence number `seq`.
    #[must_use]
    pub fn is_possible_for(self, seq: u64) -> bool {
        super::incoming::is_possible(seq, self.back)
    }
}

/// Copy to send now.
#[derive(Clone, Debug)]
pub struct Sending<M> {
    /// Sequence number.
    pub seq: u64,
    /// The target.
    pub target: BrokerIndex,
    /// Queue groups with a member at the target.
    pub groups: Groups,
    /// Additional fields.
    pub step: Step,
    /// The message.
    pub message: M,
    /// True if the copy was sent before.
    pub is_retransmission: bool,
}

/// Result of [`Outgoing::accept`].
#[derive(Debug)]
pub struct Accepted<M> {
    /// Sequence number of the message.
    pub seq: u64,
    /// Fields of the copies that must be sent now, in the order of the targets. [`Outgoing::due`] returns the remaining
    /// copies later.
    pub steps: SmallVec<[Option<Step>; 4]>,
    /// Copies of earlier messages, which must be sent first.
    pub earlier: Vec<Sending<M>>,
}

/// Copy whose target is gone, or has no member of a queue group any more.
#[derive(Clone, Debug)]
pub struct Orphan<M> {
    /// The message.
    pub message: M,
    /// Size that counts against limits.
    pub bytes: usize,
    /// Queue groups that need another member.
    pub groups: Groups,
    /// True if plain subscribers at the target miss the message.
    pub has_plain_subscribers: bool,
    /// True if subscribers other than observers miss the message.
    pub counts_for_receipt: bool,
    /// Receipt to pass to [`Outgoing::accept`] with a replacement. The caller must then call [`Outgoing::release`].
    pub receipt: Receipt,
}

/// Receipt for a waiting publisher. The default one has no publisher.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Receipt(u64);

/// Result of a receipt whose copies are all acknowledged or abandoned.
#[derive(Debug, PartialEq, Eq)]
pub struct Finished<R> {
    /// The waiting publisher.
    pub to: R,
    /// Number of targets reached.
    pub targets: u32,
}

/// Acknowledgement that a target has sent.
#[derive(Clone, Copy, Debug)]
pub struct ReceivedAck {
    /// Incarnation of the target.
    pub incarnation: u64,
    /// Sequence number up to which the target has all messages.
    pub through: u64,
    /// True if later messages have arrived there, but not the next one.
    pub gap: bool,
}

/// Reason why an acknowledgement had no effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AckError {
    /// No message was ever sent to this broker.
    #[error("the broker is not a target of this message")]
    NoTarget,
    /// The acknowledgement is from an earlier incarnation of the broker.
    #[error("the broker has started a new incarnation since")]
    Stale,
    /// The acknowledgement covers a message that was never sent to this broker.
    #[error("the message was never sent to this broker")]
    NeverSent,
}

/// Copies that are due now.
#[derive(Debug)]
pub struct Due<M> {
    /// Copies to send, in sequence. Copies of the same message should share a frame.
    pub sendings: Vec<Sending<M>>,
    /// Abandoned copies, with their targets.
    pub orphans: Vec<(BrokerIndex, Orphan<M>)>,
    /// Targets that need a probe with the current time, sent after the copies. [`Outgoing::echoed`] handles the echo.
    pub probes: Vec<BrokerIndex>,
}

impl<M> Default for Due<M> {
    fn default() -> Self {
        Self { sendings: Vec::new(), orphans: Vec::new(), probes: Vec::new() }
    }
}

/// Load of one target, for status output.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Snapshot {
    /// The target.
    pub target: BrokerIndex,
    /// Bytes that were sent and are not acknowledged.
    pub in_flight_bytes: usize,
    /// Bytes that may be unacknowledged.
    pub window_bytes: usize,
    /// Number of unacknowledged messages, including those not sent yet.
    pub unacknowledged: usize,
    /// Size of these messages, in bytes.
    pub unacknowledged_bytes: usize,
    /// Age of the oldest of these messages, in microseconds.
    pub oldest_micros: u64,
}

/// Message with at least one outstanding copy.
#[derive(Debug)]
struct Unacknowledged<M> {
    message: M,
    bytes: usize,
    /// Number of copies that are neither acknowledged nor abandoned.
    outstanding_copies: u32,
    receipt: Receipt,
    /// Targets whose copies had to wait, if the message has several.
    unsent: Vec<(BrokerIndex, FirstHop)>,
}

/// State of a receipt whose publisher still waits.
#[derive(Debug)]
struct OpenReceipt<R> {
    to: R,
    /// Number of references that keep the receipt open.
    copies: u32,
    /// Number of targets that the message has reached, or may still reach.
    targets: u32,
}

/// Messages of one tenant and class that have entered at this broker.
#[derive(Debug)]
pub struct Outgoing<M, R> {
    newest_seq: u64,
    unacknowledged: SequenceMap<Unacknowledged<M>>,
    receipts: HashMap<u64, OpenReceipt<R>>,
    newest_receipt: u64,
    targets: BTreeMap<BrokerIndex, Target>,
    kept_bytes: usize,
}

impl<M, R> Default for Outgoing<M, R> {
    fn default() -> Self {
        Self {
            newest_seq: 0,
            unacknowledged: SequenceMap::default(),
            receipts: HashMap::new(),
            newest_receipt: 0,
            targets: BTreeMap::new(),
            kept_bytes: 0,
        }
    }
}

impl<M: Clone, R> Outgoing<M, R> {
    /// Returns true if every message is acknowledged or abandoned.
    pub fn is_idle(&self) -> bool {
        self.unacknowledged.is_empty()
    }

    /// Returns the size of the kept messages, in bytes.
    pub const fn kept_bytes(&self) -> usize {
        self.kept_bytes
    }

    /// Returns the size of all copies for a target, and of its window, in bytes.
    #[must_use]
    pub fn load(&self, broker: BrokerIndex) -> Option<(usize, usize)> {
        self.targets.get(&broker).map(|target| (target.bytes, target.window.bytes()))
    }

    /// Returns the load of every target with unacknowledged messages.
    pub fn snapshots(&self, now: Time) -> impl Iterator<Item = Snapshot> + '_ {
        self.targets.iter().filter_map(move |(broker, target)| {
            let oldest = target.copies.front()?;
            Some(Snapshot {
                target: *broker,
                in_flight_bytes: target.in_flight_bytes,
                window_bytes: target.window.bytes(),
                unacknowledged: target.copies.len(),
                unacknowledged_bytes: target.bytes,
                oldest_micros: now.micros_since(oldest.accepted_at),
            })
        })
    }

    /// Returns true if messages were recently sent to a broker.
    #[must_use]
    pub fn is_target(&self, broker: BrokerIndex) -> bool {
        self.targets.contains_key(&broker)
    }

    /// Returns true if the windows of all targets have capacity for a message of `bytes`. A target without copies
    /// accepts one message of any size.
    #[must_use]
    pub fn has_capacity(&self, brokers: impl IntoIterator<Item = BrokerIndex>, bytes: usize, budget: &Budget) -> bool {
        let fits = |broker| self.targets.get(&broker).is_none_or(|target| target.fits(bytes, 0));
        self.may_keep(bytes) && budget.fits(bytes) && brokers.into_iter().all(fits)
    }

    /// Returns true if the limit for all targets together allows `bytes` more.
    #[must_use]
    pub const fn may_keep(&self, bytes: usize) -> bool {
        self.kept_bytes == 0 || self.kept_bytes + bytes <= RELIABLE_KEPT_BYTES_MAX
    }

    /// Returns true if the windows of all `brokers` accept a message of `bytes` from `publisher` now. Otherwise the
    /// publisher joins the wait queue of each full window, and must retry at each tick to keep its position.
    pub fn take_turn(
        &mut self,
        publisher: u64,
        brokers: impl IntoIterator<Item = BrokerIndex>,
        bytes: usize,
        now: Time,
    ) -> bool {
        let mut has_turn = true;
        for broker in brokers {
            let Some(target) = self.targets.get_mut(&broker) else { continue };
            let ahead = target.waiters.bytes_ahead(publisher, now);
            if target.fits(bytes, ahead) {
                // A publisher that waits for a slow target must not hold up the others at a fast one.
                target.waiters.leave(publisher);
            } else {
                target.waiters.wait(publisher, bytes, now);
                has_turn = false;
            }
        }
        has_turn
    }

    /// Widens the window of an unresponsive broker, so that it accepts a message of `bytes` from `publisher`. When the
    /// broker responds again, half of the acknowledged bytes become available to publishers, and the other half narrows
    /// the window again.
    pub fn overdraw(&mut self, broker: BrokerIndex, publisher: u64, bytes: usize) {
        if let Some(target) = self.targets.get_mut(&broker) {
            target.waiters.leave(publisher);
            target.overdraft = (target.bytes + bytes).saturating_sub(target.window.bytes()).max(target.overdraft);
        }
    }

    /// Returns the size in bytes of the copies that a broker has not acknowledged, and the age of the oldest in
    /// milliseconds.
    #[must_use]
    pub fn lag(&self, broker: BrokerIndex, now: Time) -> (usize, u64) {
        let Some(target) = self.targets.get(&broker) else { return (0, 0) };
        let Some(oldest) = target.copies.front() else { return (0, 0) };
        (target.bytes, now.micros_since(oldest.accepted_at) / 1_000)
    }

    /// Returns the round trip to a target without queues, in milliseconds.
    #[must_use]
    pub fn idle_round_trip_ms(&self, broker: BrokerIndex) -> u64 {
        self.targets.get(&broker).map_or(0, |target| target.idle_round_trip_micros() / 1_000)
    }

    /// Returns true if a copy that was accepted until the time `until` has yet to be sent to a reachable target.
    #[must_use]
    pub fn has_unsent_copies(&self, until: Time) -> bool {
        let reachable = self.targets.values().filter(|target| target.unreachable_since.is_none());
        reachable.filter_map(|target| target.copies.get(target.in_flight_count)).any(|copy| copy.accepted_at <= until)
    }

    /// Returns the target and the message of each unacknowledged copy that was accepted until the time `until`. Copies
    /// for observers and lossy subscribers do not count.
    pub fn awaited(&self, until: Time) -> impl Iterator<Item = (BrokerIndex, &M)> {
        self.targets.iter().flat_map(move |(broker, target)| {
            let copies = target.copies.iter().filter(move |copy| copy.counts_for_receipt && copy.accepted_at <= until);
            copies.filter_map(|copy| Some((*broker, &self.unacknowledged.get(copy.seq)?.message)))
        })
    }

    /// Opens a receipt for a publisher that waits for a message with `targets` targets so far.
    pub fn open_receipt(&mut self, to: R, targets: u32) -> Receipt {
        self.newest_receipt += 1;
        // The initial count of one represents the caller. It keeps the receipt open until all real copies are added.
        self.receipts.insert(self.newest_receipt, OpenReceipt { to, copies: 1, targets });
        Receipt(self.newest_receipt)
    }

    /// Keeps a receipt open until one more call of [`Self::release`].
    pub fn retain(&mut self, receipt: Receipt) {
        if let Some(waiting) = self.receipts.get_mut(&receipt.0) {
            waiting.copies = waiting.copies.saturating_add(1);
        }
    }

    /// Releases one reference to a receipt, because a copy is complete or the caller has added all copies. Returns the
    /// result after the last reference.
    pub fn release(&mut self, receipt: Receipt) -> Option<Finished<R>> {
        let waiting = self.receipts.get_mut(&receipt.0)?;
        waiting.copies = waiting.copies.saturating_sub(1);
        if waiting.copies > 0 {
            return None;
        }
        self.receipts.remove(&receipt.0).map(|waiting| Finished { to: waiting.to, targets: waiting.targets })
    }

    /// Returns the publisher that waits for a receipt.
    #[must_use]
    pub fn waiter(&self, receipt: Receipt) -> Option<&R> {
        self.receipts.get(&receipt.0).map(|waiting| &waiting.to)
    }

    /// Adds `targets` to the targets of a receipt's message.
    pub fn add_targets(&mut self, receipt: Receipt, targets: u32) {
        if let Some(waiting) = self.receipts.get_mut(&receipt.0) {
            waiting.targets = waiting.targets.saturating_add(targets);
        }
    }

    /// Notes that one target of a receipt's message has not received it.
    pub fn subtract_target(&mut self, receipt: Receipt) {
        if let Some(waiting) = self.receipts.get_mut(&receipt.0) {
            waiting.targets = waiting.targets.saturating_sub(1);
        }
    }

    /// Accepts a message for the targets in `wanted`. A message without targets gets a number but is not kept, since no
    /// acknowledgement would arrive for it.
    pub fn accept(
        &mut self,
        message: M,
        bytes: usize,
        wanted: &[MessageTarget],
        receipt: Receipt,
        budget: &Budget,
        now: Time,
    ) -> Accepted<M> {
        self.newest_seq += 1;
        let seq = self.newest_seq;
        let mut accepted = Accepted { seq, steps: SmallVec::new(), earlier: Vec::new() };
        if wanted.is_empty() {
            return accepted;
        }

        let copies = u32::try_from(wanted.len()).unwrap_or(u32::MAX);
        let awaited_copies =
            u32::try_from(wanted.iter().filter(|target| target.counts_for_receipt).count()).unwrap_or(u32::MAX);
        self.kept_bytes += bytes;
        budget.reserve(bytes);
        if let Some(waiting) = self.receipts.get_mut(&receipt.0) {
            waiting.copies = waiting.copies.saturating_add(awaited_copies);
        }
        // Note the copies that must wait, so that they can later share a frame with a copy over the same first hop.
        let mut unsent = Vec::new();
        for target in wanted {
            let step = self.targets.entry(target.broker).or_default().add(seq, bytes, target, now);
            if step.is_none()
                && wanted.len() > 1
                && let Some(first_hop) = target.first_hop
            {
                unsent.push((target.broker, first_hop));
            }
            accepted.steps.push(step);
        }
        let has_unsent = !unsent.is_empty();
        self.unacknowledged.push(seq, Unacknowledged { message, bytes, outstanding_copies: copies, receipt, unsent });
        if has_unsent {
            self.release_with_sent_copies(&mut accepted, wanted, now);
        }
        accepted
    }

    /// Handles an acknowledgement by `from`, whose incarnation must already have been passed to [`Self::restarted`].
    /// Adds the results of completed receipts to `finished`. Returns true if capacity in the window was freed.
    ///
    /// # Errors
    /// [`AckError`]. Nothing has changed in that case.
    pub fn acknowledged(
        &mut self,
        from: BrokerIndex,
        acknowledgement: ReceivedAck,
        budget: &Budget,
        now: Time,
        finished: &mut Vec<Finished<R>>,
    ) -> Result<bool, AckError> {
        let ReceivedAck { incarnation, through, gap } = acknowledgement;
        let target = self.targets.get_mut(&from).ok_or(AckError::NoTarget)?;
        if target.incarnation != 0 && incarnation < target.incarnation {
            return Err(AckError::Stale);
        }
        if through > target.newest_sent {
            return Err(AckError::NeverSent);
        }

        target.incarnation = incarnation;
        target.last_acknowledgement = now;
        let mut done = SmallVec::new();
        let freed_bytes = target.remove_through(through, now, &mut done);
        target.note_gap(gap, now);

        let kept_before = self.kept_bytes;
        for DoneCopy { seq, counts_for_receipt } in done {
            let receipt = self.copy_done(seq, counts_for_receipt);
            if let Some(result) = self.release(receipt) {
                finished.push(result);
            }
        }
        budget.release(kept_before - self.kept_bytes);
        Ok(freed_bytes > 0)
    }

    /// Notes that one copy of a message is done. Returns the receipt for it. The caller gives freed bytes back to the
    /// budget.
    fn copy_done(&mut self, seq: u64, counts: bool) -> Receipt {
        let Some(message) = self.unacknowledged.get_mut(seq) else { return Receipt::default() };
        let receipt = if counts { message.receipt } else { Receipt::default() };
        message.outstanding_copies = message.outstanding_copies.saturating_sub(1);
        if message.outstanding_copies == 0 {
            self.kept_bytes -= message.bytes;
            self.unacknowledged.remove(seq);
        }
        receipt
    }

    /// Records that a full lane on the path has dropped message `seq`. This copy and all later ones are retransmitted
    /// after a short pause.
    pub fn dropped(&mut self, seq: u64, now: Time) {
        for target in self.targets.values_mut() {
            target.overflowed(seq, now);
        }
    }

    /// Handles the echo of the probe that was sent to `from` at the time `probe`. It never acknowledges a message.
    pub fn echoed(&mut self, from: BrokerIndex, probe: Time, now: Time) {
        if let Some(target) = self.targets.get_mut(&from) {
            target.echoed(probe, now);
        }
    }

    /// Forgets targets that have been idle for [`RELIABLE_IDLE_MS`], and frees the memory that a burst has left
    /// allocated.
    pub fn sweep(&mut self, now: Time) {
        let idle = |target: &Target| {
            target.copies.is_empty() && now >= target.last_acknowledgement.plus_millis(RELIABLE_IDLE_MS)
        };
        self.targets.retain(|_, target| !idle(target));
        self.targets.values_mut().for_each(|target| target.copies.trim());
        self.unacknowledged.trim();
        self.receipts.trim();
    }
}

impl<M, R> fmt::Display for Outgoing<M, R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (broker, target) in self.targets.iter().filter(|(_, target)| !target.copies.is_empty()) {
            let first = target.copies.front().map_or(0, |copy| copy.seq);
            let copies = target.copies.len();
            let Target { incarnation, in_flight_count: sent, first_hop: way, .. } = target;
            write!(
                f,
                "to {} in incarnation {incarnation}: {copies} from {first}, {sent} under way over {way:?};",
                broker.0
            )?;
        }
        Ok(())
    }
}
