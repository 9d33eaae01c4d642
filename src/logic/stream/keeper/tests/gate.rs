//! The store does nothing for an agent that this agent could not do itself.

use std::sync::Mutex;

use glocal_core::access::bundle::Extent;
use glocal_core::mqtt::filter_for_rules;
use glocal_core::sender;

use super::stores::{HOME, PLANT, Stores, origin};
use super::*;

/// Names that the agent `eve` may read and write. `anna` may do everything.
#[derive(Default)]
struct Rules {
    reads: Mutex<Vec<RawFilter>>,
    writes: Mutex<Vec<RawFilter>>,
    subjects_of_home: Mutex<Vec<RawFilter>>,
}

struct Ruled {
    name: &'static str,
    rules: Arc<Rules>,
}

fn filters(texts: &str) -> Vec<RawFilter> {
    texts.split_whitespace().map(|text| RawFilter::parse(text.as_bytes()).unwrap()).collect()
}

impl Rules {
    fn new(reads: &str, writes: &str) -> Arc<Self> {
        let rules = Arc::<Self>::default();
        rules.set(reads, writes);
        rules
    }

    fn set(&self, reads: &str, writes: &str) {
        *self.reads.lock().unwrap() = filters(&format!("mine.> {reads}"));
        *self.writes.lock().unwrap() = filters(&format!("mine.> $JS.API.STREAM.*.mine {writes}"));
    }

    fn of(self: &Arc<Self>, name: &'static str) -> Arc<dyn Permissions> {
        Arc::new(Ruled { name, rules: Arc::clone(self) })
    }

    fn home(self: &Arc<Self>) -> Home {
        let mut home = Home { permissions: self.of("anna"), is_cold: true, ..Home::new() };
        home.keeper.set_permissions(self.of("store"));
        home
    }

    /// Lets `eve` send some operations.
    fn as_eve<T>(self: &Arc<Self>, home: &mut Home, act: impl FnOnce(&mut Home) -> T) -> T {
        home.permissions = self.of("eve");
        let result = act(home);
        home.permissions = self.of("anna");
        result
    }
}

impl Ruled {
    fn covers(&self, allowed: &Mutex<Vec<RawFilter>>, filter: &RawFilter) -> bool {
        self.name != "eve" || allowed.lock().unwrap().iter().any(|one| one.covers(&filter_for_rules(filter)))
    }
}

impl Permissions for Ruled {
    fn is_own(&self) -> bool {
        true
    }

    fn may_read(&self, filter: &RawFilter) -> bool {
        self.covers(&self.rules.reads, filter)
    }

    fn readable(&self, filter: &RawFilter) -> Extent {
        if self.may_read(filter) { Extent::All } else { Extent::Part }
    }

    fn may_write(&self, name: RawName<'_>) -> bool {
        self.writes_all(&filters(name.as_str())[0])
    }

    fn writes_all(&self, filter: &RawFilter) -> bool {
        self.covers(&self.rules.writes, filter)
    }

    fn is_store(&self) -> bool {
        self.name == "store"
    }

    fn is_administrator(&self) -> bool {
        self.name == "anna"
    }

    fn of_agent(&self, name: &str) -> Option<Arc<dyn Permissions>> {
        Some(self.rules.of(if name == "eve" { "eve" } else { "anna" }))
    }

    fn subjects_of_home(&self) -> Arc<[RawFilter]> {
        self.rules.subjects_of_home.lock().unwrap().as_slice().into()
    }

    fn author(&self) -> Author<'_> {
        Author::Agent(self.name)
    }

    fn sender(&self) -> Option<String> {
        Some(format!("acme/hq/{}", self.name))
    }
}

fn recording(subject: &str) -> Value {
    json!({ "subjects": [subject], "metadata": { "glocal.sender": "true" } })
}

/// Returns the error of the request to create the stream `mine`, or null.
fn create_mine(home: &mut Home, mut config: Value) -> Value {
    config["name"] = "mine".into();
    home.ask("STREAM.CREATE.mine", &config)["error"].take()
}

