//! Encodes the stored replication state of a source or mirror.

use crate::codec::{Read, Write};
use crate::protocol::Position;

/// Identity of the origin of a source or mirror (the *copy*). It distinguishes the copies of one stream.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct OriginKey {
    /// Name of the origin.
    pub(crate) stream: String,
    /// Number for the filters, see [`crate::config::Origin::selection`].
    pub(crate) selection: u64,
    /// Name of the origin's store, or empty for the store of the copy. A row with `*` only keeps the creator for new
    /// sites.
    pub(crate) store: String,
}

/// State of a copy. It changes in the same step as the messages of its stream.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct SourceRow {
    pub(crate) origin: OriginKey,
    /// Agent with whose permissions the origin is read.
    pub(crate) creator: String,
    /// `None` before the first batch.
    pub(crate) position: Option<Position>,
    /// Number of messages that were ever stored.
    pub(crate) copied: u64,
    /// Number of messages that the origin deleted before they were replicated, or whose path was too long.
    pub(crate) missed: u64,
    /// Number of messages that were skipped because the copy's stream has received them by another path.
    pub(crate) looped: u64,
    /// Number of times that the origin did not continue the history that the copy had.
    pub(crate) restarts: u64,
    /// Number of messages that the copy is known to lack. It is encoded only if it is not 0.
    pub(crate) lag: u64,
}

impl SourceRow {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        out.bytes(self.origin.stream.as_bytes()).number(self.origin.selection).bytes(self.origin.store.as_bytes());
        out.bytes(self.creator.as_bytes()).bytes(&self.position.as_ref().map(Position::encode).unwrap_or_default());
        out.number(self.copied).number(self.missed).number(self.looped).number(self.restarts);
        if self.lag > 0 {
            out.number(self.lag);
        }
        out
    }

    pub(crate) fn decode(value: &[u8]) -> Option<Self> {
        let mut read = Read(value);
        let row = Self {
            origin: OriginKey { stream: read.text()?.into(), selection: read.number()?, store: read.text()?.into() },
            creator: read.text()?.into(),
            position: match read.bytes()? {
                [] => None,
                encoded => Some(Position::decode(encoded)?),
            },
            copied: read.number()?,
            missed: read.number()?,
            looped: read.number()?,
            restarts: read.number()?,
            lag: if read.is_empty() { 0 } else { read.number()? },
        };
        if read.is_empty() { Some(row) } else { None }
    }
}
