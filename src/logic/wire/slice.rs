//! Encodes and decodes *slices*, the chunks that multiplex many *lanes* on one QUIC stream between brokers. A lane
//! carries the frames of one tenant and message class.
//!
//! A slice is `lane u32 · len u32 · flags u8 (1 open, 2 reset) · 0[3]`, little-endian, then `len` bytes. An open slice
//! begins with `class u8 · tenant_len u8 · tenant`, which `len` includes; a reset slice is empty. A lane for granted
//! messages is opened with flags 1 and 8. A probe (flag 4, lane 0) has 8 bytes, its number. A
//! [delta slice](DeltaWriter) (flag 16) has data of its lane in a shorter form.
//!
//! [`SliceReader`] decodes one stream without delaying or copying payload. [`LaneBuffer`] reassembles the frames of one
//! lane and copies only frames that span several chunks. Both allocate memory in proportion to the received bytes. The
//! bridge manages the lanes, their permissions and their total memory.

use std::collections::BTreeMap;

use bytes::{Buf, Bytes, BytesMut};
use glocal_core::limits::{LABEL_BYTES_MAX, SLICE_BYTES_MAX};
use glocal_core::name::Class;

use crate::frame::needed_bytes;
use crate::layout::FrameLimits;
use crate::{EncodeError, FrameError};

mod delta;

pub use delta::DeltaWriter;

/// Length of a slice's header.
pub const SLICE_HEADER_BYTES: usize = 12;
/// Length of the fixed part of an open header: one byte for the class, and one for the length of the tenant id.
const OPEN_FIXED_BYTES: usize = 2;
/// Maximum length of an open header.
pub const OPEN_HEADER_BYTES_MAX: usize = OPEN_FIXED_BYTES + LABEL_BYTES_MAX;

const FLAG_OPEN: u8 = 1;
const FLAG_RESET: u8 = 2;
const FLAG_PROBE: u8 = 4;
const FLAG_GRANTED: u8 = 8;
const FLAG_DELTA: u8 = 16;
const FLAGS_OPEN_GRANTED: u8 = FLAG_OPEN | FLAG_GRANTED;
/// Length of a probe's number.
const PROBE_BYTES: usize = 8;
/// Size of the reader's scratch buffer. It fits the longest header that must be buffered before it can be decoded.
const SCRATCH_BYTES: usize = delta::ENCODED_BYTES_MAX;
const _: () = assert!(OPEN_HEADER_BYTES_MAX <= SCRATCH_BYTES);

/// Kind of a slice.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SliceKind {
    /// Data of the lane.
    Data,
    /// Data of the lane, whose beginning refers to the previous slice of this kind.
    Delta,
    /// Start of a lane, optionally with its first data.
    Open,
    /// Start of a lane for granted messages, optionally with its first data.
    OpenGranted,
    /// End of a lane. Discards a partial frame.
    Reset,
    /// Probe without a lane. The receiver echoes the probe's number on the control stream.
    Probe,
}

impl SliceKind {
    const fn flags(self) -> u8 {
        match self {
            Self::Data => 0,
            Self::Delta => FLAG_DELTA,
            Self::Open => FLAG_OPEN,
            Self::OpenGranted => FLAGS_OPEN_GRANTED,
            Self::Reset => FLAG_RESET,
            Self::Probe => FLAG_PROBE,
        }
    }
}

/// Header of a slice.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SliceHeader {
    /// Lane; 0 only for a probe.
    pub lane: u32,
    /// Number of bytes after this header: open header and data.
    pub len: u32,
    /// Kind of the slice.
    pub kind: SliceKind,
}

impl SliceHeader {
    /// Decodes and checks a header.
    ///
    /// # Errors
    /// [`FrameError::BadSliceFlags`], [`FrameError::Reserved`], [`FrameError::LaneZero`] or
    /// [`FrameError::BadSliceLength`].
    pub fn decode(bytes: &[u8; SLICE_HEADER_BYTES]) -> Result<Self, FrameError> {
        let [a0, a1, a2, a3, l0, l1, l2, l3, flags, z0, z1, z2] = *bytes;
        let header = Self {
            lane: u32::from_le_bytes([a0, a1, a2, a3]),
            len: u32::from_le_bytes([l0, l1, l2, l3]),
            kind: match flags {
                0 => SliceKind::Data,
                FLAG_DELTA => SliceKind::Delta,
                FLAG_OPEN => SliceKind::Open,
                FLAGS_OPEN_GRANTED => SliceKind::OpenGranted,
                FLAG_RESET => SliceKind::Reset,
                FLAG_PROBE => SliceKind::Probe,
                _ => return Err(FrameError::BadSliceFlags(flags)),
            },
        };
        if (z0 | z1 | z2) != 0 {
            return Err(FrameError::Reserved);
        }
        if !header.has_valid_lane() {
            return Err(FrameError::LaneZero);
        }
        if header.has_valid_length() { Ok(header) } else { Err(FrameError::BadSliceLength(header.len)) }
    }

