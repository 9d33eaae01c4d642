//! Limits of streams: their updates, and how they meet the tenant's quota.

use super::*;

#[test]
fn a_lower_limit_deletes_nothing_with_discard_new() {
    for (key, max) in [("max_msgs", 10), ("max_bytes", 310)] {
        let mut home = Home::new();
        let mut config = json!({ "name": "Q", "subjects": ["q"], "retention": "workqueue", "discard": "new" });
        home.create("Q", config.clone());
        for _ in 0..100 {
            home.publish("q", "");
        }
        config[key] = max.into();
        assert_eq!(home.ask("STREAM.UPDATE.Q", &config)["state"]["messages"], 100);
        home.restart();
        assert_eq!(home.publish_with("q", "", "")["error"]["err_code"], 10077);
        assert_eq!(home.count("Q"), 100);
        config["discard"] = "old".into();
        assert_eq!(home.ask("STREAM.UPDATE.Q", &config)["state"]["messages"], 10);
    }
}

#[test]
fn a_full_stream_with_discard_new_still_replaces_the_message_of_a_subject() {
    let mut home = Home { is_cold: true, ..Home::new() };
    let mut config = json!({
        "name": "K", "subjects": ["k"], "discard": "new", "max_msgs_per_subject": 1, "max_bytes": 40, "allow_rollup_hdrs": true,
    });
    home.create("K", config.clone());
    home.publish("k", "one");
    assert_eq!(home.publish("k", "two"), 2);
    assert_eq!(home.publish_with("k", "", "three")["error"]["err_code"], 10077);
    config["max_bytes"] = 0.into();
    config["discard_new_per_subject"] = true.into();
    home.ask("STREAM.UPDATE.K", &config);
    assert_eq!(home.publish_with("k", "", "")["error"]["err_code"], 10077);
    assert_eq!(home.publish_with("k", "Nats-Rollup: sub", "")["seq"], 3);
}

#[test]
fn a_log_as_large_as_the_quota_deletes_its_oldest_messages() {
    for mut config in [json!({ "max_bytes": 1000 }), json!({ "max_msgs": 10 }), json!({ "max_msgs_per_subject": 10 })] {
        let mut home = Home::new();
        home.keeper.quota.bytes = 1000;
        config["subjects"] = json!(["log"]);
        home.create("LOG", config);
        home.create("OTHER", json!({ "subjects": ["other"] }));
        for number in 1..=30 {
            assert_eq!(home.publish("log", &"x".repeat(67)), number);
        }
        assert_eq!(home.ask("USAGE", &json!({}))["bytes"], 1000);
        assert_eq!(home.publish_with("other", "", "")["error"]["err_code"], 10002, "the quota deletes nothing");
    }
}

#[test]
fn larger_messages_take_a_tenant_at_most_one_message_above_its_quota() {
    let mut home = Home::new();
    home.keeper.quota.bytes = 100;
    home.create("S", json!({ "subjects": ["s"], "max_msgs": 2 }));
    home.publish("s", "");
    home.publish("s", "");
    assert_eq!(home.publish("s", &"x".repeat(500)), 3);
    assert_eq!(home.publish_with("s", "", &"x".repeat(500))["error"]["err_code"], 10002);
}

#[test]
fn only_a_new_or_raised_max_bytes_must_fit_the_quota() {
    let mut home = Home::new();
    home.create("S", json!({ "max_bytes": 2000 }));
    home.keeper.quota.bytes = 1000;
    for (request, name, max_bytes, error) in [
        ("CREATE", "Z", 1001, json!(10047)),
        ("UPDATE", "S", 2001, json!(10047)),
        ("CREATE", "S", 2000, Value::Null),
        ("UPDATE", "S", 1500, Value::Null),
    ] {
        let answer = home.ask(&format!("STREAM.{request}.{name}"), &json!({ "name": name, "max_bytes": max_bytes }));
        assert_eq!(answer["error"]["err_code"], error, "{answer}");
    }
}
