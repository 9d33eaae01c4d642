//! Defaults of plans, and configurations that were edited by hand.

use glocal_core::listener::{Listener, Ports};

use super::*;

/// Returns a plan with a broker for each entry, which has its further keys.
fn brokers(keys: &[&str]) -> Result<Plan, String> {
    let node = |(n, keys)| format!("[[node]]\nname = 'r/n{n}'\nrole = 'region'\nquic_port = 0\n{keys}\n");
    let nodes: String = keys.iter().enumerate().map(node).collect();
    let text = format!("fabric = 'f'\noperator = 'o'\n[[region]]\nname = 'r'\n{nodes}");
    Plan::parse(&text, "p").map_err(|error| error.to_string())
}

#[test]
fn a_broker_listens_where_its_hosts_are() {
    for (keys, listen) in [
        ("", "127.0.0.1"),
        ("hosts = ['LocalHost', 'a.localhost']", "127.0.0.1"),
        ("hosts = ['::1', '127.0.0.1']", "127.0.0.1"),
        ("hosts = ['::1']", "::1"),
        ("hosts = ['localhost', '192.0.2.1']", "::"),
        ("hosts = ['localhost.example']", "::"),
        ("hosts = ['a.example']\nlisten = '127.0.0.1'", "127.0.0.1"),
    ] {
        assert_eq!(brokers(&[keys]).unwrap().nodes[0].listen.to_string(), listen, "{keys}");
    }
    let edge = "hosts = ['b.example']\n[[edge]]\nname = 'e'\ndial = 'r/n1'\naccept = 'r/n0'\ntenants = []";
    assert_eq!(brokers(&["hosts = ['localhost', 'a.example']", edge]).unwrap().edges[0].address, "a.example:32010");
    let error = brokers(&["hosts = ['a.example']"; 2]).unwrap_err();
    assert!(error.contains("port 32010 on a.example is also broker_port of broker 'r/n0'"), "{error}");
}

#[test]
fn metrics_have_fixed_ports_that_differ_on_one_machine() {
    for (keys, ports) in [
        (["hosts = ['a.example']", "hosts = ['b.example']"], [32080, 32080]),
        (["bridge_port = 0", "broker_port = 32110"], [32080, 32180]),
        (["bridge_port = 0", "broker_port = 32080\nnats_port = 32081"], [32082, 32150]),
        (["bridge_port = 0", "broker_port = 0\nops_listen = '127.0.0.1:32080'"], [32081, 32080]),
        (["hosts = ['a']\nlisten = '192.0.2.1'", "hosts = ['b']\nlisten = '192.0.2.2'"], [32080, 32081]),
        (["bridge_port = 0\nbroker_port = 443", "broker_port = 65535"], [32080, 32081]),
        (["bridge_port = 0", "broker_port = 0"], [32080, 0]),
    ] {
        let found: Vec<_> = brokers(&keys).unwrap().nodes.into_iter().map(|node| node.ops_listen).collect();
        assert_eq!(found, ports.map(|port| format!("127.0.0.1:{port}")), "{keys:?}");
    }
}

#[test]
fn the_default_re_signer_does_not_move_unless_the_plan_says_so() {
    let fabric = Fabric::new();
    assert_eq!(fabric.bundle("bundle/bundle.glocal").head().resigner, Some(node("global/broker-g")));
    let other = PLAN.replace("role = \"global\"", "role = \"agent\"");
    let conflicts = fabric.conflicts(&Plan::parse(&other, "p").unwrap());
    assert!(conflicts[0].contains("set resigner = \"global/broker-g\""), "{conflicts:?}");
    fabric.apply(&Plan::parse(&format!("resigner = 'off'\n{other}"), "p").unwrap()).unwrap();
    assert_eq!(fabric.bundle("bundle/bundle.glocal").head().resigner, None);
}

#[test]
fn an_apply_names_the_changes_that_an_edited_file_keeps_out() {
    let fabric = Fabric::new();
    let path = "nodes/global-broker-g/node.toml";
    let edit = |from: &str, to: &str| {
        let text = String::from_utf8(fabric.read(path)).unwrap();
        std::fs::write(fabric.out().join(path), text.replace(from, to)).unwrap();
    };
    let notes = |plan: &str| fabric.apply(&Plan::parse(plan, "p").unwrap()).unwrap().0.notes.concat();
    edit("quic_port = 32011", "quic_port = 1\nlame_duck_ms = 5");
    assert_eq!(notes(PLAN), "", "the plan has not changed");
    let changed = PLAN.replace("role = \"global\"", "role = \"global\"\nnats_port = 4222");
    let note = notes(&changed);
    assert!(note.contains(path) && note.contains("plan: nats_port = 4222, quic_port = 32011."), "{note}");
    assert!(notes(&PLAN.replace("a-global", "renamed")).contains("[[edges]]"));
    assert!(notes(&format!("resigner = 'off'\n{PLAN}")).contains("no bundle_signing_key_file"));
    edit("quic_port = 1", "quic_port = 32011\nnats_port = 4222");
    assert_eq!(notes(&changed), "", "the change was made by hand");
}

#[test]
fn an_old_copy_of_a_bundle_admits_new_leaves_only_if_it_has_a_re_signer() {
    let fabric = Fabric::new();
    let chain = fabric.chain("agents/tenantA/alice@region-a.pem");
    let later = UnixTime(now().0 + 40 * pki::DAY_SECONDS);
    let answer =
        || crate::explain::explain_renewed(&chain, &fabric.roots(), &fabric.envelope("bundle/bundle.glocal"), later);
    assert!(answer().is_admitted());
    fabric.apply(&Plan::parse(&format!("resigner = 'off'\n{PLAN}"), "p").unwrap()).unwrap();
    assert_eq!(answer().deny(), Some(Deny::BundleExpired));
}

#[test]
fn a_fabric_without_a_re_signer_gets_none_by_default() {
    let fabric = Fabric { directory: tempfile::tempdir().unwrap(), plan: Plan::parse(PLAN, "p").unwrap() };
    fabric.apply(&Plan::parse(&format!("resigner = 'off'\n{PLAN}"), "p").unwrap()).unwrap();
    let (applied, _) = fabric.apply(&fabric.plan).unwrap();
    assert!(applied.is_unchanged() && applied.resigner.is_none());
    assert!(applied.notes[0].contains("set resigner = \"global/broker-g\""), "{:?}", applied.notes);
    let administered = PLAN.replace("id = \"tenantA\"\n", "id = \"tenantA\"\nadministrators = ['region-b/amy']\n");
    assert!(fabric.conflicts(&Plan::parse(&administered, "p").unwrap())[0].contains("has no re-signer"));
}

#[test]
fn a_configuration_that_was_saved_on_windows_still_follows_the_plan() {
    let fabric = Fabric::new();
    let path = "nodes/region-a-broker-a/node.toml";
    let saved = format!("\u{feff}{}", String::from_utf8(fabric.read(path)).unwrap().replace('\n', "\r\n"));
    std::fs::write(fabric.out().join(path), saved).unwrap();
    let mut plan = fabric.plan.clone();
    for node in &mut plan.nodes {
        let old = node.ports;
        node.ports = Ports::from_fn(|listener| if listener == Listener::Quic { Some(4711) } else { old.get(listener) });
    }
    fabric.apply(&plan).unwrap();
    assert!(String::from_utf8(fabric.read(path)).unwrap().contains("quic_port = 4711\n"));
}
