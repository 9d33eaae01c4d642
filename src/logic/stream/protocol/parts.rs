//! Splits large replication batches into messages that brokers can carry, and reassembles them. It also recognises
//! whole batches and refusals.
//!
//! After the version, a payload has the size of its batch. A size of 0 means that the whole batch follows. Otherwise,
//! the payload is a part, and continues with its offset, the checksum of the batch, and its contents. The checksum
//! keeps the parts of two batches from being mixed.

use bytes::Bytes;
use glocal_core::jetstream::ApiError;
use glocal_core::limits::STREAM_REQUEST_BYTES_MAX;
use serde::Deserialize;

use super::{CopyBatch, Message, Packed, Packer, VERSION, digest};
use crate::codec::{Read, Write};
use crate::limits::COPY_ENCODED_BYTES_MAX;

/// First byte of a packed batch, and of its parts.
const PACKED_VERSION: u8 = 2;
/// Value in place of the size if a payload holds a whole batch.
const WHOLE_BATCH: u8 = 0;
/// Number of bytes in front of a whole batch.
const WHOLE_HEAD_BYTES: usize = 2;
/// Upper bound for the bytes in front of the contents of a part.
const PART_HEAD_BYTES: usize = 20;

/// Estimated size of a batch without its messages, in bytes.
const BATCH_HEAD_BYTES: usize = 256;

/// Meaning of a message from the origin.
#[derive(Clone, Debug)]
#[expect(clippy::large_enum_variant, reason = "nearly every reply is a batch, and none is kept")]
pub enum Reply {
    /// A complete batch.
    Batch(CopyBatch),
    /// A complete batch that is yet to be unpacked.
    Packed(Packed),
    /// A part of a batch. It shows that the origin is alive.
    Part,
    /// A refusal of the origin, or of a broker on the route.
    Refusal(ApiError),
    /// A malformed message, one of an unknown version, or a part whose predecessor was lost.
    Unreadable,
}

/// Parts of the batch that one copy is receiving.
#[derive(Debug, Default)]
pub struct Assembly {
    checksum: u64,
    contents: Vec<u8>,
}

/// JSON body of an error response.
#[derive(Deserialize)]
struct Refusal {
    error: Error,
}

#[derive(Deserialize)]
struct Error {
    code: u16,
    err_code: u64,
    description: String,
}

impl CopyBatch {
    /// Returns the payloads of the batch, in order. No payload is larger than `payload_bytes_max`, provided that this
    /// exceeds the header of a part.
    #[must_use]
    pub fn encode(&self, payload_bytes_max: usize) -> Vec<Bytes> {
        self.encode_with(None, payload_bytes_max)
    }

    /// Same as [`Self::encode`], but compresses the batch if `packer` finds that worthwhile.
    pub(crate) fn encode_with(&self, packer: Option<&mut Packer>, payload_bytes_max: usize) -> Vec<Bytes> {
        let bytes: usize = self.messages.iter().map(Message::bytes).sum();
        let mut plain = Vec::with_capacity(bytes + BATCH_HEAD_BYTES);
        plain.extend([VERSION, WHOLE_BATCH]);
        self.write(&mut plain);
        let (_, contents) = plain.split_at(WHOLE_HEAD_BYTES);
        let (version, whole) = match packer.and_then(|packer| packer.pack(contents)) {
            Some(packed) => (PACKED_VERSION, [&[PACKED_VERSION, WHOLE_BATCH], packed.as_slice()].concat()),
            None => (VERSION, plain),
        };
        if whole.len() <= payload_bytes_max {
            return vec![whole.into()];
        }

        let (_, contents) = whole.split_at(WHOLE_HEAD_BYTES);
        let checksum = digest(contents);
        let part_bytes = payload_bytes_max.saturating_sub(PART_HEAD_BYTES).max(1);
        let parts = contents.chunks(part_bytes).enumerate().map(|(index, chunk)| {
            let mut part = Vec::with_capacity(PART_HEAD_BYTES + chunk.len());
            part.push(version);
            part.number(contents.len() as u64).number((index * part_bytes) as u64).number(checksum).extend(chunk);
            part.into()
        });
        parts.collect()
    }

    /// Decompresses and decodes a batch. Returns `None` if it is malformed.
    pub(crate) fn unpack(packed: &Packed) -> Option<Self> {
        Self::decode(&packed.unpack()?)
    }
}

impl Assembly {
    /// Processes the payload of the next message from the origin.
    pub fn take(&mut self, payload: &Bytes) -> Reply {
        if payload.starts_with(b"{") {
            return parse_refusal(payload).map_or(Reply::Unreadable, Reply::Refusal);
        }
        let reply = self.read(payload);
        if !matches!(reply, Some(Reply::Part)) {
            *self = Self::default();
        }
        reply.unwrap_or(Reply::Unreadable)
    }

    /// Returns the memory of the parts so far, in bytes.
    #[must_use]
    pub const fn bytes(&self) -> usize {
        self.contents.capacity()
    }

    /// Reads a whole batch or a part. Returns `None` if it is unreadable.
    fn read(&mut self, payload: &Bytes) -> Option<Reply> {
        let (version, rest) =
            payload.split_first().filter(|(version, _)| [VERSION, PACKED_VERSION].contains(version))?;
        let mut read = Read(rest);
        let batch_bytes = read.number()?;
        if batch_bytes == u64::from(WHOLE_BATCH) {
            decode_whole(*version, &payload.slice_ref(read.0))
        } else {
            self.add(*version, batch_bytes, read)
        }
    }

    /// Appends a part. Returns `None` if it does not continue the earlier parts, or if the batch is invalid.
    fn add(&mut self, version: u8, batch_bytes: u64, mut read: Read<'_>) -> Option<Reply> {
        let offset = read.number()?;
        let checksum = read.number()?;
        if offset == 0 {
            *self = Self { checksum, contents: Vec::new() };
        }
        let is_next = checksum == self.checksum && offset == self.contents.len() as u64;
        if !is_next || batch_bytes > COPY_ENCODED_BYTES_MAX as u64 || offset + read.0.len() as u64 > batch_bytes {
            return None;
        }
        self.contents.extend_from_slice(read.0);
        if (self.contents.len() as u64) < batch_bytes {
            return Some(Reply::Part);
        }
        let contents = Bytes::from(std::mem::take(&mut self.contents));
        if digest(&contents) == checksum { decode_whole(version, &contents) } else { None }
    }
}

fn decode_whole(version: u8, contents: &Bytes) -> Option<Reply> {
    if version == PACKED_VERSION {
        Packed::parse(contents).map(Reply::Packed)
    } else {
        CopyBatch::decode(contents).map(Reply::Batch)
    }
}

/// Returns the error in a store's response, or `None` if the response is not an error.
pub(crate) fn parse_refusal(payload: &[u8]) -> Option<ApiError> {
    if payload.len() > STREAM_REQUEST_BYTES_MAX {
        return None;
    }
    let Error { code, err_code, description } = serde_json::from_slice::<Refusal>(payload).ok()?.error;
    Some(ApiError { code, err_code, description })
}
