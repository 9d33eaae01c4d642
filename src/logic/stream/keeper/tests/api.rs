//! Streams: requests, conditions, limits and deletion.

use super::*;

#[test]
fn a_stored_message_survives_a_restart() {
    let mut home = Home::new();
    home.create("ORDERS", json!({ "subjects": ["orders.>"] }));
    assert_eq!(home.publish("orders.new", "one"), 1);
    assert_eq!(home.publish_with("orders.new", "A: b", "two")["seq"], 2);
    home.restart();
    assert_eq!(home.publish("orders.old", "three"), 3);
    let answer = home.ask("STREAM.MSG.GET.ORDERS", &json!({ "seq": 2 }));
    assert_eq!((&answer["message"]["data"], &answer["message"]["subject"]), (&json!("dHdv"), &json!("orders.new")));
    let info = home.ask("STREAM.INFO.ORDERS", &json!({ "subjects_filter": "orders.*" }));
    assert_eq!(info["state"]["subjects"], json!({ "orders.new": 2, "orders.old": 1 }));
    assert_eq!((&info["state"]["messages"], &info["state"]["last_seq"]), (&json!(3), &json!(3)));
    assert_eq!(info["type"], "io.nats.jetstream.api.v1.stream_info_response");
    assert_eq!(home.ask("STREAM.NAMES", &json!({ "subject": "orders.new" }))["streams"], json!(["ORDERS"]));
    assert_eq!(home.ask("STREAM.NAMES", &json!({ "subject": "other" }))["streams"], json!([]));
}

#[test]
fn refused_requests_change_nothing() {
    let mut home = Home::new();
    home.create("A", json!({ "subjects": ["a.>"] }));
    let rows = home.rows.clone();
    for (request, body, number) in [
        ("STREAM.CREATE.A", json!({ "name": "A", "subjects": ["b"] }), 10058),
        ("STREAM.CREATE.B", json!({ "name": "B", "subjects": ["a.b"] }), 10065),
        ("STREAM.CREATE.B", json!({ "name": "C" }), 10056),
        ("STREAM.CREATE.B", json!({ "name": "B", "subjects": [">"] }), 10052),
        ("STREAM.INFO.B", json!({}), 10059),
        ("STREAM.DELETE.B", json!({}), 10059),
        ("STREAM.MSG.GET.A", json!({ "seq": 5 }), 10037),
        ("STREAM.MSG.DELETE.A", json!({ "seq": 5 }), 10043),
        ("CONSUMER.INFO.A.c", json!({}), 10014),
        ("STREAM.SNAPSHOT.A", json!({}), 10003),
        ("NONSENSE", json!({}), 10003),
    ] {
        let answer = home.ask(request, &body);
        assert_eq!(answer["error"]["err_code"], number, "{request}: {answer}");
        assert_eq!(answer["error"].as_object().unwrap().len(), 3);
    }
    assert_eq!(home.ask("STREAM.CREATE.A", &json!({ "name": "A", "subjects": ["a.>"] }))["config"]["name"], "A");
    home.rows.remove(&Key::new(Kind::Tenant, 0, 0, 0));
    assert!(home.rows.iter().all(|(key, value)| rows.get(key) == Some(value)), "only the clock may change");
}

#[test]
fn repeated_ids_are_stored_once_also_after_a_restart() {
    let mut home = Home::new();
    home.create("S", json!({ "subjects": ["s"], "retention": "workqueue" }));
    assert_eq!(home.publish_with("s", "Nats-Msg-Id: 1", "a")["seq"], 1);
    assert_eq!(home.publish_with("s", "Nats-Msg-Id: 2", "b")["seq"], 2);
    home.ask("STREAM.MSG.DELETE.S", &json!({ "seq": 1 }));
    for _ in 0..2 {
        let answer = home.publish_with("s", "Nats-Msg-Id: 1", "a");
        assert_eq!(answer, json!({ "stream": "S", "seq": 1, "duplicate": true }));
        home.restart();
    }
    home.pass(121_000);
    assert_eq!(home.publish_with("s", "Nats-Msg-Id: 1", "a")["seq"], 3);
}

#[test]
fn ids_are_bytes() {
    let mut home = Home::new();
    home.create("S", json!({ "subjects": ["s"] }));
    let mut publish = |header: &[u8]| {
        let answers = home.send("s", [b"NATS/1.0\r\n", header, b"\r\n\r\n"].concat(), "");
        serde_json::from_slice::<Value>(&answers[0].payload).unwrap()
    };
    assert_eq!(publish(b"Nats-Msg-Id: M\xfcller-1")["seq"], 1);
    assert_eq!(publish(b"Nats-Msg-Id: M\xf6ller-1")["seq"], 2);
    assert_eq!(publish(b"Nats-Msg-Id: M\xfcller-1")["duplicate"], true);
    assert_eq!(publish(b"Nats-Expected-Last-Msg-Id: M\xfcller-1")["error"]["err_code"], 10070);
    assert_eq!(publish(b"Nats-Expected-Last-Msg-Id: M\xf6ller-1")["seq"], 3);
}

