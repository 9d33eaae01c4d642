//! The fabric of the tutorial continues with its closed tenant, its streams at every site, its devices and its records
//! of usage. `tests/upgrade/factory.py` has made it.
//!
//! tier: complete

use std::process::Command;

use glocal_fabric::pki;
use serde_json::Value;

use super::database::Database;
use super::running::Running;
use super::{Sample, V0_8, V0_9, assert_keeps, large_value, saved, saved_json, since};
use crate::support::eventually_blocking;

const TURN_PORT: u16 = 31579;
const PROXY_PORT: &str = "31588";
const SITE_ADDRESS: &str = "127.0.0.1:31580";
const DATABASE_PORT: u16 = 31589;

/// All runs need the ports of the sample, so they are one test.
#[test]
fn a_factory_continues_at_the_time_of_the_sample() {
    needs!("faketime", "mosquitto", "openssl", "postgres");
    for release in since(V0_8) {
        continues(unpacked(release, "factory"));
        a_restored_controller_keeps_its_revocation(unpacked(release, "restored"));
        backups_have_their_contents(sample(release, "factory"));
    }
}

fn continues(mut fabric: Running) {
    usage_has_its_figures(&fabric);
    start_both(&mut fabric);
    assert_keeps(&recorded(&fabric, "tenant"), &fabric.json(&["tenant", "show"]), "tenant show");
    fabric.text(&["tenant", "diff", "acme.toml"]);
    assert!(fabric.error(&["whoami", "--context", "thief"]).contains("revoked"));
    logins_work_in_the_closed_tenant(&mut fabric);
    definitions_reach_the_site(&fabric);
    if fabric.sample.is_since(V0_9) {
        the_site_stays_confined(&fabric);
        the_table_gets_each_reading_once(&fabric);
    }
    devices_are_renewed_in_their_forms(&mut fabric);
}

fn recorded(fabric: &Running, name: &str) -> Value {
    saved_json(&fabric.sample.release, "factory.json")[name].take()
}

fn sample(release: &str, name: &str) -> Running {
    let fabric = Running::new(Sample::further(release, name), TURN_PORT);
    fabric.text(&["context", "use", "boss"]);
    fabric
}

fn unpacked(release: &str, name: &str) -> Running {
    let fabric = sample(release, name);
    fabric.sample.unpack("factory-hq", "hq");
    fabric.sample.unpack("factory-b1", "b1");
    fabric
}

fn start_both(fabric: &mut Running) {
    fabric.start(&["-c", "hq/node.toml"]);
    fabric.start(&["-c", "b1/node.toml"]);
    for command in [&["kv", "info", "config"][..], &["stream", "list", "--site", "plant"], &["tenant", "show"]] {
        fabric.await_success(command);
    }
}

/// The controller has its own open record, and a finished and an open one of the site.
fn usage_has_its_figures(fabric: &Running) {
    assert_keeps(&recorded(fabric, "usage"), &fabric.json(&["usage", "--by", "broker"]), "usage");
    assert_eq!(fabric.json(&["usage", "--here", "--dir", "b1"])["rows"][0]["accepted_messages"], 2);
}

fn logins_work_in_the_closed_tenant(fabric: &mut Running) {
    fabric.spawn(&["proxy", "--mqtt", PROXY_PORT, "--logins", "logins", "--devices", "devices"]);
    let passwords = recorded(fabric, "passwords");
    let is_accepted = |password_of: &str, topic: &str| {
        let mut publish = Command::new("mosquitto_pub");
        publish.args(["-h", "127.0.0.1", "-p", PROXY_PORT, "-V", "5", "-q", "1", "-t", topic, "-m", "72"]);
        let output = publish.args(["-u", "press-7", "-P", passwords[password_of].as_str().unwrap()]).output().unwrap();
        // A refused publish is only a warning.
        output.status.success() && output.stderr.is_empty()
    };
    eventually_blocking("the proxy to take a reading", || {
        is_accepted("press-7", "readings/plant/press-7").then_some(())
    });
    assert!(!is_accepted("press-8", "readings/plant/press-7"));
    assert!(!is_accepted("press-7", "readings/plant/press-8"));
    let readings = fabric.text(&["stream", "get", "readings", "--follow", "--count", "3"]);
    assert_eq!(readings, "1 readings.plant.press-7 71\n2 readings.plant.press-8 71\n3 readings.plant.press-7 72\n");
}

/// Without its author and its time, a definition would reach no site.
fn definitions_reach_the_site(fabric: &Running) {
    fabric.await_output(&["stream", "info", "readings", "--json"], |text| {
        serde_json::from_str::<Value>(text).unwrap()["sites"][0]["state"] == "current"
    });
    fabric.text(&["kv", "put", "config", "level", "warn"]);
    fabric.await_output(&["kv", "get", "config", "level", "--site", "plant"], |value| value.trim() == "warn");
}

/// A confined site refuses clients of other regions, even the administrator.
fn the_site_stays_confined(fabric: &Running) {
    let error = fabric.error(&["whoami", "--server", SITE_ADDRESS]);
    assert!(error.contains("confine"), "{error}");
}

/// The release has forwarded two of the three readings, as a client with rules by purpose.
fn the_table_gets_each_reading_once(fabric: &Running) {
    let database = Database::restore(fabric, "factory.sql.gz", DATABASE_PORT);
    let command = ["forward", "--from", "reader", "--stream", "readings", "--to", &database.url, "--until-empty"];
    let login = ["--database-ca", "database/ca.pem", "--database-password-file", "database/password"];
    let forward = || fabric.json_lines(&[&command[..], &login].concat());
    assert_eq!(forward().as_array().unwrap().last().unwrap()["forwarded"], 1);
    // The table ignores these duplicates only if their times and ids are those of the release.
    fabric.text(&["stream", "seek", "readings", "1", "--consumer", "forward-sql"]);
    forward();
    let rows = database.query("SELECT seq, site, sender, body FROM glocal_json ORDER BY seq");
    assert_eq!(rows, "1|plant|acme/plant/press-7|71\n2|plant|acme/plant/press-8|71\n3|plant|acme/plant/press-7|72");
}

