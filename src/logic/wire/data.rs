//! Encodes and decodes data frames, which carry the messages in Glocal's native protocol. A frame has a fixed
//! little-endian prefix of 16 bytes, then optional numbers, extensions, name (the subject), reply subject, headers and
//! payload.
//!
//! ```text
//! len u32 (bytes after it) · kind u8 · flags u8 · class u8 · hops u8 · name_len u16 · reply_len u16 · headers_len u16
//! · ext_len u16 · [seq u64] · [ttl_ms u32] · ext · name · reply · headers · payload
//! ```
//!
//! Decoding borrows from the input, allocates nothing and checks each length once. Encoding reserves memory once and
//! appends. A relay rewrites the prefix and extensions, and copies the rest in one piece. Names are plain bytes here;
//! the caller checks their grammar when it parses them.

use bytes::BytesMut;
use glocal_core::limits::{EXT_BYTES_MAX, HEADERS_BYTES_MAX, MAX_PAYLOAD_BYTES_CEILING, QUALIFIED_BYTES_MAX};
use glocal_core::mqtt::message::mark_offset;
use glocal_core::name::Class;

use crate::ext::{ExtBlock, entry_lengths};
pub use crate::layout::DataKind;
use crate::layout::LEN_BYTES;
use crate::{EncodeError, FrameError};

mod template;

pub use template::{DataTemplate, PlainPublish, PlainRelay};

/// Length of a sequence number.
pub(crate) const SEQ_BYTES: usize = 8;
/// Length of a time to live.
const TTL_BYTES: usize = 4;
/// Length of the fixed prefix, including the length field.
pub const PREFIX_BYTES: usize = 16;
/// Length of the prefix and both optional numbers.
pub const HEAD_BYTES_MAX: usize = PREFIX_BYTES + SEQ_BYTES + TTL_BYTES;
/// Class byte of a publish in the session's default class.
pub const CLASS_DEFAULT: u8 = 0xff;

/// Length of the fields into which [`Prefix::field_lengths`] splits the mark in the headers of an MQTT live copy.
const MARK_FIELD_BYTES: usize = 4;

/// Fields into which [`Prefix::field_lengths`] splits the prefix: `len`, `kind` to `hops`, `name_len`, and the other
/// lengths.
const PREFIX_FIELD_BYTES: [usize; 4] = [LEN_BYTES, 4, 2, 6];

/// Flags of a frame that has a sequence number, or a time to live.
const FLAG_SEQ: u8 = 0x01;
const FLAG_TTL: u8 = 0x02;

/// Decoded fixed prefix. The payload size is not yet compared with its limit.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Prefix {
    /// Length of the whole frame, including the length field.
    pub(crate) frame_bytes: usize,
    /// Length of the payload.
    pub(crate) payload_bytes: usize,
    kind: DataKind,
    flags: u8,
    class: Option<Class>,
    hops: u8,
    name_bytes: usize,
    reply_bytes: usize,
    headers_bytes: usize,
    ext_bytes: usize,
}

impl Prefix {
    /// Decodes and checks the prefix: the kind, flags and class must be known, and the parts must fit their limits and
    /// the frame.
    #[inline]
    pub(crate) fn read(bytes: &[u8; PREFIX_BYTES]) -> Result<Self, FrameError> {
        let [l0, l1, l2, l3, kind, flags, class, hops, n0, n1, r0, r1, h0, h1, e0, e1] = *bytes;
        let kind = DataKind::from_code(kind).ok_or(FrameError::UnknownKind(kind))?;
        // Each flag adds a field, so the parts after an unknown flag's field could not be located.
        if flags & !(FLAG_SEQ | FLAG_TTL) != 0 {
            return Err(FrameError::UnknownFlags(flags));
        }
        // Only a publish may omit its class: the session has a default, and the broker fills it in.
        let class = match Class::from_code(class) {
            None if class != CLASS_DEFAULT || kind != DataKind::Publish => return Err(FrameError::BadClass(class)),
            class => class,
        };
        if hops != 0 && kind != DataKind::Relay {
            return Err(FrameError::BadHops);
        }
        let frame_bytes = (u32::from_le_bytes([l0, l1, l2, l3]) as usize).saturating_add(LEN_BYTES);
        let name_bytes = decode_length("name", [n0, n1], kind.name_bytes_max())?;
        let reply_bytes = decode_length("reply", [r0, r1], QUALIFIED_BYTES_MAX)?;
        let headers_bytes = decode_length("headers", [h0, h1], HEADERS_BYTES_MAX)?;
        let ext_bytes = decode_length("ext", [e0, e1], EXT_BYTES_MAX)?;
        // The payload has no length field: it is the rest of the frame. The sum cannot overflow, as each part has 16
        // bits.
        let before_payload = head_bytes(flags) + ext_bytes + name_bytes + reply_bytes + headers_bytes;
        let payload_bytes = frame_bytes.checked_sub(before_payload).ok_or(FrameError::Truncated)?;
        Ok(Self {
            frame_bytes,
            payload_bytes,
            kind,
            flags,
            class,
            hops,
            name_bytes,
            reply_bytes,
            headers_bytes,
            ext_bytes,
        })
    }

