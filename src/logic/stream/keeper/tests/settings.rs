//! Settings and headers work, are refused, or are named in the answer.

use super::*;

fn consumer(home: &mut Home, mut config: Value) -> Value {
    config["durable_name"] = "c".into();
    config["ack_policy"] = "explicit".into();
    home.ask("CONSUMER.CREATE.S.c", &json!({ "config": config }))
}

fn ignored(answer: &Value) -> &Value {
    &answer["config"]["metadata"]["glocal.ignored"]
}

#[test]
fn settings_without_effect_are_named_and_can_be_sent_back() {
    let mut home = Home::new();
    let config = json!({ "name": "S", "storage": "memory", "novelty": 1, "unused": false, "metadata": {} });
    assert_eq!(ignored(&home.ask("STREAM.CREATE.S", &config)), "storage, novelty");
    let info = home.ask("STREAM.INFO.S", &json!({}));
    assert_eq!(ignored(&info), "storage");
    assert_eq!(home.ask("STREAM.CREATE.S", &info["config"])["config"], info["config"]);

    let answer =
        consumer(&mut home, json!({ "replay_policy": "original", "novelty": true, "priority_policy": "none" }));
    assert_eq!(ignored(&answer), "replay_policy, novelty");
    let again = home.ask("CONSUMER.CREATE.S.c", &json!({ "config": answer["config"], "action": "create" }));
    assert_eq!(ignored(&again), "replay_policy");
    assert!(ignored(&consumer(&mut home, json!({}))).is_null());
}

#[test]
fn a_misspelt_key_is_named_also_in_the_metadata_and_with_the_value_none() {
    let mut home = Home::new();
    let metadata = json!({ "glocal.sync": "none", "glocal.sender": "true", "owner": "alice" });
    let config = json!({ "name": "S", "compression": "none", "compresion": "none", "metadata": metadata });
    assert_eq!(ignored(&home.ask("STREAM.CREATE.S", &config)), "compresion, glocal.sync");
    let metadata = json!({ "glocal.sync": "none", "glocal.synch": "none", "Glocal.Sync": "none", "glocalize": "" });
    let answer = consumer(&mut home, json!({ "sync": "none", "description": "none", "metadata": metadata }));
    assert_eq!(ignored(&answer), "sync, Glocal.Sync, glocal.synch");
}

