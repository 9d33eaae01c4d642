//! Push consumers and their listeners.

use glocal_core::home::{CREDIT_SUBJECT, LEAVE_SUBJECT, LISTEN_SUBJECT};
use glocal_core::limits::{LISTEN_REPEAT_MS, TENANT_LISTENERS_MAX};

use super::hostile::Restricted;
use super::*;
use crate::limits::{LISTENER_SILENT_MS_MAX, PLAIN_LISTENERS_MAX, SUBJECT_CONSUMERS_MAX, UNANSWERED_BYTES_MIN};

const SECOND_NS: u64 = 1_000_000_000;
const ORIGIN: BrokerIndex = BrokerIndex(5);

/// Subscription of a session on another broker.
#[derive(Clone, Copy)]
struct Listener {
    token: u64,
    subject: &'static str,
    group: &'static str,
    window_bytes: u64,
}

const FIRST: Listener = Listener { token: 1, subject: "out", group: "", window_bytes: 1 << 30 };
const SECOND: Listener = Listener { token: 2, ..FIRST };

impl Listener {
    fn address(self) -> Address {
        Address { inbox: self.subject.into(), origin: ORIGIN, token: self.token }
    }

    fn send(self, home: &mut Home, subject: &str, payload: &str) -> Vec<Answer> {
        let operation = Operation {
            subject: subject.into(),
            headers: format!("NATS/1.0\r\nGlocal-Window: {}\r\n\r\n", self.window_bytes).into(),
            payload: payload.to_owned().into(),
            reply: Some(self.address()),
            permissions: Arc::clone(&home.permissions),
            mqtt: None,
        };
        home.run(Some(&operation))
    }

    fn listen(self, home: &mut Home) -> Vec<Answer> {
        self.send(home, LISTEN_SUBJECT, self.group)
    }

    fn leave(self, home: &mut Home) -> Vec<Answer> {
        self.send(home, LEAVE_SUBJECT, self.group)
    }

    /// Returns the listener's part of some answers: the payloads of messages, and the first lines of statuses.
    fn got(self, answers: &[Answer]) -> Vec<&str> {
        let is_own = |answer: &&Answer| matches!(&answer.target, Target::Requester { to, .. } if *to == self.address());
        let own = answers.iter().filter(is_own);
        let texts = own.map(|answer| if answer.payload.is_empty() { &answer.headers } else { &answer.payload });
        texts.map(|text| std::str::from_utf8(text).unwrap().lines().next().unwrap()).collect()
    }
}

/// Returns a log with the messages `a` and `b`.
fn log() -> Home {
    let mut home = Home::new();
    home.create("S", json!({ "subjects": ["q.>"] }));
    home.publish("q.open", "a");
    home.publish("q.open", "b");
    home
}

/// Returns such a log with the push consumer `c`.
fn pushed(settings: Value) -> Home {
    let mut home = log();
    let answer = configure(&mut home, "c", settings);
    assert_eq!(answer["name"], "c", "{answer}");
    home
}

fn configure(home: &mut Home, name: &str, settings: Value) -> Value {
    let config = answers::merged(json!({ "name": name, "deliver_subject": "out" }), settings);
    home.ask(&format!("CONSUMER.CREATE.S.{name}"), &json!({ "config": config }))
}

fn info(home: &mut Home) -> Value {
    home.ask("CONSUMER.INFO.S.c", &json!({}))
}

fn publish(home: &mut Home, payload: &str) -> Vec<Answer> {
    home.send("q.open", "", payload)
}

fn announced(home: &mut Home) -> Vec<String> {
    let subjects = home.keeper.take_deliver_subjects();
    subjects.iter().map(|(subject, is_used)| format!("{}{subject}", if *is_used { '+' } else { '-' })).collect()
}

#[test]
fn a_listener_gets_old_and_new_messages_until_it_leaves() {
    let mut home = pushed(json!({ "durable_name": "c" }));
    assert_eq!(announced(&mut home), ["+out"]);
    assert_eq!(info(&mut home)["push_bound"], Value::Null);
    assert_eq!(FIRST.got(&FIRST.listen(&mut home)), ["a", "b"]);
    assert_eq!(FIRST.got(&publish(&mut home, "c")), ["c"]);
    assert!(FIRST.listen(&mut home).is_empty());
    let bound = info(&mut home);
    assert_eq!((&bound["push_bound"], &bound["num_waiting"]), (&json!(true), &json!(0)));

    assert!(FIRST.leave(&mut home).is_empty());
    assert_eq!(FIRST.got(&publish(&mut home, "d")), [""; 0]);
    assert_eq!(SECOND.got(&SECOND.listen(&mut home)), ["d"]);
    assert_eq!(SECOND.got(&home.send("$JS.API.CONSUMER.DELETE.S.c", "", "")), [""; 0], "a status is no message");
    assert_eq!(announced(&mut home), ["-out"]);
}

