//! Brokers with Cresco's configuration files.
//!
//! tier: complete

use std::path::PathBuf;

use glocal_fabric::{Plan, apply};

use crate::support::fabric::Fabric;
use crate::support::message;
use crate::support::node::{GLOBAL, Local, REGION_A};

/// Writes the configuration of a broker as `key=value` lines, which cannot contain edges.
fn pairs(fabric: &Fabric, node: &str) -> PathBuf {
    let text = std::fs::read_to_string(fabric.config(node)).unwrap();
    let file = fabric.node_dir(node).join("agent.ini");
    std::fs::write(&file, text.split("\n[[edges]]").next().unwrap()).unwrap();
    file
}

#[tokio::test(flavor = "multi_thread")]
async fn brokers_without_a_list_of_edges_use_those_of_the_bundle() {
    let fabric = Fabric::new();
    let global = Local::run(&pairs(&fabric, GLOBAL), &[]).await;
    let port = global.at().bridge.port().to_string();
    let uplink = [("global_controller_host", "127.0.0.1"), ("global_controller_port", port.as_str())];
    let region = Local::run(&pairs(&fabric, REGION_A), &uplink).await;
    for broker in [&global, &region] {
        broker.up("global-region-a").await;
    }
    let alice = fabric.client(region.at(), "alice").await;
    let admin = fabric.client(global.at(), "admin").await;
    let mut orders = alice.subscribe("orders", None).await.unwrap();
    global.knows_present("tenantA", 1).await;
    admin.publish("T.tenantA.ctrl.orders", "from the global").await.unwrap();
    assert_eq!(message(&mut orders).await.payload(), &b"from the global"[..]);
}

/// Fabric for `mesh-configs/cresco-compat.toml`. No certificate is issued for its tenant.
const COMPAT: &str = "fabric = \"compat\"\noperator = \"operator\"\nsuperusers = [\"cresco-system\"]\n\
                      [[region]]\nname = \"global-region\"\n\
                      [[node]]\nname = \"global-region/global-controller\"\nrole = \"global\"\nhosts = [\"127.0.0.1\"]\n\
                      [[tenant]]\nid = \"default\"\nregions = []\n[[tenant]]\nid = \"cresco-system\"\nregions = [\"global-region\"]\n";

#[tokio::test(flavor = "multi_thread")]
async fn crescos_defaults_can_be_run() {
    let directory = tempfile::tempdir().unwrap();
    let plan = Plan::parse(COMPAT, "fabric.toml").unwrap_or_else(|error| panic!("{error}"));
    apply(&plan, directory.path(), &mut |_| {}).unwrap_or_else(|error| panic!("{error}"));
    let node = directory.path().join("nodes/global-region-global-controller");
    let free = ["broker_port", "quic_port", "bridge_port"].map(|key| (key, "0"));
    for name in ["cresco-compat.toml", "cresco-compat.ini"] {
        std::fs::copy(crate::tidy::root().join("mesh-configs").join(name), node.join(name)).unwrap();
        let broker = Local::run(&node.join(name), &[&free[..], &[("ops_listen", "off")]].concat()).await;
        assert_eq!(broker.at().node, "global-region/global-controller");
        broker.0.leave().await;
    }
}