#[test]
fn settings_that_results_depend_on_are_refused() {
    let mut home = Home::new();
    let owned = home.ask("STREAM.CREATE.S", &json!({ "name": "S", "template_owner": "t" }));
    assert_eq!(owned["error"]["description"], "the setting 'template_owner' is not supported");
    home.create("S", json!({ "persist_mode": "default" }));
    consumer(&mut home, json!({}));
    assert!(
        home.send("$JS.API.CONSUMER.MSG.NEXT.S.c", "", r#"{"min_pending":5}"#)[0].headers.starts_with(b"NATS/1.0 400")
    );
}

#[test]
fn a_request_for_an_unknown_api_level_is_refused() {
    let mut home = Home::new();
    home.create("S", json!({}));
    consumer(&mut home, json!({}));
    let mut ask = |request: &str, level: &str| {
        let headers = format!("NATS/1.0\r\nNats-Required-Api-Level: {level}\r\n\r\n");
        let answer = home.send(&format!("$JS.API.{request}"), headers, "").remove(0);
        String::from_utf8([answer.headers, answer.payload].concat()).unwrap()
    };
    assert!(!ask("STREAM.INFO.S", "2").contains("error"));
    assert!(ask("STREAM.DELETE.S", "99").contains("10185") && ask("STREAM.DELETE.S", "x").contains("10185"));
    assert!(ask("DIRECT.GET.S.S", "99").starts_with("NATS/1.0 412"));
    assert!(ask("CONSUMER.MSG.NEXT.S.c", "99").starts_with("NATS/1.0 412"));
}

#[test]
fn consumer_limits_are_defaults_and_bounds() {
    let mut home = Home::new();
    let hour_ns = 3_600_000_000_000_u64;
    home.create("S", json!({ "consumer_limits": { "max_ack_pending": 5, "inactive_threshold": hour_ns } }));
    assert_eq!(consumer(&mut home, json!({ "max_ack_pending": 6 }))["error"]["err_code"], 10121);
    assert_eq!(consumer(&mut home, json!({ "inactive_threshold": hour_ns + 1 }))["error"]["err_code"], 10153);
    let mut pedantic = |config: Value| home.ask("CONSUMER.CREATE.S.c", &json!({ "config": config, "pedantic": true }));
    assert_eq!(pedantic(json!({ "max_ack_pending": 5 }))["error"]["err_code"], 10157);
    assert_eq!(pedantic(json!({ "inactive_threshold": hour_ns }))["error"]["err_code"], 10157);
    let config = &consumer(&mut home, json!({}))["config"];
    assert_eq!([&config["max_ack_pending"], &config["inactive_threshold"]], [5, hour_ns]);
    let lowered = home.ask("STREAM.UPDATE.S", &json!({ "name": "S", "consumer_limits": { "max_ack_pending": 4 } }));
    assert_eq!(lowered["error"]["description"], "consumer 'c': consumer max ack pending exceeds system limit of 4");
}

#[test]
fn each_delivery_may_have_its_own_backoff() {
    let mut home = Home::new();
    home.create("S", json!({}));
    assert_eq!(consumer(&mut home, json!({ "backoff": [1, 2, 3], "max_deliver": 3 }))["name"], "c");
}

#[test]
fn only_a_cell_accepts_replicas_and_a_stream_keeps_them_after_a_move() {
    let mut home = Home::new();
    let config = |replicas| json!({ "name": "R", "num_replicas": replicas });
    assert_eq!(home.ask("STREAM.CREATE.R", &config(3))["error"]["err_code"], 10074);
    home.keeper.quota.is_replicated = true;
    assert_eq!(home.ask("STREAM.CREATE.R", &config(3))["config"]["num_replicas"], 3);
    home.keeper.quota.is_replicated = false;
    assert_eq!(home.ask("STREAM.UPDATE.R", &config(3))["config"]["num_replicas"], 3);
    assert_eq!(home.ask("STREAM.UPDATE.R", &config(5))["error"]["err_code"], 10074);
}

#[test]
fn settings_that_are_lowered_raised_or_overridden_are_named() {
    const SECOND_NS: u64 = 1_000_000_000;
    for (config, names) in [
        (json!({ "max_ack_pending": 20_000, "max_waiting": 10_000 }), json!("max_ack_pending, max_waiting")),
        (json!({ "max_ack_pending": -1, "max_waiting": -1 }), json!("max_ack_pending")),
        (json!({ "max_ack_pending": 16_384, "max_waiting": 4096, "ack_wait": 10_000_000 }), Value::Null),
        (json!({ "ack_wait": 1000 }), json!("ack_wait")),
        (json!({ "ack_wait": SECOND_NS, "backoff": [2 * SECOND_NS, 5] }), json!("backoff, ack_wait")),
    ] {
        let mut home = Home::new();
        home.create("S", json!({}));
        assert_eq!(*ignored(&consumer(&mut home, config.clone())), names, "{config}");
        assert_eq!(*ignored(&consumer(&mut home, config.clone())), names, "a worker sends it at each start");
    }

    let mut home = Home::new();
    let limits = json!({ "max_ack_pending": 20_000 });
    let config = json!({ "name": "S", "consumer_limits": limits, "subject_delete_marker_ttl": 1_500_000_000 });
    assert_eq!(ignored(&home.ask("STREAM.CREATE.S", &config)), "consumer_limits, subject_delete_marker_ttl");
    consumer(&mut home, json!({}));
    assert_eq!(ignored(&consumer(&mut home, json!({ "pause_until": "2099-01-01T00:00:00Z" }))), "pause_until");
    home.create("U", json!({}));
    let sealed = json!({ "name": "U", "sealed": true, "max_age": 600 * SECOND_NS });
    assert_eq!(ignored(&home.ask("STREAM.UPDATE.U", &sealed)), "max_age");
}
