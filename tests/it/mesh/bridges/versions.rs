//! Brokers that meet another release: as a neighbour, or in their own files.
//!
//! tier: complete

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use glocal_node::context::edges::status::Failure;
use glocal_wire::control::RETIRED_PROBE_KIND;

use crate::support::bridge::{Hostile, Manner, Opening};
use crate::support::eventually;
use crate::support::fabric::Fabric;
use crate::support::node::{GLOBAL, Local, Process, REGION_A, run_command};

const EDGE: &str = "global-region-a";
const REGION: Opening<'static> = Opening { node: REGION_A, edge: EDGE, tenants: &["tenantA"] };

#[tokio::test(flavor = "multi_thread")]
async fn an_edge_to_the_first_release_shows_version_until_the_peer_is_upgraded() {
    let fabric = Fabric::new();
    let global = Local::start(&fabric, GLOBAL).await;
    let open = async |dial, incarnation| {
        let manner = Manner { dial, incarnation, ..Manner::default() };
        Hostile::try_open_with(&fabric, GLOBAL, global.at().bridge, &REGION, manner).await
    };
    let edge = global.edge(EDGE);

    let old = open(1, 100).await.unwrap();
    old.control.send(Bytes::from_static(&[5, 0, 0, 0, RETIRED_PROBE_KIND, 0, 0, 0, 1])).await.unwrap();
    eventually("the state", async || (edge.state().code() == "version").then_some(())).await;
    assert!(edge.state().detail.contains("upgrade glocal on the peer"));

    assert!(open(2, 100).await.is_none(), "the same run of the peer is refused before the bridge is up");
    assert_eq!((edge.ups.value(), edge.failures(Failure::Fault)), (1, 0));

    let _upgraded = open(1, 101).await.unwrap();
    global.up(EDGE).await;
}

fn contents(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let files = std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()).filter(|path| path.is_file());
    files.map(|path| (path.clone(), std::fs::read(path).unwrap())).collect()
}

#[test]
fn a_broker_refuses_newer_state_files_by_name_and_changes_nothing() {
    let fabric = Fabric::new();
    Process::start(&fabric, GLOBAL).kill();
    let state_dir = fabric.node_dir(GLOBAL).join("state");
    for (name, bytes) in [("incarnation", &b"format 2\n\xff"[..]), ("bundle.glocal", b"GLOCALB2\xff")] {
        std::fs::write(state_dir.join(name), bytes).unwrap();
        let before = contents(&state_dir);
        let mut broker = run_command(&fabric.config(GLOBAL)).stderr(std::process::Stdio::piped()).spawn().unwrap();
        crate::support::eventually_blocking("the refusal", || broker.try_wait().unwrap());
        let output = broker.wait_with_output().unwrap();
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success());
        assert!(error.contains(&format!("state/{name}")), "{error}");
        assert!(error.contains("has format version 2; this release reads up to version 1"), "{error}");
        assert_eq!(contents(&state_dir), before);
        std::fs::remove_file(state_dir.join(name)).unwrap();
    }
}

#[test]
fn the_version_names_the_commit() {
    let printed = std::process::Command::new(env!("CARGO_BIN_EXE_glocal")).arg("--version").output().unwrap();
    let expected = format!("glocal {} ({})\n", env!("CARGO_PKG_VERSION"), env!("BUILD_COMMIT"));
    assert_eq!(String::from_utf8_lossy(&printed.stdout), expected);
}
