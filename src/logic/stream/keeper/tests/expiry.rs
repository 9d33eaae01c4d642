//! Times to live, and the markers that expired subjects leave.

use super::*;

const SECOND_NS: u64 = 1_000_000_000;
const MARKER: &str = "NATS/1.0\r\nNats-Marker-Reason: MaxAge\r\nNats-TTL: 3s\r\nNats-Rollup: sub\r\n\r\n";

fn stream(mut config: Value) -> Home {
    let mut home = Home { is_cold: true, ..Home::new() };
    config["subjects"] = json!(["s.*"]);
    config["allow_msg_ttl"] = true.into();
    config["first_seq"] = 62.into();
    home.create("S", config);
    home
}

/// Returns all stored messages.
fn stored(home: &Home) -> Vec<crate::rows::Stored> {
    let rows = home.rows.iter().filter(|(key, _)| key.kind == Kind::Message);
    rows.map(|(_, value)| crate::rows::Stored::decode(value).unwrap()).collect()
}

fn subjects(home: &Home) -> Vec<String> {
    stored(home).iter().map(|message| message.subject.to_string()).collect()
}

#[test]
fn each_message_ends_at_its_own_time_also_after_a_restart() {
    for has_schedules in [false, true] {
        let mut home = stream(json!({ "allow_msg_schedules": has_schedules }));
        for (subject, ttl) in [("s.late", "1m"), ("s.stays", ""), ("s.early", "2"), ("s.deleted", "1s")] {
            home.publish_with(subject, &format!("Nats-TTL: {ttl}"), "");
        }
        home.ask("STREAM.PURGE.S", &json!({ "filter": "s.deleted" }));
        home.pass(1999);
        assert_eq!(subjects(&home), ["s.late", "s.stays", "s.early"]);
        home.pass(1);
        assert_eq!(subjects(&home), ["s.late", "s.stays"]);
        home.restart();
        home.fails = Some(false);
        home.pass(58_000);
        assert_eq!(subjects(&home), ["s.stays"]);
    }
}

#[test]
fn limits_and_interest_delete_such_messages_but_spare_schedules() {
    for mut config in [json!({ "max_msgs": 1 }), json!({ "max_age": SECOND_NS }), json!({ "retention": "interest" })] {
        config["allow_msg_schedules"] = true.into();
        let mut home = stream(config.clone());
        home.publish_with("s.plan", "Nats-Schedule: @every 1h\r\nNats-Schedule-Target: s.tick", "");
        home.publish_with("s.first", "Nats-TTL: 1h", "");
        home.restart();
        home.pass(1000);
        home.publish("s.second", "");
        assert_eq!(subjects(&home)[0], "s.plan", "{config}");
        assert!(!subjects(&home).contains(&"s.first".to_owned()), "{config}");
    }
}

#[test]
fn never_outlasts_the_maximum_age_but_not_the_other_limits() {
    let mut home = stream(json!({ "max_age": SECOND_NS, "max_msgs": 3, "allow_msg_schedules": true }));
    home.publish_with("s.never", "Nats-TTL: never", "");
    home.publish_with("s.plan", "Nats-Schedule: @every 1h\r\nNats-Schedule-Target: s.tick", "");
    home.publish("s.plain", "");
    home.pass(1000);
    home.restart();
    home.pass(1000);
    assert_eq!(subjects(&home), ["s.never", "s.plan"]);
    home.publish("s.a", "");
    home.publish("s.b", "");
    assert_eq!(subjects(&home), ["s.plan", "s.a", "s.b"]);
    home.pass(1000);
    assert_eq!(subjects(&home), ["s.plan"]);
}

#[test]
fn the_last_message_of_a_subject_leaves_one_marker() {
    for (mut config, header) in [(json!({ "max_age": 4 * SECOND_NS }), ""), (json!({}), "Nats-TTL: 4")] {
        config["subject_delete_marker_ttl"] = (3 * SECOND_NS).into();
        let mut home = stream(config);
        home.publish_with("s.a", header, "old");
        home.publish_with("s.purged", &format!("KV-Operation: PURGE\r\n{header}"), "");
        home.pass(1000);
        home.publish_with("s.a", header, "last");
        home.pass(3000);
        assert_eq!(stored(&home).iter().map(|message| &message.payload).collect::<Vec<_>>(), ["last"]);
        home.restart();
        home.pass(3999);
        let [marker] = &stored(&home)[..] else { panic!("{:?}", stored(&home)) };
        assert_eq!((&*marker.subject, &marker.headers[..], marker.payload.len()), ("s.a", MARKER.as_bytes(), 0));
        home.pass(1);
        assert_eq!(home.count("S"), 0);
    }
}

