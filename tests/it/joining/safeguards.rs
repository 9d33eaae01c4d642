//! No command opens a closed tenant or takes its last administrator unasked, and a revocation by enroller finds all or
//! says so.

use super::machine::{Hub, Machine};
use super::sites::{said, says, soon_says};

fn rules_of(agent: &str) -> String {
    let rule = |access| format!("[[rule]]\nagent = '{agent}'\neffect = 'allow'\naccess = '{access}'\nfilter = '>'\n");
    rule("read") + &rule("write")
}

/// Writes a file, and returns its path.
fn file(machine: &Machine, name: &str, text: &str) -> String {
    std::fs::write(machine.path(name), text).unwrap();
    machine.path(name).display().to_string()
}

/// Returns a hub whose administrator `hq/admin` has closed the tenant.
fn closed_hub() -> Hub {
    let hub = Hub::start(&[]);
    let closed = file(&hub.machine, "closed.toml", &format!("unlisted = 'deny'\n{}", rules_of("admin")));
    soon_says(&hub.machine, &format!("tenant apply {closed}"), "in force");
    hub
}

fn is_closed(hq: &Machine) -> bool {
    hq.json(&["tenant", "show", "--json"])["unlisted"] == "deny"
}

#[test]
fn the_last_administrator_of_a_closed_tenant_is_revoked_only_with_its_flag() {
    needs!("faketime");
    let hub = closed_hub();
    let hq = &hub.machine;
    let token = hq.ok(&["token", "create", "--agent", "acme/hq/adder"]);
    let region = format!("[[revocation]]\nregion = 'hq'\nbefore = '{}'\n", glocal_fabric::apply::now());
    let region = file(hq, "region.toml", &format!("unlisted = 'deny'\n{}{region}", rules_of("admin")));
    for line in [
        "revoke --agent acme/hq/admin --force".to_owned(),
        "revoke --agent acme/hq/ad* --yes".to_owned(),
        "revoke --agent acme/hq/admin --force --context admin".to_owned(),
        format!("tenant apply {region} --yes"),
        format!("tenant apply {region} --dry-run"),
    ] {
        says(hq, &line, 1, "pass --no-administrator acme");
    }
    let list = file(hq, "list.csv", "admin\n");
    says(hq, &format!("enrol acme/hq {list} --out {list}.d --replace admin"), 2, "is an administrator");
    says(hq, "revoke --agent acme/hq/admin --no-administrator beta", 1, "without an administrator");
    assert!(is_closed(hq), "the administrator still works");
    Machine::new().ok(&["join", &token]);

    // One that is revoked does not count.
    said(hq, "fabric add tenant acme --administrators hq/boss --yes", 0);
    said(hq, "revoke --agent acme/hq/admin --force --context admin", 0);
    says(hq, "revoke --agent acme/hq/boss --force", 1, "without an administrator");
    said(hq, "revoke --agent acme/hq/boss --force --no-administrator acme", 0);
    said(hq, "fabric add tenant beta", 0);
}

#[test]
fn a_removal_a_plan_or_a_file_opens_a_closed_tenant_only_with_its_flag() {
    needs!("faketime");
    let hub = closed_hub();
    let hq = &hub.machine;
    let open = file(hq, "open.toml", &rules_of("admin"));
    for flag in ["--yes", "--dry-run"] {
        says(hq, &format!("tenant apply {open} {flag}"), 1, "pass --open-tenant acme");
    }
    assert!(is_closed(hq));

    hub.broker_token("south/b1", 4000);
    let plan = hq.path("state/fabric/plan.toml");
    let text = std::fs::read_to_string(&plan).unwrap();
    let without = file(hq, "without.toml", &text.replace("\"hq/admin\"", ""));
    let south = file(hq, "south.toml", &text.replace("hq/admin", "south/boss"));
    said(hq, &format!("fabric apply {south} --yes"), 0);
    let version = || hub.broker.ask("status")["bundle"]["version"].clone();
    let before = version();
    let remove = "fabric remove region south --yes --force";
    for line in
        [remove.to_owned(), format!("fabric apply {without} --yes"), format!("fabric apply {without} --dry-run")]
    {
        says(hq, &line, 1, "pass --no-administrator acme --open-tenant acme");
        says(hq, &format!("{line} --no-administrator acme"), 1, "pass --open-tenant acme");
    }
    assert_eq!(version(), before, "nothing was signed");
    assert!(std::fs::read_to_string(&plan).unwrap().contains("south/boss"));
    said(hq, &format!("{remove} --no-administrator acme --open-tenant acme"), 0);
    said(hq, "pub free x", 0);
}

