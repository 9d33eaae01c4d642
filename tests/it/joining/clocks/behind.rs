//! Brokers whose clocks are behind: after a boot without a hardware clock, and during a renewal.

use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixDatagram;

use crate::joining::machine::{Broker, Hub, Machine, SITE_PORTS};
use crate::joining::sites::soon_says;
use crate::support::eventually_blocking;

const MINUTE: i64 = 60;
const HOUR: i64 = 60 * MINUTE;
const DAY: i64 = 24 * HOUR;

fn joined_site(hub: &Hub) -> Machine {
    let site = Machine::new();
    site.ok(&["join", &hub.broker_token("plant/b1", 4000), "--no-start"]);
    site
}

fn now() -> i64 {
    glocal_fabric::apply::now().0
}

fn log_of(machine: &Machine) -> String {
    std::fs::read_to_string(machine.path("log")).unwrap()
}

fn await_problem(broker: &Broker, part: &str, is_listed: bool) {
    eventually_blocking(&format!("'{part}' among the problems to be {is_listed}"), || {
        let problems = broker.ask("status").get("problems")?.to_string();
        (problems.contains(part) == is_listed).then_some(())
    });
}

/// Stops the broker of `glocal start` on drop.
struct Detached<'m>(&'m Machine);

impl Drop for Detached<'_> {
    fn drop(&mut self) {
        let _ = self.0.command(&["stop"]).output();
    }
}

#[test]
fn a_site_that_boots_in_1970_says_why_it_waits() {
    needs!("faketime");
    const CAUSE: &str = "because this machine's clock shows 1970-01-01";
    let mut hub = Hub::start(&[]);
    let site = joined_site(&hub);
    site.set_offset(HOUR - now());
    let systemd = UnixDatagram::bind(site.path("notify")).unwrap();
    systemd.set_nonblocking(true).unwrap();
    let service = site.spawn(&SITE_PORTS, &[("NOTIFY_SOCKET", &site.path("notify"))]);
    let mut bytes = [0; 512];
    let length = eventually_blocking("a notification", || systemd.recv(&mut bytes).ok());
    let line = String::from_utf8_lossy(&bytes[..length]);
    assert!(line.contains(CAUSE), "{line}");
    // A controller in reach cannot help.
    service.shows("status", "/error", "the last call has failed");
    drop(service);

    hub.broker.kill();
    let _broker = Detached(&site);
    let mut start = site.command(&["start"]);
    start.envs(["BROKER", "BRIDGE", "QUIC", "NATS"].map(|port| (format!("GLOCAL_{port}_PORT"), "0")));
    let output = start.env("GLOCAL_OPS_LISTEN", "off").output().unwrap();
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    assert!(String::from_utf8_lossy(&output.stderr).contains(CAUSE), "{output:?}");
    for command in ["status", "start"] {
        assert!(site.remarks(1, &[command]).contains(CAUSE), "{command}");
    }
    site.set_day(0);
    soon_says(&site, "status", "0 sessions");
}

#[test]
fn a_site_with_a_valid_certificate_starts_before_its_bundle_was_issued() {
    needs!("faketime");
    let hub = Hub::start(&[]);
    let site = joined_site(&hub);
    hub.move_clock(40);
    site.set_day(40);
    drop(site.run_site());
    drop(hub);
    site.set_day(1);
    site.run_site().shows("status", "/bundle/state", "fresh");
}

#[test]
fn a_hub_that_boots_in_1970_names_its_clock_and_keeps_its_files() {
    needs!("faketime");
    let mut hub = Hub::start(&[]);
    let bundle = hub.broker.ask("status")["bundle"]["version"].clone();
    hub.broker.kill();
    hub.machine.set_offset(HOUR - now());
    hub.broker = hub.machine.spawn(&[], &[]);
    eventually_blocking("the start to fail", || hub.broker.has_ended().then_some(()));
    assert!(log_of(&hub.machine).contains("clock"));
    hub.machine.set_day(0);
    hub.broker = hub.machine.run(&[]);
    assert_eq!(hub.broker.ask("status")["bundle"]["version"], bundle);
    hub.machine.ok(&["whoami"]);
}

#[test]
fn a_restored_clock_is_a_problem_until_it_is_corrected_or_agrees_with_the_controller() {
    needs!("faketime");
    const REASON: &str = "clock-unsynchronised";
    let mut hub = Hub::start(&[]);
    let site = joined_site(&hub);
    hub.broker.kill();
    let record = site.path("restored");
    let restore = |offset: i64| {
        let uptime = std::fs::read_to_string("/proc/uptime").unwrap();
        let (uptime, _) = uptime.split_once('.').unwrap();
        std::fs::write(&record, format!("{} {uptime}\n", now() + offset)).unwrap();
    };
    let broker = site.spawn(&SITE_PORTS, &[("GLOCAL_CLOCK_RESTORED", &record)]);
    await_problem(&broker, REASON, false);
    restore(0);
    soon_says(&site, "status", "The clock is not synchronised since");
    site.set_offset(HOUR);
    await_problem(&broker, REASON, false);

    restore(HOUR);
    hub.machine.set_offset(2 * HOUR);
    hub.broker = hub.machine.run(&[]);
    await_problem(&broker, "clock-skew", true);
    await_problem(&hub.broker, REASON, true);
    hub.machine.set_offset(HOUR);
    // A change of the plan ends the site's long poll.
    hub.machine.ok(&["fabric", "add", "tenant", "beta"]);
    await_problem(&broker, REASON, false);
    await_problem(&hub.broker, REASON, false);
}