#[test]
fn a_message_with_history_lives_as_long_as_a_marker() {
    for (history, header) in [(1, "Nats-TTL: 1s"), (2, "Nats-TTL: 3")] {
        let mut home = stream(json!({ "subject_delete_marker_ttl": 3 * SECOND_NS, "max_msgs_per_subject": history }));
        home.publish_with("s.a", "Nats-TTL: 1s", "value");
        assert_eq!(stored(&home)[0].headers, format!("NATS/1.0\r\n{header}\r\n\r\n"));
        home.pass(2999);
        assert_eq!(stored(&home)[0].payload.is_empty(), history == 1);
    }
}

#[test]
fn a_marker_fits_into_a_full_stream_and_is_counted_if_the_disk_is_full() {
    for is_full in [false, true] {
        let mut home = stream(json!({ "subject_delete_marker_ttl": SECOND_NS, "max_msgs": 1, "discard": "new" }));
        home.publish_with("s.a", "Nats-TTL: 1s", "");
        home.keeper.quota.bytes = 0;
        home.keeper.is_full = is_full;
        home.pass(1000);
        assert_eq!((home.count("S"), home.keeper.lost.refused), (u64::from(!is_full), u64::from(is_full)));
    }
}

#[test]
fn a_schedule_passes_a_time_to_live_to_its_messages() {
    let mut home = stream(json!({ "allow_msg_schedules": true }));
    let schedule = "Nats-Schedule: @every 5s\r\nNats-Schedule-Target: s.tick";
    for (header, number) in [("Nats-TTL: 1s", 10165), ("Nats-Schedule-TTL: soon", 10191)] {
        assert_eq!(home.publish_with("s.plan", &format!("{schedule}\r\n{header}"), "")["error"]["err_code"], number);
    }
    home.publish_with("s.plan", &format!("{schedule}\r\nNats-Schedule-TTL: 2s"), "");
    home.pass(6999);
    assert_eq!(subjects(&home), ["s.plan", "s.tick"]);
    let cancel = "Nats-Schedule-Next: purge\r\nNats-Scheduler: s.tick";
    assert_eq!(home.publish_with("s.other", cancel, "")["error"]["err_code"], 10212);
    home.pass(1);
    assert_eq!(subjects(&home), ["s.plan"]);
}

#[test]
fn a_time_to_live_begins_again_when_the_clock_goes_back() {
    let mut home = stream(json!({ "allow_msg_schedules": true }));
    home.start_ns += 3600 * SECOND_NS;
    home.publish_with("s.a", "Nats-TTL: 2s", "");
    home.start_ns -= 3600 * SECOND_NS;
    assert_eq!(home.count("S"), 1);
    home.pass(2000);
    assert_eq!(home.count("S"), 0);
}

#[test]
fn settings_and_headers_are_checked() {
    let mut home = stream(json!({}));
    assert_eq!(home.publish_with("s.a", "Nats-TTL: 10ms", "")["error"]["err_code"], 10165);
    for (mut config, reason) in [
        (json!({}), "can not be disabled"),
        (json!({ "subject_delete_marker_ttl": -1 }), "negative"),
        (json!({ "subject_delete_marker_ttl": 1 }), "at least 1 second"),
        (json!({ "subject_delete_marker_ttl": SECOND_NS, "deny_purge": true }), "purge permission"),
    ] {
        config["name"] = "S".into();
        let answer = home.ask("STREAM.UPDATE.S", &config);
        assert!(answer["error"]["description"].as_str().is_some_and(|text| text.contains(reason)), "{answer}");
    }
    let answer = home.ask("STREAM.UPDATE.S", &json!({ "name": "S", "subject_delete_marker_ttl": SECOND_NS }));
    assert_eq!([&answer["config"]["allow_msg_ttl"], &answer["config"]["allow_rollup_hdrs"]], [true, true]);
    assert!(answer["config"]["metadata"].is_null());
}
