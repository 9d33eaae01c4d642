//! The home of streams in a mesh of real brokers: isolation, rights, failures of the home and of its clients, and
//! changes of the bundle.

use std::time::{Duration, Instant};

use glocal_client::{Acknowledgement, Client, ErrorKind, Publish, Pulled, RequestError, Scheme, StreamError, Streams};
use glocal_core::name::Class;
use glocal_fabric::pki::LeafKind;
use glocal_host::HOME_OPENING_MAX;
use serde_json::{Value, json};

use crate::support::fabric::{Fabric, Shape};
use crate::support::node::{GLOBAL, Local, Mesh, Mode, Process, REGION_A, REGION_B, http};
use crate::support::peer::{Heard, NATIVE, Peer, tls_of};
use crate::support::{TIMEOUT, arrived, eventually, message};

mod push;
mod typed;

const PULL: &str = "$JS.API.CONSUMER.MSG.NEXT.jobs.workers";

/// Returns a fabric in which tenantA and tenantB have this home. `more` ends the plan.
fn homed(home: &str, more: &'static str) -> Fabric {
    let fabric = Fabric::shaped(&Shape { more, ..Shape::default() });
    fabric.edit_plan(|plan| with_home(&plan, home));
    fabric
}

fn with_home(plan: &str, home: &str) -> String {
    plan.replace("\nid = \"tenant", &format!("\nhome = \"{home}\"\nid = \"tenant"))
}

/// Connects an agent, and waits until its broker reaches the home.
async fn connect(fabric: &Fabric, node: &Local, agent: &str) -> (Client, Streams) {
    let client = fabric.client(node.at(), agent).await;
    let probe = client.streams(Duration::from_secs(1));
    eventually("the home answers", async || probe.api("INFO", json!({})).await.ok()).await;
    (client.clone(), client.streams(TIMEOUT))
}

/// Creates the stream `jobs` with the consumer `workers`, whose leases outlast every test.
async fn create(streams: &Streams, subjects: &str) {
    streams.api("STREAM.CREATE.jobs", json!({ "name": "jobs", "subjects": [subjects] })).await.unwrap();
    consumer(streams, "workers", subjects).await.unwrap();
}

async fn consumer(streams: &Streams, name: &str, filter: &str) -> Result<Value, StreamError> {
    let config = json!({ "durable_name": name, "ack_policy": "explicit", "ack_wait": 600_000_000_000_u64, "filter_subject": filter });
    streams.api(&format!("CONSUMER.CREATE.jobs.{name}"), json!({ "stream_name": "jobs", "config": config })).await
}

/// Publishes in `live`, as NATS clients do. Returns the sequence.
async fn put(streams: &Streams, subject: &str, payload: &str) -> Result<u64, StreamError> {
    Ok(streams.publish(Publish { class: Some(Class::Live), ..Publish::new(subject, payload.to_owned()) }).await?.seq)
}

async fn pull(streams: &Streams, consumer: &str) -> Result<Pulled, StreamError> {
    Ok(streams.pull("jobs", consumer, 1, TIMEOUT).await?.next().await?.expect("a message"))
}

/// Waits until a number in the information about `workers` is as wanted.
async fn shows(streams: &Streams, key: &str, is_wanted: impl Fn(u64) -> bool) {
    let number = async || streams.api("CONSUMER.INFO.jobs.workers", json!({})).await.unwrap()[key].as_u64();
    eventually(key, async || number().await.filter(|number| is_wanted(*number))).await;
}

/// Sends a pull without expiry as andy, over a connection that nobody reads.
async fn raw_pull(fabric: &Fabric, node: &Local) -> Peer {
    let mut peer = Peer::tcp(node.at().native_tcp, tls_of(fabric, Some(&fabric.agent("andy")), NATIVE)).await.unwrap();
    peer.hello().await.unwrap();
    peer.subscribe(1, "_INBOX.raw").await;
    peer.publish(Class::Live, PULL.as_bytes(), b"_INBOX.raw", b"1000").await;
    peer
}

fn has_no_responders<T>(result: &Result<T, StreamError>) -> bool {
    matches!(result, Err(StreamError::Request(RequestError::NoResponders(_))))
}

async fn readiness(node: &Local) -> (u16, String) {
    let at = node.at().ops.unwrap();
    tokio::task::spawn_blocking(move || http(at, "/readyz")).await.unwrap().unwrap()
}