#[test]
fn a_new_administrator_of_a_closed_tenant_is_told_how_it_gives_itself_rules() {
    needs!("faketime");
    let hub = closed_hub();
    let hq = &hub.machine;
    says(hq, "fabric add tenant acme --administrators hq/boss --yes", 0, "lock its administrator hq/boss out");
    assert!(!said(hq, "fabric add tenant beta", 0).contains("hq/boss"), "the warning comes once");
    let boss = hub.joined_agent("boss");
    let rules = format!("unlisted = 'deny'\n{}{}", rules_of("admin"), rules_of("boss"));
    let whole = file(&boss, "whole.toml", &format!("{rules}[[stream]]\nname = 'log'\n"));
    for line in [format!("tenant apply {whole}"), "tenant show --streams".to_owned()] {
        let told = said(&boss, &line, 1);
        assert!(told.contains("agent = \"boss\"") && told.contains("glocal tenant show > rules.toml"), "{told}");
    }
    let shown = boss.ok(&["tenant", "show"]);
    said(
        &boss,
        &format!("tenant apply {} --yes", file(&boss, "rules.toml", &format!("{shown}\n{}", rules_of("boss")))),
        0,
    );
    said(&boss, &format!("tenant apply {whole} --yes"), 0);
    assert!(is_closed(hq));
}

#[test]
fn a_revocation_in_the_plan_warns_of_clients_that_have_joined_with_a_token() {
    needs!("faketime");
    let hub = Hub::start(&[]);
    let hq = &hub.machine;
    let plan = hq.path("state/fabric/plan.toml");
    let before = glocal_fabric::apply::now();
    let revocation =
        format!("\n[[revocation]]\ntenant = 'acme'\nregion = 'hq'\nagent = 'press'\nbefore = '{before}'\n");
    std::fs::write(&plan, std::fs::read_to_string(&plan).unwrap() + &revocation).unwrap();
    says(hq, "fabric apply --yes", 0, "may still hit brokers and clients that have joined with a token");
}

#[test]
fn an_administrator_revokes_a_client_whose_token_has_ended_beside_a_similar_name() {
    needs!("faketime");
    let hub = Hub::start(&[]);
    let hq = &hub.machine;
    let enrol = |name: &str| {
        Machine::new()
            .ok(&["join", &hq.ok(&["token", "create", "--agent", &format!("acme/hq/{name}"), "--context", "admin"])]);
    };
    enrol("press-007");
    std::fs::remove_dir_all(hq.path("state/fabric/tokens")).unwrap();
    enrol("press-008");
    says(hq, "revoke --agent acme/hq/press-009 --context admin", 1, "did you mean");
    says(hq, "revoke --agent acme/hq/press-007 --context admin", 0, "revoked acme/hq/press-007");
}

#[test]
fn a_revocation_by_enroller_outlasts_the_tokens_and_fails_for_older_records() {
    needs!("faketime");
    let hub = Hub::start(&[]);
    let hq = &hub.machine;
    let enrol = |name: &str| {
        let device = Machine::new();
        device.ok(&["join", &hq.ok(&["token", "create", "--agent", &format!("acme/hq/{name}"), "--context", "admin"])]);
        device
    };
    let (of_operator, planted) = (hub.joined_agent("own"), enrol("planted"));
    let forget_tokens = || std::fs::remove_dir_all(hq.path("state/fabric/tokens")).unwrap();
    forget_tokens();
    says(hq, "revoke --enrolled-by acme/hq/admin --yes --context admin", 0, "revoked acme/hq/planted");
    says(&planted, "whoami", 1, "revoked");

    // Release 0.8.0 has written no enroller.
    for entry in std::fs::read_dir(hq.path("state/fabric/issued")).unwrap().map(Result::unwrap) {
        let text = std::fs::read_to_string(entry.path()).unwrap();
        std::fs::write(entry.path(), text.split_once('\n').map_or("", |(_, pem)| pem)).unwrap();
    }
    let later = enrol("later");
    forget_tokens();
    let told = said(hq, "revoke --enrolled-by acme/hq/admin --yes", 1);
    assert!(told.contains("revoked acme/hq/later") && told.contains("in a restore: acme/hq/own\n"), "{told}");
    says(&later, "whoami", 1, "revoked");
    said(&of_operator, "whoami", 0);
}
