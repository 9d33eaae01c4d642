//! Scheduled messages, and jumps of the wall clock.

use super::*;

fn scheduler() -> Home {
    let mut home = Home { is_cold: true, ..Home::new() };
    home.create("S", json!({ "subjects": ["now", "later.*"], "allow_msg_schedules": true, "retention": "workqueue" }));
    let config = json!({ "durable_name": "w", "ack_policy": "explicit", "filter_subject": "now" });
    home.ask("CONSUMER.CREATE.S.w", &json!({ "config": config }));
    home
}

fn after(seconds: u64) -> String {
    format!(
        "Nats-Schedule: @at {}\r\nNats-Schedule-Target: now",
        crate::clock::text_of(START_NS + seconds * 1_000_000_000)
    )
}

#[test]
fn a_schedule_is_published_once_unless_it_is_replaced_or_deleted() {
    let mut home = scheduler();
    for (subject, seconds, payload) in
        [("a", 1, "replaced"), ("a", 5, "second"), ("b", 3, "first"), ("c", 2, "deleted")]
    {
        home.publish_with(&format!("later.{subject}"), &after(seconds), payload);
    }
    home.ask("STREAM.PURGE.S", &json!({ "filter": "later.c" }));
    home.pass(2999);
    assert!(home.pull("S", "w", 9).is_empty());
    home.restart();
    (home.keeper.quota.bytes, home.fails) = (0, Some(true));
    home.pass(5000);
    let messages = home.pull("S", "w", 9);
    assert_eq!(payloads(&messages), ["first", "second"]);
    assert_eq!(messages[0].headers, "NATS/1.0\r\nNats-Scheduler: later.b\r\nNats-Schedule-Next: purge\r\n\r\n");
    assert_eq!(home.ask("USAGE", &json!({}))["messages"], 2);
}

#[test]
fn a_repeated_schedule_skips_missed_periods_and_keeps_the_quota() {
    let mut home = scheduler();
    home.publish_with("later.a", "Nats-Schedule: @every 1s\r\nNats-Schedule-Target: now", "tick");
    home.pass(3500);
    assert_eq!(home.pull("S", "w", 99).len(), 3);
    home.millis += 10_000;
    home.restart();
    assert_eq!(home.pull("S", "w", 99).len(), 1);
    home.keeper.quota.bytes = 0;
    home.pass(3000);
    assert!(home.pull("S", "w", 99).is_empty());
    home.ask("STREAM.DELETE.S", &json!({}));
    assert_eq!(home.rows.len(), 1);
}

#[test]
fn jumps_of_the_wall_clock_move_schedules_only_forward_and_never_end_leases() {
    let mut home = scheduler();
    home.publish("now", "leased");
    let leased = home.pull("S", "w", 1);
    home.publish_with("later.a", &after(3600), "a");
    home.publish_with("later.b", &after(3605), "b");
    home.start_ns += 3_600_000_000_000;
    assert_eq!(payloads(&home.pull("S", "w", 9)), ["a"]);
    home.start_ns = 0;
    home.restart();
    home.pass(5000);
    assert_eq!(payloads(&home.pull("S", "w", 9)), ["b"]);
    assert!(home.ack(&leased[0], ""));
}
