//! Keeps the message queues of all MQTT sessions in a store, and charges their entries to the receivers. Each entry is
//! a stored row, and only the counts are in memory.
//!
//! ```text
//!   first           cursor       sent                    next
//!     │  in flight    │  to resend │       waiting         │
//! ```
//!
//! Any part may have gaps. `trim` keeps the queues within their limits.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::Number;
use super::authors::Authors;
use crate::codec::{Read, Write as _};
use crate::keeper::bounds::ledger::{AccountId, Ledger, Resource};
use crate::keeper::{Cache, Keeper, MissingRows, StepError};
use crate::key::{Key, Kind};

/// Number of the table with the row of each queue, among the rows of the kind [`Kind::Session`].
pub(super) const QUEUE_TABLE: u32 = 0;

/// Number and size of some entries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Amount {
    pub(super) messages: u64,
    pub(super) bytes: u64,
}

/// Sequence, size and author of an entry, which the queue's counters need.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Slot {
    pub(super) seq: u64,
    pub(super) bytes: u64,
    /// Author of the entry. It is set only in a queue that has [`Authors`].
    pub(super) author: AccountId,
}

/// Entry that was read.
#[derive(Clone, Debug)]
pub(super) struct ReadEntry {
    pub(super) slot: Slot,
    /// Value of the row. It is empty if the row is damaged.
    pub(super) value: Bytes,
}

/// Positions and counters of one queue.
#[derive(Debug, Default)]
pub(super) struct Queue {
    /// No entry has a lower sequence.
    pub(super) first: u64,
    /// No entry from this sequence on was ever sent.
    pub(super) sent: u64,
    /// Sequence of the next new entry.
    pub(super) next: u64,
    pub(super) size: Amount,
    /// Part of `size` that lies before `sent`: entries that were sent, but not acknowledged.
    pub(super) unacknowledged: Amount,
    /// Number of messages that a limit has ever dropped.
    pub(super) dropped: u64,
    /// For a peer: sequence of the next entry in the opposite queue.
    pub(super) received: u64,
    /// For a peer: time of the last entry that was applied from the opposite queue.
    pub(super) heard_ns: u64,
    /// For a peer: value of `next` before a restart advanced it. Further restarts keep the value, and the peer's first
    /// request resets it to 0.
    pub(super) next_at_start: u64,
    /// For a peer: highest position that the peer has confirmed.
    pub(super) confirmed: u64,

    /// Account that pays for the entries. This field and the following ones are not stored.
    pub(super) account: AccountId,
    /// Sequence of the next entry to send to the current receiver.
    pub(super) cursor: u64,
    /// Entries that were sent to the current receiver and are not confirmed, by sequence.
    pub(super) in_flight: BTreeMap<u64, Slot>,
    pub(super) in_flight_bytes: u64,
    pub(super) authors: Option<Box<Authors>>,
    /// Number of the receiver's last job of a shared subscription, among those of the whole store.
    pub(super) last_job: u64,
}

/// Queues of all sessions, by the number of the session.
#[derive(Debug, Default)]
pub(super) struct Queues {
    // Boxes keep the half-empty nodes of the tree small.
    all: BTreeMap<Number, Box<Queue>>,
}

impl Amount {
    pub(super) const UNLIMITED: Self = Self { messages: u64::MAX, bytes: u64::MAX };

    pub(super) const fn add(&mut self, bytes: u64) {
        self.messages += 1;
        self.bytes += bytes;
    }

    /// Subtracts an entry. The subtraction saturates, because the size of a damaged row may be wrong.
    const fn remove(&mut self, bytes: u64) {
        self.messages = self.messages.saturating_sub(1);
        self.bytes = self.bytes.saturating_sub(bytes);
    }

    pub(super) const fn exceeds(self, limit: Self) -> bool {
        self.messages > limit.messages || self.bytes > limit.bytes
    }
}

impl Queue {
    /// Returns the amount that counts for the limits of one queue.
    pub(super) const fn unsent(&self) -> Amount {
        Amount {
            messages: self.size.messages.saturating_sub(self.unacknowledged.messages),
            bytes: self.size.bytes.saturating_sub(self.unacknowledged.bytes),
        }
    }

    /// Returns the estimated memory that grows with the entries, in bytes.
    pub(super) fn memory_bytes(&self) -> u64 {
        self.authors.as_ref().map_or(0, |authors| authors.memory_bytes())
    }

    /// Returns the first entry from a sequence on.
    pub(super) fn read(&self, cache: &Cache, number: Number, from: u64) -> Result<Option<ReadEntry>, MissingRows> {
        let found = read(cache, number, from, self.next)?;
        Ok(found.map(|(seq, value)| ReadEntry { slot: self.slot(seq, &value), value }))
    }

    pub(super) fn slot(&self, seq: u64, value: &Bytes) -> Slot {
        let author = self.authors.as_ref().map_or(AccountId::NOBODY, |authors| authors.author_of_entry(value));
        Slot { seq, bytes: value.len() as u64, author }
    }

