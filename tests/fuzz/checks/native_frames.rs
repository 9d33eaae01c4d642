//! Invariants of the decoder of frames for arbitrary input.

use bytes::BytesMut;
use glocal_wire::control::Control;
use glocal_wire::data::{DataFrame, PlainPublish, PlainRelay};
use glocal_wire::ext::Seal;
use glocal_wire::frame::{CONTROL_HEAD_BYTES, FrameLimits, Next, needed_bytes, next_frame};

/// This limit is small, so that mutations can reach it.
const PAYLOAD: u32 = 300;

/// Checks one input before the `Hello` and after it. Returns the number of frames.
pub(crate) fn check(data: &[u8]) -> usize {
    let limits = [FrameLimits::BEFORE_HELLO, FrameLimits::CONTROL_ONLY, FrameLimits::open(PAYLOAD)];
    limits.iter().map(|limits| check_stream(data, limits)).sum()
}

fn check_stream(mut rest: &[u8], limits: &FrameLimits) -> usize {
    let mut frames = 0;
    loop {
        let next = next_frame(rest, limits);
        if let Some(plain) = PlainPublish::split(rest, limits) {
            let Ok(Next::Data { frame, frame_bytes }) = next else { panic!("only the fast path accepts {plain:?}") };
            assert_eq!((plain.class, plain.name, plain.frame_bytes), (frame.class, frame.name, frame_bytes));
            assert_eq!((plain.headers, plain.payload), (frame.headers, frame.payload));
        }
        let frame_bytes = match next {
            Err(_) => return frames,
            Ok(Next::Need(bytes)) => {
                assert!(bytes > rest.len(), "a reader would not wait for more bytes");
                assert!(bytes <= CONTROL_HEAD_BYTES + limits.control_bytes_max || limits.payload_bytes_max.is_some());
                return frames;
            }
            Ok(Next::Control { kind, body, frame_bytes }) => {
                check_control(kind, body, limits);
                frame_bytes
            }
            Ok(Next::Data { frame, frame_bytes }) => {
                check_data(&frame, &rest[..frame_bytes], limits);
                frame_bytes
            }
        };
        assert_eq!(needed_bytes(rest, limits), Ok(frame_bytes));
        for cut in [frame_bytes / 2, frame_bytes - 1] {
            let wanted = next_frame(&rest[..cut], limits);
            assert!(matches!(wanted, Ok(Next::Need(bytes)) if bytes <= frame_bytes), "{wanted:?} after {cut} bytes");
        }
        rest = &rest[frame_bytes..];
        frames += 1;
    }
}

/// Checks that a broker can pass on each control frame that it accepts.
fn check_control(kind: u8, body: &[u8], limits: &FrameLimits) {
    let Ok(Some(control)) = Control::decode(kind, body, limits.control_bytes_max) else { return };
    let (encoded_kind, encoded) = control.to_body().unwrap();
    assert_eq!(encoded_kind, kind);
    assert_eq!(Control::decode(kind, &encoded, limits.control_bytes_max), Ok(Some(control)));
}

/// Checks that a data frame has exactly one encoding, and that its lists have the lengths that they state.
fn check_data(frame: &DataFrame<'_>, bytes: &[u8], limits: &FrameLimits) {
    assert!(limits.payload_bytes_max.is_some_and(|max| frame.payload.len() <= max));
    let mut encoded = BytesMut::new();
    let ext = frame.ext.bytes();
    frame.head().encode_into(&mut encoded, ext, frame.name, frame.reply, frame.headers, frame.payload).unwrap();
    assert_eq!(encoded, bytes);

    if let Some(plain) = PlainRelay::split(bytes, limits) {
        assert_eq!((Some(plain.seq), plain.headers, plain.payload), (frame.seq, frame.headers, frame.payload));
    }
    let fields = frame.ext.fields();
    if let Some(targets) = fields.targets {
        assert_eq!(targets.iter().count(), targets.len());
        assert!(targets.iter().flat_map(|target| target.groups.iter()).all(|group| !group.is_empty()));
    }
    if let Some(seal) = fields.seal.and_then(Seal::parse) {
        assert!(seal.addressee(0).is_none_or(|addressee| addressee.member == 0));
    }
}
