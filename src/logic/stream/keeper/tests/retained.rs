//! Retained messages of MQTT, and the answers that an MQTT session needs.

use glocal_core::access::bundle::RetainedTerms;
use glocal_core::mqtt::message::{Provenance, Writer};
use glocal_core::mqtt::{
    PAGE_REQUEST, Page, PageRequest, RETAIN_REQUEST, Retained, UnreadRange, filter_for_rules, name_for_rules,
};

use super::*;
use crate::keeper::writers::WRITER_HEADER;

/// Agent that may use all names but those below `secret`, as its broker's rules see them.
struct NoSecrets;

impl Permissions for NoSecrets {
    fn is_own(&self) -> bool {
        true
    }

    fn may_read(&self, filter: &RawFilter) -> bool {
        !RawFilter::parse(b"secret.>").unwrap().overlaps(&filter_for_rules(filter))
    }

    fn may_write(&self, name: RawName<'_>) -> bool {
        !name_for_rules(name.as_str()).starts_with("secret.")
    }
}

impl Home {
    /// Sends a message as the broker of an MQTT session does, and returns the payload of its one answer.
    fn ask_for_device(&mut self, subject: &str, payload: Vec<u8>) -> Bytes {
        self.ask_from(BrokerIndex(1), subject, payload)
    }

    fn ask_from(&mut self, origin: BrokerIndex, subject: &str, payload: Vec<u8>) -> Bytes {
        let reply = Some(Address { inbox: Arc::from("$MQTT.answer.c1"), origin, token: 2 });
        let permissions = Arc::clone(&self.permissions);
        let operation = Operation {
            subject: subject.into(),
            headers: Bytes::new(),
            payload: payload.into(),
            reply,
            permissions,
            mqtt: None,
        };
        let mut answers = self.run(Some(&operation));
        answers.retain(|answer| matches!(answer.target, Target::Requester { .. }));
        assert_eq!(answers.len(), 1, "{subject}");
        answers.remove(0).payload
    }

    /// Returns the code of the error, or 0.
    fn retain(&mut self, name: &str, header: &str, payload: &str) -> u64 {
        let headers = if header.is_empty() { String::new() } else { format!("NATS/1.0\r\n{header}\r\n\r\n") };
        let mut request = Vec::new();
        Retained { name, headers: headers.as_bytes(), payload: payload.as_bytes(), age_seconds: 0 }
            .encode_into(&mut request);
        let answer: Value = serde_json::from_slice(&self.ask_for_device(RETAIN_REQUEST, request)).unwrap();
        assert_ne!(answer["seq"].is_u64(), answer["error"].is_object(), "{answer}");
        answer["error"]["code"].as_u64().unwrap_or(0)
    }

    /// Lets an agent retain 40 values of 1,000 bytes. Returns the number that the store has taken.
    fn fill(&mut self, agent: &'static str, stem: &str) -> usize {
        self.permissions = Arc::new(Narrow { name: agent, filter: ">", others: ">" });
        (0..40).filter(|index| self.retain(&format!("{stem}.{index:02}"), "", &"x".repeat(1000)) == 0).count()
    }

    /// Returns the retained messages as `name=payload`, and the number of pages.
    fn retained(&mut self, filters: &str) -> (Vec<String>, usize) {
        let (mut found, mut pages) = (Vec::new(), 0);
        let mut unread = UnreadRange::ALL;
        while !unread.is_empty() {
            let answer = self.ask_for_device(PAGE_REQUEST, PageRequest { unread, filters }.encode());
            assert!(answer.len() <= self.keeper.quota.payload_bytes as usize);
            let mut page = Page::decode(&answer).unwrap();
            while let Some(message) = Retained::take(&mut page.messages) {
                found.push(format!("{}={}", message.name, String::from_utf8_lossy(message.payload)));
            }
            unread = page.unread;
            pages += 1;
        }
        (found, pages)
    }
}

#[test]
fn each_name_keeps_its_last_retained_message_until_it_is_deleted_or_expires() {
    let mut home = Home { is_cold: true, ..Home::new() };
    assert_eq!((home.retain("a", "", ""), home.retained(">").0), (0, vec![]));
    assert_eq!(home.ask("STREAM.NAMES", &json!({}))["total"], 0, "neither creates the stream");
    for (name, payload) in [("a", "1"), ("a.b", "2"), ("c", "3"), ("a.b", "4"), ("a.d", "5"), ("a.d", "6"), ("a.d", "")]
    {
        assert_eq!(home.retain(name, "", payload), 0);
    }
    assert_eq!(home.retain("a.e", "Nats-TTL: 2", "7"), 0);
    home.restart();
    assert_eq!(home.retained("a a.>").0, ["a=1", "a.b=4", "a.e=7"]);
    assert_eq!([home.retained("a.b").0, home.retained("a.d").0], [vec!["a.b=4"], vec![]]);
    home.pass(3_000);
    assert_eq!(home.retained(">").0, ["a=1", "c=3", "a.b=4"]);
}

#[test]
fn many_retained_messages_come_in_pages_within_the_largest_payload() {
    let mut home = Home::new();
    home.keeper.quota.payload_bytes = 20_000;
    let payload = "x".repeat(900);
    let wanted: Vec<_> = (0..100).map(|number| format!("n.{number}={payload}")).collect();
    (0..100).for_each(|number| assert_eq!(home.retain(&format!("n.{number}"), "", &payload), 0));
    assert_eq!(home.retained("n.*"), (wanted, 5));
}

