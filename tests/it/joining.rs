//! Joining and renewal with the real commands, on machines that are directories.
//!
//! tier: complete

mod accidents;
mod answers;
mod away;
mod clocks;
mod consent;
mod effects;
mod est;
mod first_minutes;
mod fleets;
mod machine;
mod many_devices;
mod operation;
mod oversight;
mod packaged;
mod problems;
mod protocols;
mod record;
mod removals;
mod safeguards;
mod sites;

use std::net::UdpSocket;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Command, Stdio};

use serde_json::Value;

use self::machine::{Hub, Machine, text};
use crate::support::proxy::TcpProxy;
use crate::support::{eventually_blocking, reserved_address};

#[test]
fn joins_at_the_same_time_give_an_identity_each() {
    needs!("faketime");
    let hub = Hub::start(&[]);
    let token = hub.machine.ok(&["token", "create", "--agent", "acme/hq/press-*", "--uses", "4"]);
    let device = Machine::new();
    let names = ["a", "b", "c", "d"];
    let joins = names.map(|name| device.command(&["join", &token, "--name", name, "--json"]).spawn().unwrap());
    let mut agents = std::collections::BTreeSet::new();
    for join in joins {
        let joined: Value = serde_json::from_str(&text(&join.wait_with_output().unwrap())).unwrap();
        agents.insert(joined["agent"].to_string());
    }
    assert_eq!(agents.len(), 4, "{agents:?}");
    for name in names {
        device.ok(&["whoami", "--context", name]);
    }
}

#[test]
fn of_two_brokers_that_join_in_one_directory_one_keeps_its_token() {
    needs!("faketime");
    let hub = Hub::start(&[]);
    let tokens = [hub.broker_token("hq/one", 4000), hub.broker_token("hq/two", 5000)];
    let site = Machine::new();
    let joins = tokens.each_ref().map(|token| site.command(&["join", token, "--no-start"]).spawn().unwrap());
    let results = joins.map(|join| join.wait_with_output().unwrap().status.success());
    assert!(results[0] != results[1], "{results:?}");
    Machine::new().ok(&["join", &tokens[usize::from(results[0])], "--no-start"]);
}

#[test]
fn a_token_is_found_in_pasted_words_and_in_a_mail() {
    needs!("faketime");
    let hub = Hub::start(&[]);
    let token = hub.machine.ok(&["token", "create", "--agent", "acme/hq/press"]);
    let device = Machine::new();
    device.ok(&["join", "glocal", "join", &format!("`{token}`.")]);
    device.json(&["join", &format!("- {token}"), "--json"]);
    assert_eq!(device.command(&["join", "--no-strat", &token]).output().unwrap().status.code(), Some(2));
    let mail = device.path("mail");
    let greeting = b"Gr\xfc\xdfe\r\n".repeat(1000);
    std::fs::write(&mail, [&greeting[..], b"> \x93", token.as_bytes(), b"\x94\r\n"].concat()).unwrap();
    text(&device.command(&["join", "-"]).stdin(std::fs::File::open(mail).unwrap()).output().unwrap());
}

#[test]
fn a_copy_of_a_broker_is_named_at_both_brokers_and_at_their_neighbour() {
    needs!("curl", "faketime");
    let hub = Hub::start(&[]);
    let site = Machine::new();
    site.ok(&["join", &hub.broker_token("plant/b1", 4000), "--no-start"]);
    let image = Machine::new();
    assert!(Command::new("cp").arg("-a").arg(site.path("state")).arg(image.path("state")).status().unwrap().success());
    let original = site.run_site();
    original.shows("status", "/edges/0/state", "up");
    let copy = image.run_site();

    for broker in [&original, &copy, &hub.broker] {
        broker.shows("status", "/duplicates/0", "two running brokers have the name plant/b1");
        assert!(broker.metric("glocal_duplicate_nodes_total", &[]) > 0);
        assert_eq!(broker.ask("status")["enrolment"], serde_json::json!([]), "the controller is not blamed");
    }
    assert!(site.ok(&["status"]).contains("two running brokers"));
    hub.broker.page_shows("Two brokers have one name");
    original.shows("status", "/edges/0/state", "duplicate-node");
}

