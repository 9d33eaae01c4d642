//! Encodes and decodes *delta slices*, which shorten the head of a data frame by references to the lane's previous one.
//!
//! The head of a relayed message is often larger than its payload, and differs from the last one in a few bytes. A
//! delta slice begins with the total size of its *pieces* (`u8`). The pieces follow, and then further bytes of the
//! lane, unchanged. A piece is `count u8 · literal bytes · offset u8 · len u8`. It stands for its literal bytes, and
//! then for `len` bytes of the previous head. All pieces together make the new head.
//!
//! The writer refers only to whole fields, and never to a payload. The encoded size can therefore confirm only a guess
//! of a whole field, and an attacker cannot recover a field byte by byte (RFC 7541, section 7.1).

use std::ops::Range;

use bytes::{BufMut as _, Bytes, BytesMut};
use glocal_core::limits::{DELTA_HEAD_BYTES_MAX, MAX_PAYLOAD_BYTES_CEILING};

use super::{SliceHeader, SliceKind};
use crate::data::Prefix;
use crate::frame::{is_data, needed_bytes};
use crate::layout::FrameLimits;
use crate::{EncodeError, FrameError};

/// Length of a piece without its literal bytes.
const PIECE_BYTES: usize = 3;
/// Length of the longest encoded head: the size byte, and 255 bytes of pieces.
pub(super) const ENCODED_BYTES_MAX: usize = 1 + u8::MAX as usize;

// Each reference saves more than its piece costs, so only the last piece can make a head longer.
const _: () = assert!(DELTA_HEAD_BYTES_MAX + PIECE_BYTES < ENCODED_BYTES_MAX);

/// Writer of the delta slices of one lane.
#[derive(Debug, Default)]
pub struct DeltaWriter {
    /// The lane's previous head.
    head: Vec<u8>,
    /// Byte ranges of the fields in `head`.
    fields: Vec<Range<usize>>,
}

/// Run of bytes that occurs in both the new head and the previous head.
#[derive(Clone, Copy, Debug)]
struct Reference {
    /// Offset in the new head.
    at: usize,
    /// Offset in the previous head.
    from: usize,
    len: usize,
}

impl DeltaWriter {
    /// Appends bytes of a lane, with a delta slice for each data frame. `bytes` must begin at a frame boundary, and may
    /// end anywhere.
    ///
    /// # Errors
    /// [`EncodeError::BadSlice`] for lane 0, or if the bytes leave no space for an open header in one slice.
    pub fn write(&mut self, lane: u32, mut bytes: &[u8], out: &mut BytesMut) -> Result<(), EncodeError> {
        while !bytes.is_empty() {
            let (content, later) = bytes.split_at(next_data_frame(bytes));
            let fields = head_fields(content);
            let (head, rest) = content.split_at(fields.last().map_or(0, |field| field.end));
            let (kind, encoded) = if head.is_empty() {
                (SliceKind::Data, Vec::new())
            } else {
                (SliceKind::Delta, self.encode(head, fields)?)
            };
            let len = u32::try_from(encoded.len() + rest.len()).map_err(|_| EncodeError::BadSlice)?;
            SliceHeader { lane, len, kind }.encode_into(out)?;
            out.put_slice(&encoded);
            out.put_slice(rest);
            bytes = later;
        }
        Ok(())
    }

    /// Encodes a head as its size byte and its pieces, and stores it as the previous head for the next call.
    fn encode(&mut self, head: &[u8], fields: Vec<Range<usize>>) -> Result<Vec<u8>, EncodeError> {
        let byte = |number: usize| u8::try_from(number).map_err(|_| EncodeError::BadSlice);
        let mut references = self.references(head, &fields);
        // Literal bytes at the end of the head need a final piece with an empty reference.
        if references.last().is_none_or(|last| last.at + last.len < head.len()) {
            references.push(Reference { at: head.len(), from: 0, len: 0 });
        }
        let mut pieces = Vec::new();
        let mut done = 0;
        for Reference { at, from, len } in references {
            let literal = head.get(done..at).ok_or(EncodeError::BadSlice)?;
            pieces.push(byte(literal.len())?);
            pieces.extend_from_slice(literal);
            pieces.extend([byte(from)?, byte(len)?]);
            done = at + len;
        }
        pieces.insert(0, byte(pieces.len())?);
        head.clone_into(&mut self.head);
        self.fields = fields;
        Ok(pieces)
    }

    /// Returns the runs of fields that also occur in the previous head. Omits runs too short to save any bytes.
    fn references(&self, head: &[u8], fields: &[Range<usize>]) -> Vec<Reference> {
        let mut references: Vec<Reference> = Vec::new();
        for field in fields {
            let is_equal = |earlier: &&Range<usize>| self.head.get((*earlier).clone()) == head.get(field.clone());
            let mut equal = self.fields.iter().filter(is_equal).map(|earlier| earlier.start);
            // Extend the last reference if this field directly follows it in both heads.
            if let Some(last) = references.last_mut()
                && last.at + last.len == field.start
                && equal.clone().any(|from| from == last.from + last.len)
            {
                last.len += field.len();
            } else if let Some(from) = equal.next() {
                references.push(Reference { at: field.start, from, len: field.len() });
            }
        }
        references.retain(|reference| reference.len > PIECE_BYTES);
        references
    }
}

/// Returns the offset of the first data frame after the first frame, or the length of `bytes` if they have none.
fn next_data_frame(bytes: &[u8]) -> usize {
    let limits = FrameLimits::open(MAX_PAYLOAD_BYTES_CEILING);
    let mut rest = bytes;
    while let Some(later) = needed_bytes(rest, &limits).ok().and_then(|frame_bytes| rest.get(frame_bytes..)) {
        rest = later;
        if is_data(rest) {
            return bytes.len() - rest.len();
        }
    }
    bytes.len()
}

/// Returns the fields of the first frame that fit into a head. A control frame has none.
fn head_fields(bytes: &[u8]) -> Vec<Range<usize>> {
    let Some(prefix) = bytes.first_chunk().and_then(|prefix| Prefix::read(prefix).ok()) else { return Vec::new() };
    let head = bytes.get(..DELTA_HEAD_BYTES_MAX).unwrap_or(bytes);
    let mut fields = Vec::new();
    let mut start = 0;
    for len in prefix.field_lengths(head).into_iter().filter(|len| *len > 0) {
        if start + len > head.len() {
            break;
        }
        fields.push(start..start + len);
        start += len;
    }
    fields
}

/// Decodes a head from its `pieces` and the previous head.
///
/// # Errors
/// [`FrameError::BadDelta`] if a piece is malformed, or if the head is empty or too long.
pub(super) fn expand(mut pieces: &[u8], previous: &[u8]) -> Result<Bytes, FrameError> {
    let mut head = Vec::with_capacity(DELTA_HEAD_BYTES_MAX);
    while let Some((&count, rest)) = pieces.split_first() {
        let (literal, rest) = rest.split_at_checked(count.into()).ok_or(FrameError::BadDelta)?;
        let (&[from, len], rest) = rest.split_first_chunk().ok_or(FrameError::BadDelta)?;
        let from = usize::from(from);
        let repeated = previous.get(from..from + usize::from(len)).ok_or(FrameError::BadDelta)?;
        if head.len() + literal.len() + repeated.len() > DELTA_HEAD_BYTES_MAX {
            return Err(FrameError::BadDelta);
        }
        head.extend_from_slice(literal);
        head.extend_from_slice(repeated);
        pieces = rest;
    }
    if head.is_empty() { Err(FrameError::BadDelta) } else { Ok(head.into()) }
}

#[cfg(test)]
mod tests;
