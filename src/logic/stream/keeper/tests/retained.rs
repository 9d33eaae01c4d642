//! Retained messages of MQTT, and the answers that an MQTT session needs.

use glocal_core::mqtt::message::{Message, Writer};
use glocal_core::mqtt::stored::{Enqueued, Publish, Request, StoredReceivers};
use glocal_core::mqtt::{RETAINED_PREFIX, filter_for_rules, name_for_rules};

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
    fn with_sessions() -> Self {
        let mut home = Self::new();
        home.set_mqtt(Some(MqttTerms::default()));
        home
    }

    fn run_for_device(&mut self, subject: &str, payload: &[u8], mqtt: Option<Request>) -> Vec<Answer> {
        self.run(Some(&Operation {
            subject: subject.into(),
            headers: Bytes::new(),
            payload: Bytes::copy_from_slice(payload),
            reply: Some(Address { inbox: Arc::from("$MQTT.answer.c1"), origin: BrokerIndex(1), token: 2 }),
            permissions: Arc::clone(&self.permissions),
            mqtt: mqtt.map(Arc::new),
        }))
    }

    /// Sends a message as the broker of an MQTT session does, and returns the payload of its one answer.
    fn ask_for_device(&mut self, subject: &str, payload: &[u8]) -> Bytes {
        let mut answers = self.run_for_device(subject, payload, None);
        answers.retain(|answer| matches!(answer.target, Target::Requester { .. }));
        assert_eq!(answers.len(), 1, "{subject}");
        answers.remove(0).payload
    }

    /// Returns true if the store has retained the message.
    pub(super) fn retain(&mut self, agent: &str, name: &str, header: &str, payload: &str) -> bool {
        let headers = if header.is_empty() { String::new() } else { format!("NATS/1.0\r\n{header}\r\n\r\n") };
        let [author, headers, payload] = [agent, &headers, payload].map(str::as_bytes);
        let writer = Some(Writer { client: 1, connection: 1, age_ms: self.millis });
        let request = Request::Publish(Publish {
            message: Message { qos: 1, writer, author, name, headers, payload, ..Message::default() }.encode().into(),
            here: StoredReceivers::All,
            elsewhere: StoredReceivers::None,
            jobs: Box::default(),
            key: None,
            packet_id: None,
            sent_at: self.now().time,
            follows_since: None,
        });
        let answers = self.run_for_device(request.subject(), b"", Some(request));
        answers.iter().any(|answer| matches!(answer.target, Target::Publisher(_, Enqueued { unretained: None })))
    }

    /// Lets an agent retain 40 values of 1,000 bytes. Returns the number that the store has taken.
    fn fill(&mut self, agent: &str, stem: &str) -> usize {
        (0..40).filter(|index| self.retain(agent, &format!("{stem}.{index:02}"), "", &"x".repeat(1000))).count()
    }

    /// Returns the retained messages in the rows as `name=payload`.
    fn retained(&self) -> Vec<String> {
        let rows = self.rows.iter().filter(|(key, _)| key.kind == Kind::Message);
        let show = |stored: crate::rows::Stored| {
            format!("{}={}", &stored.subject[RETAINED_PREFIX.len()..], String::from_utf8_lossy(&stored.payload))
        };
        rows.map(|(_, row)| show(crate::rows::Stored::decode(row).unwrap())).collect()
    }
}

#[test]
fn each_name_keeps_its_last_retained_message_until_it_is_deleted_or_expires() {
    let mut home = Home { is_cold: true, ..Home::with_sessions() };
    assert!(home.retain("press", "a", "", ""));
    assert_eq!(home.ask("STREAM.NAMES", &json!({}))["total"], 0, "a deletion does not create the stream");
    for (name, payload) in [("a", "1"), ("a.b", "2"), ("c", "3"), ("a.b", "4"), ("a.d", "5"), ("a.d", "6"), ("a.d", "")]
    {
        assert!(home.retain("press", name, "", payload));
    }
    assert!(home.retain("press", "a.e", "Glocal-Mqtt-Expiry: 2", "7"));
    home.restart();
    home.pass(100);
    assert_eq!(home.retained(), ["a=1", "c=3", "a.b=4", "a.e=7"]);
    home.pass(3_000);
    assert_eq!(home.retained(), ["a=1", "c=3", "a.b=4"]);
}

