//! Errors about names, and warnings about addresses.

use super::*;

#[test]
fn an_invalid_name_is_one_error_in_words_however_often_it_is_used() {
    let text = format!("resigner = \"region-a/broker-a\"\n{GOOD}")
        .replace("weight = 3", "home = \"global/broker-g\"\nadministrators = [\"region-a/alice\"]");
    assert!(Plan::parse(&text, "p").is_ok());
    let names = [
        "demo",
        "fabric-ops",
        "cresco-system",
        "region-a",
        "broker-a",
        "broker-g",
        "tenantA",
        "team-one",
        "alice",
        "a-global",
        "mallory",
    ];
    for name in names {
        let bad = format!("{name}é");
        let error =
            Plan::parse(&text.replace(name, &bad).replace("é.example", ".example"), "p").unwrap_err().to_string();
        let words = "is not a valid name: it contains 'é'; use only the letters a to z and A to Z, digits, '_' and '-'";
        assert!(error.ends_with(&format!("'{bad}' {words}")) && error.lines().count() == 1, "{name}: {error}");
    }
    // Only the declaration has the accent.
    for declaration in ["name = \"region-a", "id = \"tenantA", "name = \"global/broker-g", "name = \"weather"] {
        let error = Plan::parse(&text.replacen(declaration, &format!("{declaration}ü"), 1), "p").unwrap_err();
        assert_eq!(error.problems().len(), 1, "{error}");
    }
}

#[test]
fn the_cause_of_an_invalid_name_is_named() {
    for (name, cause) in [
        ("", "it is empty"),
        ("-a", "it must begin with a letter or a digit"),
        (&"x".repeat(64), "it is longer than 63 characters"),
        ("a b", "it contains ' '"),
        ("u\u{308}", "it contains '\\u{308}'"),
        ("a\u{202e}", "'a\\u{202e}' is not"),
    ] {
        let error = label_name(name).unwrap_err().to_string();
        assert!(error.contains(cause), "{error}");
    }
}

/// Returns line and key of each warning about two brokers with these keys, and an edge from the second to the first.
fn warnings(first: &str, second: &str, edge: &str) -> Vec<String> {
    let text = format!(
        "fabric = 'f'\noperator = 'o'\nregion = [{{ name = 'r' }}]\nnode = [\n\
         {{ name = 'r/a', role = 'global'{first} }},\n\
         {{ name = 'r/b', role = 'region', broker_port = 1, quic_port = 2, bridge_port = 3{second} }}]\n\
         edge = [{{ name = 'e', dial = 'r/b', accept = 'r/a', tenants = []{edge} }}]"
    );
    let warnings = Plan::parse(&text, "p").unwrap().warnings;
    warnings.iter().map(|warning| format!("{}: {}", warning.location, warning.path)).collect()
}

#[test]
fn loopback_in_a_plan_for_several_machines_is_a_warning_that_names_the_key() {
    let [at_a, at_b] = [", hosts = ['a.example']", ", hosts = ['b.example', 'localhost']"];
    let listen = ", listen = '127.0.0.1'";
    let [closed_a, closed_b] = [at_a, at_b].map(|hosts| format!("{hosts}{listen}"));
    assert_eq!(warnings(&closed_a, &closed_b, ""), ["p:5: node[0].listen", "p:6: node[1].listen"]);
    assert_eq!(warnings(at_a, at_b, ", address = 'localhost:32010'"), ["p:7: edge[0].address"]);
    assert_eq!(warnings(at_a, at_b, ", address = '[::1]:32010'"), ["p:7: edge[0].address"]);
    assert_eq!(warnings("", at_b, ""), ["p:5: node[0].hosts"]);
    assert_eq!(warnings(listen, at_b, ""), ["p:5: node[0].listen"]);
    for (first, second) in [(at_a, at_b), ("", ""), (listen, listen), (&closed_a, &closed_a), (at_a, "")] {
        assert_eq!(warnings(first, second, ""), [""; 0], "{first} and {second}");
    }
}

#[test]
fn brokers_behind_one_name_may_have_the_same_ports_if_they_set_listen() {
    let node =
        |name| format!("[[node]]\nname = 'r/{name}'\nrole = 'region'\nhosts = ['a.example']\nlisten = '0.0.0.0'\n");
    let text = format!("fabric = 'f'\noperator = 'o'\n[[region]]\nname = 'r'\n{}{}", node("a"), node("b"));
    assert_eq!(Plan::parse(&text, "p").unwrap().warnings.len(), 3);
}
