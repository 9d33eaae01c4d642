//! Encodes and decodes the values of *rows*, the key-value pairs in which streams, consumers and messages are stored.
//! Every type has an encoding of its own, and a damaged value decodes to `None`.
//!
//! The rows of an import can contradict each other. The keeper therefore lowers stored counts with `Cache::lowered`,
//! which saturates at 0.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use glocal_core::sender;
use glocal_core::time::Time;
use serde::{Deserialize, Serialize};

use crate::clock::Clock;
use crate::codec::{Read, Write, unzigzag, zigzag};
use crate::config::{ConsumerConfig, StreamConfig};
use crate::key::Key;
use crate::limits::RESERVE_PERIODS;
use crate::protocol::{Erased, HistoryEpoch, Lives, Mode};

mod quarantine;
mod source;

pub(crate) use quarantine::Quarantine;
pub use quarantine::SiteBroker;
pub(crate) use source::{OriginKey, SourceRow};

/// Number of sequences in a row of the index.
pub(crate) const INDEX_BLOCK: u64 = 64;
/// Number of sequences in a row of open messages.
pub(crate) const OPEN_BLOCK: u64 = 1024;
/// Number of consecutively numbered consumers that share a row of pending messages.
pub(crate) const PENDING_BLOCK: u32 = 64;

/// Overhead that nats-server counts for each stored message, in bytes.
const MESSAGE_OVERHEAD_BYTES: usize = 30;
/// Additional overhead that nats-server counts for a message with headers, in bytes.
const HEADERS_OVERHEAD_BYTES: usize = 4;

