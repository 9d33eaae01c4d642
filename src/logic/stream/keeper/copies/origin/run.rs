//! Holds the sending end's state of one *run*: the series of replication batches that a stream (the *origin*) sends in
//! response to a request of a source or mirror (the *copy*).
//!
//! The state has the next batch (the *draft*) and the flow control window of unacknowledged batches. It is not stored.
//! The *mark* of a position is its digest.

use std::collections::VecDeque;
use std::fmt;
use std::ops::RangeInclusive;
use std::sync::Arc;

use bytes::Bytes;
use glocal_core::limits::{
    METERED_LEASE_MS, METERED_LINGER_MS, METERED_REFRESH_MS, RELIABLE_WINDOW_BYTES_MAX, REPLICATION_LEASE_MS,
    REPLICATION_WINDOW_BYTES_MAX,
};
use glocal_core::time::Time;

use super::history::Continuation;
use super::origin_state::KeptBounds;
use super::recount::Recount;
use super::rights::Creator;
use crate::clock::earliest;
use crate::keeper::{Address, Answer, Permissions, Quota};
use crate::limits::{COPY_IDLE_MS, COPY_LINGER_MS, COPY_PART_BYTES, COPY_WINDOW_BYTES_MIN};
use crate::protocol::{CopyBatch, INTERRUPTION, Message, Mode, Packer, Position, Request};

/// Time for which a timely confirmation counts as evidence that a link is fast, in milliseconds. A mobile link can slow
/// down at any moment.
const COPY_FAST_LINK_MS: u64 = 5_000;
/// Time for the confirmation of a batch above which the window shrinks, in milliseconds. It keeps the queues of a slow
/// link short.
const COPY_CONFIRMATION_MS: u64 = 1000;

/// Window space that a batch uses in addition to its contents, in bytes. It limits the number of batches in flight.
const BATCH_OVERHEAD_BYTES: usize = 512;

/// State of one run.
pub(in crate::keeper) struct Run {
    pub(super) number: u64,
    mode: Mode,
    pub(in crate::keeper) to: Address,
    /// Client on whose behalf the copy reads, as the latest request names it.
    pub(super) creator: Arc<Creator>,
    /// Starting position of the run, until the first batch has been sent.
    pub(super) from: Option<Continuation>,
    /// Position after the last batch, or that of the first request.
    pub(super) position: Option<Position>,
    /// Last sequence that the copy has confirmed. The consumer follows it in steps.
    pub(super) confirmed: u64,
    /// Position of the next batch. It is `None` until the consumer has moved to the beginning of the run.
    pub(super) cursor: Option<Cursor>,
    /// Count of the awaited messages that the origin still has. The first batch reports it, so that the copy can
    /// compute how many a restore has lost.
    pub(super) kept: Option<KeptBounds>,
    pub(super) draft: Draft,
    pub(super) window: Window,
    pub(super) packer: Packer,
    /// Deadline for the next batch, which is then sent even if it is empty. It is `None` if no batch is required.
    pub(super) batch_due_at: Option<Time>,
    /// Earliest time for a batch that is not full.
    pub(super) lingers_until: Time,
    pub(super) ends_at: Time,
    pub(super) reporting: Reporting,
    /// True while deletions are sent before messages, because the mirror is full.
    pub(super) sends_deletions_first: bool,
}

/// Progress of a run through the origin's messages.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Cursor {
    /// Last sequence that the run has examined.
    pub(super) through: u64,
    /// Number of matching messages after `through`.
    pub(super) unsent: u64,
    /// Number of skipped schedules up to `through` that are still pending at the consumer.
    pub(super) schedules: u64,
    /// Number of matching messages that earlier batches have carried or reported as missed.
    pub(super) accounted: u64,
    /// Number of missed messages that the consumer has not counted.
    pub(super) uncounted: u64,
    /// Number of deleted messages that may or may not have matched.
    pub(super) gaps: u64,
    /// Search that computes `uncounted` and `gaps`, while it runs.
    pub(super) recount: Option<Recount>,
}

