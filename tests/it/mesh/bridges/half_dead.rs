//! Dead and half-dead peers.
//!
//! - FB-42: a silent peer is detected in time, even while writes to it are blocked.
//! - RB-43: a half-dead peer answers probes, but does not read data streams. Routes avoid it, and a minute later the
//!   broker reports the edge as down with this reason, counts it, and accepts a new bridge.
//!
//! tier: complete

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use glocal_core::limits::{DEAD_MS_MIN, SILENT_MS_MIN};
use glocal_core::name::Class;
use glocal_engine::limits::PATH_DEAD_MS_MIN;
use glocal_node::context::edges::status::Failure;

use crate::support::bridge::{Hostile, Manner, Opening, everything};
use crate::support::fabric::Fabric;
use crate::support::node::{GLOBAL, Local, Mesh, REGION_A};
use crate::support::proxy::UdpProxy;
use crate::support::{bounds, eventually};

const EDGE: &str = "global-region-a";
const REGION: Opening<'static> = Opening { node: REGION_A, edge: EDGE, tenants: &["tenantA"] };

async fn open(fabric: &Fabric, global: &Local, dial: u64, reads: &Arc<AtomicBool>) -> Hostile {
    let at = global.at().bridge;
    let manner = Manner { dial, reads: Arc::clone(reads), ..Manner::default() };
    let opened = Hostile::try_open_with(fabric, GLOBAL, at, &REGION, manner).await;
    opened.expect("the bridge to come up")
}

/// Creates traffic in a data stream of the edge until aborted.
async fn traffic(fabric: &Fabric, global: &Local) -> tokio::task::JoinHandle<()> {
    let client = fabric.client(global.at(), "alice").await;
    tokio::spawn(async move {
        for number in 0u64.. {
            // Each subscription changes the tenant's presence, which is announced on the edge.
            let subscription = client.subscribe(&format!("half.{number}"), None).await.unwrap();
            tokio::time::sleep(Duration::from_millis(50)).await;
            drop(subscription);
        }
    })
}