/// First byte of a row of pending messages. It keeps the value from being empty, because the row overrides the position
/// rows even if nothing is pending.
const PENDING_PREFIX: u8 = 0;
/// Number of low bits that hold the phase of an open message. The bits above hold its number of deliveries.
const PHASE_BITS: u32 = 3;
const PHASE_MASK: u64 = (1 << PHASE_BITS) - 1;
/// Encodings of [`Phase`].
const PHASE_HELD: u64 = 0;
const PHASE_LEASED: u64 = 1;
const PHASE_DELAYED: u64 = 2;
const PHASE_DUE: u64 = 3;
const PHASE_DEAD: u64 = 4;
/// Typical size of an encoded index entry, in bytes. It only sizes the buffer.
const TYPICAL_ENTRY_BYTES: usize = 16;
/// Space for the time and the lengths of an encoded message, in bytes.
const MESSAGE_HEAD_BYTES: usize = 20;
/// Defines a row that consists of numbers.
macro_rules! numbers {
    ($(#[$doc:meta])* struct $name:ident { $($(#[$field_doc:meta])* $field:ident: $type:ty,)* }) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
        pub(crate) struct $name {
            $($(#[$field_doc])* pub(crate) $field: $type,)*
        }

        impl $name {
            pub(crate) fn encode(&self) -> Vec<u8> {
                let mut out = Vec::with_capacity(size_of::<Self>());
                $(out.number(self.$field.into());)*
                out
            }

            pub(crate) fn decode(value: &[u8]) -> Option<Self> {
                let mut read = Read(value);
                let row = Self { $($field: read.number()?.try_into().ok()?,)* };
                if read.is_empty() { Some(row) } else { None }
            }
        }
    };
}

numbers! {
    /// Counters of a tenant.
    struct TenantRow {
        /// Time of the tenant's clock when the row was written.
        clock_ns: u64,
        /// Number of the last delivery.
        delivery: u64,
        /// Number of the last stream or consumer.
        number: u32,
        /// Number of stored messages.
        messages: u64,
        /// Size of all stored messages in bytes.
        bytes: u64,
        /// Number of publishes that were ever stored.
        published: u64,
        delivered: u64,
        acknowledged: u64,
        /// Number of messages that consumers have ever given up delivering.
        dead: u64,
        /// Halves of the key for hashes of subjects and message ids.
        secret_high: u64,
        secret_low: u64,
    }
}

/// Configuration of a stream.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StreamRow {
    pub(crate) config: StreamConfig,
    pub(crate) created_ns: u64,
    /// True if the stream was deleted, and its rows are being removed.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_deleted: bool,
    #[serde(default, skip_serializing_if = "Summarized::is_none")]
    pub(crate) summarized: Summarized,
    /// Latest positions at which the stream resumed after its rows were loaded, oldest first.
    #[serde(default, skip_serializing_if = "<[_]>::is_empty")]
    pub(crate) resumed: Box<[Resumption]>,
    /// Epochs (*lives*) that ended before the first entry of `resumed`.
    #[serde(default, skip_serializing_if = "Lives::is_empty")]
    pub(crate) earlier_lives: Lives,
    /// Lives of each origin that do not fit into the position of its source or mirror, by the number of that source or
    /// mirror. An entry also guarantees that the lag counts only messages of the lives in the position.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) origin_lives: BTreeMap<u32, Lives>,
    /// Number of messages that each source or mirror may have missed besides those that its row counts, by its number.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) maybe_missed: BTreeMap<u32, u64>,
    /// Latest expiry time among the messages that this mirror has expired without contact to its origin, or 0.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub(crate) expired_ns: u64,
    /// For the stream of MQTT's retained messages: true if the store of MQTT sessions follows its changes. Otherwise
    /// that store must compare the values when it starts.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_followed: bool,
    /// True once a source or mirror has requested this stream of a site. Until then, interest retention deletes
    /// nothing.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) was_copied: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) migration: Option<Box<Migration>>,
    /// Agent with whose permissions `subject_transform` and `republish` run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) mapped_by: Option<Box<str>>,
    /// State of the definition, if the stream exists at every site.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) defined: Option<Box<Defined>>,
    /// Counts of the writers, if the stream is a log at a site.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) written: Option<Box<Written>>,
    /// `None` for the streams of clients.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) quarantine: Option<Box<Quarantine>>,
}

/// Snapshot of the counts for the writers of a site's log. It is stored only occasionally.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Written {
    /// Last sequence of the stream at the time of the snapshot.
    pub(crate) seq: u64,
    /// Number of the current period since 1970.
    pub(crate) period: u64,
    /// For each writer: its account, its uncollected bytes, and its bytes in each period, the current period first.
    pub(crate) writers: Vec<(u64, u64, [u64; RESERVE_PERIODS])>,
}

/// State of the definition of a stream that exists at every site. A site stores only `changed_ns`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Defined {
    /// Time of the last change of the settings that are sent to the sites.
    pub(crate) changed_ns: u64,
    /// Agent that has last changed the stream.
    pub(crate) author: String,
    /// Sites whose last response has confirmed these settings.
    pub(crate) confirmed: BTreeSet<String>,
    /// Present if the subjects have changed since all sites last confirmed the stream. The list is written empty, and
    /// the subjects in old rows are ignored.
    #[serde(default, rename = "steady_subjects", skip_serializing_if = "Option::is_none")]
    pub(crate) moving: Option<Vec<String>>,
}

const fn is_zero(number: &u64) -> bool {
    *number == 0
}

/// State of a stream that was migrated from another server.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Migration {
    /// Text that distinguishes the stream on the other server from an earlier stream with the same name.
    pub(crate) origin: String,
    /// Last sequence when the stream was opened to clients, or `None` while it is closed.
    pub(crate) opened_at: Option<u64>,
    /// Time of the sequence `opened_at`. The other server has run all schedules that were due until then.
    pub(crate) served_ns: u64,
    /// `None` unless the stream comes from an export of Glocal.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) import: Option<Import>,
}

/// State of a stream that was imported from an export.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Import {
    /// [`StreamRow::foreign_seq`] of the exported stream.
    pub(crate) foreign_seq: u64,
}