/// Contents of the next batch.
#[derive(Default)]
pub(super) struct Draft {
    /// Permissions of the creator at the time when the draft began.
    pub(super) permissions: Option<Arc<dyn Permissions>>,
    pub(super) messages: Vec<Message>,
    pub(super) bytes: usize,
    pub(super) deleted: Vec<RangeInclusive<u64>>,
    /// True if the batch has the end of a report of deletions.
    pub(super) ends_report: bool,
    pub(super) is_full: bool,
}

/// Progress of the reports of deletions.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Reporting {
    /// Report to which `next` belongs.
    pub(super) id: u64,
    /// First sequence that is not reported. It is `None` when the report is complete.
    pub(super) next: Option<u64>,
    /// Number of messages that the report has scanned.
    pub(super) scanned: u64,
    /// Earliest time for the next report.
    pub(super) paused_until: Time,
}

/// Congestion window over the unconfirmed batches.
#[derive(Debug)]
pub(super) struct Window {
    /// Mark of the confirmed position.
    confirmed: u64,
    in_flight: VecDeque<Sent>,
    used_bytes: usize,
    size_bytes: usize,
    /// Window limit that the copy has requested.
    requested_bytes: usize,
    /// Shortest time in which a batch was confirmed, in microseconds.
    rtt_micros_min: u64,
    /// Encoded size of the largest batch that was recently confirmed in time, in bytes, and the time at which this
    /// estimate expires.
    timely_batch_bytes: usize,
    timely_batch_expiry: Time,
}

#[derive(Clone, Copy, Debug)]
struct Sent {
    /// Mark of the position after the batch.
    mark: u64,
    bytes: usize,
    /// Size on the link.
    encoded_bytes: usize,
    at: Time,
}

impl Run {
    pub(in crate::keeper) const fn is_for_marked_stream(&self) -> bool {
        self.number & Request::OF_MARKED != 0
    }

    pub(super) fn new(request: &Request, to: Address, creator: Arc<Creator>, from: Continuation, now: Time) -> Self {
        Self {
            number: request.number,
            mode: request.mode,
            to,
            creator,
            from: Some(from),
            position: request.position.clone(),
            confirmed: from.after,
            cursor: None,
            kept: None,
            draft: Draft::default(),
            window: Window::new(request),
            packer: Packer::default(),
            // The first batch is sent at once. It reports the lag, and shows that the origin is reachable.
            batch_due_at: Some(now),
            lingers_until: now,
            ends_at: now.plus_millis(REPLICATION_LEASE_MS),
            reporting: Reporting::default(),
            sends_deletions_first: request.window_bytes == Request::NO_CAPACITY,
        }
    }

    /// Handles a further request. Returns false if its position does not belong to this run.
    pub(super) fn renew(&mut self, request: &Request, creator: &Arc<Creator>, now: Time) -> bool {
        let mark = Position::checksum(request.position.as_ref());
        // The position of the first request may belong to a lost history, so it confirms nothing here.
        let has_progress = mark != self.window.confirmed;
        if has_progress {
            if !self.window.confirm(mark, now) {
                return false;
            }
            self.confirmed = request.position.as_ref().map_or(0, Position::through);
        }
        self.window.requested_bytes = requested_window_bytes(request);
        self.creator = Arc::clone(creator);
        // A copy retransmits its request if a batch is lost.
        let is_retransmission = !has_progress && self.batch_due_at.is_some();
        if self.is_metered() && !is_retransmission && self.window.in_flight.is_empty() {
            self.batch_due_at = Some(next_multiple(now, METERED_REFRESH_MS));
            self.ends_at = now.plus_millis(METERED_LEASE_MS);
        } else {
            self.batch_due_at = earliest(self.batch_due_at, Some(next_multiple(now, COPY_IDLE_MS)));
            self.ends_at = now.plus_millis(REPLICATION_LEASE_MS);
        }
        true
    }

