//! Rows that do not decrypt, do not decode, are missing, or are lost with a page.

use super::queues::{info, queue};
use super::*;
use crate::check::UNREADABLE;

const INDEX: Key = Key::new(Kind::Index, 1, 0, 0);

fn three_jobs() -> Home {
    let mut home = queue(json!({}));
    for payload in ["one", "two", "three"] {
        home.publish("q", payload);
    }
    home.restart();
    home
}

/// Ways to damage a row: it does not decrypt, it comes from an export of a damaged store, or its key has changed.
pub(super) const HARMS: [fn(&mut Home, Key); 3] = [
    |home, key| home.damaged = Some(key),
    |home, key| home.is_forged = home.rows.insert(key, Bytes::from_static(UNREADABLE)).is_some(),
    |home, key| home.is_forged = home.rows.remove(&key).is_some(),
];

#[test]
fn a_damaged_message_is_reported_and_set_aside_but_not_deleted() {
    let second = Key::new(Kind::Message, 1, 2, 0);
    for harm in HARMS {
        let mut home = three_jobs();
        harm(&mut home, second);
        let answers = home.send("$JS.API.CONSUMER.MSG.NEXT.Q.w", "", "2");
        let [first, advisory, third] = payloads(&answers)[..] else { panic!("{answers:?}") };
        assert_eq!([first, third], ["one", "three"]);
        assert!(advisory.contains(r#""reason":"damaged""#) && advisory.contains(r#""stream_seq":2"#), "{advisory}");
        assert!(home.keeper.output.damaged.contains(&second));
        assert_eq!(info(&mut home)["num_dead"], 1);
        assert_eq!(home.count("Q"), 3);
        assert_eq!(home.ask("STREAM.MSG.DELETE.Q", &json!({ "seq": 2 }))["success"], true);
    }
}

#[test]
fn a_damaged_index_is_rebuilt_with_its_schedules() {
    for harm in &HARMS[..2] {
        let mut home = Home { read_bytes: 1, ..Home::new() };
        home.create("S", json!({ "subjects": ["s.*"], "allow_msg_schedules": true }));
        home.publish("s.plain", "one");
        home.publish_with("s.later", "Nats-Schedule: @every 1h\r\nNats-Schedule-Target: s.tick", "two");
        home.restart();
        harm(&mut home, INDEX);
        assert_eq!(home.ask("STREAM.MSG.GET.S", &json!({ "seq": 1 }))["message"]["subject"], "s.plain");
        assert_eq!(home.keeper.output.damaged, [INDEX]);
        home.audit();
    }
}

#[test]
fn an_index_with_a_damaged_message_is_not_rebuilt_without_it() {
    let mut home = three_jobs();
    HARMS[1](&mut home, INDEX);
    HARMS[0](&mut home, Key::new(Kind::Message, 1, 2, 0));
    let rows = home.rows.clone();
    let answers = home.send("$JS.API.CONSUMER.MSG.NEXT.Q.w", "", "3");
    assert!(answers[0].headers.starts_with(b"NATS/1.0 500 a stored value is damaged"));
    assert_eq!(home.rows, rows);
}

#[test]
fn a_damaged_schedule_does_not_hold_up_the_next_one() {
    let mut home = Home::new();
    home.create("S", json!({ "subjects": ["s.*"], "allow_msg_schedules": true }));
    home.publish_with("s.first", "Nats-Schedule: @every 2s\r\nNats-Schedule-Target: s.tick", "");
    home.publish_with("s.second", "Nats-Schedule: @every 3s\r\nNats-Schedule-Target: s.tick", "");
    home.restart();
    home.damaged = Some(Key::new(Kind::Message, 1, 1, 0));
    home.pass(3500);
    assert_eq!(home.count("S"), 3);
}

/// Restarts a home whose first stream has lost the rows of one kind with these numbers.
fn lose(home: &mut Home, kind: Kind, numbers: std::ops::Range<u64>) {
    home.restart();
    let [start, end] = [numbers.start, numbers.end].map(|number| Key::new(kind, 1, number, 0));
    home.lost = Some((KeyRange::new(start, end), Vec::new()));
}

#[test]
fn workers_pass_over_the_messages_of_a_damaged_page() {
    let mut home = three_jobs();
    home.publish("q", "four");
    lose(&mut home, Kind::Message, 2..4);
    assert_eq!(payloads(&home.pull("Q", "w", 4)), ["one", "four"]);
    assert_eq!(info(&mut home)["num_dead"], 2);
    assert_eq!(home.ask("STREAM.PURGE.Q", &json!({}))["purged"], 4);
    home.audit();
}

#[test]
fn lost_rows_of_the_index_and_of_subjects_are_rebuilt_as_they_were() {
    for (kind, read_bytes) in [(Kind::Index, 1), (Kind::Index, 9999), (Kind::Subject, 1), (Kind::Subject, 9999)] {
        let mut home = Home { read_bytes, ..Home::new() };
        home.create("S", json!({ "subjects": ["s.*"], "max_msgs_per_subject": 3, "allow_direct": true }));
        // Most blocks of the index become empty.
        for number in 0..600 {
            home.publish(&format!("s.{}", if number % 200 == 70 { number } else { 0 }), "old");
        }
        let sound = home.rows.clone();
        lose(&mut home, kind, 0..u64::MAX);
        let mut last = |subject: &str| home.ask("STREAM.MSG.GET.S", &json!({ "last_by_subj": subject }));
        for (subject, seq) in [("s.0", 600), ("s.70", 71), ("s.270", 271), ("s.470", 471)] {
            assert_eq!(last(subject)["message"]["seq"], seq, "{kind:?}");
        }
        assert_eq!(last("s.none")["error"]["code"], 404);
        assert_eq!(home.ask("STREAM.MSG.GET.S", &json!({ "seq": 72, "next_by_subj": "s.*" }))["message"]["seq"], 271);
        assert!(home.rows.keys().eq(sound.keys()) && !home.keeper.output.damaged.is_empty());

        for subject in ["s.0", "s.70", "s.new"] {
            home.publish(subject, "new");
        }
        assert_eq!(home.count("S"), 8);
        home.audit();
        assert_eq!(home.ask("STREAM.DELETE.S", &json!({}))["success"], true);
        home.pass(3000);
        assert!(home.keeper.catalog.streams.is_empty(), "{kind:?}");
    }
}

#[test]
fn lost_schedules_stop_no_publish_and_no_other_stream() {
    let mut home = Home::new();
    for name in ["a", "b"] {
        home.create(name, json!({ "subjects": [format!("{name}.*")], "allow_msg_schedules": true }));
        home.publish_with(
            &format!("{name}.x"),
            &format!("Nats-Schedule: @every 2s\r\nNats-Schedule-Target: {name}.tick"),
            "",
        );
    }
    lose(&mut home, Kind::Schedule, 0..u64::MAX);
    home.pass(4500);
    home.publish("a.plain", "");
    assert_eq!([home.count("a"), home.count("b")], [2, 3]);
}

/// Reads the catalog, and returns the row that keeps the tenant from opening.
fn obstacle(home: &mut Home) -> Option<Key> {
    while let Some(range) = home.keeper.opening.as_ref().map(|opening| opening.rest) {
        let result = home.rows_in(&[range]);
        if let Err(ReadError::Damaged(key)) = home.keeper.give(range, result) {
            return Some(key);
        }
    }
    None
}

#[test]
fn a_missing_state_or_position_counts_like_a_damaged_one() {
    for kind in [Kind::State, Kind::Position] {
        for (harm, read_bytes) in HARMS.into_iter().flat_map(|harm| [(harm, 1), (harm, usize::MAX)]) {
            let mut home = Home { read_bytes, ..three_jobs() };
            let key = *home.rows.keys().find(|key| key.kind == kind).unwrap();
            assert_eq!(obstacle(&mut home), None);
            home.restart();
            harm(&mut home, key);
            assert_eq!(obstacle(&mut home), Some(key));
            assert!(!home.keeper.is_open() && !home.keeper.has_changes());
        }
    }
}
