//! Configurations, contexts and state files keep their meaning.

use std::process::Command;

use glocal_config::Config;
use glocal_core::listener::Listener;
use glocal_node::state_dir;
use serde_json::{Value, json};

use super::Sample;

#[test]
fn configurations_keep_their_values() {
    for sample in Sample::all() {
        let load = |broker: &str| Config::load(&sample.path(&format!("nodes/{broker}/node.toml")), &[], []).unwrap();
        let hub = load("global-hub").config;
        assert_eq!(hub.node.to_string(), "global/hub");
        assert_eq!(hub.address(Listener::Native).to_string(), "127.0.0.1:31400");
        assert_eq!(hub.ports.get(Listener::NatsWs), Some(31404));
        assert_eq!(hub.state_dir, sample.path("nodes/global-hub/state"));
        assert!(hub.bundle_signing.is_some());
        let west = load("west-broker").config;
        let [edge] = &west.edges[..] else { panic!("{:?}", west.edges) };
        assert_eq!((edge.name.as_str(), edge.peer.to_string().as_str()), ("hub-west", "global/hub"));
        assert_eq!(edge.addresses[0].to_string(), "127.0.0.1:31402");
    }
}

#[test]
fn state_files_keep_their_numbers() {
    for sample in Sample::all() {
        let state_dir = sample.path("nodes/global-hub/state");
        let signed = sample.bundle_file("nodes/global-hub/state/bundle.glocal").signed.head;
        assert_eq!(state_dir::reserved_version(&state_dir).unwrap(), (1, signed.version));
        let stored: u64 = std::fs::read_to_string(state_dir.join("incarnation")).unwrap().trim().parse().unwrap();
        assert!(state_dir::next_incarnation(&state_dir).unwrap() > stored);
    }
}

#[test]
fn contexts_keep_their_values() {
    for sample in Sample::all() {
        let mut show = Command::new(env!("CARGO_BIN_EXE_glocal"));
        show.env_clear().env("GLOCAL_CONFIG_DIR", sample.path("contexts")).args(["context", "show", "--json"]);
        let shown: Value = serde_json::from_slice(&show.output().unwrap().stdout).unwrap();
        assert_eq!(shown["name"], "alice", "{shown}");
        assert_eq!(shown["server"], json!(["tls://127.0.0.1:31410"]), "{shown}");
        assert_eq!(shown["key"], "/tmp/glocal-sample/agents/acme/alice@east.key");
    }
}
