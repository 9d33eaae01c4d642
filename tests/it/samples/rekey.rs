//! A rekey that a release has begun can be finished. `tests/upgrade/rekeyed.py` has made the fabric.
//!
//! The broker `b1` and the client `press` have followed the rekey. The site `b2` and the client `meter` were off.
//!
//! tier: complete

use glocal_fabric::inspect::inspect;
use glocal_fabric::pki;
use serde_json::Value;

use super::running::Running;
use super::{Sample, V0_7, saved, since};
use crate::support::eventually_blocking;

const TURN_PORT: u16 = 31549;
const STATUS: [&str; 3] = ["fabric", "rekey", "--status"];
const DAY_S: i64 = 86_400;

/// All runs need the ports of the sample, so they are one test.
#[test]
fn a_rekey_is_finished_at_the_time_of_the_sample() {
    needs!("faketime");
    for release in since(V0_7) {
        let sample = || Running::new(Sample::further(release, "rekey"), TURN_PORT);
        the_others_follow(sample());
        an_interrupted_finish_is_completed(sample());
        a_restored_controller_finishes(sample());
    }
}

fn the_others_follow(mut fabric: Running) {
    is_in_the_overlap(&fabric);
    start_controller_and_b1(&mut fabric);
    fabric.await_success(&["whoami", "--context", "meter"]);
    assert!(finish(&fabric, &[]).unwrap_err().contains("acme/plant/meter"));
    eventually_blocking("the record of the change that the release has left", || {
        let log = std::fs::read_to_string(fabric.sample.path("brokers.log")).unwrap();
        log.lines().any(|line| line.contains("change: ") && line.contains("beta")).then_some(())
    });

    let unasked = fabric.sample.path("b2/unasked-streams");
    assert!(unasked.exists());
    fabric.start(&["-c", "b2/node.toml"]);
    let certificate = fabric.sample.path("contexts/keys/meter/agent.pem");
    std::fs::copy(&certificate, fabric.sample.path("old.pem")).unwrap();
    let verify_old =
        ["pki", "verify", "old.pem", "--root", "hq/fabric/root/root.pem", "--bundle", "hq/fabric/bundle/bundle.glocal"];
    fabric.text(&verify_old);
    fabric.text(&["renew", "meter"]);
    let renewed = inspect(&pki::certificates(&std::fs::read(certificate).unwrap()).unwrap()[0]).unwrap();
    assert_eq!((renewed.not_after.0 - fabric.sample.now.0 + DAY_S / 2) / DAY_S, 700, "the days of its token");
    eventually_blocking("b2 to follow", || {
        (behind(&fabric.json(&STATUS)).is_empty() && !unasked.exists()).then_some(())
    });

    finish(&fabric, &["--wait"]).unwrap();
    has_finished(&fabric);
    fabric.await_success(&["stream", "list", "--site", "plant", "--context", "meter"]);
    fabric.error(&verify_old);
}

/// The release was killed after it had written the journal.
fn an_interrupted_finish_is_completed(mut fabric: Running) {
    let journal = fabric.sample.path("hq/fabric/rekey-journal.toml");
    std::fs::copy(saved(&fabric.sample.release, "rekey-journal.toml"), &journal).unwrap();
    // Without the journal, the command would refuse because of those that are behind.
    finish(&fabric, &[]).unwrap();
    assert!(!journal.exists());
    start_controller_and_b1(&mut fabric);
    has_finished(&fabric);
}

fn a_restored_controller_finishes(mut fabric: Running) {
    std::fs::remove_dir_all(fabric.sample.path("hq")).unwrap();
    fabric.text(&[
        "restore",
        saved(&fabric.sample.release, "rekey-hq.backup").to_str().unwrap(),
        "--key-file",
        "export.key",
    ]);
    is_in_the_overlap(&fabric);
    finish(&fabric, &["--force"]).unwrap();
    start_controller_and_b1(&mut fabric);
    has_finished(&fabric);
    fabric.await_output(&["stream", "get", "events", "--context", "press"], |text| text == "1 events.door open\n");
}

fn start_controller_and_b1(fabric: &mut Running) {
    fabric.start(&["-c", "hq/node.toml"]);
    fabric.await_success(&["status", "--json"]);
    fabric.start(&["-c", "b1/node.toml"]);
}

/// The command does not see the contexts, because it would replace the keys of clients on the controller's machine.
fn finish(fabric: &Running, options: &[&str]) -> Result<(), String> {
    let mut command = fabric.command(&[&["fabric", "rekey", "--finish"], options].concat());
    let output = command.env("GLOCAL_CONFIG_DIR", fabric.sample.path("no-contexts")).output().unwrap();
    if output.status.success() { Ok(()) } else { Err(String::from_utf8(output.stderr).unwrap()) }
}

fn behind(status: &Value) -> Vec<&str> {
    status["behind"].as_array().unwrap().iter().map(|one| one["name"].as_str().unwrap()).collect()
}

fn is_in_the_overlap(fabric: &Running) {
    let status = fabric.json(&STATUS);
    assert!(status["state"] == "overlap" && status["epoch"] == 2 && status["root"] == true, "{status}");
    assert_eq!(behind(&status), ["plant/b2", "acme/plant/meter"]);
}

/// Only the new root is left, and a client that has followed reaches the controller's broker through `b1`.
fn has_finished(fabric: &Running) {
    assert_eq!(fabric.json(&STATUS)["state"], "finished");
    let roots = std::fs::read(fabric.sample.path("hq/fabric/root/root.pem")).unwrap();
    assert_eq!(pki::certificates(&roots).unwrap().len(), 1);
    fabric.await_success(&["stream", "list", "--context", "press"]);
}
