//! Tracks the consumers of `glocal forward`, so that the store itself can detect whether messages reach their receiver.
//!
//! A consumer belongs to a forward if a forward has created it, or has sent a status note for it. Stalls and losses are
//! derived from acknowledgements and deletions alone. A note only adds the cause, and cannot clear a stall or a loss.

use std::collections::BTreeSet;

use glocal_core::jetstream::forward::{Cause, NOTE_HEADER, NOTE_LIFETIME_MS, Note, ROOT_KEY, Sqlstate};
use glocal_core::time::Time;
use serde_json::{Value, json};

use super::consumer::Consumer;
use super::host::{Consumers, Parts};
use crate::config::AckPolicy;
use crate::keeper::publishing::headers::raw_value;
use crate::keeper::{Cache, Operation, StepError};
use crate::key::Kind;
use crate::limits::QUEUE_STUCK_MS;
use crate::rows::ForwardRow;

/// Time without progress after which a forward is stalled. A restart of a database takes less.
pub(in crate::keeper) const STALLED_MS: u64 = 120_000;
/// Time for which a loss is reported.
pub(in crate::keeper) const MISSED_REPORT_MS: u64 = 24 * 3_600_000;
/// Largest backlog of refused messages that does not count as a stall. On a quiet stream, a bad payload stays pending
/// until the next good one shows that the receiver works.
const REFUSED_MESSAGES_MAX: u64 = 9;
/// Number of deleted messages for which a late acknowledgement still cancels the loss.
const IN_FLIGHT_MAX: usize = 1024;

/// State of a forward, as its store sees it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ForwardReport {
    /// Time for which messages have waited without any progress, in milliseconds.
    pub waiting_ms: u64,
    /// True if `waiting_ms` is long enough to count as a stall.
    pub is_stalled: bool,
    /// The forward's own explanation, until it expires.
    pub note: Option<Note>,
    /// Number of messages that retention has recently deleted before they were acknowledged.
    pub missed: u64,
    /// Time since the last such deletion, in milliseconds.
    pub missed_idle_ms: u64,
    /// Number of dead letters that are still in the stream.
    pub dead: u64,
    /// Sequence of the first dead letter, if there are more than a redrive can find.
    pub unlisted_from: Option<u64>,
    /// Code with which the database has last refused a row.
    pub refused_with: Option<Sqlstate>,
}

/// Activity of a forward. It is not stored.
#[derive(Debug, Default)]
pub(super) struct Forwarding {
    /// Last note, with its expiry.
    note: Option<(Note, Time)>,
    refused_with: Option<Sqlstate>,
    /// Time of the last negative acknowledgement.
    refused_at: Option<Time>,
    /// Time of the first survey that found a backlog after the last progress.
    waiting_since: Option<Time>,
    /// Messages that were deleted after their delivery. They count as missed unless they are still acknowledged.
    in_flight: BTreeSet<u64>,
}

impl ForwardReport {
    /// Returns true if this forward must be reported to the operator.
    pub const fn needs_attention(&self) -> bool {
        self.is_stalled || self.note.is_some() || self.missed > 0 || self.dead > 0
    }
}

impl Consumers<'_> {
    /// Records the note in a pull request without a reply subject. The note is ignored unless its sender may pull.
    pub(super) fn take_forward_note(
        &mut self,
        stream: &str,
        name: &str,
        operation: &Operation,
    ) -> Result<(), StepError> {
        let Some(value) = raw_value(&operation.headers, NOTE_HEADER) else { return Ok(()) };
        let Ok(id) = self.find_consumer(stream, name, &*operation.permissions) else { return Ok(()) };
        if self.check_reader(id, operation).is_err() {
            return Ok(());
        }
        let Parts { catalog, cache, now, .. } = self.parts();
        let consumer = catalog.consumer_mut(id)?;
        if !consumer.suits_forward() {
            return Ok(());
        }
        if !consumer.belongs_to_forward() {
            // This creates the row, which marks the consumer as that of a forward.
            consumer.forward_row_mut(cache);
        }
        let note = Note::parse(value);
        let forwarding = consumer.forwarding.get_or_insert_default();
        forwarding.note = note.map(|note| (note, now.plus_millis(NOTE_LIFETIME_MS)));
        if let Some(Note { cause: Cause::Refused, sqlstate }) = note {
            forwarding.refused_with = sqlstate;
        }
        Ok(())
    }
}

impl Consumer {
    pub(super) fn belongs_to_forward(&self) -> bool {
        self.row.forward.is_some() || (self.row.config.metadata.contains_key(ROOT_KEY) && self.suits_forward())
    }

    /// Returns false for watchers and other consumers that no forward can use. Their clients must not raise its alarms.
    fn suits_forward(&self) -> bool {
        let config = &self.row.config;
        config.is_durable() && config.ack_policy == AckPolicy::Explicit && !config.is_push() && self.row.copy.is_none()
    }

    fn forward_row(&self) -> ForwardRow {
        self.row.forward.as_deref().copied().unwrap_or_default()
    }

    /// Returns the row for a change that the next commit stores.
    fn forward_row_mut(&mut self, cache: &mut Cache) -> &mut ForwardRow {
        self.touch(Kind::Consumer, 0, cache);
        self.row.forward.get_or_insert_default()
    }

    pub(super) fn record_progress(&mut self) {
        if let Some(forwarding) = &mut self.forwarding {
            forwarding.waiting_since = None;
        }
    }