async fn reload(node: &Local) {
    assert!(node.0.context().reloader.reload(node.0.context()).await.is_fully_applied());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_job_crosses_regions_and_stays_in_its_tenant_in_every_naming_mode() {
    for mode in Mode::ALL {
        let fabric = homed(GLOBAL, "");
        let mesh = Mesh::start_in(mode, &fabric).await;
        assert_eq!(mesh.global.0.context().control.inspect().await.subscriptions, 0, "idle tenants cost nothing");
        let (_, alice) = connect(&fabric, &mesh.a, "alice").await;
        let (_, anna) = connect(&fabric, &mesh.b, "anna").await;
        let (_, bob) = connect(&fabric, &mesh.a, "bob").await;
        let unknown = bob.api("STREAM.INFO.jobs", json!({})).await.unwrap_err().to_string();
        create(&anna, &mode.own("jobs.>")).await;
        assert_eq!(put(&alice, &mode.own("jobs.new"), "of alice").await.unwrap(), 1);
        assert_eq!(bob.api("STREAM.INFO.jobs", json!({})).await.unwrap_err().to_string(), unknown);
        let of_bob = mode.own("jobs.new").replace("tenantA", "tenantB");
        create(&bob, &of_bob).await;
        assert_eq!(put(&bob, &of_bob, "of bob").await.unwrap(), 1);

        let job = pull(&anna, "workers").await.unwrap();
        assert_eq!((job.message.subject(), job.message.payload()), (&*mode.own("jobs.new"), &b"of alice"[..]));
        assert_eq!(pull(&bob, "workers").await.unwrap().message.payload(), b"of bob");
        assert!(matches!(bob.acknowledge(&job, Acknowledgement::Done).await, Err(StreamError::Stale)));
        anna.acknowledge(&job, Acknowledgement::Done).await.unwrap();
        assert_eq!(mesh.global.metric("glocal_stream_published_total", &[]).await, 2);
        assert_eq!(mesh.global.metric("glocal_stream_acknowledged_total", &[]).await, 1);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn no_agent_reads_through_a_stream_what_it_may_not_subscribe_to() {
    const RULE: &str = "\n[[rule]]\ntenant = \"tenantA\"\nagent = \"andy\"\neffect = \"deny\"\naccess = \"read\"\nfilter = \"jobs.secret\"\n";
    let fabric = homed(REGION_B, RULE);
    let mesh = Mesh::start(&fabric).await;
    let (client, alice) = connect(&fabric, &mesh.a, "alice").await;
    let (spy, andy) = connect(&fabric, &mesh.a, "andy").await;
    create(&alice, "jobs.>").await;
    put(&alice, "jobs.secret", "secret").await.unwrap();
    put(&alice, "jobs.open", "open").await.unwrap();
    assert!(matches!(pull(&andy, "workers").await, Err(StreamError::Status { code: 403, .. })));
    assert_eq!(consumer(&andy, "wide", "jobs.*").await.unwrap_err().kind(), Some(ErrorKind::NotPermitted));
    assert!(matches!(andy.api("STREAM.MSG.GET.jobs", json!({ "seq": 1 })).await, Err(StreamError::Refused { .. })));
    assert_eq!(mesh.b.metric("glocal_denied_total", &["reason=\"deny-list\""]).await, 3);
    consumer(&andy, "narrow", "jobs.open").await.unwrap();
    assert_eq!(pull(&andy, "narrow").await.unwrap().message.payload(), b"open");

    // A subscriber to everything sees neither requests nor answers, so it cannot answer for the home either.
    assert!(spy.subscribe("$JS.API.>", None).await.is_err() && spy.subscribe("jobs.>", Some("$JS")).await.is_err());
    let mut all = spy.subscribe(">", None).await.unwrap();
    let job = pull(&alice, "workers").await.unwrap();
    assert_eq!(job.message.payload(), b"secret");
    // The home does not publish to a reply subject, and does not take it for a request.
    for reply in ["jobs.open", "$JS.API.STREAM.DELETE.jobs"] {
        client
            .publish_with(Publish { reply: Some(reply.to_owned()), ..Publish::new("$JS.API.INFO", "") })
            .await
            .unwrap();
    }
    alice.acknowledge(&job, Acknowledgement::Done).await.unwrap();
    assert_eq!(put(&alice, "jobs.last", "").await.unwrap(), 3);
    assert_eq!(message(&mut all).await.subject(), "jobs.last");
    assert_eq!(arrived(&mut all), [""; 0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dead_home_has_no_responders_and_returns_with_its_messages_and_leases() {
    let fabric = homed(REGION_B, "");
    let global = Local::start(&fabric, GLOBAL).await;
    fabric.point(REGION_B, global.at().bridge);
    let mut home = Process::start(&fabric, REGION_B);
    let (client, alice) = connect(&fabric, &global, "alice").await;
    create(&alice, "jobs.>").await;
    put(&alice, "jobs.new", "first").await.unwrap();
    let job = pull(&alice, "workers").await.unwrap();
    home.kill();
    let probe = client.streams(Duration::from_millis(200));
    eventually("no responders", async || has_no_responders(&probe.api("INFO", json!({})).await).then_some(())).await;
    eventually("no responders", async || has_no_responders(&put(&probe, "jobs.new", "refused").await).then_some(()))
        .await;
    let _home = Process::start(&fabric, REGION_B);
    connect(&fabric, &global, "alice").await;
    assert_eq!(put(&alice, "jobs.new", "second").await.unwrap(), 2);
    alice.acknowledge(&job, Acknowledgement::Done).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stop_stores_acknowledgements_and_a_start_without_the_key_refuses_publishes() {
    let fabric = homed(REGION_A, "");
    let key = fabric.path().join("master");
    let aside = fabric.path().join("aside");
    let define = [("stream_key_file", key.to_str().unwrap()), ("lame_duck_ms", "0")];
    let mut first = Process::start_with(&fabric, REGION_A, &define, &[]);
    let client = fabric.client(&first.at, "alice").await;
    let alice = client.streams(TIMEOUT);
    create(&alice, "jobs.>").await;
    put(&alice, "jobs.new", "first").await.unwrap();
    pull(&alice, "workers").await.unwrap().message.respond("+ACK").await.unwrap();
    client.flush().await.unwrap();
    first.signal("TERM");
    assert!(first.ended().success());

    std::fs::rename(&key, &aside).unwrap();
    let node = Local::start_with(&fabric, REGION_A, &define).await;
    let alice = fabric.client(node.at(), "alice").await.streams(TIMEOUT);
    assert!(matches!(put(&alice, "jobs.new", "refused").await, Err(StreamError::Refused { err_code: 10008, .. })));
    let (status, text) = readiness(&node).await;
    assert!(status == 503 && text.contains("tenantA") && text.contains("master"), "{status} {text}");
    std::fs::rename(&aside, &key).unwrap();
    assert_eq!(eventually("the key is found", async || put(&alice, "jobs.new", "second").await.ok()).await, 2);
    assert_eq!(readiness(&node).await.0, 200);
    assert_eq!(alice.api("USAGE", json!({})).await.unwrap()["acknowledged"], 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_starting_home_opens_every_stored_tenant() {
    let names: Vec<_> = (0..HOME_OPENING_MAX + 3).map(|number| format!("tenant{number}")).collect();
    let entries = names.iter().map(|name| format!("\n[[tenant]]\nid = \"{name}\"\nregions = [\"region-a\"]\n"));
    let fabric = homed(REGION_A, entries.collect::<Vec<_>>().concat().leak());
    for seq in 1..=2 {
        let mut home = Process::start(&fabric, REGION_A);
        for name in names.iter().rev() {
            let credential = fabric.short_lived("region-a", name, "agent", LeafKind::Agent, 3600);
            let agent = Client::connect(fabric.options(&home.at, Scheme::Tls, Some(&credential)))
                .await
                .unwrap()
                .streams(TIMEOUT);
            if seq == 1 {
                create(&agent, "jobs.>").await;
            }
            assert_eq!(put(&agent, "jobs.new", "job").await.unwrap(), seq);
        }
        home.kill();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pull_ends_with_its_worker() {
    let fabric = homed(REGION_B, "");
    let mesh = Mesh::start(&fabric).await;
    let (_, anna) = connect(&fabric, &mesh.b, "anna").await;
    let _reached = connect(&fabric, &mesh.a, "alice").await;
    create(&anna, "jobs.>").await;
    for node in [&mesh.a, &mesh.b] {
        let peer = raw_pull(&fabric, node).await;
        shows(&anna, "num_waiting", |pulls| pulls == 1).await;
        drop(peer);
        shows(&anna, "num_waiting", |pulls| pulls == 0).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn no_job_is_leased_to_a_broker_that_is_gone() {
    let fabric = homed(GLOBAL, "");
    let home = Local::start(&fabric, GLOBAL).await;
    fabric.point(REGION_B, home.at().bridge);
    let mut far = Process::start(&fabric, REGION_B);
    let (_, alice) = connect(&fabric, &home, "alice").await;
    create(&alice, "jobs.>").await;
    let anna = fabric.client(&far.at, "anna").await;
    let probe = anna.streams(Duration::from_secs(1));
    eventually("the home answers", async || probe.api("INFO", json!({})).await.ok()).await;
    let _waiting = probe.pull("jobs", "workers", 10, 10 * TIMEOUT).await.unwrap();
    shows(&alice, "num_waiting", |pulls| pulls == 1).await;
    far.kill();
    shows(&alice, "num_waiting", |pulls| pulls == 0).await;
    put(&alice, "jobs.new", "job").await.unwrap();
    assert_eq!(pull(&alice, "workers").await.unwrap().deliveries, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_puller_that_stops_reading_delays_no_other_and_gets_the_rest_later() {
    // This is more than the session's lane and its sockets hold.
    const JOBS: u64 = 24;
    let fabric = homed(REGION_A, "");
    let node = Local::start(&fabric, REGION_A).await;
    let (_, alice) = connect(&fabric, &node, "alice").await;
    create(&alice, "jobs.>").await;
    let mut peer = raw_pull(&fabric, &node).await;
    shows(&alice, "num_waiting", |pulls| pulls == 1).await;
    for _ in 0..JOBS {
        put(&alice, "jobs.new", &"x".repeat(1_000_000)).await.unwrap();
    }
    shows(&alice, "num_pending", |messages| messages > 0).await;
    // Without a window, this job would come only after the broker has closed the full session.
    assert_eq!(pull(&alice, "workers").await.unwrap().deliveries, 1);
    let mut read = 1;
    while read < JOBS {
        let heard = peer.next().await.unwrap().expect("the session is open");
        read += u64::from(!matches!(heard, Heard::Control(_)));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn publishes_above_the_rate_limit_wait_and_are_all_stored() {
    let fabric = homed(REGION_A, "");
    fabric.edit_plan(|plan| {
        plan.replace("id = \"tenantA\"\n", "id = \"tenantA\"\nmessages_per_s = 200\nburst_ms = 100\n")
    });
    let node = Local::start(&fabric, REGION_A).await;
    let (_, alice) = connect(&fabric, &node, "alice").await;
    create(&alice, "jobs.>").await;
    let began = Instant::now();
    let mut sent = Vec::new();
    for _ in 0..120 {
        sent.push(alice.send(Publish { class: Some(Class::Live), ..Publish::new("jobs.new", "") }).await.unwrap());
    }
    for (seq, storing) in (1..).zip(sent) {
        assert_eq!(storing.stored().await.unwrap().seq, seq);
    }
    assert!(began.elapsed() >= Duration::from_millis(490));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_home_follows_the_bundle() {
    let fabric = Fabric::new();
    let node = Local::start(&fabric, REGION_A).await;
    let alice = fabric.client(node.at(), "alice").await.streams(TIMEOUT);
    assert!(has_no_responders(&alice.api("INFO", json!({})).await));
    fabric.edit_plan(|plan| with_home(&plan, REGION_A));
    reload(&node).await;
    create(&alice, "jobs.>").await;

    fabric.edit_plan(|plan| plan.replace("id = \"tenantA\"\n", "id = \"tenantA\"\nstreams_max = 7\n"));
    reload(&node).await;
    let limit = async || alice.api("USAGE", json!({})).await.unwrap()["limits"]["streams"].as_u64();
    eventually("the new quota", async || limit().await.filter(|streams| *streams == 7)).await;

    let mut waiting = alice.pull("jobs", "workers", 1, TIMEOUT).await.unwrap();
    shows(&alice, "num_waiting", |pulls| pulls == 1).await;
    fabric.edit_plan(|plan| plan.replace(&format!("home = \"{REGION_A}\""), &format!("home = \"{REGION_B}\"")));
    reload(&node).await;
    assert!(waiting.next().await.unwrap().is_none(), "the pull ends, so that its worker pulls again");
    assert!(has_no_responders(&alice.api("INFO", json!({})).await));
    assert_eq!(readiness(&Local::start(&fabric, REGION_B).await).await.0, 503, "the new home needs an import");
}
