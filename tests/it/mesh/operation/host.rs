//! A broker on its host: `glocal check`, restarts, and counters over changes by an operator.
//!
//! tier: complete

use std::collections::BTreeMap;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::process::Command;
use std::time::Instant;

use glocal_client::{Event, Publish, Scheme};
use serde_json::{Value, json};

use crate::support::fabric::Fabric;
use crate::support::node::{Process, REGION_A, http, metric};
use crate::support::{TIMEOUT, eventually, reserved_address, soon};

const GLOCAL: &str = env!("CARGO_BIN_EXE_glocal");

/// Returns a fabric in which the broker of region A is the home of tenantA.
fn homed() -> Fabric {
    let fabric = Fabric::new();
    fabric.edit_plan(|plan| plan.replace("id = \"tenantA\"", &format!("id = \"tenantA\"\nhome = \"{REGION_A}\"")));
    fabric
}

/// Returns the keys about which `glocal check` complains.
fn complaints(fabric: &Fabric, arguments: &[&str]) -> Vec<String> {
    let mut command = Command::new(GLOCAL);
    command.env_clear().current_dir(fabric.node_dir(REGION_A)).args(["check", "--json", "node.toml"]).args(arguments);
    let output = command.output().unwrap();
    let report: Value = serde_json::from_slice(&output.stdout).unwrap();
    let errors = report["errors"].as_array().unwrap();
    assert_eq!(output.status.success(), errors.is_empty(), "{report}");
    assert_eq!(report["runnable"], errors.is_empty(), "{report}");
    errors.iter().map(|error| error["key"].as_str().unwrap().to_owned()).collect()
}

#[test]
fn check_fails_for_each_file_that_the_broker_cannot_use() {
    let fabric = homed();
    let dir = fabric.node_dir(REGION_A);
    assert!(complaints(&fabric, &["-D", "ready_file=state/ready.json"]).is_empty());
    assert!(!dir.join("state").exists(), "the check changes nothing");
    for (define, key) in [
        ("node_key_file=none", "node_key"),
        ("node_certificate=none", "node_certificate"),
        ("fabric_root=none", "fabric_root"),
        ("bundle=none", "bundle"),
        ("state_dir=node.pem/state", "state_dir"),
        ("ready_file=none/ready.json", "ready_file"),
        ("stream_key_file=none/key", "stream_key_file"),
    ] {
        assert_eq!(complaints(&fabric, &["-D", define]), [key]);
    }
    let state = dir.join("state");
    fs::create_dir(&state).unwrap();
    fs::write(state.join("streams.redb"), "rows").unwrap();
    assert_eq!(complaints(&fabric, &[]), ["stream_key_file"], "a database without its key");
    fs::write(state.join("stream-key"), "5".repeat(64)).unwrap();
    fs::set_permissions(state.join("stream-key"), Permissions::from_mode(0o444)).unwrap();
    assert_eq!(complaints(&fabric, &[]), ["stream_key_file"]);
    fs::set_permissions(state.join("stream-key"), Permissions::from_mode(0o440)).unwrap();
    assert!(complaints(&fabric, &[]).is_empty());
    fs::write(state.join("incarnation"), "x").unwrap();
    assert_eq!(complaints(&fabric, &[]), ["state_dir"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_idle_client_over_quic_is_reset_by_the_restarted_broker_and_returns() {
    let fabric = Fabric::new();
    let port = reserved_address().port().to_string();
    let start = || Process::start_with(&fabric, REGION_A, &[("quic_port", &port)], &[]);
    let mut node = start();
    let client = fabric.try_client(&node.at, Scheme::Quic, Some(&fabric.agent("alice"))).await.unwrap();
    let mut events = client.events();
    node.kill();
    let _node = start();
    let restarted = Instant::now();
    let lost = soon("the loss of the connection", events.recv()).await.unwrap();
    assert!(matches!(&lost, Event::Disconnected { reason } if reason.contains("stateless reset")), "{lost:?}");
    assert!(matches!(soon("a new connection", events.recv()).await, Ok(Event::Connected { .. })));
    println!("the client returned {:?} after the restart", restarted.elapsed());
}

/// Values of all counters of a broker, by series.
#[derive(Default)]
struct Counters(BTreeMap<String, u64>);

impl Counters {
    fn assert_none_has_fallen(&mut self, node: &Process, after: &str) {
        let (_, page) = http(node.at.ops.unwrap(), "/metrics").unwrap();
        let samples = page.lines().filter(|line| !line.starts_with('#') && line.contains("_total"));
        let samples = samples.map(|line| line.rsplit_once(' ').unwrap());
        let now: BTreeMap<_, u64> =
            samples.map(|(series, value)| (series.to_owned(), value.parse().unwrap())).collect();
        for (series, before) in &self.0 {
            assert!(now.get(series) >= Some(before), "after {after}: {series}: {before}, then {:?}", now.get(series));
        }
        self.0 = now;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn no_counter_falls_when_streams_tenants_or_edges_go() {
    let fabric = homed();
    let node = Process::start(&fabric, REGION_A);
    let operate = |line: &str| {
        let mut command = Command::new(GLOCAL);
        command.env_clear().current_dir(fabric.node_dir(REGION_A)).args(line.split(' ')).args(["--state-dir", "state"]);
        let output = command.output().unwrap();
        assert!(output.status.success(), "{line}: {output:?}");
    };
    let streams = fabric.client(&node.at, "alice").await.streams(TIMEOUT);
    let store = async |count| {
        let create = async || streams.api("STREAM.CREATE.jobs", json!({ "name": "jobs" })).await.ok();
        eventually("the stream", create).await;
        for _ in 0..count {
            streams.publish(Publish::new("jobs", "x")).await.unwrap();
        }
    };
    let published = || metric(node.at.ops.unwrap(), "glocal_stream_published_total", &[]);
    let mut counters = Counters::default();
    store(2).await;
    operate("stream export tenantA backup");
    store(3).await;
    counters.assert_none_has_fallen(&node, "the start");
    operate("stream import tenantA backup --replace --yes");
    counters.assert_none_has_fallen(&node, "an import");
    // Messages count even if they are erased before the next request for metrics.
    store(1).await;
    operate("stream erase tenantA --yes");
    store(1).await;
    assert_eq!(published(), 7);
    counters.assert_none_has_fallen(&node, "an erasure");

    fabric.edit_plan(|plan| plan.replace("tenantA", "tenantC").replace("global-region-a", "renamed"));
    operate("reload");
    counters.assert_none_has_fallen(&node, "the removal of the tenant and the edge");
    assert_eq!(published(), 7);
}