/// Makes a consumer with dead letters, and lets it give up the next message.
fn give_up(home: &mut Home, stream: &str, letters: &str) {
    let config =
        json!({ "durable_name": "w", "ack_policy": "explicit", "metadata": { "glocal.dead_letter": letters } });
    assert_eq!(home.ask(&format!("CONSUMER.CREATE.{stream}.w"), &json!({ "config": config }))["error"], Value::Null);
    let job = home.pull(stream, "w", 1).remove(0);
    assert!(home.ack(&job, "+TERM"));
}

fn sender_of(home: &mut Home, stream: &str, seq: u64) -> String {
    sender::read(home.stored(stream, seq).1.as_bytes()).unwrap_or_default().to_owned()
}

#[test]
fn a_new_stream_needs_the_right_to_read_its_subjects_and_its_repetition_nothing() {
    let rules = Rules::new("", "");
    let mut home = rules.home();
    let config = json!({ "subjects": ["orders.>"] });
    assert_eq!(rules.as_eve(&mut home, |home| create_mine(home, config.clone()))["code"], 403);
    rules.set("orders.>", "");
    assert_eq!(rules.as_eve(&mut home, |home| create_mine(home, config.clone())), Value::Null);
    rules.set("", "");
    assert_eq!(rules.as_eve(&mut home, |home| create_mine(home, config)), Value::Null);
}

#[test]
fn no_stream_takes_the_names_of_mqtt() {
    let mut home = Home::new();
    home.create("S", json!({ "subjects": ["$MQTT.other"] }));
    for subject in ["$MQTT.>", "$MQTT.retained.mine.>", "$MQTT.*.a", "$MQTT.answer.*"] {
        assert_eq!(create_mine(&mut home, json!({ "subjects": [subject] }))["err_code"], 10052, "{subject}");
        let update = home.ask("STREAM.UPDATE.S", &json!({ "name": "S", "subjects": [subject] }));
        assert_eq!(update["error"]["err_code"], 10052, "{subject}");
    }
}

/// Returns the error of `eve`'s request at the site, also if its answer comes late.
fn claim(stores: &mut Stores, action: &str, subject: &str) -> Value {
    let body = json!({ "name": "mine", "subjects": [subject] });
    stores.others.clear();
    let mut answer = stores.ask(PLANT, &format!("STREAM.{action}.mine"), &body);
    stores.pass(3000);
    let late = stores.others.iter().find(|other| matches!(other.target, Target::Requester { .. }));
    late.map_or(answer.take(), |late| serde_json::from_slice(&late.payload).unwrap())["error"].take()
}

#[test]
fn a_site_takes_the_subjects_of_the_home_only_with_the_right_to_update_their_stream() {
    let rules = Rules::new("orders.>", "");
    let mut stores = Stores::new(false);
    stores.create(HOME, "orders", json!({ "subjects": ["orders.>"] }));
    stores.sender = Some(rules.of("store"));
    stores.homes[PLANT].permissions = rules.of("eve");
    assert_eq!(claim(&mut stores, "CREATE", "orders.new")["code"], 403);
    assert_eq!(claim(&mut stores, "CREATE", "mine.>"), Value::Null);
    assert_eq!(claim(&mut stores, "UPDATE", "orders.new")["code"], 403);
    assert_eq!(stores.info(PLANT, "mine")["config"]["subjects"], json!(["mine.>"]));

    rules.set("orders.>", "$JS.API.STREAM.UPDATE.orders");
    assert_eq!(claim(&mut stores, "UPDATE", "orders.new"), Value::Null);
    assert_eq!(stores.info(PLANT, "mine")["config"]["subjects"], json!(["orders.new"]));
}

