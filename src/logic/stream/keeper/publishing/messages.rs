//! Appends single messages to a stream and deletes them, and keeps the index, the usage and the consumers consistent
//! with that.

use std::sync::Arc;

use glocal_core::jetstream::ApiError;

use crate::config::Retention;
use crate::keeper::bounds::ledger::Resource;
use crate::keeper::gate::Admission;
use crate::keeper::state::cache::READ_BYTES_PER_COST;
use crate::keeper::state::catalog::{Spared, Stream};
use crate::keeper::{Keeper, Owner, StepError, StreamId};
use crate::key::Kind;
use crate::rows::{Entry, INDEX_BLOCK, Pending, StateRow};

/// Number of messages that a sequential reader requests from the store at once.
pub(in crate::keeper) const READ_AHEAD: u64 = 256;
/// Lower bound for the size of a stored message, in bytes. A new message of `n` bytes therefore evicts at most `n /
/// BYTES_PER_TRIM` older messages.
const BYTES_PER_TRIM: u64 = 30;
/// Value of a schedule row without an author. The caller then adds the author, or marks the row as an expiry.
const UNSIGNED_SCHEDULE: u8 = 0;

/// Cause of a message's deletion.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::keeper) enum DeletedBy {
    /// A client has finished, replaced or deleted the message.
    Client,
    /// A limit of size, count or age has evicted the message. A forward that has not sent the message yet loses it.
    Retention,
}

impl Keeper {
    pub(in crate::keeper) fn state(&self, stream: StreamId) -> Result<StateRow, ApiError> {
        Ok(self.catalog.stream(stream)?.state)
    }

    /// Returns the state of a stream for a change that the next commit stores.
    pub(in crate::keeper) fn state_mut(&mut self, stream: StreamId) -> Result<&mut StateRow, ApiError> {
        self.cache.touch(stream.key(Kind::State, 0, 0));
        Ok(&mut self.catalog.stream_mut(stream)?.state)
    }

    /// Returns the index entry of a message, or `None` if there is no such message.
    pub(in crate::keeper) fn entry(&self, stream: StreamId, seq: u64) -> Result<Option<&Entry>, StepError> {
        let state = self.state(stream)?;
        // After a purge, the index still has entries before the first sequence.
        let block = if (state.first..=state.last).contains(&seq) { self.cache.block(stream, seq)? } else { &[] };
        Ok(block.binary_search_by_key(&seq, |entry| entry.seq).ok().and_then(|index| block.get(index)))
    }

    /// Returns the entries of the next messages from a sequence on, at most one block. The result is empty at the end.
    pub(in crate::keeper) fn entries(&self, stream: StreamId, from: u64) -> Result<&[Entry], StepError> {
        let state = self.state(stream)?;
        self.cache.entries(stream, from.max(state.first), state.last)
    }

    /// Stores a message, and returns its sequence. `template` has the index entry's fields that the message lacks.
    pub(in crate::keeper) fn append(&mut self, admission: &Admission, template: Entry) -> Result<u64, StepError> {
        let stream = admission.stream();
        let message = admission.message();
        let seq = self.state(stream)?.last + 1;
        let ns = message.ns;
        let bytes = message.size();
        // The new entry is added to an existing block, which must be in the cache before the step's first change.
        if seq % INDEX_BLOCK != 0 {
            self.cache.block(stream, seq)?;
        }
        if self.catalog.stream(stream)?.is_loaded {
            self.record_resumption(stream)?;
        }
        self.pay(admission);
        self.catalog.resize(stream, self.state(stream)?.bytes + bytes);
        let state = self.state_mut(stream)?;
        if state.messages == 0 {
            state.first_ns = ns;
        }
        state.last = seq;
        state.last_ns = ns;
        state.messages += 1;
        state.bytes += bytes;
        let tenant = &mut self.catalog.tenant;
        tenant.messages += 1;
        tenant.bytes += bytes;

        self.cache.put(stream.key(Kind::Message, seq, 0), Some(message.encode()));
        self.index(stream, Entry { seq, ns, bytes, subject: Arc::clone(&message.subject), ..template })?;
        self.consumers().announce(stream, seq, &message.subject);

        let stored = self.catalog.stream_mut(stream)?;
        let retention = stored.row.config.retention;
        let is_visible = stored.row.is_visible();
        if stored.row.config.republish.is_some() && !stored.row.is_closed() {
            lower(&mut stored.republish_from, seq);
        }
        // The next steps delete the message if no consumer wants it, and older ones if the stream is over a limit.
        if retention == Retention::Interest {
            self.check_from(stream, seq)?;
        }
        self.agenda.unsettle(stream, bytes / BYTES_PER_TRIM);
        self.charge_backlog(stream, admission.writer(), seq, bytes);
        self.charge_writer(stream, message);
        // A quarantined message can have the subject of a retained value, and must not reach other stores as one.
        if is_visible {
            self.note_appended(message);
        }
        Ok(seq)
    }

    /// Writes an index entry, and the row of its schedule.
    pub(in crate::keeper) fn index(&mut self, stream: StreamId, entry: Entry) -> Result<(), ApiError> {
        if entry.due_ns != 0 {
            self.cache.put(stream.key(Kind::Schedule, entry.due_ns, entry.seq), Some(vec![UNSIGNED_SCHEDULE]));
            lower(&mut self.state_mut(stream)?.schedule_ns, entry.due_ns);
        }
        self.cache.put_entry(stream, entry.seq, Some(entry));
        Ok(())
    }

