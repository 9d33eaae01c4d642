//! Encodes the replication requests that a source or mirror sends to the stream that it replicates (its *origin*).

use glocal_core::jetstream::is_valid_name;
use glocal_core::limits::RAW_BYTES_MAX;
use serde::{Deserialize, Serialize};

use super::{Position, VERSION, read_list, read_versioned, write_position};
use crate::codec::{Read, Write};
use crate::limits::{CONFIG_FILTERS_MAX, COPY_CREATOR_BYTES_MAX};

/// Encodings of [`RequestPurpose`]. The next number identifies a [`super::Definition`].
const PURPOSE_MESSAGES: u64 = 0;
const PURPOSE_END: u64 = 1;
const PURPOSE_PURGE: u64 = 2;
const PURPOSE_CLAIM: u64 = 3;

/// Encodings of [`Start`].
const START_FIRST: u64 = 0;
const START_SEQUENCE: u64 = 1;
const START_TIME: u64 = 2;
/// Request of a source or mirror (the *copy*) to its origin.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Request {
    /// Purpose of the request.
    pub purpose: RequestPurpose,
    /// Store of the copy: the name of its site, or `home`.
    pub store: String,
    /// Name of the replicating stream.
    pub stream: String,
    /// Time at which the replicating stream was created. The origin deletes the consumers of earlier streams with the
    /// same name and store.
    pub created_ns: u64,
    /// Number that distinguishes the copy from the other sources of its stream. It never changes.
    pub copy: u64,
    /// Number of the run.
    pub number: u64,
    /// Upper bound for the origin's window in bytes, or 0 for none. Even the smallest window admits one batch.
    /// See also [`Self::NO_CAPACITY`].
    pub window_bytes: u64,
    /// Name of the agent that has created the copy, see [`crate::keeper::Permissions::of_agent`].
    pub creator: String,
    /// Kind of the copy.
    pub mode: Mode,
    /// Filters of the subjects to replicate, which must not overlap. An empty list means all subjects.
    pub filters: Vec<String>,
    /// Subjects that the messages get in the copy. An empty list means that the subjects are unchanged.
    pub renamed: Vec<String>,
    /// First message to replicate.
    pub start: Start,
    /// Committed position, or `None` before the first batch.
    pub position: Option<Position>,
}

/// Purpose of a request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum RequestPurpose {
    /// Requests the messages after the position.
    #[default]
    Messages,
    /// Deletes the copy's consumer. Only `store`, `stream` and `copy` are used.
    End,
    /// Forwards the purge of a client of a bucket's mirror. `creator` is that client, and `filters` has the one
    /// subject.
    Purge {
        /// Number of newest messages to keep.
        keep: u64,
    },
    /// Queries the home whether the client `creator` may give the subjects in `filters` to a stream of the requesting
    /// site.
    Claim,
}

/// Kind of a copy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Mode {
    /// A source, which continues after a [restart](super::Restart).
    #[default]
    Source,
    /// A mirror that keeps the messages which its origin deletes.
    Mirror,
    /// A mirror of a bucket or object store, which replicates all deletions of its origin.
    Bucket,
}

/// First message of a copy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Start {
    /// The first message of the origin.
    #[default]
    First,
    /// The message with this sequence.
    Sequence(u64),
    /// The first message from this time on, in nanoseconds since 1970, or else the next new one.
    Time(u64),
}

impl Request {
    /// Window of a bucket's mirror that has no capacity for its next message. A run that begins with this window gets
    /// the deletions first.
    pub const NO_CAPACITY: u64 = 1;

    /// Bits that the number of every run has. They state that the copy reads the origin's state of a batch (62), and
    /// that it supports the header `Glocal-Origin` (55). An origin refuses a run without them.
    pub const REQUIRED: u64 = (1 << 62) | (1 << 55);

    /// Bit in the number of a run whose copy accepts packed batches.
    pub const TAKES_PACKED: u64 = 1 << 59;

    /// Bit in the number of a run over a metered edge.
    pub const METERED: u64 = 1 << 58;

    /// Bit in the number of a run for a stream of the home that exists at every site.
    pub const OF_MARKED: u64 = 1 << 57;

    /// Bit in the number of a run over a calm edge. While idle, its copy pauses between two requests.
    pub const CALM: u64 = 1 << 56;

    /// Returns the payload of the request.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let (start, from) = match self.start {
            Start::First => (START_FIRST, 0),
            Start::Sequence(seq) => (START_SEQUENCE, seq),
            Start::Time(ns) => (START_TIME, ns),
        };

        let mut out = vec![VERSION];
        match self.purpose {
            RequestPurpose::Messages => out.number(PURPOSE_MESSAGES),
            RequestPurpose::End => out.number(PURPOSE_END),
            RequestPurpose::Purge { keep } => out.number(PURPOSE_PURGE).number(keep),
            RequestPurpose::Claim => out.number(PURPOSE_CLAIM),
        };
        out.bytes(self.store.as_bytes()).bytes(self.stream.as_bytes());
        out.number(self.created_ns).number(self.copy).number(self.number).number(self.window_bytes);
        out.bytes(self.creator.as_bytes());
        out.number(self.mode as u64).number(start).number(from);
        for filters in [&self.filters, &self.renamed] {
            out.number(filters.len() as u64);
            for filter in filters {
                out.bytes(filter.as_bytes());
            }
        }
        write_position(&mut out, self.position.as_ref());
        out
    }

    /// Decodes a request. Returns `None` if it is malformed, exceeds a limit, or has an unknown version.
    #[must_use]
    pub fn decode(payload: &[u8]) -> Option<Self> {
        let mut read = read_versioned(payload)?;
        let request = Self {
            purpose: match read.number()? {
                PURPOSE_MESSAGES => RequestPurpose::Messages,
                PURPOSE_END => RequestPurpose::End,
                PURPOSE_PURGE => RequestPurpose::Purge { keep: read.number()? },
                PURPOSE_CLAIM => RequestPurpose::Claim,
                _ => return None,
            },
            store: read.text().filter(|name| is_valid_name(name))?.to_owned(),
            stream: read.text().filter(|name| is_valid_name(name))?.to_owned(),
            created_ns: read.number()?,
            copy: read.number()?,
            number: read.number()?,
            window_bytes: read.number()?,
            creator: read_text(&mut read, COPY_CREATOR_BYTES_MAX)?,
            mode: read_choice(&mut read, &[Mode::Source, Mode::Mirror, Mode::Bucket])?,
            start: match (read.number()?, read.number()?) {
                (START_FIRST, _) => Start::First,
                (START_SEQUENCE, seq) => Start::Sequence(seq),
                (START_TIME, ns) => Start::Time(ns),
                _ => return None,
            },
            filters: read_list(&mut read, CONFIG_FILTERS_MAX, |read| read_text(read, RAW_BYTES_MAX))?,
            renamed: read_list(&mut read, CONFIG_FILTERS_MAX, |read| read_text(read, RAW_BYTES_MAX))?,
            position: match read.bytes()? {
                [] => None,
                encoded => Some(Position::decode(encoded)?),
            },
        };
        if read.is_empty() { Some(request) } else { None }
    }
}

/// Reads an index, and returns that element of `values`.
pub(super) fn read_choice<T: Copy>(read: &mut Read<'_>, values: &[T]) -> Option<T> {
    values.get(usize::try_from(read.number()?).ok()?).copied()
}

pub(super) fn read_text(read: &mut Read<'_>, bytes_max: usize) -> Option<String> {
    read.text().filter(|text| text.len() <= bytes_max).map(str::to_owned)
}
