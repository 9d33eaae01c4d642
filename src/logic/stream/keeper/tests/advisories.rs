//! Advisories about streams and consumers, and the streams that store them.

use super::*;

#[test]
fn a_stream_stores_the_advisories_of_its_store_and_nothing_of_a_client() {
    let mut home = Home::new();
    home.is_cold = true;
    home.create("LOG", json!({ "subjects": ["$JS.EVENT.ADVISORY.>"] }));
    home.create("S", json!({}));
    home.ask(
        "CONSUMER.CREATE.S.c",
        &json!({ "config": { "durable_name": "c", "ack_policy": "explicit", "max_deliver": 1 } }),
    );
    home.publish("S", "poison");
    home.pull("S", "c", 1);
    home.pass(31_000);
    home.ask("STREAM.DELETE.S", &json!({}));
    home.send("$JS.EVENT.ADVISORY.STREAM.DELETED.forged", "", "{}");

    home.restart();
    let subjects: Vec<_> = (1..=home.count("LOG")).map(|seq| home.stored("LOG", seq).0).collect();
    let expected = [
        "STREAM.CREATED.LOG",
        "STREAM.CREATED.S",
        "CONSUMER.CREATED.S.c",
        "CONSUMER.MAX_DELIVERIES.S.c",
        "CONSUMER.DELETED.S.c",
        "STREAM.DELETED.S",
    ];
    assert_eq!(subjects, expected.map(|name| format!("$JS.EVENT.ADVISORY.{name}")));
    assert!(home.stored("LOG", 4).2.contains(r#""stream_seq":1"#));
    assert!(home.keeper.filters().is_empty(), "no broker sends publishes for it");
}

#[test]
fn each_way_to_empty_a_stream_leaves_one_note_for_the_log() {
    use crate::keeper::RemovalKind;

    let mut home = Home::new();
    home.create("S", json!({ "subjects": ["s.*"], "allow_rollup_hdrs": true }));
    home.create("KEPT", json!({ "deny_purge": true }));
    for subject in ["s.a", "s.a", "s.b"] {
        home.publish(subject, "x");
    }
    home.ask("STREAM.PURGE.KEPT", &json!({}));
    home.ask("STREAM.PURGE.S", &json!({ "filter": "s.a" }));
    home.ask("STREAM.PURGE.S", &json!({ "filter": "s.none" }));
    home.publish_with("s.c", "Nats-Rollup: all", "x");
    home.ask("STREAM.DELETE.S", &json!({}));

    let notes = home.events.iter().filter_map(|event| match &event.target {
        Target::Log(removal) => Some(removal.kind.clone()),
        _ => None,
    });
    let purge = RemovalKind::Purge { filter: "s.a".to_owned(), messages: 2 };
    assert_eq!(notes.collect::<Vec<_>>(), [purge, RemovalKind::Rollup, RemovalKind::Deletion { messages: 1 }]);
}
