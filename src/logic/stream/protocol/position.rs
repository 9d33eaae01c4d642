//! Defines the replication cursor, which says how far a source or mirror has read the stream that it replicates (its
//! *origin*).

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::{VERSION, digest, read_list, read_versioned};
use crate::codec::{Read, Write};
use crate::limits::{LIVES_MAX, RESUMPTIONS_MAX};

/// Exclusive upper bound for the sequences and counts in a position. It keeps their sums from overflowing.
const NUMBER_BOUND: u64 = 1 << 62;

/// Position of a source or mirror (the *copy*) in the history of its origin. The copy stores it, and sends it back.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Position {
    /// Last sequence that the copy no longer needs. A start sequence can put it ahead of the stream.
    pub(crate) through: u64,
    /// Number that distinguishes the origin from other streams with the same name.
    pub(crate) stream: u64,
    /// Latest epochs (*lives*) of the stream, oldest first, each up to the last sequence that the copy has from it.
    pub(crate) lives: Vec<HistoryEpoch>,
    pub(crate) match_count: MatchCount,
    pub(crate) report: Report,
    /// For a bucket's mirror: the number of the origin's deletions whose messages the position has skipped. Other
    /// copies with filters store their [`Horizon`] in these two numbers.
    pub(crate) erased: Erased,
}

/// Epoch (*life*) in the history of a stream, up to the sequence `end`. A new epoch begins with the first message after
/// the stream's rows were loaded, for example after a restart or a restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct HistoryEpoch {
    pub(crate) id: u64,
    pub(crate) end: u64,
}

/// Long list of lives, oldest first. In JSON it is its encoding in base64, which has a third of the size of an array.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Lives(pub(crate) Vec<HistoryEpoch>);

/// Number of matching messages that a copy has received or missed, as counted by one consumer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct MatchCount {
    /// Number that distinguishes this count from those of earlier consumers.
    pub(crate) id: u64,
    pub(crate) messages: u64,
}

/// Number of deletions that a keeper has recorded for a mirror since it was opened.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Erased {
    /// Time at which the keeper loaded the consumer's rows, or 0 if this keeper created the consumer.
    pub(crate) since_ns: u64,
    pub(crate) count: u64,
}

/// State of an origin when it last reported a new matching message to a copy with filters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Horizon {
    /// Last sequence of the stream.
    pub(crate) last: u64,
    /// Value that the [`MatchCount`] has once the copy has received or missed all messages up to `last`.
    pub(crate) matched: u64,
}

/// Latest report of deletions that a mirror has received, completely or in part.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Report {
    pub(crate) id: u64,
    pub(crate) is_partial: bool,
}

impl Position {
    /// Returns the last sequence of the origin that the copy has passed.
    #[must_use]
    pub const fn through(&self) -> u64 {
        self.through
    }

    /// Returns the horizon. It has no meaning for the mirror of a bucket.
    pub(crate) fn horizon(&self) -> Option<Horizon> {
        let Erased { since_ns: last, count: matched } = self.erased;
        if last > 0 && matched < NUMBER_BOUND { Some(Horizon { last, matched }) } else { None }
    }

    pub(crate) const fn set_horizon(&mut self, Horizon { last, matched }: Horizon) {
        self.erased = Erased { since_ns: last, count: matched };
    }

    /// Invalidates the position. It then has no history in common with the origin, which responds with a restart.
    pub(crate) fn invalidate(&mut self) {
        self.lives.clear();
    }

    pub(crate) const fn is_invalidated(&self) -> bool {
        self.lives.is_empty()
    }

    /// Returns true if both positions list the same lives, ignoring their ends.
    pub(crate) fn has_same_lives(&self, other: &Self) -> bool {
        self.lives.iter().map(|life| life.id).eq(other.lives.iter().map(|life| life.id))
    }

    /// Returns the encoding, which has a version and is never empty.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut out = vec![VERSION];
        out.number(self.through).number(self.stream).number(self.match_count.id).number(self.match_count.messages);
        out.number(self.report.id).number(self.report.is_partial.into());
        out.number(self.erased.since_ns).number(self.erased.count).number(self.lives.len() as u64);
        for life in &self.lives {
            out.number(life.id).number(life.end);
        }
        out
    }

    /// Decodes a position. Returns `None` if it is malformed.
    #[must_use]
    pub fn decode(encoded: &[u8]) -> Option<Self> {
        let mut read = read_versioned(encoded)?;
        let is_small = |number: &u64| *number < NUMBER_BOUND;
        let through = read.number().filter(is_small)?;
        let stream = read.number()?;
        let match_count = MatchCount { id: read.number()?, messages: read.number().filter(is_small)? };
        let report = Report { id: read.number()?, is_partial: read.number()? != 0 };
        let erased = Erased { since_ns: read.number()?, count: read.number()? };
        let lives = read_list(&mut read, RESUMPTIONS_MAX, |read| {
            Some(HistoryEpoch { id: read.number()?, end: read.number()? })
        })?;
        if read.is_empty() { Some(Self { through, stream, lives, match_count, report, erased }) } else { None }
    }

    /// Returns the checksum by which a batch identifies the position that it follows, or 0 for no position.
    pub(crate) fn checksum(position: Option<&Self>) -> u64 {
        position.map_or(0, |position| digest(&position.encode()))
    }
}

impl Lives {
    pub(crate) const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn write(&self, out: &mut Vec<u8>) {
        out.number(self.0.len() as u64);
        // Each end is encoded as the distance from the previous one, which keeps the numbers short.
        let mut before = 0;
        for life in &self.0 {
            out.number(life.id).number(life.end.wrapping_sub(before));
            before = life.end;
        }
    }

    pub(super) fn read(read: &mut Read<'_>) -> Option<Self> {
        let mut end = 0_u64;
        let lives = read_list(read, LIVES_MAX + RESUMPTIONS_MAX, |read| {
            let id = read.number()?;
            end = end.wrapping_add(read.number()?);
            Some(HistoryEpoch { id, end })
        });
        lives.map(Self)
    }
}

impl Serialize for Lives {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut encoded = Vec::new();
        self.write(&mut encoded);
        serializer.serialize_str(&STANDARD_NO_PAD.encode(encoded))
    }
}

impl<'de> Deserialize<'de> for Lives {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let encoded = STANDARD_NO_PAD.decode(String::deserialize(deserializer)?).ok();
        encoded
            .and_then(|bytes| Self::read(&mut Read(&bytes)))
            .ok_or_else(|| serde::de::Error::custom("no list of lives"))
    }
}
