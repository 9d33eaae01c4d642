//! Atomic batches.

use super::*;

fn home(settings: Value) -> Home {
    let mut home = Home::new();
    home.create("S", answers::merged(json!({ "subjects": ["s.>"], "allow_atomic": true }), settings));
    home
}

/// Sends one message of the batch `id`, and returns its answer. That of a waiting message is null.
fn part(home: &mut Home, id: &str, number: usize, subject: &str, more: &str) -> Value {
    let more = if more.is_empty() { String::new() } else { format!("{more}\r\n") };
    let headers = format!("NATS/1.0\r\nNats-Batch-Id: {id}\r\nNats-Batch-Sequence: {number}\r\n{more}\r\n");
    let answers = home.send(subject, headers, if more.contains("Nats-Incr") { "" } else { "x" });
    serde_json::from_slice(&answers.iter().find(|answer| !answer.is_delivery).unwrap().payload).unwrap_or_default()
}

/// Sends a whole batch of subjects with further headers, and returns the last answer.
fn batch(home: &mut Home, messages: &[(&str, &str)]) -> Value {
    let (last, others) = messages.split_last().unwrap();
    for (index, (subject, more)) in others.iter().enumerate() {
        assert_eq!(part(home, "b", index + 1, subject, more), Value::Null);
    }
    part(home, "b", messages.len(), last.0, format!("Nats-Batch-Commit: 1\r\n{}", last.1).trim_end())
}

fn code(answer: &Value) -> u64 {
    answer["error"]["err_code"].as_u64().unwrap_or(0)
}

#[test]
fn a_batch_is_invisible_until_its_end_and_then_stands_together() {
    let mut home = home(json!({}));
    part(&mut home, "b", 1, "s.a", "");
    assert_eq!(home.publish("s.single", "y"), 1);
    part(&mut home, "b", 2, "s.b", "");
    assert_eq!(home.count("S"), 1);
    let end = part(&mut home, "b", 3, "s.ignored", "Nats-Batch-Commit: eob");
    assert_eq!(end, json!({ "stream": "S", "seq": 3, "batch": "b", "count": 2 }));
    let (subject, headers, _) = home.stored("S", 3);
    assert!(subject == "s.b" && headers.contains("Nats-Batch-Commit: 1"), "{subject} {headers}");
    assert_eq!(home.keeper.atomic_batches.bytes(), 0);
}

/// A commit follows every step, so each state between two steps is one that a crash can leave.
#[test]
fn no_commit_has_a_part_of_a_batch_or_its_jobs_alone() {
    let mut home = home(json!({ "max_msgs_per_subject": 5 }));
    home.create("Q", json!({ "retention": "workqueue" }));
    home.ask("CONSUMER.CREATE.Q.w", &json!({ "config": { "durable_name": "w", "ack_policy": "explicit" } }));
    for _ in 0..150 {
        home.publish("Q", "job");
    }
    home.publish("s.old", "y");
    let jobs = home.pull("Q", "w", 150);
    for (index, job) in jobs.iter().enumerate() {
        part(&mut home, "b", index + 1, &format!("s.{index}"), &format!("Glocal-Acks: {}", job.reply));
    }
    let operation = Operation {
        subject: "s.end".into(),
        headers: "NATS/1.0\r\nNats-Batch-Id: b\r\nNats-Batch-Sequence: 151\r\nNats-Batch-Commit: 1\r\n\r\n".into(),
        payload: Bytes::new(),
        reply: None,
        permissions: Arc::new(All),
        mqtt: None,
    };
    let mut states = Vec::new();
    home.keeper.cache.evict();
    loop {
        let step = home.keeper.step(Some(&operation), home.now());
        home.commit();
        let mut crashed = Home { rows: home.rows.clone(), ..Home::new() };
        states.push((crashed.count("S"), crashed.count("Q")));
        match step {
            Step::Decided => break,
            Step::Missing(range) => home.read(range),
            _ => home.keeper.cache.evict(),
        }
    }
    assert!(states.len() > 10);
    states.dedup();
    assert_eq!(states, [(1, 150), (152, 0)]);
}

