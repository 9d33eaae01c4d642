//! The controller shows the problems, backups and silence of the other brokers.

use std::path::Path;
use std::process::Command;

use glocal_core::limits::HEALTH_BYTES_MAX;
use glocal_core::text::is_unprintable;
use serde_json::{Value, json};

use super::machine::{Hub, Machine, text};
use super::sites::{said, says, soon_says};
use crate::support::eventually_blocking;

const PLANT: &str = r#"broker="plant/b1""#;

fn joined_site(hub: &Hub) -> Machine {
    let site = Machine::new();
    site.ok(&["join", &hub.broker_token("plant/b1", 4000), "--no-start"]);
    site
}

#[test]
fn a_damaged_store_and_the_age_of_a_backup_reach_the_controller_also_after_its_restart() {
    needs!("curl", "faketime");
    let mut hub = Hub::start(&[]);
    let site = joined_site(&hub);
    let hq = &hub.machine;
    said(hq, "fabric add site acme plant/b1", 0);
    let broker = site.run_site();
    hub.broker.shows("status", "/brokers/0/state", "ok");
    says(&site, "status", 0, "last backup: none");
    soon_says(hq, "stream create log --site plant", "stream log at site plant");
    drop(broker);

    std::fs::write(site.path("state/streams.redb"), "damaged".repeat(1000)).unwrap();
    let three_days_ago = glocal_os::clock::unix_now().0 - 3 * 86_400;
    std::fs::write(site.path("state/last-backup"), format!("{three_days_ago}\n")).unwrap();
    let broker = site.run_site();
    says(&site, "status", 0, "last backup: 3d ago");
    assert!(broker.metric("glocal_backup_age_seconds", &[]) >= 3 * 86_400);
    for _ in 0..2 {
        soon_says(hq, "status", "plant/b1 reports: not available");
        says(hq, "status", 0, &format!("plant/b1\tproblems\t{}\t", env!("CARGO_PKG_VERSION")));
        assert!(hub.broker.metric("glocal_broker_problems", &[PLANT, r#"kind="store""#, r#"level="critical""#]) > 0);
        assert!(hub.broker.metric("glocal_broker_backup_age_seconds", &[PLANT]) >= 3 * 86_400);
        hub.broker.page_shows("Broker plant/b1 reports");
        assert_eq!(hq.json(&["status", "--tenant", "acme", "--json"])["brokers"], Value::Null);
        hub.broker.kill();
        hub.broker = hq.run(&[]);
    }
}

#[test]
fn a_report_is_bounded_text_and_only_a_broker_can_send_one() {
    needs!("curl", "faketime");
    let hub = Hub::start(&[]);
    let site = joined_site(&hub);
    let post = |identity: &[String], body: &str| {
        std::fs::write(site.path("body"), body).unwrap();
        let mut curl = Command::new("curl");
        curl.args(["-sSk", "--noproxy", "*", "-o", "/dev/null", "-w", "%{http_code}", "-H", "Expect:"]).args(identity);
        curl.args(["--data-binary", &format!("@{}", site.path("body").display())]);
        let output = curl.arg(format!("https://{}/glocal/v1/health", hub.enroll)).output().unwrap();
        String::from_utf8(output.stdout).unwrap()
    };
    let file = |name| site.path(name).display().to_string();
    let broker = ["--cert".to_owned(), file("state/node.pem"), "--key".to_owned(), file("state/node.key")];
    let problem = json!({"kind": "x\"} 1\nglocal_forged{", "critical": true, "text": "\u{1b}[2J\nforged\u{202e}"});
    let report = json!({"release": [9, 8, 7], "backup_age_s": u64::MAX, "problems": vec![problem; 99], "later": 1});

    assert_eq!(post(&[], &report.to_string()), "403");
    assert_eq!(post(&broker, r#"{"release": "\u001b", "problems": []}"#), "400");
    assert_ne!(post(&broker, &format!("{report}{}", " ".repeat(HEALTH_BYTES_MAX))), "200");
    assert_eq!(hub.broker.ask("status")["brokers"][0]["release"], Value::Null);
    assert_eq!(post(&broker, &report.to_string()), "200");

    let shown = &hub.broker.ask("status")["brokers"][0];
    assert_eq!((shown["problems"].as_array().unwrap().len(), &shown["omitted"]), (16, &json!(83)));
    assert!(!shown["problems"][0]["text"].as_str().unwrap().contains(is_unprintable));
    says(&hub.machine, "status", 0, "plant/b1 reports 83 more");
    assert_eq!(hub.broker.metric("glocal_broker_release", &[PLANT]), 9_008_007);
    assert_eq!(hub.broker.metric("glocal_broker_problems", &[PLANT, r#"kind="other""#]), 16);
    let metrics = format!("http://{}/metrics", hub.broker.ops());
    assert!(
        !text(&Command::new("curl").args(["-sS", "--noproxy", "*", &metrics]).output().unwrap()).contains("forged")
    );
}

#[test]
fn a_restarted_controller_misses_only_the_brokers_that_have_called() {
    needs!("curl", "faketime");
    let mut hub = Hub::start(&[]);
    let site = joined_site(&hub);
    hub.broker_token("plant/b2", 5000);
    let plan = hub.machine.path("state/fabric/plan.toml");
    let copied = "\n[[node]]\nname = 'plant/copied'\nrole = 'region'\nhosts = ['copied.example']\n";
    std::fs::write(&plan, std::fs::read_to_string(&plan).unwrap() + copied).unwrap();
    said(&hub.machine, "fabric apply --yes", 0);
    let broker = site.run_site();
    hub.broker.shows("status", "/brokers/0/state", "ok");
    drop(broker);
    hub.broker.kill();

    // The monotonic clock of this controller follows the machine's day.
    hub.broker = hub.machine.spawn(&[], &[("FAKETIME_DONT_FAKE_MONOTONIC", Path::new("0"))]);
    hub.broker.shows("status", "/brokers/0/state", "awaited");
    hub.machine.set_day(1);
    soon_says(&hub.machine, "status", "plant/b1 is silent: it has not called this controller since its start");
    assert_eq!(hub.broker.ask("status")["brokers"][1]["state"], "not-joined");
    assert_eq!(hub.broker.ask("status")["brokers"][2]["state"], "never-called");
    assert_eq!(hub.broker.metric("glocal_broker_silent", &[]), 1);
    hub.broker.page_shows("Broker plant/b1 is silent");

    said(&hub.machine, "revoke --broker plant/b1", 0);
    eventually_blocking("the end of the alarm", || (hub.broker.metric("glocal_broker_silent", &[]) == 0).then_some(()));
}

#[test]
fn a_broker_that_keeps_changing_its_version_does_not_keep_the_disk_busy() {
    needs!("curl", "faketime");
    let hub = Hub::start(&[]);
    let site = joined_site(&hub);
    let stored_after = |version: u64| {
        let mut curl = Command::new("curl");
        curl.args(["-sSkf", "--noproxy", "*", "--cert"]).arg(site.path("state/node.pem"));
        curl.arg("--key").arg(site.path("state/node.key"));
        text(
            &curl.arg(format!("https://{}/glocal/v1/node?version={version}&extensions=", hub.enroll)).output().unwrap(),
        );
        let report = std::fs::read(hub.machine.path("state/fabric/brokers/plant/b1.json")).unwrap();
        serde_json::from_slice::<Value>(&report).unwrap()["version"] == version
    };
    assert!((1..100).any(|version| !stored_after(version)), "each report was stored");
    assert!(
        stored_after(hub.broker.ask("status")["bundle"]["version"].as_u64().unwrap()),
        "commands wait for this one"
    );
}

/// Runs curl with the certificate of a broker, and returns its output.
fn curl_as(site: &Machine, words: &[&str]) -> String {
    let mut curl = Command::new("curl");
    curl.args(["-sSk", "--noproxy", "*", "--cert"]).arg(site.path("state/node.pem"));
    text(&curl.arg("--key").arg(site.path("state/node.key")).args(words).output().unwrap())
}

#[test]
fn a_broker_that_is_too_old_gets_its_bundle_and_is_named_until_its_upgrade() {
    needs!("curl", "faketime");
    let mut hub = Hub::start(&[]);
    let site = joined_site(&hub);
    let call = format!("https://{}/glocal/v1/node?version=1&extensions=1,2,3,4,5,15,20", hub.enroll);
    let files: Value = serde_json::from_str(&curl_as(&site, &[&call])).unwrap();
    assert!(files["bundle"].as_str().is_some_and(|bundle| !bundle.is_empty()), "{files}");

    hub.broker.kill();
    hub.broker = hub.machine.run(&[]);
    soon_says(&hub.machine, "status", "plant/b1 is too old");
    says(&hub.machine, "status", 0, "needs release 0.11.0 first");
    let _broker = site.run_site();
    hub.broker.shows("status", "/brokers/0/state", "ok");
}

#[test]
fn only_the_regular_calls_of_a_broker_share_a_connection() {
    needs!("curl", "faketime");
    let hub = Hub::start(&[]);
    let site = joined_site(&hub);
    let connections = |path: &str| {
        let url = format!("https://{}/glocal/v1/{path}", hub.enroll);
        curl_as(&site, &["-w", "%{http_code}:%{num_connects} ", "-o", "/dev/null", &url, "-o", "/dev/null", &url])
    };
    assert_eq!(connections("node").trim(), "200:1 200:0");
    assert_eq!(connections("node/usage").trim(), "200:1 200:0");
    assert_eq!(connections("tokens").trim(), "403:1 403:1");
    said(&hub.machine, "revoke --broker plant/b1", 0);
    eventually_blocking("the refusal", || (connections("node").trim() == "403:1 403:1").then_some(()));
}

#[test]
fn a_broker_cannot_bill_a_tenant_that_it_does_not_serve() {
    needs!("curl", "faketime");
    let hub = Hub::start(&[]);
    let site = joined_site(&hub);
    let hq = &hub.machine;
    said(hq, "fabric add tenant beta --regions hq", 0);
    let today = glocal_core::usage::Day::of(glocal_os::clock::unix_now());
    let record = format!(
        "glocal-usage 1\nacme 0 1 555 0 0 0 0 0 0 -\nbeta 0 1 777 0 0 0 0 0 0 -\n= {today} 00000001 0 1 stopped\n"
    );
    let url = format!("https://{}/glocal/v1/node/usage", hub.enroll);
    assert_eq!(curl_as(&site, &["--data-binary", &record, &url]).trim(), "1");

    let bill = hq.ok(&["usage", "--from", &today.to_string(), "--by", "broker", "--csv"]);
    let billed = |tenant: &str| bill.lines().any(|line| line.contains(tenant) && line.contains("plant/b1"));
    assert_eq!([billed("acme"), billed("beta")], [true, false], "{bill}");
    soon_says(hq, "status", "plant/b1 has reported the usage of tenants that it does not serve");
}
