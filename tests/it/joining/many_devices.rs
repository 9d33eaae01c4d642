//! Many devices: their list, their enrolment from a file, and the warnings before their certificates end.

use std::os::unix::fs::PermissionsExt as _;

use serde_json::Value;

use super::machine::{Hub, Machine};
use super::sites::{native_address, said, says, soon_says};
use crate::support::{eventually_blocking, faketime};

/// Returns the name and another field of each object that a command prints.
#[track_caller]
fn listed(machine: &Machine, line: &str, field: &str) -> Vec<String> {
    let output = machine.command(&format!("{line} --json").split(' ').collect::<Vec<_>>()).output().unwrap();
    let row = |line: &str| {
        let row: Value = serde_json::from_str(line).unwrap();
        format!("{} {}", row["name"].as_str().unwrap(), row[field].as_str().unwrap_or("-"))
    };
    let mut rows: Vec<_> = String::from_utf8(output.stdout).unwrap().lines().map(row).collect();
    rows.sort();
    rows
}

#[test]
fn an_administrator_enrols_a_list_with_long_lives_and_a_later_run_renews_it() {
    needs!("faketime");
    let hub = Hub::start(&["--tenant", "beta"]);
    let (hq, desk) = (&hub.machine, Machine::new());
    said(hq, "fabric add tenant beta --regions hq --administrators hq/boss --yes", 0);
    desk.ok(&["join", &hq.ok(&["token", "create", "--agent", "beta/hq/boss"])]);
    let (list, out) = (desk.path("meters.csv"), desk.path("devices"));
    let enrol = format!("enrol beta/hq {} --out {}", list.display(), out.display());
    let long = format!("{enrol} --days 400");

    std::fs::write(&list, "name;place\r\nm-1;a\r\n\r\nm 2;b\r\n").unwrap();
    says(&desk, &enrol, 2, "meters.csv:4: 'm 2' is not a valid name");
    std::fs::write(&list, "\u{feff}name;place\r\nm-1;a\r\n\r\n\"m-2\";b\r\n").unwrap();
    says(&desk, &long, 1, "leaf_days_max = 400");
    says(&desk, &enrol.replace("beta/", "acme/"), 2, "this context is of 'beta'");
    assert_eq!(listed(&desk, &format!("{enrol} --dry-run"), "result"), ["beta/hq/m-1 new", "beta/hq/m-2 new"]);
    assert_eq!(listed(&desk, "clients", "state"), ["beta/hq/boss valid"]);

    let plan = hq.path("state/fabric/plan.toml");
    std::fs::write(&plan, "leaf_days_max = 400\n".to_owned() + &std::fs::read_to_string(&plan).unwrap()).unwrap();
    said(hq, "fabric apply --yes", 0);
    says(&desk, &long, 0, "2 devices: 2 enrolled");
    let [root, cert, key] = ["root.pem", "agent.pem", "agent.key"].map(|name| out.join("m-1").join(name));
    assert_eq!(key.metadata().unwrap().permissions().mode() & 0o777, 0o600);
    let files = format!("--root {} --cert {} --key {}", root.display(), cert.display(), key.display());
    let whoami = format!("whoami --server {} {files}", native_address(hq));
    says(&Machine::new(), &whoami, 0, "m-1");

    std::fs::write(&list, "m-1\nm-2\nm-3\nboss\n").unwrap();
    let results = ["beta/hq/boss failed", "beta/hq/m-1 not due", "beta/hq/m-2 not due", "beta/hq/m-3 enrolled"];
    assert_eq!(listed(&desk, &enrol, "result"), results);
    says(hq, &enrol.replace("beta/", "acme/"), 1, "has the files of beta/hq/m-1");
    said(&desk, "revoke --agent beta/hq/m-2", 0);
    assert_eq!(listed(hq, "clients --state revoked", "renewed"), ["beta/hq/m-2 -"]);

    // A renewal needs only the folders.
    let later = Machine::new();
    later.set_day(310);
    hub.move_clock(310);
    let states = ["beta/hq/boss expired", "beta/hq/m-1 valid", "beta/hq/m-2 revoked", "beta/hq/m-3 expired"];
    assert_eq!(listed(hq, "clients --tenant beta", "state"), states);
    std::fs::write(&list, "m-1\nm-2\n").unwrap();
    soon_says(&later, &enrol, "m-1: renewed");
    says(&later, &enrol, 1, "beta/hq/m-2: the controller refuses: cert-revoked");
    assert!(!listed(hq, "clients --state valid", "renewed").contains(&"beta/hq/m-1 -".to_owned()));
    hq.set_day(620);
    assert_eq!(listed(hq, "clients --state valid", "state"), ["beta/hq/m-1 valid"], "the renewal has 400 days, too");
}

