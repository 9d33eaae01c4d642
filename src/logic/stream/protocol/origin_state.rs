//! Encodes the *origin's state*, the trailer of a replication batch with the state of the replicated stream (the
//! *origin*).

use super::Lives;
use crate::codec::{Read, Write};

/// State of the origin when it created a batch.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct OriginState {
    /// Time of the clock by which the origin expires its messages, in nanoseconds since 1970.
    pub(crate) clock_ns: u64,
    /// Upper bound for the matching messages after the request's position that the origin still has from the epochs
    /// (*lives*) in that position. If the copy expects more, a restore has lost the rest. It is set only in the first
    /// batch of a run.
    pub(crate) kept_messages_max: Option<u64>,
    /// Number of deleted messages for which the origin cannot determine whether they matched the filters. It is nonzero
    /// only in the first batch of a run.
    pub(crate) uncertain_deletions: u64,
    /// Number of messages that the mirror of a bucket may have, if deletions are yet to be reported.
    pub(crate) mirror_messages_max: Option<u64>,
    /// All lives that the origin remembers. It is set only if the batch changes the lives in the position.
    pub(crate) lives: Lives,
}

impl OriginState {
    pub(super) fn write(&self, out: &mut Vec<u8>) {
        // An optional number is encoded as 0 if it is absent, and as its successor otherwise.
        let optional = |number: Option<u64>| number.map_or(0, |number| number.saturating_add(1));
        out.number(self.clock_ns)
            .number(optional(self.kept_messages_max))
            .number(self.uncertain_deletions)
            .number(optional(self.mirror_messages_max));
        self.lives.write(out);
    }

    pub(super) fn read(read: &mut Read<'_>) -> Option<Self> {
        Some(Self {
            clock_ns: read.number()?,
            kept_messages_max: read.number()?.checked_sub(1),
            uncertain_deletions: read.number()?,
            mirror_messages_max: read.number()?.checked_sub(1),
            lives: Lives::read(read)?,
        })
    }
}