#[test]
fn without_an_answer_of_the_home_a_site_refuses_the_subjects_that_it_remembers() {
    let rules = Rules::new("orders.>", "");
    *rules.subjects_of_home.lock().unwrap() = filters("orders.>");
    for is_known in [false, true] {
        let mut stores = Stores::new(false);
        stores.cut = Some(PLANT);
        stores.homes[PLANT].permissions = rules.of("eve");
        stores.homes[PLANT].keeper.set_permissions(rules.of("store"));
        stores.homes[PLANT].keeper.set_reachable(None, !is_known);
        assert_eq!(claim(&mut stores, "CREATE", "orders.new")["code"], 403);
        assert_eq!(claim(&mut stores, "CREATE", "mine.>"), Value::Null);
        assert_eq!(stores.info(PLANT, "mine")["config"]["subjects"], json!(["mine.>"]));
    }
}

#[test]
fn a_mirror_with_a_part_of_its_origin_takes_no_direct_gets() {
    let rules = Rules::new("", "$JS.API.CONSUMER.> $JS.ACK.>");
    let mut home = rules.home();
    let config = |is_direct| json!({ "name": "mine", "mirror": { "name": "S", "filter_subject": "mine.>" }, "mirror_direct": is_direct });
    rules.as_eve(&mut home, |home| {
        assert_eq!(create_mine(home, config(true))["code"], 403);
        assert_eq!(create_mine(home, config(false)), Value::Null);
        assert_eq!(home.ask("STREAM.UPDATE.mine", &config(true))["error"]["code"], 403);
    });
}

#[test]
fn a_forged_letter_enters_only_the_stream_that_a_publish_would() {
    let rules = Rules::new("", "shared.x");
    let mut home = rules.home();
    home.create("other", json!({ "sources": [origin("far", "home")] }));
    home.create("shared", json!({ "subjects": ["shared.>"], "allow_rollup_hdrs": true }));
    home.create("events", json!({ "subjects": ["$JS.EVENT.ADVISORY.X"] }));
    home.create("mine", json!({ "subjects": ["mine.>"], "allow_rollup_hdrs": true }));
    rules.as_eve(&mut home, |home| {
        home.publish_with("mine.x", "Glocal-Dead-Subject: shared.x\r\nNats-Rollup: all", "");
        home.publish_with("mine.x", "Glocal-Dead-Subject: mine.y\r\nGlocal-Dead-Stream: other", "");
        let second = "Glocal-Dead-Subject: \r\nGlocal-Dead-Subject: shared.y";
        assert_eq!(home.publish_with("mine.x", second, "")["error"]["code"], 403);
    });
    home.publish_with("mine.x", "Glocal-Dead-Subject: $JS.EVENT.ADVISORY.X", "");

    // Not even an agent with all rights lends them to the letters.
    assert_eq!(home.ask("STREAM.REDRIVE.mine", &json!({}))["redriven"], 1);
    assert_eq!(["other", "shared", "events"].map(|stream| home.count(stream)), [0, 1, 0]);
    assert!(!home.stored("shared", 1).1.contains("Rollup"), "a mirror would repeat it");
}

#[test]
fn a_letter_that_an_earlier_release_has_stored_goes_only_where_its_redriver_could_put_it() {
    let rules = Rules::new("", "");
    let mut home = rules.home();
    home.create("other", json!({ "sources": [origin("far", "home")] }));
    home.create("mine", json!({ "subjects": ["mine.>"] }));
    home.publish_with("mine.x", "Glocal-Dead-Subject: mine.y\r\nGlocal-Dead-Stream: other", "");
    assert_eq!(rules.as_eve(&mut home, |home| home.ask("STREAM.REDRIVE.mine", &json!({})))["redriven"], 0);
    assert_eq!(home.ask("STREAM.REDRIVE.mine", &json!({}))["redriven"], 1);
    assert_eq!(home.count("other"), 1);
}

