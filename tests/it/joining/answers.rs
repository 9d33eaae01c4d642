//! Commands and `status` say no more than the controller knows.

use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::machine::{Hub, Machine};
use crate::support::eventually_blocking;

#[test]
fn commands_name_each_broker_that_may_run_with_old_rules() {
    needs!("faketime");
    let hub = Hub::start(&[]);
    Machine::new().ok(&["join", &hub.broker_token("plant/b1", 4000), "--no-start"]);
    let revoke = || hub.machine.command(&["revoke", "--agent", "acme/plant/w", "--wait", "100ms", "--json"]).output();
    let output = revoke().unwrap();
    let answer: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!((output.status.code(), &answer["still_connects_at"]), (Some(1), &json!(["plant/b1"])));

    let create =
        ["token", "create", "--broker", "plant/b2", "--port", "5000", "--nats-port", "5002", "--wait", "100ms"];
    let output = hub.machine.command(&create).output().unwrap();
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(
        error.contains("plant/b2 is in the plan, but no token was made") && error.contains("without --wait"),
        "{error}"
    );

    hub.machine.ok(&["revoke", "--broker", "plant/b1"]);
    let output = revoke().unwrap();
    let answer: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!((output.status.code(), &answer["revoked_brokers"]), (Some(0), &json!(["plant/b1"])));
    let text = hub.machine.ok(&["revoke", "--agent", "acme/plant/w", "--context", "admin"]);
    assert!(text.contains("unless they are stopped: plant/b1"), "{text}");

    let text = hub.machine.ok(&["fabric", "plan", hub.machine.path("state/fabric/plan.toml").to_str().unwrap()]);
    assert!(text.contains("plant/b2") && !text.contains("to make"), "{text}");
}

#[test]
fn the_warning_of_a_failed_fetch_ends_when_the_controller_is_back() {
    needs!("faketime");
    let mut hub = Hub::start(&[]);
    let site = Machine::new();
    site.ok(&["join", &hub.broker_token("plant/b1", 4000), "--no-start"]);
    let broker = site.run_site();
    hub.machine.ok(&["fabric", "apply", "--wait"]);
    hub.broker.kill();
    broker.shows("status", "/enrolment/0", "misses changes");
    hub.broker = hub.machine.run(&[]);
    let began = Instant::now();
    eventually_blocking("the warning to end", || (broker.ask("status")["enrolment"] == json!([])).then_some(()));
    assert!(began.elapsed() < Duration::from_secs(glocal_core::limits::FETCH_WAIT_SECONDS));
}
