//! Mistakes in the bodies of requests that delete, and clients that refuse unknown keys of answers.

use super::*;

fn ask(home: &mut Home, request: &str, body: &str) -> Value {
    serde_json::from_slice(&home.send(&format!("$JS.API.{request}"), "", body)[0].payload).unwrap()
}

#[test]
fn a_mistake_in_a_body_never_widens_a_deletion() {
    let mut home = Home::new();
    home.create("S", json!({ "subjects": ["s.>"] }));
    home.publish("s.a", "");
    home.publish("s.b", "");
    ask(&mut home, "CONSUMER.CREATE.S.c", r#"{"stream_name":"S","config":{"durable_name":"c"}}"#);
    for (request, body, err_code) in [
        ("STREAM.PURGE.S", r#"{"subject":"s.a"}"#, 10025),
        ("STREAM.PURGE.S", r#"{"Filter":"s.a"}"#, 10025),
        ("STREAM.PURGE.S", r#"{"filtr":null}"#, 10025),
        ("STREAM.PURGE.S", r#"{"filter":"s.a","filter":null}"#, 10025),
        ("STREAM.PURGE.S", "[]", 10025),
        ("STREAM.MSG.DELETE.S", r#"{"seq":1,"filter":"s.b"}"#, 10025),
        ("CONSUMER.PAUSE.S.c", r#"{"until":"2030-01-01T00:00:00Z"}"#, 10025),
        ("CONSUMER.REDRIVE.S.c", r#"{"seq":1}"#, 10038),
        ("CONSUMER.DELETE.S.c", r#"{"seq":1}"#, 10038),
        ("STREAM.REDRIVE.S", r#"{"seq":1}"#, 10038),
        ("STREAM.DELETE.S", r#"{"seq":1}"#, 10038),
    ] {
        assert_eq!(ask(&mut home, request, body)["error"]["err_code"], err_code, "{request} {body}");
    }
    let state = &ask(&mut home, "STREAM.INFO.S", r#"{"of_a_later_client":1}"#)["state"];
    assert_eq!((&state["messages"], &state["consumer_count"]), (&json!(2), &json!(1)));

    assert_eq!(ask(&mut home, "STREAM.PURGE.S", r#"{"filter":"s.a","seq":null,"keep":null}"#)["purged"], 1);
    assert_eq!(ask(&mut home, "STREAM.MSG.DELETE.S", r#"{"seq":2,"no_erase":true}"#)["success"], true);
    assert_eq!(ask(&mut home, "STREAM.DELETE.S", "{ }")["success"], true);
}

#[test]
fn a_client_that_refuses_unknown_keys_gets_only_those_of_nats_server() {
    let mut home = Home::new();
    home.create("S", json!({}));
    home.create("M", json!({ "mirror": { "name": "S" } }));
    home.create("C", json!({ "sources": [{ "name": "S" }] }));
    let config =
        json!({ "durable_name": "c", "ack_policy": "explicit", "max_deliver": 1, "max_ack_pending_per_subject": 1 });
    home.ask("CONSUMER.CREATE.S.c", &json!({ "config": config }));
    home.publish("S", "");
    let job = home.pull("S", "c", 1).remove(0);
    home.ack(&job, "-NAK");
    for (request, added) in [
        ("STREAM.INFO.M", "/mirror/missed"),
        ("STREAM.INFO.C", "/sources/0/state"),
        ("STREAM.LIST", "/streams/1/mirror/site"),
        ("CONSUMER.INFO.S.c", "/num_dead"),
        ("CONSUMER.LIST.S", "/consumers/0/config/max_ack_pending_per_subject"),
    ] {
        for keys in ["all", "nats"] {
            let answers =
                home.send(&format!("$JS.API.{request}"), format!("NATS/1.0\r\nGlocal-Keys: {keys}\r\n\r\n"), "");
            let answer: Value = serde_json::from_slice(&answers[0].payload).unwrap();
            assert!(answer.pointer(added.rsplit_once('/').unwrap().0).is_some(), "{answer}");
            assert_eq!(answer.pointer(added).is_some(), keys == "all", "{answer}");
        }
    }
}