#[test]
fn a_denied_name_is_neither_read_nor_forged_through_the_stream() {
    let mut home = Home::new();
    assert_eq!([home.retain("secret.key", "", "k"), home.retain("open", "", "o")], [0, 0]);
    home.permissions = Arc::new(NoSecrets);
    assert_eq!([home.retained(">").0, home.retained("secret.key").0], [vec!["open=o"], vec![]]);
    assert_eq!([home.retain("secret.key", "", "forged"), home.retain("secret.key", "", "")], [403, 403]);
    assert_eq!(home.retain("open", "Glocal-Mqtt-Response: secret.door", "?"), 403);
    assert_eq!(home.retain("inbox.region-a.bob", "", "?"), 403);
    assert_eq!(home.publish_with("$MQTT.retained.secret.key", "", "forged")["error"]["code"], 403);
    for filter in ["$MQTT.retained.secret.key", "$MQTT.*.secret.key", "*.retained.secret.key", "*.*.*.key", ""] {
        let consumer = json!({ "stream_name": "MQTT_retained", "config": { "filter_subject": filter } });
        assert_eq!(home.ask("CONSUMER.CREATE.MQTT_retained", &consumer)["error"]["code"], 403, "{filter}");
    }
    let config = json!({ "name": "MQTT_retained", "subjects": ["$MQTT.retained.>"], "sources": [{ "name": "S" }] });
    for action in ["CREATE", "UPDATE"] {
        assert_eq!(home.ask(&format!("STREAM.{action}.MQTT_retained"), &config)["error"]["err_code"], 10052);
    }
    home.permissions = Arc::new(All);
    assert_eq!(home.retained(">").0, ["secret.key=k", "open=o"]);
}

#[test]
fn a_device_gets_an_answer_where_nats_clients_get_none() {
    let mut home = Home::new();
    home.create("S", json!({ "subjects": ["s"], "no_ack": true, "max_msgs": 1, "discard": "new" }));
    assert_eq!(home.ask_for_device("other", b"1".to_vec()), "");
    assert_eq!(home.ask_for_device("s", b"1".to_vec()), r#"{"stream":"S","seq":1}"#);
    let refusal: Value = serde_json::from_slice(&home.ask_for_device("s", b"2".to_vec())).unwrap();
    assert_eq!(refusal["error"]["err_code"], 10077);
}

#[test]
fn two_topics_with_the_same_message_id_are_both_retained() {
    let mut home = Home::new();
    for name in ["a.one", "a.two"] {
        assert_eq!(home.retain(name, "Nats-Msg-Id: 1", "x"), 0);
    }
    assert_eq!(home.retained("a.>").0, ["a.one=x", "a.two=x"]);
}

#[test]
fn the_limits_hold_without_stored_sessions_also_after_a_start() {
    let mut home = Home::new();
    home.keeper.quota.bytes = 80_000;
    assert_eq!(home.fill("greedy", "a"), 8);
    assert!(home.publish_with("$MQTT.retained.n", "", &"x".repeat(1000))["error"].is_object());
    home.restart();
    home.pass(100);
    assert_eq!([home.fill("greedy", "b"), home.fill("greedy", "a"), home.fill("press", "c")], [0, 8, 4]);
    home.keeper.set_retained(RetainedTerms { percent: 100, agent_percent: 25 });
    home.keeper.reset(Vec::new());
    home.pass(100);
    assert_eq!(home.fill("greedy", "b"), 9);
}

#[test]
fn values_of_an_earlier_release_above_the_limits_stay_and_can_change_but_not_grow() {
    let mut home = Home::new();
    assert_eq!(home.fill("greedy", "a"), 40);
    // Another name of the same length hides the header, and keeps the sizes in the index right.
    for (_, row) in home.rows.iter_mut().filter(|(key, _)| key.kind == Kind::Message) {
        let stored = crate::rows::Stored::decode(row).unwrap();
        let headers = String::from_utf8_lossy(&stored.headers).replace(WRITER_HEADER, "Glocal-Mqtt-Nobody");
        *row = crate::rows::Stored { headers: headers.into(), ..stored }.encode().into();
    }
    home.keeper.quota.bytes = 60_000;
    home.restart();
    home.pass(100);
    assert_eq!(home.retained(">").0.len(), 40);
    // The second round replaces values that have never had room for the header.
    assert_eq!([home.fill("greedy", "a"), home.fill("greedy", "a"), home.fill("greedy", "b")], [40, 40, 0]);
    assert_ne!(home.retain("a.00", "", &"x".repeat(1001)), 0);
    (0..35).for_each(|index| assert_eq!(home.retain(&format!("a.{index:02}"), "", ""), 0));
    assert_eq!(home.fill("press", "b"), 4);
}

#[test]
fn a_late_will_does_not_replace_a_later_connection_without_stored_sessions() {
    let mut home = Home::new();
    let mut say = |broker: u32, age_ms, payload: &str| {
        home.pass(600);
        let mut request = Vec::new();
        Retained { name: "state", headers: b"", payload: payload.as_bytes(), age_seconds: 0 }.encode_into(&mut request);
        let writer = Writer { client: 1, connection: broker, age_ms };
        Provenance { writer, incarnation: 1, sent_ms: home.millis, is_will: payload == "offline" }
            .encode_into(&mut request);
        home.ask_from(BrokerIndex(broker), RETAIN_REQUEST, request);
        home.retained("state").0.concat()
    };
    assert_eq!([say(1, 0, "early"), say(2, 0, "online")], ["state=early", "state=online"]);
    assert_eq!([say(1, 1200, "offline"), say(2, 1200, "offline")], ["state=online", "state=offline"]);
}
