//! Keeps the message queues of all MQTT sessions in a store. Each entry is a stored row, and only the counts are in memory.
//!
//! ```text
//!   first           cursor       sent            trimmed                next
//!     │  in flight    │  to repeat │    spared      │      waiting        │
//! ```
//!
//! Any part may have gaps. A queue above a limit loses its oldest waiting entries. Entries that were sent stay: with QoS 2, the
//! client still has their packet ids. The window limits their number.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::Number;
use crate::codec::{Read, Write as _};
use crate::keeper::{Cache, MissingRows, StepError};
use crate::key::{Key, Kind};

/// Number of the table with the row of each queue, among the rows of the kind [`Kind::Session`].
pub(super) const QUEUE_TABLE: u32 = 0;

/// Number and size of some entries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Amount {
    pub(super) messages: u64,
    pub(super) bytes: u64,
}

/// Entry that was read.
#[derive(Clone, Debug)]
pub(super) struct Found {
    pub(super) seq: u64,
    /// Value of the row. It is empty if the row is damaged.
    pub(super) value: Bytes,
}

#[derive(Debug, Default)]
pub(super) struct Queue {
    /// No entry has a lower sequence.
    pub(super) first: u64,
    /// No entry from this sequence on was ever sent.
    pub(super) sent: u64,
    /// Sequence of the next new entry.
    pub(super) next: u64,
    pub(super) size: Amount,
    /// Part of that before `sent`.
    unanswered: Amount,
    /// Number of messages that a limit has ever dropped.
    pub(super) dropped: u64,
    /// For a peer: sequence of the next entry in the opposite queue.
    pub(super) received: u64,
    /// For a peer: time of the last entry that was taken from the opposite queue.
    pub(super) heard_ns: u64,
    /// For a peer: `next` before a start has advanced it. Further starts keep it, and the peer's first request resets it to 0.
    pub(super) next_at_start: u64,

    /// Sequence from which the present receiver has got nothing. This field and the following ones are not stored.
    pub(super) cursor: u64,
    /// Sizes of the entries that it has got and not confirmed, by sequence.
    pub(super) in_flight: BTreeMap<u64, u64>,
    pub(super) in_flight_bytes: u64,
    trimmed: u64,
    spared: Amount,
}

#[derive(Debug, Default)]
pub(super) struct Queues {
    all: BTreeMap<Number, Queue>,
    bytes: u64,
    /// Queues that must be trimmed, each with the amount that may stay.
    overfull: BTreeMap<Number, Amount>,
    /// Size of all queues up to which no more trimming is tried, if entries that must stay have exceeded the limit.
    tolerated_bytes: u64,
}

impl Amount {
    pub(super) const UNLIMITED: Self = Self { messages: u64::MAX, bytes: u64::MAX };

    const fn add(&mut self, bytes: u64) {
        self.messages += 1;
        self.bytes += bytes;
    }

    const fn remove(&mut self, bytes: u64) {
        self.messages = self.messages.saturating_sub(1);
        self.bytes = self.bytes.saturating_sub(bytes);
    }

    const fn exceeds(self, limit: Self) -> bool {
        self.messages > limit.messages || self.bytes > limit.bytes
    }
}

impl Found {
    pub(super) const fn bytes(&self) -> u64 {
        self.value.len() as u64
    }
}

impl Queue {
    /// Returns the amount that counts for the limits.
    const fn unsent(&self) -> Amount {
        Amount {
            messages: self.size.messages.saturating_sub(self.spared.messages + self.unanswered.messages),
            bytes: self.size.bytes.saturating_sub(self.spared.bytes + self.unanswered.bytes),
        }
    }

    pub(super) const fn is_spared(&self, seq: u64) -> bool {
        self.sent <= seq && seq < self.trimmed
    }

    fn move_first(&mut self) {
        self.first = self.in_flight.first_key_value().map_or(self.cursor, |(seq, _)| *seq);
    }
}

impl Queues {
    pub(super) fn has(&self, number: Number) -> bool {
        self.all.contains_key(&number)
    }

    pub(super) fn get(&self, number: Number) -> Option<&Queue> {
        self.all.get(&number)
    }

    pub(super) fn numbers(&self) -> impl Iterator<Item = Number> {
        self.all.keys().copied()
    }

    /// Returns the size of all entries in bytes.
    pub(super) const fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns a queue for a change of its row. It creates the queue if the session has none.
    pub(super) fn change(&mut self, cache: &mut Cache, number: Number) -> &mut Queue {
        cache.touch(row_key(number));
        self.all.entry(number).or_default()
    }

