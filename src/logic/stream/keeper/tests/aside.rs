//! Long requests, and the operations that overtake them.

use glocal_core::mesh::routes::BrokerIndex;

use super::*;

/// Returns a home with 1,000 messages on each of `s.0` and `s.1`, of which none is in memory.
fn filled() -> Home {
    let mut home = Home::new();
    home.create("S", json!({ "subjects": ["s.*"] }));
    for number in 0..2000 {
        assert_eq!(begin(&mut home, &format!("s.{}", number % 2), ""), Step::Decided);
    }
    home.run(None);
    home.restart();
    home
}

/// Makes steps until an operation has left the queue.
pub(super) fn begin(home: &mut Home, subject: &str, payload: &str) -> Step {
    begin_with(home, subject, "", payload)
}

fn begin_with(home: &mut Home, subject: &str, headers: &'static str, payload: &str) -> Step {
    let reply = Some(Address { inbox: Arc::from(subject), origin: BrokerIndex(1), token: 2 });
    let payload = Bytes::from(payload.to_owned());
    let operation = Operation {
        subject: subject.into(),
        headers: headers.into(),
        payload,
        reply,
        permissions: Arc::new(All),
        mqtt: None,
    };
    loop {
        match home.keeper.step(Some(&operation), home.now()) {
            Step::Missing(range) => home.read(range),
            step @ (Step::Decided | Step::SetAside) => return step,
            Step::Worked | Step::Idle => {}
        }
    }
}

/// Completes all work, and returns the last answer.
fn last_answer(home: &mut Home) -> Value {
    let answers = home.run(None);
    home.audit();
    serde_json::from_slice(&answers.last().unwrap().payload).unwrap()
}