#[test]
fn a_broker_that_restarts_after_a_kill_is_no_duplicate() {
    needs!("faketime");
    let hub = Hub::start(&[]);
    let site = Machine::new();
    let joined = site.json(&["join", &hub.broker_token("plant/b1", 4000), "--no-start", "--json"]);
    assert_eq!(joined["warnings"], serde_json::json!([]));
    for _ in 0..2 {
        let broker = site.run_site();
        broker.shows("status", "/edges/0/state", "up");
        assert_eq!(broker.metric("glocal_duplicate_nodes_total", &[]), 0);
    }
    assert_eq!(hub.broker.metric("glocal_duplicate_nodes_total", &[]), 0);
}

#[test]
fn a_site_without_udp_gets_a_tunnel_without_any_flag() {
    needs!("faketime");
    let hub = Hub::start_with(&[], &["bridge_port=0"]);
    let _firewall = UdpSocket::bind(("127.0.0.1", hub.port)).unwrap();
    let site = Machine::new();
    let output = site.command(&["join", &hub.broker_token("plant/b1", 4000), "--no-start"]).output().unwrap();
    let remarks = String::from_utf8_lossy(&output.stderr);
    assert!(remarks.contains("uses a tunnel over TCP") && !remarks.contains("warning"), "{output:?}");
    site.run_site().shows("status", "/edges/0/transport", "tcp");
}

#[test]
fn dropped_udp_is_named_by_join_status_and_the_page() {
    needs!("curl", "faketime");
    let hub = Hub::start_with(&[], &["bridge_port=0"]);
    let _firewall = UdpSocket::bind(("127.0.0.1", hub.port)).unwrap();
    let port = format!("UDP port {}", hub.port);
    let token = hub.broker_token("plant/b1", 4000);
    // An edge with an address has no tunnel.
    let plan = hub.machine.path("state/fabric/plan.toml");
    let with_address = format!("[[edge]]\naddress = '127.0.0.1:{}'", hub.port);
    std::fs::write(&plan, std::fs::read_to_string(&plan).unwrap().replace("[[edge]]", &with_address)).unwrap();
    hub.machine.ok(&["fabric", "apply"]);
    let site = Machine::new();
    let output = site.command(&["join", &token, "--no-start"]).output().unwrap();
    let remarks = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && remarks.contains(&port) && remarks.contains("single_port"), "{output:?}");

    let broker = site.run_site();
    broker.shows("status", "/edges/0/detail", &port);
    broker.page_shows(&port);
    let advice = format!("let UDP pass from plant/b1 to 127.0.0.1:{}", hub.port);
    hub.broker.shows("status", "/edges/0/detail", &advice);
    hub.broker.page_shows(&advice);
}

#[test]
fn a_single_port_that_only_the_plan_has_is_named_before_the_apply_and_by_status() {
    needs!("faketime");
    let hub = Hub::start(&[]);
    let plan = hub.machine.path("state/fabric/plan.toml");
    let with_port = std::fs::read_to_string(&plan).unwrap().replace("enroll_port", "single_port = 443\nenroll_port");
    std::fs::write(&plan, with_port).unwrap();
    let output = hub.machine.command(&["fabric", "apply"]).output().unwrap();
    let remarks = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && remarks.starts_with("warning: with this plan, a port that"), "{output:?}");
    eventually_blocking("the warning", || {
        hub.broker.ask("status")["enrolment"].to_string().contains("add single_port = 443").then_some(())
    });
}

