//! Charges each retained MQTT message to its writer, for every protocol, and whether or not sessions are stored.
//!
//! The gate names the writer in the header [`WRITER_HEADER`]. Deleting a message therefore credits its original writer,
//! even if another client replaces it. After a restart, the messages are counted in the background.
//!
//! A message of an earlier release may lack the header. It has no owner, and counts only towards the total limit.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use glocal_core::access::bundle::MqttTerms;
use glocal_core::jetstream::ApiError;
use glocal_core::mqtt::{RETAINED_PREFIX, RETAINED_STREAM};
use glocal_core::outcome::StoreResource;

use super::bounds::ledger::{AccountId, Ledger, Resource};
use super::publishing::headers::{raw_value, without};
use super::publishing::messages::READ_AHEAD;
use super::state::audit::rows_of;
use super::{Keeper, MissingRows, Owner, StepError, StreamId};
use crate::key::{Key, Kind};
use crate::rows::{Entry, Stored};

/// Header with four hexadecimal numbers: the writer's account, a hash of its client id, its connection, and the
/// beginning of that connection in milliseconds. Other protocols than MQTT leave the last three 0.
pub(super) const WRITER_HEADER: &str = "Glocal-Mqtt-Writer";

/// Estimated memory of a retained message that waits for another store, without its topic, in bytes.
const PENDING_BASE_BYTES: u64 = 160;

/// Factor by which the pending values of a site may exceed the limits of retained messages. A writer at its limit can
/// thus still change each of its values during a partition.
const PENDING_LIMIT_FACTOR: u64 = 2;

/// Values that exceed their writer's share leave the limit of all retained messages, divided by this number, to the
/// other writers. Otherwise one client could fill the table with QoS 0, and have the values of all others refused.
const RESERVE_DIVISOR: u64 = 4;

/// State of the accounting of retained messages.
#[derive(Debug, Default)]
pub(super) struct Writers {
    /// True if the session store is open, also while it is taken out of the keeper.
    pub(super) has_sessions: bool,
    pub(super) terms: MqttTerms,
    /// See [`Terms::expects_mqtt`](crate::home::Terms::expects_mqtt).
    pub(super) expects_mqtt: bool,
    /// Sequences whose messages are not charged yet.
    uncounted: Range<u64>,
}

/// Value that a new retained message replaces.
#[derive(Clone, Copy)]
struct Replaced {
    writer: AccountId,
    bytes: u64,
}

/// Limit that a retained message would exceed.
struct Excess {
    reason: String,
    /// True if the writer is within its fair share, so that other writers have caused the refusal.
    is_within_share: bool,
}

/// Limits of retained messages in bytes.
#[derive(Clone, Copy, Debug)]
pub(super) struct RetainedLimits {
    pub(super) all: u64,
    pub(super) one_writer: u64,
}

/// Returns the account in the [`WRITER_HEADER`] of a header block.
pub(super) fn writer_in(headers: &[u8]) -> AccountId {
    let first = raw_value(headers, WRITER_HEADER).and_then(|value| value.split(|byte| *byte == b' ').next());
    let number = first.and_then(|first| u64::from_str_radix(std::str::from_utf8(first).ok()?, 16).ok());
    number.map_or(AccountId::NOBODY, AccountId)
}

/// Returns a part of a size.
pub(super) fn percent_of(bytes: u64, percent: u8) -> u64 {
    bytes / 100 * u64::from(percent)
}

impl Writers {
    /// Returns the state for a keeper that reads its rows again.
    pub(super) fn after_reset(self) -> Self {
        Self { has_sessions: false, uncounted: 0..0, ..self }
    }
}

impl Keeper {
    /// Begins to count the retained messages that were stored before the start.
    pub(super) fn open_writers(&mut self) {
        let state = self.catalog.stream_id(RETAINED_STREAM).and_then(|stream| self.state(stream)).ok();
        self.writers.uncounted = state.map_or(0..0, |state| state.first..state.last + 1);
        if self.has_uncounted_retained() {
            self.agenda.wake(Owner::Sessions, self.now);
        }
    }

    /// Returns true if the messages of a subject in a stream are charged to their writers.
    #[inline]
    pub(super) fn has_writers(&self, stream: StreamId, subject: &str) -> bool {
        subject.starts_with(RETAINED_PREFIX) && self.is_retained_stream(stream)
    }

    pub(super) fn is_retained_stream(&self, stream: StreamId) -> bool {
        self.catalog.stream(stream).is_ok_and(|stream| stream.row.config.name == RETAINED_STREAM)
    }

    /// Returns the size of the MQTT sessions' queues that counts towards the tenant's quota. Entries in flight can
    /// exceed the queues' limit for a while, but the excess does not reduce the capacity of streams.
    #[inline]
    pub(super) fn queued_bytes(&self) -> u64 {
        self.ledger.total(Resource::Queued).min(percent_of(self.quota.bytes, self.writers.terms.queues_percent))
    }