#[test]
fn a_migrated_message_keeps_its_headers_and_is_no_letter() {
    let mut home = Rules::new("", "").home();
    home.create("S", json!({}));
    home.ask("MIGRATE.BEGIN.M", &json!({ "origin": "x", "config": { "name": "M" } }));
    let headers = Bytes::from("NATS/1.0\r\nGlocal-Dead-Subject: S\r\nGlocal-Dead-Stream: S\r\n\r\n");
    let message = crate::protocol::Message { seq: 1, ns: START_NS, subject: "M".into(), headers, payload: "x".into() };
    let payload = crate::protocol::MigrationBatch { messages: vec![message], ..Default::default() }.encode();
    let permissions = Arc::clone(&home.permissions);
    home.run(Some(&Operation {
        subject: "$JS.API.MIGRATE.STORE.M".into(),
        headers: Bytes::new(),
        payload,
        reply: None,
        permissions,
        mqtt: None,
    }));
    home.ask("MIGRATE.OPEN.M", &json!({ "last_seq": 1 }));
    assert!(home.stored("M", 1).1.contains("Glocal-Dead-Subject: S\r\nGlocal-Dead-Stream: S"));
    assert_eq!(home.ask("STREAM.REDRIVE.M", &json!({}))["redriven"], 0);
}

#[test]
fn a_reader_replays_nothing_through_the_redrive_of_others_and_holds_up_no_letter() {
    let rules = Rules::new("prices jobs", "letters");
    let mut home = rules.home();
    home.create("letters", json!({}));
    home.create("prices", json!({}));
    home.create("jobs", json!({ "retention": "workqueue" }));
    home.create("mine", json!({ "subjects": ["mine.a"] }));
    for (stream, subject) in [("prices", "prices"), ("mine", "mine.a"), ("jobs", "jobs")] {
        home.publish(subject, "old");
        rules.as_eve(&mut home, |home| give_up(home, stream, "letters"));
    }
    home.ask("STREAM.UPDATE.mine", &json!({ "name": "mine", "subjects": ["mine.a"], "max_msg_size": 1 }));
    let error = home.ask("STREAM.REDRIVE.letters", &json!({}))["error"].take();
    assert!(error["err_code"] == 10054 && error["description"].as_str().unwrap().ends_with("redriven: 1)"), "{error}");
    assert_eq!(["prices", "jobs", "letters"].map(|stream| home.count(stream)), [1, 1, 2]);

    home.ask("STREAM.MSG.DELETE.letters", &json!({ "seq": 2 }));
    assert_eq!(home.ask("STREAM.REDRIVE.letters", &json!({}))["redriven"], 0);
}

#[test]
fn dead_letters_end_with_the_right_of_their_agent_until_another_one_takes_over() {
    let rules = Rules::new("jobs", "letters");
    let mut home = rules.home();
    home.create("letters", json!({}));
    home.create("jobs", json!({ "retention": "workqueue" }));
    for job in ["1", "2", "3"] {
        home.publish("jobs", job);
    }
    rules.as_eve(&mut home, |home| give_up(home, "jobs", "letters"));
    rules.set("jobs", "");
    home.restart();
    let job = home.pull("jobs", "w", 1).remove(0);
    home.ack(&job, "+TERM");
    assert_eq!([home.count("letters"), home.count("jobs")], [1, 2], "the message stays");
    give_up(&mut home, "jobs", "letters");
    assert_eq!(home.count("letters"), 2);
}