#[test]
fn a_long_purge_is_overtaken_and_spares_later_messages() {
    for (request, purged) in [
        (r#"{"filter":"s.0"}"#, 1000),
        (r#"{"filter":"s.0","keep":10}"#, 990),
        (r#"{"keep":10}"#, 1990),
        (r#"{"seq":9999}"#, 2000),
    ] {
        let mut home = filled();
        assert_eq!(begin(&mut home, "$JS.API.STREAM.PURGE.S", request), Step::SetAside);
        for _ in 0..5 {
            assert_eq!(begin(&mut home, "s.0", "later"), Step::Decided);
        }
        assert_eq!(last_answer(&mut home)["purged"], purged, "{request}");
        assert_eq!(home.count("S"), 2005 - purged, "{request}");
    }
}

#[test]
fn a_purge_keeps_the_newest_messages_while_others_delete_older_ones() {
    let mut home = filled();
    begin(&mut home, "$JS.API.STREAM.PURGE.S", r#"{"keep":10}"#);
    begin(&mut home, "$JS.API.STREAM.MSG.DELETE.S", r#"{"seq":1900}"#);
    assert_eq!(last_answer(&mut home)["purged"], 1989);
    assert_eq!(home.count("S"), 10);
}

#[test]
fn a_purge_never_reaches_a_new_stream_of_the_same_name() {
    let mut home = filled();
    home.create("Z", json!({}));
    begin(&mut home, "$JS.API.STREAM.PURGE.S", r#"{"filter":"s.0"}"#);
    begin(&mut home, "$JS.API.STREAM.DELETE.S", "");
    begin(&mut home, "$JS.API.STREAM.CREATE.S", r#"{"name":"S","subjects":["s.*"],"first_seq":1500}"#);
    begin(&mut home, "s.0", "new");
    home.run(None);
    assert_eq!(home.count("S"), 1);
}

#[test]
fn a_long_search_ignores_later_messages() {
    let mut home = filled();
    let request = r#"{"subjects_filter":">","deleted_details":true}"#;
    assert_eq!(begin(&mut home, "$JS.API.STREAM.INFO.S", request), Step::SetAside);
    assert_eq!(begin(&mut home, "s.0", "later"), Step::Decided);
    let state = &last_answer(&mut home)["state"];
    assert_eq!(state["subjects"]["s.1"], 1000);
    assert!(state["deleted"].is_null(), "{state}");
}

/// Returns the answer to the operation with this subject, after all work is complete.
fn answer_to(answers: &[Answer], subject: &str) -> Value {
    let is_its = |answer: &&Answer| matches!(&answer.target, Target::Requester { to, .. } if *to.inbox == *subject);
    serde_json::from_slice(&answers.iter().find(is_its).unwrap().payload).unwrap()
}

#[test]
fn the_count_of_a_new_consumer_is_exact_whatever_overtakes_it() {
    const CREATE: &str = "$JS.API.CONSUMER.CREATE.S.c";
    let config = r#"{"config":{"durable_name":"c","filter_subject":"s.0"}}"#;
    let delete = "$JS.API.STREAM.MSG.DELETE.S";
    for (subject, payload, pending) in [
        ("s.0", "later", 1001),
        ("s.1", "later", 1000),
        (delete, r#"{"seq":1}"#, 999),
        (delete, r#"{"seq":3}"#, 999),
        (delete, r#"{"seq":1999}"#, 999),
        ("$JS.API.STREAM.PURGE.S", "", 0),
    ] {
        let mut home = filled();
        assert_eq!(begin(&mut home, CREATE, config), Step::SetAside);
        // The timed work has had its share, so the next operation comes first.
        home.keeper.agenda.charge(true, u64::MAX / 2);
        assert_eq!(begin(&mut home, subject, payload), Step::Decided);
        assert!(home.keeper.catalog.consumers.is_empty(), "the count was not overtaken");
        assert_eq!(answer_to(&home.run(None), CREATE)["num_pending"], pending, "{subject} {payload}");
        home.audit();
    }
}

#[test]
fn a_get_that_searches_is_overtaken_and_misses_a_deleted_message() {
    const GET: &str = "$JS.API.STREAM.MSG.GET.S";
    let mut home = filled();
    home.publish("s.2", "first");
    home.publish("s.2", "second");
    home.restart();
    assert_eq!(begin(&mut home, GET, r#"{"seq":1,"next_by_subj":"s.2"}"#), Step::SetAside);
    home.keeper.agenda.charge(true, u64::MAX / 2);
    assert_eq!(begin(&mut home, "$JS.API.STREAM.MSG.DELETE.S", r#"{"seq":2001}"#), Step::Decided);
    assert_eq!(answer_to(&home.run(None), GET)["message"]["seq"], 2002);
}

#[test]
fn a_lower_limit_deletes_beside_other_operations_and_is_answered_at_the_end() {
    const UPDATE: &str = "$JS.API.STREAM.UPDATE.S";
    let mut home = filled();
    assert_eq!(begin(&mut home, UPDATE, r#"{"name":"S","subjects":["s.*"],"max_msgs":10}"#), Step::SetAside);
    assert_eq!(begin(&mut home, "s.0", "later"), Step::Decided);
    assert!(home.keeper.state(StreamId(1)).unwrap().messages > 500, "the publish has waited for the deletions");
    assert_eq!(answer_to(&home.run(None), UPDATE)["state"]["messages"], 10);
    home.audit();
}

#[test]
fn a_publish_that_waits_for_subjects_is_overtaken_only_by_other_streams() {
    let mut home = filled();
    home.create("Z", json!({}));
    let header = "NATS/1.0\r\nNats-Expected-Last-Subject-Sequence: 1999\r\n\r\n";
    assert_eq!(begin_with(&mut home, "s.0", header, ""), Step::SetAside);
    assert_eq!(begin(&mut home, "s.1", ""), Step::SetAside);
    assert_eq!(begin(&mut home, "Z", ""), Step::Decided);
    assert_eq!(begin(&mut home, "s.2", ""), Step::SetAside);
    let answers = home.run(None);
    assert_eq!(["s.0", "s.1", "s.2"].map(|subject| answer_to(&answers, subject)["seq"].clone()), [2001, 2002, 2003]);
    assert_eq!(begin(&mut home, "s.1", ""), Step::Decided);
}

#[test]
fn a_stream_with_many_open_deliveries_is_deleted_in_short_steps() {
    let mut home = filled();
    for name in 0..10 {
        let config = json!({ "durable_name": name.to_string(), "ack_policy": "explicit" });
        home.ask(&format!("CONSUMER.CREATE.S.{name}"), &json!({ "config": config }));
        assert_eq!(home.pull("S", &name.to_string(), 1000).len(), 1000);
    }
    home.largest_step = 0;
    home.ask("STREAM.DELETE.S", &json!({}));
    // One step for all would cost at least 4 for each delivery.
    assert!(home.largest_step < 4 * 5000, "{}", home.largest_step);
    assert_eq!(home.rows.len(), 1, "only the tenant's usage is left");
}