    /// Returns true if a sequence number follows the prefix.
    pub(crate) const fn has_seq(&self) -> bool {
        self.flags & FLAG_SEQ != 0
    }

    /// Returns the lengths of the fields before the payload, in order, for delta encoding.
    ///
    /// Adjacent numbers that seldom change form one field. Counters (`seq`, and the mark of a live copy) are split into
    /// several fields, because usually only one part changes. `head` is the beginning of the frame. The list stops at
    /// an extension that is incomplete in `head`.
    pub(crate) fn field_lengths(&self, head: &[u8]) -> Vec<usize> {
        let mut lengths = PREFIX_FIELD_BYTES.to_vec();
        if self.has_seq() {
            // The lowest byte changes with every message, and the others seldom do.
            lengths.extend([1, SEQ_BYTES - 1]);
        }
        if self.flags & FLAG_TTL != 0 {
            lengths.push(TTL_BYTES);
        }
        let after_numbers = head.get(head_bytes(self.flags)..).unwrap_or_default();
        lengths.extend(entry_lengths(after_numbers.get(..self.ext_bytes).unwrap_or(after_numbers)));
        let name_at = head_bytes(self.flags) + self.ext_bytes;
        if lengths.iter().sum::<usize>() < name_at {
            return lengths;
        }

        let headers_at = name_at + self.name_bytes + self.reply_bytes;
        let headers = head.get(headers_at..headers_at + self.headers_bytes).unwrap_or_default();
        let mark = mark_offset(headers).and_then(|at| headers.get(at..)).unwrap_or_default();
        lengths.extend([self.name_bytes, self.reply_bytes, self.headers_bytes - mark.len()]);
        lengths.extend(mark.chunks(MARK_FIELD_BYTES).map(<[u8]>::len));
        lengths
    }
}

/// Returns the length of the prefix and of the optional numbers that `flags` announces.
const fn head_bytes(flags: u8) -> usize {
    let seq_bytes = if flags & FLAG_SEQ == 0 { 0 } else { SEQ_BYTES };
    let ttl_bytes = if flags & FLAG_TTL == 0 { 0 } else { TTL_BYTES };
    PREFIX_BYTES + seq_bytes + ttl_bytes
}

/// Decodes the length of a part, and checks it against `max`.
#[inline]
fn decode_length(part: &'static str, len: [u8; 2], max: usize) -> Result<usize, FrameError> {
    let bytes = usize::from(u16::from_le_bytes(len));
    if bytes > max { Err(FrameError::PartTooLong { part, bytes, max }) } else { Ok(bytes) }
}

/// Borrowed view of one complete data frame. All lengths and extensions are valid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DataFrame<'a> {
    /// Kind of the frame.
    pub kind: DataKind,
    /// Class; `None` only in a publish in the session's default class.
    pub class: Option<Class>,
    /// Number of brokers passed so far; 0 unless relayed. The router checks the maximum.
    pub hops: u8,
    /// Sequence number, if any.
    pub seq: Option<u64>,
    /// Time to live in milliseconds, if any.
    pub ttl_ms: Option<u32>,
    /// Extensions.
    pub ext: ExtBlock<'a>,
    /// Name: raw or qualified, depending on the kind. Its grammar is not checked.
    pub name: &'a [u8],
    /// Reply subject; empty if there is none. Its grammar is not checked.
    pub reply: &'a [u8],
    /// NATS header block, unchanged; empty if there is none.
    pub headers: &'a [u8],
    /// Payload.
    pub payload: &'a [u8],
    /// Name, reply, headers and payload in one piece.
    tail: &'a [u8],
}

