//! A new user's mistakes and second attempts: deleted fabrics, the wrong context, and ports that only the plan has.

use std::process::Command;

use super::machine::{Hub, Machine, text};
use crate::support::eventually_blocking;

/// Deletes the hub's fabric, and creates a new one in the same directory and at the same ports.
fn start_again(hub: Hub) -> Hub {
    let Hub { broker, machine, port, enroll } = hub;
    drop(broker);
    std::fs::remove_dir_all(machine.path("state")).unwrap();
    let ports = [port, enroll.port()].map(|port| port.to_string());
    machine.ok(&["init", "--no-start", "--tenant", "acme", "--port", &ports[0], "--enroll-port", &ports[1]]);
    Hub { broker: machine.run(&[]), machine, port, enroll }
}

/// Joins a client on `machine`, and returns the name of its context.
fn join(hub: &Hub, machine: &Machine, name: &str) -> String {
    let token = hub.machine.ok(&["token", "create", "--client", &format!("acme/hq/{name}")]);
    machine.json(&["join", &token, "--json"])["context"].as_str().unwrap().to_owned()
}

#[test]
fn the_contexts_of_a_deleted_fabric_are_stale_and_give_up_their_names() {
    needs!("faketime");
    let hub = Hub::start(&[]);
    let laptop = hub.joined_agent("anna");
    join(&hub, &hub.machine, "anna");
    let hub = start_again(hub);
    let machine = &hub.machine;

    machine.ok(&["whoami", "--context", "admin"]);
    let list = machine.ok(&["context", "list"]);
    let stale: Vec<_> = list.lines().filter(|line| line.contains("stale")).collect();
    assert!(stale.len() == 1 && stale[0].starts_with("anna"), "{list}");
    assert!(machine.remarks(1, &["whoami", "--context", "anna"]).contains("the context 'anna' is stale"));

    assert_eq!(join(&hub, machine, "anna"), "anna");
    machine.ok(&["whoami", "--context", "anna"]);
    assert_eq!(machine.path("config/keys/.replaced").read_dir().unwrap().count(), 2, "the old keys are kept");

    // Another machine cannot know that the first fabric is gone.
    let token = machine.ok(&["token", "create", "--client", "acme/hq/anna"]);
    assert!(laptop.remarks(0, &["join", &token]).contains("so the new context is 'anna-2'"));
}

#[test]
fn a_fabric_that_exists_or_has_another_address_keeps_its_context() {
    needs!("faketime");
    let machine = Machine::new();
    let init = |dir: &str, port: &str| {
        let dir = machine.path(dir);
        machine.json(&["init", "--no-start", "--json", "--dir", dir.to_str().unwrap(), "--port", port])["context"]
            .clone()
    };
    assert_eq!(init("first", "4000"), "admin");
    assert_eq!(init("second", "4000"), "admin-2");
    std::fs::rename(machine.path("first"), machine.path("moved")).unwrap();
    assert_eq!(init("third", "5000"), "admin-3");
}

#[test]
fn init_and_refusals_name_the_context_that_commands_use() {
    needs!("faketime");
    let hub = Hub::start(&[]);
    let machine = &hub.machine;
    assert!(machine.ok(&["init", "--no-start"]).contains("You are 'admin'"));
    join(&hub, machine, "anna");
    let again = machine.ok(&["init", "--no-start"]);
    assert!(again.contains("Commands use the context 'anna'") && again.contains("glocal context use admin"), "{again}");
    assert!(!again.contains("You are"), "{again}");

    for words in [&["tenant", "show"][..], &["sub", "T.beta.>"], &["pub", "T.beta.live.a", "x"], &["kv", "info", "b"]] {
        let refusal = machine.remarks(1, words);
        assert!(refusal.contains("the context 'anna' (acme/hq/anna); --context"), "{refusal}");
    }
    assert!(!machine.remarks(1, &["tenant", "show", "--context", "anna"]).contains("note:"));
}

#[test]
fn status_names_a_port_of_the_plan_until_the_broker_opens_it() {
    needs!("faketime");
    let mut hub = Hub::start(&[]);
    let site = Machine::new();
    site.ok(&["join", &hub.broker_token("plant/b1", 4000), "--no-start"]);
    let _site_broker = site.run_site();
    let file = hub.machine.path("state/fabric/plan.toml");
    let plan = std::fs::read_to_string(&file)
        .unwrap()
        .replace("enroll_port", "mqtt_port = 4004\nhttp_port = 4005\nenroll_port");
    std::fs::write(&file, plan.replace("nats_port = 4002", "nats_port = 4002\nhttp_port = 4003")).unwrap();
    hub.machine.ok(&["fabric", "apply", "--yes"]);
    for (machine, step) in
        [(&hub.machine, "add http_port = 4005, mqtt_port = 4004 to"), (&site, "add http_port = 4003")]
    {
        eventually_blocking(step, || machine.ok(&["status"]).contains(step).then_some(()));
    }

    hub.broker.kill();
    hub.broker = hub.machine.run(&["mqtt_port=0"]);
    hub.broker.shows("status", "/enrolment/0", "add http_port = 4005 to");
}

#[test]
fn a_tenant_gets_its_weight_in_a_bundle_with_a_short_number() {
    needs!("faketime");
    let hub = Hub::start(&[]);
    let added = hub.machine.ok(&["fabric", "add", "tenant", "beta", "--weight", "3"]);
    assert!(added.contains("weight 3") && added.contains("bundle r2 is in force"), "{added}");
    assert!(hub.machine.ok(&["status"]).contains("bundle r2 fresh"));
    assert_eq!(hub.broker.ask("status")["bundle"]["version"], 1_000_000);

    let add = |flags: &[&str]| hub.machine.json(&[&["fabric", "add", "tenant", "beta", "--json"], flags].concat());
    assert_eq!(add(&[])["weight"], 3);
    assert_eq!(add(&["--weight", "5"])["weight"], 5);
    assert!(hub.machine.remarks(2, &["fabric", "add", "tenant", "beta", "--weight", "0"]).contains("--weight"));
    assert_eq!(hub.machine.json(&["fabric", "apply", "--above", "r9.1", "--json"])["version"], 9_000_000);
}

#[test]
fn bash_completes_classes_and_saved_contexts() {
    needs!("faketime");
    let machine = Machine::new();
    std::fs::write(machine.path("script"), machine.ok(&["completions", "bash"])).unwrap();
    for name in ["anna", "ben"] {
        machine.ok(&["context", "add", name, "--server", "localhost:1", "--root", "root.pem"]);
    }
    let complete = |line: &str, begun: &str| {
        let script = format!(
            r#"glocal() {{ "$BINARY" "$@"; }}; source ./script
            COMP_WORDS=({line} '{begun}'); COMP_CWORD=$((${{#COMP_WORDS[@]}} - 1))
            _glocal glocal '{begun}' "${{COMP_WORDS[-2]}}"; echo "${{COMPREPLY[*]}}""#
        );
        let mut bash = Command::new("bash");
        bash.args(["-c", &script]).current_dir(machine.path(""));
        bash.env("BINARY", env!("CARGO_BIN_EXE_glocal")).env("GLOCAL_CONFIG_DIR", machine.path("config"));
        text(&bash.output().unwrap())
    };
    assert_eq!(complete("glocal pub --class", "b"), "bulk");
    assert_eq!(complete("glocal pub --context", ""), "anna ben");
    assert_eq!(complete("glocal stream list --context", "b"), "ben");
    assert_eq!(complete("glocal context use", "a"), "anna");
}
