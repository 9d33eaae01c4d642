//! Brokers that meet another release: as a neighbour, or in their own files.
//!
//! tier: complete

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use bytes::BytesMut;
use glocal_node::context::edges::status::Failure;
use glocal_wire::control::{BridgeHello, Control, FEATURES_REQUIRED};

use crate::support::bridge::{Hostile, Opening, bridge_hello, connect, next, server};
use crate::support::fabric::Fabric;
use crate::support::node::{GLOBAL, Local, Process, REGION_A, run_command};
use crate::support::peer::frame;
use crate::support::{eventually, soon};

const EDGE: &str = "global-region-a";
const FEATURES_OF_0_10: u64 = 0b1_1011_1010;
const REGION: Opening<'static> = Opening { node: REGION_A, edge: EDGE, tenants: &["tenantA"] };

#[tokio::test(flavor = "multi_thread")]
async fn a_peer_that_lacks_a_required_feature_is_refused_by_name_until_its_upgrade() {
    let fabric = Fabric::new();
    let global = Local::start(&fabric, GLOBAL).await;
    let edge = global.edge(EDGE);
    let text = format!("{REGION_A} is too old for this bridge, and needs release 0.11.0 first");

    let one_missing = [1, 3, 4, 5, 7, 8, 9, 10].map(|bit| FEATURES_REQUIRED & !(1 << bit));
    for features in [FEATURES_OF_0_10].into_iter().chain(one_missing) {
        let connection = connect(&fabric, REGION_A, GLOBAL, global.at().bridge).await;
        let (mut send, mut receive) = connection.open_bi().await.unwrap();
        send.write_all(&frame(BridgeHello { features, ..bridge_hello(&REGION) })).await.unwrap();
        let answer = next(&mut receive, &mut BytesMut::new()).await;
        let Some(Control::BridgeError(error)) = answer else { panic!("{features:b}: {answer:?}") };
        assert_eq!((error.code.as_str(), &error.text), ("version", &text));
    }
    eventually("the state", async || (edge.state().code() == "version").then_some(())).await;
    assert!(edge.state().detail.contains(&text));
    assert_eq!(edge.ups.value(), 0);

    let _upgraded = Hostile::open(&fabric, GLOBAL, global.at().bridge, &REGION).await;
    global.up(EDGE).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dialler_tells_an_old_accepter_which_release_it_needs() {
    let fabric = Fabric::new();
    let old = server(&fabric.node_credential(GLOBAL));
    fabric.point_to(REGION_A, &[old.local_addr().unwrap().to_string()]);
    let region = Local::start(&fabric, REGION_A).await;

    let connection = soon("a dial", old.accept()).await.unwrap().await.unwrap();
    let (mut send, mut receive) = connection.accept_bi().await.unwrap();
    let mut buffer = BytesMut::new();
    let Some(Control::BridgeHello(hello)) = next(&mut receive, &mut buffer).await else { panic!("no hello") };
    send.write_all(&frame(BridgeHello { features: FEATURES_OF_0_10, node: GLOBAL.to_owned(), ..hello })).await.unwrap();
    let Some(Control::BridgeError(error)) = next(&mut receive, &mut buffer).await else { panic!("no error") };
    assert_ne!(error.code, "version", "release 0.10.0 would blame the dialler from the next dial on");
    assert_eq!(error.text, format!("{GLOBAL} is too old for this bridge, and needs release 0.11.0 first"));

    let edge = region.edge(EDGE);
    eventually("the refusal", async || (edge.failures(Failure::Version) > 0).then_some(())).await;
    assert_eq!(edge.ups.value(), 0);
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
