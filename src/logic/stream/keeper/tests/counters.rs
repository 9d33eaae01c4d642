//! Counters.

use super::*;
use crate::rows::{Entry, Stored};

fn home() -> Home {
    let mut home = Home::new();
    home.is_cold = true;
    home.create("C", json!({ "subjects": ["c.*"], "allow_msg_counter": true, "max_msgs_per_subject": 1 }));
    home
}

#[test]
fn a_sum_survives_a_restart_and_a_repeated_increment() {
    let mut home = home();
    assert_eq!(home.publish_with("c.a", "Nats-Incr: +7\r\nNats-Msg-Id: 1", "")["val"], "7");
    home.restart();
    assert_eq!(home.publish_with("c.a", "Nats-Incr: +7\r\nNats-Msg-Id: 1", "")["duplicate"], true);
    assert_eq!(home.publish_with("c.a", "Nats-Incr: -9\r\nNats-Counter-Sources: {}", "")["val"], "-2");
    let (_, headers, payload) = home.stored("C", 2);
    assert!(payload == r#"{"val":"-2"}"# && !headers.contains("Sources"), "{headers} {payload}");
}

#[test]
fn only_increments_change_a_counter() {
    let mut home = home();
    home.create("S", json!({}));
    home.publish_with("c.a", "Nats-Incr: 1", "");
    for (subject, header, payload, expected) in [
        ("c.a", "", r#"{"val":"9"}"#, 10169),
        ("c.a", "Nats-Incr: 1", "x", 10170),
        ("c.a", "Nats-Incr: 1.5", "", 10171),
        ("c.a", &format!("Nats-Incr: {}", u128::MAX), "", 10171),
        ("c.a", "Nats-Incr: 1\r\nNats-Rollup: sub", "", 10171),
        ("S", "Nats-Incr: 1", "", 10168),
    ] {
        assert_eq!(home.publish_with(subject, header, payload)["error"]["err_code"], expected, "{header}");
    }
    assert_eq!(home.stored("C", 1).2, r#"{"val":"1"}"#);
}

#[test]
fn a_publisher_that_may_not_read_learns_no_sum() {
    let mut home = home();
    home.permissions = Arc::new(Narrow { name: "eve", filter: "other", others: ">" });
    assert_eq!(home.publish_with("c.a", "Nats-Incr: 1", ""), json!({ "stream": "C", "seq": 1 }));
}

#[test]
fn a_source_replaces_the_share_of_its_origin() {
    let mut home = home();
    home.is_cold = false;
    home.publish_with("c.a", "Nats-Incr: 100", "");
    let stream = home.keeper.catalog.stream_id("C").unwrap();
    // The third message repeats the second one, and the fourth follows a missed one.
    for (origin, value, sum) in [("A", 5, 105), ("B", 2, 107), ("B", 2, 107), ("A", 9, 111)] {
        let headers = Bytes::from("NATS/1.0\r\nNats-Incr: 1\r\nGlocal-Path: A@x\r\n\r\n");
        let payload = format!(r#"{{"val":"{value}"}}"#).into();
        let mut message = Stored { subject: "c.a".into(), ns: START_NS, headers, payload };
        let added = home.keeper.add_copied_counter(stream, &mut message, origin, "c.a").unwrap();
        assert_eq!((added, message.payload.clone()), (Progress::Done(true), format!(r#"{{"val":"{sum}"}}"#).into()));
        let admission = home.keeper.admit_migrated(stream, message, None, &All).unwrap();
        home.keeper.append(&admission, Entry::default()).unwrap();
        home.run(None);
    }
}
