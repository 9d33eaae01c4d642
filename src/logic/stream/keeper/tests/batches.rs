//! Direct gets of several messages.

use super::aside::begin;
use super::buckets::bucket;
use super::hostile::Restricted;
use super::*;
use crate::keeper::publishing::headers::raw_value;

/// Returns each message of an answer as `sequence/pending/previous`, and the status at its end.
fn summary(answers: &[Answer]) -> String {
    let summarise = |answer: &Answer| {
        let value = |name| raw_value(&answer.headers, name).map(|value| std::str::from_utf8(value).unwrap());
        let status = std::str::from_utf8(answer.headers.get(9..12).unwrap()).unwrap();
        let names = ["Nats-Num-Pending", "Nats-Last-Sequence", "Nats-UpTo-Sequence"];
        let first = value("Nats-Sequence").unwrap_or(status);
        std::iter::once(first).chain(names.into_iter().filter_map(value)).collect::<Vec<_>>().join("/")
    };
    answers.iter().map(summarise).collect::<Vec<_>>().join(" ")
}

fn get(home: &mut Home, request: &Value) -> Vec<Answer> {
    home.send("$JS.API.DIRECT.GET.B", "", &request.to_string())
}

#[test]
fn batches_and_last_messages_follow_their_bounds() {
    for allow_direct in [false, true] {
        let mut home = Home { is_cold: true, read_bytes: 1, ..Home::new() };
        home.create("B", json!({ "subjects": ["k.*"], "allow_direct": allow_direct }));
        for key in ["a", "b", "a", "c", "b", "a"] {
            home.publish(&format!("k.{key}"), "1234567");
            home.pass(1000);
        }
        home.ask("STREAM.MSG.DELETE.B", &json!({ "seq": 4 }));
        let at = |millis: u64| crate::clock::format_rfc3339(START_NS + millis * 1_000_000);
        for (request, expected) in [
            (json!({ "seq": 3, "batch": 2 }), "3/2/0 5/1/3 204/1/5"),
            (json!({ "seq": 1, "batch": 9, "next_by_subj": "k.b" }), "2/1/0 5/0/2 204/0/5"),
            (json!({ "seq": 1, "batch": 9, "max_bytes": 11 }), "1/4/0 2/3/1 204/3/2"),
            (json!({ "seq": 1, "batch": 9, "up_to_seq": 1 }), "1/4/0 204/4/1"),
            (json!({ "start_time": at(4500), "batch": 9 }), "6/0/0 204/0/6"),
            (json!({ "seq": 7, "batch": 9 }), "404"),
            (json!({ "batch": 9 }), "408"),
            (json!({ "multi_last": ["k.*"] }), "5/1/0 6/0/5 204/0/6/6"),
            (json!({ "multi_last": ["k.a", "k.b", "k.z", "k.a"] }), "5/1/0 6/0/5 204/0/6/6"),
            (json!({ "multi_last": ["k.a", "k.b"], "up_to_seq": 4 }), "2/1/0 3/0/2 204/0/3/4"),
            (json!({ "multi_last": ["k.*"], "up_to_time": at(1500) }), "1/1/0 2/0/1 204/0/2/2"),
            (json!({ "multi_last": ["k.*"], "batch": 1 }), "5/1/0 204/1/5/6"),
            (json!({ "multi_last": ["k.a", "k.b"], "seq": 6 }), "6/0/0 204/0/6/6"),
            (json!({ "multi_last": ["k.*"], "up_to_time": at(0) }), "404"),
            (json!({ "multi_last": ["k.*"], "up_to_time": at(1), "up_to_seq": 1 }), "408"),
            (json!({ "multi_last": ["k..a"] }), "408"),
        ] {
            assert_eq!(summary(&get(&mut home, &request)), expected, "{request}");
        }
        assert_eq!(summary(&home.send("$JS.API.DIRECT.GET.B.k.a", "", r#"{"multi_last":["k.*"]}"#)), "408");
        assert_eq!(summary(&home.send("$JS.API.DIRECT.GET.OTHER.k.a", "", "")), "503");
        assert_eq!(home.ask("STREAM.MSG.GET.B", &json!({ "seq": 1, "batch": 2 }))["error"]["err_code"], 10003);
    }
}

#[test]
fn an_old_last_message_is_found_beyond_the_row_of_its_subject() {
    let mut home = bucket(1, 100);
    (0..70).for_each(|_| _ = home.publish("k.0", ""));
    assert_eq!(summary(&get(&mut home, &json!({ "multi_last": ["k.0"], "up_to_seq": 2 }))), "2/0/0 204/0/2/2");
}

#[test]
fn an_answer_has_a_limit_and_needs_few_reads() {
    let mut home = bucket(1025, 1);
    let answers = get(&mut home, &json!({ "seq": 1, "batch": 5000 }));
    assert_eq!(summary(&answers[1024..]), "204/1/2049");
    assert_eq!(summary(&get(&mut home, &json!({ "multi_last": ["k.*"] }))), "413");

    home.restart();
    let reads_before = home.reads;
    let keys: Vec<_> = (0..1024).map(|key| format!("k.{key}")).collect();
    assert_eq!(summary(&get(&mut home, &json!({ "multi_last": keys }))[1024..]), "204/0/2049/2050");
    assert!(home.reads - reads_before < 16, "{} reads", home.reads - reads_before);

    let mut log = Home::new();
    log.create("B", json!({ "subjects": ["k.*"] }));
    ["k.9", "k.other", "k.10", "k.9"].iter().for_each(|subject| _ = log.publish(subject, ""));
    assert_eq!(summary(&get(&mut log, &json!({ "multi_last": keys }))), "3/1/0 4/0/3 204/0/4/4");
    assert_eq!(summary(&get(&mut log, &json!({ "multi_last": vec!["k.*"; 129] }))), "408");

    let large = "x".repeat(600 * 1024);
    (0..3).for_each(|key| _ = home.publish(&format!("k.large.{key}"), &large));
    assert_eq!(summary(&get(&mut home, &json!({ "seq": 2051, "batch": 3 }))[2..]), "204/1/2052");
    assert_eq!(summary(&get(&mut home, &json!({ "multi_last": ["k.large.*"] }))), "413");
    assert_eq!(get(&mut home, &json!({ "multi_last": ["k.large.*"], "batch": 3 })).len(), 3);
}

#[test]
fn a_key_that_changes_during_the_request_is_in_the_answer_once() {
    let mut home = bucket(300, 1);
    assert_eq!(begin(&mut home, "$JS.API.DIRECT.GET.B", r#"{"multi_last":["k.*"]}"#), Step::SetAside);
    for key in [0, 299, 1] {
        begin(&mut home, &format!("k.{key}"), "new");
    }
    let mut answers = home.run(None);
    answers.retain(|answer| !answer.headers.is_empty());
    assert_eq!(answers.len(), 301);
    assert_eq!(payloads(&answers[296..]), ["598", "new", "new", "new", ""]);
}

#[test]
fn one_forbidden_subject_refuses_the_whole_request() {
    let mut home = Home::new();
    home.create("B", json!({ "subjects": ["q.*"] }));
    home.publish("q.open", "");
    home.publish("q.secret", "secret");
    home.permissions = Arc::new(Restricted { is_own: true });
    for request in [json!({ "seq": 1, "batch": 2 }), json!({ "multi_last": ["q.*"] })] {
        let answers = get(&mut home, &request);
        assert!(answers.len() == 1 && answers[0].headers.starts_with(b"NATS/1.0 403 Permission Denied"));
    }
    assert_eq!(summary(&get(&mut home, &json!({ "multi_last": ["q.open"] }))), "1/0/0 204/0/1/2");
}
