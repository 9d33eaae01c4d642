//! In a script, each destructive command of `docs/reference/exit-codes.md` changes nothing without `--yes`.

use std::collections::BTreeSet;

use super::machine::{Hub, Machine};
use super::sites::{said, says, soon_says};

const INTEREST: &str = r#"{"name":"mail","subjects":["mail"],"retention":"interest"}"#;
const GRANT: &str = "[[grant]]\nname = 'g'\nto = 'beta'\naccess = 'read'\nfilter = 'log.>'\n";

/// Returns the commands that the manual lists. A unit test of the command line keeps that list complete.
fn listed() -> BTreeSet<String> {
    let page = std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/docs/reference/exit-codes.md")).unwrap();
    let part = page.split("\n## ").find(|part| part.starts_with("Destructive changes")).unwrap();
    let cells = part.lines().filter_map(|line| line.strip_prefix("| `")?.split("` | ").next());
    cells.flat_map(|cell| cell.split("`, `")).map(str::to_owned).collect()
}

/// Returns the plan, the rules, the clients, and the settings and contents of all streams.
fn state(hq: &Machine) -> Vec<String> {
    let mut state = vec![std::fs::read_to_string(hq.path("state/fabric/plan.toml")).unwrap()];
    state.extend(["tenant show --streams", "clients", "fabric tenants"].map(|line| said(hq, line, 0)));
    for stream in ["log", "mail", "KV_config", "OBJ_files"] {
        state.push(said(hq, &format!("stream get {stream} --json"), 0));
    }
    state
}

/// Gives each destructive command something to destroy.
fn fill(hub: &Hub) {
    let hq = &hub.machine;
    let plan = hq.path("state/fabric/plan.toml");
    hub.broker_token("plant/b1", 4000);
    said(hq, "fabric add site acme plant/b1", 0);
    hub.joined_agent("press-1");
    soon_says(hq, "stream create log --consumer audit", "consumer audit");
    for line in [
        &format!("request $JS.API.STREAM.CREATE.mail {INTEREST}"),
        "stream create mail --consumer workers --filter mail",
        "stream put mail one",
        "stream put log.a one",
        "stream put log.a two",
        "kv create config --history 5",
        "kv put config gone x",
        "kv put config kept x",
        "object create files",
        &format!("object put files {} --name plan", plan.display()),
        &format!("stream export acme {}", hq.path("export").display()),
        "fabric add tenant beta",
        "fabric seal beta --at hq/broker",
        "fabric rekey",
        // These delete one named thing, and so need no consent.
        "kv delete config gone",
        "kv purge config other",
        "stream delete log --message 1",
    ] {
        said(hq, line, 0);
    }
}

#[test]
fn no_destructive_command_changes_anything_without_consent() {
    needs!("faketime");
    let hub = Hub::start(&[]);
    let hq = &hub.machine;
    fill(&hub);
    let before = state(hq);
    let file = |name: &str, text: &str| {
        std::fs::write(hq.path(name), text).unwrap();
        hq.path(name).display().to_string()
    };
    let plan = |name: &str, old: &str, new: &str| {
        assert!(before[0].contains(old), "{old}: {}", before[0]);
        file(name, &before[0].replacen(old, new, 1))
    };
    let export = hq.path("export").display().to_string();
    let cases = [
        ("stream purge", "log".to_owned(), "deletes all messages of log"),
        ("stream purge", "log --quarantine".to_owned(), "in the quarantine"),
        ("stream erase", "acme".to_owned(), "erases all streams"),
        ("stream delete", "log".to_owned(), "deletes stream log"),
        ("stream delete", "mail --consumer workers".to_owned(), "deletes consumer workers"),
        ("stream create", "log --update --max-bytes 1".to_owned(), "lower max_bytes"),
        ("stream create", "mail --update --filter other".to_owned(), "other subjects"),
        ("stream seek", "mail 2".to_owned(), "that workers skips"),
        ("stream import", format!("acme {export} --replace"), "replaces all streams"),
        ("kv compact", "config".to_owned(), "the markers of config"),
        ("kv create", "config --update --history 1".to_owned(), "lower history"),
        ("kv delete", "config --bucket".to_owned(), "bucket config"),
        ("object compact", "files".to_owned(), "the markers of files"),
        ("object create", "files --update --ttl 1s".to_owned(), "lower ttl"),
        ("object delete", "files --bucket".to_owned(), "bucket files"),
        ("disconnect", "--stored acme/hq/press-1 --all".to_owned(), "all stored sessions"),
        ("revoke", "--agent acme/hq/press-*".to_owned(), "revokes 1 client"),
        ("tenant apply", file("grant.toml", GRANT), "gives another tenant access"),
        ("tenant apply", file("short.toml", "[[stream]]\nname = 'log'\nmax_age = '1s'"), "lower max_age"),
        (
            "fabric apply",
            plan("expiry.toml", "operator =", "mqtt.session_expiry = '1 hour'\noperator ="),
            "lower session_expiry",
        ),
        ("fabric apply", plan("root.toml", "operator =", "superusers = ['beta']\noperator ="), "become superusers"),
        ("fabric add tenant", "acme --administrators hq/boss".to_owned(), "hq/boss becomes an administrator"),
        ("fabric add site", "acme plant/b1 --stream-bytes 10MiB".to_owned(), "lower stream_bytes"),
        ("fabric seal", "beta --off".to_owned(), "without sealing"),
        ("fabric remove", "tenant beta".to_owned(), "would remove tenant beta"),
        ("fabric remove", "site acme plant".to_owned(), "would remove site"),
        ("fabric rekey", "--finish --stolen".to_owned(), "stored MQTT sessions"),
    ];
    assert_eq!(listed(), cases.iter().map(|(command, ..)| (*command).to_owned()).collect());
    for (command, arguments, risk) in &cases {
        let told = said(hq, &format!("{command} {arguments}"), 1);
        assert!(told.contains(risk) && told.contains("pass --yes"), "{command} {arguments}: {told}");
    }
    assert_eq!(state(hq), before);

    // A higher limit, and a seek in a log, delete nothing.
    said(hq, "kv create config --update --history 9", 0);
    said(hq, "stream seek log 3", 0);
    said(hq, "stream seek mail 2 --yes", 0);
    soon_says(hq, "stream info mail --json", r#""messages":0"#);
    says(hq, "fabric add tenant acme --administrators hq/boss --yes", 0, "tenant acme");
    // A repeated command widens nothing.
    said(hq, "fabric add tenant acme --administrators hq/boss", 0);
}
