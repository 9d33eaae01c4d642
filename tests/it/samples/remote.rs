//! A move of the hub that a release has begun can be finished, and its quarantine can be released.
//! `tests/upgrade/remote.py` has made the fabric.
//!
//! The site `b1` has followed the hub. The broker `b2`, the client `press` and the device `meter` are behind.
//!
//! tier: complete

use serde_json::Value;

use super::running::Running;
use super::{Sample, V0_10, assert_keeps, saved, saved_json, since};
use crate::support::eventually_blocking;

const TURN_PORT: u16 = 31669;
const STATUS: [&str; 2] = ["status", "--json"];
const QUARANTINE: [&str; 4] = ["stream", "dead", "readings", "--quarantine"];
const REDRIVE: [&str; 4] = ["stream", "redrive", "readings", "--quarantine"];
/// Grace period of `b2`, in seconds.
const GRACE_PERIOD_S: i64 = 21 * 86_400;

/// All runs need the ports of the sample, so they are one test.
#[test]
fn remote_sites_continue_at_the_time_of_the_sample() {
    needs!("faketime");
    for release in since(V0_10) {
        continues(sample(release));
        an_export_has_the_quarantine(sample(release));
    }
}

fn sample(release: &str) -> Running {
    let fabric = Running::new(Sample::further(release, "remote"), TURN_PORT);
    fabric.text(&["context", "use", "boss"]);
    fabric
}

fn continues(mut fabric: Running) {
    fabric.sample.unpack("remote-hq", "hq");
    fabric.sample.unpack("remote-b1", "b1");
    // The site is still off, so these errors show that both clients use its proxy.
    for renewal in [&["renew", "press", "--force"][..], &["renew", "--folder", "devices/meter", "--force"]] {
        let error = fabric.error(renewal);
        assert!(error.contains("http://127.0.0.1:31678"), "{error}");
    }
    the_grace_period_continues(&mut fabric);
    fabric.start(&["-c", "b1/node.toml"]);
    the_site_reports_its_rate(&fabric);
    the_quarantine_is_released(&fabric);
    the_others_follow_the_hub(&mut fabric);
}

/// Starts the hub. Without the file `absences`, the grace period would begin again.
fn the_grace_period_continues(fabric: &mut Running) {
    let absences = std::fs::read_to_string(fabric.sample.path("hq/absences")).unwrap();
    let absent_since: i64 = absences.trim().strip_prefix("plant/b2 ").unwrap().parse().unwrap();
    let expected_s = GRACE_PERIOD_S - (fabric.sample.now.0 - absent_since);
    fabric.start(&["-c", "hq/node.toml"]);
    let left_s = eventually_blocking("the grace period of b2", || {
        let status: Value = serde_json::from_str(&fabric.await_output(&STATUS, |_| true)).unwrap();
        let b2 = status["brokers"].as_array()?.iter().find(|broker| broker["broker"] == "plant/b2")?;
        b2["grace_left_s"].as_i64()
    });
    assert!((expected_s - 3600..=expected_s).contains(&left_s), "{left_s} s instead of {expected_s} s");
}

/// The site has consented to remote status.
fn the_site_reports_its_rate(fabric: &Running) {
    fabric.await_output(&["edges", "--broker", "plant/b1", "--json"], |text| {
        let edge = serde_json::from_str::<Value>(text).unwrap()["edges"][0].take();
        edge["state"] == "up" && edge["rate_bits_per_s"] == 10_000_000
    });
}

fn the_quarantine_is_released(fabric: &Running) {
    has_the_quarantine(fabric);
    assert!(fabric.error(&REDRIVE).contains("may not write"));
    fabric.await_success(&["tenant", "show"]);
    fabric.text(&["tenant", "apply", "wide.toml", "--yes"]);
    assert_eq!(fabric.json(&REDRIVE)["redriven"], 2);
    let readings = fabric.text(&["stream", "get", "readings"]);
    assert_eq!(readings, "1 readings.plant.press 73\n2 readings.old 71\n3 readings.old 72\n");
}

fn has_the_quarantine(fabric: &Running) {
    fabric.await_success(&QUARANTINE);
    let recorded = saved_json(&fabric.sample.release, "remote.json");
    assert_keeps(&recorded["quarantine"], &fabric.json_lines(&QUARANTINE), "quarantine");
    assert_eq!(fabric.text(&["stream", "get", "readings"]), "1 readings.plant.press 73\n");
}

fn the_others_follow_the_hub(fabric: &mut Running) {
    let behind = "1 broker (plant/b2) and 2 clients (acme/plant/meter, acme/plant/press)";
    fabric.await_output(&STATUS, |text| text.contains(behind));
    fabric.start(&["-c", "b2/node.toml"]);
    assert_eq!(fabric.json(&["renew", "press"])["result"], "renewed");
    assert_eq!(fabric.json(&["renew", "--folder", "devices/meter"])["result"], "renewed");
    fabric.await_output(&STATUS, |text| text.contains("remove hub_address") && !text.contains("is still named"));
}

fn an_export_has_the_quarantine(mut fabric: Running) {
    fabric.start(&["-c", "hq/node.toml"]);
    fabric.await_success(&STATUS);
    let export = saved(&fabric.sample.release, "remote-hq.streams");
    fabric.text(&[
        "stream",
        "import",
        "acme",
        export.to_str().unwrap(),
        "--replace",
        "--yes",
        "--key-file",
        "export.key",
    ]);
    has_the_quarantine(&fabric);
}
