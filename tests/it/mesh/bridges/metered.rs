//! Metered edges: the plan switches them, they are quiet, they repeat no subject, and unanswered data finds a lost
//! peer.
//!
//! tier: complete

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use glocal_node::context::edges::status::Failure;

use crate::support::fabric::Fabric;
use crate::support::node::{GLOBAL, Local, REGION_A, REGION_B};
use crate::support::proxy::{UdpProxy, Way};
use crate::support::{bounds, eventually, message};

const EDGE: &str = "global-region-a";

async fn has_timing(nodes: [&Local; 2], edge: &str, is_metered: bool) {
    let has_it = |node: &Local| node.edge(edge).state().up && node.edge(edge).edge().is_metered() == is_metered;
    eventually("the timing of the edge", async || nodes.into_iter().all(has_it).then_some(())).await;
}

fn metered(plan: &str) -> String {
    let name = format!("name = \"{EDGE}\"\n");
    plan.replace(&name, &format!("{name}metered = true\n"))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_metered_edge_falls_quiet_and_unanswered_data_finds_a_lost_peer() {
    let fabric = Fabric::new();
    fabric.edit_plan(|plan| metered(&plan));
    let hub = Local::start(&fabric, GLOBAL).await;
    let packets = Arc::new(AtomicU64::new(0));
    let counted = Arc::clone(&packets);
    let link = UdpProxy::with(hub.at().bridge, move |_| counted.fetch_add(1, Ordering::Relaxed) < u64::MAX).await;
    fabric.point(REGION_A, link.at);
    fabric.point(REGION_B, hub.at().bridge);
    let a = Local::start(&fabric, REGION_A).await;
    let b = Local::start(&fabric, REGION_B).await;
    has_timing([&hub, &a], EDGE, true).await;
    has_timing([&hub, &b], "global-region-b", false).await;

    let admin = fabric.client(hub.at(), "admin").await;
    let mut orders = admin.subscribe("orders", None).await.unwrap();
    a.knows_present("cresco-system", 1).await;
    let chief = fabric.client(a.at(), "chief").await;
    chief.publish("orders", "first").await.unwrap();
    message(&mut orders).await;

    // Any other edge would have ten keep-alives in this time, or a silent peer.
    let mut last = (0, Instant::now());
    let is_quiet = async || {
        let count = packets.load(Ordering::Relaxed);
        if count != last.0 {
            last = (count, Instant::now());
        }
        (last.1.elapsed() > Duration::from_secs(2)).then_some(())
    };
    eventually("a pause without packets", is_quiet).await;
    let silences = a.edge(EDGE).silences.value();
    bounds::check!(silences == 0, "the idle peer was taken for silent");

    link.rule(|_| false);
    let began = Instant::now();
    chief.publish("orders", "unanswered").await.unwrap();
    eventually("the silence", async || (a.edge(EDGE).silences.value() > silences).then_some(())).await;
    bounds::check!(began.elapsed() < Duration::from_millis(1_500), "silent after {:?}", began.elapsed());
    eventually("the end", async || (a.edge(EDGE).failures(Failure::Silent) > 0).then_some(())).await;
    bounds::check!(began.elapsed() < Duration::from_secs(6), "dead after {:?}", began.elapsed());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_flow_over_a_metered_edge_costs_less_than_its_subjects() {
    const MESSAGES: usize = 500;
    let fabric = Fabric::new();
    fabric.edit_plan(|plan| metered(&plan));
    let hub = Local::start(&fabric, GLOBAL).await;
    let link = UdpProxy::with(hub.at().bridge, |_| true).await;
    fabric.point(REGION_A, link.at);
    let a = Local::start(&fabric, REGION_A).await;
    let subject = ["readings"; 18].join(".");
    let admin = fabric.client(hub.at(), "admin").await;
    let mut readings = admin.subscribe(&subject, None).await.unwrap();
    a.knows_present("cresco-system", 1).await;
    let chief = fabric.client(a.at(), "chief").await;

    let bytes = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&bytes);
    link.rule(move |datagram| {
        if datagram.way == Way::Up {
            counted.fetch_add(datagram.bytes.len(), Ordering::Relaxed);
        }
        true
    });
    for number in 0..MESSAGES {
        chief.publish(&subject, number.to_string()).await.unwrap();
        assert_eq!(message(&mut readings).await.payload(), number.to_string().as_bytes());
    }
    let bytes_each = bytes.load(Ordering::Relaxed) / MESSAGES;
    assert!(bytes_each < subject.len(), "{bytes_each} B for each message");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_apply_switches_a_running_dedicated_edge_and_writes_no_key_into_configurations() {
    let fabric = Fabric::new();
    let hub_config = std::fs::read_to_string(fabric.config(GLOBAL)).unwrap();
    fabric.edit_plan(|plan| metered(&plan));
    assert_eq!(std::fs::read_to_string(fabric.config(GLOBAL)).unwrap(), hub_config);

    fabric.dedicate(GLOBAL, EDGE, "");
    fabric.dedicate(REGION_A, EDGE, "");
    let hub = Local::start(&fabric, GLOBAL).await;
    fabric.point(REGION_A, hub.at().bridge);
    let a = Local::start(&fabric, REGION_A).await;
    for (is_metered, next) in [(true, "metered = false"), (false, "metered = true"), (true, "metered = true")] {
        has_timing([&hub, &a], EDGE, is_metered).await;
        let admin = fabric.client(hub.at(), "admin").await;
        let subject = format!("orders.{}", a.edge(EDGE).edge().ended_bridges());
        let mut orders = admin.subscribe(&subject, None).await.unwrap();
        let chief = fabric.client(a.at(), "chief").await;
        let arrives = async || {
            chief.publish(&subject, "order").await.ok()?;
            tokio::time::timeout(Duration::from_millis(200), orders.next()).await.ok().map(drop)
        };
        eventually("a message", arrives).await;
        fabric.edit_plan(|plan| plan.replace(&format!("metered = {is_metered}"), next));
        for node in [&hub, &a] {
            node.0.context().reloader.reload(node.0.context()).await;
        }
    }
}