    pub(super) fn retained_limits(&self) -> RetainedLimits {
        let terms = self.writers.terms;
        let all = percent_of(self.quota.bytes, terms.retained_percent);
        RetainedLimits { all, one_writer: percent_of(all, terms.retained_agent_percent) }
    }

    /// Checks the limits of the writer, if a message from a client of this store is a retained message.
    #[inline]
    pub(super) fn check_writer(&mut self, stream: StreamId, message: &Stored) -> Result<(), StepError> {
        if !self.has_writers(stream, &message.subject) {
            return Ok(());
        }
        self.check_pending(message)?;
        let replaced = self.replaced_by(stream, message)?;
        let Some(excess) = self.excess_of(stream, message, replaced)? else { return Ok(()) };
        Err(self.refuse_writer(writer_in(&message.headers), excess.is_within_share, excess.reason).into())
    }

    /// Checks the limits of retained messages for a new value. Returns the message as it must be stored.
    ///
    /// Values without a writer may exceed the limits, and their devices must still be able to update them. A value that
    /// is no larger may therefore always replace an unowned value. It is then stored without a writer, too.
    ///
    /// If `may_exceed_share` is true, the value may use all capacity except the reserve of the other writers.
    pub(super) fn fit_value(
        &mut self,
        stream: StreamId,
        message: Stored,
        may_exceed_share: bool,
    ) -> Result<Stored, StepError> {
        let replaced = self.replaced_by(stream, &message)?;
        let Some(excess) = self.excess_of(stream, &message, replaced)? else { return Ok(message) };
        let writer = writer_in(&message.headers);
        if may_exceed_share {
            let all = self.retained_limits().all;
            let growth = message.size().saturating_sub(replaced.map_or(0, |old| old.bytes));
            if growth == 0 || self.state(stream)?.bytes + growth <= all - all / RESERVE_DIVISOR {
                return Ok(message);
            }
        }
        if let Some(old) = replaced
            && old.writer == AccountId::NOBODY
        {
            let unowned = Stored { headers: without(&message.headers, &[WRITER_HEADER]), ..message };
            if unowned.size() <= old.bytes {
                return Ok(unowned);
            }
        }
        Err(self.refuse_writer(writer, excess.is_within_share, excess.reason).into())
    }

    /// Returns the current value of a message's subject.
    fn replaced_by(&mut self, stream: StreamId, message: &Stored) -> Result<Option<Replaced>, StepError> {
        let Some(old_seq) = self.subject(stream, &message.subject)?.newest.last().copied() else { return Ok(None) };
        let Some(old) = self.entry(stream, old_seq)?.cloned() else { return Ok(None) };
        Ok(Some(Replaced { writer: self.writer_of(stream, &old)?, bytes: old.bytes }))
    }

    /// Returns the limit that a retained message would exceed, if there is one.
    fn excess_of(
        &self,
        stream: StreamId,
        message: &Stored,
        replaced: Option<Replaced>,
    ) -> Result<Option<Excess>, StepError> {
        let writer = writer_in(&message.headers);
        let total_growth = message.size().saturating_sub(replaced.map_or(0, |old| old.bytes));
        // A writer gets no credit for replacing the value of another.
        let own_growth = if replaced.is_some_and(|old| old.writer == writer) { total_growth } else { message.size() };

        let RetainedLimits { all, one_writer } = self.retained_limits();
        // If the operator lets one writer use more than half, no capacity is reserved for the others.
        let leaves_capacity = one_writer > all / 2 || self.ledger.admits(writer, Resource::Retained, total_growth, all);
        let exceeds_own = own_growth > 0 && self.ledger.held(writer, Resource::Retained) + own_growth > one_writer;
        let reason = if exceeds_own {
            format!(
                "this client's retained messages may have {one_writer} bytes: delete some, or raise retained_agent_percent"
            )
        } else if total_growth > 0 && (!leaves_capacity || self.state(stream)?.bytes + total_growth > all) {
            format!("all retained messages may have {all} bytes: delete some, or raise retained_percent")
        } else {
            return Ok(None);
        };

        let is_within_share = !exceeds_own && self.is_within_share(writer, Resource::Retained, total_growth, all);
        Ok(Some(Excess { reason, is_within_share }))
    }

    /// At a site, checks that there is capacity to queue a retained message or a deletion for the home. No limit may
    /// drop it later.
    pub(super) fn check_pending(&mut self, message: &Stored) -> Result<(), ApiError> {
        if self.site().is_none() || !self.writers.has_sessions {
            return Ok(());
        }
        let writer = writer_in(&message.headers);
        let bytes = message.size();
        let RetainedLimits { all, one_writer } = self.retained_limits();
        let has_capacity = self.ledger.held(writer, Resource::Pending) + bytes <= PENDING_LIMIT_FACTOR * one_writer
            && self.ledger.total(Resource::Pending) + bytes <= PENDING_LIMIT_FACTOR * all;
        let memory_bytes = pending_memory_bytes(&message.subject);
        if has_capacity && self.ledger.admits(writer, Resource::Memory, memory_bytes, self.memory_bytes_max) {
            return Ok(());
        }
        let reason = "too many retained messages of this client wait for the home: try again when the link is up";
        let is_within_share =
            self.is_within_share(writer, Resource::Pending, bytes, PENDING_LIMIT_FACTOR * one_writer.min(all))
                && self.is_within_share(writer, Resource::Memory, memory_bytes, self.memory_bytes_max);
        Err(self.refuse_writer(writer, is_within_share, reason.to_owned()))
    }