    /// Appends an entry, and returns its sequence.
    pub(super) fn append(&mut self, cache: &mut Cache, number: Number, value: Vec<u8>, limit: Amount) -> u64 {
        let bytes = value.len() as u64;
        self.bytes += bytes;
        let queue = self.change(cache, number);
        let seq = queue.next;
        queue.next += 1;
        queue.size.add(bytes);
        cache.put(entry_key(number, seq), Some(value));

        // A queue takes one message of any size.
        let unsent = queue.unsent();
        if unsent.exceeds(limit) && unsent.messages > 1 {
            // A long queue loses several entries at once, so that it needs no read for each new one.
            let rest = |limit: u64| limit - limit / 256;
            let stays = Amount { messages: rest(limit.messages), bytes: rest(limit.bytes).max(bytes) };
            self.overfull.entry(number).or_insert(stays);
        }
        seq
    }

    /// Plans to trim the longest queues if all together exceed a size.
    pub(super) fn limit_all(&mut self, cache: &mut Cache, bytes_max: u64) {
        if self.bytes <= bytes_max {
            self.tolerated_bytes = 0;
        }
        if self.bytes <= bytes_max.max(self.tolerated_bytes) || self.is_overfull() {
            return;
        }
        cache.visit(self.all.len());
        let mut sizes: Vec<_> = self.all.iter().map(|(number, queue)| (queue.unsent().bytes, *number)).collect();
        sizes.sort_unstable();
        let fixed_bytes = self.bytes.saturating_sub(sizes.iter().map(|(bytes, _)| bytes).sum());
        let slack_bytes = bytes_max / 32;
        let mut left = (bytes_max - slack_bytes).saturating_sub(fixed_bytes);
        self.tolerated_bytes = fixed_bytes + slack_bytes;

        // Max-min fairness: a short queue loses nothing, and the long ones share the rest equally.
        for (position, (bytes, number)) in sizes.iter().enumerate() {
            let share = left / (sizes.len() - position) as u64;
            left -= share.min(*bytes);
            if *bytes > share {
                self.overfull.insert(*number, Amount { bytes: share, ..Amount::UNLIMITED });
            }
        }
    }

    pub(super) fn is_overfull(&self) -> bool {
        !self.overfull.is_empty()
    }

    /// Returns the oldest waiting entry of a queue above its limit. Returns `None` if the first such queue needs nothing more.
    pub(super) fn excess(&mut self, cache: &Cache) -> Result<Option<(Number, Found)>, MissingRows> {
        let Some((&number, &limit)) = self.overfull.first_key_value() else { return Ok(None) };
        let found = match self.all.get_mut(&number).filter(|queue| queue.unsent().exceeds(limit)) {
            Some(queue) => {
                let found = read(cache, number, queue.trimmed.max(queue.sent), queue.next)?;
                queue.trimmed = found.as_ref().map_or(queue.next, |found| found.seq);
                found
            }
            None => None,
        };
        if found.is_none() {
            self.overfull.remove(&number);
        }
        Ok(found.map(|found| (number, found)))
    }

    /// Keeps the entry that [`Self::excess`] has returned. It no longer counts for the limits.
    pub(super) fn spare(&mut self, number: Number, found: &Found) {
        if let Some(queue) = self.all.get_mut(&number) {
            queue.trimmed = found.seq + 1;
            queue.spared.add(found.bytes());
        }
    }

    /// Returns the entry that the receiver gets next, and moves the cursor to it.
    pub(super) fn peek(&mut self, cache: &mut Cache, number: Number) -> Result<Option<Found>, MissingRows> {
        let Some(queue) = self.all.get_mut(&number) else { return Ok(None) };
        let found = read(cache, number, queue.cursor, queue.next)?;
        queue.cursor = found.as_ref().map_or(queue.next, |found| found.seq);
        queue.move_first();

        // The size of a damaged entry is not known, so the counts are corrected when nothing else is left.
        let size = Amount { messages: queue.in_flight.len() as u64, bytes: queue.in_flight_bytes };
        if found.is_none() && queue.size != size {
            self.bytes = (self.bytes + size.bytes).saturating_sub(queue.size.bytes);
            queue.size = size;
            queue.unanswered = size;
            queue.spared = Amount::default();
            cache.touch(row_key(number));
        }
        Ok(found)
    }