/// Waits until the broker reports this reason for an edge that is down.
async fn failed(global: &Local, reason: Failure) {
    eventually("the reason", async || (global.edge(EDGE).state().failure == Some(reason)).then_some(())).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_silent_peer_is_dead_on_time_while_writes_to_it_are_blocked() {
    let fabric = Fabric::new();
    let global = Local::start(&fabric, GLOBAL).await;
    let link = UdpProxy::start(global.at().bridge).await;
    let mut peer = Hostile::open(&fabric, GLOBAL, link.at, &REGION).await;
    global.up(EDGE).await;
    peer.lane("tenantA", Class::Ctrl, &everything("tenantA")).await;
    let alice = fabric.client(global.at(), "alice").await;
    let payload = vec![0; 16 * 1024];
    let flood = tokio::spawn(async move { while alice.publish("flood", &payload).await.is_ok() {} });
    let heard = || peer.heard.lock().unwrap().values().sum::<usize>();
    eventually("more than a connection holds", async || (heard() > 8 * 1024 * 1024).then_some(())).await;
    link.rule(|_| false);
    let since = Instant::now();
    eventually("the silence", async || (global.edge(EDGE).silences.value() > 0).then_some(())).await;
    let took = since.elapsed();
    bounds::check!(took < Duration::from_millis(2 * SILENT_MS_MIN), "silent after {took:?}");
    eventually("the edge to be down", async || (!global.edge(EDGE).edge().is_up()).then_some(())).await;
    let took = since.elapsed();
    failed(&global, Failure::Silent).await;
    bounds::check!(took < Duration::from_millis(DEAD_MS_MIN + SILENT_MS_MIN), "dead after {took:?}");
    flood.abort();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_bridge_outlasts_a_stall_and_delivers_what_was_published_in_it() {
    let fabric = Fabric::new();
    let global = Local::start(&fabric, GLOBAL).await;
    let link = UdpProxy::start(global.at().bridge).await;
    let mut peer = Hostile::open(&fabric, GLOBAL, link.at, &REGION).await;
    global.up(EDGE).await;
    peer.lane("tenantA", Class::Ctrl, &everything("tenantA")).await;
    let alice = fabric.client(global.at(), "alice").await;
    let heard = || peer.heard.lock().unwrap().values().sum::<usize>();
    let payload = vec![0; 16 * 1024];
    eventually("a message", async || {
        alice.publish("stall", &payload).await.unwrap();
        (heard() > payload.len()).then_some(())
    })
    .await;
    link.rule(|_| false);
    eventually("the silence", async || global.edge(EDGE).state().is_silent.then_some(())).await;
    let before = heard();
    alice.publish("stall", &vec![0; 200_000]).await.unwrap();
    alice.flush().await.unwrap();
    link.rule(|_| true);
    eventually("the message of the stall", async || (heard() > before + 200_000).then_some(())).await;
    eventually("the end of the silence", async || (!global.edge(EDGE).state().is_silent).then_some(())).await;
    assert!(global.edge(EDGE).edge().is_up() && global.edge(EDGE).ups.value() == 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_peer_that_answers_and_reads_no_data_is_shown_down_and_healed() {
    let fabric = Fabric::new();
    let global = Local::start(&fabric, GLOBAL).await;
    let traffic = traffic(&fabric, &global).await;
    let reads = Arc::new(AtomicBool::new(true));
    let hostile = open(&fabric, &global, 1, &reads).await;
    global.up(EDGE).await;
    eventually("data", async || (!hostile.heard.lock().unwrap().is_empty()).then_some(())).await;
    let ups = global.edge(EDGE).ups.value();
    // While the peer reads, the bridge stays up longer than the limit for a blocked one.
    let since = Instant::now();
    let patience = Duration::from_millis(PATH_DEAD_MS_MIN * 3 / 2);
    eventually("a while", async || (since.elapsed() > patience).then_some(())).await;
    assert!(global.edge(EDGE).edge().is_up() && global.edge(EDGE).ups.value() == ups);
    reads.store(false, Ordering::Relaxed);
    let since = Instant::now();
    eventually("the silence", async || global.edge(EDGE).state().is_silent.then_some(())).await;
    let took = since.elapsed();
    bounds::check!(took < Duration::from_secs(6), "found after {took:?}, not by the limit of a write");
    // Congestion looks the same, so the bridge has another minute.
    let early_end = tokio::time::timeout(Duration::from_secs(55), hostile.connection.closed()).await;
    assert!(early_end.is_err(), "{early_end:?}");
    assert_eq!(hostile.closed().await, "half-dead");
    eventually("the edge to be down", async || (!global.edge(EDGE).edge().is_up()).then_some(())).await;
    failed(&global, Failure::HalfDead).await;
    assert_eq!(global.metric("glocal_edge_up", &["edge=\"global-region-a\""]).await, 0);
    assert_eq!(global.metric("glocal_edge_failures_total", &["state=\"half-dead\""]).await, 1);
    // Dials again, with working readers.
    reads.store(true, Ordering::Relaxed);
    let healed = open(&fabric, &global, 2, &reads).await;
    global.up(EDGE).await;
    eventually("data", async || (!healed.heard.lock().unwrap().is_empty()).then_some(())).await;
    assert_eq!(global.metric("glocal_edge_up", &["edge=\"global-region-a\""]).await, 1);
    traffic.abort();
}

#[tokio::test(flavor = "multi_thread")]
async fn brokers_that_read_are_never_taken_for_half_dead() {
    let fabric = Fabric::new();
    let mesh = Mesh::start(&fabric).await;
    let traffic = traffic(&fabric, &mesh.a).await;
    let since = Instant::now();
    let patience = Duration::from_millis(PATH_DEAD_MS_MIN * 2);
    eventually("a while", async || (since.elapsed() > patience).then_some(())).await;
    traffic.abort();
    for (node, edge) in [(&mesh.a, EDGE), (&mesh.b, "global-region-b"), (&mesh.global, EDGE)] {
        assert!(node.edge(edge).edge().is_up());
        assert_eq!(node.edge(edge).failures(Failure::HalfDead), 0);
    }
}
