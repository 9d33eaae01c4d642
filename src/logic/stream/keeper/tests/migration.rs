//! Streams that come from another server.

use super::*;
use crate::protocol::{Message, MigrationBatch};

pub(super) struct Administrator;

impl Permissions for Administrator {
    fn is_own(&self) -> bool {
        true
    }

    fn may_read(&self, _: &RawFilter) -> bool {
        true
    }

    fn may_write(&self, _: RawName<'_>) -> bool {
        true
    }

    fn is_administrator(&self) -> bool {
        true
    }

    fn sender(&self) -> Option<String> {
        Some("acme/hq/admin".to_owned())
    }
}

fn begun() -> Home {
    let mut home = Home { permissions: Arc::new(Administrator), is_cold: true, ..Home::new() };
    let config = json!({ "name": "S", "subjects": ["s.*"], "max_msgs_per_subject": 1 });
    let answer = home.ask("MIGRATE.BEGIN.S", &json!({ "origin": "x", "config": config }));
    assert_eq!(answer["error"], Value::Null);
    home
}

fn batch(after: u64, sequences: &[u64]) -> MigrationBatch {
    let message = |seq: &u64| Message {
        seq: *seq,
        ns: START_NS - 1000 + seq,
        subject: format!("s.{seq}").into(),
        headers: Bytes::new(),
        payload: seq.to_string().into(),
    };
    MigrationBatch { after, messages: sequences.iter().map(message).collect(), ..MigrationBatch::default() }
}

fn store(home: &mut Home, batch: &MigrationBatch) -> Value {
    store_in(home, "S", batch)
}

fn store_in(home: &mut Home, stream: &str, batch: &MigrationBatch) -> Value {
    let reply = Some(Address { inbox: "_INBOX.test".into(), origin: BrokerIndex(1), token: 2 });
    let subject = format!("$JS.API.MIGRATE.STORE.{stream}").into();
    let permissions = Arc::clone(&home.permissions);
    let answers = home.run(Some(&Operation {
        subject,
        headers: Bytes::new(),
        payload: batch.encode(),
        reply,
        permissions,
        mqtt: None,
    }));
    serde_json::from_slice(&answers[0].payload).unwrap()
}

#[test]
fn a_migrated_message_has_no_sender() {
    let mut home = begun();
    let mut batch = batch(0, &[1]);
    batch.messages[0].headers = "NATS/1.0\r\nGlocal-Sender: acme/hq/alice\r\n\r\n".into();
    store(&mut home, &batch);
    let (_, row) = home.rows.iter().find(|(key, _)| key.kind == Kind::Message).unwrap();
    assert_eq!(crate::rows::Stored::decode(row).unwrap().headers, "");
}

#[test]
fn sequences_times_and_the_places_of_consumers_stay() {
    let mut home = begun();
    assert_eq!(store(&mut home, &batch(0, &[3, 4, 200]))["seq"], 200);
    home.restart();
    assert_eq!(store(&mut home, &batch(0, &[4, 200, 201]))["seq"], 201, "a repetition changes nothing");
    assert_eq!(store(&mut home, &batch(300, &[301]))["error"]["err_code"], 10071, "a lost batch leaves no gap");
    store(&mut home, &MigrationBatch { deleted: vec![4..=4], ..MigrationBatch::default() });
    let consumer = json!({ "consumer": { "durable_name": "c", "ack_policy": "explicit" }, "start_seq": 4 });
    home.ask("MIGRATE.CONSUMER.S", &consumer);
    home.ask("MIGRATE.OPEN.S", &json!({ "last_seq": 250 }));

    let first = home.ask("STREAM.MSG.GET.S", &json!({ "seq": 3 }));
    assert_eq!(first["message"]["time"], crate::clock::format_rfc3339(START_NS - 997));
    assert_eq!(home.publish("s.new", "new"), 251);
    assert_eq!(payloads(&home.pull("S", "c", 9)), ["200", "201", "new"]);
}

#[test]
fn a_schedule_does_not_repeat_what_the_other_server_has_published() {
    let mut home = Home { permissions: Arc::new(Administrator), ..Home::new() };
    let config = json!({ "name": "S", "subjects": ["s.*"], "allow_msg_schedules": true });
    home.ask("MIGRATE.BEGIN.S", &json!({ "origin": "x", "config": config }));
    let mut schedule = batch(0, &[1]);
    schedule.messages[0].headers =
        "NATS/1.0\r\nNats-Schedule: @every 10s\r\nNats-Schedule-Target: s.job\r\n\r\n".into();
    assert_eq!(store(&mut home, &schedule)["seq"], 1);
    home.pass(25_000);
    let last_time = crate::clock::format_rfc3339(START_NS + 20_000_000_000);
    home.ask("MIGRATE.OPEN.S", &json!({ "last_seq": 3, "last_time": last_time }));

    let mut last_after = |millis| {
        home.pass(millis);
        home.ask("STREAM.INFO.S", &json!({}))["state"]["last_seq"].clone()
    };
    assert_eq!([last_after(4000), last_after(2000)], [3, 4]);
}

