//! Streams for which the store acts by itself go on as their release has set them up. `tests/upgrade/features.py` has
//! made them.
//!
//! These tests use the binary, so that the tenant's real rules decide. The agent `nina` has narrow ones, and `bob` a
//! grant for requests.

use std::io::{Read as _, Write as _};
use std::process::{Command, Stdio};

use serde_json::{Value, json};

use super::assert_keeps;
use super::running::Running;
use crate::support::eventually_blocking;

/// CONNECT of MQTT 3.1.1. The broker ends a silent connection after 1.5 times its 60 s, and so the wait of a failing
/// test.
const CONNECT: &[u8] = b"\x10\x0d\x00\x04MQTT\x04\x02\x00\x3c\x00\x01t";
const SUBSCRIBE: &[u8] = b"\x82\x0b\x00\x01\x00\x06lamp/#\x00";
/// CONNACK, SUBACK, and the only retained message.
const ANSWERS: &[u8] = b"\x20\x02\x00\x00\x90\x03\x00\x01\x00\x31\x0d\x00\x09lamp/hallon";

/// Compares the settings, the copies and the messages of each store with those that the release has shown.
pub(super) fn have_their_contents(mesh: &Running, recorded: &Value) {
    for store in recorded["stores"].as_array().unwrap() {
        let site = store["site"].as_str().unwrap();
        assert_keeps(&store["list"], &list_when_current(mesh, site), site);
        for (name, messages) in store["messages"].as_object().unwrap() {
            let today = mesh.json_lines(&["stream", "get", name, "--site", site, "--context", "alice"]);
            assert_keeps(messages, &today, &format!("{name}@{site}"));
        }
    }
}

/// Uses each feature of the home once more.
pub(super) fn continue_to_work(mesh: &Running, recorded: &Value, mqtt_port: u16) {
    let ticks_before = last_ticks(mesh);
    creations_can_be_repeated(mesh, recorded);
    messages_are_republished_and_renamed(mesh);
    senders_and_sums_are_stored(mesh);
    for (queue, job) in
        [("tasks", "tasks.new plain"), ("pooled", "chores.new copied"), ("renamed", "cooked.egg transformed")]
    {
        is_redriven(mesh, queue, job);
    }
    a_local_source_continues(mesh);
    retained_messages_are_delivered(mesh, mqtt_port);
    eventually_blocking("both schedules", || {
        last_ticks(mesh).iter().zip(&ticks_before).all(|(now, before)| now > before).then_some(())
    });
}

pub(super) fn a_local_source_continues(mesh: &Running) {
    put(mesh, "alice", &["chores.new", "later"]);
    let pulled = pull(mesh, "pooled");
    assert!(pulled.ends_with(" chores.new later\n"), "{pulled}");
}

fn list_when_current(mesh: &Running, site: &str) -> Value {
    let is_current = |stream: &Value| {
        let sources = stream["sources"].as_array().into_iter().flatten();
        sources.chain(stream.get("mirror")).all(|copy| copy["state"] == "current")
    };
    let request = ["request", &format!("$JS.{site}.API.STREAM.LIST"), "", "--raw", "--context", "alice"];
    let list = mesh.await_output(&request, |text| {
        let list: Value = serde_json::from_str(text).unwrap();
        list["streams"].as_array().is_some_and(|streams| streams.iter().all(is_current))
    });
    serde_json::from_str(&list).unwrap()
}

fn ask(mesh: &Running, agent: &str, subject: &str, body: &Value) -> Value {
    let answer = mesh.text(&["request", subject, &body.to_string(), "--raw", "--timeout", "60", "--context", agent]);
    serde_json::from_str(&answer).unwrap()
}

/// Returns the sequence of the last message of each schedule, or 0.
fn last_ticks(mesh: &Running) -> [u64; 2] {
    ["ticks.every", "ticks.cron"].map(|subject| {
        let answer = ask(mesh, "alice", "$JS.API.STREAM.MSG.GET.ticks", &json!({ "last_by_subj": subject }));
        answer["message"]["seq"].as_u64().unwrap_or(0)
    })
}

pub(super) fn put(mesh: &Running, agent: &str, arguments: &[&str]) -> Value {
    mesh.json(&[&["stream", "put"], arguments, &["--timeout", "60", "--context", agent]].concat())
}

