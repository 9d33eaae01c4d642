use glocal_core::limits::SLICE_BYTES_MAX;
use glocal_core::mqtt::message::{Mark, StoredReceivers, marked};
use glocal_core::name::Class;
use proptest::prelude::*;

use super::super::{OPEN_HEADER_BYTES_MAX, SLICE_HEADER_BYTES, SliceEvent, SliceReader};
use super::*;
use crate::control::{Control, Ping};
use crate::data::{DataHead, DataKind};
use crate::ext::ExtBuilder;
use crate::golden::{control_bytes, data_frames};

fn relay(seq: u64, [name, reply, headers, payload]: [&[u8]; 4]) -> Vec<u8> {
    let head = DataHead { kind: DataKind::Relay, class: Some(Class::Ctrl), hops: 1, seq: Some(seq), ttl_ms: None };
    let mut ext = ExtBuilder::new();
    ext.targets().target(1);
    ext.origin(2).incarnation(1_800_000_000_000).steps([0]).incarnations([1_700_000_000_000]).sender(9);
    let mut out = BytesMut::new();
    head.encode_into(&mut out, ext.bytes().unwrap(), name, reply, headers, payload).unwrap();
    out.to_vec()
}

fn write(writer: &mut DeltaWriter, lane: u32, bytes: &[u8]) -> Vec<u8> {
    let mut out = BytesMut::new();
    writer.write(lane, bytes, &mut out).unwrap();
    out.to_vec()
}

/// Returns the size of the second frame on the wire.
fn size_after(first: &[u8], second: &[u8]) -> usize {
    let mut writer = DeltaWriter::default();
    write(&mut writer, 1, first);
    write(&mut writer, 1, second).len()
}

/// Returns the data of the lanes 1 and 2.
fn read(stream: &[u8], chunk_bytes: usize) -> Result<[Vec<u8>; 2], FrameError> {
    let mut reader = SliceReader::new();
    let mut lanes = [Vec::new(), Vec::new()];
    for chunk in stream.chunks(chunk_bytes) {
        let mut chunk = Bytes::copy_from_slice(chunk);
        while let Some(event) = reader.next_event(&mut chunk)? {
            if let SliceEvent::Data { lane, bytes } = event {
                lanes[lane as usize - 1].extend_from_slice(&bytes);
            }
        }
    }
    assert!(reader.is_between_slices());
    Ok(lanes)
}

fn slice(lane: u32, kind: SliceKind, content: &[u8]) -> Vec<u8> {
    let mut out = BytesMut::new();
    SliceHeader { lane, len: content.len().try_into().unwrap(), kind }.encode_into(&mut out).unwrap();
    [&out, content].concat()
}

#[test]
fn the_next_message_of_a_flow_costs_its_payload_and_a_few_bytes() {
    let message = |seq| relay(seq, [b"readings.press-7", b"", b"NATS/1.0\r\nUnit: bar\r\n\r\n", b"4.25"]);
    // The size, two pieces, one byte of `seq`, and the payload.
    assert_eq!(size_after(&message(1), &message(2)), SLICE_HEADER_BYTES + 1 + 2 * PIECE_BYTES + 1 + 4);
}

#[test]
fn a_mark_costs_only_the_end_of_its_id() {
    let mark = |id| marked(b"", Mark { receivers: StoredReceivers::All, session: 0x0123_4567_89ab, id });
    let message = |id| relay(1, [b"a.b", b"", &mark(id), b""]);
    let size = size_after(&message(0x1122_3344_5566_7701), &message(0x1122_3344_5566_7702));
    // The size, two pieces, and the five bytes from the field with the last digit on.
    assert_eq!(size, SLICE_HEADER_BYTES + 1 + 2 * PIECE_BYTES + 5);
}

#[test]
fn a_size_shows_nothing_of_a_payload_or_of_a_guess_that_is_partly_right() {
    const SECRET: &[u8] = b"secret-0123456789";
    let with = |at: usize, text| {
        let mut parts: [&[u8]; 4] = [b"name", b"reply", b"headers", b"payload"];
        parts[at] = text;
        relay(1, parts)
    };
    for (secret_at, guess_at) in (0..4).flat_map(|secret_at| (0..4).map(move |guess_at| (secret_at, guess_at))) {
        let size = |guess| size_after(&with(secret_at, SECRET), &with(guess_at, guess));
        let wrong = size(b"xxxxxxxxxxxxxxxxx");
        assert_eq!([size(b"secret-012345678x"), size(b"xecret-0123456789")], [wrong; 2], "{secret_at} {guess_at}");
        let is_payload = secret_at == 3 || guess_at == 3;
        assert_eq!(size(SECRET) == wrong, is_payload, "{secret_at} {guess_at}");
    }
}