    /// Appends the header.
    ///
    /// # Errors
    /// [`EncodeError::BadSlice`] if the lane or length does not match the kind.
    pub fn encode_into(&self, out: &mut BytesMut) -> Result<(), EncodeError> {
        if !self.has_valid_lane() || !self.has_valid_length() {
            return Err(EncodeError::BadSlice);
        }
        let [a0, a1, a2, a3] = self.lane.to_le_bytes();
        let [l0, l1, l2, l3] = self.len.to_le_bytes();
        out.extend_from_slice(&[a0, a1, a2, a3, l0, l1, l2, l3, self.kind.flags(), 0, 0, 0]);
        Ok(())
    }

    fn has_valid_lane(&self) -> bool {
        (self.lane == 0) == (self.kind == SliceKind::Probe)
    }

    fn has_valid_length(&self) -> bool {
        let shortest = match self.kind {
            SliceKind::Data | SliceKind::Delta => 1,
            // A tenant id has at least one byte.
            SliceKind::Open | SliceKind::OpenGranted => OPEN_FIXED_BYTES + 1,
            SliceKind::Reset => return self.len == 0,
            SliceKind::Probe => return self.len as usize == PROBE_BYTES,
        };
        (shortest..=SLICE_BYTES_MAX).contains(&(self.len as usize))
    }
}

/// Appends a probe.
pub fn probe_slice(id: u64, out: &mut BytesMut) {
    // The header has lane 0, a length of `PROBE_BYTES`, and the probe flag.
    out.extend_from_slice(&[0, 0, 0, 0, 8, 0, 0, 0, FLAG_PROBE, 0, 0, 0]);
    out.extend_from_slice(&id.to_le_bytes());
}

/// Header that opens a lane for one class of one tenant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OpenHeader<'a> {
    /// Class of every data frame in the lane.
    pub class: Class,
    /// Tenant id, plain or opaque.
    pub tenant: &'a str,
}

impl<'a> OpenHeader<'a> {
    /// Decodes the open header at the start of a slice's bytes. Also returns the data after it.
    ///
    /// # Errors
    /// [`FrameError::Truncated`], [`FrameError::BadClass`] or [`FrameError::BadLaneTenant`].
    pub fn decode(bytes: &'a [u8]) -> Result<(Self, &'a [u8]), FrameError> {
        let (&[class, len], rest) = bytes.split_first_chunk::<OPEN_FIXED_BYTES>().ok_or(FrameError::Truncated)?;
        let (tenant, rest) = rest.split_at_checked(usize::from(len)).ok_or(FrameError::Truncated)?;
        let class = Class::from_code(class).ok_or(FrameError::BadClass(class))?;
        let tenant = parse_tenant_id(tenant).ok_or(FrameError::BadLaneTenant)?;
        Ok((Self { class, tenant }, rest))
    }

    /// Returns the length of the encoded open header.
    pub const fn encoded_bytes(&self) -> usize {
        OPEN_FIXED_BYTES + self.tenant.len()
    }

    /// Appends the open header.
    ///
    /// # Errors
    /// [`EncodeError::BadSlice`] for a malformed tenant id.
    pub fn encode_into(&self, out: &mut BytesMut) -> Result<(), EncodeError> {
        let tenant = parse_tenant_id(self.tenant.as_bytes()).ok_or(EncodeError::BadSlice)?;
        let len = u8::try_from(tenant.len()).map_err(|_| EncodeError::BadSlice)?;
        out.extend_from_slice(&[self.class.code(), len]);
        out.extend_from_slice(self.tenant.as_bytes());
        Ok(())
    }
}

/// Returns the text if it is a well-formed tenant id, plain or opaque. The bridge checks if the tenant exists.
fn parse_tenant_id(bytes: &[u8]) -> Option<&str> {
    let is_valid = bytes.len() <= LABEL_BYTES_MAX
        && bytes.first().is_some_and(u8::is_ascii_alphanumeric)
        && bytes.iter().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'-'));
    if is_valid { std::str::from_utf8(bytes).ok() } else { None }
}

