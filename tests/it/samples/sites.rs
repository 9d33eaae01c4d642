//! A home and a site continue with their stores, or with their exports, and copy each message once.
//!
//! tier: complete

use super::features::{self, await_last, is_redriven, pull, put};
use super::running::Running;
use super::{Sample, V0_6, large_value, saved, saved_json, since};

const TURN_PORT: u16 = 31479;
const MQTT_PORT: u16 = 31487;
const HOME_STATE: &str = "nodes/global-hub/state";
const SITE_STATE: &str = "nodes/east-broker/state";
const STORES: [(&str, &str); 2] = [("sites-home", HOME_STATE), ("sites-plant", SITE_STATE)];

/// All runs need the ports of the sample, so they are one test.
#[test]
fn a_home_and_a_site_continue_at_the_time_of_the_sample() {
    needs!("faketime", "openssl");
    for release in since(V0_6) {
        continue_with_stores_and_exports(release);
    }
}

fn continue_with_stores_and_exports(release: &str) {
    let recorded = saved_json(release, "sites-features.json");
    let stored = started_with_stores(release);
    features::have_their_contents(&stored, &recorded);
    features::continue_to_work(&stored, &recorded, MQTT_PORT);
    copies_continue(&stored);
    has_sound_stores(&stored);
    drop(stored);

    let imported = started_with_exports(release);
    features::have_their_contents(&imported, &recorded);
    copies_continue(&imported);
    has_sound_stores(&imported);
}

fn has_sound_stores(mesh: &Running) {
    for (_, state_dir) in STORES {
        mesh.text(&["stream", "check", "--state-dir", state_dir]);
        assert!(!status(mesh, state_dir).contains("without its store"), "{state_dir}");
    }
}

fn status(mesh: &Running, state_dir: &str) -> String {
    mesh.await_output(&["status", "--state-dir", state_dir, "--json"], |_| true)
}

/// The home was killed, and the site stopped. The site starts first, so only `stream-subjects` tells it the streams of
/// the home.
fn started_with_stores(release: &str) -> Running {
    let mut mesh = Running::new(Sample::further(release, "sites"), TURN_PORT);
    for (archive, state_dir) in STORES {
        mesh.sample.unpack(archive, state_dir);
    }
    mesh.start(&["-c", "nodes/east-broker/node.toml"]);
    mesh.await_success(&["stream", "list", "--site", "plant", "--context", "alice"]);
    let error = mesh.error(&["pub", "tasks.new", "lost", "--class", "ctrl", "--ack", "--context", "alice"]);
    assert!(error.contains("missed its stream"), "{error}");
    mesh.text(&["pub", "unstored", "heard by nobody", "--context", "alice"]);
    mesh.start(&["-c", "nodes/global-hub/node.toml"]);
    mesh
}

/// Only `missing-streams` tells the home that the operator has confirmed the loss for `beta`.
fn started_with_exports(release: &str) -> Running {
    let mut mesh = Running::new(Sample::further(release, "sites"), TURN_PORT);
    mesh.start(&["-c", "nodes/global-hub/node.toml"]);
    let warned = status(&mesh, HOME_STATE);
    assert!(warned.contains("earlier streams of acme are missing"), "{warned}");
    mesh.start(&["-c", "nodes/east-broker/node.toml"]);
    status(&mesh, SITE_STATE);
    for (name, state_dir) in STORES {
        let export = saved(release, &format!("{name}.streams"));
        assert!(std::fs::read(&export).unwrap().starts_with(b"glocal-streams-3"));
        let options = ["--replace", "--yes", "--key-file", "export.key", "--state-dir", state_dir];
        mesh.text(&[&["stream", "import", "acme", export.to_str().unwrap()], &options[..]].concat());
    }
    mesh
}

fn copies_continue(mesh: &Running) {
    put(mesh, "alice", &["meters.value", "2", "--site", "plant"]);
    await_last(mesh, "meters", "home", "2 meters.value 2");
    put(mesh, "alice", &["plans.tuesday", "nuts"]);
    await_last(mesh, "plans", "plant", "2 plans.tuesday nuts");
    assert_eq!(put(mesh, "alice", &["plans.secret", "kept", "--site", "plant"])["stream"], "mine");

    is_redriven(mesh, "shifts", "shifts.new of the site");
    put(mesh, "alice", &["shifts.new", "later", "--site", "plant"]);
    assert_eq!(pull(mesh, "shifts"), "3 shifts.new later\n");

    let at_site = ["--site", "plant", "--context", "alice"];
    mesh.text(&["kv", "put", "config", "level", "warn", "--context", "alice"]);
    mesh.await_output(&[&["kv", "get", "config", "level"], &at_site[..]].concat(), |value| value.trim() == "warn");
    let object = mesh.text(&[&["object", "get", "files", "numbers", "--output", "-"], &at_site[..]].concat());
    assert_eq!(object, large_value());
}
