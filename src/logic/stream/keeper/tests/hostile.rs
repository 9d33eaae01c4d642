//! Agents that lack rights, exceed limits or send nonsense.

use glocal_core::limits::*;
use glocal_core::mesh::routes::BrokerIndex;
use proptest::prelude::*;

use super::queues::{info, queue};
use super::*;
use crate::limits::*;

/// Rights of an agent that may neither read nor write `q.secret`.
pub(super) struct Restricted {
    pub(super) is_own: bool,
}

impl Permissions for Restricted {
    fn is_own(&self) -> bool {
        self.is_own
    }

    fn may_read(&self, filter: &RawFilter) -> bool {
        !filter.overlaps(&RawFilter::parse(b"q.secret").unwrap())
    }

    fn may_write(&self, name: RawName<'_>) -> bool {
        name.as_str() != "q.secret"
    }
}

#[test]
fn no_agent_reads_or_writes_through_a_stream_against_its_rules() {
    let mut home = queue(json!({}));
    let mut config = json!({ "name": "Q", "subjects": ["q.>"], "retention": "workqueue", "allow_msg_schedules": true });
    home.ask("STREAM.UPDATE.Q", &config);
    (0..2).for_each(|_| _ = home.publish("q.secret", "secret"));
    home.publish_with("dead", "Glocal-Dead-Subject: q.secret", "");
    let delivery = home.pull("Q", "w", 1).remove(0);
    home.permissions = Arc::new(Restricted { is_own: true });
    config["subjects"] = json!(["q.open"]);
    for (request, body) in [
        ("STREAM.MSG.GET.Q", json!({ "seq": 1 })),
        ("STREAM.INFO.Q", json!({ "subjects_filter": ">" })),
        ("STREAM.UPDATE.Q", config.clone()),
        ("STREAM.REDRIVE.DEAD", json!({})),
        ("CONSUMER.CREATE.Q.c", json!({ "config": { "ack_policy": "explicit" } })),
        ("CONSUMER.CREATE.Q.w", json!({ "config": { "ack_policy": "explicit", "filter_subject": "q.open" } })),
        ("CONSUMER.CREATE.DEAD.c", json!({ "config": { "metadata": { "glocal.dead_letter": "q.secret" } } })),
        ("CONSUMER.RESET.Q.w", json!({})),
    ] {
        assert_eq!(home.ask(request, &body)["error"]["code"], 403, "{request}");
    }
    for header in [
        "Glocal-Dead-Subject: q.secret",
        "Nats-Schedule: @every 1s\r\nNats-Schedule-Target: q.secret",
        "Nats-Schedule-Next: purge\r\nNats-Scheduler: q.secret",
    ] {
        assert_eq!(home.publish_with("q.open", header, "")["error"]["code"], 403, "{header}");
    }
    assert!(home.send("$JS.API.DIRECT.GET.Q.q.secret", "", "").iter().all(|answer| answer.payload.is_empty()));
    assert!(home.pull("Q", "w", 1).is_empty() && !home.ack(&delivery, ""));
    // The stream loses the subject, and keeps its messages.
    let restricted = std::mem::replace(&mut home.permissions, Arc::new(All));
    home.ask("STREAM.UPDATE.Q", &config);
    home.permissions = restricted;
    assert!(home.pull("Q", "w", 1).is_empty());
    home.permissions = Arc::new(Restricted { is_own: false });
    assert_eq!(home.ask("USAGE", &json!({}))["error"]["code"], 403);
    assert!(!home.ack(&delivery, ""));
    assert_eq!(home.publish("q.open", "under a grant"), 3);
}

#[test]
fn a_refusal_for_the_quota_names_the_dead_letters_only_to_the_tenant() {
    let mut home = queue(json!({ "metadata": { "glocal.dead_letter": "dead" } }));
    home.publish("dead", "letter");
    home.keeper.quota.bytes = 50;
    let mut description = |permissions: Arc<dyn Permissions>| {
        home.permissions = permissions;
        home.publish_with("q", "", "job")["error"]["description"].clone()
    };
    let plain = "resource limits exceeded for account";
    assert_eq!(description(Arc::new(All)), format!("{plain}: the stream of dead letters 'DEAD' uses 40 of 50 bytes"));
    assert_eq!(description(Arc::new(Restricted { is_own: false })), plain);
}

#[test]
fn without_memory_ids_are_refused_and_the_queue_still_drains() {
    let mut home = queue(json!({}));
    home.keeper.memory_bytes_max = 20_000;
    let mut publish = |id: u32| home.publish_with("q", &format!("Nats-Msg-Id: {id}"), "");
    let stored = (0..999).take_while(|id| publish(*id)["error"].is_null()).count();
    assert_eq!((&publish(999)["error"]["err_code"], &publish(0)["duplicate"]), (&json!(10028), &json!(true)));
    assert_eq!(home.ask("STREAM.CREATE.Z", &json!({ "name": "Z" }))["error"]["err_code"], 10028);
    let mut done = 0;
    while done < stored {
        let messages = home.pull("Q", "w", 999);
        assert!((1..50).contains(&messages.len()));
        done += messages.iter().filter(|message| home.ack(message, "")).count();
    }
    home.pass(120_000);
    assert!(home.publish_with("q", "Nats-Msg-Id: 999", "")["error"].is_null());
}

