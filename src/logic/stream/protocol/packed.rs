//! Compresses the replication batches between stores with Zstandard (RFC 8878).
//!
//! A *packed* batch consists of its unpacked size and one frame. Each batch is packed independently, so a loss affects
//! no other batch, and no state is shared between tenants.
//!
//! The receiver can limit the cost before it unpacks. The size bounds the memory. The size and the number of blocks
//! bound the time: each block can make the decoder build new tables, however little it contains.

use bytes::Bytes;

use crate::codec::{Read, Write};
use crate::limits::COPY_ENCODED_BYTES_MAX;

/// Smallest batch that is compressed, in bytes. Smaller ones consist mostly of ids, which do not shrink.
const PACKED_BYTES_MIN: usize = 256;
/// Minimum saving for which a batch is sent compressed, in percent.
const PACKED_SAVING_PERCENT_MIN: usize = 10;
/// Maximum number of batches that are skipped after a batch that did not shrink. The pause bounds the work for random
/// payloads.
const PACKED_PAUSE_BATCHES_MAX: usize = 31;
/// Minimum unpacked size for each block after the first, in bytes. It bounds the time to unpack. Zstandard creates no
/// smaller blocks.
const PACKED_BLOCK_BYTES_MIN: usize = 8 * 1024;

/// Compression level: the fastest one with entropy coding, which digits need.
const LEVEL: i32 = 1;
/// Magic number at the beginning of a frame.
const MAGIC: [u8; 4] = 0xFD2F_B528_u32.to_le_bytes();
/// Number of bytes that can be packed for the cost of writing one byte.
const PACKED_BYTES_PER_COST: u64 = 2;
/// Number of bytes that can be unpacked for the cost of writing one byte.
const UNPACKED_BYTES_PER_COST: u64 = 4;
/// Cost of the library's state for one batch.
const START_COST: u64 = 512;

/// Bits of a frame's descriptor that must be zero: the dictionary flag, the checksum flag, and two unused bits.
const FORBIDDEN_DESCRIPTOR_BITS: u8 = 0b1_1111;
/// Bit of a frame's descriptor that is set if the header has no window descriptor.
const SINGLE_SEGMENT_BIT: u8 = 0b10_0000;
/// Type of a block that repeats one byte.
const RLE_BLOCK: u32 = 1;
/// Packer of one run. It pauses after batches that do not shrink.
#[derive(Debug, Default)]
pub(crate) struct Packer {
    /// Length of the pause after the next failure, in batches of the size of the failed one.
    pause_batches: usize,
    /// Remaining pause. It is counted in bytes, so that the failure of a small batch does not leave a large one
    /// unpacked.
    pause_bytes: usize,
    cost: u64,
}

/// Packed batch within the limits.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Packed {
    unpacked_bytes: usize,
    frame: Bytes,
}

impl Packer {
    /// Returns the packed form of `plain`, or `None` if it must be sent uncompressed.
    pub(crate) fn pack(&mut self, plain: &[u8]) -> Option<Vec<u8>> {
        if plain.len() < PACKED_BYTES_MIN {
            return None;
        }
        if let Some(rest) = self.pause_bytes.checked_sub(plain.len()) {
            self.pause_bytes = rest;
            return None;
        }

        self.cost += START_COST + plain.len() as u64 / PACKED_BYTES_PER_COST;
        let packed = compress(plain);
        if packed.is_some() {
            self.pause_bytes = 0;
            self.pause_batches = 0;
        } else {
            self.pause_bytes = self.pause_batches * plain.len();
            // The pause grows exponentially: 0, 1, 3, 7, … batches.
            self.pause_batches = (2 * self.pause_batches + 1).min(PACKED_PAUSE_BATCHES_MAX);
        }
        packed
    }

    /// Returns the cost of the work since the last call, in the keeper's unit.
    pub(crate) fn take_cost(&mut self) -> u64 {
        std::mem::take(&mut self.cost)
    }
}