#[test]
fn a_clock_three_hours_behind_is_listed_at_both_ends_before_and_after_a_restart_of_the_hub() {
    needs!("faketime");
    const PROBLEM: &str = "3 hours behind";
    let mut hub = Hub::start(&[]);
    let site = joined_site(&hub);
    hub.machine.set_offset(3 * HOUR);
    let broker = site.run_site();
    broker.shows("status", "/edges/0/state", "up");
    await_problem(&broker, PROBLEM, true);
    await_problem(&hub.broker, PROBLEM, true);

    hub.broker.kill();
    hub.broker = hub.machine.run(&[]);
    await_problem(&hub.broker, PROBLEM, true);
    await_problem(&broker, PROBLEM, true);
}

/// Moves the hub to a day, and the site to ten minutes before it. Returns when the site's new certificate has begun.
fn renew_with_a_slow_clock(hub: &Hub, site: &Machine, day: u32) {
    let set_minute = |minute: i64| {
        let offset = i64::from(day) * DAY + minute * MINUTE;
        hub.machine.set_offset(offset);
        site.set_offset(offset - 10 * MINUTE);
    };
    hub.move_clock(day);
    // The site must reach the start of the hub's new certificate first.
    set_minute(30);
    eventually_blocking("a waiting certificate", || site.path("state/renewed.pem.next").exists().then_some(()));
    if day < 90 {
        soon_says(site, "status", " fresh");
    }
    set_minute(40);
}

#[test]
fn no_call_uses_the_old_certificate_after_a_renewal() {
    needs!("faketime");
    let hub = Hub::start(&[]);
    let site = joined_site(&hub);
    let broker = site.run_site();
    broker.shows("status", "/edges/0/state", "up");
    renew_with_a_slow_clock(&hub, &site, 65);
    eventually_blocking("the renewal", || log_of(&site).contains("the certificate was renewed").then_some(()));

    site.set_offset(91 * DAY - 20 * MINUTE);
    hub.machine.set_day(91);
    hub.machine.ok(&["fabric", "add", "tenant", "beta"]);
    // Only a response of the controller shows the new difference.
    await_problem(&broker, "20 minutes behind", true);
    let log = log_of(&site);
    assert!(!log.lines().any(|line| line.contains("misses changes") && line.contains("cert-expired")), "{log}");
}

fn returns_after_its_certificate_has_expired(is_writable: bool, is_running: bool) {
    let hub = Hub::start(&[]);
    let site = joined_site(&hub);
    let set_mode = |name, mode| std::fs::set_permissions(site.path(name), PermissionsExt::from_mode(mode)).unwrap();
    let certificate = site.path("etc/node.pem");
    std::fs::create_dir(site.path("etc")).unwrap();
    std::fs::rename(site.path("state/node.pem"), &certificate).unwrap();
    if !is_writable {
        set_mode("etc/node.pem", 0o400);
        set_mode("etc", 0o500);
    }
    if !is_running {
        hub.move_clock(95);
        site.set_offset(95 * DAY - 10 * MINUTE);
    }
    let variables = [("GLOCAL_NODE_CERTIFICATE", certificate.as_path())];
    let broker = site.spawn_with(site.without_privileges(&[]), &SITE_PORTS, &variables);
    if is_running {
        broker.shows("status", "/edges/0/state", "up");
    }
    renew_with_a_slow_clock(&hub, &site, 95);
    broker.shows("status", "/bundle/state", "fresh");
    await_problem(&broker, "10 minutes behind", true);
    broker.shows("status", "/edges/0/state", "up");
    assert_eq!(site.path("state/renewed.pem").exists(), !is_writable);
    set_mode("etc", 0o700);
}

#[test]
fn a_slow_site_returns_after_its_certificate_has_expired() {
    needs!("faketime");
    returns_after_its_certificate_has_expired(true, true);
}

#[test]
fn a_slow_site_returns_although_its_expired_certificate_is_read_only() {
    needs!("faketime");
    returns_after_its_certificate_has_expired(false, true);
}

#[test]
fn a_slow_site_starts_although_its_expired_certificate_is_read_only() {
    needs!("faketime");
    returns_after_its_certificate_has_expired(false, false);
}