pub(super) fn pull(mesh: &Running, queue: &str) -> String {
    mesh.text(&["stream", "pull", queue, "--ack", "--wait", "60s", "--timeout", "60", "--context", "alice"])
}

/// Waits until the output of `stream get` ends with this line.
pub(super) fn await_last(mesh: &Running, stream: &str, site: &str, line: &str) {
    let get = ["stream", "get", stream, "--site", site, "--context", "alice"];
    mesh.await_output(&get, |text| text.lines().last() == Some(line));
}

/// Programs create their streams at each start. In the sample of 0.6.0, the creator of `mine` may not read its
/// subjects.
fn creations_can_be_repeated(mesh: &Running, recorded: &Value) {
    for created in recorded["created"].as_array().unwrap() {
        let [agent, site, name] =
            [&created["agent"], &created["site"], &created["config"]["name"]].map(|text| text.as_str().unwrap());
        let answer = ask(mesh, agent, &format!("$JS.{site}.API.STREAM.CREATE.{name}"), &created["config"]);
        assert_keeps(&created["config"], &answer["config"], &answer.to_string());
    }
    let stored = put(mesh, "alice", &["unread.note", "new"]);
    assert_keeps(&json!({ "stream": "mine", "seq": 2 }), &stored, "mine");
}

fn messages_are_republished_and_renamed(mesh: &Running) {
    let ready = mesh.sample.path("subscribed");
    let mut subscribe = mesh.command(&["sub", "heard.>", "--count", "1", "--timeout", "60", "--context", "alice"]);
    let subscriber = subscribe.arg("--ready-file").arg(&ready).stdout(Stdio::piped()).stderr(Stdio::null()).spawn();
    eventually_blocking("the subscription", || ready.exists().then_some(()));
    assert_eq!(put(mesh, "alice", &["news.today", "old", "--id", "edition"])["duplicate"], true);
    // The subscription reaches another broker a moment later, but before this publish, which takes the same way.
    put(mesh, "alice", &["news.today", "new"]);
    let heard = subscriber.unwrap().wait_with_output().unwrap();
    assert_eq!(String::from_utf8(heard.stdout).unwrap(), "heard.today new\n");
    await_last(mesh, "heard", "home", "2 heard.today new");

    put(mesh, "alice", &["raw.rice", "new"]);
    await_last(mesh, "renamed", "home", "2 cooked.rice new");
    assert_eq!(pull(mesh, "renamed"), "2 cooked.rice new\n");
}

fn senders_and_sums_are_stored(mesh: &Running) {
    put(mesh, "alice", &["sums.cups", "", "--header", "Nats-Incr=2"]);
    await_last(mesh, "sums", "home", r#"2 sums.cups {"val":"42"}"#);

    put(mesh, "bob", &["T.acme.bulk.signed.order", "new", "--header", "Glocal-Sender=forged"]);
    await_last(mesh, "archive", "home", "3 signed.order new");
    for stream in ["signed", "archive"] {
        let message = mesh.text(&["stream", "get", stream, "3", "--json", "--context", "alice"]);
        assert!(message.contains("beta/east/bob") && !message.contains("forged"), "{message}");
    }
}

pub(super) fn is_redriven(mesh: &Running, queue: &str, job: &str) {
    assert_eq!(mesh.json(&["stream", "redrive", queue, "--context", "alice"])["redriven"], 1, "{queue}");
    let pulled = pull(mesh, queue);
    assert!(pulled.ends_with(&format!(" {job}\n")), "{queue}: {pulled}");
}

/// `openssl` carries the packets, because a client in this process would find the certificates expired.
fn retained_messages_are_delivered(mesh: &Running, port: u16) {
    let mut tls = Command::new("openssl");
    tls.args(["s_client", "-quiet", "-connect", &format!("127.0.0.1:{port}")]).current_dir(mesh.sample.dir());
    let chain = "agents/acme/alice@east.pem";
    tls.args(["-cert", chain, "-cert_chain", chain, "-key", "agents/acme/alice@east.key"]);
    let mut device = tls.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
    device.stdin.as_mut().unwrap().write_all(&[CONNECT, SUBSCRIBE].concat()).unwrap();
    let mut answers = Vec::new();
    let read = device.stdout.as_mut().unwrap().take(ANSWERS.len() as u64).read_to_end(&mut answers);
    device.kill().unwrap();
    device.wait().unwrap();
    assert_eq!(answers, ANSWERS, "{read:?}");
}
