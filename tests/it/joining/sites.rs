//! An operator removes a site, adds it again and renames it.

use serde_json::Value;

use super::machine::{Hub, Machine};
use crate::support::eventually_blocking;

/// Runs a command that must end with `code`, and returns all that it has said.
#[track_caller]
pub(super) fn said(machine: &Machine, line: &str, code: i32) -> String {
    let output = machine.command(&line.split(' ').collect::<Vec<_>>()).output().unwrap();
    assert_eq!(output.status.code(), Some(code), "{line}: {output:?}");
    String::from_utf8([output.stderr, output.stdout].concat()).unwrap()
}

#[track_caller]
pub(super) fn says(machine: &Machine, line: &str, code: i32, words: &str) {
    let text = said(machine, line, code);
    assert!(text.contains(words), "{line}: {text}");
}

pub(super) fn soon_says(machine: &Machine, line: &str, words: &str) {
    eventually_blocking(&format!("'{words}' from {line}"), || {
        let output = machine.command(&line.split(' ').collect::<Vec<_>>()).output().unwrap();
        String::from_utf8([output.stderr, output.stdout].concat()).unwrap().contains(words).then_some(())
    });
}

/// Returns the address of the machine's running broker for native clients.
pub(super) fn native_address(machine: &Machine) -> String {
    let ready: Value = serde_json::from_slice(&std::fs::read(machine.path("ready")).unwrap()).unwrap();
    format!("tls://{}", ready["native_tcp"].as_str().unwrap())
}

