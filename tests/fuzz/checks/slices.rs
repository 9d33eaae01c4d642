//! Invariants of a bridge's data stream for arbitrary input. The network decides where the stream is cut, so cuts must
//! change nothing.

use std::collections::BTreeMap;

use bytes::Bytes;
use glocal_core::name::Class;
use glocal_wire::FrameError;
use glocal_wire::frame::{FrameLimits, needed_bytes};
use glocal_wire::slice::{LaneBuffer, SliceEvent, SliceReader};

const LIMITS: FrameLimits = FrameLimits::open(300);

/// Event that the bridge acts on.
#[derive(Debug, PartialEq, Eq)]
enum Seen {
    Open { lane: u32, class: Class, tenant: String, is_granted: bool },
    Frame { lane: u32, bytes: Bytes },
    Reset { lane: u32, discarded: usize },
    Probe(u64),
    End { is_between_slices: bool },
    Refused(FrameError),
}

/// Checks one input as a whole and in pieces. Returns the number of frames.
pub(crate) fn check(data: &[u8]) -> usize {
    let whole = read(data, data.len().max(1));
    for piece_bytes in [1, 5, 1 + data.len() / 3] {
        assert_eq!(read(data, piece_bytes), whole, "in pieces of {piece_bytes}");
    }
    whole.iter().filter(|seen| matches!(seen, Seen::Frame { .. })).count()
}

fn read(data: &[u8], piece_bytes: usize) -> Vec<Seen> {
    let mut stream = Stream::default();
    let result = data.chunks(piece_bytes).try_for_each(|piece| stream.receive(Bytes::copy_from_slice(piece)));
    let buffered: usize = stream.lanes.values().map(LaneBuffer::buffered_bytes).sum();
    assert!(buffered <= data.len(), "memory is taken only for received bytes");
    stream.seen.push(match result {
        Ok(()) => Seen::End { is_between_slices: stream.reader.is_between_slices() },
        Err(error) => Seen::Refused(error),
    });
    stream.seen
}

#[derive(Default)]
struct Stream {
    reader: SliceReader,
    lanes: BTreeMap<u32, LaneBuffer>,
    seen: Vec<Seen>,
}

impl Stream {
    fn receive(&mut self, mut chunk: Bytes) -> Result<(), FrameError> {
        while let Some(event) = self.reader.next_event(&mut chunk)? {
            match event {
                SliceEvent::Open { lane, class, tenant, is_granted } => {
                    assert_ne!(lane, 0);
                    self.seen.push(Seen::Open { lane, class, tenant: tenant.to_owned(), is_granted });
                }
                SliceEvent::Data { lane, bytes } => self.reassemble(lane, bytes)?,
                SliceEvent::Reset { lane } => {
                    let discarded = self.lanes.get_mut(&lane).map_or(0, LaneBuffer::discard);
                    self.seen.push(Seen::Reset { lane, discarded });
                }
                SliceEvent::Probe { id } => self.seen.push(Seen::Probe(id)),
            }
        }
        assert!(chunk.is_empty());
        Ok(())
    }

    fn reassemble(&mut self, lane: u32, mut data: Bytes) -> Result<(), FrameError> {
        assert!(lane != 0 && !data.is_empty());
        let buffer = self.lanes.entry(lane).or_insert_with(|| LaneBuffer::new(LIMITS));
        while let Some(bytes) = buffer.next_frame(&mut data)? {
            assert_eq!(needed_bytes(&bytes, &LIMITS), Ok(bytes.len()));
            self.seen.push(Seen::Frame { lane, bytes });
        }
        assert!(data.is_empty());
        Ok(())
    }
}
