//! Push consumers whose listeners are in another region than their home.
//!
//! tier: complete

use glocal_client::{Message, Subscription};

use super::*;

const WATCHERS: usize = 1000;

async fn push(streams: &Streams, name: &str, mut config: Value) {
    config["deliver_subject"] = format!("_INBOX.{name}").into();
    streams.api(&format!("CONSUMER.CREATE.jobs.{name}"), json!({ "config": config })).await.unwrap();
}

async fn is_bound(streams: &Streams, name: &str) -> bool {
    streams.api(&format!("CONSUMER.INFO.jobs.{name}"), json!({})).await.unwrap()["push_bound"] == true
}

/// Returns the next message that is not a heartbeat.
async fn delivery(listener: &mut Subscription) -> Message {
    loop {
        let next = message(listener).await;
        if !matches!(next.status(), Some((100, _))) {
            return next;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_subscriber_that_never_publishes_listens_if_it_may_read_and_also_after_a_restart_of_the_home() {
    const RULES: &str = "\n[[rule]]\ntenant = \"tenantA\"\nagent = \"andy\"\neffect = \"deny\"\naccess = \"read\"\nfilter = \"jobs.secret\"\n\
        \n[[rule]]\ntenant = \"tenantA\"\nagent = \"andy\"\neffect = \"allow\"\naccess = \"write\"\nfilter = \"$JS.>\"\n";
    let fabric = homed(REGION_B, RULES);
    let global = Local::start(&fabric, GLOBAL).await;
    fabric.point(REGION_A, global.at().bridge);
    fabric.point(REGION_B, global.at().bridge);
    let far = Local::start(&fabric, REGION_A).await;
    let mut home = Process::start(&fabric, REGION_B);
    let anna = fabric.client(&home.at, "anna").await.streams(TIMEOUT);
    let alice = fabric.client(far.at(), "alice").await;
    let mut early = alice.subscribe("_INBOX.early", None).await.unwrap();
    create(&anna, "jobs.>").await;
    put(&anna, "jobs.secret", "first").await.unwrap();
    for name in ["early", "late"] {
        push(&anna, name, json!({ "durable_name": name })).await;
    }
    assert_eq!(message(&mut early).await.subject(), "jobs.secret");

    let spy = fabric.client(far.at(), "andy").await;
    let mut refused = spy.subscribe("_INBOX.late", None).await.unwrap();
    assert_eq!(message(&mut refused).await.status(), Some((403, "Permission Denied")));
    let mut late = alice.subscribe("_INBOX.late", None).await.unwrap();
    assert_eq!(message(&mut late).await.payload(), b"first");

    home.kill();
    let home = Process::start(&fabric, REGION_B);
    let anna = fabric.client(&home.at, "anna").await.streams(TIMEOUT);
    put(&anna, "jobs.secret", "second").await.unwrap();
    for listener in [&mut early, &mut late] {
        assert_eq!(message(listener).await.payload(), b"second");
    }
    assert!(std::iter::from_fn(|| refused.try_next()).all(|message| message.status().is_some()));
    drop(late);
    eventually("the listener leaves", async || (!is_bound(&anna, "late").await).then_some(())).await;

    // An agent with allow rules needs none for its inbox, as with a request.
    let andy = spy.streams(TIMEOUT);
    push(&andy, "own", json!({ "filter_subject": "jobs.open" })).await;
    let config = json!({ "config": { "filter_subject": "jobs.open", "deliver_subject": "orders" } });
    assert!(matches!(andy.api("CONSUMER.CREATE.jobs", config).await, Err(StreamError::Refused { .. })));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_listener_that_stops_reading_delays_no_other_and_gets_the_rest_later() {
    // This is more than the session's lane and its sockets hold.
    const MESSAGES: usize = 24;
    let fabric = homed(GLOBAL, "");
    let mesh = Mesh::start(&fabric).await;
    let (_, anna) = connect(&fabric, &mesh.global, "anna").await;
    let (client, alice) = connect(&fabric, &mesh.a, "alice").await;
    create(&anna, "jobs.>").await;
    push(&anna, "slow", json!({ "durable_name": "slow" })).await;
    let tls = tls_of(&fabric, Some(&fabric.agent("andy")), NATIVE);
    let mut slow = Peer::tcp(mesh.a.at().native_tcp, tls).await.unwrap();
    slow.hello().await.unwrap();
    slow.subscribe(1, "_INBOX.slow").await;
    eventually("the listener is bound", async || is_bound(&anna, "slow").await.then_some(())).await;
    for _ in 0..MESSAGES {
        put(&anna, "jobs.new", &"x".repeat(1_000_000)).await.unwrap();
    }

    // Without a window, this message would come only after the broker has closed the full session.
    push(&alice, "other", json!({ "durable_name": "other", "deliver_policy": "last" })).await;
    message(&mut client.subscribe("_INBOX.other", None).await.unwrap()).await;
    assert_ne!(anna.api("CONSUMER.INFO.jobs.slow", json!({})).await.unwrap()["num_pending"], 0);
    let mut read = 0;
    while read < MESSAGES {
        let heard = slow.next().await.unwrap().expect("the session is open");
        read += usize::from(!matches!(heard, Heard::Control(_)));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_thousand_watchers_get_each_message_and_cause_no_commit() {
    let fabric = homed(REGION_B, "");
    let mesh = Mesh::start(&fabric).await;
    let (client, alice) = connect(&fabric, &mesh.a, "alice").await;
    create(&alice, "jobs.>").await;
    put(&alice, "jobs.new", "old").await.unwrap();
    let commits = mesh.b.metric("glocal_stream_commits_total", &[]).await;

    let watch = async |number: usize| {
        let config = json!({
            "mem_storage": true, "idle_heartbeat": 30_000_000_000_u64, "flow_control": true, "inactive_threshold": 600_000_000_000_u64,
        });
        push(&alice, &number.to_string(), config).await;
        let mut watcher = client.subscribe(&format!("_INBOX.{number}"), None).await.unwrap();
        assert_eq!(delivery(&mut watcher).await.payload(), b"old");
        watcher
    };
    let mut watchers = Vec::new();
    for first in (0..WATCHERS).step_by(100) {
        watchers.extend(futures_util::future::join_all((first..first + 100).map(&watch)).await);
    }
    assert_eq!(mesh.b.metric("glocal_stream_commits_total", &[]).await, commits);
    put(&alice, "jobs.new", "new").await.unwrap();
    for watcher in &mut watchers {
        assert_eq!(delivery(watcher).await.payload(), b"new");
    }
}