#[test]
fn dead_letters_exceed_the_quota_only_by_their_reserve() {
    let mut home = queue(json!({ "max_deliver": 1, "metadata": { "glocal.dead_letter": "dead" } }));
    let count = DEAD_LETTER_RESERVE_BYTES / 1_000_000;
    (0..count).for_each(|_| _ = home.publish("q", &"x".repeat(1_000_000)));
    let messages = home.pull("Q", "w", 2);
    for (message, quota, dead) in [(&messages[0], 1_000_000, Value::Null), (&messages[1], 0, json!(1))] {
        home.keeper.quota.bytes = quota;
        assert!(home.ack(message, "-NAK"));
        assert_eq!((&info(&mut home)["num_dead"], &home.ask("USAGE", &json!({}))["messages"]), (&dead, &json!(count)));
    }
}

#[test]
fn on_a_full_disk_nothing_new_is_stored_and_the_queue_still_drains() {
    let mut home = queue(json!({}));
    home.publish("q", "job");
    home.keeper.is_full = true;
    assert_eq!(home.publish_with("q", "", "")["error"]["err_code"], 10047);
    assert_eq!(home.ask("STREAM.CREATE.Z", &json!({ "name": "Z" }))["error"]["err_code"], 10047);
    assert_eq!(home.ask("CONSUMER.CREATE.DEAD", &json!({}))["error"]["err_code"], 10047);
    let job = home.pull("Q", "w", 1).remove(0);
    assert!(home.ack(&job, ""));
}

/// Decides many operations without commits between them.
fn flood(home: &mut Home, count: usize, subject: impl Fn(usize) -> String, payload: &'static str) {
    for number in 0..count {
        let reply = Some(Address { inbox: Arc::from("_INBOX.flood"), origin: BrokerIndex(1), token: 2 });
        let subject = subject(number).into();
        let permissions = Arc::new(All);
        let operation =
            Operation { subject, headers: Bytes::new(), payload: payload.into(), reply, permissions, mqtt: None };
        loop {
            match home.keeper.step(Some(&operation), home.now()) {
                Step::Missing(range) => home.read(range),
                Step::Decided => break,
                _ => {}
            }
        }
    }
    home.run(None);
}

#[test]
fn long_work_takes_short_steps_and_bounded_memory() {
    let mut home = queue(json!({ "max_deliver": 1, "ack_wait": 1 }));
    flood(&mut home, DEAD_MESSAGES_MAX + 9, |number| format!("q.{number:0450}"), "");
    home.restart();
    home.largest_step = 0;
    home.send("$JS.API.CONSUMER.MSG.NEXT.Q.w", "", "99999");
    home.pass(20 * LEASE_MS_MIN);
    assert_eq!(info(&mut home)["num_dead"], DEAD_MESSAGES_MAX);
    let listed = home.ask("STREAM.INFO.Q", &json!({ "subjects_filter": ">" }));
    assert_eq!(listed["error"]["description"], "too many subjects match: use a narrower filter");
    assert_eq!(home.ask("STREAM.PURGE.Q", &json!({ "keep": 9 }))["purged"], DEAD_MESSAGES_MAX);
    assert!(home.largest_step < COMMIT_BYTES_MAX / 4, "{}", home.largest_step);
    home.pass(2 * ROW_CACHE_MS);
    assert!(home.keeper.cache.is_empty() && home.keeper.wakes_at().is_none());
}

#[test]
fn a_consumer_holds_a_limited_number_of_messages() {
    let mut home = queue(json!({ "max_ack_pending_per_subject": 1 }));
    flood(&mut home, usize::try_from(ACK_PENDING_MAX).unwrap() + 1, |_| "q.busy".to_owned(), "busy");
    home.publish("q.other", "other");
    let first = home.pull("Q", "w", 9);
    assert_eq!(payloads(&first), ["busy"]);
    home.ack(&first[0], "");
    assert_eq!(payloads(&home.pull("Q", "w", 9)), ["busy", "other"]);
}