#[test]
fn clients_find_nothing_of_a_closed_stream() {
    let mut home = begun();
    store(&mut home, &batch(0, &[1]));
    for request in ["STREAM.INFO.S", "STREAM.MSG.GET.S", "STREAM.PURGE.S", "CONSUMER.CREATE.S.c"] {
        assert_eq!(home.ask(request, &json!({}))["error"]["err_code"], 10118, "{request}");
    }
    assert!(home.send("s.x", "", "lost").is_empty() && home.keeper.filters().is_empty());
    assert_eq!(home.ask("STREAM.DELETE.S", &json!({}))["success"], true);
}

#[test]
fn only_an_administrator_chooses_sequences_and_only_while_the_stream_is_closed() {
    let mut home = begun();
    home.permissions = Arc::new(All);
    assert_eq!(store(&mut home, &batch(0, &[7]))["error"]["code"], 403);
    assert_eq!(home.ask("MIGRATE.OPEN.S", &json!({}))["error"]["code"], 403);
    home.permissions = Arc::new(Administrator);
    home.ask("MIGRATE.OPEN.S", &json!({}));
    assert_eq!(store(&mut home, &batch(0, &[7]))["error"]["err_code"], 10058);
    assert_eq!(home.count("S"), 0);
}

#[test]
fn the_check_finds_what_the_beginning_refuses() {
    let mut home = begun();
    for mut config in [json!({ "subjects": ["$MQTT.>"] }), json!({ "metadata": { "glocal.at_sites": "true" } })] {
        config["name"] = "N".into();
        let request = json!({ "origin": "y", "config": config });
        let refusal = home.ask("MIGRATE.BEGIN.N", &request)["error"]["description"].take();
        assert_eq!(home.ask("MIGRATE.CHECK.N", &request)["refused"], json!([refusal]));
    }
}

fn importing(name: &str) -> Home {
    let mut home = Home { permissions: Arc::new(Administrator), is_cold: true, ..Home::new() };
    let request =
        json!({ "origin": "x", "config": { "name": name, "subjects": ["s.*"] }, "import": { "foreign_seq": 0 } });
    assert_eq!(home.ask(&format!("MIGRATE.BEGIN.{name}"), &request)["error"], Value::Null);
    home
}

#[test]
fn an_import_keeps_only_the_senders_of_its_own_tenant() {
    let mut home = importing("S");
    let mut batch = batch(0, &[1, 2, 3]);
    let claims = [
        "Glocal-Sender: acme/hq/alice",
        "Glocal-Sender: beta/hq/bob",
        "Glocal-Sender: acme/hq/alice\r\nglocal-sender: beta",
    ];
    for (message, claim) in batch.messages.iter_mut().zip(claims) {
        message.headers = format!("NATS/1.0\r\n{claim}\r\n\r\n").into();
    }
    store(&mut home, &batch);
    home.ask("MIGRATE.OPEN.S", &json!({ "last_seq": 3 }));
    assert_eq!([1, 2, 3].map(|seq| home.stored("S", seq).1.contains("ender")), [true, false, false]);
}

#[test]
fn an_imported_consumer_has_the_open_messages_of_its_origin() {
    let mut home = importing("S");
    store(&mut home, &batch(0, &[1, 2, 3, 4, 5, 6]));
    let position = json!({ "looked": 5, "delivered": 5, "delivery": 9 });
    home.ask(
        "MIGRATE.CONSUMER.S",
        &json!({ "consumer": { "durable_name": "c", "ack_policy": "explicit" }, "position": position }),
    );
    let until = crate::clock::format_rfc3339(START_NS + 3_600_000_000_000);
    let unfinished = json!([{ "seq": 1, "deliveries": 3, "dead": true }, { "seq": 2, "deliveries": 1, "until": until }, { "seq": 4, "deliveries": 2 }]);
    for _ in 0..2 {
        assert_eq!(
            home.ask("MIGRATE.UNFINISHED.S", &json!({ "name": "c", "unfinished": unfinished }))["error"],
            Value::Null
        );
    }
    let ahead = json!({ "name": "c", "unfinished": [{ "seq": 6, "deliveries": 1 }] });
    assert_eq!(home.ask("MIGRATE.UNFINISHED.S", &ahead)["error"]["code"], 400);
    home.ask("MIGRATE.OPEN.S", &json!({ "last_seq": 6 }));
    home.restart();

    let place = home.ask("CONSUMER.INFO.S.c", &json!({ "glocal_place_from": 0 }))["glocal_place"].take();
    assert_eq!((&place["unfinished"], &place["position"]["looked"]), (&unfinished, &json!(5)));
    assert_eq!(payloads(&home.pull("S", "c", 9)), ["4", "6"]);
}

#[test]
fn an_imported_retained_value_replaces_no_newer_one() {
    let mut home = importing("MQTT_retained");
    let mut import = |ns, payload: &'static str| {
        let message =
            Message { seq: 7, ns, subject: "$MQTT.retained.a".into(), headers: Bytes::new(), payload: payload.into() };
        let batch = MigrationBatch { after: 6, messages: vec![message], ..MigrationBatch::default() };
        store_in(&mut home, "MQTT_retained", &batch)["seq"].take()
    };
    assert_eq!([import(START_NS - 5, "new"), import(START_NS - 9, "old"), import(START_NS - 5, "new")], [1, 1, 1]);
    assert_eq!(store_in(&mut home, "MQTT_retained", &batch(0, &[8]))["error"]["code"], 400, "another subject");
}