    /// Records that the entry at the cursor is sent. Returns true if it may have been sent before.
    pub(super) fn send(&mut self, cache: &mut Cache, number: Number, seq: u64, bytes: u64) -> bool {
        let Some(queue) = self.all.get_mut(&number) else { return false };
        if queue.is_spared(seq) {
            queue.spared.remove(bytes);
        }
        queue.cursor = seq + 1;
        queue.in_flight.insert(seq, bytes);
        queue.in_flight_bytes += bytes;
        let is_repeat = seq < queue.sent;
        if !is_repeat {
            queue.sent = seq + 1;
            queue.unanswered.add(bytes);
            cache.touch(row_key(number));
        }
        is_repeat
    }

    /// Deletes an entry that is in flight. Returns its size, or `None` if there is no such entry.
    pub(super) fn confirm(&mut self, cache: &mut Cache, number: Number, seq: u64) -> Option<u64> {
        let queue = self.all.get_mut(&number)?;
        let bytes = queue.in_flight.remove(&seq)?;
        queue.in_flight_bytes -= bytes;
        if queue.in_flight.is_empty() {
            // An empty map keeps its last node.
            queue.in_flight = BTreeMap::new();
        }
        queue.move_first();
        self.remove(cache, number, seq, bytes);
        Some(bytes)
    }

    /// Deletes an entry that is not in flight.
    pub(super) fn remove(&mut self, cache: &mut Cache, number: Number, seq: u64, bytes: u64) {
        self.bytes = self.bytes.saturating_sub(bytes);
        let queue = self.change(cache, number);
        if queue.is_spared(seq) {
            queue.spared.remove(bytes);
        }
        if seq < queue.sent {
            queue.unanswered.remove(bytes);
        }
        if queue.trimmed == seq {
            queue.trimmed += 1;
        }
        if queue.cursor == seq {
            queue.cursor += 1;
            queue.move_first();
        }
        queue.size.remove(bytes);
        cache.put(entry_key(number, seq), None);
    }

    /// Makes the next receiver begin with the first entry.
    pub(super) fn rewind(&mut self, number: Number) {
        if let Some(queue) = self.all.get_mut(&number) {
            queue.cursor = queue.first;
            queue.in_flight = BTreeMap::new();
            queue.in_flight_bytes = 0;
        }
    }

    /// Deletes a queue without entries.
    pub(super) fn forget(&mut self, cache: &mut Cache, number: Number) {
        if self.all.remove(&number).is_some() {
            cache.touch(row_key(number));
        }
    }

    pub(super) fn encode(&self, key: Key) -> Option<Bytes> {
        let Queue { first, sent, next, size, unanswered, dropped, received, heard_ns, next_at_start, .. } =
            self.all.get(&key.a.try_into().ok()?)?;
        let mut out = Vec::new();
        out.number(*first).number(*sent).number(*next).number(size.messages).number(size.bytes);
        out.number(*dropped).number(*received).number(unanswered.messages).number(unanswered.bytes);
        out.number(*heard_ns).number(*next_at_start);
        Some(out.into())
    }

    pub(super) fn load(&mut self, number: Number, read: &mut Read<'_>) -> Option<()> {
        let first = read.number()?;
        let sent = read.number()?;
        let next = read.number()?;
        let size = Amount { messages: read.number()?, bytes: read.number()? };
        let dropped = read.number()?;
        let received = read.number()?;
        let unanswered = Amount { messages: read.number().unwrap_or(0), bytes: read.number().unwrap_or(0) };
        let heard_ns = read.number().unwrap_or(0);
        let next_at_start = read.number().unwrap_or(0);
        self.bytes += size.bytes;
        let of_peer = Queue { received, heard_ns, next_at_start, ..Queue::default() };
        self.all.insert(number, Queue { first, sent, next, size, unanswered, dropped, cursor: first, ..of_peer });
        Some(())
    }
}

fn row_key(number: Number) -> Key {
    Key::new(Kind::Session, QUEUE_TABLE, number.into(), 0)
}

const fn entry_key(number: Number, seq: u64) -> Key {
    Key::new(Kind::Queued, number, seq, 0)
}

/// Returns the first entry from one sequence to before another one.
fn read(cache: &Cache, number: Number, from: u64, end: u64) -> Result<Option<Found>, MissingRows> {
    let end = entry_key(number, end);
    let mut key = entry_key(number, from);
    while key < end {
        let next = match cache.value(key, end) {
            Ok(Some(value)) => return Ok(Some(Found { seq: key.a, value: value.clone() })),
            Ok(None) => cache.first_before(key, end),
            Err(error) => Err(error),
        };
        key = match next {
            Ok(next) => next.unwrap_or(end),
            Err(StepError::Refused(_)) => return Ok(Some(Found { seq: key.a, value: Bytes::new() })),
            Err(StepError::Missing(range)) => return Err(MissingRows(range)),
        };
    }
    Ok(None)
}
