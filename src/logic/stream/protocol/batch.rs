//! Encodes the replication batches of messages and deletions that a stream sends to a source or mirror.

use std::ops::RangeInclusive;
use std::sync::Arc;

use bytes::Bytes;
use glocal_core::limits::{COPY_PATH_MAX, HEADERS_BYTES_MAX, RAW_BYTES_MAX};
use glocal_core::name::RawName;

use super::request::{read_choice, read_text};
use super::{OriginState, Position, read_list, read_shared, write_position};
use crate::codec::{Read, Write};
use crate::limits::COPY_BATCH_ITEMS_MAX;

/// Upper bound for the encoded sequence, time and lengths of one message, in bytes.
const MESSAGE_HEAD_BYTES: usize = 30;

/// Messages and deletions that a source or mirror (the *copy*) stores in one commit with its new position.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CopyBatch {
    /// Number of the request.
    pub number: u64,
    /// Checksum of the position before the batch, see [`Position::checksum`].
    pub(crate) previous: u64,
    /// Position after the batch.
    pub position: Position,
    /// Reason why the origin does not continue the history that the copy has.
    pub restart: Option<Restart>,
    /// Number of matching messages that the origin has after the batch.
    pub lag: u64,
    /// Number of matching messages that the origin has deleted since the previous position, and that the copy never
    /// gets.
    pub missed: u64,
    /// Streams that the origin mirrors, each as `stream@site`. The copy uses them to detect loops through mirrors.
    pub upstream: Vec<String>,
    /// Messages, with ascending sequences up to that of the position.
    pub messages: Vec<Message>,
    /// Ascending ranges of sequences in which the origin has no message. A batch has either ranges or messages.
    pub deleted: Vec<RangeInclusive<u64>>,
    /// State of the origin.
    pub(crate) origin_state: OriginState,
}

/// Message as its origin has stored it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Message {
    /// Sequence at the origin.
    pub seq: u64,
    /// Time at the origin, in nanoseconds since 1970.
    pub ns: u64,
    /// Subject, which is a valid name.
    pub subject: Arc<str>,
    /// Header block, or empty.
    pub headers: Bytes,
    /// Payload.
    pub payload: Bytes,
}

/// Reason for a restart.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Restart {
    /// The origin has lost messages that the copy has, as after the restore of a backup.
    Restored,
    /// The origin is another stream with the same name.
    Replaced,
    /// The origin cannot determine which of its deletions the mirror has applied.
    Deletions,
}

impl Restart {
    /// Returns the name of the reason in advisories.
    #[must_use]
    pub const fn code(self) -> &'static str {
        match self {
            Self::Restored => "restored",
            Self::Replaced => "replaced",
            Self::Deletions => "deletions",
        }
    }
}

/// Values of [`CopyBatch::restart`], in the order of their encodings.
const RESTARTS: [Option<Restart>; 4] =
    [None, Some(Restart::Restored), Some(Restart::Replaced), Some(Restart::Deletions)];

impl Message {
    /// Returns an upper bound for the size of the message in a batch.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.subject.len() + self.headers.len() + self.payload.len() + MESSAGE_HEAD_BYTES
    }
}

impl CopyBatch {
    /// Returns true if the batch continues exactly at a position.
    #[must_use]
    pub fn follows(&self, position: Option<&Position>) -> bool {
        self.previous == Position::checksum(position)
    }

    /// Returns the position of a copy that has stored the first `count` messages, and has counted `missed` and
    /// `restart`. Returns `None` if the batch has fewer messages. If the copy does not store the rest, too, its next
    /// request must have a new number.
    #[must_use]
    pub fn position_after(&self, count: usize) -> Option<Position> {
        let through = match count.checked_sub(1) {
            Some(last) => self.messages.get(last)?.seq,
            None => self.messages.first().map_or(self.position.through, |first| first.seq.saturating_sub(1)),
        };
        let rest = (self.messages.len() - count) as u64;
        let mut position = self.position.clone();
        if rest > 0 {
            position.through = through;
            position.match_count.messages = position.match_count.messages.saturating_sub(rest);
            position.lives.iter_mut().for_each(|life| life.end = life.end.min(through));
        }
        Some(position)
    }

    pub(super) fn write(&self, out: &mut Vec<u8>) {
        let restart = RESTARTS.iter().position(|restart| *restart == self.restart).unwrap_or(0);
        out.number(self.number).number(self.previous).number(restart as u64).number(self.lag).number(self.missed);
        write_position(out, Some(&self.position));
        out.number(self.upstream.len() as u64);
        for name in &self.upstream {
            out.bytes(name.as_bytes());
        }
        out.number(self.deleted.len() as u64);
        for range in &self.deleted {
            out.number(*range.start()).number(*range.end());
        }
        out.number(self.messages.len() as u64);
        for message in &self.messages {
            write_message(out, message);
        }
        self.origin_state.write(out);
    }

    pub(super) fn decode(encoded: &Bytes) -> Option<Self> {
        let mut read = Read(encoded);
        let batch = Self {
            number: read.number()?,
            previous: read.number()?,
            restart: read_choice(&mut read, &RESTARTS)?,
            lag: read.number()?,
            missed: read.number()?,
            position: Position::decode(read.bytes()?)?,
            upstream: read_list(&mut read, COPY_PATH_MAX, |read| read_text(read, RAW_BYTES_MAX))?,
            deleted: read_list(&mut read, COPY_BATCH_ITEMS_MAX, |read| Some(read.number()?..=read.number()?))?,
            messages: read_list(&mut read, COPY_BATCH_ITEMS_MAX, |read| read_message(read, encoded))?,
            origin_state: OriginState::read(&mut read)?,
        };
        if read.is_empty() && batch.is_ordered() { Some(batch) } else { None }
    }

    /// Returns true if the messages and the deleted ranges are ascending, and do not lie after the position.
    fn is_ordered(&self) -> bool {
        let covered = 1..=self.position.through;
        let is_covered = |range: &RangeInclusive<u64>| covered.contains(range.start()) && covered.contains(range.end());
        self.messages.is_sorted_by(|a, b| a.seq < b.seq)
            && self.messages.iter().all(|message| covered.contains(&message.seq))
            && self.deleted.is_sorted_by(|a, b| a.end() < b.start())
            && self.deleted.iter().all(|range| !range.is_empty() && is_covered(range))
    }
}

pub(super) fn write_message(out: &mut Vec<u8>, message: &Message) {
    out.number(message.seq).number(message.ns).bytes(message.subject.as_bytes());
    out.bytes(&message.headers).bytes(&message.payload);
}

pub(super) fn read_message(read: &mut Read<'_>, whole: &Bytes) -> Option<Message> {
    Some(Message {
        seq: read.number()?,
        ns: read.number()?,
        subject: Arc::from(RawName::parse(read.bytes()?).ok()?.as_str()),
        headers: read_shared(read, whole).filter(|headers| headers.len() <= HEADERS_BYTES_MAX)?,
        payload: read_shared(read, whole)?,
    })
}
