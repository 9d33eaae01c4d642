//! A command that changes something exits with 0 only if it has done its work.

use super::machine::{Hub, Machine};
use super::sites::{said, says, soon_says};

/// Returns the exit code of a command whose reader has left before its start.
fn unread(machine: &Machine, line: &str) -> Option<i32> {
    let (reader, writer) = std::io::pipe().unwrap();
    drop(reader);
    machine.command(&line.split(' ').collect::<Vec<_>>()).stdout(writer).output().unwrap().status.code()
}

#[test]
fn a_reader_that_leaves_stops_no_change_and_hides_no_failure() {
    needs!("faketime");
    let hub = Hub::start(&[]);
    let hq = &hub.machine;
    let [list, devices, logins, pages] = ["list", "devices", "logins", "man"].map(|name| hq.path(name));
    std::fs::write(&list, (0..20).map(|number| format!("press-{number}\n")).collect::<Vec<_>>().concat()).unwrap();
    assert_eq!(unread(hq, &format!("enrol acme/hq {} --out {}", list.display(), devices.display())), Some(0));
    assert!(devices.join("press-19/agent.pem").exists());
    assert_eq!(unread(hq, &format!("man {}", pages.display())), Some(0));
    assert!(pages.join("glocal-revoke.1").exists());

    assert_eq!(unread(hq, &format!("proxy add-login press-1 --logins {}", logins.display())), Some(1));
    assert_eq!(unread(hq, "token create --agent acme/hq/laptop"), Some(1));
    assert_eq!(unread(hq, "clients"), Some(0));
    Machine::new().ok(&["join", &hub.broker_token("plant/b1", 4000), "--no-start"]);
    assert_eq!(unread(hq, "revoke --agent acme/hq/press-1 --wait 1s"), Some(1), "plant/b1 has not confirmed it");
}

#[test]
fn a_renewal_a_pause_or_a_deletion_says_what_it_has_not_done() {
    needs!("faketime");
    let hub = Hub::start(&[]);
    let hq = &hub.machine;
    let root = hq.path("state/fabric/root/root.pem");
    said(hq, &format!("context add bare --server 127.0.0.1:{} --root {}", hub.port, root.display()), 0);
    says(hq, "context list", 0, "bare");
    says(hq, "renew bare", 0, "not renewable");
    says(hq, "renew bare --force", 1, "not renewable");

    soon_says(hq, "stream create jobs --queue", "jobs");
    let slow = hub.joined_agent("slow");
    // Its certificate must be valid at the earlier time.
    std::fs::write(slow.path("clock"), "-120\n").unwrap();
    says(&slow, "stream pause jobs --for 1m", 1, "is not paused");

    said(hq, "stream create log --at-sites", 0);
    says(hq, "stream delete log --yes", 0, "the sites keep");
    said(hq, "kv create config --at-sites", 0);
    says(hq, "kv delete config --bucket --yes", 0, "the sites keep");
}