impl<'a> DataFrame<'a> {
    /// Decodes exactly one complete frame. The caller must have checked the payload size.
    ///
    /// # Errors
    /// Any [`FrameError`] about data frames and extensions.
    pub fn decode(frame: &'a [u8]) -> Result<Self, FrameError> {
        let prefix = Prefix::read(frame.first_chunk().ok_or(FrameError::Truncated)?)?;
        match frame.len().cmp(&prefix.frame_bytes) {
            std::cmp::Ordering::Less => Err(FrameError::Truncated),
            std::cmp::Ordering::Greater => Err(FrameError::Trailing),
            std::cmp::Ordering::Equal => Self::from_parts(&prefix, frame),
        }
    }

    /// Decodes the rest of `frame`, which begins with `prefix` and has at least its length.
    #[inline]
    pub(crate) fn from_parts(prefix: &Prefix, frame: &'a [u8]) -> Result<Self, FrameError> {
        let (_, mut rest) = frame.split_first_chunk::<PREFIX_BYTES>().ok_or(FrameError::Truncated)?;
        let mut seq = None;
        if prefix.flags & FLAG_SEQ != 0 {
            let (number, after) = rest.split_first_chunk::<SEQ_BYTES>().ok_or(FrameError::Truncated)?;
            seq = Some(u64::from_le_bytes(*number));
            rest = after;
        }
        let mut ttl_ms = None;
        if prefix.flags & FLAG_TTL != 0 {
            let (number, after) = rest.split_first_chunk::<TTL_BYTES>().ok_or(FrameError::Truncated)?;
            ttl_ms = Some(u32::from_le_bytes(*number));
            rest = after;
        }
        let (ext, rest) = take(rest, prefix.ext_bytes)?;
        let tail_bytes = prefix.name_bytes + prefix.reply_bytes + prefix.headers_bytes + prefix.payload_bytes;
        let (tail, _) = take(rest, tail_bytes)?;
        let (name, rest) = take(tail, prefix.name_bytes)?;
        let (reply, rest) = take(rest, prefix.reply_bytes)?;
        let (headers, payload) = take(rest, prefix.headers_bytes)?;
        Ok(Self {
            kind: prefix.kind,
            class: prefix.class,
            hops: prefix.hops,
            seq,
            ttl_ms,
            ext: ExtBlock::parse(prefix.kind, ext)?,
            name,
            reply,
            headers,
            payload,
            tail,
        })
    }

    /// Returns name, reply, headers and payload in one piece. Relays never change them.
    pub const fn tail(&self) -> &'a [u8] {
        self.tail
    }

    /// Returns the lengths of the parts of the tail.
    pub const fn tail_lengths(&self) -> TailLengths {
        TailLengths {
            name: self.name.len(),
            reply: self.reply.len(),
            headers: self.headers.len(),
            payload: self.payload.len(),
        }
    }

    /// Returns the head for encoding this frame again.
    pub const fn head(&self) -> DataHead {
        DataHead { kind: self.kind, class: self.class, hops: self.hops, seq: self.seq, ttl_ms: self.ttl_ms }
    }
}

#[inline]
fn take(bytes: &[u8], len: usize) -> Result<(&[u8], &[u8]), FrameError> {
    bytes.split_at_checked(len).ok_or(FrameError::Truncated)
}

/// Lengths in bytes of the parts after the extensions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TailLengths {
    /// Length of the name.
    pub name: usize,
    /// Length of the reply subject.
    pub reply: usize,
    /// Length of the header block.
    pub headers: usize,
    /// Length of the payload.
    pub payload: usize,
}

impl TailLengths {
    /// Returns the sum of all lengths.
    pub const fn total(&self) -> usize {
        self.name + self.reply + self.headers + self.payload
    }
}

/// Scalar fields of a data frame, for encoding its prefix.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DataHead {
    /// Kind of the frame.
    pub kind: DataKind,
    /// Class; `None` only in a publish.
    pub class: Option<Class>,
    /// Number of brokers passed so far; 0 unless relayed.
    pub hops: u8,
    /// Sequence number.
    pub seq: Option<u64>,
    /// Time to live in milliseconds.
    pub ttl_ms: Option<u32>,
}

impl DataHead {
    /// Makes a head without sequence number and time to live.
    #[must_use]
    pub const fn new(kind: DataKind, class: Option<Class>) -> Self {
        Self { kind, class, hops: 0, seq: None, ttl_ms: None }
    }

