//! Certificates and bundles from a clock that was ahead.

mod behind;

use std::io::Write as _;
use std::net::TcpStream;

use super::machine::{Hub, Machine};
use super::sites::{native_address, soon_says};
use crate::support::eventually_blocking;

fn start_of_certificate(machine: &Machine, file: &str) -> i64 {
    let chain = glocal_fabric::key_files::read_certificates(&machine.path(file)).unwrap();
    glocal_enroll::Chain::new(chain).unwrap().name().not_before.0
}

#[test]
fn a_controller_that_started_with_its_clock_ahead_repairs_its_files() {
    needs!("faketime");
    let mut hub = Hub::start(&[]);
    let connects = |hub: &Hub| hub.machine.command(&["whoami"]).output().unwrap().status.success().then_some(());
    let first_end = hub.broker.ask("status")["bundle"]["expires"].as_i64().unwrap();
    // After 40 days, only the bundle is renewed.
    for (day, restarts) in [(70, false), (70, true), (40, true)] {
        hub.broker.kill();
        hub.machine.set_day(day);
        hub.broker = hub.machine.run(&[]);
        if restarts {
            hub.broker.kill();
        }
        hub.machine.set_day(0);
        if restarts {
            hub.broker = hub.machine.run(&[]);
        }
        eventually_blocking("a bundle of today", || {
            (hub.broker.ask("status")["bundle"]["expires"].as_i64()? < first_end + 86_400).then_some(())
        });
        eventually_blocking("a client to connect", || connects(&hub));
    }
}

#[test]
fn the_date_of_http_answers_follows_a_clock_that_is_set_back() {
    needs!("faketime");
    // Each thread would have its own cached date.
    let hub = Hub::start_with(&[], &["runtime_threads=1"]);
    let date_after = |days: i64| {
        hub.machine.set_day(days);
        let mut stream = TcpStream::connect(hub.broker.ops()).unwrap();
        stream.write_all(b"GET /healthz HTTP/1.1\r\nHost: localhost\r\n\r\n").unwrap();
        let answer = std::io::read_to_string(stream).unwrap();
        answer.split_once("date: ").unwrap().1[.."Thu, 01 Jan 1970".len()].to_owned()
    };
    assert_ne!(date_after(5), date_after(0));
}

#[test]
fn agents_and_brokers_replace_certificates_from_a_clock_that_was_ahead() {
    needs!("faketime");
    let hub = Hub::start(&[]);
    let device = hub.joined_agent("press");
    let site = Machine::new();
    site.ok(&["join", &hub.broker_token("plant/b1", 4000), "--no-start"]);
    let now = glocal_fabric::apply::now().0;
    let [of_device, of_site] = ["config/keys/press/agent.pem", "state/node.pem"];

    // The controller's own certificate stays, so a device with the right clock trusts it.
    hub.move_clock(40);
    let refused = device.command(&["renew", "--force"]).output().unwrap();
    assert!(String::from_utf8_lossy(&refused.stderr).contains("this machine's clock shows"), "{refused:?}");
    assert!(start_of_certificate(&device, of_device) < now);

    hub.move_clock(75);
    device.set_day(75);
    device.ok(&["renew"]);
    site.set_day(75);
    let broker = site.run_site();
    eventually_blocking("the broker to renew", || (start_of_certificate(&site, of_site) > now + 86_400).then_some(()));
    drop(broker);

    for machine in [&hub.machine, &device, &site] {
        machine.set_day(0);
    }
    let broker = site.run_site();
    broker.shows("status", "/edges/0/state", "up");
    device.ok(&["whoami"]);
}

#[test]
fn an_administrator_revokes_a_certificate_that_begins_in_the_future() {
    needs!("faketime");
    let hub = Hub::start(&[]);
    let (thief, honest) = (hub.joined_agent("press"), hub.joined_agent("lathe"));
    let set_day = |day: i64| [&hub.machine, &thief, &honest].map(|machine| machine.set_day(day));
    let file = "config/keys/press/agent.pem";
    set_day(2);
    eventually_blocking("a certificate of the future", || {
        thief.command(&["renew", "--force"]).output().unwrap();
        (start_of_certificate(&thief, file) > glocal_fabric::apply::now().0 + 86_400).then_some(())
    });

    set_day(0);
    let revoke = ["revoke", "--agent", "acme/hq/press", "--context", "admin"];
    let revoked = eventually_blocking("the revocation", || {
        Some(hub.machine.command(&revoke).output().unwrap()).filter(|output| output.status.success())
    });
    let [list, out] = ["list.csv", "devices"].map(|name| hub.machine.path(name).display().to_string());
    std::fs::write(&list, "name\npress\n").unwrap();
    let refusal = hub.machine.remarks(1, &["enrol", "acme/hq", &list, "--out", &out]);
    assert!(refusal.contains("wait until then, or use another name"), "{refusal}");
    set_day(3);
    eventually_blocking("the other client", || {
        honest.command(&["whoami"]).output().unwrap().status.success().then_some(())
    });
    assert!(thief.remarks(1, &["renew", "--force"]).contains("revoked"));
    assert!(!thief.command(&["whoami"]).output().unwrap().status.success());
    assert!(String::from_utf8_lossy(&revoked.stderr).contains("the name gets no new one until"), "{revoked:?}");
}

#[test]
fn a_broker_that_started_with_its_clock_ahead_bridges_when_the_clock_is_corrected() {
    needs!("faketime");
    let hub = Hub::start(&[]);
    let (site, device) = (Machine::new(), Machine::new());
    site.ok(&["join", &hub.broker_token("plant/b1", 4000), "--no-start"]);
    device.ok(&["join", &hub.machine.ok(&["token", "create", "--agent", "acme/plant/press"])]);
    hub.machine.ok(&["stream", "create", "log"]);
    site.set_day(1);
    let _broker = site.run_site();
    soon_says(&site, "edges", "correct the wrong clock");
    site.set_day(0);
    // A message can pass in the moment before each refusal, so it proves nothing alone.
    eventually_blocking("an earlier incarnation", || {
        std::fs::read_to_string(site.path("log")).unwrap().contains("it starts an earlier incarnation").then_some(())
    });
    soon_says(&device, &format!("stream put log.a x --server {}", native_address(&site)), "as message");
}

#[test]
fn a_grant_that_expired_by_a_wrong_clock_returns_with_the_right_one() {
    needs!("faketime");
    let hub = Hub::start(&[]);
    let machine = &hub.machine;
    machine.ok(&["fabric", "add", "tenant", "beta"]);
    let plan = machine.path("state/fabric/plan.toml");
    let end = glocal_core::time::UnixTime(glocal_fabric::apply::now().0 + 3_600);
    let grant = format!(
        "[[grant]]\nname = 'g'\nfrom = 'beta'\nto = 'acme'\naccess = 'write'\nfilter = 'in.>'\nexpires = '{end}'\n"
    );
    std::fs::write(&plan, std::fs::read_to_string(&plan).unwrap() + &grant).unwrap();
    machine.ok(&["fabric", "apply", "--yes"]);
    let may_write = || machine.command(&["pub", "T.beta.live.in.x", "x"]).output().unwrap().status.success();
    for (day, is_granted) in [(0, true), (1, false), (0, true)] {
        machine.set_day(day);
        eventually_blocking("the grant to follow the clock", || (may_write() == is_granted).then_some(()));
    }
}