/// A renewal is due after two thirds of 90 days.
fn devices_are_renewed_in_their_forms(fabric: &mut Running) {
    let leaf = |fabric: &Running, name: &str| {
        let chain = std::fs::read(fabric.sample.path(&format!("devices/{name}/agent.pem"))).unwrap();
        pki::certificates(&chain).unwrap().remove(0)
    };
    fabric.kill_brokers();
    fabric.offset_s += 65 * 86_400;
    fabric.start(&["-c", "hq/node.toml"]);
    fabric.await_output(&["status", "--json"], |text| {
        serde_json::from_str::<Value>(text).unwrap()["bundle"]["state"] == "fresh"
    });
    let password = std::fs::read(fabric.sample.path("devices/press-7/pkcs12.password")).unwrap();
    for name in ["plc-1", "press-7"] {
        let before = leaf(fabric, name);
        fabric.text(&["enrol", "acme/plant", &format!("{name}.csv"), "--out", "devices"]);
        let after = leaf(fabric, name);
        assert_ne!(after, before, "{name}");
        assert_eq!(pki::key_id(&after).unwrap(), pki::key_id(&before).unwrap(), "{name}");
    }

    let (folder, renewed) = (fabric.sample.path("devices/press-7"), leaf(fabric, "press-7"));
    assert_eq!(std::fs::read(folder.join("pkcs12.password")).unwrap(), password);
    assert_eq!(std::fs::read(folder.join("agent.der")).unwrap(), &renewed[..]);
    for store in ["agent.p12", "agent.pfx"] {
        let mut openssl = Command::new("openssl");
        openssl.args(["pkcs12", "-in", store, "-passin", "file:pkcs12.password", "-nokeys", "-clcerts"]);
        let output = openssl.current_dir(&folder).output().unwrap();
        assert_eq!(pki::certificates(&output.stdout).unwrap()[0], renewed, "{store}");
    }
}

/// The release has amended its bundle, because it had not heard `b1` since the restore.
fn a_restored_controller_keeps_its_revocation(mut fabric: Running) {
    let mark = fabric.sample.path("hq/fabric/brokers/plant/b1.unheard");
    assert!(mark.exists());
    start_both(&mut fabric);
    eventually_blocking("the controller to hear b1", || (!mark.exists()).then_some(()));
    fabric.text(&["fabric", "apply", "--yes"]);
    let revoked = fabric.json_lines(&["clients", "--state", "revoked"]).to_string();
    assert!(revoked.contains("press-8") && revoked.contains("thief") && !revoked.contains("press-7"), "{revoked}");
    has_the_stored_data(&fabric);
}

fn backups_have_their_contents(mut fabric: Running) {
    for (backup, broker) in [("factory-hq.backups", "hq"), ("factory-b1.backup", "b1")] {
        std::fs::remove_dir_all(fabric.sample.path(broker)).unwrap();
        let backup = saved(&fabric.sample.release, backup);
        fabric.text(&["restore", backup.to_str().unwrap(), "--key-file", "export.key", "--dir", broker]);
    }
    start_both(&mut fabric);
    has_the_stored_data(&fabric);
    definitions_reach_the_site(&fabric);
}

/// The tenant `beta` of another fabric takes the files.
pub(super) fn its_export_is_imported(fabric: &Running) {
    fabric.await_success(&["stream", "list", "--context", "boss"]);
    let export = saved(&fabric.sample.release, "factory-export");
    fabric.text(&["import", export.to_str().unwrap(), "--context", "boss"]);
    has_the_stored_data(fabric);
    if fabric.sample.is_since(V0_9) {
        has_the_additions_of_export_format_2(fabric);
    }
}

/// The first step was delivered and not acknowledged, and the second one was acknowledged.
fn has_the_additions_of_export_format_2(fabric: &Running) {
    let text = |words: &[&str]| fabric.text(&[words, &["--context", "boss"]].concat());
    for step in ["first", "third"] {
        assert_eq!(text(&["stream", "pull", "steps", "--wait", "60s", "--raw", "--ack"]), step);
    }
    assert!(text(&["stream", "get", "readings", "1", "--json"]).contains("beta/plant/press-7"));
    assert!(text(&["stream", "get", "MQTT_retained"]).contains("readings.plant.press-8 71"));
}

fn has_the_stored_data(fabric: &Running) {
    let text = |words: &[&str]| fabric.text(&[words, &["--context", "boss"]].concat());
    assert_eq!(text(&["stream", "get", "readings"]), "1 readings.plant.press-7 71\n2 readings.plant.press-8 71\n");
    assert_eq!(text(&["stream", "pull", "jobs", "--wait", "60s", "--raw"]), "second");
    assert_eq!(text(&["kv", "get", "config", "level"]).trim(), "debug");
    assert_eq!(text(&["object", "get", "files", "numbers", "--output", "-"]), large_value());
    if fabric.sample.is_since(V0_9) {
        readings_keep_their_origins(fabric);
    }
}

fn readings_keep_their_origins(fabric: &Running) {
    let today = fabric.json_lines(&["stream", "get", "readings", "--context", "boss"]);
    for (index, reading) in recorded(fabric, "readings").as_array().unwrap().iter().enumerate() {
        assert_eq!(today[index]["origin"]["site"], "plant");
        assert_keeps(&reading["origin"], &today[index]["origin"], "origin");
    }
}
