//! Fast batches.

use super::*;

fn home() -> Home {
    let mut home = Home::new();
    home.is_cold = true;
    home.create("S", json!({ "allow_batched": true, "max_msg_size": 5 }));
    home
}

/// Sends a message whose reply subject ends with `tail`, and returns the answers.
fn send(home: &mut Home, tail: &str, payload: &'static str) -> Vec<Value> {
    let reply = Some(Address { inbox: format!("_INBOX.id.2.{tail}.$FI").into(), origin: BrokerIndex(1), token: 2 });
    let operation = Operation {
        subject: "S".into(),
        headers: Bytes::new(),
        payload: payload.into(),
        reply,
        permissions: Arc::new(All),
        mqtt: None,
    };
    home.run(Some(&operation)).iter().map(|answer| serde_json::from_slice(&answer.payload).unwrap()).collect()
}

fn ack(seq: u64) -> Value {
    json!({ "type": "ack", "seq": seq, "msgs": 2 })
}

fn end(seq: u64, count: u64) -> Value {
    json!({ "stream": "S", "seq": seq, "batch": "id", "count": count })
}

#[test]
fn every_second_message_is_confirmed() {
    let mut home = home();
    assert_eq!(send(&mut home, "fail.1.0", "a"), [ack(0)]);
    assert_eq!(send(&mut home, "fail.2.1", "b"), [ack(2)]);
    assert!(send(&mut home, "fail.3.1", "c").is_empty());
    assert_eq!(send(&mut home, "fail.3.4", ""), [ack(2)]);
    assert_eq!(send(&mut home, "fail.4.3", ""), [end(3, 3)]);
    assert_eq!(send(&mut home, "fail.4.1", "d")[0]["error"]["err_code"], 10208);
    assert_eq!(send(&mut home, "maybe.1.0", "d")[0]["error"]["err_code"], 10206);
    assert_eq!(home.count("S"), 3);
}

#[test]
fn a_gap_or_a_refusal_is_reported_and_ends_only_a_strict_batch() {
    let gap = json!({ "type": "gap", "last_seq": 2, "seq": 3 });
    let mut home = home();
    send(&mut home, "fail.1.0", "a");
    assert_eq!(send(&mut home, "fail.3.1", "c"), [gap.clone(), end(1, 1)]);
    send(&mut home, "fail.1.0", "a");
    let refused = send(&mut home, "fail.2.1", "too large");
    assert_eq!((&refused[0]["type"], &refused[1]), (&json!("err"), &end(2, 1)));

    send(&mut home, "ok.1.0", "a");
    assert_eq!(send(&mut home, "ok.3.1", "c"), [gap, ack(2)]);
    assert_eq!(send(&mut home, "ok.4.1", "too large")[0]["seq"], 4);
    assert_eq!(send(&mut home, "ok.5.2", "e"), [end(5, 5)]);
    assert_eq!(home.keeper.fast_batches.bytes(), 0);
}