    /// Reads all rows that [`Self::remove`] needs. A step calls this first if it makes other changes before the
    /// removal.
    pub(in crate::keeper) fn prepare_removal(
        &mut self,
        stream: StreamId,
        seq: u64,
    ) -> Result<Option<Entry>, StepError> {
        let state = self.state(stream)?;
        let Some(entry) = self.entry(stream, seq)?.cloned() else { return Ok(None) };
        // The results are not needed here. Each call only loads its rows into the cache, or stops the step.
        if seq == state.first {
            self.entries(stream, seq + 1)?;
        }
        if seq < state.unrecorded {
            self.subject_in_sequence(stream, &entry)?;
        }
        self.prepare_uncount(stream, seq)?;
        self.is_schedule(stream, &entry)?;
        self.payer_of(stream, &entry)?;
        Ok(Some(entry))
    }

    /// Deletes a message, for all consumers too. Returns false if there is no such message.
    pub(in crate::keeper) fn remove(&mut self, stream: StreamId, seq: u64) -> Result<bool, StepError> {
        self.remove_by(stream, seq, DeletedBy::Client)
    }

    /// Deletes a message like [`Self::remove`], but with the given cause.
    pub(in crate::keeper) fn remove_by(
        &mut self,
        stream: StreamId,
        seq: u64,
        by: DeletedBy,
    ) -> Result<bool, StepError> {
        let mut state = self.state(stream)?;
        let Some(entry) = self.prepare_removal(stream, seq)? else { return Ok(false) };
        let is_schedule = self.is_schedule(stream, &entry)?;
        if let Some(writer) = self.payer_of(stream, &entry)? {
            self.ledger.credit_up_to(writer, Resource::Retained, entry.bytes);
        }
        if seq == state.first {
            let next = self.entries(stream, seq + 1)?.first();
            state.first = next.map_or(state.last + 1, |next| next.seq);
            state.first_ns = next.map_or(0, |next| next.ns);
        }
        state.messages = self.cache.lowered(state.messages, 1);
        state.bytes = self.cache.lowered(state.bytes, entry.bytes);
        self.catalog.resize(stream, state.bytes);
        *self.state_mut(stream)? = state;

        let tenant = &mut self.catalog.tenant;
        tenant.messages = self.cache.lowered(tenant.messages, 1);
        tenant.bytes = self.cache.lowered(tenant.bytes, entry.bytes);
        let Stream { spared, .. } = self.catalog.stream_mut(stream)?;
        if seq < spared.end {
            spared.messages -= 1;
            spared.bytes -= entry.bytes;
        }
        if seq < state.unrecorded {
            self.unrecord(stream, &entry)?;
        }
        self.delete_rows(stream, &entry)?;

        // Long requests have counted messages in earlier steps, and their counts must stay exact.
        for count in self.aside.counts() {
            self.cache.visit(1);
            count.note_removed(stream, &entry);
        }
        self.remove_from_scans(stream, Some(&entry));
        self.consumers().withdraw(stream, &entry, is_schedule, by);
        Ok(true)
    }

    /// Deletes the rows of a message.
    pub(in crate::keeper) fn delete_rows(&mut self, stream: StreamId, entry: &Entry) -> Result<(), ApiError> {
        self.cache.cost += entry.bytes / READ_BYTES_PER_COST;
        self.cache.put_entry(stream, entry.seq, None);
        self.cache.put(stream.key(Kind::Message, entry.seq, 0), None);
        if entry.due_ns != 0 {
            self.cache.put(stream.key(Kind::Schedule, entry.due_ns, entry.seq), None);
            if self.catalog.stream(stream)?.row.config.allow_msg_schedules {
                self.cache.put(super::schedule::credential_key(stream, entry.seq), None);
            }
        }
        self.uncount(stream, entry)
    }

    /// Deletes all messages at once. Later steps delete their rows. Rows of subjects do not change.
    pub(in crate::keeper) fn remove_all(&mut self, stream: StreamId) -> Result<(), ApiError> {
        self.catalog.resize(stream, 0);
        self.credit_all_writers(stream);
        let state = self.state_mut(stream)?;
        let old = *state;
        *state = StateRow { first: old.last + 1, first_ns: 0, messages: 0, bytes: 0, ..old };
        lower(&mut state.unswept, old.first);
        self.catalog.stream_mut(stream)?.spared = Spared::default();
        let tenant = &mut self.catalog.tenant;
        tenant.messages = self.cache.lowered(tenant.messages, old.messages);
        tenant.bytes = self.cache.lowered(tenant.bytes, old.bytes);

        for consumer in self.catalog.consumers_of_mut(stream) {
            consumer.note_cleared(old.first, old.last, &mut self.cache);
            // A consumer with a start sequence can be ahead of its stream, and must stay there.
            consumer.restart(old.last.max(consumer.position.looked), Pending::default(), &mut self.cache);
            self.agenda.wake(Owner::Consumer(consumer.id), self.now);
        }
        for count in self.aside.counts() {
            count.note_cleared(stream);
        }
        self.remove_from_scans(stream, None);
        self.agenda.wake(Owner::Stream(stream), self.now);
        Ok(())
    }
}

/// Lowers `bound` to `value` if `value` is smaller. A bound of 0 means unset, and is always replaced.
pub(in crate::keeper) const fn lower(bound: &mut u64, value: u64) {
    if *bound == 0 || value < *bound {
        *bound = value;
    }
}
