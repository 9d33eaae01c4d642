//! Pins the bytes of the responses to requests about consumers: keys, their order, omitted keys, and errors.

use super::*;

/// Requests, each with its response on the next line. A request is its subject after `$JS.API.`, a space and its body.
const TRANSCRIPT: &str = include_str!("consumer_responses.txt");

#[test]
fn responses_about_consumers_keep_their_bytes() {
    let mut home = Home::new();
    home.create("S", json!({ "subjects": ["s.>"] }));
    home.create("Q", json!({ "subjects": ["q.>"], "retention": "workqueue" }));
    for subject in ["s.a", "s.b", "s.a", "s.b", "q.a"] {
        home.publish(subject, "x");
    }
    // This consumer has one finished, one dead and one leased message.
    let config = json!({ "durable_name": "busy", "ack_policy": "explicit", "max_deliver": 1 });
    home.ask("CONSUMER.CREATE.S.busy", &json!({ "config": config }));
    let messages = home.pull("S", "busy", 3);
    home.ack(&messages[0], "+ACK");
    home.ack(&messages[1], "-NAK");

    let mut lines = TRANSCRIPT.lines();
    while let Some(line) = lines.next() {
        let (request, body) = line.split_once(' ').unwrap_or((line, ""));
        let answers = home.send(&format!("$JS.API.{request}"), "", body);
        let answer = answers.iter().find(|answer| !answer.is_delivery).unwrap();
        assert_eq!(std::str::from_utf8(&answer.payload).ok(), lines.next(), "{line}");
    }
}
