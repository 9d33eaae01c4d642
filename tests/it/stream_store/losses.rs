//! Rows and whole stores that are missing, as the operator sees them.

use glocal_core::name::TenantId;
use glocal_store::Local;
use glocal_stream::key::{Key, Kind};
use glocal_stream::store::{KeyRange, Store as _, TenantChanges};

use super::{Queue, STREAM, operate, printed, single, state_dir};
use crate::isolation_matrix::devices::Device;
use crate::support::fabric::Fabric;
use crate::support::node::{GLOBAL, Process, REGION_A, REGION_B};
use crate::support::{TIMEOUT, eventually};

const STATUS: &str = "status --state-dir state";

fn start(fabric: &Fabric) -> Process {
    Process::start_with(fabric, REGION_A, &[("lame_duck_ms", "0")], &[])
}

fn stop(mut node: Process) {
    node.signal("TERM");
    assert!(node.ended().success());
}

#[tokio::test(flavor = "multi_thread")]
async fn check_export_and_rotation_name_missing_messages() {
    let fabric = single();
    let node = start(&fabric);
    Queue::create(&fabric, &node, "alice").await.put_all(0..8).await;
    stop(node);
    let store = Local::new(state_dir(&fabric), state_dir(&fabric).join("stream-key"));
    let tenant = TenantId::parse("tenantA").unwrap();
    let term = store.own(&tenant).await.unwrap();
    let deleted = vec![KeyRange::new(Key::new(Kind::Message, 1, 3, 0), Key::new(Kind::Message, 1, 5, 0))];
    store.commit(&[TenantChanges { tenant, term, deleted, written: Vec::new() }]).await.unwrap();
    drop(store);

    let node = start(&fabric);
    let found = printed(&fabric, "stream check --state-dir state").await;
    let named = [3, 4].map(|seq| found.contains(&format!("message {seq} of stream {STREAM} is missing")));
    assert!(named == [true; 2] && found.contains("2 damaged places"), "{found}");
    assert!(operate(&fabric, REGION_A, "check").await.is_err());
    let exported = printed(&fabric, "stream export tenantA a.streams --state-dir state --json").await;
    assert_eq!(serde_json::from_str::<serde_json::Value>(&exported).unwrap()["findings"][1]["missing"], 1);
    let complaint = operate(&fabric, REGION_A, "rotate tenantA").await.unwrap_err();
    assert!(complaint.contains("the old key of 'tenantA' is kept, because 2 of its rows"), "{complaint}");

    let alice = Queue::connect(&fabric, &node, "alice").await;
    for seq in [3, 4] {
        alice.0.api(&format!("STREAM.MSG.DELETE.{STREAM}"), serde_json::json!({ "seq": seq })).await.unwrap();
    }
    operate(&fabric, REGION_A, "check").await.unwrap();
    operate(&fabric, REGION_A, "rotate tenantA").await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_home_without_its_store_warns_until_each_tenant_is_imported_or_confirmed() {
    let fabric = single();
    let state = state_dir(&fabric);
    let node = start(&fabric);
    Queue::create(&fabric, &node, "alice").await.put_all(0..4).await;
    operate(&fabric, REGION_A, "export tenantA a.streams").await.unwrap();
    assert!(!printed(&fabric, STATUS).await.contains("missing"));
    stop(node);

    std::fs::remove_file(state.join("streams.values/1")).unwrap();
    let node = start(&fabric);
    Queue::connect(&fabric, &node, "alice").await.served().await;
    assert!(printed(&fabric, STATUS).await.contains("the segment 1 in streams.values is missing"));
    stop(node);

    for name in ["streams.redb", "streams.log"] {
        std::fs::remove_file(state.join(name)).unwrap();
    }
    let node = start(&fabric);
    assert!(printed(&fabric, STATUS).await.contains("earlier streams of tenantA, tenantB are missing"));
    assert!(!printed(&fabric, &format!("{STATUS} --tenant tenantA")).await.contains("tenantB"));
    operate(&fabric, REGION_A, "import tenantA a.streams").await.unwrap();
    stop(node);
    let _node = start(&fabric);
    assert!(printed(&fabric, STATUS).await.contains("earlier streams of tenantB are missing"));
    assert!(
        printed(&fabric, "stream confirm --state-dir state").await.contains("without the earlier streams of tenantB")
    );
    assert!(!printed(&fabric, STATUS).await.contains("missing"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_store_that_is_put_back_ends_the_warning_and_segments_alone_name_the_cause() {
    let fabric = single();
    let state = state_dir(&fabric);
    let node = start(&fabric);
    Queue::create(&fabric, &node, "alice").await.put_all(0..4).await;
    stop(node);
    let away = |name: &str| std::fs::rename(state.join(name), state.join(format!("away-{name}"))).unwrap();
    let back = |name: &str| std::fs::rename(state.join(format!("away-{name}")), state.join(name)).unwrap();

    away("streams.redb");
    away("streams.log");
    let node = start(&fabric);
    let status = printed(&fabric, STATUS).await;
    assert!(status.contains("streams.redb is missing") && !status.contains("without its store"), "{status}");
    stop(node);

    away("streams.values");
    let node = start(&fabric);
    assert!(printed(&fabric, STATUS).await.contains("without its store"));
    stop(node);

    for name in ["streams.redb", "streams.log", "streams.values"] {
        back(name);
    }
    let _node = start(&fabric);
    assert!(!printed(&fabric, STATUS).await.contains("missing"));
    assert!(printed(&fabric, "stream erase --orphans --yes --state-dir state").await.contains("rows of 0 tenants"));
}

#[tokio::test(flavor = "multi_thread")]
async fn no_device_gets_an_acknowledgement_for_a_stream_that_a_home_has_lost() {
    let fabric = Fabric::new();
    fabric.edit_plan(|plan| plan.replace("id = \"tenantA\"", &format!("id = \"tenantA\"\nhome = \"{REGION_A}\"")));
    let name = format!("name = \"{REGION_B}\"");
    fabric.edit_plan(|plan| plan.replace(&name, &format!("{name}\nmqtt_port = 8883")));
    let define = [("lame_duck_ms", "0"), ("mqtt_port", "0")];
    let global = Process::start(&fabric, GLOBAL);
    for region in [REGION_A, REGION_B] {
        fabric.point(region, global.at.bridge);
    }
    let far = Process::start_with(&fabric, REGION_B, &define, &[]);
    // Only the master key is left of the store.
    let home = Process::start_with(&fabric, REGION_A, &define, &[]);
    Queue::create(&fabric, &home, "alice").await;
    stop(home);
    for name in ["streams.redb", "streams.log"] {
        std::fs::remove_file(state_dir(&fabric).join(name)).unwrap();
    }
    let _ = std::fs::remove_dir_all(state_dir(&fabric).join("streams.values"));
    let home = Process::start_with(&fabric, REGION_A, &define, &[]);

    let streams = fabric.client(&far.at, "anna").await.streams(TIMEOUT);
    let create = async || streams.api("STREAM.CREATE.new", serde_json::json!({ "name": "new" })).await.ok();
    eventually("a new stream", create).await;
    let mut devices = Vec::new();
    for (node, agent) in [(&home, "alice"), (&far, "anna")] {
        let mut device = Device::open(&fabric, node.at.mqtt.unwrap(), Some(&fabric.agent(agent))).await;
        assert!(device.publish("lost", "x").await.is_err(), "{agent}");
        device.publish("new", "x").await.unwrap();
        devices.push(device);
    }
    printed(&fabric, "stream confirm --state-dir state").await;
    for device in &mut devices {
        eventually("an acknowledgement", async || device.publish("lost", "x").await.ok()).await;
    }
}