#[test]
fn no_reader_takes_an_author_for_the_sender_of_another_subject() {
    let rules = Rules::new("news", "news door.open");
    let mut home = rules.home();
    home.create("doors", recording("door.open"));
    let mut config = recording("news");
    config["republish"] = json!({ "src": "news", "dest": "door.open" });
    assert_eq!(rules.as_eve(&mut home, |home| create_mine(home, config)), Value::Null);
    home.publish("news", "x");
    let republished = home.events.iter().find(|event| matches!(event.target, Target::Republished(_))).unwrap();
    assert_eq!(sender::read(&republished.headers), Some("acme"));
    assert!(!String::from_utf8_lossy(&republished.headers).contains("anna"));

    rules.as_eve(&mut home, |home| give_up(home, "mine", "door.open"));
    assert_eq!(sender_of(&mut home, "doors", 1), "acme/hq/eve");
    assert_eq!(home.ask("STREAM.REDRIVE.doors", &json!({}))["redriven"], 1);
    assert_eq!(sender_of(&mut home, "mine", 2), "acme/hq/anna", "it is back under its own subject");

    let forged = "Glocal-Dead-Subject: news\r\nGlocal-Dead-Stream: mine\r\nglocal-dead-sender: x\r\nGlocal-Dead-Sender: acme/hq/anna";
    rules.as_eve(&mut home, |home| home.publish_with("door.open", forged, ""));
    home.ask("STREAM.REDRIVE.doors", &json!({}));
    assert_eq!(sender_of(&mut home, "mine", 3), "acme/hq/eve");
}

#[test]
fn republishing_ends_with_the_right_of_its_agent() {
    let rules = Rules::new("", "door.open");
    let mut home = rules.home();
    let config = json!({ "subjects": ["mine.a"], "republish": { "src": "mine.a", "dest": "door.open" } });
    rules.as_eve(&mut home, |home| create_mine(home, config));
    home.publish("mine.a", "1");
    rules.set("", "");
    home.publish("mine.a", "2");
    home.events.retain(|event| matches!(event.target, Target::Republished(_)));
    assert_eq!((payloads(&home.events), home.keeper.lost.refused), (vec!["1"], 1));
}

#[test]
fn no_answer_to_an_increment_depends_on_a_sum_that_its_sender_may_not_read() {
    let answers_with = |sum: i128| {
        let rules = Rules::new("", "votes");
        let mut home = rules.home();
        home.create("votes", json!({ "allow_msg_counter": true, "max_msg_size": 120 }));
        home.publish_with("votes", &format!("Nats-Incr: {sum}"), "");
        let increments = [i128::MAX, i128::MIN, i128::MIN, 1].map(|increment| format!("Nats-Incr: {increment}"));
        let padded = (60..100).map(|bytes| format!("Nats-Incr: 0\r\nA: {}", "x".repeat(bytes)));
        let headers = increments.into_iter().chain(padded);
        rules
            .as_eve(&mut home, |home| headers.map(|header| home.publish_with("votes", &header, "")).collect::<Vec<_>>())
    };
    assert_eq!(answers_with(0), answers_with(i128::MAX));
    assert_eq!(answers_with(0), answers_with(i128::MIN));

    let mut home = Home::new();
    home.create("votes", json!({ "allow_msg_counter": true }));
    let sums = [i128::MAX, 1, -2].map(|increment| home.publish_with("votes", &format!("Nats-Incr: {increment}"), ""));
    assert_eq!(sums[1]["val"], (1_u128 << 127).to_string());
    assert_eq!(sums[2]["val"], (i128::MAX - 1).to_string());
}

#[test]
fn no_answer_tells_whether_a_denied_name_is_retained() {
    let answers_with = |name: &str| {
        let rules = Rules::new("*.retained.secret", "");
        let mut home = rules.home();
        home.set_mqtt(Some(MqttTerms::default()));
        assert!(home.retain("press", name, "", "x"));
        rules.as_eve(&mut home, |home| {
            let condition = "Nats-Expected-Last-Subject-Sequence: 0\r\nNats-Expected-Last-Subject-Sequence-Subject: *.retained.secret";
            let refusal = home.publish_with("$MQTT.retained.mine.a", condition, "x");
            assert_eq!(refusal["error"]["code"], 403);
            refusal
        })
    };
    assert_eq!(answers_with("secret"), answers_with("other"));
}