#[test]
fn a_known_listener_is_bound_to_a_further_consumer_at_once() {
    let mut home = pushed(json!({}));
    FIRST.listen(&mut home);
    let body = json!({ "config": { "deliver_subject": "out" } }).to_string();
    assert_eq!(FIRST.got(&home.send("$JS.API.CONSUMER.CREATE.S", "", &body)), ["a", "b"]);
    home.ask("CONSUMER.DELETE.S.c", &json!({}));
    assert_eq!(announced(&mut home), ["+out"]);
}

#[test]
fn a_push_consumer_refuses_pulls() {
    let answers = pushed(json!({})).send("$JS.API.CONSUMER.MSG.NEXT.S.c", "", "1");
    assert!(matches!(&answers[..], [status] if status.headers == "NATS/1.0 409 Consumer is push based\r\n\r\n"));
}

#[test]
fn a_group_shares_the_messages_and_other_subscribers_get_none() {
    let mut home = pushed(json!({ "deliver_group": "g", "deliver_policy": "new" }));
    let members = [FIRST, SECOND].map(|listener| Listener { group: "g", ..listener });
    let others = [Listener { token: 3, ..FIRST }, Listener { token: 4, group: "h", ..FIRST }];
    for listener in members.iter().chain(&others) {
        listener.listen(&mut home);
    }
    let answers = ["1", "2", "3", "4"].map(|payload| publish(&mut home, payload)).concat();
    assert_eq!(members.map(|member| member.got(&answers)), [["1", "3"], ["2", "4"]]);
    assert_eq!(others.map(|other| other.got(&answers).len()), [0, 0]);
}

#[test]
fn without_a_group_all_listeners_get_each_message_at_the_speed_of_the_slowest() {
    let mut home = pushed(json!({ "deliver_policy": "new" }));
    let slow = Listener { window_bytes: 1, ..SECOND };
    FIRST.listen(&mut home);
    slow.listen(&mut home);
    let answers = ["1", "2"].map(|payload| publish(&mut home, payload)).concat();
    assert_eq!([FIRST, slow].map(|listener| listener.got(&answers)), [["1"], ["1"]]);
    let answers = slow.send(&mut home, CREDIT_SUBJECT, "1000");
    assert_eq!([FIRST, slow].map(|listener| listener.got(&answers)), [["2"], ["2"]]);
    publish(&mut home, "3");
    assert_eq!(FIRST.got(&slow.leave(&mut home)), ["3"]);
}

#[test]
fn a_heartbeat_names_the_last_delivery_and_never_overtakes_it() {
    let mut home = pushed(json!({ "idle_heartbeat": SECOND_NS }));
    FIRST.listen(&mut home);
    assert!(home.pass(999).is_empty());
    publish(&mut home, "c");
    assert!(home.pass(999).is_empty());
    home.millis += 1;
    while home.keeper.step(None, home.now()) != Step::Idle {}
    let [heartbeat] = &home.keeper.output.answers[..] else { panic!("one heartbeat among the ordered answers") };
    let expected = "NATS/1.0 100 Idle Heartbeat\r\nNats-Last-Consumer: 3\r\nNats-Last-Stream: 3\r\n\r\n";
    assert_eq!(heartbeat.headers, expected);
}

#[test]
fn information_for_a_listener_travels_behind_its_messages() {
    let mut home = pushed(json!({}));
    FIRST.listen(&mut home);
    for (session, is_ordered) in [(FIRST, true), (SECOND, false)] {
        let answers = Listener { subject: "_INBOX.a", ..session }.send(&mut home, "$JS.API.CONSUMER.INFO.S.c", "");
        assert_eq!(answers[0].is_delivery, is_ordered);
    }
}

#[test]
fn flow_control_stops_the_consumer_until_the_client_answers() {
    const MESSAGE_BYTES: usize = 256 * 1024;
    let mut home = pushed(json!({ "deliver_policy": "new", "flow_control": true, "idle_heartbeat": SECOND_NS }));
    for _ in 0..40 {
        publish(&mut home, &"x".repeat(MESSAGE_BYTES));
    }
    let bytes = |answers: &[Answer]| answers.iter().map(|answer| answer.payload.len() as u64).sum::<u64>();
    let answers = FIRST.listen(&mut home);
    assert_eq!(bytes(&answers), UNANSWERED_BYTES_MIN);
    let request = &answers[answers.len() / 2];
    assert_eq!(request.headers, "NATS/1.0 100 FlowControl Request\r\n\r\n");
    let stalled = format!("\r\nNats-Consumer-Stalled: {}\r\n\r\n", request.reply);
    assert!(matches!(&home.pass(1000)[..], [heartbeat] if heartbeat.headers.ends_with(stalled.as_bytes())));

    assert!(home.send("$JS.FC.S.c.other", "", "").is_empty());
    home.permissions = Arc::new(Restricted { is_own: true });
    assert!(home.send(&request.reply, "", "").is_empty(), "only a reader can answer");
    home.permissions = Arc::new(All);
    assert_eq!(bytes(&home.send(&request.reply, "", "")), UNANSWERED_BYTES_MIN / 2 * 3, "the amount doubles");
    assert!(home.send(&request.reply, "", "").is_empty());
}