impl StreamRow {
    /// Returns the row of a new stream.
    pub(crate) fn new(config: StreamConfig, created_ns: u64) -> Self {
        Self {
            config,
            created_ns,
            is_deleted: false,
            summarized: Summarized::default(),
            resumed: Box::default(),
            earlier_lives: Lives::default(),
            origin_lives: BTreeMap::new(),
            maybe_missed: BTreeMap::new(),
            expired_ns: 0,
            is_followed: false,
            was_copied: false,
            migration: None,
            mapped_by: None,
            defined: None,
            written: None,
            quarantine: None,
        }
    }

    /// Returns the last sequence that was stored by another server, or 0. Headers up to this sequence are unverified.
    pub(crate) fn foreign_seq(&self) -> u64 {
        let Some(Migration { opened_at: Some(last), import, .. }) = self.migration.as_deref() else { return 0 };
        import.map_or(*last, |import| import.foreign_seq.min(*last))
    }

    /// Returns true if clients can name the stream.
    pub(crate) const fn is_visible(&self) -> bool {
        !self.is_deleted && self.quarantine.is_none()
    }

    /// Returns true while a migration fills the stream.
    pub(crate) fn is_closed(&self) -> bool {
        !self.is_deleted && self.migration.as_ref().is_some_and(|migration| migration.opened_at.is_none())
    }
}

/// First sequence of a stream after a start or an import, with its time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Resumption {
    pub(crate) seq: u64,
    pub(crate) ns: u64,
}

/// Spans of a stream that may have summaries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Summarized {
    /// First span from which on there are no summaries.
    pub(crate) end: u64,
    /// First span from which on the summaries count no deleted messages, except at the front of the stream.
    pub(crate) counted_from: u64,
}

impl Summarized {
    const fn is_none(&self) -> bool {
        self.end == 0
    }
}

/// Configuration of a consumer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ConsumerRow {
    pub(crate) config: ConsumerConfig,
    pub(crate) created_ns: u64,
    /// Source or mirror to which the consumer belongs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) copy: Option<Box<CopyRow>>,
    /// Agent with whose permissions the consumer writes its dead letters. Old rows lack it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) letters_by: Option<Box<str>>,
    /// Losses of the forward that uses the consumer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) forward: Option<Box<ForwardRow>>,
}

/// Messages that a forward has not delivered, and that its consumer no longer tracks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct ForwardRow {
    /// Number of messages that retention has deleted. It starts again after a day without a loss.
    pub(crate) missed: u64,
    /// Time of the last deletion by retention.
    pub(crate) missed_ns: u64,
    /// Number of dead letters that the consumer's list had no capacity for, and their lowest and highest sequence.
    pub(crate) unlisted: u64,
    pub(crate) unlisted_first: u64,
    pub(crate) unlisted_last: u64,
}

/// State that an origin keeps for one source or mirror (the *copy*), besides the position of its consumer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CopyRow {
    /// Store, name and creation time of the replicating stream.
    pub(crate) store: String,
    pub(crate) stream: String,
    pub(crate) created_ns: u64,
    pub(crate) mode: Mode,
    /// Number that distinguishes the consumer's count of messages from earlier counts.
    #[serde(rename = "tally")]
    pub(crate) count_id: u64,
    /// True if the copy had already replicated messages before the current count began.
    #[serde(default, rename = "is_tally_late")]
    pub(crate) is_count_late: bool,
    /// Id of the origin's [`HistoryEpoch`] (*life*) in which the last batch was created.
    pub(crate) served: u64,
    /// Earlier lives in which the copy's position may lie, oldest first. The oldest is dropped first.
    pub(crate) lives: Vec<HistoryEpoch>,
    pub(crate) deletions: Deletions,
}

