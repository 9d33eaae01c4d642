//! A home and a site with stored sessions and a forward continue with their stores, their exports, or their backups.
//!
//! Each has taken messages for the other while that one was off. Then the home was killed, and the site stopped.
//!
//! tier: complete

use std::fs::File;

use serde_json::Value;

use super::device::Port;
use super::running::Running;
use super::{Sample, V0_7, saved, saved_json, sessions, since};

const TURN_PORT: u16 = 31529;
const HOME_MQTT_PORT: u16 = 31527;
const SITE_MQTT_PORT: u16 = 31537;
const HOME_CONFIG: &str = "nodes/global-hub/node.toml";
const SITE_CONFIG: &str = "nodes/east-broker/node.toml";
const HOME_STATE: &str = "nodes/global-hub/state";
const SITE_STATE: &str = "nodes/east-broker/state";

/// All runs need the ports of the sample, so they are one test.
#[test]
fn stored_sessions_continue_from_stores_exports_and_backups() {
    needs!("faketime", "openssl");
    for release in since(V0_7) {
        continue_from_stores_exports_and_backups(release);
    }
}

fn continue_from_stores_exports_and_backups(release: &str) {
    let stored = started_with_stores(release);
    have_their_sessions(&stored, [HOME_STATE, SITE_STATE]);
    the_forward_continues(&stored);
    let status = stored.json(&["status", "--state-dir", HOME_STATE]);
    assert!(status["backup"]["at"].is_i64(), "{}", status["backup"]);
    drop(stored);

    have_their_sessions(&started_with_exports(release), [HOME_STATE, SITE_STATE]);

    let restored = started_with_backups(release);
    have_their_sessions(&restored, ["home", "plant"]);
    the_forward_continues(&restored);
}

fn sample(release: &str) -> Running {
    Running::new(Sample::further(release, "devices"), TURN_PORT)
}

fn started_with_stores(release: &str) -> Running {
    let mut mesh = sample(release);
    mesh.sample.unpack("devices-home", HOME_STATE);
    mesh.sample.unpack("devices-plant", SITE_STATE);
    mesh.start(&["-c", HOME_CONFIG]);
    mesh.start(&["-c", SITE_CONFIG]);
    mesh
}

/// Each broker imports alone. Otherwise, the second import would replace the messages that the first store has sent
/// meanwhile.
fn started_with_exports(release: &str) -> Running {
    let mut mesh = sample(release);
    for (store, config, state_dir) in [("plant", SITE_CONFIG, SITE_STATE), ("home", HOME_CONFIG, HOME_STATE)] {
        mesh.kill_brokers();
        mesh.start(&["-c", config]);
        mesh.await_success(&["status", "--state-dir", state_dir, "--json"]);
        let export = saved(release, &format!("devices-{store}.streams"));
        assert!(std::fs::read(&export).unwrap().starts_with(b"glocal-streams-4"));
        let options = ["--replace", "--yes", "--key-file", "export.key", "--state-dir", state_dir];
        mesh.text(&[&["stream", "import", "acme", export.to_str().unwrap()], &options[..]].concat());
    }
    mesh.start(&["-c", SITE_CONFIG]);
    mesh
}

/// The home's backup is a directory, and the site's has passed a pipe. The brokers have no other files.
fn started_with_backups(release: &str) -> Running {
    let mut mesh = sample(release);
    std::fs::remove_dir_all(mesh.sample.path("nodes")).unwrap();
    let backups = saved(release, "devices-home.backups");
    mesh.text(&["restore", backups.to_str().unwrap(), "--key-file", "export.key", "--dir", "home"]);
    let mut restore = mesh.command(&["restore", "-", "--key-file", "export.key", "--dir", "plant"]);
    let output = restore.stdin(File::open(saved(release, "devices-plant.backup")).unwrap()).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    mesh.start(&["-c", "home/node.toml"]);
    mesh.start(&["-c", "plant/node.toml"]);
    mesh
}

fn have_their_sessions(mesh: &Running, state_dirs: [&str; 2]) {
    let recorded = saved_json(&mesh.sample.release, "devices.json");
    let [home, site] = [HOME_MQTT_PORT, SITE_MQTT_PORT].map(|number| Port { mesh, number, agent: "alice" });
    sessions::continue_at(home, "home", &recorded);
    sessions::continue_at(site, "plant", &recorded);
    sessions::cross_after_the_cut(home, site, "plant");
    sessions::cross_after_the_cut(site, home, "home");
    sessions::retains(home, "plant/state", "on");
    sessions::retains(site, "home/state", "on");

    if mesh.sample.release != V0_7 {
        sessions::owed_values_arrive(home, "home");
    }

    // This device has subscribed to all topics, and the rule for its fleet allows only one.
    let mut press = Port { agent: "press-7", ..site }.resume("press");
    for topic in ["fleet/press-8", "fleet/press-7"] {
        home.connect().publish(topic, "start", 1);
    }
    press.gets("fleet/press-7", &[("stop", 1), ("start", 1)]);

    for state_dir in state_dirs {
        mesh.text(&["stream", "check", "--state-dir", state_dir]);
    }
}

/// The release has forwarded two of three readings.
fn the_forward_continues(mesh: &Running) {
    let forward = || {
        let events =
            mesh.json_lines(&["forward", "--from", "alice", "--into", "beta", "--stream", "readings", "--until-empty"]);
        events.as_array().unwrap().last().unwrap()["forwarded"].as_u64()
    };
    assert_eq!(forward(), Some(1));
    // The receiver drops these repeats only if their ids are those of the release.
    mesh.text(&["stream", "seek", "readings", "1", "--context", "alice"]);
    forward();

    let received = mesh.json_lines(&["stream", "get", "readings", "--context", "bob"]);
    let received = received.as_array().unwrap();
    assert_eq!(received.iter().map(|message| &message["payload"]).collect::<Vec<_>>(), ["71", "72", "73"]);
    let mark = |message: &Value| Some(message.to_string().split_once("Glocal-Forwarded")?.1.get(..20)?.to_owned());
    assert_eq!(mark(&received[0]).unwrap(), mark(&received[2]).unwrap());
}
