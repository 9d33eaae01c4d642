//! Updates with a merge patch.

use super::queues::queue;
use super::*;

fn patch(home: &mut Home, request: &str, body: &Value) -> Value {
    let answers = home.send(&format!("$JS.API.{request}"), "NATS/1.0\r\nGlocal-Merge: true\r\n\r\n", &body.to_string());
    serde_json::from_slice(&answers[0].payload).unwrap()
}

#[test]
fn a_patch_of_a_stream_changes_only_what_it_names() {
    let mut home = Home { is_cold: true, ..Home::new() };
    home.create("S", json!({ "subjects": ["s.>"], "max_bytes": 9999, "metadata": { "a": "1", "b": "2" } }));
    for _ in 0..3 {
        home.publish("s.1", "");
    }
    let change = json!({ "max_msgs": 1, "max_age": 60_000_000_000_u64, "metadata": { "a": null, "c": "3" } });
    let info = patch(&mut home, "STREAM.UPDATE.S", &change);
    assert_eq!(info["state"]["messages"], 1, "{info}");
    assert_eq!(info["config"]["subjects"], json!(["s.>"]));
    assert_eq!(info["config"]["max_bytes"], 9999);
    assert_eq!(["a", "b", "c"].map(|key| info["config"]["metadata"][key].as_str()), [None, Some("2"), Some("3")]);

    assert_eq!(patch(&mut home, "STREAM.UPDATE.S", &json!({ "max_bytes": null }))["config"]["max_bytes"], -1);
    assert_eq!(patch(&mut home, "STREAM.UPDATE.S", &json!({ "name": "T" }))["error"]["err_code"], 10056);
    assert_eq!(patch(&mut home, "STREAM.UPDATE.S", &json!({ "republish": {} }))["error"]["err_code"], 10052);
    assert_eq!(patch(&mut home, "STREAM.UPDATE.S", &json!([1]))["error"]["err_code"], 10025);
    assert_eq!(patch(&mut home, "STREAM.UPDATE.T", &json!({}))["error"]["code"], 404);
}

#[test]
fn a_patch_of_a_consumer_changes_only_what_it_names_and_creates_none() {
    let mut home = queue(json!({ "max_deliver": 3, "description": "old" }));
    let change = json!({ "config": { "max_ack_pending": 7, "description": null } });
    let config = &patch(&mut home, "CONSUMER.CREATE.Q.w", &change)["config"];
    assert_eq!(
        [&config["max_deliver"], &config["max_ack_pending"], &config["description"]],
        [&json!(3), &json!(7), &Value::Null]
    );
    assert_eq!(patch(&mut home, "CONSUMER.CREATE.Q.other", &change)["error"]["err_code"], 10014);
}

#[test]
fn an_update_changes_the_order_by_its_setting_or_by_its_metadata() {
    const SETTING: &str = "max_ack_pending_per_subject";
    let metadata = |max: &str| json!({ "glocal.max_ack_pending_per_subject": max });
    for (is_patch, mut config, expected) in [
        (true, json!({ SETTING: 0 }), Value::Null),
        (true, json!({ SETTING: null }), Value::Null),
        (true, json!({ "max_deliver": 3 }), json!(1)),
        (false, json!({ SETTING: 2, "metadata": metadata("1") }), json!(2)),
        (false, json!({ SETTING: 1, "metadata": metadata("3") }), json!(3)),
        (false, json!({ "metadata": metadata("1") }), json!(1)),
    ] {
        let mut home = Home::new();
        home.create("S", json!({}));
        let ordered = json!({ "durable_name": "c", "ack_policy": "explicit", "metadata": metadata("1") });
        home.ask("CONSUMER.CREATE.S.c", &json!({ "config": ordered }));
        config["durable_name"] = "c".into();
        config["ack_policy"] = "explicit".into();
        let body = json!({ "config": config });
        let request = "CONSUMER.CREATE.S.c";
        let answer = if is_patch { patch(&mut home, request, &body) } else { home.ask(request, &body) };
        assert_eq!((&answer["error"], &answer["config"][SETTING]), (&Value::Null, &expected), "{body}");
    }
}
