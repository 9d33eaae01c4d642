use glocal_core::jetstream::ErrorKind;
use glocal_core::limits::{HEADERS_BYTES_MAX, MAX_PAYLOAD_BYTES_CEILING, RAW_BYTES_MAX};
use proptest::prelude::*;

use super::*;

fn position() -> Position {
    let lives = vec![HistoryEpoch { id: u64::MAX, end: 3 }, HistoryEpoch { id: 7, end: 9 }];
    Position { through: 9, stream: 1, lives, match_count: MatchCount { id: 2, messages: 8 }, ..Position::default() }
}

fn request() -> Request {
    Request {
        store: "plant".into(),
        stream: "readings".into(),
        number: 4,
        creator: "hq/alice".into(),
        mode: Mode::Bucket,
        filters: vec!["a.>".into(), "b".into()],
        start: Start::Time(5),
        position: Some(position()),
        ..Request::default()
    }
}

fn message(seq: u64, payload: Vec<u8>) -> Message {
    Message { seq, ns: 1, subject: "a.b".into(), headers: Bytes::new(), payload: payload.into() }
}

fn batch(messages: Vec<Message>) -> CopyBatch {
    CopyBatch {
        number: 4,
        position: position(),
        restart: Some(Restart::Replaced),
        lag: 2,
        messages,
        ..CopyBatch::default()
    }
}

fn join(parts: &[Bytes]) -> Option<CopyBatch> {
    let mut assembly = Assembly::default();
    match parts.iter().map(|part| assembly.take(part)).last()? {
        Reply::Batch(batch) => Some(batch),
        _ => None,
    }
}

#[test]
fn requests_survive_and_no_beginning_of_one_is_a_request() {
    let purge = Request { purpose: RequestPurpose::Purge { keep: 3 }, ..request() };
    for request in [request(), Request { purpose: RequestPurpose::End, position: None, ..request() }, purge] {
        let encoded = request.encode();
        assert_eq!(Request::decode(&encoded), Some(request));
        assert!((0..encoded.len()).all(|end| Request::decode(&encoded[..end]).is_none()));
    }
    assert_eq!(Request::decode(&Request { stream: "a.b".into(), ..request() }.encode()), None);
}

#[test]
fn the_largest_message_travels_in_parts_that_fit() {
    let largest = Message {
        subject: "s".repeat(RAW_BYTES_MAX).into(),
        headers: vec![b'h'; HEADERS_BYTES_MAX].into(),
        ..message(9, vec![1; MAX_PAYLOAD_BYTES_CEILING as usize])
    };
    let lives = Lives(position().lives);
    let origin_state = OriginState {
        clock_ns: 5,
        kept_messages_max: Some(0),
        uncertain_deletions: 3,
        mirror_messages_max: None,
        lives,
    };
    let deletions = CopyBatch { deleted: vec![1..=1, 3..=9], origin_state, ..batch(vec![]) };
    for (batch, max, count) in [(batch(vec![largest]), MAX_PAYLOAD_BYTES_CEILING as usize, 2), (deletions, 1024, 1)] {
        let parts = batch.encode(max);
        assert!(parts.len() == count && parts.iter().all(|part| part.len() <= max));
        assert!(join(&parts) == Some(batch));
    }
}

#[test]
fn parts_of_two_batches_never_mix_and_disorder_is_unreadable() {
    let [one, other] = [1, 2].map(|byte| batch(vec![message(9, vec![byte; 300])]).encode(256));
    assert_eq!(join(&[one[0].clone(), other[1].clone()]), None);
    assert!(join(&[one[0].clone(), other[0].clone(), other[1].clone()]).is_some());
    for sequences in [[2, 2], [0, 1], [9, 10]] {
        assert_eq!(join(&batch(sequences.map(|seq| message(seq, vec![])).into()).encode(1024)), None);
    }
}

#[test]
fn a_batch_without_the_state_of_its_origin_is_unreadable() {
    let mut state = Vec::new();
    OriginState::default().write(&mut state);
    let whole = batch(vec![message(9, vec![1])]).encode(1024).remove(0);
    assert!(whole.ends_with(&state));
    for payload in [whole.slice(..whole.len() - state.len()), Bytes::from_static(INTERRUPTION)] {
        assert!(matches!(Assembly::default().take(&payload), Reply::Unreadable));
    }
}

#[test]
fn a_refusal_is_an_error_of_the_api() {
    let json = Bytes::from(r#"{"type":"x","error":{"code":404,"err_code":10059,"description":"no 'S'"}}"#);
    assert!(matches!(Assembly::default().take(&json), Reply::Refusal(error) if error.is(ErrorKind::StreamNotFound)));
}

proptest! {
    #[test]
    fn changed_encodings_never_panic(changes in prop::collection::vec(any::<(prop::sample::Index, u8)>(), 1..4)) {
        let batch = batch(vec![message(8, vec![1; 9]), message(9, vec![])]);
        let mut assembly = Assembly::default();
        for encoded in [vec![request().encode().into()], batch.encode(1024), batch.encode(64)].concat() {
            let mut changed = encoded.to_vec();
            for (index, byte) in &changes {
                *index.get_mut(&mut changed) = *byte;
            }
            let _ = (Request::decode(&changed), Position::decode(&changed), assembly.take(&changed.into()));
        }
    }
}
