//! Consumers: leases, acknowledgements, order and dead letters.

use super::*;

pub(super) fn queue(config: Value) -> Home {
    let mut home = Home::new();
    home.create("Q", json!({ "subjects": ["q", "q.>"], "retention": "workqueue" }));
    home.create("DEAD", json!({ "subjects": ["dead"] }));
    let mut config = config;
    config["durable_name"] = "w".into();
    config["ack_policy"] = "explicit".into();
    let answer = home.ask("CONSUMER.CREATE.Q.w", &json!({ "stream_name": "Q", "config": config }));
    assert_eq!(answer["name"], "w", "{answer}");
    home
}

pub(super) fn info(home: &mut Home) -> Value {
    home.ask("CONSUMER.INFO.Q.w", &json!({}))
}

#[test]
fn a_message_of_a_fenced_consumer_has_one_valid_delivery_the_latest() {
    let mut home = queue(json!({ "ack_wait": 1_000_000_000_u64, "metadata": { "glocal.fenced": "true" } }));
    home.publish("q", "job");
    let first = home.pull("Q", "w", 5);
    assert_eq!(payloads(&first), ["job"]);
    assert_eq!(first[0].reply.split('.').count(), 9);
    assert!(home.pull("Q", "w", 5).is_empty(), "it is leased");
    home.pass(1000);
    let second = home.pull("Q", "w", 5);
    assert_eq!(payloads(&second), ["job"]);
    assert!(!home.ack(&first[0], "+ACK"), "an old delivery must not be acknowledged");
    assert_eq!(info(&mut home)["num_ack_pending"], 1);
    home.restart();
    assert!(!home.ack(&first[0], ""));
    assert!(home.ack(&second[0], ""));
    assert!(home.ack(&second[0], ""), "a repeated acknowledgement is answered again");
    assert_eq!(home.ask("STREAM.INFO.Q", &json!({}))["state"]["messages"], 0);
}

#[test]
fn a_late_acknowledgement_counts_if_nobody_has_the_message() {
    let mut home = queue(json!({ "ack_wait": 1_000_000_000_u64 }));
    home.publish("q", "job");
    let first = home.pull("Q", "w", 1);
    home.pass(5000);
    assert!(home.ack(&first[0], "+ACK"));
    assert!(home.pull("Q", "w", 1).is_empty());
}

