//! Streams whose subjects begin with a wildcard.

use super::*;

fn create(home: &mut Home, name: &str, subjects: &[&str]) -> Value {
    home.ask(&format!("STREAM.CREATE.{name}"), &json!({ "name": name, "subjects": subjects }))["error"]["err_code"]
        .clone()
}

#[test]
fn a_leading_wildcard_takes_the_names_of_clients_and_no_others() {
    let mut home = Home::new();
    assert_eq!(create(&mut home, "KV_b", &["$KV.b.>"]), Value::Null);
    assert_eq!(create(&mut home, "S", &["*.telemetry", "*.*.temp"]), Value::Null);
    assert_eq!(create(&mut home, "later", &["$O.b.>", "advisory.>", "orders.new"]), Value::Null);
    assert_eq!(create(&mut home, "orders", &["hall.>"]), 10065);

    let id = |name| home.keeper.catalog.stream_id(name).ok();
    let [bucket, wide, later] = ["KV_b", "S", "later"].map(id);
    for (name, stream) in [
        ("press-7.telemetry", wide),
        ("hall.7.temp", wide),
        ("orders.telemetry", wide),
        ("orders.new", later),
        ("$KV.b.temp", bucket),
        ("advisory.telemetry", later),
        ("$KV.other.temp", None),
        ("$MQTT.retained.temp", None),
        ("$JS.EVENT.temp", None),
        ("_INBOX.telemetry", None),
        ("inbox.hq.temp", None),
        ("%24aws.telemetry", None),
    ] {
        assert_eq!(home.keeper.stream_for(name), stream, "{name}");
    }
    assert_eq!(home.ask("STREAM.NAMES", &json!({ "subject": "$KV.b.temp" }))["streams"], json!(["KV_b"]));
    assert_eq!(home.ask("STREAM.NAMES", &json!({ "subject": "press-7.telemetry" }))["streams"], json!(["S"]));
}
