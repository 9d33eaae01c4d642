//! Nobody gets a message that has expired while the home was stopped.

use super::costs::fill;
use super::*;

const HOUR_MS: u64 = 3_600_000;

/// Returns a home that starts an hour after it has stored messages for a minute. It has read its catalog, and done
/// nothing else.
fn restarted(has_ttls: bool) -> Home {
    let mut home = Home::new();
    let max_age = if has_ttls { 0 } else { 60_000_000_000_u64 };
    home.create("S", json!({ "subjects": ["s.*"], "max_age": max_age, "allow_msg_ttl": has_ttls }));
    home.ask("CONSUMER.CREATE.S.c", &json!({ "config": { "durable_name": "c", "ack_policy": "explicit" } }));
    if has_ttls {
        (0..1500).for_each(|number| drop(home.publish_with(&format!("s.{number}"), "Nats-TTL: 60", "")));
    } else {
        fill(&mut home, (0..1500).map(|number| format!("s.{number}")));
    }
    home.restart();
    home.millis += HOUR_MS;
    while !home.keeper.is_open() {
        let Step::Missing(range) = home.keeper.step(None, home.now()) else { panic!("the keeper is not open") };
        home.read(range);
    }
    home
}

#[test]
fn no_reader_gets_a_message_whose_time_is_over() {
    for has_ttls in [false, true] {
        assert_eq!(restarted(has_ttls).pull("S", "c", 100).len(), 0);
        assert_eq!(restarted(has_ttls).count("S"), 0);
        let get = restarted(has_ttls).ask("STREAM.MSG.GET.S", &json!({ "seq": 1500 }));
        assert_eq!(get["error"]["err_code"], 10037, "{get}");
        let batch = restarted(has_ttls).send("$JS.API.DIRECT.GET.S", "", r#"{"seq":1400,"batch":5}"#);
        assert!(batch[0].headers.starts_with(b"NATS/1.0 404"), "{batch:?}");
        let created = restarted(has_ttls).ask("CONSUMER.CREATE.S.new", &json!({ "config": { "name": "new" } }));
        assert_eq!(created["num_pending"], 0);
    }
}

#[test]
fn a_lock_whose_time_is_over_is_free() {
    for has_ttls in [false, true] {
        let answer = restarted(has_ttls).publish_with("s.1499", "Nats-Expected-Last-Subject-Sequence: 0", "mine");
        assert_eq!(answer["seq"], 1501, "{answer}");
    }
}