/// Event on a data stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SliceEvent<'a> {
    /// The peer opened a lane. The bridge checks if it was already open.
    Open {
        /// Lane, never 0.
        lane: u32,
        /// Class of the lane.
        class: Class,
        /// Tenant of the lane.
        tenant: &'a str,
        /// True if the lane is for granted messages.
        is_granted: bool,
    },
    /// Data of a lane. Never empty; shares memory with the received chunk, unless it is the head of a delta slice.
    Data {
        /// Lane.
        lane: u32,
        /// Data.
        bytes: Bytes,
    },
    /// The peer closed the lane.
    Reset {
        /// Lane.
        lane: u32,
    },
    /// The peer probes this stream.
    Probe {
        /// Probe number, which the response echoes.
        id: u64,
    },
}

/// Push parser for one data stream.
#[derive(Debug)]
pub struct SliceReader {
    state: State,
    /// Part of an incomplete header, or the last reported open header.
    scratch: [u8; SCRATCH_BYTES],
    /// Number of bytes collected in `scratch`.
    filled: usize,
    /// Last head of each lane that has had a delta slice. Only open lanes have an entry, because data on any other lane
    /// closes the bridge.
    heads: BTreeMap<u32, Bytes>,
}

/// Part of a slice that the reader expects next.
#[derive(Clone, Copy, Debug)]
enum State {
    Header,
    Open { lane: u32, len: usize, is_granted: bool },
    Delta { lane: u32, len: usize },
    Data { lane: u32, left: usize },
    Probe,
}

impl Default for SliceReader {
    fn default() -> Self {
        Self::new()
    }
}

impl SliceReader {
    /// Makes a reader for the start of a stream.
    #[must_use]
    pub const fn new() -> Self {
        Self { state: State::Header, scratch: [0; SCRATCH_BYTES], filled: 0, heads: BTreeMap::new() }
    }

    /// Removes the next event from the front of `chunk`. Returns `None` if the chunk ends before an event is complete.
    /// The reader must not be used after an error.
    ///
    /// # Errors
    /// Errors of [`SliceHeader::decode`] and [`OpenHeader::decode`], and [`FrameError::BadDelta`].
    pub fn next_event(&mut self, chunk: &mut Bytes) -> Result<Option<SliceEvent<'_>>, FrameError> {
        loop {
            match self.state {
                State::Header => {
                    let Some(header) = self.fill::<SLICE_HEADER_BYTES>(chunk) else { return Ok(None) };
                    let SliceHeader { lane, len, kind } = SliceHeader::decode(&header)?;
                    self.filled = 0;
                    let len = len as usize;
                    match kind {
                        SliceKind::Data => self.state = State::Data { lane, left: len },
                        SliceKind::Delta => self.state = State::Delta { lane, len },
                        SliceKind::Open => self.state = State::Open { lane, len, is_granted: false },
                        SliceKind::OpenGranted => self.state = State::Open { lane, len, is_granted: true },
                        SliceKind::Reset => {
                            self.heads.remove(&lane);
                            return Ok(Some(SliceEvent::Reset { lane }));
                        }
                        SliceKind::Probe => self.state = State::Probe,
                    }
                }
                State::Open { lane, len, is_granted } => {
                    let Some(open_bytes) = self.fill_open(chunk, len)? else { return Ok(None) };
                    self.filled = 0;
                    self.state = State::after(lane, len - open_bytes);
                    // The event borrows its tenant from the scratch space, which only the next call overwrites.
                    let bytes = self.scratch.get(..open_bytes).ok_or(FrameError::Truncated)?;
                    let (OpenHeader { class, tenant }, _) = OpenHeader::decode(bytes)?;
                    return Ok(Some(SliceEvent::Open { lane, class, tenant, is_granted }));
                }
                State::Delta { lane, len } => {
                    let head = self.read_head(chunk, lane, len)?;
                    return Ok(head.map(|bytes| SliceEvent::Data { lane, bytes }));
                }
                State::Probe => {
                    let Some(id) = self.fill::<PROBE_BYTES>(chunk) else { return Ok(None) };
                    self.filled = 0;
                    self.state = State::Header;
                    return Ok(Some(SliceEvent::Probe { id: u64::from_le_bytes(id) }));
                }
                State::Data { lane, left } => {
                    if chunk.is_empty() {
                        return Ok(None);
                    }
                    // Data is passed on as it arrives. Waiting for the whole slice would need a copy.
                    let bytes = chunk.split_to(left.min(chunk.len()));
                    self.state = State::after(lane, left - bytes.len());
                    return Ok(Some(SliceEvent::Data { lane, bytes }));
                }
            }
        }
    }

    /// Returns true if the stream is between two slices. It may end only there.
    pub const fn is_between_slices(&self) -> bool {
        matches!(self.state, State::Header) && self.filled == 0
    }

    /// Collects `N` bytes in the scratch space.
    fn fill<const N: usize>(&mut self, chunk: &mut Bytes) -> Option<[u8; N]> {
        if !self.fill_to(N, chunk) {
            return None;
        }
        self.scratch.first_chunk::<N>().copied()
    }

    /// Collects a whole open header in the scratch space. Returns its length.
    fn fill_open(&mut self, chunk: &mut Bytes, slice_bytes: usize) -> Result<Option<usize>, FrameError> {
        let Some([_, tenant_bytes]) = self.fill::<OPEN_FIXED_BYTES>(chunk) else { return Ok(None) };
        let open_bytes = OPEN_FIXED_BYTES + usize::from(tenant_bytes);
        // The length is untrusted, so it must fit the scratch space and the slice before more bytes are collected.
        if open_bytes > OPEN_HEADER_BYTES_MAX {
            return Err(FrameError::BadLaneTenant);
        }
        if open_bytes > slice_bytes {
            return Err(FrameError::Truncated);
        }
        if self.fill_to(open_bytes, chunk) { Ok(Some(open_bytes)) } else { Ok(None) }
    }

    /// Collects the pieces of a delta slice in the scratch space. Returns the decoded head once all pieces have
    /// arrived.
    fn read_head(&mut self, chunk: &mut Bytes, lane: u32, slice_bytes: usize) -> Result<Option<Bytes>, FrameError> {
        let Some([pieces_bytes]) = self.fill(chunk) else { return Ok(None) };
        let encoded_bytes = 1 + usize::from(pieces_bytes);
        let left = slice_bytes.checked_sub(encoded_bytes).ok_or(FrameError::BadDelta)?;
        if !self.fill_to(encoded_bytes, chunk) {
            return Ok(None);
        }
        self.filled = 0;
        self.state = State::after(lane, left);
        let pieces = self.scratch.get(1..encoded_bytes).ok_or(FrameError::BadDelta)?;
        let head = self.heads.entry(lane).or_default();
        *head = delta::expand(pieces, head)?;
        Ok(Some(head.clone()))
    }

    /// Moves bytes from the chunk into the scratch space. Returns true once it holds at least `wanted` bytes.
    fn fill_to(&mut self, wanted: usize, chunk: &mut Bytes) -> bool {
        // `filled` may exceed `wanted`, because `fill_open` requests its fixed part again for each chunk.
        let missing = wanted.saturating_sub(self.filled).min(chunk.len());
        if let Some(slot) = self.scratch.get_mut(self.filled..self.filled + missing) {
            chunk.copy_to_slice(slot);
            self.filled += missing;
        }
        self.filled >= wanted
    }
}