#[test]
fn a_listener_that_reads_nothing_gets_one_window_however_long_it_stays() {
    let mut home = pushed(json!({}));
    let slow = Listener { window_bytes: 1, ..FIRST };
    let mut answers = slow.listen(&mut home);
    for _ in 0..20 {
        answers.extend(home.pass(LISTEN_REPEAT_MS));
        answers.extend(slow.send(&mut home, CREDIT_SUBJECT, "0"));
        answers.extend(slow.listen(&mut home));
    }
    assert_eq!(slow.got(&answers), ["a"]);

    // Its broker has nothing queued, so credit was lost.
    for _ in 0..7 {
        answers.extend(home.pass(LISTEN_REPEAT_MS));
        answers.extend(slow.listen(&mut home));
    }
    assert_eq!(slow.got(&answers), ["a", "b"]);
}

#[test]
fn a_listener_ends_without_a_status_and_an_ephemeral_consumer_after_it() {
    let ends: [fn(&mut Home) -> Vec<Answer>; 4] = [
        |home| FIRST.leave(home),
        |home| home.pass(LISTENER_SILENT_MS_MAX - 9000),
        |home| {
            home.keeper.lose_origin(ORIGIN);
            home.pass(0)
        },
        |home| {
            home.keeper.undelivered(&FIRST.address(), "");
            home.pass(0)
        },
    ];
    for end in ends {
        let mut home = pushed(json!({ "ack_policy": "explicit" }));
        FIRST.listen(&mut home);
        home.pass(10_000);
        assert_eq!(info(&mut home)["push_bound"], true);
        assert!(end(&mut home).is_empty());
        let unbound = info(&mut home);
        assert_eq!((&unbound["name"], &unbound["push_bound"]), (&json!("c"), &Value::Null));
        home.pass(5000);
        assert_eq!(info(&mut home)["error"]["err_code"], 10014);
        assert_eq!(home.keeper.listeners.len(), 0);
    }
}

#[test]
fn a_listener_without_permission_is_told_once_and_gets_nothing() {
    let mut home = pushed(json!({}));
    home.permissions = Arc::new(Restricted { is_own: true });
    assert_eq!(FIRST.got(&FIRST.listen(&mut home)), ["NATS/1.0 403 Permission Denied"]);
    assert!(FIRST.listen(&mut home).is_empty());
    assert_eq!(info(&mut home)["push_bound"], Value::Null);
    assert_eq!(configure(&mut home, "d", json!({ "filter_subject": "q.open" }))["name"], "d");
}

#[test]
fn a_wider_filter_gives_no_listener_what_it_may_not_read() {
    for order in [[FIRST, SECOND], [SECOND, FIRST]] {
        let mut home = pushed(json!({ "filter_subject": "q.open", "deliver_policy": "new" }));
        for listener in order {
            home.permissions =
                if listener.token == FIRST.token { Arc::new(Restricted { is_own: true }) } else { Arc::new(All) };
            listener.listen(&mut home);
        }
        home.permissions = Arc::new(All);
        configure(&mut home, "c", json!({ "filter_subject": "q.*", "deliver_policy": "new" }));
        let answers = home.send("q.secret", "", "secret");
        assert_eq!(FIRST.got(&answers), ["NATS/1.0 403 Permission Denied: this client may not read message 3"]);
        assert_eq!(SECOND.got(&answers), ["secret"]);
    }
}

#[test]
fn the_creator_must_be_allowed_to_write_the_deliver_subject() {
    let mut home = Home::new();
    home.create("S", json!({ "subjects": ["s"] }));
    home.permissions = Arc::new(Restricted { is_own: true });
    assert_eq!(configure(&mut home, "c", json!({ "deliver_subject": "q.secret" }))["error"]["code"], 403);
}

