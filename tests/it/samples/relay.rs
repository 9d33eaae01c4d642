//! A drained relay stays drained, and its home keeps a log that has rolled. `tests/upgrade/relay.py` has made the
//! fabric.
//!
//! tier: complete

use serde_json::Value;

use super::running::Running;
use super::{Sample, V0_11, assert_keeps, saved_json, saved_text, since};
use crate::support::eventually_blocking;

const TURN_PORT: u16 = 31709;
const HUB_STATE: &str = "nodes/global-hub/state";
const DAY_S: i64 = 86_400;

/// All runs need the ports of the sample, so they are one test.
#[test]
fn a_drained_home_above_its_quota_continues() {
    needs!("faketime");
    for release in since(V0_11) {
        let mut fabric = Running::new(Sample::further(release, "relay"), TURN_PORT);
        fabric.sample.unpack("relay-hub", HUB_STATE);
        // The hub has been off for a whole day, whose usage it must derive from the files.
        fabric.offset_s += 2 * DAY_S;
        for broker in ["global-hub", "east-broker", "west-broker"] {
            fabric.start(&["-c", &format!("nodes/{broker}/node.toml")]);
        }
        fabric.await_output(&["status", "--state-dir", HUB_STATE, "--json"], |text| {
            serde_json::from_str::<Value>(text).unwrap()["drain"]["may_stop"] == true
        });
        the_log_is_whole(&fabric);
        the_schedule_continues(&fabric);
        a_revocation_by_name_stops_a_schedule(&fabric);
        the_missed_day_has_the_latest_size(&fabric);

        let backup = ["backup", "/tmp/glocal-sample-disk/backups", "--key-file", "export.key"];
        let error = fabric.error(&[&backup[..], &["--state-dir", HUB_STATE]].concat());
        assert!(error.contains("last-backup-disk"), "{error}");
    }
}

fn the_log_is_whole(fabric: &Running) {
    let info = ["request", "$JS.API.STREAM.INFO.readings", "", "--raw", "--context", "alice"];
    let today = serde_json::from_str(&fabric.await_output(&info, |text| text.contains("state"))).unwrap();
    let recorded = saved_json(&fabric.sample.release, "relay.json");
    assert_keeps(&recorded, &today, "readings");
    let messages = fabric.text(&["stream", "get", "readings", "--raw", "--context", "alice"]);
    assert_eq!(recorded["state"]["messages"], messages.lines().filter(|line| line.len() == 10_000).count());
}

fn the_schedule_continues(fabric: &Running) {
    let last_tick = ["request", "$JS.API.STREAM.MSG.GET.ticks", r#"{"last_by_subj":"ticks.alice"}"#];
    let last_tick = [&last_tick[..], &["--raw", "--context", "alice"]].concat();
    let before = fabric.text(&last_tick);
    fabric.await_output(&last_tick, |tick| tick != before);
}

/// The release has stored only the name of a schedule's author.
fn a_revocation_by_name_stops_a_schedule(fabric: &Running) {
    let file = fabric.sample.path("fabric.toml");
    let plan = std::fs::read_to_string(&file).unwrap();
    let revocation = format!("tenant = 'acme'\nregion = 'east'\nagent = 'nina'\nbefore = '{}'\n", fabric.sample.now);
    std::fs::write(&file, format!("{plan}[[revocation]]\n{revocation}")).unwrap();
    fabric.text(&["fabric", "apply", "fabric.toml", "--out", "."]);
    let listed = fabric.await_output(&["stream", "schedules", "--context", "alice"], |text| text.contains("revoked"));
    let stopped: Vec<_> = listed.lines().filter(|line| line.contains("revoked")).collect();
    assert!(matches!(stopped[..], [only] if only.contains("ticks.plan.nina")), "{listed}");
}

/// Without `usage/sizes`, the day would have the peak of the day before.
fn the_missed_day_has_the_latest_size(fabric: &Running) {
    let sizes = saved_text(&fabric.sample.release, &format!("relay/{HUB_STATE}/usage/sizes"));
    let latest = sizes.split_whitespace().find(|word| word.starts_with("home=")).unwrap();
    eventually_blocking("a record with the latest size", || {
        let files = std::fs::read_dir(fabric.sample.path(HUB_STATE).join("usage")).unwrap();
        // Only the names of finished records have a dot.
        let mut records = files.map(|file| file.unwrap().path()).filter(|path| path.extension().is_some());
        records.find(|record| std::fs::read_to_string(record).is_ok_and(|text| text.contains(latest)))
    });
}
