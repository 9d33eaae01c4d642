//! The store's view of a forward: stalls, losses, dead letters and notes.

use glocal_core::jetstream::forward::{NOTE_HEADER, NOTE_LIFETIME_MS};

use super::*;
use crate::keeper::consuming::forward::{MISSED_REPORT_MS, STALLED_MS};
use crate::limits::DEAD_MESSAGES_MAX;

/// Returns a home with the stream `S`, whose declared consumer `f` a forward uses.
fn forwarding(stream: Value) -> Home {
    let mut home = Home::new();
    home.create("S", stream);
    add_consumer(&mut home, &json!({ "durable_name": "f", "ack_policy": "explicit" }));
    note(&mut home, "none");
    home
}

fn add_consumer(home: &mut Home, config: &Value) {
    let answer = home.ask("CONSUMER.CREATE.S.f", &json!({ "stream_name": "S", "config": config }));
    assert!(answer.get("error").is_none(), "{answer}");
}

fn note(home: &mut Home, value: &str) {
    let operation = Operation {
        subject: Arc::from("$JS.API.CONSUMER.MSG.NEXT.S.f"),
        headers: format!("NATS/1.0\r\n{NOTE_HEADER}: {value}\r\n\r\n").into(),
        payload: Bytes::new(),
        reply: None,
        permissions: Arc::clone(&home.permissions),
        mqtt: None,
    };
    assert!(home.run(Some(&operation)).is_empty());
}

fn report_after(home: &mut Home, millis: u64) -> ForwardReport {
    home.pass(millis);
    home.keeper.survey(home.now()).1[0].backlog.forward.unwrap()
}

fn publish(home: &mut Home, count: usize) {
    for _ in 0..count {
        home.publish("S", "reading");
    }
}

fn answer_all(home: &mut Home, word: &str) {
    for message in home.pull("S", "f", 100) {
        assert!(home.ack(&message, word));
    }
}

#[test]
fn only_an_acknowledgement_ends_a_stall() {
    let mut home = forwarding(json!({ "max_msgs": 2 }));
    publish(&mut home, 2);
    assert!(!report_after(&mut home, 0).is_stalled);
    assert!(!report_after(&mut home, STALLED_MS - 1).is_stalled);
    let messages = home.pull("S", "f", 2);
    publish(&mut home, 1);
    note(&mut home, "none");
    assert!(report_after(&mut home, 1).is_stalled);
    assert!(home.ack(&messages[1], "+ACK"));
    assert!(!report_after(&mut home, 0).is_stalled);

    home.ask("CONSUMER.PAUSE.S.f", &json!({ "pause_until": "2099-01-01T00:00:00Z" }));
    assert!(!report_after(&mut home, STALLED_MS).is_stalled);
}

#[test]
fn a_few_refused_messages_are_no_stall_while_the_forward_retries_them() {
    for (count, is_stalled) in [(1, false), (9, false), (10, true)] {
        let mut home = forwarding(json!({}));
        publish(&mut home, count);
        report_after(&mut home, 0);
        home.pass(STALLED_MS);
        answer_all(&mut home, "-NAK 5s");
        assert_eq!(report_after(&mut home, 0).is_stalled, is_stalled, "{count}");
        assert!(report_after(&mut home, STALLED_MS).is_stalled);
    }
}

#[test]
fn a_note_expires_and_has_no_free_text() {
    let mut home = forwarding(json!({}));
    for (sent, kept) in [("secret", None), ("refused <b>x!", Some("refused")), ("login 28P01 x", Some("login 28P01"))] {
        note(&mut home, sent);
        assert_eq!(report_after(&mut home, NOTE_LIFETIME_MS - 1).note.map(|note| note.to_string()).as_deref(), kept);
    }
    assert_eq!(report_after(&mut home, 1).note, None);
}

#[test]
fn a_watcher_cannot_pose_as_a_forward() {
    let mut home = Home::new();
    home.create("S", json!({}));
    add_consumer(&mut home, &json!({ "name": "f", "ack_policy": "explicit", "metadata": { "forward_root": "none" } }));
    note(&mut home, "login");
    assert_eq!(home.keeper.survey(home.now()).1[0].backlog.forward, None);
}

#[test]
fn each_limit_counts_what_the_forward_lacks_and_a_restart_keeps_the_count() {
    let limits = [("max_msgs", 2, 3), ("max_msgs_per_subject", 2, 3), ("max_age", 1_000_000_000, 5)];
    for (limit, value, missed) in limits {
        let mut home = forwarding(json!({ limit: value }));
        publish(&mut home, 2);
        answer_all(&mut home, "+ACK");
        publish(&mut home, 1);
        answer_all(&mut home, "+TERM");
        publish(&mut home, 4);
        home.pass(5000);
        home.restart();
        assert_eq!(home.ask("CONSUMER.INFO.S.f", &json!({}))["glocal_forward"]["missed"], missed, "{limit}");
        assert_eq!(report_after(&mut home, 0).missed, missed);
        assert_eq!(report_after(&mut home, MISSED_REPORT_MS).missed, 0);
    }
}

#[test]
fn a_deliberate_deletion_and_a_message_that_still_arrives_are_no_loss() {
    let mut home = forwarding(json!({ "max_msgs": 1 }));
    publish(&mut home, 1);
    let in_flight = home.pull("S", "f", 1);
    publish(&mut home, 1);
    assert_eq!(report_after(&mut home, 0).missed, 1);
    assert!(home.ack(&in_flight[0], "+ACK"));
    assert_eq!(home.ask("STREAM.MSG.DELETE.S", &json!({ "seq": 2 }))["success"], true);
    assert_eq!(report_after(&mut home, 0).missed, 0);
}

#[test]
fn a_terminated_message_is_reported_until_its_redrive() {
    let mut home = forwarding(json!({}));
    publish(&mut home, 1);
    answer_all(&mut home, "+TERM");
    assert_eq!(report_after(&mut home, MISSED_REPORT_MS).dead, 1);
    assert_eq!(home.ask("CONSUMER.REDRIVE.S.f", &json!({}))["redriven"], 1);
    answer_all(&mut home, "+ACK");
    assert!(!report_after(&mut home, 0).needs_attention());
}

// tier: complete
#[test]
fn dead_letters_beyond_the_list_are_reported_until_a_seek() {
    let count = DEAD_MESSAGES_MAX + 64;
    let mut home = forwarding(json!({ "max_msgs": count }));
    for _ in 0..count / 64 {
        publish(&mut home, 64);
        answer_all(&mut home, "+TERM");
    }
    publish(&mut home, 1);
    let report = report_after(&mut home, 0);
    assert_eq!((report.dead, report.missed, report.unlisted_from), (count as u64 - 1, 1, Some(1)));
    home.ask("CONSUMER.RESET.S.f", &json!({ "seq": 1 }));
    assert_eq!(report_after(&mut home, 0).dead, 0);
}
