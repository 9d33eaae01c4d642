//! The bytes of requests and answers.

use glocal_engine::inquiry::Question;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::bundle::ReloadReport;
use super::edges::Edges;
use super::routes::Routes;
use super::status::{Revoked, Scope, Status};
use super::streams::{Action, Checked, Command, Exported, Interim};
use super::*;

/// Reads an answer into its struct, and returns what this release would send.
fn sent_again<T: Serialize + DeserializeOwned>(answer: &Value) -> String {
    encode(&T::deserialize(answer).unwrap())
}

#[track_caller]
fn assert_stays<T: Serialize + DeserializeOwned>(answer: &Value) {
    assert_eq!(sent_again::<T>(answer), answer.to_string());
}

/// Returns the state of a bridge with further fields.
fn edge(more: &Value) -> Value {
    let mut edge = json!({
        "name": "e", "peer": "b/b", "state": "up", "detail": "", "since_s": 1, "remote": "192.0.2.1:1", "dialled": true,
        "mode": "shared", "rtt_us": 2, "refused": 3, "dials": 4,
    });
    edge.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
    edge
}

#[test]
fn each_request_has_one_line() {
    let acme = || Some("acme".to_owned());
    let command =
        Command { action: Action::DeleteOrphans, tenant: None, key: Some("a\nb".to_owned()), other_store: false };
    let disconnect = Question::Disconnect { session: 7, run: None };
    for (line, request) in [
        ("status", Request::Status(None)),
        ("status acme", Request::Status(acme())),
        ("edges", Request::Edges(None)),
        ("edges acme", Request::Edges(acme())),
        ("routes", Request::Routes(None)),
        ("routes acme", Request::Routes(acme())),
        ("log 50", Request::Log(50)),
        ("page", Request::Page),
        ("reload", Request::Reload),
        (r#"ask acme {"ask":"brokers"}"#, Request::Ask(acme(), Question::Brokers)),
        (r#"ask * {"ask":"disconnect","session":7,"run":null}"#, Request::Ask(None, disconnect)),
        (r#"stream {"action":"delete_orphans","tenant":null,"key":"a\nb"}"#, Request::Stream(command)),
    ] {
        assert_eq!(request.to_string(), line);
        assert_eq!(format!("{line}\n").parse(), Ok(request));
    }
    assert_eq!("status \n".parse(), Ok(Request::Status(None)));
}

#[test]
fn an_unknown_request_is_refused_with_a_code() {
    let of_streams = ["stream", "stream {}", r#"stream {"action":"erase","tenant":"a","more":1}"#];
    let others = ["", "state", "status a b", "page acme", "reload acme", "ask", "ask acme", r#"ask * {"ask":"x"}"#];
    for line in of_streams.into_iter().chain(others) {
        assert_eq!(line.parse::<Request>().unwrap_err().code, Some(RefusalCode::UnknownRequest), "{line}");
    }
}

#[test]
fn the_debug_output_of_a_request_has_no_key() {
    let command = Command { action: Action::Export, tenant: None, key: Some("secret".to_owned()), other_store: false };
    assert!(!format!("{:?}", Request::Stream(command)).contains("secret"));
}

#[test]
fn a_refusal_may_lack_its_code_or_have_a_later_one() {
    assert_stays::<Refusal>(&json!({ "error": "no" }));
    assert_stays::<Refusal>(&json!({ "error": "no", "code": "role" }));
    assert_stays::<Refusal>(&json!({ "error": "no", "code": "unknown-request" }));
    let later = Refusal::deserialize(json!({ "error": "no", "code": "later" })).unwrap();
    assert_eq!(later.code, Some(RefusalCode::Other));
}

#[test]
fn the_status_of_the_last_release_is_read_and_only_gains_fields() {
    let bundle = json!({
        "epoch": 1, "version": 2, "expires": 3, "state": "fresh", "undone": ["acme"],
        "awaited": [{ "tenant": "acme", "from": ["b/b"], "until": 4, "in_force": true }],
        "refused": [{ "from": "b/b", "reason": "older", "detail": "d" }],
        "revocations": [
            { "tenant": null, "issuer": "0a", "serial": "0b" },
            { "tenant": "acme", "region": "a", "agent": null, "before": 5 },
        ],
    });
    let cell = json!({
        "role": "active", "term": 1, "active": "a/a", "answers": true, "spare": false, "takeovers": 2, "summary": "s",
        "problem": null,
    });
    let class = json!({
        "class": "live", "published": 1, "delivered": 2, "relayed_out": 3, "relayed_in": 4, "dropped": 5,
        "drops": [["stale", 5]],
    });
    let tenant = json!({
        "tenant": "acme", "filters": 1, "remote_filters": 2, "present": 3, "denied": 4, "sealed": null, "limits": "l",
        "weight": 5, "edge_terms": "t", "memory_used_bytes": 6, "memory_bytes_max": 7, "classes": [class],
    });
    let mut status = json!({
        "node": "a/a", "role": "region", "fabric": "f", "version": "0.11.0", "incarnation": 1, "uptime_s": 2,
        "problems": [], "problems_omitted": 0,
        "lame_duck": false, "bundle": bundle, "pending": ["p"], "certificate": null, "enrolment": ["e"], "settling": true,
        "refused_streams": ["r"], "disk_full": true, "cell": cell, "sessions": 3, "memory_used_bytes": 4,
        "memory_bytes_max": 5, "tenant_memory_bytes_max": 6, "subscriptions": 7, "tenants": [tenant],
        "edges": [edge(&json!({ "up": true, "tenants": ["acme"], "queued_bytes": 8 }))],
    });
    let sent = sent_again::<Status>(&status);
    status["duplicates"] = json!([]);
    status["stream_warnings"] = json!([]);
    status["store_failed"] = json!(false);
    status["edges"][0]["cut_off"] = json!([]);
    assert_eq!(sent, status.to_string());

    // Otherwise `status --check` would pass for a broker that lists no problems.
    status.as_object_mut().unwrap().remove("problems");
    assert!(Status::deserialize(&status).is_err());
}

#[test]
fn a_revocation_of_a_later_kind_does_not_spoil_the_status() {
    let revoked = Revoked::deserialize(json!({ "tenant": "acme", "key": "0a" })).unwrap();
    assert_eq!(revoked.scope, Scope::Unknown {});
}

#[test]
fn edges_and_routes_keep_their_fields() {
    let connection = json!({
        "tenant": "acme", "state": "up", "detail": "", "since_s": 1, "remote": "r", "certificate": "node", "rtt_us": 2,
        "ups": 3,
    });
    let edge = edge(&json!({
        "connections": [connection], "cost": null, "metric": 1, "queued_bytes": 2, "ups": 3,
        "tenants": { "configured": ["*"], "bundle": ["acme"], "not_by_peer": [], "effective": ["acme"] },
        "lanes": [{ "tenant": "acme", "class": "bulk", "bytes": 2, "granted": true, "above_cap": false }],
        "drops": [{ "tenant": "acme", "class": "live", "reason": "stale", "frames": 4 }],
    }));
    let window = json!({
        "tenant": "acme", "class": "ctrl", "granted": true, "origin": "a/a", "target": "b/b", "edge": null,
        "in_flight_bytes": 1, "window_bytes": 2, "unacknowledged": 3, "unacknowledged_bytes": 4, "oldest_ms": 5,
    });
    let mut edges = json!({ "node": "a/a", "edges": [edge], "windows": [window] });
    let sent = sent_again::<Edges>(&edges);
    edges["disabled"] = json!([]);
    edges["lines"] = json!([]);
    edges["unreachable"] = json!([]);
    edges["edges"][0]["shares"] = json!([]);
    assert_eq!(sent, edges.to_string());

    let route = json!({ "broker": "b/b", "edge": "e", "cost": 1, "incarnation": 2 });
    assert_stays::<Routes>(&json!({
        "node": "a/a",
        "edges": [{ "name": "e", "ends": ["a/a", "b/b"], "cost": null }],
        "tenants": [{ "tenant": "acme", "in_sync": true, "brokers": [route] }],
    }));
}

#[test]
fn short_answers_keep_their_fields() {
    assert_stays::<Invitation>(&json!({ "node": "a/a", "url": null }));
    assert_stays::<Invitation>(&json!({ "node": "a/a", "url": "u", "address": "127.0.0.1:1", "valid_s": 600 }));
    assert_stays::<ReloadReport>(&json!({ "changed": ["c"], "bundle": [1, 2], "refused": ["r"], "restart": ["k"] }));
    assert_stays::<Interim>(&json!({ "progress": 1 }));
    assert_stays::<Interim>(&json!({ "bytes": 1 }));

    let mut finding = json!({ "tenant": "acme", "kind": "message", "stream": "s", "sequence": null });
    let exported = json!({ "tenant": "acme", "damaged": 1, "findings": [finding] });
    assert_eq!(Exported::deserialize(exported).unwrap().findings[0].missing, 0);
    finding["missing"] = json!(2);
    let checked = json!({ "has_store": true, "tenants": 1, "rows": 2, "damaged": 3, "findings": [finding] });
    assert_stays::<Checked>(&checked);
    assert!(Interim::deserialize(checked).is_err());
}
