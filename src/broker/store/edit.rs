//! Changes of rows, and their encoding in the log and in exports. Numbers are big-endian.
//!
//! ```text
//! edit    count u32 · deleted ranges (start · end) · written rows (key · length u32 · value)
//! edits   (space u64 · length u32 · edit) …
//! ```

use bytes::{Buf, Bytes};
use glocal_stream::key::Key;
use glocal_stream::store::{KeyRange, Row};
use twox_hash::XxHash3_128;

/// Size of an encoded length or count.
const LENGTH_BYTES: usize = size_of::<u32>();

/// Size of an encoded space number.
const SPACE_BYTES: usize = size_of::<u64>();

/// Changes of rows. Ranges are deleted before rows are written.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Edit {
    pub(crate) deleted: Vec<KeyRange>,
    pub(crate) written: Vec<Row>,
}

/// Changes in the order in which they apply, each with the number of its space.
pub(crate) type Edits = Vec<(u64, Edit)>;

impl Edit {
    pub(crate) fn is_empty(&self) -> bool {
        self.deleted.is_empty() && self.written.is_empty()
    }

    pub(crate) fn encoded_bytes(&self) -> usize {
        let rows: usize = self.written.iter().map(|row| Key::BYTES + LENGTH_BYTES + row.value.len()).sum();
        LENGTH_BYTES + 2 * Key::BYTES * self.deleted.len() + rows
    }

    /// Appends the encoded edit to `out`. The caller must refuse an edit of more than 4 GiB.
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&encode_length(self.deleted.len()));
        for range in &self.deleted {
            out.extend_from_slice(&range.start.encode());
            out.extend_from_slice(&range.end.encode());
        }
        for row in &self.written {
            out.extend_from_slice(&row.key.encode());
            out.extend_from_slice(&encode_length(row.value.len()));
            out.extend_from_slice(&row.value);
        }
    }

    pub(crate) fn decode(mut bytes: Bytes) -> Option<Self> {
        let key = |bytes: &mut Bytes| Key::decode(&take(bytes, Key::BYTES)?);
        let mut edit = Self::default();
        for _ in 0..bytes.try_get_u32().ok()? {
            edit.deleted.push(KeyRange::new(key(&mut bytes)?, key(&mut bytes)?));
        }
        while !bytes.is_empty() {
            edit.written.push(Row { key: key(&mut bytes)?, value: take_length_prefixed(&mut bytes)? });
        }
        Some(edit)
    }
}

pub(crate) fn encoded_bytes(edits: &[(u64, Edit)]) -> usize {
    edits.iter().map(|(_, edit)| SPACE_BYTES + LENGTH_BYTES + edit.encoded_bytes()).sum()
}

pub(crate) fn encode(edits: &[(u64, Edit)], out: &mut Vec<u8>) {
    for (space, edit) in edits {
        out.extend_from_slice(&space.to_be_bytes());
        out.extend_from_slice(&encode_length(edit.encoded_bytes()));
        edit.encode(out);
    }
}

pub(crate) fn decode(mut bytes: Bytes) -> Option<Edits> {
    let mut edits = Vec::new();
    while !bytes.is_empty() {
        let space = bytes.try_get_u64().ok()?;
        edits.push((space, Edit::decode(take_length_prefixed(&mut bytes)?)?));
    }
    Some(edits)
}

/// Returns a checksum that detects accidental damage. It does not protect against an attacker.
#[expect(clippy::cast_possible_truncation, reason = "each half of the hash is a hash")]
pub(crate) fn checksum(bytes: &[u8]) -> u64 {
    XxHash3_128::oneshot(bytes) as u64
}

/// Encodes a length or a count as a big-endian `u32`, saturating at `u32::MAX`.
pub(crate) fn encode_length(length: usize) -> [u8; 4] {
    u32::try_from(length).unwrap_or(u32::MAX).to_be_bytes()
}

fn take(bytes: &mut Bytes, length: usize) -> Option<Bytes> {
    if length > bytes.len() {
        return None;
    }
    Some(bytes.split_to(length))
}

/// Removes a length-prefixed value from the front of `bytes`. Returns `None` if the value is truncated.
pub(crate) fn take_length_prefixed(bytes: &mut Bytes) -> Option<Bytes> {
    let length = bytes.try_get_u32().ok()?;
    take(bytes, length as usize)
}