#[test]
fn the_id_of_a_deleted_message_counts_only_for_its_subject() {
    let rules = Rules::new("", "");
    let mut home = rules.home();
    home.create("S", json!({ "subjects": ["mine.>", "secret"] }));
    home.publish_with("secret", "Nats-Msg-Id: 1", "");
    home.publish_with("mine.a", "Nats-Msg-Id: 2", "");
    home.ask("STREAM.PURGE.S", &json!({}));
    let repeats = |id| rules.as_eve(&mut home, |home| home.publish_with("mine.a", &format!("Nats-Msg-Id: {id}"), ""));
    assert_eq!([1, 2].map(repeats).map(|answer| answer["duplicate"] == true), [false, true]);
}

#[test]
fn a_full_quota_names_no_stream_that_the_sender_may_not_ask_about() {
    let rules = Rules::new("", "");
    let mut home = rules.home();
    home.create("salaries", json!({}));
    home.create("mine", json!({ "subjects": ["mine.>"] }));
    home.publish("salaries", "x");
    home.keeper.quota.bytes = 1;
    assert!(home.publish_with("mine.a", "", "x").to_string().contains("salaries"));
    let refusal = rules.as_eve(&mut home, |home| home.publish_with("mine.a", "", "x"));
    assert!(refusal["error"]["err_code"] == 10002 && !refusal.to_string().contains("salaries"), "{refusal}");
}

#[test]
fn a_batch_needs_its_rights_at_its_commit() {
    let rules = Rules::new("", "shared.a");
    let mut home = rules.home();
    home.create("S", json!({ "subjects": ["mine.>", "shared.>"], "allow_atomic": true }));
    let answer = rules.as_eve(&mut home, |home| {
        home.send("shared.a", "NATS/1.0\r\nNats-Batch-Id: b\r\nNats-Batch-Sequence: 1\r\n\r\n", "");
        rules.set("", "");
        home.publish_with("mine.a", "Nats-Batch-Id: b\r\nNats-Batch-Sequence: 2\r\nNats-Batch-Commit: 1", "")
    });
    assert_eq!((&answer["error"]["code"], home.count("S")), (&json!(403), 0));
}

#[test]
fn a_schedule_publishes_only_while_its_author_may() {
    let rules = Rules::new("", "tick");
    let mut home = rules.home();
    home.create("S", json!({ "subjects": ["mine.>", "tick"], "allow_msg_schedules": true }));
    let ticks = |home: &mut Home| {
        home.ask("STREAM.INFO.S", &json!({ "subjects_filter": "tick" }))["state"]["subjects"]["tick"].take()
    };
    rules.as_eve(&mut home, |home| {
        home.publish_with("mine.often", "Nats-Schedule: @every 1s\r\nNats-Schedule-Target: tick", "");
        home.publish_with("mine.once", "Nats-Schedule: @at 2027-01-15T08:00:03Z\r\nNats-Schedule-Target: tick", "");
    });
    home.pass(2500);
    assert_eq!(ticks(&mut home), 2);
    rules.set("", "");
    home.restart();
    home.pass(3000);
    assert_eq!(ticks(&mut home), 2);
    rules.set("", "tick");
    home.pass(1000);
    assert_eq!(ticks(&mut home), 4, "the single one has waited");
}

#[test]
fn a_copy_stores_only_what_its_creator_may_write_now() {
    let rules = Rules::new("", "$JS.>");
    let mut stores = Stores::new(false);
    stores.sender = Some(Rules::new("", "$JS.>").of("store"));
    stores.create(PLANT, "S", json!({ "subjects": ["mine.>"] }));
    stores.homes[HOME].keeper.set_permissions(rules.of("store"));
    stores.homes[HOME].permissions = rules.of("eve");
    let mut source = origin("S", "plant");
    source["filter_subject"] = "mine.>".into();
    stores.create(HOME, "mine", json!({ "sources": [source] }));
    stores.publish(PLANT, "mine.a", "1");
    stores.pass(100);
    // The site has not got the new rules yet.
    rules.writes.lock().unwrap().clear();
    stores.publish(PLANT, "mine.a", "2");
    stores.pass(100);
    assert_eq!((stores.words(HOME, "mine"), stores.shown(HOME, "mine", "state")), ("1".into(), json!("refused")));
}
