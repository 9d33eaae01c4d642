//! Behaviour that the package's services rely on: the journal's format, the advice to use sudo, and a proxy's record.
//! `tests/machines` has the same cases under a real systemd.

use std::fs::File;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::process::Command;

use serde_json::Value;

use super::machine::{Hub, Machine, SITE_PORTS};
use crate::support::{eventually_blocking, reserved_address};

const PROGRAM: &str = env!("CARGO_BIN_EXE_glocal");

/// Returns the value of `JOURNAL_STREAM` that declares a file to be the journal.
fn stream_of(file: &File) -> String {
    let metadata = file.metadata().unwrap();
    format!("{}:{}", metadata.dev(), metadata.ino())
}

/// Runs a broker that logs to the journal, and returns its first line with a priority, without that prefix.
fn journal_line(site: &Machine, format: &str, prefix: &str) -> String {
    let stream = stream_of(&File::create(site.path("log")).unwrap());
    let settings = [&SITE_PORTS[..], &[format]].concat();
    let _broker = site.spawn(&settings, &[("JOURNAL_STREAM", Path::new(&stream))]);
    eventually_blocking("a line with the priority", || {
        let log = std::fs::read_to_string(site.path("log")).unwrap();
        log.lines().find_map(|line| line.strip_prefix(prefix)).map(str::to_owned)
    })
}

#[test]
fn a_broker_gives_the_journal_priorities_and_no_second_timestamp() {
    needs!("faketime");
    let hub = Hub::start(&[]);
    let site = Machine::new();
    site.ok(&["join", &hub.broker_token("plant/b1", 4000), "--no-start"]);
    drop(hub);

    for (prefix, level) in [("<6>", "INFO"), ("<4>", "WARN")] {
        let text = journal_line(&site, "log_format=text", prefix);
        assert!(text.starts_with(level), "{text}");
        let json: Value = serde_json::from_str(&journal_line(&site, "log_format=json", prefix)).unwrap();
        assert_eq!(json["level"], level);
        assert!(json["timestamp"].is_string(), "{json}");
    }
}

#[test]
fn the_error_of_a_command_has_a_priority_only_in_the_journal() {
    needs!("faketime");
    let machine = Machine::new();
    let journal = File::create(machine.path("journal")).unwrap();
    let mut command = machine.command(&["start"]);
    command.env("JOURNAL_STREAM", stream_of(&journal));

    let redirected = command.output().unwrap();
    assert!(redirected.stderr.starts_with(b"error: "), "{redirected:?}");

    command.stderr(journal).status().unwrap();
    let log = std::fs::read_to_string(machine.path("journal")).unwrap();
    assert!(log.starts_with("<3>error: ") && log.contains("\n<4>hint: "), "{log}");

    let journal = File::create(machine.path("journal")).unwrap();
    machine
        .command(&["run", "--mistyped"])
        .env("JOURNAL_STREAM", stream_of(&journal))
        .stderr(journal)
        .status()
        .unwrap();
    let log = std::fs::read_to_string(machine.path("journal")).unwrap();
    assert!(log.contains("--mistyped") && log.lines().all(|line| line.starts_with("<3>")), "{log}");
}

/// Returns the standard error of an ordinary user's command, after `setup` has run in an empty `/var/lib`.
fn error_of_user(setup: &str, line: &str) -> String {
    let home = tempfile::tempdir().unwrap();
    // The descriptor keeps the program reachable if the checkout is below /var/lib.
    let script = format!(
        r#"exec 3<"$0" && mount -t tmpfs none /var/lib && {setup} && unshare --map-user=1000 /proc/self/fd/3 {line}"#
    );
    let mut command = Command::new("unshare");
    command.args(["-Urm", "sh", "-c", &script, PROGRAM]).env_clear().env("HOME", home.path());
    String::from_utf8(command.output().unwrap().stderr).unwrap()
}

#[test]
fn a_user_who_may_not_read_the_service_is_told_to_use_sudo() {
    needs!("user_namespaces");
    let named = "status --dir /var/lib/glocal";
    for line in ["status", "edges", "reload", "start", "stop", "sessions", "whoami", "usage --here", named] {
        let with_service = error_of_user("mkdir -m 0 /var/lib/glocal", line);
        assert!(with_service.contains("hint: use sudo"), "{line}: {with_service}");
        let without = error_of_user("true", line);
        assert!(without.starts_with("error: ") && !without.contains("sudo"), "{line}: {without}");
    }
}

#[test]
fn init_names_a_running_broker_of_the_user_if_a_port_is_taken() {
    needs!("faketime", "user_namespaces");
    let hub = Hub::start(&[]);
    let init = format!("init --dir ~/tutorial --port {}", hub.port);
    let link =
        format!("mkdir -p ~/.local/share && ln -s '{}' ~/.local/share/glocal", hub.machine.path("state").display());
    let beside_own = error_of_user(&link, &init);
    assert!(beside_own.contains("'glocal stop --dir ") && beside_own.contains(".local/share/glocal"), "{beside_own}");
    let beside_other = error_of_user("true", &init);
    assert!(
        beside_other.contains("another program uses port") && !beside_other.contains("glocal stop"),
        "{beside_other}"
    );
}

#[test]
fn a_proxy_at_a_new_site_keeps_a_record_that_its_group_can_read() {
    needs!("faketime");
    let hub = Hub::start(&[]);
    let site = Machine::new();
    site.ok(&["join", &hub.broker_token("plant/b1", 4000), "--no-start"]);
    std::fs::create_dir(site.path("devices")).unwrap();
    site.ok(&["proxy", "add-login", "press", "--logins", site.path("logins").to_str().unwrap()]);

    let address = reserved_address();
    let broker = reserved_address();
    let files = "--logins logins --devices devices --dir state --ready-file ready";
    let script = format!(r#"umask 077 && exec "$0" proxy --mqtt {address} --broker {broker} {files}"#);
    let mut proxy = Command::new("sh").args(["-c", &script, PROGRAM]).current_dir(site.path("")).spawn().unwrap();
    eventually_blocking("the proxy to be ready", || {
        assert!(proxy.try_wait().unwrap().is_none(), "the proxy has ended");
        site.path("ready").exists().then_some(())
    });
    proxy.kill().unwrap();
    proxy.wait().unwrap();

    let mode = |name: &str| site.path("state/proxies").join(name).metadata().unwrap().mode() & 0o777;
    assert_eq!(mode(""), 0o750);
    for extension in ["json", "lock"] {
        assert_eq!(mode(&format!("{}-{}.{extension}", address.ip(), address.port())), 0o640);
    }
}
