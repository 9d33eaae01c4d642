//! Encodes the requests with which `glocal migrate` fills a stream with the messages from a nats-server. The stream is
//! *closed* to clients meanwhile.

use std::ops::RangeInclusive;

use bytes::Bytes;
use glocal_core::limits::MIGRATION_BATCH_ITEMS_MAX;

use super::batch::{read_message, write_message};
use super::{Message, VERSION, digest, read_list, read_versioned};
use crate::codec::Write;

/// Body of `MIGRATE.STORE`: changes that make a closed stream equal to the one on another server. Applying a batch is
/// idempotent.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MigrationBatch {
    /// Sequence that the stream must have reached, so that a lost batch cannot leave a gap.
    pub after: u64,
    /// [`Self::checksum`] of the first message's payload, if `MIGRATE.HOLD` has sent that payload ahead. Otherwise 0.
    ///
    /// A payload of the maximum size must be sent separately, because it leaves no space in a request for its sequence,
    /// time and subject.
    pub held: u64,
    /// Ranges of sequences to delete.
    pub deleted: Vec<RangeInclusive<u64>>,
    /// Messages, with ascending sequences.
    pub messages: Vec<Message>,
}

impl MigrationBatch {
    /// Upper bound for the size of a batch without messages and ranges, in bytes.
    pub const EMPTY_BYTES: usize = 32;
    /// Upper bound for the size of a range, in bytes.
    pub const RANGE_BYTES: usize = 20;

    /// Returns the value of [`Self::held`] for a payload.
    #[must_use]
    pub fn checksum(payload: &[u8]) -> u64 {
        // The value 0 is reserved for a batch without a held payload.
        digest(payload).max(1)
    }

    /// Returns the body of the request.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let bytes: usize = self.messages.iter().map(Message::bytes).sum();
        let mut out = Vec::with_capacity(Self::EMPTY_BYTES + bytes + self.deleted.len() * Self::RANGE_BYTES);
        out.push(VERSION);
        out.number(self.after).number(self.held).number(self.deleted.len() as u64);
        for range in &self.deleted {
            out.number(*range.start()).number(*range.end());
        }
        out.number(self.messages.len() as u64);
        for message in &self.messages {
            write_message(&mut out, message);
        }
        out.into()
    }

    pub(crate) fn decode(encoded: &Bytes) -> Option<Self> {
        let mut read = read_versioned(encoded)?;
        let batch = Self {
            after: read.number()?,
            held: read.number()?,
            deleted: read_list(&mut read, MIGRATION_BATCH_ITEMS_MAX, |read| Some(read.number()?..=read.number()?))?,
            messages: read_list(&mut read, MIGRATION_BATCH_ITEMS_MAX, |read| read_message(read, encoded))?,
        };
        let is_ascending = batch.messages.is_sorted_by(|a, b| a.seq < b.seq);
        if read.is_empty() && is_ascending { Some(batch) } else { None }
    }
}