#[test]
fn filters_pulls_and_heartbeats_have_limits() {
    let mut home = Home::new();
    let subjects = |first: &str| (0..CONFIG_FILTERS_MAX).map(|number| format!("{first}.{number}")).collect::<Vec<_>>();
    home.create("S", json!({ "subjects": ["s.*"] }));
    home.create("A", json!({ "subjects": subjects("a") }));
    let refused = home.ask("STREAM.CREATE.B", &json!({ "name": "B", "subjects": subjects("b") }));
    assert_eq!(refused["error"]["description"], "all streams together have at most 160 subjects");
    let plain = json!({ "config": { "max_waiting": 99_999 } });
    (0..5).for_each(|number| _ = home.ask(&format!("CONSUMER.CREATE.S.{number}"), &plain));
    home.send("$JS.API.CONSUMER.MSG.NEXT.S.0", "", r#"{"expires":1000000000,"idle_heartbeat":1}"#);
    assert_eq!(home.pass(1000).len() as u64, 1000 / HEARTBEAT_MS_MIN);
    flood(&mut home, TENANT_PULLS_MAX + 9, |number| format!("$JS.API.CONSUMER.MSG.NEXT.S.{}", number % 5), "1");
    assert_eq!(home.keeper.catalog.pulls, TENANT_PULLS_MAX);
    let wide = json!({ "config": { "filter_subjects": subjects("s") } });
    let created = (0..99).take_while(|_| home.ask("CONSUMER.CREATE.S", &wide)["error"].is_null()).count();
    assert_eq!(created, (CONSUMER_FILTERS_MAX - 5) / CONFIG_FILTERS_MAX);
}

fn word(words: &'static str) -> impl Strategy<Value = &'static str> {
    prop::sample::select(words.split_whitespace().collect::<Vec<_>>())
}

/// Returns subject, headers and payload, made of the API's own words with extreme values.
fn nonsense() -> impl Strategy<Value = (String, String, String)> {
    let request = word(
        "STREAM.CREATE.S STREAM.UPDATE.S STREAM.UPDATE.S STREAM.INFO.S STREAM.LIST STREAM.PURGE.S STREAM.MSG.GET.S STREAM.MSG.DELETE.S
         STREAM.REDRIVE.S STREAM.DELETE.S DIRECT.GET.S CONSUMER.CREATE.S.c CONSUMER.CREATE.S.c CONSUMER.CREATE.S CONSUMER.LIST.S
         CONSUMER.MSG.NEXT.S.c CONSUMER.MSG.NEXT.S.c CONSUMER.RESET.S.c CONSUMER.PAUSE.S.c CONSUMER.DEAD.S.c CONSUMER.REDRIVE.S.c
         CONSUMER.DELETE.S.c METRICS ä",
    );
    let key = word(
        "seq keep offset batch expires max_bytes max_age max_msgs max_msgs_per_subject first_seq duplicate_window opt_start_seq
         ack_wait max_deliver max_ack_pending max_ack_pending_per_subject inactive_threshold delay up_to_seq subject_delete_marker_ttl",
    );
    let number = word("0 1 2 -1 200000000 4503599627370496 9223372036854775807 18446744073709551615");
    let other = word(
        r#""retention":"interest" "discard":"new" "sealed":true "ack_policy":"all" "ack_policy":"explicit" "filter_subject":"s.a"
           "deliver_policy":"by_start_sequence" "deliver_policy":"last" "pause_until":"9999-01-01T00:00:00Z" "filter":"s.a"
           "deleted_details":true "subjects_filter":">" "last_by_subj":"s.a" "next_by_subj":"s.*" "no_wait":true
           "deliver_policy":"last_per_subject","filter_subject":"s.*" "multi_last":["s.*"] "multi_last":["s.a","s.b"]"#,
    );
    let pair = prop_oneof![
        (key, number).prop_map(|(key, number)| format!("\"{key}\":{number}")),
        other.prop_map(str::to_owned)
    ];
    let body = prop::collection::vec(pair, 1..4).prop_map(|pairs| {
        let pairs = pairs.join(",");
        format!(r#"{{"name":"S","subjects":["s.*"],"allow_msg_schedules":true,"allow_msg_ttl":true,{pairs},"config":{{{pairs}}}}}"#)
    });
    let header = prop_oneof![
        "Nats-(Rollup|Msg-Id|Expected-Last-Subject-Sequence|Expected-Last-Msg-Id): (sub|all|0|1)",
        "Nats-Schedule: (@every [12]s|@every 5000000h|@at (0001|9999)-01-01T00:00:00Z)\r\nNats-Schedule-Target: s\\.[ab]",
        "Nats-TTL: (1|never|18446744073709551615|5000000h)",
        ".*",
    ];
    prop_oneof![
        4 => (request, body).prop_map(|(request, body)| (format!("$JS.API.{request}"), String::new(), body)),
        3 => ("s\\.[abc*]", header.prop_map(|header| format!("NATS/1.0\r\n{header}\r\n\r\n")), ".*"),
        1 => word("+ACK +NXT -NAK +WPI +TERM").prop_map(|word| (String::new(), String::new(), word.to_owned())),
    ]
}

proptest! {
    #[test]
    fn no_request_causes_a_panic_or_inconsistent_rows(operations in prop::collection::vec(nonsense(), 1..40)) {
let mut home = Home { is_cold: true, ..Home::new() };
let mut reply = "$JS.ACK.S.c.0.1.0.0.0".to_owned();
        home.create("S", json!({ "subjects": ["s.*"], "allow_msg_schedules": true, "allow_msg_ttl": true, "first_seq": 62 }));
        for (subject, headers, payload) in operations {
            let answers = home.send(if subject.is_empty() { &reply } else { &subject }, &headers, &payload);
            reply = answers.into_iter().map(|answer| answer.reply).rfind(|reply| !reply.is_empty()).unwrap_or(reply);
            home.millis += 300;
        }
    }
}
