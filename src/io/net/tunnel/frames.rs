//! Frames QUIC packets in the byte stream of a TCP tunnel. Each packet is prefixed with its length, as a big-endian
//! `u16`.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, ReadBuf};

use super::TUNNEL_PACKET_BYTES_MAX;

const LENGTH_BYTES: usize = 2;
/// Size of the largest packet with its length, in bytes.
pub(super) const FULL_FRAME_BYTES: usize = LENGTH_BYTES + TUNNEL_PACKET_BYTES_MAX as usize;
/// Size of the buffer for reading: one TLS record behind an incomplete frame.
const BUFFER_BYTES: usize = 16 * 1024 + FULL_FRAME_BYTES;

/// Error: a packet's length is zero or above the tunnel's limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a packet of {0} bytes; the tunnel allows 1 to {TUNNEL_PACKET_BYTES_MAX}")]
pub(super) struct BadLength(pub(super) usize);

impl From<BadLength> for io::Error {
    fn from(error: BadLength) -> Self {
        Self::new(io::ErrorKind::InvalidData, error)
    }
}

fn checked(length: usize) -> Result<u16, BadLength> {
    match u16::try_from(length) {
        Ok(valid) if (1..=TUNNEL_PACKET_BYTES_MAX).contains(&valid) => Ok(valid),
        _ => Err(BadLength(length)),
    }
}

/// Appends one packet.
pub(super) fn put(packet: &[u8], out: &mut Vec<u8>) -> Result<(), BadLength> {
    out.extend_from_slice(&checked(packet.len())?.to_be_bytes());
    out.extend_from_slice(packet);
    Ok(())
}

/// Bytes that were read, and not yet taken as packets.
pub(super) struct Frames {
    buffer: Box<[u8]>,
    start: usize,
    end: usize,
}

impl Frames {
    pub(super) fn new() -> Self {
        Self { buffer: vec![0; BUFFER_BYTES].into(), start: 0, end: 0 }
    }

    /// Takes the next packet if it is complete. After an error, every later call returns the same error.
    pub(super) fn take(&mut self) -> Result<Option<&[u8]>, BadLength> {
        let bytes = self.buffer.get(self.start..self.end).unwrap_or_default();
        let Some((length, rest)) = bytes.split_first_chunk::<LENGTH_BYTES>() else { return Ok(None) };
        let length = usize::from(checked(u16::from_be_bytes(*length).into())?);
        let Some(packet) = rest.get(..length) else { return Ok(None) };
        self.start += LENGTH_BYTES + length;
        Ok(Some(packet))
    }

    /// Reads more bytes. All whole packets must have been taken. The end of the stream is an error.
    pub(super) fn poll_fill(
        &mut self,
        cx: &mut Context<'_>,
        input: &mut (impl AsyncRead + Unpin),
    ) -> Poll<io::Result<()>> {
        self.buffer.copy_within(self.start..self.end, 0);
        self.end -= self.start;
        self.start = 0;
        let mut free = ReadBuf::new(self.buffer.get_mut(self.end..).unwrap_or_default());
        ready!(Pin::new(input).poll_read(cx, &mut free))?;
        let read = free.filled().len();
        self.end += read;
        Poll::Ready(if read == 0 { Err(io::ErrorKind::UnexpectedEof.into()) } else { Ok(()) })
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use super::*;

    /// Returns the packets of a stream that arrives in pieces of this size, and the error that ends them.
    fn read(stream: &[u8], piece_bytes: usize) -> (Vec<Vec<u8>>, Option<BadLength>) {
        let mut frames = Frames::new();
        let mut packets = Vec::new();
        for mut piece in stream.chunks(piece_bytes) {
            while !piece.is_empty() {
                let filled = frames.poll_fill(&mut Context::from_waker(Waker::noop()), &mut piece);
                assert!(matches!(filled, Poll::Ready(Ok(()))));
                while let Some(packet) = frames.take().transpose() {
                    match packet {
                        Ok(packet) => packets.push(packet.to_vec()),
                        Err(error) => return (packets, Some(error)),
                    }
                }
            }
        }
        (packets, None)
    }

    #[test]
    fn packets_arrive_whole_however_the_stream_is_split() {
        let lengths = [1, 1_452, 2, 255, 256, 1_200].into_iter().cycle();
        let packets: Vec<_> = (0..60).zip(lengths).map(|(byte, length)| vec![byte; length]).collect();
        let mut stream = Vec::new();
        for packet in &packets {
            put(packet, &mut stream).unwrap();
        }
        assert_eq!(stream[..5], [0, 1, 0, 0x05, 0xac]);
        for piece_bytes in [1, 2, 3, 1_453, 1_454, 1_455, 16_384, usize::MAX] {
            assert_eq!(read(&stream, piece_bytes), (packets.clone(), None), "{piece_bytes}");
        }
    }

    #[test]
    fn a_bad_length_is_refused_before_its_bytes_and_after_earlier_packets() {
        for length in [0_u16, 1_453, u16::MAX] {
            let stream = [[0, 1, 7].as_slice(), &length.to_be_bytes()].concat();
            assert_eq!(read(&stream, 1), (vec![vec![7]], Some(BadLength(length.into()))));
        }
        for length in [0, 1_453, 65_537] {
            assert_eq!(put(&vec![0; length], &mut Vec::new()), Err(BadLength(length)));
        }
    }
}
