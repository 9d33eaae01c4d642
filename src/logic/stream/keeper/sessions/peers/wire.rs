//! Encodes the requests and batches with which two stores of a tenant exchange MQTT messages. They use the subjects of
//! stream replication, and begin with a byte that no source or mirror sends.

use bytes::Bytes;

use crate::codec::{Read, Write as _};

/// First byte of requests and parts. A later version of the protocol must use a different tag.
const TAG: u8 = b'M';
/// Flag of the last part of a batch.
const IS_LAST: u64 = 1;
/// Flag for [`Part::is_packed`].
const IS_PACKED: u64 = 2;
/// Flag that announces [`Part::sent_ms`]. A part without it is refused.
const IS_STAMPED: u64 = 4;
/// Number with which a request states that its sender reads [`Part::sent_ms`]. A request without it is refused.
const TAKES_STAMPS: u64 = 1;
/// Space reserved for the header of a part, in bytes.
const PART_HEAD_BYTES: usize = 32;

/// Maximum size of the two positions at the start of a batch, in bytes.
const BATCH_HEAD_BYTES: usize = 20;
/// Returns true if a request to the replication subject belongs to a peer session.
pub(in crate::keeper) fn is_peer_request(payload: &[u8]) -> bool {
    payload.first() == Some(&TAG)
}

/// Request for the entries of a queue. It also confirms all entries before its position.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Request<'r> {
    /// Name of the requesting store.
    pub(super) store: &'r str,
    /// Number of the run. A new number starts a run at `position`, and the same number continues the run.
    pub(super) run: u64,
    pub(super) position: u64,
    /// True if the requesting store has no run for the opposite queue.
    pub(super) needs_request: bool,
    /// True if the entries of a batch may be packed.
    pub(super) takes_packed: bool,
    /// Highest position that the receiver has ever confirmed in the opposite queue, if it has since fallen back behind
    /// that position. Otherwise 0, which is not encoded.
    pub(super) lost_until: u64,
    /// Number of client sessions at a requesting site. 0 is not encoded.
    pub(super) sessions: u64,
}

/// Piece of a batch that fits into one message of the mesh.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Part {
    pub(super) run: u64,
    pub(super) index: u64,
    pub(super) is_last: bool,
    /// True if the entries of its batch are packed.
    pub(super) is_packed: bool,
    /// Monotonic time of the sender when it created the batch, see [`super::super::transit`].
    pub(super) sent_ms: u64,
    pub(super) bytes: Bytes,
}

/// Batch with all entries of a queue between the positions `after` and `until`, except those that the sender has
/// dropped.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct PeerBatch {
    pub(super) after: u64,
    pub(super) until: u64,
    /// Encoded [`Entry`] values, or their [packed](crate::protocol::Packed) form.
    pub(super) entries: Bytes,
}

/// Entry in a batch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Entry {
    pub(super) seq: u64,
    /// Time that the entry has spent in the queue. Unlike a timestamp, an age needs no synchronised clocks.
    pub(super) age_ms: u64,
    /// An encoded [`super::super::entry::ForPeer`].
    pub(super) body: Bytes,
}

impl<'r> Request<'r> {
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut out = vec![TAG];
        out.bytes(self.store.as_bytes()).number(self.run).number(self.position).number(self.needs_request.into());
        out.number(self.takes_packed.into()).number(TAKES_STAMPS);
        // Trailing zeros are omitted. The decoder reads missing fields as 0.
        if self.lost_until > 0 || self.sessions > 0 {
            out.number(self.lost_until);
        }
        if self.sessions > 0 {
            out.number(self.sessions);
        }
        out
    }

    pub(super) fn decode(payload: &'r [u8]) -> Option<Self> {
        let mut read = Read(payload.strip_prefix(&[TAG])?);
        let store = read.text()?;
        let run = read.number()?;
        let position = read.number()?;
        let needs_request = read.number()? != 0;
        let takes_packed = read.number()? == 1;
        if read.number()? != TAKES_STAMPS {
            return None;
        }
        let lost_until = read.number().unwrap_or(0);
        let sessions = read.number().unwrap_or(0);
        Some(Self { store, run, position, needs_request, takes_packed, lost_until, sessions })
    }
}

impl Part {
    pub(super) fn decode(payload: &Bytes) -> Option<Self> {
        let mut read = Read(payload.strip_prefix(&[TAG])?);
        let run = read.number()?;
        let index = read.number()?;
        let flags = read.number().filter(|flags| flags & IS_STAMPED != 0)?;
        let sent_ms = read.number()?;
        Some(Self {
            run,
            index,
            is_last: flags & IS_LAST != 0,
            is_packed: flags & IS_PACKED != 0,
            sent_ms,
            bytes: payload.slice_ref(read.0),
        })
    }
}

impl PeerBatch {
    /// Returns the encoded parts, each of at most `payload_bytes`.
    pub(super) fn split(&self, run: u64, is_packed: bool, sent_ms: u64, payload_bytes: usize) -> Vec<Vec<u8>> {
        let mut whole = Vec::with_capacity(BATCH_HEAD_BYTES + self.entries.len());
        whole.number(self.after).number(self.until).extend_from_slice(&self.entries);
        let pieces = whole.chunks(payload_bytes.saturating_sub(PART_HEAD_BYTES).max(1));
        let count = pieces.len() as u64;
        let packed_flag = if is_packed { IS_PACKED } else { 0 };

        let mut parts = Vec::with_capacity(pieces.len());
        for (index, piece) in (0_u64..).zip(pieces) {
            let last_flag = if index + 1 == count { IS_LAST } else { 0 };
            let mut part = Vec::with_capacity(PART_HEAD_BYTES + piece.len());
            part.push(TAG);
            part.number(run).number(index).number(packed_flag | IS_STAMPED | last_flag).number(sent_ms);
            part.extend_from_slice(piece);
            parts.push(part);
        }
        parts
    }

    /// Reads the joined parts.
    pub(super) fn decode(whole: &Bytes) -> Option<Self> {
        let mut read = Read(whole);
        Some(Self { after: read.number()?, until: read.number()?, entries: whole.slice_ref(read.0) })
    }
}

impl Entry {
    pub(super) fn encode_into(&self, out: &mut Vec<u8>) {
        out.number(self.seq).number(self.age_ms).bytes(&self.body);
    }

    /// Returns the first entry of a batch, and the remaining bytes.
    pub(super) fn first_of(entries: &Bytes) -> Option<(Self, Bytes)> {
        let mut read = Read(entries);
        let entry = Self { seq: read.number()?, age_ms: read.number()?, body: entries.slice_ref(read.bytes()?) };
        Some((entry, entries.slice_ref(read.0)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_and_parts_keep_their_bytes_and_are_refused_without_stamps() {
        let bytes = b"M\x01s\x07\x09\x00\x01\x01";
        assert_eq!(Request::decode(bytes).unwrap().encode(), bytes);
        assert!((0..bytes.len()).all(|end| Request::decode(&bytes[..end]).is_none()));

        let parts = PeerBatch { after: 2, until: 3, entries: Bytes::new() }.split(7, false, 9, 1024);
        assert_eq!(parts, [b"M\x07\x00\x05\x09\x02\x03"]);
        assert_eq!(Part::decode(&parts[0].clone().into()).unwrap().sent_ms, 9);
        assert_eq!(Part::decode(&Bytes::from_static(b"M\x07\x00\x01\x02\x03")), None);
    }
}