    /// Sets the times of the next batch, after the window has counted one.
    pub(super) fn note_batch(&mut self, has_messages: bool, was_full: bool, now: Time) {
        let gathers = self.is_metered() && self.mode == Mode::Source && !was_full;
        let linger_ms = if gathers { METERED_LINGER_MS } else { COPY_LINGER_MS };
        self.lingers_until = now.plus_millis(if has_messages { linger_ms } else { 0 });
        self.batch_due_at = None;
        if self.is_metered() && !self.window.in_flight.is_empty() {
            // An idle copy on a metered edge would not notice the loss of this batch. The next one reveals it.
            self.batch_due_at = Some(now.plus_millis(2 * COPY_IDLE_MS));
        }
    }

    const fn is_metered(&self) -> bool {
        self.number & Request::METERED != 0
    }

    /// Returns true if the copy may be idle for so long that it must be notified when its run ends.
    pub(in crate::keeper) const fn may_idle_long(&self) -> bool {
        self.number & (Request::METERED | Request::CALM) != 0
    }

    /// Returns the estimated memory of the run without its draft, in bytes.
    pub(in crate::keeper) fn bytes(&self) -> usize {
        size_of::<Self>() + self.creator.bytes()
    }

    /// Returns the message that makes the copy send a new request at once.
    pub(in crate::keeper) fn interruption(&self) -> impl Iterator<Item = Answer> + use<> {
        answers(&self.to, vec![Bytes::from_static(INTERRUPTION)])
    }

    /// Returns the payloads of the next batch. [`Window::send`] must have counted it before.
    pub(super) fn encode(&mut self, batch: &CopyBatch, quota: &Quota, now: Time) -> Vec<Bytes> {
        let packs = quota.compresses && self.number & Request::TAKES_PACKED != 0;
        let part_bytes = self.window.part_bytes(now).min(quota.payload_bytes as usize);
        let packer = if packs { Some(&mut self.packer) } else { None };
        let parts = batch.encode_with(packer, part_bytes);
        if let Some(sent) = self.window.in_flight.back_mut()
            && sent.encoded_bytes == 0
        {
            sent.encoded_bytes = parts.iter().map(Bytes::len).sum();
        }
        parts
    }
}

/// Returns the messages that carry a batch.
pub(super) fn answers(to: &Address, parts: Vec<Bytes>) -> impl Iterator<Item = Answer> + use<> {
    let to = to.clone();
    parts.into_iter().map(move |part| Answer { is_delivery: true, ..Answer::plain(to.clone(), part) })
}

impl Window {
    fn new(request: &Request) -> Self {
        Self {
            confirmed: Position::checksum(request.position.as_ref()),
            in_flight: VecDeque::new(),
            used_bytes: 0,
            size_bytes: COPY_WINDOW_BYTES_MIN,
            requested_bytes: requested_window_bytes(request),
            rtt_micros_min: u64::MAX,
            timely_batch_bytes: 0,
            timely_batch_expiry: Time::default(),
        }
    }

    /// Returns true if another batch may be sent. The last batch may exceed the window, because a message may be larger
    /// than any window.
    pub(super) fn has_capacity(&self) -> bool {
        self.used_bytes < self.size_bytes.min(self.requested_bytes)
    }

    /// Returns the size of a part that arrives within a few seconds. On a fast link, batches need no parts, which would
    /// cost time.
    fn part_bytes(&self, now: Time) -> usize {
        let carried_bytes = if now < self.timely_batch_expiry { self.timely_batch_bytes } else { 0 };
        (2 * carried_bytes).max(COPY_PART_BYTES)
    }

    /// Counts a batch that has changed the position.
    pub(super) fn send(&mut self, mark: u64, contents_bytes: usize, now: Time) {
        let bytes = contents_bytes + BATCH_OVERHEAD_BYTES;
        self.used_bytes += bytes;
        self.in_flight.push_back(Sent { mark, bytes, encoded_bytes: 0, at: now });
    }

