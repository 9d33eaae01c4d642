//! Place of a copy in the history of its origin.

use glocal_core::limits::RESUMPTIONS_MAX;
use serde::{Deserialize, Serialize};

use super::{VERSION, digest, list, open};
use crate::codec::Write;

/// Place of a copy in the history of its origin. The copy stores it, and sends it back.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Position {
    /// Last sequence that the copy needs no more. A start sequence can put it ahead of the stream.
    pub(crate) through: u64,
    /// Number that tells the stream from others of its name.
    pub(crate) stream: u64,
    /// Latest lives of the stream, oldest first, each up to the last sequence that the copy has of it.
    pub(crate) lives: Vec<Life>,
    pub(crate) tally: Tally,
    pub(crate) report: Report,
    /// Number of the origin's deletions so far, for the mirror of a bucket. The position has passed over their messages.
    pub(crate) erased: Erased,
}

/// History of a stream up to a sequence, as one run of its keeper has known it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Life {
    pub(crate) id: u64,
    pub(crate) end: u64,
}

/// Number of matching messages that a copy has got or missed, as one consumer counts them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Tally {
    /// Number that tells the count from those of earlier consumers.
    pub(crate) id: u64,
    pub(crate) messages: u64,
}

/// Number of deletions that one run of a keeper has noted for a mirror.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Erased {
    /// Time at which the keeper has read the consumer's rows, or 0 if it has created the consumer.
    pub(crate) since_ns: u64,
    pub(crate) count: u64,
}

/// Latest report of deletions of which a mirror has got a part.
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

    /// Makes the origin answer with a restart: it has no history in common with such a position.
    pub(crate) fn void(&mut self) {
        self.lives.clear();
    }

    pub(crate) const fn is_void(&self) -> bool {
        self.lives.is_empty()
    }

    /// Returns the encoding, which has a version and is never empty.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut out = vec![VERSION];
        out.number(self.through).number(self.stream).number(self.tally.id).number(self.tally.messages);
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
        let mut read = open(encoded)?;
        // The bound keeps sums of sequences and of counts from overflowing.
        let is_small = |number: &u64| *number < 1 << 62;
        let through = read.number().filter(is_small)?;
        let stream = read.number()?;
        let tally = Tally { id: read.number()?, messages: read.number().filter(is_small)? };
        let report = Report { id: read.number()?, is_partial: read.number()? != 0 };
        let erased = Erased { since_ns: read.number()?, count: read.number()? };
        let lives = list(&mut read, RESUMPTIONS_MAX, |read| Some(Life { id: read.number()?, end: read.number()? }))?;
        read.is_over().then_some(Self { through, stream, lives, tally, report, erased })
    }

    /// Returns the number by which a batch names the position before it.
    pub(crate) fn mark(position: Option<&Self>) -> u64 {
        position.map_or(0, |position| digest(&position.encode()))
    }
}
