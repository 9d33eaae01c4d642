//! The header `Glocal-Sender` of stored messages.

use glocal_core::limits::HEADERS_BYTES_MAX;
use glocal_core::sender;

use super::stores::{HOME, MILL, PLANT, Stores, origin};
use super::*;
use crate::codec::Write as _;

const FORGED: &str = "glocal-sender: evil\r\nGlocal-Sender: evil";

struct Alice;

impl Permissions for Alice {
    fn is_own(&self) -> bool {
        true
    }

    fn may_read(&self, _: &RawFilter) -> bool {
        true
    }

    fn may_write(&self, _: RawName<'_>) -> bool {
        true
    }

    fn author(&self) -> Author<'_> {
        Author::Agent("alice")
    }

    fn sender(&self) -> Option<String> {
        Some("acme/hq/alice".to_owned())
    }
}

fn recording(mut config: Value) -> Value {
    config["metadata"] = json!({ "glocal.sender": "true" });
    config
}

fn home() -> Home {
    Home { permissions: Arc::new(Alice), is_cold: true, ..Home::new() }
}

/// Returns the sender that a direct get shows, or an empty text.
fn shown(home: &mut Home, stream: &str, seq: u64) -> String {
    let (subject, headers, _) = home.stored(stream, seq);
    assert!(!subject.is_empty() && !headers.contains("evil"), "{headers}");
    sender::read(headers.as_bytes()).unwrap_or_default().to_owned()
}

#[test]
fn only_messages_stored_with_the_setting_have_a_sender() {
    let mut home = home();
    let config = json!({ "name": "S", "subjects": ["s"], "allow_direct": true });
    home.create("S", config.clone());
    for config in [config.clone(), recording(config.clone()), config] {
        home.ask("STREAM.UPDATE.S", &config);
        home.publish_with("s", FORGED, "x");
    }
    home.restart();
    assert_eq!([1, 2, 3].map(|seq| shown(&mut home, "S", seq)), ["", "acme/hq/alice", ""]);

    let refused = home.ask("STREAM.CREATE.T", &json!({ "name": "T", "metadata": { "glocal.sender": "yes" } }));
    assert!(refused["error"]["description"].as_str().unwrap().contains("glocal.sender"));
}

#[test]
fn a_sender_that_an_earlier_release_has_stored_is_not_shown() {
    let mut home = home();
    home.create("S", recording(json!({ "subjects": ["s"], "allow_direct": true })));
    home.publish("s", "x");
    let (_, row) = home.rows.iter_mut().find(|(key, _)| key.kind == Kind::Message).unwrap();
    let message = crate::rows::Stored::decode(row).unwrap();
    let mut old = Vec::new();
    old.number(message.ns).bytes(b"s").bytes(&message.headers).extend_from_slice(b"x");
    *row = old.into();
    home.restart();
    assert_eq!(shown(&mut home, "S", 1), "");
}

#[test]
fn large_headers_do_not_hide_the_sender() {
    let mut home = home();
    home.create("S", recording(json!({ "subjects": ["s"], "allow_direct": true })));
    let large = |spare: usize| format!("A: {}", "x".repeat(HEADERS_BYTES_MAX - spare));
    assert_eq!(home.publish_with("s", &large(20), "")["error"]["err_code"], 10054);
    home.publish_with("s", &large(60), "");
    assert_eq!(shown(&mut home, "S", 1), "acme/hq/alice");
}

#[test]
fn schedules_dead_letters_and_redrives_keep_the_true_sender() {
    let mut home = home();
    let config = json!({ "subjects": ["now", "later"], "allow_msg_schedules": true, "allow_direct": true });
    home.create("S", recording(config));
    home.create("DEAD", json!({ "subjects": ["dead"], "allow_direct": true }));
    let config = json!({
        "durable_name": "w", "ack_policy": "explicit", "filter_subject": "now", "max_deliver": 1,
        "metadata": { "glocal.dead_letter": "dead" },
    });
    home.ask("CONSUMER.CREATE.S.w", &json!({ "config": config }));
    home.publish_with(
        "later",
        &format!("Nats-Schedule: @at 2020-01-01T00:00:00Z\r\nNats-Schedule-Target: now\r\n{FORGED}"),
        "x",
    );
    home.pass(1000);
    let job = home.pull("S", "w", 1).remove(0);
    assert_eq!(sender::read(&job.headers), Some("acme/hq/alice"));
    home.ack(&job, "-NAK");
    home.publish_with("dead", &format!("Glocal-Dead-Subject: now\r\n{FORGED}"), "forged letter");
    assert_eq!([1, 2].map(|seq| shown(&mut home, "DEAD", seq)), ["acme/hq/alice", ""]);

    assert_eq!(home.ask("STREAM.REDRIVE.DEAD", &json!({}))["redriven"], 2);
    assert_eq!([3, 4].map(|seq| shown(&mut home, "S", seq)), ["acme/hq/alice", ""]);
}

#[test]
fn sources_and_mirrors_keep_the_sender() {
    let mut stores = Stores::new(false);
    stores.create(PLANT, "S", recording(json!({ "subjects": ["s"] })));
    stores.create(HOME, "S", json!({ "sources": [origin("S", "plant")], "allow_direct": true }));
    stores.create(MILL, "S", json!({ "mirror": origin("S", "home"), "allow_direct": true }));
    stores.homes[PLANT].permissions = Arc::new(Alice);
    stores.send(PLANT, "s", FORGED, "x");
    stores.pass(6000);
    assert_eq!([HOME, MILL].map(|at| shown(&mut stores.homes[at], "S", 1)), ["acme/hq/alice"; 2]);
}