    /// Appends a whole frame.
    ///
    /// # Errors
    /// [`EncodeError::PartTooLong`] or [`EncodeError::BadHead`]. `out` is unchanged then.
    pub fn encode_into(
        &self,
        out: &mut BytesMut,
        ext: &[u8],
        name: &[u8],
        reply: &[u8],
        headers: &[u8],
        payload: &[u8],
    ) -> Result<(), EncodeError> {
        let lengths =
            TailLengths { name: name.len(), reply: reply.len(), headers: headers.len(), payload: payload.len() };
        self.prefix_into(out, ext, &lengths, lengths.total())?;
        for part in [name, reply, headers, payload] {
            if !part.is_empty() {
                out.extend_from_slice(part);
            }
        }
        Ok(())
    }

    /// Appends only the prefix and extensions. The caller sends the tail from its own buffer.
    ///
    /// # Errors
    /// [`EncodeError::PartTooLong`] or [`EncodeError::BadHead`]. `out` is unchanged then.
    pub fn encode_prefix_into(&self, out: &mut BytesMut, ext: &[u8], tail: &TailLengths) -> Result<(), EncodeError> {
        self.prefix_into(out, ext, tail, 0)
    }

    /// Returns the length of a whole frame with this head.
    #[must_use]
    pub const fn frame_bytes(&self, ext_bytes: usize, tail: &TailLengths) -> usize {
        head_bytes(self.flags()) + ext_bytes + tail.total()
    }

    const fn flags(&self) -> u8 {
        let seq = if self.seq.is_some() { FLAG_SEQ } else { 0 };
        let ttl = if self.ttl_ms.is_some() { FLAG_TTL } else { 0 };
        seq | ttl
    }

    /// Appends prefix, numbers and extensions. Reserves memory for them and for `reserve` more bytes.
    fn prefix_into(
        &self,
        out: &mut BytesMut,
        ext: &[u8],
        tail: &TailLengths,
        reserve: usize,
    ) -> Result<(), EncodeError> {
        // All checks come before the first write, so that an error leaves `out` unchanged.
        let class = match self.class {
            Some(class) => class.code(),
            None if self.kind == DataKind::Publish => CLASS_DEFAULT,
            None => return Err(EncodeError::BadHead),
        };
        if self.hops != 0 && self.kind != DataKind::Relay {
            return Err(EncodeError::BadHead);
        }
        // Only debug builds check this, because it would parse the extensions of every frame once more.
        debug_assert!(ExtBlock::parse(self.kind, ext).is_ok(), "extensions that the receiver would refuse");
        let name = encode_length("name", tail.name, self.kind.name_bytes_max())?;
        let reply = encode_length("reply", tail.reply, QUALIFIED_BYTES_MAX)?;
        let headers = encode_length("headers", tail.headers, HEADERS_BYTES_MAX)?;
        let ext_len = encode_length("ext", ext.len(), EXT_BYTES_MAX)?;
        if tail.payload > MAX_PAYLOAD_BYTES_CEILING as usize {
            return Err(EncodeError::PartTooLong { part: "payload", bytes: tail.payload });
        }
        let len = u32::try_from(self.frame_bytes(ext.len(), tail) - LEN_BYTES)
            .map_err(|_| EncodeError::PartTooLong { part: "payload", bytes: tail.payload })?;

        let [l0, l1, l2, l3] = len.to_le_bytes();
        let [n0, n1] = name.to_le_bytes();
        let [r0, r1] = reply.to_le_bytes();
        let [h0, h1] = headers.to_le_bytes();
        let [e0, e1] = ext_len.to_le_bytes();
        let kind = self.kind.code();
        out.reserve(HEAD_BYTES_MAX + ext.len() + reserve);
        out.extend_from_slice(&[l0, l1, l2, l3, kind, self.flags(), class, self.hops, n0, n1, r0, r1, h0, h1, e0, e1]);
        if let Some(seq) = self.seq {
            out.extend_from_slice(&seq.to_le_bytes());
        }
        if let Some(ttl_ms) = self.ttl_ms {
            out.extend_from_slice(&ttl_ms.to_le_bytes());
        }
        out.extend_from_slice(ext);
        Ok(())
    }
}

/// Returns the length field of a part, after checking it against `max`.
#[inline]
fn encode_length(part: &'static str, bytes: usize, max: usize) -> Result<u16, EncodeError> {
    match u16::try_from(bytes) {
        Ok(len) if bytes <= max => Ok(len),
        _ => Err(EncodeError::PartTooLong { part, bytes }),
    }
}

#[cfg(test)]
mod tests;