impl Packed {
    /// Checks the limits, without unpacking. Returns `None` if one is exceeded, or if the bytes are not exactly one
    /// frame.
    pub(crate) fn parse(encoded: &Bytes) -> Option<Self> {
        let mut read = Read(encoded);
        let unpacked_bytes = usize::try_from(read.number()?).ok()?;
        if !is_within_limits(read.0, unpacked_bytes) {
            return None;
        }
        Some(Self { unpacked_bytes, frame: encoded.slice_ref(read.0) })
    }

    /// Returns the size after unpacking, in bytes. It is above the packed size.
    pub(crate) const fn bytes(&self) -> u64 {
        self.unpacked_bytes as u64
    }

    /// Returns the cost of [`Self::unpack`], in the keeper's unit.
    pub(crate) const fn cost(&self) -> u64 {
        START_COST + self.bytes() / UNPACKED_BYTES_PER_COST
    }

    /// Returns the contents, or `None` if the frame is malformed or has another size.
    pub(crate) fn unpack(&self) -> Option<Bytes> {
        // This call uses the output as its window, so the frame cannot cause a larger allocation.
        let mut plain = Vec::with_capacity(self.unpacked_bytes);
        let bytes = zstd_safe::decompress(&mut plain, &self.frame).ok()?;
        if bytes == self.unpacked_bytes { Some(plain.into()) } else { None }
    }
}

/// Compresses a batch. Returns `None` if the saving is not worth the receiver's work.
fn compress(plain: &[u8]) -> Option<Vec<u8>> {
    // The library stops at the end of the capacity.
    let mut frame = Vec::with_capacity(plain.len() - plain.len() * PACKED_SAVING_PERCENT_MIN / 100);
    zstd_safe::compress(&mut frame, plain, LEVEL).ok()?;
    if !is_within_limits(&frame, plain.len()) {
        return None;
    }
    let mut packed = Vec::new();
    packed.number(plain.len() as u64).extend_from_slice(&frame);
    Some(packed)
}

/// Returns true if `frame` is exactly one frame that is cheap enough to unpack to `unpacked_bytes`.
fn is_within_limits(frame: &[u8], unpacked_bytes: usize) -> bool {
    let is_smaller = frame.len() < unpacked_bytes;
    let blocks_max = 1 + unpacked_bytes / PACKED_BLOCK_BYTES_MIN;
    is_smaller && unpacked_bytes <= COPY_ENCODED_BYTES_MAX && after_frame(frame, blocks_max) == Some(&[])
}