    fn refuse_writer(&mut self, writer: AccountId, is_within_share: bool, description: String) -> ApiError {
        self.refuse_account(writer, StoreResource::Retained, is_within_share);
        ApiError { description, ..ApiError::resource_limits() }
    }

    /// Charges an appended message to its writer, if it is a retained message.
    #[inline]
    pub(super) fn charge_writer(&mut self, stream: StreamId, message: &Stored) {
        if self.has_writers(stream, &message.subject) {
            self.ledger.charge(writer_in(&message.headers), Resource::Retained, message.size());
        }
    }

    /// Returns the account that was charged for a stored message, if any.
    #[inline]
    pub(super) fn payer_of(&mut self, stream: StreamId, entry: &Entry) -> Result<Option<AccountId>, StepError> {
        if self.has_writers(stream, &entry.subject) && !self.writers.uncounted.contains(&entry.seq) {
            return self.writer_of(stream, entry).map(Some);
        }
        Ok(None)
    }

    /// Returns the writer of a retained message, or [`AccountId::NOBODY`] if the message is damaged.
    fn writer_of(&mut self, stream: StreamId, entry: &Entry) -> Result<AccountId, StepError> {
        self.read_writer(stream, entry.seq, 1)
    }

    fn read_writer(&mut self, stream: StreamId, seq: u64, ahead: u64) -> Result<AccountId, StepError> {
        match self.read_for_sessions(stream, seq, ahead) {
            Ok(message) => Ok(writer_in(&message.headers)),
            Err(StepError::Refused(_)) => Ok(AccountId::NOBODY),
            Err(missing @ StepError::Missing(_)) => Err(missing),
        }
    }

    /// Credits all writers after all messages of a stream were deleted, if it is the stream of retained messages.
    pub(super) fn credit_all_writers(&mut self, stream: StreamId) {
        if self.is_retained_stream(stream) {
            self.writers.uncounted = 0..0;
            self.cache.visit(self.ledger.accounts().len());
            self.ledger.clear(Resource::Retained);
        }
    }

    /// Charges the retained messages in a tenant's rows to a ledger that does not include them yet. Messages that the
    /// background count has not reached are skipped.
    pub(super) fn recount_writers(&self, rows: &BTreeMap<Key, Bytes>, ledger: &mut Ledger) {
        let Ok(stream) = self.catalog.stream_id(RETAINED_STREAM) else { return };
        // A purge leaves rows before the first sequence for later steps.
        let first = self.state(stream).map_or(0, |state| state.first);
        let counted = rows_of(rows, Kind::Message, stream.0)
            .filter(|(key, _)| key.a >= first && !self.writers.uncounted.contains(&key.a));
        for message in counted.filter_map(|(_, value)| Stored::decode(value)) {
            ledger.charge(writer_in(&message.headers), Resource::Retained, message.size());
        }
    }

    /// Returns true if the background count has not reached all retained messages yet.
    pub(super) fn has_uncounted_retained(&self) -> bool {
        !self.writers.uncounted.is_empty()
    }

    /// Charges the next uncounted message. A damaged index stops the count.
    pub(super) fn count_retained(&mut self) -> Result<(), MissingRows> {
        let uncounted = self.writers.uncounted.clone();
        self.writers.uncounted.start = match self.count_first(&uncounted) {
            Ok(next) => next,
            Err(StepError::Refused(_)) => uncounted.end,
            Err(StepError::Missing(range)) => return Err(MissingRows(range)),
        };
        Ok(())
    }

    /// Charges the first message in a range of sequences. Returns the sequence after it.
    fn count_first(&mut self, range: &Range<u64>) -> Result<u64, StepError> {
        let stream = self.catalog.stream_id(RETAINED_STREAM)?;
        let first = self.entries(stream, range.start)?.first().filter(|entry| range.contains(&entry.seq));
        let Some((seq, bytes)) = first.map(|entry| (entry.seq, entry.bytes)) else { return Ok(range.end) };
        let writer = self.read_writer(stream, seq, READ_AHEAD.min(range.end - seq))?;
        self.ledger.charge(writer, Resource::Retained, bytes);
        Ok(seq + 1)
    }
}

/// Returns the estimated memory of a retained message that waits for another store, in bytes.
pub(super) const fn pending_memory_bytes(name: &str) -> u64 {
    PENDING_BASE_BYTES + name.len() as u64
}