/// Ranges of sequences, as first and last, that contain the deletions which the mirror of a bucket may lack.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Deletions {
    /// Ranges for the next report, in order.
    pub(crate) noted: Vec<(u64, u64)>,
    /// Ranges of the open report, if there is one.
    pub(crate) reported: Vec<(u64, u64)>,
    /// Number of the latest report.
    pub(crate) report: u64,
    /// Number of the last report that the mirror has confirmed.
    pub(crate) confirmed: u64,
    /// Latest counts of deletions, oldest first. A position with any other count has seen deletions that a restore has
    /// undone.
    pub(crate) erased: Vec<Erased>,
    /// True if a position may name the last count.
    pub(crate) is_served: bool,
}

numbers! {
    /// State of a stream. It includes all unfinished work, so a restart continues that work.
    struct StateRow {
        /// Sequence of the first message, or the next one if there is none.
        first: u64,
        /// Sequence of the last message that was stored. 0 if there was none.
        last: u64,
        messages: u64,
        bytes: u64,
        /// Time of the first message, or 0 if there is none.
        first_ns: u64,
        /// Time of the last message that was stored.
        last_ns: u64,
        /// First sequence that is not counted in the row of its subject. 0 if the stream has no such rows.
        unrecorded: u64,
        /// Number of rows of subjects.
        subjects: u64,
        /// First sequence that must be checked against a changed retention, or 0.
        unchecked: u64,
        /// First purged sequence that may still have rows, or 0.
        unswept: u64,
        /// Sequence of a message that replaces all earlier ones, or 0.
        rollup: u64,
        /// Lower bound for the next schedule or end of a time to live, or 0 if there is none.
        schedule_ns: u64,
    }
}

numbers! {
    /// Position of a consumer.
    struct PositionRow {
        /// Last sequence that the consumer has examined. All later messages are new to it.
        looked: u64,
        /// Number of messages after `looked` that match. A row of pending messages overrides the stored value.
        pending: u64,
        /// Number of the last delivery. Without acknowledgements, deliveries are counted from 1. For a copy, it is the
        /// number of matching messages that were confirmed or deleted.
        delivery: u64,
        /// Highest sequence that was delivered.
        delivered: u64,
    }
}

/// Matching messages that a consumer has not examined yet.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Pending {
    pub(crate) messages: u64,
    /// Lower bound for the sequence of the first of these messages.
    pub(crate) from: u64,
}

/// Encodes the pending messages of one block of consumers, by their numbers. Consumers that are left out have none.
pub(crate) fn encode_pending(consumers: impl Iterator<Item = (u32, Pending)>) -> Vec<u8> {
    let mut out = vec![PENDING_PREFIX];
    for (number, pending) in consumers {
        out.number(number.into()).number(pending.messages).number(pending.from);
    }
    out
}

pub(crate) fn decode_pending(value: &[u8]) -> Option<Vec<(u32, Pending)>> {
    let mut read = Read(value.strip_prefix(&[PENDING_PREFIX])?);
    let mut consumers = Vec::new();
    while !read.is_empty() {
        consumers.push((read.number_u32()?, Pending { messages: read.number()?, from: read.number()? }));
    }
    Some(consumers)
}

/// Message that a consumer has examined, but not finished.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Open {
    /// Number of deliveries so far.
    pub(crate) deliveries: u32,
    /// Number of the latest delivery. An acknowledgement of an earlier delivery can at most finish the message, and
    /// only if the consumer is not fenced.
    pub(crate) delivery: u64,
    /// Hash of the subject, if the consumer delivers each subject in order. Otherwise 0.
    pub(crate) order: u32,
    pub(crate) phase: Phase,
}

/// Phase of an open message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Phase {
    /// An earlier message of its subject is leased or due.
    Held,
    /// The message is leased to a client until this time.
    Leased(Time),
    /// The message becomes due at this time.
    Delayed(Time),
    /// The message is delivered to the next pull.
    Due,
    /// The consumer has given up delivering the message, which did not become a dead letter.
    Dead,
}