#[test]
fn one_refused_message_stores_nothing() {
    let first = ("s.a", "Nats-Msg-Id: 1");
    for (settings, second, expected) in [
        (json!({}), ("s.b", "Nats-Msg-Id: 1"), 10201),
        (json!({}), ("s.b", "Nats-Msg-Id: old"), 10201),
        (json!({}), ("s.b", "Nats-Expected-Last-Sequence: 1"), 10164),
        (json!({}), ("s.a", "Nats-Expected-Last-Subject-Sequence: 0"), 10164),
        (
            json!({}),
            ("s.b", "Nats-Expected-Last-Subject-Sequence: 1\r\nNats-Expected-Last-Subject-Sequence-Subject: s.*"),
            10164,
        ),
        (json!({}), ("s.old", "Nats-Expected-Last-Subject-Sequence: 0"), 10071),
        (json!({}), ("s.b", "Nats-Expected-Last-Msg-Id: old"), 10177),
        (json!({}), ("s.b", "Nats-TTL: 5"), 10166),
        (json!({}), ("s.b", "Glocal-Acks: $JS.ACK.S.gone.1.1.1.1.0"), 10071),
        (json!({ "allow_rollup_hdrs": true }), ("s.a", "Nats-Rollup: sub"), 10111),
        (json!({ "allow_rollup_hdrs": true }), ("s.b", "Nats-Rollup: all"), 10111),
        (json!({ "discard": "new", "max_msgs": 2 }), ("s.b", ""), 10077),
        (json!({ "discard": "new", "max_bytes": 250 }), ("s.b", ""), 10077),
        (json!({ "discard": "new", "max_msgs_per_subject": 1, "discard_new_per_subject": true }), ("s.a", ""), 10077),
    ] {
        let mut home = home(settings);
        home.is_cold = true;
        home.publish_with("s.old", "Nats-Msg-Id: old", "y");
        assert_eq!(code(&batch(&mut home, &[first, second])), expected, "{second:?}");
        assert_eq!(home.count("S"), 1, "{second:?}");
        assert_eq!(home.publish_with("s.a", "Nats-Msg-Id: 1", "")["seq"], 2, "the id is still free");
    }
}

#[test]
fn the_quota_counts_the_whole_batch() {
    let mut home = home(json!({}));
    home.keeper.quota.bytes = 250;
    assert_eq!(code(&batch(&mut home, &[("s.a", ""); 3])), 10002);
    assert_eq!(batch(&mut home, &[("s.a", ""); 2])["seq"], 2);
}

#[test]
fn a_gap_a_pause_or_a_restart_ends_a_batch() {
    let faults: [fn(&mut Home); 3] =
        [|home| _ = part(home, "b", 3, "s.a", ""), |home| _ = home.pass(12_000), Home::restart];
    for fault in faults {
        let mut home = home(json!({}));
        part(&mut home, "b", 1, "s.a", "");
        fault(&mut home);
        assert_eq!(home.keeper.atomic_batches.bytes(), 0);
        assert_eq!(code(&part(&mut home, "b", 2, "s.a", "Nats-Batch-Commit: 1")), 10176);
        assert_eq!(home.count("S"), 0);
    }
}

#[test]
fn another_agent_neither_joins_nor_ends_a_batch() {
    let mut home = home(json!({}));
    part(&mut home, "b", 1, "s.a", "");
    home.permissions = Arc::new(Narrow { name: "eve", filter: ">", others: ">" });
    assert_eq!(code(&part(&mut home, "b", 2, "s.forged", "Nats-Batch-Commit: 1")), 10176);
    home.permissions = Arc::new(All);
    assert_eq!(part(&mut home, "b", 2, "s.b", "Nats-Batch-Commit: 1")["count"], 2);
}

#[test]
fn open_batches_are_limited_and_take_the_tenants_memory() {
    let mut home = home(json!({}));
    let before = home.keeper.reserved_bytes();
    for id in 0..50 {
        assert_eq!(part(&mut home, &id.to_string(), 1, "s.a", ""), Value::Null);
    }
    assert_eq!(code(&part(&mut home, "more", 1, "s.a", "")), 10210);
    assert!(home.keeper.reserved_bytes() > before + 50 * 512);
    let last = (2..).find(|number| code(&part(&mut home, "0", *number, "s.a", "")) == 10199);
    assert_eq!(last, Some(1001));
    home.keeper.memory_bytes_max = 16 * 1024;
    assert_eq!(code(&part(&mut home, "1", 2, "s.a", "")), 10028);
}

#[test]
fn a_batch_adds_to_its_own_counters() {
    let mut home = home(json!({ "allow_msg_counter": true }));
    let end = batch(&mut home, &[("s.a", "Nats-Incr: 5"), ("s.b", "Nats-Incr: 1"), ("s.a", "Nats-Incr: -2")]);
    assert_eq!(end["val"], "3");
}
