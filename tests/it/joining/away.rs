//! A site in the longest cut that its fabric allows.

use serde_json::{Value, json};

use super::machine::{Hub, Machine};
use crate::support::eventually_blocking;

/// Returns the day on which the certificate of a broker that has joined ends.
fn last_day(site: &Machine) -> i64 {
    let chain = glocal_fabric::key_files::read_certificates(&site.path("state/node.pem")).unwrap();
    (glocal_enroll::Chain::new(chain).unwrap().ends().0 - glocal_fabric::apply::now().0 + 43_200) / 86_400
}

#[test]
fn a_site_outlasts_a_cut_from_the_worst_moment_and_renews_when_it_is_back() {
    needs!("faketime");
    let mut hub = Hub::start(&["--away-days", "20"]);
    let site = Machine::new();
    site.ok(&["join", &hub.broker_token("plant/b1", 4000), "--no-start"]);
    let mut broker = site.run_site();
    broker.shows("status", "/edges/0/state", "up");
    let device = Machine::new();
    device.ok(&["join", &hub.machine.ok(&["token", "create", "--agent", "acme/plant/press"])]);
    assert_eq!(hub.machine.json(&["fabric", "away", "--json"])["bundle_days"], 42);

    let changed = hub.machine.json(&["fabric", "away", "60", "--wait", "--json"]);
    assert_eq!(changed["revoked_days"], 123);
    assert_eq!(changed["short_lived_agents"], json!(["acme/hq/admin", "acme/plant/press"]));
    eventually_blocking("the broker to get a longer certificate", || (last_day(&site) == 204).then_some(()));
    device.ok(&["renew", "--force"]);

    // With a bundle of day 75, both the bundle and the certificates are due on day 136.
    let set_day = |hub: &Hub, day| [&hub.machine, &site, &device].map(|machine| machine.set_day(day));
    set_day(&hub, 75);
    let added = hub.machine.json(&["fabric", "add", "site", "acme", "plant/b1", "--wait", "--json"]);
    assert_eq!(added["site"]["name"], "plant");
    hub.broker.kill();
    set_day(&hub, 135 + 60);
    broker.kill();
    broker = site.run_site();
    let ready: Value = serde_json::from_slice(&std::fs::read(site.path("ready")).unwrap()).unwrap();
    device.ok(&["whoami", "--server", &format!("tls://{}", ready["native_tcp"].as_str().unwrap())]);
    assert_eq!(last_day(&site), 204);

    hub.broker = hub.machine.run(&[]);
    eventually_blocking("the broker to renew", || (last_day(&site) == 195 + 204).then_some(()));
    broker.shows("status", "/bundle/state", "fresh");
    broker.shows("status", "/edges/0/state", "up");
    device.ok(&["renew"]);
    let removed = hub.machine.json(&["fabric", "remove", "site", "acme", "plant", "--yes", "--json"]);
    assert_eq!(removed["removed"], json!(["site plant of tenant acme on plant/b1"]));
}