impl Phase {
    /// Returns true if the message counts towards `max_ack_pending`.
    pub(crate) const fn is_active(self) -> bool {
        !matches!(self, Self::Held | Self::Dead)
    }
}

/// Encodes the open messages of one block. Sequences and delivery numbers are delta-encoded.
pub(crate) fn encode_open<'o>(open: impl Iterator<Item = (&'o u64, &'o Open)>, clock: &Clock) -> Vec<u8> {
    let mut out = Vec::new();
    let mut previous_seq = 0;
    let mut previous_delivery = 0_u64;
    for (seq, open) in open {
        let phase = match open.phase {
            Phase::Held => PHASE_HELD,
            Phase::Leased(_) => PHASE_LEASED,
            Phase::Delayed(_) => PHASE_DELAYED,
            Phase::Due => PHASE_DUE,
            Phase::Dead => PHASE_DEAD,
        };
        // A redelivery has a higher number than the next message, so the difference can be negative.
        let step = open.delivery.wrapping_sub(previous_delivery).cast_signed();
        out.number(seq - previous_seq).number((u64::from(open.deliveries) << PHASE_BITS) | phase);
        out.number(zigzag(step)).number(open.order.into());
        if let Phase::Delayed(time) = open.phase {
            out.number(clock.ns_at(time));
        }
        previous_seq = *seq;
        previous_delivery = open.delivery;
    }
    out
}

/// Decodes open messages. Leases restart: `lease` returns the new expiry time for a given number of deliveries.
pub(crate) fn decode_open(value: &[u8], clock: &Clock, lease: impl Fn(u32) -> Time) -> Option<Vec<(u64, Open)>> {
    let mut read = Read(value);
    let mut open = Vec::new();
    let mut seq = 0_u64;
    let mut delivery = 0_u64;
    while !read.is_empty() {
        seq = seq.checked_add(read.number()?)?;
        let head = read.number()?;
        let step = read.number()?;
        let order = read.number_u32()?;
        let deliveries = u32::try_from(head >> PHASE_BITS).ok()?;
        delivery = delivery.wrapping_add_signed(unzigzag(step));
        let phase = match head & PHASE_MASK {
            PHASE_HELD => Phase::Held,
            PHASE_LEASED => Phase::Leased(lease(deliveries)),
            PHASE_DELAYED => Phase::Delayed(clock.time_at(read.number()?)),
            PHASE_DUE => Phase::Due,
            PHASE_DEAD => Phase::Dead,
            _ => return None,
        };
        open.push((seq, Open { deliveries, delivery, order, phase }));
    }
    Some(open)
}

/// Entry of a stream's index: everything about a message except its contents.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Entry {
    pub(crate) seq: u64,
    pub(crate) ns: u64,
    /// Size of the message, see [`Stored::size`].
    pub(crate) bytes: u64,
    pub(crate) subject: Arc<str>,
    /// True if the message replaces all earlier ones of its subject.
    pub(crate) is_rollup: bool,
    /// Time at which the message is published to the target of its schedule, or at which its time to live ends, or 0.
    pub(crate) due_ns: u64,
}

/// Encodes the entries of one block. A subject that equals the one before is left out. The size and the roll-up flag
/// share one number, with the flag in the lowest bit.
pub(crate) fn encode_block(entries: &[Entry]) -> Vec<u8> {
    let mut out = Vec::with_capacity(entries.len() * TYPICAL_ENTRY_BYTES);
    let mut last = &Entry::default();
    for entry in entries {
        let subject = if entry.subject == last.subject { "" } else { &entry.subject };
        // The clock can jump back, so the difference of two times wraps.
        out.number(entry.seq - last.seq).number(entry.ns.wrapping_sub(last.ns));
        out.number(entry.bytes << 1 | u64::from(entry.is_rollup)).number(entry.due_ns).bytes(subject.as_bytes());
        last = entry;
    }
    out
}