impl State {
    /// Returns the state for a slice of which `left` bytes of data remain.
    const fn after(lane: u32, left: usize) -> Self {
        if left == 0 { Self::Header } else { Self::Data { lane, left } }
    }
}

/// Reassembles the frames of one lane.
#[derive(Debug)]
pub struct LaneBuffer {
    limits: FrameLimits,
    /// Start of an incomplete frame.
    partial: BytesMut,
}

impl LaneBuffer {
    /// Makes an empty buffer.
    #[must_use]
    pub fn new(limits: FrameLimits) -> Self {
        Self { limits, partial: BytesMut::new() }
    }

    /// Removes the next complete frame from the lane's bytes, for [`crate::frame::next_frame`]. Returns `None` if
    /// `chunk` ends before a frame is complete. A frame within one chunk shares its memory; other frames are copied
    /// once. The lane must not be used after an error.
    ///
    /// # Errors
    /// [`FrameError`], as soon as the header of a frame is known to be invalid.
    pub fn next_frame(&mut self, chunk: &mut Bytes) -> Result<Option<Bytes>, FrameError> {
        if self.partial.is_empty() {
            if chunk.is_empty() {
                return Ok(None);
            }
            let frame_bytes = needed_bytes(chunk, &self.limits)?;
            if frame_bytes <= chunk.len() {
                return Ok(Some(chunk.split_to(frame_bytes)));
            }
        }
        loop {
            // `peek` returns the header's length first and then the frame's, so no byte of the next frame is copied.
            match needed_bytes(&self.partial, &self.limits)?.saturating_sub(self.partial.len()) {
                0 => return Ok(Some(std::mem::take(&mut self.partial).freeze())),
                _ if chunk.is_empty() => return Ok(None),
                missing => self.partial.extend_from_slice(&chunk.split_to(missing.min(chunk.len()))),
            }
        }
    }

    /// Returns the number of bytes of the incomplete frame.
    pub fn buffered_bytes(&self) -> usize {
        self.partial.len()
    }

    /// Discards an incomplete frame after a reset. Returns its length.
    pub fn discard(&mut self) -> usize {
        // `clear` would keep the memory, which is no longer counted after this call.
        std::mem::take(&mut self.partial).len()
    }
}

#[cfg(test)]
mod tests;