    /// Creates, changes or drops the counts by author, and updates the charge for their memory.
    pub(super) fn change_authors(&mut self, ledger: &mut Ledger, change: impl FnOnce(&mut Option<Box<Authors>>)) {
        let old_bytes = self.memory_bytes();
        change(&mut self.authors);
        ledger.transfer(Resource::Memory, (self.account, old_bytes), (self.account, self.memory_bytes()));
    }

    /// Adds an entry to the count of the authors, if the queue has one.
    pub(super) fn count_author(&mut self, ledger: &mut Ledger, slot: Slot) {
        self.change_authors(ledger, |authors| authors.iter_mut().for_each(|authors| authors.add(slot)));
    }

    /// Sets `first` to the oldest entry in flight, or to the cursor if there is none.
    fn update_first(&mut self) {
        self.first = self.in_flight.first_key_value().map_or(self.cursor, |(seq, _)| *seq);
    }
}

impl Queues {
    pub(super) fn has(&self, number: Number) -> bool {
        self.all.contains_key(&number)
    }

    pub(super) fn get(&self, number: Number) -> Option<&Queue> {
        self.all.get(&number).map(Box::as_ref)
    }

    /// Returns a queue for a change of the fields that are not stored.
    pub(super) fn get_mut(&mut self, number: Number) -> Option<&mut Queue> {
        self.all.get_mut(&number).map(Box::as_mut)
    }

    pub(super) fn all(&self) -> impl ExactSizeIterator<Item = (Number, &Queue)> {
        self.all.iter().map(|(number, queue)| (*number, queue.as_ref()))
    }

    /// Returns a queue for a change of its row. It creates the queue if the session has none.
    pub(super) fn change(&mut self, cache: &mut Cache, number: Number) -> &mut Queue {
        cache.touch(row_key(number));
        self.all.entry(number).or_default()
    }

    /// Appends an entry, and charges it to `account`.
    pub(super) fn append(
        &mut self,
        keeper: &mut Keeper,
        number: Number,
        account: AccountId,
        mut value: Vec<u8>,
    ) -> Slot {
        let queue = self.change(&mut keeper.cache, number);
        queue.account = account;
        let mut slot = Slot { seq: queue.next, bytes: value.len() as u64, author: AccountId::NOBODY };
        if queue.authors.is_some() {
            // Finding the author needs `Bytes`. Neither conversion copies the value.
            let shared = Bytes::from(value);
            slot = queue.slot(slot.seq, &shared);
            value = shared.into();
            queue.count_author(&mut keeper.ledger, slot);
        }
        queue.next += 1;
        queue.size.add(slot.bytes);
        keeper.ledger.charge(account, Resource::Queued, slot.bytes);
        keeper.cache.put(entry_key(number, slot.seq), Some(value));
        slot
    }

    /// Skips `count` sequences.
    pub(super) fn skip(&mut self, cache: &mut Cache, number: Number, count: u64) {
        let queue = self.change(cache, number);
        if queue.cursor == queue.next {
            queue.cursor += count;
            queue.update_first();
        }
        queue.next += count;
    }

    /// Returns the entry that the receiver gets next, and moves the cursor to it.
    pub(super) fn peek(&mut self, keeper: &mut Keeper, number: Number) -> Result<Option<ReadEntry>, MissingRows> {
        let Some(queue) = self.all.get_mut(&number) else { return Ok(None) };
        let found = queue.read(&keeper.cache, number, queue.cursor)?;
        queue.cursor = found.as_ref().map_or(queue.next, |found| found.slot.seq);
        queue.update_first();

        // The size of a damaged entry is not known, so the counts are corrected when nothing else is left.
        let size = Amount { messages: queue.in_flight.len() as u64, bytes: queue.in_flight_bytes };
        if found.is_none() && queue.size != size {
            keeper.ledger.transfer(Resource::Queued, (queue.account, queue.size.bytes), (queue.account, size.bytes));
            queue.size = size;
            queue.unacknowledged = size;
            queue.change_authors(&mut keeper.ledger, |authors| *authors = None);
            keeper.cache.touch(row_key(number));
        }
        Ok(found)
    }

    /// Records that the entry at the cursor is sent. Returns true if it may have been sent before.
    pub(super) fn send(&mut self, keeper: &mut Keeper, number: Number, slot: Slot) -> bool {
        let Some(queue) = self.all.get_mut(&number) else { return false };
        queue.cursor = slot.seq + 1;
        queue.in_flight.insert(slot.seq, slot);
        queue.in_flight_bytes += slot.bytes;
        keeper.ledger.charge(queue.account, Resource::InFlight, slot.bytes);
        let is_retransmission = slot.seq < queue.sent;
        if !is_retransmission {
            queue.sent = slot.seq + 1;
            queue.unacknowledged.add(slot.bytes);
            keeper.cache.touch(row_key(number));
        }
        is_retransmission
    }