    pub(super) fn record_forwarded(&mut self, seq: u64, cache: &mut Cache) {
        self.record_progress();
        let Some(forwarding) = &mut self.forwarding else { return };
        if forwarding.in_flight.remove(&seq) {
            let row = self.forward_row_mut(cache);
            row.missed = row.missed.saturating_sub(1);
        }
    }

    pub(super) fn record_refusal(&mut self, now: Time) {
        if let Some(forwarding) = &mut self.forwarding {
            forwarding.refused_at = Some(now);
        }
    }

    /// Counts a message that retention deletes, if the consumer's forward has not finished it. Must be called before
    /// the consumer drops the message.
    pub(super) fn count_missed(&mut self, seq: u64, is_match: bool, clock_ns: u64, cache: &mut Cache) {
        if !self.belongs_to_forward() {
            return;
        }
        let open = self.open().get(&seq).copied();
        let is_pending = (is_match && seq > self.position.looked) || self.has_chosen(seq);
        let unlisted = if is_match { self.forward_row().unlisted_deleted_with(seq) } else { 0 };
        let missed = u64::from(is_pending || open.is_some()) + unlisted;
        if missed == 0 {
            return;
        }
        let row = self.forward_row_mut(cache);
        row.unlisted -= unlisted;
        row.missed = row.recently_missed(clock_ns) + missed;
        row.missed_ns = clock_ns;

        if open.is_some_and(|open| open.phase.is_active()) {
            let in_flight = &mut self.forwarding.get_or_insert_default().in_flight;
            in_flight.insert(seq);
            if in_flight.len() > IN_FLIGHT_MAX {
                in_flight.pop_first();
            }
        }
    }

    /// Counts a dead letter that the consumer drops from its list because the list is full.
    pub(super) fn count_unlisted(&mut self, seq: u64, cache: &mut Cache) {
        if !self.belongs_to_forward() {
            return;
        }
        let row = self.forward_row_mut(cache);
        let is_first = row.unlisted == 0;
        row.unlisted_first = if is_first { seq } else { row.unlisted_first.min(seq) };
        row.unlisted_last = if is_first { seq } else { row.unlisted_last.max(seq) };
        row.unlisted += 1;
    }

    /// Resets the count of unlisted dead letters after a seek or a purge, which also clears the listed ones.
    pub(super) fn forget_unlisted(&mut self, cache: &mut Cache) {
        if self.forward_row().unlisted > 0 {
            self.forward_row_mut(cache).unlisted = 0;
        }
    }

    /// Returns the member `glocal_forward` of the consumer's info.
    pub(in crate::keeper) fn forward_info(&self) -> Option<Value> {
        if self.belongs_to_forward() { Some(json!({ "missed": self.forward_row().missed })) } else { None }
    }

    /// Returns the state of the consumer's forward, if it has one.
    pub(in crate::keeper) fn survey_forward(&mut self, now: Time, clock_ns: u64) -> Option<ForwardReport> {
        if !self.belongs_to_forward() {
            return None;
        }
        let row = self.forward_row();
        let backlog = self.pending() + self.unacknowledged();
        let has_tried_all = self.pending() == 0;
        let is_paused = self.row.config.pause_ns() > clock_ns;
        let timeout_ms = STALLED_MS.max(self.row.config.lease_ns(1) / 1_000_000);

        let forwarding = self.forwarding.get_or_insert_default();
        if backlog > 0 && !is_paused {
            forwarding.waiting_since.get_or_insert(now);
        } else {
            forwarding.waiting_since = None;
        }
        let waiting_ms = forwarding.waiting_since.map_or(0, |since| now.micros_since(since) / 1000);
        let is_retrying = forwarding.refused_at.is_some_and(|at| now < at.plus_millis(QUEUE_STUCK_MS));
        let may_be_bad_payloads = is_retrying && has_tried_all && backlog <= REFUSED_MESSAGES_MAX;
        Some(ForwardReport {
            waiting_ms,
            is_stalled: waiting_ms >= timeout_ms && !may_be_bad_payloads,
            note: forwarding.note.filter(|(_, expiry)| now < *expiry).map(|(note, _)| note),
            missed: row.recently_missed(clock_ns),
            missed_idle_ms: row.missed_idle_ms(clock_ns),
            dead: self.phases.dead.len() as u64 + row.unlisted,
            unlisted_from: if row.unlisted > 0 { Some(row.unlisted_first) } else { None },
            refused_with: forwarding.refused_with,
        })
    }
}

impl ForwardRow {
    /// Returns the time since the last loss. It is an absolute difference, so that a loss that was recorded while the
    /// clock was far ahead is not reported forever.
    const fn missed_idle_ms(&self, clock_ns: u64) -> u64 {
        clock_ns.abs_diff(self.missed_ns) / 1_000_000
    }

    const fn recently_missed(&self, clock_ns: u64) -> u64 {
        if self.missed_idle_ms(clock_ns) < MISSED_REPORT_MS { self.missed } else { 0 }
    }

    /// Returns the number of unlisted dead letters that are known to be gone when retention reaches a sequence.
    fn unlisted_deleted_with(&self, seq: u64) -> u64 {
        if seq >= self.unlisted_last { self.unlisted } else { self.unlisted.min((seq == self.unlisted_first).into()) }
    }
}