#[test]
fn the_status_line_of_a_publish_is_not_stored() {
    let mut home = super::queues::queue(json!({}));
    home.send("q", "NATS/1.0 503\r\n\r\n", "");
    assert_eq!(home.ask("USAGE", &json!({}))["bytes"], 31);
    home.send("q", "NATS/1.0 404 No Messages\r\nA: b\r\n\r\n", "");
    let messages = home.pull("Q", "w", 2);
    assert_eq!([&messages[0].headers, &messages[1].headers], ["", "NATS/1.0\r\nA: b\r\n\r\n"]);
}

#[test]
fn all_pages_of_subjects_have_the_length_of_the_first() {
    let mut home = Home::new();
    home.keeper.quota.payload_bytes = 4096;
    home.create("S", json!({ "subjects": ["s.>"] }));
    for number in 0..150 {
        home.publish(&format!("s.{number:03}{}", "\"".repeat(number / 10)), "");
    }
    let mut page = |offset: u64| home.ask("STREAM.INFO.S", &json!({ "subjects_filter": ">", "offset": offset }));
    let length = page(0)["limit"].as_u64().unwrap();
    assert!(length < 150);
    for offset in (0..).map(|number| number * length).take_while(|offset| *offset < 150) {
        assert_eq!(page(offset)["state"]["subjects"].as_object().unwrap().len() as u64, length.min(150 - offset));
    }
}