    /// Frees the batches up to a position. Returns false if no batch has this position.
    fn confirm(&mut self, mark: u64, now: Time) -> bool {
        let Some(last) = self.in_flight.iter().position(|sent| sent.mark == mark) else { return false };
        // The window grows only if it is in use, because a nearly empty window is no measure of the link.
        let is_utilised = 2 * self.used_bytes >= self.size_bytes;
        for sent in self.in_flight.drain(..=last) {
            self.used_bytes -= sent.bytes;
            let is_late = now > sent.at.plus_millis(COPY_CONFIRMATION_MS);
            if !is_late && (sent.encoded_bytes >= self.timely_batch_bytes || now >= self.timely_batch_expiry) {
                self.timely_batch_bytes = sent.encoded_bytes;
                self.timely_batch_expiry = now.plus_millis(COPY_FAST_LINK_MS);
            }
            let rtt_micros = now.micros_since(sent.at);
            self.rtt_micros_min = self.rtt_micros_min.min(rtt_micros);
            // Only a path that holds more than the usual window, without a queue, needs a larger one.
            let is_queued = rtt_micros - self.rtt_micros_min >= self.rtt_micros_min / 2;
            let bytes_max = if is_queued { REPLICATION_WINDOW_BYTES_MAX } else { RELIABLE_WINDOW_BYTES_MAX };
            if is_late || self.size_bytes > bytes_max {
                self.size_bytes = self.size_bytes.saturating_sub(sent.bytes / 2).max(COPY_WINDOW_BYTES_MIN);
            } else if is_utilised {
                self.size_bytes = (self.size_bytes + sent.bytes).min(bytes_max);
            }
        }
        self.confirmed = mark;
        true
    }
}

/// Rounds a time up to the next multiple of an interval. All idle copies thus get their responses at the same moments,
/// which lets the responses share packets and wake each broker once.
const fn next_multiple(now: Time, interval_ms: u64) -> Time {
    Time::from_millis((now.as_millis() / interval_ms + 1) * interval_ms)
}

/// Returns the window limit of a request, in which 0 means no limit.
fn requested_window_bytes(request: &Request) -> usize {
    usize::try_from(request.window_bytes).ok().filter(|bytes| *bytes > 0).unwrap_or(usize::MAX)
}

impl fmt::Debug for Run {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "run {} at {:?}, confirmed up to {}", self.number, self.cursor, self.confirmed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::COPY_BATCH_BYTES;

    /// Sends a backlog over a path for a minute. Returns the unconfirmed data at the end, rounded to MiB.
    fn window_mib(mbit_per_s: u64, rtt_ms: u64, asked_mib: u64) -> usize {
        let mut window = Window::new(&Request { window_bytes: asked_mib << 20, ..Request::default() });
        let mut confirmations = VecDeque::new();
        let mut now = Time::default();
        let mut link_free_at = now;
        while now < Time::from_millis(60_000) {
            while window.has_capacity() {
                link_free_at = link_free_at.max(now).plus_micros(8 * COPY_BATCH_BYTES as u64 / mbit_per_s);
                let confirmed_at = link_free_at.plus_millis(rtt_ms);
                window.send(confirmed_at.0, COPY_BATCH_BYTES, now);
                confirmations.push_back(confirmed_at);
            }
            now = confirmations.pop_front().unwrap();
            assert!(window.confirm(now.0, now));
        }
        (window.used_bytes + (1 << 19)) >> 20
    }

    #[test]
    fn only_a_long_and_fast_path_gets_a_large_window_and_only_within_the_budget_of_the_copy() {
        assert_eq!(window_mib(200, 600, 8), 8);
        assert_eq!(window_mib(200, 600, 3), 3);
        assert_eq!(window_mib(100, 40, 8), 2);
        assert_eq!(window_mib(1000, 1, 8), 2);
    }
}