#[test]
fn a_join_through_a_forwarded_port_warns_unless_the_plan_names_it() {
    needs!("faketime");
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let inner = reserved_address();
    let router = runtime.block_on(TcpProxy::start(inner, u64::MAX));
    let public = router.at.to_string();
    let listen = format!("enroll_port={}", inner.port());

    // The port of the plan is closed, as it is for a device outside.
    let hub = Hub::start_with(&[], &[&listen]);
    let token = hub.machine.ok(&["token", "create", "--agent", "acme/hq/press"]);
    let token = token.replace(&hub.enroll.to_string(), &public);
    let joined = Machine::new().json(&["join", &token, "--json"]);
    let warning = joined["warnings"][0].as_str().unwrap_or_default();
    assert!(warning.contains(&hub.enroll.to_string()) && warning.contains("enroll_address"), "{joined}");
    drop(hub);

    let hub = Hub::start_with(&["--enroll-address", &public], &[&listen]);
    let device = Machine::new();
    let token = hub.machine.ok(&["token", "create", "--agent", "acme/hq/press"]);
    assert_eq!(device.json(&["join", &token, "--json"])["warnings"], serde_json::json!([]));
    assert_eq!(device.json(&["renew", "--force", "--json"])["result"], "renewed");
}

#[test]
fn a_certificate_that_cannot_be_replaced_is_renewed_once_and_used() {
    needs!("faketime");
    let hub = Hub::start(&[]);
    let set_mode = |path: &Path, mode| std::fs::set_permissions(path, PermissionsExt::from_mode(mode)).unwrap();
    // A file that can be written but not replaced behaves like a mounted one.
    let devices = [("mounted", 0o600), ("fixed", 0o400), ("homeless", 0o400)].map(|(name, mode)| {
        let device = hub.joined_agent(name);
        set_mode(&device.path(&format!("config/keys/{name}/agent.pem")), mode);
        set_mode(&device.path(&format!("config/keys/{name}")), 0o500);
        device
    });
    set_mode(&devices[2].path("config"), 0o500);
    let renewals = || hub.broker.metric("glocal_enrolment_requests_total", &["renewed"]);

    // Without any place for it, a certificate is fetched only after the end of the old one.
    for (day, expected) in [(65, 2), (95, 4)] {
        hub.move_clock(day);
        for device in &devices {
            device.set_day(day);
            for _ in 0..2 {
                text(&device.without_privileges(&["whoami"]).stdin(Stdio::null()).output().unwrap());
            }
        }
        assert_eq!(renewals(), expected, "day {day}");
    }
    let output = devices[1].without_privileges(&["renew"]).output().unwrap();
    assert!(String::from_utf8_lossy(&output.stderr).contains("config/renewed/"), "{output:?}");
    for device in devices {
        Command::new("chmod").args(["-R", "u+w"]).arg(device.path("config")).status().unwrap();
    }
}

#[test]
fn a_broker_that_waits_for_its_controller_extends_the_start() {
    needs!("faketime");
    let hub = Hub::start(&[]);
    let site = Machine::new();
    site.ok(&["join", &hub.broker_token("plant/b1", 4000), "--no-start"]);
    drop(hub);
    let systemd = std::os::unix::net::UnixDatagram::bind(site.path("notify")).unwrap();
    systemd.set_nonblocking(true).unwrap();
    let next = || {
        let mut bytes = [0; 256];
        let length = eventually_blocking("a notification", || systemd.recv(&mut bytes).ok());
        String::from_utf8_lossy(&bytes[..length]).into_owned()
    };

    site.set_day(100);
    let _broker = site.spawn(&machine::SITE_PORTS, &[("NOTIFY_SOCKET", &site.path("notify"))]);
    let first = next();
    assert!(first.starts_with("EXTEND_TIMEOUT_USEC=60000000\nSTATUS=Waiting for the controller"), "{first}");
    // Neither the boot nor an upgrade waits for the controller.
    assert_eq!(next(), "READY=1");
    // Its clock was wrong, so it needs no controller after all.
    site.set_day(0);
    while next() != "STATUS=" {}
}