#[test]
fn a_get_finds_the_first_message_from_a_time() {
    let mut home = Home::new();
    home.create("S", json!({ "subjects": ["s.*"] }));
    for (subject, payload) in [("s.a", "0"), ("s.b", "1"), ("s.a", "2")] {
        home.publish(subject, payload);
        home.pass(1000);
    }
    let at = |millis: u64| crate::clock::format_rfc3339(START_NS + millis * 1_000_000);
    for (request, beginning, payload) in [
        (json!({ "start_time": at(500) }), "NATS/1.0\r\nNats-Stream", "1"),
        (json!({ "start_time": at(1000), "next_by_subj": "s.a" }), "NATS/1.0\r\nNats-Stream", "2"),
        (json!({ "start_time": at(2001) }), "NATS/1.0 404", ""),
        (json!({ "last_by_subj": "s." }), "NATS/1.0 404", ""),
        (json!({ "start_time": at(0), "seq": 1 }), "NATS/1.0 408", ""),
        (json!({ "last_by_subj": "s.a", "batch": 2 }), "NATS/1.0 408", ""),
    ] {
        let answer = home.send("$JS.API.DIRECT.GET.S", "", &request.to_string()).remove(0);
        assert!(answer.headers.starts_with(beginning.as_bytes()) && answer.payload == payload, "{request}: {answer:?}");
    }
    assert_eq!(home.ask("STREAM.MSG.GET.S", &json!({ "start_time": at(500) }))["message"]["seq"], 2);
    assert!(home.send("$JS.API.DIRECT.GET.S", "", r#"{"seq":1,"no_hdr":true}"#)[0].headers.is_empty());
}

#[test]
fn conditions_hold_or_nothing_is_stored() {
    let mut home = Home::new();
    for (name, direct) in [("S", false), ("D", true)] {
        home.create(name, json!({ "subjects": [format!("{name}.>")], "allow_direct": direct }));
        let a = format!("{name}.a");
        let b = format!("{name}.b");
        let mut check = |subject: &str, header: &str, number: u64| {
            let answer = home.publish_with(subject, header, "x");
            assert_eq!(answer["error"]["err_code"].as_u64().unwrap_or(0), number, "{header}: {answer}");
        };
        check(&a, "Nats-Expected-Last-Subject-Sequence: 0", 0);
        check(&a, "Nats-Expected-Last-Subject-Sequence: 0", 10071);
        check(&b, "Nats-Expected-Last-Subject-Sequence: 0", 0);
        check(&a, "Nats-Expected-Last-Subject-Sequence: 1", 0);
        check(&a, "Nats-Expected-Last-Sequence: 2", 10071);
        check(&a, "Nats-Expected-Last-Sequence: 3", 0);
        check(&a, "Nats-Expected-Stream: X", 10060);
        check(&a, "Nats-Expected-Last-Msg-Id: 9", 10070);
        check(&a, "Nats-Msg-Id: 9", 0);
        check(&a, "Nats-Expected-Last-Msg-Id: 9", 0);
        check(&a, "Nats-TTL: 1s", 10166);
        check(&a, "Nats-Incr: 1", 10168);
        check(&a, "Nats-Batch-Commit: 1", 10179);
        check(&a, "Nats-Rollup: sub", 10111);
        let info = home.ask(&format!("STREAM.INFO.{name}"), &json!({}));
        assert_eq!((&info["state"]["messages"], &info["state"]["num_subjects"]), (&json!(6), &json!(2)));
    }
}

#[test]
fn limits_delete_the_oldest_or_refuse_the_newest() {
    let mut home = Home::new();
    home.create("OLD", json!({ "subjects": ["old"], "max_msgs": 3 }));
    home.create("NEW", json!({ "subjects": ["new"], "max_msgs": 3, "discard": "new" }));
    home.create("AGE", json!({ "subjects": ["age"], "max_age": 1_000_000_000 }));
    home.create("KEYS", json!({ "subjects": ["k.*"], "max_msgs_per_subject": 2 }));
    for number in 1..=5 {
        let stored = home.publish_with("new", "", "x");
        assert_eq!(stored["error"]["err_code"].is_null(), number <= 3, "{stored}");
        for subject in ["old", "age", "k.a", "k.b"] {
            home.publish(subject, "x");
        }
    }
    let mut state = |name: &str| home.ask(&format!("STREAM.INFO.{name}"), &json!({}))["state"].clone();
    assert_eq!((&state("OLD")["messages"], &state("OLD")["first_seq"]), (&json!(3), &json!(3)));
    assert_eq!((&state("NEW")["messages"], &state("AGE")["messages"]), (&json!(3), &json!(5)));
    assert_eq!((&state("KEYS")["messages"], &state("KEYS")["first_seq"]), (&json!(4), &json!(7)));
    home.pass(999);
    assert_eq!(home.ask("STREAM.INFO.AGE", &json!({}))["state"]["messages"], 5);
    home.pass(1);
    assert_eq!(home.ask("STREAM.INFO.AGE", &json!({}))["state"]["messages"], 0);
    let last = home.send("$JS.API.DIRECT.GET.KEYS.k.a", "", "");
    assert!(last[0].headers.starts_with(b"NATS/1.0\r\nNats-Stream: KEYS\r\nNats-Subject: k.a\r\n"), "{last:?}");
}

#[test]
fn purges_of_any_size_leave_exactly_the_rest() {
    let mut home = Home::new();
    for (name, direct) in [("S", false), ("D", true)] {
        home.create(name, json!({ "subjects": [format!("{name}.*")], "allow_direct": direct }));
        for number in 0..2500 {
            home.publish(&format!("{name}.{}", number % 2), "x");
        }
        home.restart();
        let mut purge = |body: Value| home.ask(&format!("STREAM.PURGE.{name}"), &body)["purged"].as_u64().unwrap();
        assert_eq!(purge(json!({ "seq": 101 })), 100);
        assert_eq!(purge(json!({ "filter": format!("{name}.0") })), 1200);
        assert_eq!(purge(json!({ "keep": 5 })), 1195);
        home.pass(1000);
        let info = home.ask(&format!("STREAM.INFO.{name}"), &json!({}));
        assert_eq!((&info["state"]["messages"], &info["state"]["first_seq"]), (&json!(5), &json!(2492)));
        let messages = home.rows.keys().filter(|key| key.kind == Kind::Message).count();
        assert_eq!(messages, 5);
        assert_eq!(home.ask(&format!("STREAM.PURGE.{name}"), &json!({}))["purged"], 5);
        home.ask(&format!("STREAM.DELETE.{name}"), &json!({}));
        home.pass(1000);
        assert_eq!(home.rows.keys().filter(|key| key.kind != Kind::Tenant).count(), 0);
    }
}

#[test]
fn a_tenant_stays_within_its_quota() {
    let mut home = Home::new();
    home.create("S", json!({ "subjects": ["s"] }));
    home.keeper.quota.bytes = 100;
    assert_eq!(home.publish("s", &"x".repeat(69)), 1);
    let refused = home.publish_with("s", "", "");
    assert_eq!(refused["error"]["err_code"], 10002);
    assert_eq!(home.ask("INFO", &json!({}))["storage"], 100);
    home.ask("STREAM.MSG.DELETE.S", &json!({ "seq": 1 }));
    assert_eq!(home.publish("s", ""), 2);
    home.keeper.quota.streams = 1;
    assert_eq!(home.ask("STREAM.CREATE.Z", &json!({ "name": "Z" }))["error"]["err_code"], 10027);
}

#[test]
fn a_publish_is_confirmed_whatever_the_length_of_the_name() {
    for length in [107, 108, 109, 255] {
        let mut home = Home::new();
        let name = "S".repeat(length);
        home.create(&name, json!({ "subjects": ["s"] }));
        assert_eq!(home.publish_with("s", "", ""), json!({ "stream": name, "seq": 1 }));
    }
}