#[test]
fn each_change_of_a_site_says_what_becomes_of_its_messages() {
    needs!("faketime");
    let hub = Hub::start(&[]);
    let (hq, site, device) = (&hub.machine, Machine::new(), Machine::new());
    site.ok(&["join", &hub.broker_token("plant/b1", 4000), "--no-start"]);
    let broker = site.run_site();
    broker.shows("status", "/edges/0/state", "up");
    device.ok(&["join", &hq.ok(&["token", "create", "--agent", "acme/plant/press"])]);
    let put = format!("stream put log.a x --server {}", native_address(&site));

    said(hq, "fabric add site acme plant/b1 --stream-bytes 50MiB --wait", 0);
    soon_says(hq, "stream create log --site plant", "stream log at site plant");
    said(hq, "stream create log --queue --max-messages 1 --source log@plant", 0);
    for _ in 0..3 {
        says(&device, &put, 0, "at site plant");
    }
    soon_says(hq, "status --json", r#""lag":2"#);
    says(hq, "status", 0, "not copied: log@plant into log of acme (full): no room for message 2");
    says(hq, "fabric remove site acme plant --wait", 1, "site plant of acme may have 2 messages in log that");
    says(hq, "fabric remove site acme plant --wait --force", 0, "site plant of acme may have 2 messages in log that");
    soon_says(hq, "stream info log", "the tenant has no site 'plant'");
    says(hq, "fabric add site acme plant/b1 --wait", 0, "quotas are forgotten. It now has stream_bytes = 1073741824");

    // No store takes the export of another one unasked, also if its broker no longer knows whose streams it has.
    let key = format!("--key-file {}", hq.path("key").display());
    let [of_home, before, after] =
        ["home", "before", "after"].map(|name| format!("acme {} {key}", hq.path(name).display()));
    said(hq, &format!("stream export {of_home}"), 0);
    said(&site, &format!("stream export {before}"), 0);
    says(
        &site,
        &format!("stream import {of_home} --replace --yes"),
        1,
        "from the home, but this broker is the site 'plant'",
    );
    says(
        hq,
        &format!("stream import {before} --replace --yes"),
        1,
        "from the site 'plant', but this broker is the home",
    );
    let plan = hq.path("state/fabric/plan.toml");
    let text = std::fs::read_to_string(&plan).unwrap();
    let (others, table) = text.split_once("[[tenant.site]]").unwrap();
    std::fs::write(&plan, format!("{others}[[tenant.site]]{}", table.replacen("\"plant\"", "\"hall\"", 1))).unwrap();
    says(hq, "fabric apply --yes --wait", 0, "site plant of acme has at least 2 messages");
    soon_says(&site, "status", "not available");
    for line in [put.clone(), format!("{put} --in 1h")] {
        let text = said(&device, &line, 1);
        assert!(text.contains("of the site hall") && !text.contains("home"), "{text}");
    }
    said(&site, &format!("stream export {after}"), 0);
    says(hq, &format!("stream import {after} --replace --yes"), 1, "from a former home or site");
    says(&site, &format!("stream import {before} --replace --yes"), 1, "add --other-store");
    said(&site, &format!("stream import {before} --replace --yes --other-store"), 0);
    says(&device, &put, 0, "at site hall as message 4");
    assert_eq!(hq.json(&["stream", "info", "log", "--json"])["sources"][0]["state"], "missing");
}

#[test]
fn a_site_that_is_removed_under_traffic_strands_nothing_and_its_other_tenants_go_on() {
    needs!("faketime");
    let hub = Hub::start(&[]);
    let (hq, site, device, neighbour) = (&hub.machine, Machine::new(), Machine::new(), Machine::new());
    site.ok(&["join", &hub.broker_token("plant/b1", 4000), "--no-start"]);
    let broker = site.run_site();
    broker.shows("status", "/edges/0/state", "up");
    said(hq, "fabric add tenant beta --regions hq,plant --wait", 0);
    device.ok(&["join", &hq.ok(&["token", "create", "--agent", "acme/plant/press"])]);
    neighbour.ok(&["join", &hq.ok(&["token", "create", "--agent", "beta/plant/lathe"])]);
    let server = native_address(&site);
    let plan = hq.path("without.toml");
    std::fs::copy(hq.path("state/fabric/plan.toml"), &plan).unwrap();

    let by_plan = format!("fabric apply {} --yes", plan.display());
    for (round, removal) in ["fabric remove site acme plant --yes", &by_plan].into_iter().enumerate() {
        said(hq, "fabric add site acme plant/b1 --wait", 0);
        soon_says(hq, "stream create log --at-sites", "log");
        soon_says(&device, &format!("stream put log.a x --server {server}"), "at site plant");
        let mut removal = hq.command(&removal.split(' ').collect::<Vec<_>>()).spawn().unwrap();
        let (mut confirmed, mut refused) = (Vec::new(), 0);
        while removal.try_wait().unwrap().is_none() {
            let reading = format!("{round}-{}", confirmed.len() + refused);
            let mut put = device.command(&["stream", "put", "log.a", &reading, "--server", &server]);
            if put.output().unwrap().status.success() {
                confirmed.push(reading);
            } else {
                refused += 1;
            }
            neighbour.ok(&["whoami", "--server", &server]);
        }
        let output = removal.wait_with_output().unwrap();
        assert!(output.status.success() && refused > 0, "{refused} refused: {output:?}");
        let stored = hq.ok(&["stream", "get", "log", "--raw"]);
        confirmed.retain(|reading| !stored.lines().any(|line| line == reading));
        assert_eq!(confirmed, [""; 0], "the home lacks these");
        soon_says(&device, &format!("stream put log.a x --server {server}"), "is stored in log as");
    }
}

#[test]
fn a_site_with_a_new_disk_confirms_only_what_the_home_stores_until_the_operator_has_settled_the_loss() {
    needs!("faketime");
    let hub = Hub::start(&[]);
    let (hq, device) = (&hub.machine, Machine::new());
    let join = || {
        let site = Machine::new();
        site.ok(&["join", &hub.broker_token("plant/b1", 4000), "--no-start"]);
        site
    };
    let publish = |site: &Machine, subject: &str| format!("pub {subject} x --ack --server {}", native_address(site));
    // The first join follows the site, and misses nothing.
    hub.broker_token("plant/b1", 4000);
    said(hq, "fabric add site acme plant/b1", 0);
    let first = join();
    let broker = first.run_site();
    device.ok(&["join", &hq.ok(&["token", "create", "--agent", "acme/plant/press"])]);
    soon_says(hq, "stream create log --site plant", "stream log at site plant");
    said(hq, "stream create orders", 0);
    said(hq, "fabric add tenant other --wait", 0);
    assert!(!said(&first, "status", 0).contains("are missing"));
    drop(broker);

    // Its files come back from a backup without the store.
    for entry in std::fs::read_dir(first.path("state")).unwrap().map(Result::unwrap) {
        let name = entry.file_name().into_string().unwrap();
        if name.starts_with("stream") || name == "incarnation" {
            std::fs::remove_file(entry.path()).or_else(|_| std::fs::remove_dir_all(entry.path())).unwrap();
        }
    }
    let broker = first.run_site();
    soon_says(&first, "status", "earlier streams of acme are missing");
    drop(broker);

    let second = join();
    assert!(second.path("state/no-store").exists(), "the join tells a site that starts in a cut");
    drop(second.run_site());
    let _broker = second.run_site();
    soon_says(&second, "status", "earlier streams of acme are missing");
    soon_says(&device, &format!("stream put orders.a x --server {}", native_address(&second)), "as message");
    said(&device, &publish(&second, "orders.a"), 0);
    says(&device, &publish(&second, "log.a"), 1, "may have missed its stream");

    said(&second, "stream confirm", 0);
    said(&device, &publish(&second, "log.a"), 0);
    assert!(!said(&second, "status", 0).contains("are missing"));
}
