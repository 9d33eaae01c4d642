//! The record of changes in the logs of a controller and of a store.

use serde_json::Value;

use super::machine::{Hub, Machine, text};
use super::sites::{said, soon_says};
use crate::support::eventually_blocking;

/// Settings of a broker whose log has little more than the record.
const QUIET: [&str; 2] = ["log_format=json", "log_level=warn"];

fn log(machine: &Machine) -> String {
    std::fs::read_to_string(machine.path("log")).unwrap()
}

/// Waits for a change with these words, and returns its author.
fn author(machine: &Machine, words: &str) -> String {
    eventually_blocking(&format!("'{words}' in the log"), || {
        let lines = log(machine);
        let mut lines = lines.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
        let line = lines.find(|line| line["message"].as_str().is_some_and(|message| message.contains(words)))?;
        Some(line["by"].as_str()?.to_owned())
    })
}

#[test]
fn local_commands_are_logged_with_their_user_also_if_the_controller_was_off() {
    needs!("faketime");
    let Hub { mut broker, machine: hq, .. } = Hub::start_with(&[], &QUIET);
    assert!(author(&hq, "plan: added tenant acme").starts_with("user "));
    broker.kill();

    let sudo = |line: &str| {
        let mut command = hq.command(&line.split(' ').collect::<Vec<_>>());
        text(&command.envs([("SUDO_USER", "alice\n\x1b[2J"), ("SUDO_UID", "70001")]).output().unwrap())
    };
    let token = sudo("token create --agent acme/hq/press");
    sudo("fabric add tenant beta --regions hq");
    sudo("revoke --agent acme/hq/old --force");
    // This apply fails after it has stored its plan.
    std::fs::remove_file(hq.path("state/fabric/stamp")).unwrap();
    std::fs::create_dir_all(hq.path("state/fabric/stamp/in-the-way")).unwrap();
    said(&hq, "fabric add tenant gamma --regions hq", 1);
    std::fs::remove_dir_all(hq.path("state/fabric/stamp")).unwrap();
    std::fs::write(hq.path("state/changes/0-damaged.json"), "{").unwrap();

    let _broker = hq.run(&QUIET);
    for words in
        ["for client acme/hq/press: 1 uses", "plan: added tenant beta", "revoked in acme: hq/old issued before"]
    {
        let by = author(&hq, words);
        assert!(by.contains(r"through sudo by alice\n\u{1b}[2J (uid 70001)"), "{by}");
    }
    author(&hq, "interrupted, and perhaps not in force: plan: added tenant gamma");
    soon_says(&hq, "status", "a change is not logged");
    assert_eq!(std::fs::read_dir(hq.path("state/changes")).unwrap().count(), 1, "only the damaged file stays");

    Machine::new().ok(&["join", &token]);
    assert!(author(&hq, "for acme/hq/press, with the key").starts_with("the token's holder at "));
    assert!(!log(&hq).contains(token.rsplit(',').next().unwrap()), "the secret is in the log");
}

#[test]
fn changes_of_an_administrator_are_logged_with_its_name() {
    needs!("faketime");
    let hub = Hub::start_with(&[], &QUIET);
    let hq = &hub.machine;
    let created = hq.json(&["token", "create", "--agent", "acme/hq/press", "--context", "admin", "--json"]);
    let id = created["id"].as_str().unwrap();
    said(hq, &format!("token delete {id} --context admin"), 0);
    let rules = hq.path("rules.toml");
    std::fs::write(&rules, "[[rule]]\nagent = 'press'\neffect = 'deny'\naccess = 'write'\nfilter = 'a.>'\n").unwrap();
    soon_says(hq, "tenant show --context admin --json", r#""rules""#);
    said(hq, &format!("tenant apply {} --yes --context admin", rules.display()), 0);
    said(hq, "revoke --agent acme/hq/old --force --context admin", 0);

    let tokens = [format!("created token {id}"), format!("revoked token {id}")];
    for words in [&tokens[0], &tokens[1], "added to acme: rule deny write a.>", "revoked in acme: hq/old"] {
        assert!(author(hq, words).starts_with("administrator acme/hq/admin"), "{words}");
    }
}

#[test]
fn a_store_logs_who_has_purged_deleted_and_erased() {
    needs!("faketime");
    let hub = Hub::start_with(&[], &QUIET);
    let (hq, press) = (&hub.machine, hub.joined_agent("press"));
    said(hq, "stream create log", 0);
    said(&press, "stream put log.a x", 0);
    said(&press, "stream purge log --yes", 0);
    assert_eq!(author(hq, "purged stream log of acme: 1 messages"), "acme/hq/press");
    said(hq, "stream delete log --yes", 0);
    assert_eq!(author(hq, "deleted stream log of acme with 0 messages"), "acme/hq/admin");
    said(hq, "stream erase acme --yes", 0);
    assert!(author(hq, "erased all streams of acme").starts_with("user "));
}