#[test]
fn enrol_names_the_devices_that_are_not_confined_or_cannot_connect() {
    needs!("faketime");
    let hub = Hub::start(&["--tenant", "beta"]);
    let hq = &hub.machine;
    let rule = |access| {
        format!(
            "[[rule]]\ntenant = 'beta'\nagent = 'm-*'\neffect = 'allow'\naccess = '{access}'\ntopic = 'a/{{agent}}'\n"
        )
    };
    let plan = hq.path("state/fabric/plan.toml");
    std::fs::write(&plan, std::fs::read_to_string(&plan).unwrap() + &rule("read") + &rule("write")).unwrap();
    said(hq, "fabric apply --yes", 0);
    let (list, out) = (hq.path("meters.csv"), hq.path("devices"));
    let enrol = format!("enrol beta/hq {} --out {}", list.display(), out.display());

    std::fs::write(&list, "m-1\n#N/A\n").unwrap();
    says(hq, &enrol, 2, "meters.csv:2");
    std::fs::write(&list, "m-1\nm-2\nm-3\nm-4\nM-5\n").unwrap();
    says(hq, &enrol, 0, "no rule for a fleet confines beta/hq/M-5 (read and write);");

    said(hq, "revoke --agent beta/hq/m-1", 0);
    std::fs::copy(out.join("m-4/agent.key"), out.join("m-2/agent.key")).unwrap();
    std::fs::remove_file(out.join("m-3/agent.pem")).unwrap();
    let results = ["M-5 not due", "m-1 failed", "m-2 failed", "m-3 failed", "m-4 not due"];
    assert_eq!(listed(hq, &enrol, "result"), results.map(|result| format!("beta/hq/{result}")));
}

#[test]
fn a_broker_names_the_clients_that_still_use_an_ending_certificate() {
    needs!("curl", "faketime", "openssl");
    let hub = Hub::start(&[]);
    let (hq, device) = (&hub.machine, hub.joined_agent("press"));
    let keys = device.path("config/keys/press");
    let old = device.path("old.pem");
    std::fs::copy(keys.join("agent.pem"), &old).unwrap();
    // This client cannot renew: its clock stays, so it finds nothing due.
    let program = Machine::new();
    let files = format!("--root {0}/root.pem --key {0}/agent.key --cert {1}", keys.display(), old.display());
    let options = format!("--server {} {files}", native_address(hq));
    program.set_day(59);
    hub.move_clock(59);
    soon_says(&program, &format!("whoami {options}"), "press");
    let words = format!("sub a {options}");
    let mut subscriber = program.command(&words.split(' ').collect::<Vec<_>>()).spawn().unwrap();
    eventually_blocking("the subscription", || (hub.broker.ask("status")["subscriptions"].as_u64()? > 0).then_some(()));
    assert_eq!(hub.broker.ask("status")["ending_certificates"], Value::Null);

    device.set_day(70);
    hub.move_clock(70);
    soon_says(&device, "renew", "press: renewed");
    says(hq, "clients", 0, "acme/hq/press\tvalid");
    hub.broker.shows("status", "/ending_certificates/0/first/0/agent", "hq/press");
    says(hq, "status", 0, "certificates of acme end soon: hq/press at ");
    hub.broker.page_shows("Certificates end soon: 1 client of acme");
    assert_eq!(hub.broker.metric("glocal_ending_certificate_connections", &["acme"]), 1);
    faketime::kill(&mut subscriber);

    // A short connection is remembered until the client comes with its new certificate.
    let is_closed = || (hub.broker.metric("glocal_ending_certificate_connections", &["acme"]) == 0).then_some(());
    let connect = || {
        let mut openssl = std::process::Command::new("openssl");
        openssl.args(["s_client", "-alpn", "glocal/1", "-connect", native_address(hq).trim_start_matches("tls://")]);
        openssl.arg("-cert").arg(&old).arg("-cert_chain").arg(&old).arg("-key").arg(keys.join("agent.key"));
        openssl.output().unwrap();
    };
    let log_has = |words: &str| std::fs::read_to_string(hq.path("log")).unwrap().contains(words).then_some(());
    eventually_blocking("the warning", || {
        connect();
        log_has("a client's certificate ends soon")
    });
    eventually_blocking("the end of the connections", is_closed);
    assert_eq!(hub.broker.metric("glocal_ending_certificate_clients", &["acme"]), 1);
    device.ok(&["whoami"]);
    assert_eq!(hub.broker.ask("status")["ending_certificates"], Value::Null);

    hq.set_day(91);
    eventually_blocking("the name in the refusal", || {
        connect();
        log_has("it is that of acme/hq/press, and ends at")
    });
}

#[test]
fn one_command_makes_a_broker_the_site_of_its_tenants() {
    needs!("faketime");
    let hub = Hub::start(&["--tenant", "beta", "--tenant", "gamma"]);
    let (hq, site) = (&hub.machine, Machine::new());
    let create = "token create --broker plant/b1 --port 4000 --nats-port 4002";
    says(hq, &format!("{create} --tenants acme --stream-bytes 5MiB"), 2, "--site");
    says(hq, "token create --broker home/b1 --port 4000 --nats-port 4002 --tenants acme --site", 2, "with --as");
    assert!(!said(hq, "fabric tenants", 0).contains("home/b1"));
    let text = said(hq, &format!("{create} --tenants acme,beta --site --stream-bytes 5MiB"), 0);
    assert!(
        ["acme", "beta"].iter().all(|id| text.contains(&format!("site plant of {id}: on plant/b1, at most 5 MiB"))),
        "{text}"
    );
    let again = said(hq, &format!("{create} --site"), 0);
    assert!(again.contains("site plant of beta: on plant/b1, at most 5 MiB") && !again.contains("gamma"), "{again}");

    site.ok(&["join", again.lines().last().unwrap(), "--no-start"]);
    let _broker = site.run_site();
    soon_says(hq, "stream create log --site plant", "stream log at site plant");
}