    /// Deletes an entry that is in flight. Returns its size, or `None` if there is no such entry.
    pub(super) fn confirm(&mut self, keeper: &mut Keeper, number: Number, seq: u64) -> Option<u64> {
        let queue = self.all.get_mut(&number)?;
        let slot = queue.in_flight.remove(&seq)?;
        queue.in_flight_bytes -= slot.bytes;
        keeper.ledger.credit(queue.account, Resource::InFlight, slot.bytes);
        if queue.in_flight.is_empty() {
            // Replace the map to free its memory, because an empty `BTreeMap` keeps its last node.
            queue.in_flight = BTreeMap::new();
        }
        queue.update_first();
        self.remove(keeper, number, slot);
        Some(slot.bytes)
    }

    /// Deletes an entry that is not in flight.
    pub(super) fn remove(&mut self, keeper: &mut Keeper, number: Number, slot: Slot) {
        let queue = self.change(&mut keeper.cache, number);
        if slot.seq < queue.sent {
            queue.unacknowledged.remove(slot.bytes);
        }
        if queue.cursor == slot.seq {
            queue.cursor += 1;
            queue.update_first();
        }
        keeper.ledger.credit(queue.account, Resource::Queued, slot.bytes.min(queue.size.bytes));
        queue.size.remove(slot.bytes);
        let is_empty = queue.size.messages == 0;
        queue.change_authors(&mut keeper.ledger, |authors| match authors {
            Some(authors) if !is_empty => authors.remove(slot),
            _ => *authors = None,
        });
        keeper.cache.put(entry_key(number, slot.seq), None);
    }

    /// Makes the next receiver begin with the first entry.
    pub(super) fn rewind(&mut self, ledger: &mut Ledger, number: Number) {
        if let Some(queue) = self.all.get_mut(&number) {
            queue.cursor = queue.first;
            queue.in_flight = BTreeMap::new();
            ledger.credit(queue.account, Resource::InFlight, std::mem::take(&mut queue.in_flight_bytes));
        }
    }

    /// Deletes a queue without entries.
    pub(super) fn forget(&mut self, keeper: &mut Keeper, number: Number) {
        if let Some(mut queue) = self.all.remove(&number) {
            queue.change_authors(&mut keeper.ledger, |authors| *authors = None);
            keeper.cache.touch(row_key(number));
        }
    }

    /// Returns the beginning of a queue's row.
    pub(super) fn encode(&self, number: Number) -> Option<Vec<u8>> {
        let Queue {
            first,
            sent,
            next,
            size,
            unacknowledged,
            dropped,
            received,
            heard_ns,
            next_at_start,
            confirmed,
            ..
        } = self.get(number)?;
        let mut out = Vec::new();
        out.number(*first).number(*sent).number(*next).number(size.messages).number(size.bytes);
        out.number(*dropped).number(*received).number(unacknowledged.messages).number(unacknowledged.bytes);
        out.number(*heard_ns).number(*next_at_start).number(*confirmed);
        Some(out)
    }

    /// Loads a queue from the output of [`Self::encode`]. Its account is set later, when the store starts.
    pub(super) fn load(&mut self, number: Number, read: &mut Read<'_>) -> Option<()> {
        let first = read.number()?;
        let sent = read.number()?;
        let next = read.number()?;
        let size = Amount { messages: read.number()?, bytes: read.number()? };
        let dropped = read.number()?;
        let received = read.number()?;
        // Rows of earlier releases end here.
        let unacknowledged = Amount { messages: read.number().unwrap_or(0), bytes: read.number().unwrap_or(0) };
        let heard_ns = read.number().unwrap_or(0);
        let next_at_start = read.number().unwrap_or(0);
        let confirmed = read.number().unwrap_or(0);
        let of_peer = Queue { received, heard_ns, next_at_start, confirmed, ..Queue::default() };
        let queue = Queue { first, sent, next, size, unacknowledged, dropped, cursor: first, ..of_peer };
        self.all.insert(number, Box::new(queue));
        Some(())
    }
}

pub(super) fn row_key(number: Number) -> Key {
    Key::new(Kind::Session, QUEUE_TABLE, number.into(), 0)
}

const fn entry_key(number: Number, seq: u64) -> Key {
    Key::new(Kind::Queued, number, seq, 0)
}

/// Returns the sequence and the value of the first entry in `from..end`. A damaged row yields an empty value.
fn read(cache: &Cache, number: Number, from: u64, end: u64) -> Result<Option<(u64, Bytes)>, MissingRows> {
    let end = entry_key(number, end);
    let mut key = entry_key(number, from);
    while key < end {
        let next = match cache.value(key, end) {
            Ok(Some(value)) => return Ok(Some((key.a, value.clone()))),
            Ok(None) => cache.first_before(key, end),
            Err(error) => Err(error),
        };
        key = match next {
            Ok(next) => next.unwrap_or(end),
            Err(StepError::Refused(_)) => return Ok(Some((key.a, Bytes::new()))),
            Err(StepError::Missing(range)) => return Err(MissingRows(range)),
        };
    }
    Ok(None)
}
