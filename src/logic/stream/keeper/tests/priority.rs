//! Priority groups.

use super::*;

fn home(policy: &str) -> Home {
    let mut home = Home::new();
    home.is_cold = true;
    home.create("S", json!({}));
    let config = json!({ "durable_name": "c", "ack_policy": "explicit", "ack_wait": 1_000_000_000_000_u64, "priority_policy": policy, "priority_groups": ["g"] });
    assert_eq!(home.ask("CONSUMER.CREATE.S.c", &json!({ "config": config }))["priority_groups"][0]["group"], "g");
    home
}

fn pull(home: &mut Home, worker: &str, more: Value) -> Vec<Answer> {
    let body = answers::merged(json!({ "batch": 2, "group": "g" }), more).to_string();
    let reply = Some(Address { inbox: worker.into(), origin: BrokerIndex(1), token: 2 });
    let subject = "$JS.API.CONSUMER.MSG.NEXT.S.c".into();
    home.run(Some(&Operation {
        subject,
        headers: Bytes::new(),
        payload: body.into(),
        reply,
        permissions: Arc::new(All),
        mqtt: None,
    }))
}

/// Publishes a message, and returns the deliveries that follow.
fn deliveries(home: &mut Home) -> Vec<Answer> {
    home.send("S", "", "job").into_iter().filter(|answer| !answer.reply.is_empty()).collect()
}

/// Returns the workers that get something after each of some publishes.
fn workers(home: &mut Home, publishes: usize) -> Vec<String> {
    let worker = |answer: &Answer| match &answer.target {
        Target::Requester { to, .. } => to.inbox.to_string(),
        _ => unreachable!(),
    };
    (0..publishes).map(|_| deliveries(home).iter().map(worker).collect()).collect()
}

fn status(answers: &[Answer]) -> String {
    String::from_utf8_lossy(&answers[0].headers).lines().next().unwrap().to_owned()
}

#[test]
fn the_lowest_priority_is_served_first_and_equal_ones_take_turns() {
    let mut home = home("prioritized");
    for (worker, priority) in [("z", 5), ("a", 1), ("b", 1)] {
        pull(&mut home, worker, json!({ "priority": priority }));
    }
    assert_eq!(workers(&mut home, 5), ["a", "b", "a", "b", "z"]);
    assert!(status(&pull(&mut home, "x", json!({ "group": "other" }))).ends_with("Invalid Priority Group"));
    assert!(status(&pull(&mut home, "x", json!({ "min_pending": 1 }))).ends_with("Not a Overflow Priority consumer"));
}

#[test]
fn a_pull_that_waits_for_a_lower_priority_keeps_its_place() {
    let mut home = home("prioritized");
    for (worker, priority) in [("old", 5), ("urgent", 1), ("new", 5)] {
        pull(&mut home, worker, json!({ "priority": priority, "batch": 1 }));
    }
    assert_eq!(workers(&mut home, 3), ["urgent", "old", "new"]);
}

#[test]
fn an_overflow_worker_gets_only_the_backlog() {
    let mut home = home("overflow");
    pull(&mut home, "far", json!({ "min_pending": 3 }));
    assert_eq!(workers(&mut home, 4), ["", "", "far", "far"]);
    pull(&mut home, "late", json!({ "min_ack_pending": 3, "batch": 9 }));
    assert_eq!(
        payloads(&pull(&mut home, "near", json!({ "batch": 1 }))).len(),
        2,
        "the third open message admits 'late'"
    );
}

#[test]
fn a_pinned_worker_gets_everything_until_it_pauses_or_is_unpinned() {
    let mut home = home("pinned_client");
    pull(&mut home, "a", json!({}));
    pull(&mut home, "b", json!({ "batch": 9 }));
    let first = deliveries(&mut home);
    let pin = String::from_utf8_lossy(headers::raw_value(&first[0].headers, "Nats-Pin-Id").unwrap()).into_owned();
    assert_eq!(workers(&mut home, 2), ["a", ""]);
    assert_eq!(status(&pull(&mut home, "c", json!({ "id": "guess" }))), "NATS/1.0 423 Nats-Wrong-Pin-Id");

    home.pass(100_000);
    assert_eq!(pull(&mut home, "a", json!({ "id": pin, "batch": 1 })).len(), 1);
    assert_eq!(workers(&mut home, 1), [""]);
    assert!(home.pass(100_000).is_empty(), "the pull has renewed the pin");
    assert_eq!(home.pass(21_000).len(), 1);
    assert_eq!(workers(&mut home, 1), ["b"]);

    pull(&mut home, "a", json!({}));
    assert_eq!(home.ask("CONSUMER.UNPIN.S.c", &json!({ "group": "h" }))["error"]["err_code"], 10160);
    home.ask("CONSUMER.UNPIN.S.c", &json!({ "group": "g" }));
    assert_eq!(workers(&mut home, 1), ["a"]);
}

#[test]
fn the_last_messages_go_to_the_higher_of_two_pulls_that_are_sent_together() {
    let mut home = home("prioritized");
    assert_eq!(workers(&mut home, 3), ["", "", ""]);
    assert_eq!(pull(&mut home, "low", json!({ "priority": 1, "batch": 1 })).len(), 1, "a backlog needs no wait");
    assert!(pull(&mut home, "low", json!({ "priority": 1, "batch": 2 })).is_empty());
    assert_eq!(pull(&mut home, "high", json!({ "batch": 1 })).len(), 2, "the rest is for the other one");
    assert_eq!(workers(&mut home, 2), ["low", ""]);
    assert!(pull(&mut home, "low", json!({ "priority": 1, "batch": 2 })).is_empty());
    assert_eq!(home.pass(crate::limits::PULL_PRIORITY_WAIT_MS).len(), 1);
}