/// Decodes the block with this key. A duplicate sequence, or one of another block, counts as damage, because a walk
/// through the index would never end.
pub(crate) fn decode_block_at(key: Key, value: &[u8]) -> Option<Vec<Entry>> {
    let entries = decode_block(value)?;
    let is_in_place = entries.iter().all(|entry| entry.seq / INDEX_BLOCK == key.a);
    let is_ascending = entries.is_sorted_by(|a, b| a.seq < b.seq);
    if is_in_place && is_ascending { Some(entries) } else { None }
}

pub(crate) fn decode_block(value: &[u8]) -> Option<Vec<Entry>> {
    let mut read = Read(value);
    let mut entries = Vec::new();
    let none = Entry::default();
    while !read.is_empty() {
        let last = entries.last().unwrap_or(&none);
        let seq = last.seq.checked_add(read.number()?)?;
        let ns = last.ns.wrapping_add(read.number()?);
        let head = read.number()?;
        let due_ns = read.number()?;
        let text = read.text()?;
        let subject = if text.is_empty() { Arc::clone(&last.subject) } else { Arc::from(text) };
        entries.push(Entry { seq, ns, bytes: head >> 1, subject, is_rollup: head & 1 == 1, due_ns });
    }
    Some(entries)
}

/// Messages of one subject.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct SubjectRow {
    pub(crate) messages: u64,
    /// Lower bound for the sequence of the oldest message.
    pub(crate) from: u64,
    /// Sequences of the newest messages, in order.
    pub(crate) newest: Vec<u64>,
}

impl SubjectRow {
    /// Returns the sequence of the oldest message, if the row names all messages.
    pub(crate) fn oldest(&self) -> Option<u64> {
        if self.newest.len() as u64 == self.messages { self.newest.first().copied() } else { None }
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        let mut last = 0;
        out.number(self.messages).number(self.from);
        for seq in &self.newest {
            out.number(seq - last);
            last = *seq;
        }
        out
    }

    pub(crate) fn decode(value: &[u8]) -> Option<Self> {
        let mut read = Read(value);
        let mut row = Self { messages: read.number()?, from: read.number()?, newest: Vec::new() };
        while !read.is_empty() {
            let last = row.newest.last().copied().unwrap_or(0);
            row.newest.push(last.checked_add(read.number()?)?);
        }
        Some(row)
    }
}

/// Stored message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Stored {
    pub(crate) subject: Arc<str>,
    pub(crate) ns: u64,
    /// Header block, or empty.
    pub(crate) headers: Bytes,
    pub(crate) payload: Bytes,
}

impl Stored {
    /// Returns the size of the message as nats-server counts it.
    pub(crate) fn size(&self) -> u64 {
        let headers = if self.headers.is_empty() { 0 } else { self.headers.len() + HEADERS_OVERHEAD_BYTES };
        (self.subject.len() + headers + self.payload.len() + MESSAGE_OVERHEAD_BYTES) as u64
    }