/// Returns the bytes after a frame, if the frame has at most `blocks_max` blocks, and neither a dictionary nor a
/// checksum (RFC 8878, 3.1.1).
fn after_frame(frame: &[u8], blocks_max: usize) -> Option<&[u8]> {
    let (descriptor, rest) = frame.strip_prefix(&MAGIC)?.split_first()?;
    if descriptor & FORBIDDEN_DESCRIPTOR_BITS != 0 {
        return None;
    }

    // Skip the window descriptor, and the content size, whose length the two highest bits encode.
    let has_window = descriptor & SINGLE_SEGMENT_BIT == 0;
    let size_bytes = match descriptor >> 6 {
        0 => usize::from(!has_window),
        flag => 1 << flag,
    };

    let mut rest = rest.get(usize::from(has_window) + size_bytes..)?;
    for _ in 0..blocks_max {
        let (&[low, middle, high], contents) = rest.split_first_chunk()?;
        let header = u32::from_le_bytes([low, middle, high, 0]);
        // A block header has the last-block flag in bit 0, the type in bits 1 and 2, and the size in the rest.
        let bytes = if (header >> 1) & 0b11 == RLE_BLOCK { 1 } else { header >> 3 };
        rest = contents.get(bytes as usize..)?;
        let is_last = header & 1 == 1;
        if is_last {
            return Some(rest);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::super::digest;
    use super::*;

    /// Returns bytes that do not shrink.
    fn noise(seed: u64, bytes: usize) -> Vec<u8> {
        let words = (0..).map(|index: u64| digest(&[seed.to_le_bytes(), index.to_le_bytes()].concat()));
        words.flat_map(u64::to_le_bytes).take(bytes).collect()
    }

    fn parse(unpacked_bytes: usize, frame: &[u8]) -> Option<Packed> {
        let mut encoded = Vec::new();
        encoded.number(unpacked_bytes as u64).extend_from_slice(frame);
        Packed::parse(&encoded.into())
    }

    /// Returns a frame that asks for a window of 128 MiB. Each block repeats one byte.
    fn frame_of(blocks: usize, block_bytes: u32) -> Vec<u8> {
        let mut frame = [&MAGIC[..], &[0, 17 << 3]].concat();
        for index in 1..=blocks {
            let header = (block_bytes << 3) | 0b10 | u32::from(index == blocks);
            frame.extend(&header.to_le_bytes()[..3]);
            frame.push(b'x');
        }
        frame
    }

    #[test]
    fn a_peer_cannot_exceed_the_size_or_the_blocks_that_it_may_send() {
        let fair = frame_of(8, 100_000);
        assert_eq!(parse(800_000, &fair).unwrap().unpack().unwrap(), vec![b'x'; 800_000]);
        for wrong_bytes in [100_000, 799_999, 800_001] {
            assert_eq!(parse(wrong_bytes, &fair).unwrap().unpack(), None);
        }
        assert_eq!(parse(10_000_000, &frame_of(100, 100_000)), None, "too large");
        assert_eq!(parse(800_000, &frame_of(800, 1000)), None, "too many blocks");
        assert_eq!(parse(1_600_000, &fair.repeat(2)), None, "a second frame");
        assert_eq!(parse(5, &frame_of(1, 5)), None, "larger than its contents");
        assert!((0..fair.len()).all(|end| parse(800_000, &fair[..end]).is_none()));
    }

    #[test]
    fn noise_is_seldom_tried_and_text_is_soon_packed_again() {
        let (noise, text) = (noise(1, 4096), [b'x'; 4096]);
        let mut packer = Packer::default();
        let mut tries = 0;
        for _ in 0..320 {
            assert_eq!(packer.pack(&noise), None);
            tries += usize::from(packer.take_cost() > 0);
        }
        assert!((10..=25).contains(&tries), "{tries}");
        assert!((0..=PACKED_PAUSE_BATCHES_MAX).any(|_| packer.pack(&text).is_some()));
        assert!(packer.pack(&noise).is_none() && packer.pack(&text).is_some(), "one failure is no reason to pause");

        (0..100).for_each(|_| assert_eq!(packer.pack(&noise[..PACKED_BYTES_MIN]), None));
        assert!(packer.pack(&text.repeat(16)).is_some(), "small batches have delayed a backlog");
    }

    proptest! {
        #[test]
        fn mixed_contents_survive_and_changed_frames_keep_their_size(
            pieces in prop::collection::vec((any::<u64>(), 1..20_000_usize, 3..12_usize), 1..5),
            (index, byte) in any::<(prop::sample::Index, u8)>(),
        ) {
            let mut plain = vec![0; 1000];
            plain.extend(pieces.iter().flat_map(|(seed, bytes, times)| noise(*seed, *bytes).repeat(*times)));
            let mut encoded = Packer::default().pack(&plain).unwrap();
            prop_assert!(Packed::parse(&encoded.clone().into()).unwrap().unpack().unwrap() == plain);

            *index.get_mut(&mut encoded) = byte;
            if let Some(packed) = Packed::parse(&encoded.into()) {
                prop_assert!(packed.unpack().is_none_or(|plain| plain.len() as u64 == packed.bytes()));
            }
        }
    }
}