#[test]
fn waiting_pulls_get_new_messages_in_the_same_commit() {
    let mut home = queue(json!({}));
    let next = "$JS.API.CONSUMER.MSG.NEXT.Q.w";
    assert!(home.send(next, "", r#"{"batch":2,"expires":1000000000}"#).is_empty());
    let answers = home.send("q", "", "a");
    assert_eq!(answers.iter().filter(|answer| answer.is_delivery).count(), 1);
    let end = home.pass(1000);
    assert_eq!(end.len(), 1);
    let headers = std::str::from_utf8(&end[0].headers).unwrap();
    assert!(headers.starts_with("NATS/1.0 408 Request Timeout\r\nNats-Pending-Messages: 1\r\n"), "{headers}");
    for (body, status) in [
        (r#"{"no_wait":true}"#, "404 No Messages"),
        (r#"{"expires":1000,"idle_heartbeat":900}"#, "400 Bad Request - heartbeat value too large"),
        ("[1", "400 Bad Request"),
    ] {
        let answers = home.send(next, "", body);
        assert!(answers[0].headers.starts_with(format!("NATS/1.0 {status}\r\n").as_bytes()), "{answers:?}");
    }
    home.send(next, "", r#"{"expires":4000000000,"idle_heartbeat":1000000000}"#);
    let beats = home.pass(3500);
    assert_eq!(beats.len(), 3);
    assert!(beats.iter().all(|beat| beat.headers.starts_with(b"NATS/1.0 100 Idle Heartbeat")));
}

#[test]
fn failed_messages_come_again_and_then_go_to_the_dead_letters() {
    let backoff = [1_000_000_000_u64, 10_000_000_000];
    let config = json!({ "max_deliver": 3, "backoff": backoff, "metadata": { "glocal.dead_letter": "dead" } });
    let mut home = queue(config);
    home.publish_with("q.a", "X: y", "job");
    let first = home.pull("Q", "w", 1);
    assert!(home.ack(&first[0], r#"-NAK {"delay": 2000000000}"#));
    assert!(home.pull("Q", "w", 1).is_empty(), "a delay was asked for");
    home.restart();
    home.pass(2000);
    assert_eq!(home.pull("Q", "w", 1).len(), 1);
    home.pass(9_999);
    assert!(home.pull("Q", "w", 1).is_empty(), "the second lease is longer");
    home.pass(1);
    let third = home.pull("Q", "w", 1);
    assert!(home.ack(&third[0], "-NAK"));
    assert!(home.pull("Q", "w", 1).is_empty());
    assert_eq!(home.ask("STREAM.INFO.Q", &json!({}))["state"]["messages"], 0);
    let letter = home.ask("STREAM.MSG.GET.DEAD", &json!({ "last_by_subj": "dead" }));
    let headers = letter["message"]["hdrs"].as_str().unwrap();
    let headers = base64::Engine::decode(&base64::engine::general_purpose::STANDARD, headers).unwrap();
    let headers = String::from_utf8(headers).unwrap();
    for line in ["X: y", "Glocal-Dead-Subject: q.a", "Glocal-Dead-Deliveries: 3", "Glocal-Dead-Consumer: w"] {
        assert!(headers.contains(line), "{headers}");
    }
    assert_eq!(home.ask("STREAM.REDRIVE.DEAD", &json!({}))["redriven"], 1);
    let again = home.pull("Q", "w", 1);
    assert_eq!((payloads(&again), &*again[0].headers), (vec!["job"], &b"NATS/1.0\r\nX: y\r\n\r\n"[..]));
    assert_eq!(home.ask("STREAM.INFO.DEAD", &json!({}))["state"]["messages"], 0);
}

#[test]
fn without_a_subject_for_dead_letters_messages_stay_and_can_be_redriven() {
    let mut home = queue(json!({ "max_deliver": 1 }));
    home.publish("q", "job");
    let first = home.pull("Q", "w", 1);
    let answers = home.send(&first[0].reply, "", "-NAK");
    let events = answers
        .iter()
        .filter(|answer| matches!(&answer.target, Target::Subject(subject) if subject.ends_with("MAX_DELIVERIES.Q.w")));
    assert_eq!(events.count(), 1);
    assert_eq!(info(&mut home)["num_dead"], 1);
    home.restart();
    assert!(home.pull("Q", "w", 1).is_empty());
    assert_eq!(home.ask("CONSUMER.REDRIVE.Q.w", &json!({}))["redriven"], 1);
    assert_eq!(home.pull("Q", "w", 1).len(), 1);
}

#[test]
fn each_subject_is_delivered_in_order_and_delays_no_other() {
    let mut home = queue(json!({ "max_ack_pending_per_subject": 1 }));
    for (subject, payload) in [("q.a", "a1"), ("q.a", "a2"), ("q.b", "b1"), ("q.a", "a3")] {
        home.publish(subject, payload);
    }
    let first = home.pull("Q", "w", 9);
    assert_eq!(payloads(&first), ["a1", "b1"]);
    assert_eq!(info(&mut home)["num_pending"], 2);
    home.restart();
    assert!(home.ack(&first[0], "-NAK"));
    let again = home.pull("Q", "w", 9);
    assert_eq!(payloads(&again), ["a1"]);
    assert!(home.ack(&again[0], ""));
    let second = home.pull("Q", "w", 9);
    assert_eq!(payloads(&second), ["a2"]);
    home.ask("STREAM.MSG.DELETE.Q", &json!({ "seq": 2 }));
    assert_eq!(payloads(&home.pull("Q", "w", 9)), ["a3"]);
}

#[test]
fn retention_by_interest_waits_for_every_consumer() {
    let mut home = Home::new();
    home.create("I", json!({ "subjects": ["i.>"], "retention": "interest" }));
    home.publish("i.a", "nobody wants this");
    assert_eq!(home.ask("STREAM.INFO.I", &json!({}))["state"]["messages"], 0);
    for (name, filter) in [("x", "i.>"), ("y", "i.a")] {
        let config = json!({ "durable_name": name, "ack_policy": "explicit", "filter_subject": filter });
        home.ask(&format!("CONSUMER.DURABLE.CREATE.I.{name}"), &json!({ "config": config }));
    }
    home.publish("i.a", "both");
    home.publish("i.b", "one");
    let messages = home.pull("I", "x", 5);
    messages.iter().for_each(|message| assert!(home.ack(message, "")));
    assert_eq!(home.ask("STREAM.INFO.I", &json!({}))["state"]["messages"], 1);
    home.ask("CONSUMER.DELETE.I.y", &json!({}));
    home.pass(10);
    assert_eq!(home.ask("STREAM.INFO.I", &json!({}))["state"]["messages"], 0);
}

#[test]
fn consumers_begin_where_their_policy_says() {
    let mut home = Home::new();
    home.create("S", json!({ "subjects": ["s.*"] }));
    for number in 0..200 {
        home.publish(&format!("s.{}", number % 2), &number.to_string());
        home.millis += 1000;
    }
    home.restart();
    home.read_bytes = 1;
    for (policy, pending, first) in [
        (json!({ "deliver_policy": "all" }), 200, "0"),
        (json!({ "deliver_policy": "all", "filter_subject": "s.1" }), 100, "1"),
        (json!({ "deliver_policy": "last", "filter_subject": "s.0" }), 1, "198"),
        (json!({ "deliver_policy": "new" }), 0, ""),
        (json!({ "deliver_policy": "by_start_sequence", "opt_start_seq": 150 }), 51, "149"),
        (
            json!({ "deliver_policy": "by_start_time", "opt_start_time": crate::clock::format_rfc3339(START_NS + 9_500_000_000) }),
            190,
            "10",
        ),
    ] {
        let mut config = policy.clone();
        config["name"] = "c".into();
        let answer = home.ask("CONSUMER.CREATE.S.c", &json!({ "config": config }));
        assert_eq!(answer["num_pending"], pending, "{policy}: {answer}");
        let messages = home.pull("S", "c", 1);
        assert_eq!(payloads(&messages).first().copied().unwrap_or_default(), first);
        home.ask("CONSUMER.DELETE.S.c", &json!({}));
    }
}

#[test]
fn a_wider_filter_of_a_queue_gets_the_older_jobs() {
    let filtered = |filters: Value| json!({ "config": { "durable_name": "w", "ack_policy": "explicit", "max_ack_pending": 3, "filter_subjects": filters } });
    for is_busy in [false, true] {
        let mut home = queue(filtered(json!(["q.a"]))["config"].clone());
        home.is_cold = true;
        for payload in ["b1", "b2", "b3", "b4"] {
            home.publish("q.b", payload);
        }
        home.publish("q.a", "a");
        let first = home.pull("Q", "w", 9);
        assert!(is_busy || home.ack(&first[0], ""));
        assert_eq!(home.ask("CONSUMER.CREATE.Q.w", &filtered(json!(["q.a", "q.b"])))["num_pending"], 4);
        home.restart();
        let mut jobs = home.pull("Q", "w", 9);
        assert_eq!(jobs.len(), if is_busy { 2 } else { 3 }, "max_ack_pending holds");
        assert!(jobs.iter().all(|job| home.ack(job, "")));
        assert!(!is_busy || home.ack(&first[0], ""));
        jobs.extend(home.pull("Q", "w", 9));
        assert_eq!(payloads(&jobs), ["b1", "b2", "b3", "b4"]);
    }
}

#[test]
fn a_consumer_that_does_not_exist_has_no_responders() {
    let mut home = queue(json!({}));
    for subject in ["$JS.API.CONSUMER.MSG.NEXT.Q.other", "$JS.API.CONSUMER.MSG.NEXT.X.w", "$JS.ACK.Q.other.1.1.1.1.0"] {
        assert_eq!(home.send(subject, "", "")[0].headers, format!("NATS/1.0 503\r\nNats-Subject: {subject}\r\n\r\n"));
    }
}

#[test]
fn unused_consumers_disappear_and_paused_ones_wait() {
    let mut home = queue(json!({}));
    home.publish("q", "job");
    let until = crate::clock::format_rfc3339(START_NS + 5_000_000_000);
    assert_eq!(home.ask("CONSUMER.PAUSE.Q.w", &json!({ "pause_until": until }))["paused"], true);
    assert!(home.send("$JS.API.CONSUMER.MSG.NEXT.Q.w", "", r#"{"expires":9000000000}"#).is_empty());
    assert!(home.pass(4000).is_empty());
    assert_eq!(payloads(&home.pass(1500)), ["job"]);
    home.create("S", json!({ "subjects": ["s"] }));
    home.ask("CONSUMER.CREATE.S", &json!({ "config": {} }));
    assert_eq!(home.ask("CONSUMER.NAMES.S", &json!({}))["total"], 1);
    home.pass(5000);
    assert_eq!(home.ask("CONSUMER.NAMES.S", &json!({}))["total"], 0);
}

#[test]
fn a_terminated_message_is_done_unless_there_are_dead_letters() {
    for (config, letters) in [(json!({}), 0), (json!({ "metadata": { "glocal.dead_letter": "dead" } }), 1)] {
        let mut home = queue(config);
        home.publish("q", "job");
        let first = home.pull("Q", "w", 1);
        assert!(!home.ack(&first[0], "+NONSENSE"));
        assert!(home.ack(&first[0], &format!("+TERM a\r\nForged: {}", "x".repeat(9999))));
        let usage = home.ask("USAGE", &json!({}));
        assert_eq!([&usage["messages"], &usage["dead"], &usage["stale_acknowledgements"]], [letters, letters, 1]);
        assert!(usage["bytes"].as_u64() < Some(600), "the reason is cut: {usage}");
    }
}

#[test]
fn a_delivery_that_no_client_received_does_not_count() {
    let mut home = queue(json!({ "max_deliver": 1 }));
    home.publish("q", "job");
    let lost = home.send("$JS.API.CONSUMER.MSG.NEXT.Q.w", "", "5").remove(0);
    let Target::Requester { to, .. } = &lost.target else { panic!("{lost:?}") };
    home.keeper.undelivered(to, &lost.reply);
    assert!(home.pass(1).is_empty() && !home.ack(&lost, "+WPI"));
    home.keeper.set_congested(to.origin, true);
    assert!(home.pull("Q", "w", 1).is_empty());
    home.keeper.set_congested(to.origin, false);
    assert!(home.pass(1)[0].reply.starts_with("$JS.ACK.Q.w.1.1."));
}

#[test]
fn metrics_tell_the_state_of_each_stream_and_consumer() {
    let mut home = queue(json!({ "max_ack_pending_per_subject": 1 }));
    for subject in ["q.a", "q.a", "q.b", "q.c"] {
        home.publish(subject, "x");
        home.pass(1000);
    }
    home.pull("Q", "w", 2);
    home.restart();
    let expected = json!([
        { "stream": "Q", "messages": 4, "bytes": 136, "oldest_age": 4_000_000_000_u64 },
        { "stream": "Q", "consumer": "w", "pending": 2, "oldest_age": 4_000_000_000_u64, "open": 2, "held": 1, "redelivered": 0, "dead": 0 },
        { "stream": "DEAD", "messages": 0, "bytes": 0, "oldest_age": 0 },
    ]);
    assert_eq!(home.ask("METRICS", &json!({}))["metrics"], expected);
    assert_eq!(home.ask("METRICS", &json!({ "offset": 2 }))["metrics"][0], expected[2]);
}
