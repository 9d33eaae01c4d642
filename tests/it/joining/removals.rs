//! A tenant that is removed at a controller, and a new one of its name.

use super::machine::Hub;
use crate::support::eventually_blocking;

const GRANTS: &str = r#"
[[grant]]
name = "news"
to = "c1"
access = "read"
filter = "news.>"

[[grant]]
name = "quotes"
to = "c1"
access = "request"
filter = "quote"

[[grant]]
name = "other"
to = "c2"
access = "read"
filter = "news.>"
"#;

#[test]
fn a_new_tenant_has_no_grant_of_a_removed_one_and_the_removal_lists_them() {
    needs!("faketime");
    let hub = Hub::start(&[]);
    let machine = &hub.machine;
    let (plan, rules) = (machine.path("state/fabric/plan.toml"), machine.path("rules.toml"));
    std::fs::write(&rules, GRANTS).unwrap();
    let grant = || {
        let mut apply = machine.command(&["tenant", "apply", rules.to_str().unwrap(), "--yes"]);
        eventually_blocking("the administrator's change", || apply.output().unwrap().status.success().then_some(()));
    };
    let grants = || machine.json(&["tenant", "show", "--json"])["grants"].as_array().unwrap().len();
    let add = |tenant| machine.ok(&["fabric", "add", "tenant", tenant]);
    add("c2");
    let without = std::fs::read_to_string(&plan).unwrap();
    add("c1");
    let with = std::fs::read_to_string(&plan).unwrap();

    grant();
    let removed = machine.json(&["fabric", "remove", "tenant", "c1", "--yes", "--json"])["removed"].clone();
    let listed = [
        "tenant c1",
        "grant news of tenant acme (read news.> by c1)",
        "grant quotes of tenant acme (request quote by c1)",
    ];
    assert_eq!(removed, serde_json::json!(listed));
    machine.ok(&["fabric", "add", "tenant", "c1", "--fresh"]);
    assert_eq!(grants(), 1);

    // Grants to the new tenant outlast other changes. They end when it is deleted from the plan by hand.
    grant();
    add("c3");
    assert_eq!(grants(), 3);
    std::fs::write(&plan, without).unwrap();
    let asked = machine.command(&["fabric", "apply"]).output().unwrap();
    assert!(String::from_utf8_lossy(&asked.stderr).contains(listed[2]), "{asked:?}");
    machine.ok(&["fabric", "apply", "--yes"]);
    std::fs::write(&plan, with).unwrap();
    machine.ok(&["fabric", "apply", "--fresh", "c1"]);
    assert_eq!(grants(), 1);
}
