//! Ordinary steps of an operator either work, or name their cause and the next step.

use std::net::{TcpListener, UdpSocket};
use std::process::Command;

use super::machine::{Hub, Machine, SITE_PORTS, text};
use crate::support::eventually_blocking;

fn edit_plan(hub: &Hub, edit: impl FnOnce(String) -> String) {
    let plan = hub.machine.path("state/fabric/plan.toml");
    std::fs::write(&plan, edit(std::fs::read_to_string(&plan).unwrap())).unwrap();
}

#[test]
fn a_broker_that_waits_for_its_controller_says_why_and_stops() {
    needs!("faketime");
    let mut hub = Hub::start(&[]);
    let site = Machine::new();
    site.ok(&["join", &hub.broker_token("plant/b1", 4000), "--no-start"]);
    hub.broker.kill();
    let waiting = |day, cause| {
        site.set_day(day);
        let broker = site.spawn(&SITE_PORTS, &[]);
        broker.shows("status", "/error", &hub.enroll.to_string());
        for command in ["status", "reload", "start"] {
            let remarks = site.remarks(1, &[command]);
            assert!(remarks.contains(cause) && remarks.contains("'glocal stop' ends it"), "{command}: {remarks}");
        }
        broker
    };
    for (day, cause) in [(40, "the bundle has expired"), (100, "the certificate is valid only")] {
        let mut broker = waiting(day, cause);
        let second = site.remarks(1, &["run", "-c", site.path("state/node.toml").to_str().unwrap()]);
        assert!(second.contains("another broker uses it"), "{second}");
        site.ok(&["stop"]);
        assert!(broker.has_ended());
    }

    let mut broker = waiting(40, "the bundle has expired");
    site.set_day(0);
    broker.shows("status", "/node", "plant/b1");
    std::fs::remove_file(site.path("state/glocal.sock")).unwrap();
    assert!(site.remarks(1, &["stop"]).contains("has no socket"));
    assert!(!broker.has_ended());
}

#[test]
fn a_controller_is_not_ready_without_its_enrolment_port() {
    needs!("faketime");
    let Hub { mut broker, machine, enroll, .. } = Hub::start(&[]);
    broker.kill();
    let _occupant = TcpListener::bind(enroll).unwrap();

    let mut broker = machine.spawn(&[], &[]);
    eventually_blocking("the broker to end", || broker.has_ended().then_some(()));
    let log = std::fs::read_to_string(machine.path("log")).unwrap();
    assert!(log.contains("enroll_port: cannot listen"), "{log}");
    assert!(!log.contains("ready: "), "{log}");
    assert!(!machine.path("state/glocal.sock").exists(), "the socket goes with the broker");
}

#[test]
fn a_host_may_end_with_a_dot() {
    needs!("faketime");
    let hub = Hub::start(&["--host", "localhost."]);
    hub.joined_agent("press").ok(&["whoami"]);

    let address = format!("enroll_address = 'localhost.:{}'\nenroll_port", hub.enroll.port());
    edit_plan(&hub, |plan| {
        plan.replace("\"localhost\"", "'localhost.', 'hq.example.'").replace("enroll_port", &address)
    });
    hub.machine.ok(&["fabric", "apply"]);
    let leaf = glocal_fabric::key_files::read_certificates(&hub.machine.path("state/fabric/nodes/hq-broker/node.pem"))
        .unwrap();
    for host in ["hq.example", "hq.example."] {
        assert!(glocal_pki::names_host(&leaf[0], &host.try_into().unwrap()), "{host}");
    }
    hub.joined_agent("lathe").ok(&["renew", "--force"]);
}

#[test]
fn the_name_of_a_removed_context_is_free_for_another_fabric() {
    needs!("faketime");
    let token = |hub: &Hub, name: &str| hub.machine.ok(&["token", "create", "--agent", &format!("acme/hq/{name}")]);
    let first = Hub::start(&[]);
    let device = first.joined_agent("dev");
    let file = |name| device.path(&format!("config/keys/dev/{name}")).display().to_string();
    let old_key = std::fs::read(file("agent.key")).unwrap();
    let [root, cert, key] = ["root.pem", "agent.pem", "agent.key"].map(file);
    device.ok(&["context", "add", "copy", "-s", "localhost:1", "--root", &root, "--cert", &cert, "--key", &key]);

    let second = Hub::start(&[]);
    let join = ["join", &token(&second, "other"), "--name", "dev"];
    for context in ["dev", "copy"] {
        let remarks = device.remarks(2, &join);
        assert!(remarks.contains(&format!("'glocal context remove {context}'")), "{remarks}");
        device.ok(&["context", "remove", context]);
    }
    device.ok(&join);
    assert!(device.ok(&["whoami", "--context", "dev"]).contains("other"));
    let kept = std::fs::read_dir(device.path("config/keys/.replaced")).unwrap().next().unwrap().unwrap();
    assert_eq!(std::fs::read(kept.path().join("agent.key")).unwrap(), old_key);

    // Without --name, the files of a removed context give way only to an agent with the same name.
    device.ok(&["context", "remove", "dev"]);
    assert_eq!(device.json(&["join", &token(&first, "dev"), "--json"])["context"], "dev-2");
    device.ok(&["join", &token(&first, "press")]);
    device.ok(&["context", "remove", "press"]);
    assert_eq!(device.json(&["join", &token(&second, "press"), "--json"])["context"], "press");
}