#[test]
fn the_largest_slice_of_a_scheduler_fits_also_if_nothing_repeats() {
    let frame = relay(1, [b"a", b"", &[b'h'; 170], &[0; SLICE_BYTES_MAX]]);
    let bytes = &frame[..SLICE_BYTES_MAX - OPEN_HEADER_BYTES_MAX];
    assert_eq!(read(&write(&mut DeltaWriter::default(), 1, bytes), 1_200).unwrap()[0], bytes);
}

#[test]
fn pieces_may_refer_only_to_the_last_head_of_their_own_lane() {
    let first = slice(1, SliceKind::Delta, &[6, 3, b'a', b'b', b'c', 0, 0, b'!']);
    let after_first = |later: &[u8]| read(&[&first, later].concat(), 1).map(|[lane, _]| lane);
    let repeat = |lane| slice(lane, SliceKind::Delta, &[3, 0, 1, 2]);
    assert_eq!(after_first(&repeat(1)).unwrap(), b"abc!bc");

    let too_long: Vec<u8> = [252].into_iter().chain([0, 0, 3].repeat(84)).collect();
    for later in [
        repeat(2),
        [slice(1, SliceKind::Reset, &[]), repeat(1)].concat(),
        slice(1, SliceKind::Delta, &[3, 0, 1, 3]),
        slice(1, SliceKind::Delta, &[3, 0, 0, 0]),
        slice(1, SliceKind::Delta, &[3, 3, 0, 0]),
        slice(1, SliceKind::Delta, &[2, 0, 1]),
        slice(1, SliceKind::Delta, &[4, 0, 1, 2]),
        slice(1, SliceKind::Delta, &[0, b'x']),
        slice(1, SliceKind::Delta, &too_long),
    ] {
        assert_eq!(after_first(&later), Err(FrameError::BadDelta), "{later:?}");
    }
}

fn any_frame() -> impl Strategy<Value = Vec<u8>> {
    let text = || prop_oneof![Just(Vec::new()), Just(b"a.b.c".to_vec()), prop::collection::vec(97..99_u8, 0..200)];
    let mark = |id| marked(b"", Mark { receivers: StoredReceivers::All, session: 7, id });
    let headers = prop_oneof![text(), (0..300_u64).prop_map(mark)];
    let message = (0..600_u64, text(), text(), headers, text())
        .prop_map(|(seq, name, reply, headers, payload)| relay(seq, [&name, &reply, &headers, &payload]));
    let samples: Vec<_> = data_frames().into_iter().map(|(_, frame)| frame).collect();
    let ping = control_bytes(&Control::from(Ping { token: 7 }));
    prop_oneof![4 => message, 1 => prop::sample::select(samples), 1 => Just(ping)]
}

proptest! {
    #[test]
    fn the_reader_gets_the_bytes_of_each_lane_wherever_slices_and_chunks_end(
        turns in prop::collection::vec((0..2_usize, prop::collection::vec(any_frame(), 1..5), 1..900_usize), 1..20),
        chunk_bytes in 1..400_usize,
    ) {
        let mut writers = [DeltaWriter::default(), DeltaWriter::default()];
        let mut sent = [Vec::new(), Vec::new()];
        let mut stream = Vec::new();
        for (at, frames, slice_bytes) in turns {
            let lane = u32::try_from(at).unwrap() + 1;
            let bytes = frames.concat();
            let (first, rest) = bytes.split_at(slice_bytes.min(bytes.len()));
            stream.extend(write(&mut writers[at], lane, first));
            if !rest.is_empty() {
                stream.extend(slice(lane, SliceKind::Data, rest));
            }
            sent[at].extend(bytes);
        }
        prop_assert_eq!(read(&stream, chunk_bytes).unwrap(), sent);
    }
}
