//! Rows that go back in time.

use super::*;
use crate::limits::RESUMPTIONS_MAX;

fn resumed(home: &mut Home, stream: &str) -> Vec<u64> {
    let info = home.ask(&format!("STREAM.INFO.{stream}"), &json!({ "glocal_resumed": true }));
    info["state"]["glocal_resumed"].as_array().unwrap().iter().map(|place| place["seq"].as_u64().unwrap()).collect()
}

#[test]
fn a_stream_names_the_latest_sequences_with_which_it_went_on() {
    let mut home = Home::new();
    home.create("S", json!({}));
    home.publish("S", "");
    assert_eq!(resumed(&mut home, "S"), [0; 0]);
    for _ in 0..=RESUMPTIONS_MAX {
        home.restart();
        home.publish("S", "");
        home.publish("S", "");
    }
    home.restart();
    assert_eq!(resumed(&mut home, "S"), [4, 6, 8, 10, 12, 14, 16, 18]);
    assert!(home.ask("STREAM.INFO.S", &json!({}))["state"]["glocal_resumed"].is_null());
}

#[test]
fn after_an_import_a_bucket_gives_out_no_revision_a_second_time() {
    for before in [0, 1] {
        let mut home = Home { is_cold: true, ..Home::new() };
        home.create("KV_b", json!({ "subjects": ["$KV.b.>"], "max_msgs_per_subject": 1 }));
        home.create("log", json!({}));
        (0..before).for_each(|_| _ = home.publish("$KV.b.key", "old"));
        let export = home.rows.clone();
        home.pass(1);
        (before..70).for_each(|_| _ = home.publish("$KV.b.key", "undone"));
        home.publish("log", "");
        home.rows = export;
        home.keeper.close();
        assert_eq!(resumed(&mut home, "KV_b"), [before + 1]);

        home.restart();
        assert_eq!([home.publish("$KV.b.key", "new"), home.publish("log", "")], [71, 1]);
        let stale = home.publish_with("$KV.b.key", "Nats-Expected-Last-Subject-Sequence: 70", "");
        assert_eq!((&stale["error"]["err_code"], home.count("KV_b")), (&json!(10071), 1));
    }
}