    /// Encodes a message. If it has the header `Glocal-Sender`, a store must have written that header.
    ///
    /// The length of these headers is padded to mark the sender as verified. Earlier releases can read a padded length
    /// but never write one, so no publisher can have forged the mark.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let bytes = self.subject.len() + self.headers.len() + self.payload.len();
        let mut out = Vec::with_capacity(bytes + MESSAGE_HEAD_BYTES);
        out.number(self.ns).bytes(self.subject.as_bytes()).number(self.headers.len() as u64);
        if sender::read(&self.headers).is_some() {
            out.pad();
        }
        out.extend_from_slice(&self.headers);
        out.extend_from_slice(&self.payload);
        out
    }

    pub(crate) fn decode(value: &Bytes) -> Option<Self> {
        Self::decode_marked(value).map(|(message, _)| message)
    }

    /// Returns the message, and true if a store has written its sender.
    pub(crate) fn decode_marked(value: &Bytes) -> Option<(Self, bool)> {
        let mut read = Read(value);
        let ns = read.number()?;
        let subject = Arc::from(read.text()?);
        let has_sender = read.is_padded();
        let headers = read.bytes()?;
        Some((Self { subject, ns, headers: value.slice_ref(headers), payload: value.slice_ref(read.0) }, has_sender))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::Now;

    fn entry() -> impl Strategy<Value = Entry> {
        let subject = prop_oneof![Just("a"), Just("orders.new")].prop_map(Arc::from);
        (any::<[u64; 3]>(), 0..5_000_u64, subject, any::<bool>()).prop_map(
            |([seq, ns, due_ns], bytes, subject, is_rollup)| Entry { seq, ns, bytes, subject, is_rollup, due_ns },
        )
    }

    fn open() -> impl Strategy<Value = Open> {
        let phase = prop_oneof![
            Just(Phase::Held),
            Just(Phase::Dead),
            Just(Phase::Due),
            Just(Phase::Leased(Time::from_millis(30))),
            (10..100_u64).prop_map(|at| Phase::Delayed(Time::from_millis(at))),
        ];
        (0..9_u32, any::<u64>(), any::<u32>(), phase).prop_map(|(deliveries, delivery, order, phase)| Open {
            deliveries,
            delivery,
            order,
            phase,
        })
    }

    proptest! {
        #[test]
        fn blocks_survive(mut entries in prop::collection::vec(entry(), 0..=64)) {
            entries.sort_by_key(|entry| entry.seq);
            prop_assert_eq!(decode_block(&encode_block(&entries)), Some(entries));
        }

        #[test]
        fn open_messages_survive(open in prop::collection::btree_map(any::<u64>(), open(), 0..50)) {
            let clock = Clock::restore(5_000_000_000, Now { time: Time::from_millis(5), unix_ns: 0 });
            let decoded = decode_open(&encode_open(open.iter(), &clock), &clock, |_| Time::from_millis(30));
            prop_assert_eq!(decoded, Some(open.into_iter().collect()));
        }

        #[test]
        fn damaged_values_never_panic(value in prop::collection::vec(any::<u8>(), 0..80)) {
            let _ = (TenantRow::decode(&value), StateRow::decode(&value), PositionRow::decode(&value));
            let _ = (decode_block(&value), SubjectRow::decode(&value), Stored::decode(&Bytes::from(value.clone())));
            let _ = decode_pending(&value);
            let _ = decode_open(&value, &Clock::default(), |_| Time::default());
        }
    }

    #[test]
    fn the_other_rows_survive() {
        let tenant = TenantRow { clock_ns: 1, delivery: 2, number: 3, secret_low: u64::MAX, ..TenantRow::default() };
        assert_eq!(TenantRow::decode(&tenant.encode()), Some(tenant));
        let state = StateRow { first: 1, last: 2, messages: 3, schedule_ns: 9, ..StateRow::default() };
        assert_eq!(StateRow::decode(&state.encode()), Some(state));
        let position = PositionRow { looked: 1, pending: 2, delivery: 3, delivered: 300 };
        assert_eq!(PositionRow::decode(&position.encode()), Some(position));
        for pending in [vec![], vec![(64, Pending { messages: 2, from: 300 }), (u32::MAX, Pending::default())]] {
            assert_eq!(decode_pending(&encode_pending(pending.iter().copied())), Some(pending));
        }
        let subject = SubjectRow { messages: 9, from: 2, newest: vec![4, 5, 1000] };
        assert_eq!(SubjectRow::decode(&subject.encode()), Some(subject));
        let headers = Bytes::from_static(b"NATS/1.0\r\n\r\n");
        let payload = Bytes::from_static(b"payload");
        let stored = Stored { subject: Arc::from("a"), ns: 8, headers, payload };
        assert_eq!(Stored::decode(&Bytes::from(stored.encode())), Some(stored.clone()));
        assert_eq!(stored.size(), 1 + 12 + 4 + 7 + 30);
    }
}
