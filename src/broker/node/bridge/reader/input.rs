//! Regroups the chunks of a QUIC stream into pieces of a limited size, one for each round of the stream's reader.
//!
//! quinn usually returns one chunk for each packet. On Ethernet, most frames span two packets, and joining the chunks
//! costs less than reassembling each frame. After a lost packet or a pause, quinn returns megabytes in one chunk. A
//! lane cannot process so much in one turn, and would drop the messages beyond its backlog limit.

use std::ops::Range;

use bytes::{Bytes, BytesMut};

/// Maximum number of chunks that are read from a stream at once.
const CHUNKS_MAX: usize = 48;
/// Largest piece, in bytes: one read of Ethernet packets, and far less than the backlog limit of a lane.
const PIECE_BYTES_MAX: usize = CHUNKS_MAX * 1500;

/// Chunks that were read from a stream, and are not processed yet.
#[derive(Debug)]
pub(super) struct Input {
    chunks: [Bytes; CHUNKS_MAX],
    unread: Range<usize>,
}

impl Default for Input {
    fn default() -> Self {
        Self { chunks: [const { Bytes::new() }; CHUNKS_MAX], unread: 0..0 }
    }
}

impl Input {
    /// Waits for the next piece. Returns `None` at the end of the stream. Cancel-safe.
    pub(super) async fn next(&mut self, stream: &mut quinn::RecvStream) -> Result<Option<Bytes>, quinn::ReadError> {
        if self.unread.is_empty() {
            let Some(count) = stream.read_chunks(&mut self.chunks).await? else { return Ok(None) };
            self.unread = 0..count;
        }
        Ok(Some(self.take_piece()))
    }

    fn take_piece(&mut self) -> Bytes {
        let unread = self.chunks.get(self.unread.clone()).unwrap_or_default();
        let bytes = unread.iter().map(Bytes::len).sum::<usize>().min(PIECE_BYTES_MAX);
        let first = self.take_front(bytes);
        if first.len() == bytes {
            return first;
        }
        let mut piece = BytesMut::with_capacity(bytes);
        piece.extend_from_slice(&first);
        while piece.len() < bytes {
            piece.extend_from_slice(&self.take_front(bytes - piece.len()));
        }
        piece.freeze()
    }

    /// Removes the first chunk, or its first `bytes_max` bytes.
    fn take_front(&mut self, bytes_max: usize) -> Bytes {
        let Some(chunk) = self.chunks.get_mut(self.unread.start) else { return Bytes::new() };
        if chunk.len() > bytes_max {
            return chunk.split_to(bytes_max);
        }
        self.unread.start += 1;
        std::mem::take(chunk)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn packets_are_joined_and_a_backlog_is_split_without_a_change() {
        let sizes = [1400, 1400, 3 * PIECE_BYTES_MAX, 200];
        let chunks: Vec<Bytes> = sizes.map(|size| (0..251).cycle().take(size).collect()).into();
        let mut input = Input { unread: 0..4, ..Input::default() };
        input.chunks[..4].clone_from_slice(&chunks);
        let pieces = [(); 5].map(|()| input.take_piece());
        assert_eq!(pieces.each_ref().map(Bytes::len), [PIECE_BYTES_MAX, PIECE_BYTES_MAX, PIECE_BYTES_MAX, 3000, 0]);
        assert!(pieces.concat() == chunks.concat());
    }
}