#[test]
fn a_denied_name_is_neither_read_nor_forged_through_the_stream() {
    let mut home = Home::with_sessions();
    assert!(home.retain("press", "secret.key", "", "k") && home.retain("press", "open", "", "o"));
    home.permissions = Arc::new(NoSecrets);
    assert_eq!(home.publish_with("$MQTT.retained.secret.key", "", "forged")["error"]["code"], 403);
    for filter in ["$MQTT.retained.secret.key", "$MQTT.*.secret.key", "*.retained.secret.key", "*.*.*.key", ""] {
        let consumer = json!({ "stream_name": "MQTT_retained", "config": { "filter_subject": filter } });
        assert_eq!(home.ask("CONSUMER.CREATE.MQTT_retained", &consumer)["error"]["code"], 403, "{filter}");
    }
    let config = json!({ "name": "MQTT_retained", "subjects": ["$MQTT.retained.>"], "sources": [{ "name": "S" }] });
    for action in ["CREATE", "UPDATE"] {
        assert_eq!(home.ask(&format!("STREAM.{action}.MQTT_retained"), &config)["error"]["err_code"], 10052);
    }
    assert_eq!(home.retained(), ["secret.key=k", "open=o"]);
}

#[test]
fn a_device_gets_an_answer_where_nats_clients_get_none() {
    let mut home = Home::new();
    home.create("S", json!({ "subjects": ["s"], "no_ack": true, "max_msgs": 1, "discard": "new" }));
    assert_eq!(home.ask_for_device("other", b"1"), "");
    assert_eq!(home.ask_for_device("s", b"1"), r#"{"stream":"S","seq":1}"#);
    let refusal: Value = serde_json::from_slice(&home.ask_for_device("s", b"2")).unwrap();
    assert_eq!(refusal["error"]["err_code"], 10077);
}

#[test]
fn two_topics_with_the_same_message_id_are_both_retained() {
    let mut home = Home::with_sessions();
    for name in ["a.one", "a.two"] {
        assert!(home.retain("press", name, "Nats-Msg-Id: 1", "x"));
    }
    assert_eq!(home.retained(), ["a.one=x", "a.two=x"]);
}

#[test]
fn the_limits_hold_also_after_a_start() {
    let mut home = Home::with_sessions();
    home.keeper.quota.bytes = 80_000;
    assert_eq!(home.fill("greedy", "a"), 8);
    home.permissions = Arc::new(Narrow { name: "greedy", filter: ">", others: ">" });
    assert!(home.publish_with("$MQTT.retained.n", "", &"x".repeat(1000))["error"].is_object());
    home.restart();
    home.pass(100);
    assert_eq!([home.fill("greedy", "b"), home.fill("greedy", "a"), home.fill("press", "c")], [0, 8, 4]);
    home.set_mqtt(Some(MqttTerms { retained_percent: 100, retained_agent_percent: 25, ..MqttTerms::default() }));
    home.keeper.reset(Vec::new());
    home.pass(100);
    assert_eq!(home.fill("greedy", "b"), 9);
}

#[test]
fn values_of_an_earlier_release_above_the_limits_stay_and_can_change_but_not_grow() {
    let mut home = Home::with_sessions();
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
    assert_eq!(home.retained().len(), 40);
    // The second round replaces values that have never had room for the header.
    assert_eq!([home.fill("greedy", "a"), home.fill("greedy", "a"), home.fill("greedy", "b")], [40, 40, 0]);
    assert!(!home.retain("greedy", "a.00", "", &"x".repeat(1001)));
    (0..35).for_each(|index| assert!(home.retain("greedy", &format!("a.{index:02}"), "", "")));
    assert_eq!(home.fill("press", "b"), 4);
}

#[test]
fn a_session_store_leaves_the_streams_of_its_former_site_unchanged() {
    let mut home = Home::with_sessions();
    home.create("S", json!({ "subjects": ["s"], "max_age": 1_000_000_000 }));
    home.publish("s", "kept");
    let own = glocal_core::name::SiteName::parse("plant").ok();
    home.keeper.set_sites(Sites { session_stores: own.iter().cloned().collect(), own, ..Sites::default() });
    assert!(home.retain("press", "a", "Glocal-Mqtt-Expiry: 2", "expires"));
    home.pass(5_000);
    assert_eq!(home.rows.keys().filter(|key| key.kind == Kind::Message).count(), 1);
}