#[test]
fn a_deliver_subject_changes_only_without_listeners_and_open_messages_follow_it() {
    let mut home = pushed(json!({ "ack_policy": "explicit" }));
    FIRST.listen(&mut home);
    announced(&mut home);
    let moved = json!({ "ack_policy": "explicit", "deliver_subject": "other" });
    assert_eq!(configure(&mut home, "c", moved.clone())["error"]["err_code"], 10013);
    FIRST.leave(&mut home);
    assert_eq!(configure(&mut home, "c", moved)["config"]["deliver_subject"], "other");
    assert_eq!(announced(&mut home), ["+other", "-out"]);
    assert!(FIRST.listen(&mut home).is_empty());
    let next = Listener { subject: "other", ..FIRST };
    assert_eq!(next.got(&next.listen(&mut home)), ["a", "b"]);

    for (mut settings, reason) in [
        (json!({ "deliver_subject": "" }), "can not update push consumer to pull based"),
        (json!({ "idle_heartbeat": SECOND_NS }), "heart beats can not be updated"),
    ] {
        settings["ack_policy"] = "explicit".into();
        assert_eq!(configure(&mut home, "c", settings)["error"]["description"], reason);
    }
}

#[test]
fn an_ordered_consumer_writes_no_rows_and_ends_with_the_home() {
    let mut home = log();
    let before = home.rows.clone();
    configure(&mut home, "c", json!({ "idle_heartbeat": SECOND_NS, "mem_storage": true }));
    assert_eq!(FIRST.got(&FIRST.listen(&mut home)), ["a", "b"]);
    home.ask("CONSUMER.DELETE.S.c", &json!({}));
    let first = home.ask("CONSUMER.CREATE.S", &json!({ "config": { "mem_storage": true } }))["name"].clone();
    assert_eq!(home.rows, before);

    home.restart();
    home.pass(1);
    assert_eq!(home.ask("CONSUMER.NAMES.S", &json!({}))["total"], 0);
    for _ in 0..2 {
        assert_ne!(home.ask("CONSUMER.CREATE.S", &json!({ "config": { "mem_storage": true } }))["name"], first);
    }
}

#[test]
fn ordered_consumers_never_use_up_the_numbers_of_their_tenant() {
    let mut home = pushed(json!({ "mem_storage": true }));
    let stored_number = home.keeper.catalog.tenant.number;
    home.keeper.catalog.transient_number = u32::MAX - 1;
    for _ in 0..3 {
        home.ask("CONSUMER.CREATE.S", &json!({ "config": { "mem_storage": true } }));
    }
    assert_eq!(home.ask("CONSUMER.NAMES.S", &json!({}))["total"], 4);
    assert_eq!(FIRST.got(&FIRST.listen(&mut home)), ["a", "b"]);
    assert_eq!(home.keeper.catalog.tenant.number, stored_number);
}

#[test]
fn other_push_consumers_continue_after_a_restart() {
    for (retention, settings) in [
        ("limits", json!({})),
        ("limits", json!({ "idle_heartbeat": SECOND_NS })),
        ("limits", json!({ "durable_name": "c" })),
        ("interest", json!({ "mem_storage": true })),
    ] {
        let mut home = Home { is_cold: true, ..Home::new() };
        home.create("S", json!({ "subjects": ["q.>"], "retention": retention }));
        configure(&mut home, "c", settings);
        publish(&mut home, "a");
        FIRST.listen(&mut home);
        home.restart();
        publish(&mut home, "b");
        assert_eq!(announced(&mut home), ["+out"]);
        assert_eq!(FIRST.got(&FIRST.listen(&mut home)), ["b"]);
    }
}

#[test]
fn a_listener_stays_after_a_failed_commit() {
    let mut home = pushed(json!({ "durable_name": "c" }));
    announced(&mut home);
    home.fails = Some(false);
    assert_eq!(FIRST.got(&FIRST.listen(&mut home)), ["a", "b"]);
    assert_eq!(announced(&mut home), ["+out"]);
}

#[test]
fn the_numbers_of_listeners_and_of_consumers_with_one_subject_are_limited() {
    let mut home = pushed(json!({ "deliver_policy": "new" }));
    for token in 0..=TENANT_LISTENERS_MAX as u64 {
        let subject = if token <= PLAIN_LISTENERS_MAX as u64 { "out" } else { "unused" };
        Listener { token, subject, ..FIRST }.listen(&mut home);
    }
    assert_eq!(home.keeper.listeners.len(), TENANT_LISTENERS_MAX);
    assert_eq!(publish(&mut home, "c").iter().filter(|answer| answer.is_delivery).count(), PLAIN_LISTENERS_MAX);
    assert_eq!(home.ask("INFO", &json!({}))["api"]["errors"], 2);

    let mut home = log();
    home.keeper.quota.consumers = u32::MAX;
    let numbers = 0..=SUBJECT_CONSUMERS_MAX;
    let errors = numbers.map(|number| configure(&mut home, &number.to_string(), json!({}))["error"]["err_code"].take());
    assert_eq!(errors.filter(|error| !error.is_null()).collect::<Vec<_>>(), [10026]);
}