#[test]
fn a_setting_of_the_plan_that_a_broker_does_not_take_is_named_with_its_step() {
    needs!("faketime");
    let hub = Hub::start(&[]);
    let site = Machine::new();
    site.ok(&["join", &hub.broker_token("plant/b1", 4000), "--no-start"]);
    hub.broker_token("plant/absent", 5000);
    edit_plan(&hub, |plan| {
        plan.replace("nats_port = 4002", "ops_listen = '127.0.0.1:4070'\nmqtt_port = 4003\nlisten = '127.0.0.2'")
            .replace("nats_port = 5002", "nats_port = 5003")
            .replace("enroll_port", "http_port = 4004\nenroll_port")
    });
    let warnings = hub.machine.json(&["fabric", "apply", "--yes", "--json"])["warnings"].to_string();
    for part in [
        "plant/b1",
        "set listen_address",
        "set mqtt_port = 4003",
        "remove nats_port",
        "hq/broker",
        "set http_port = 4004",
    ] {
        assert!(warnings.contains(part), "{part}: {warnings}");
    }
    assert!(!warnings.contains("absent"), "its join will write the new port: {warnings}");
    assert!(!hub.machine.remarks(0, &["fabric", "apply"]).contains("node.toml with which"));

    edit_plan(&hub, |plan| plan.replace("127.0.0.1:4070", "127.0.0.1:4071"));
    let step = "set ops_listen = \"127.0.0.1:4071\"";
    assert!(hub.machine.remarks(0, &["fabric", "apply"]).contains(step));
    let again = hub.machine.ok(&["token", "create", "--broker", "plant/b1"]);
    assert!(site.remarks(0, &["join", &again, "--no-start"]).contains(step));
}

#[test]
fn each_metric_has_help_in_the_format_that_its_reader_asks_for() {
    needs!("curl", "faketime");
    let hub = Hub::start(&[]);
    hub.machine.ok(&["pub", "orders.new", "x"]);
    let url = format!("http://{}/metrics", hub.broker.ops());
    for (accept, content_type, suffix) in
        [("*/*", "text/plain", ""), ("application/openmetrics-text", "application/openmetrics-text", "_total")]
    {
        let mut curl = Command::new("curl");
        curl.args(["-sSi", "--noproxy", "*", "-H", &format!("Accept: {accept}"), &url]);
        let answer = text(&curl.output().unwrap());
        let (head, page) = answer.split_once("\r\n\r\n").unwrap();
        assert!(head.contains(content_type), "{head}");
        assert!(page.contains("# TYPE glocal_published counter\n") && page.contains("\nglocal_published_total{"));
        for sample in page.lines().filter(|line| !line.starts_with('#')) {
            let name = sample.split(['{', ' ']).next().unwrap();
            let family = name.strip_suffix(suffix).unwrap_or(name);
            assert!(page.contains(&format!("# HELP {family} ")), "{accept}: {name}");
        }
        assert_eq!(page.contains("_total counter"), suffix.is_empty());
    }
}

#[test]
fn status_names_the_step_if_the_system_refuses_bbr_or_a_lower_priority() {
    needs!("faketime");
    let hub = Hub::start_with(&[], &["bridge_port=0"]);
    let _firewall = UdpSocket::bind(("127.0.0.1", hub.port)).unwrap();
    let site = Machine::new();
    site.ok(&["join", &hub.broker_token("plant/b1", 4000), "--no-start"]);
    hub.machine.ok(&["fabric", "add", "site", "acme", "plant/b1"]);
    let library = site.path("restricted.so");
    let source = crate::tidy::root().join("tests/it/joining/restricted.c");
    text(&Command::new("cc").args(["-shared", "-fPIC", "-o"]).arg(&library).arg(source).output().unwrap());
    let broker = site.spawn(&SITE_PORTS, &[("LD_PRELOAD", &library)]);
    broker.shows("status", "/edges/0/transport", "tcp");
    assert!(site.ok(&["status"]).contains("run 'modprobe tcp_bbr'"));

    // The first stream starts the thread of checkpoints.
    let create = ["stream", "create", "readings", "--site", "plant"];
    eventually_blocking("a stream", || hub.machine.command(&create).output().unwrap().status.success().then_some(()));
    eventually_blocking("the advice", || site.ok(&["status"]).contains("SystemCallFilter=setpriority").then_some(()));
}
