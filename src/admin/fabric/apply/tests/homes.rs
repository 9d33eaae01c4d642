//! Homes of streams in plans, and their generations in bundles.

use glocal_core::access::bundle::{CELL, StreamTerms};
use glocal_core::name::TenantId;

use super::*;

const AT_A: &str = "home = \"region-a/broker-a\"";
const AT_B: &str = "home = \"region-b/broker-b\"";

/// Returns the plan with one more tenant, `t`.
fn with(keys: &str) -> Result<Plan, String> {
    let text = format!("{PLAN}[[tenant]]\nid = \"t\"\nregions = [\"region-a\", \"region-b\"]\n{keys}");
    Plan::parse(&text, "p").map_err(|error| error.to_string())
}

#[test]
fn the_generation_counts_moves_even_if_home_or_tenant_were_removed() {
    let fabric = Fabric::new();
    let signed = || fabric.bundle("bundle/bundle.glocal");
    let step = |keys: &str, generation, note: &str| {
        let plan = with(keys).unwrap();
        let notes = fabric.apply(&plan).unwrap().0.notes.concat();
        assert!(notes.contains(note) && notes.is_empty() == note.is_empty(), "{notes}");
        assert!(fabric.apply(&plan).unwrap().0.is_unchanged());
        assert_eq!(signed().section("t").unwrap().streams.as_ref().map(|terms| terms.generation), generation);
    };
    step("", None, "");
    let before = signed();
    step(&format!("{AT_A}\nstream_bytes = \"2 KiB\"\nstreams_max = 3\nconsumers_max = 4"), Some(1), "");
    let terms = "on region-a/broker-a (generation 1), at most 2048 bytes, 3 streams, 4 consumers";
    assert_eq!(crate::diff::diff(&before, &signed()), [format!("~ tenant t: streams: none -> {terms}")]);
    step("", None, AT_A);
    step(AT_A, Some(1), "");
    step(AT_B, Some(2), "moves");
    step("", None, AT_B);
    step(AT_A, Some(3), "moves");
    fabric.apply(&fabric.plan).unwrap();
    let consent = crate::safeguard::Consent { restore: vec![tenant("t")], ..Default::default() };
    let options = Options { consent, ..Options::from(0) };
    apply_at(&with(AT_A).unwrap(), &fabric.out(), options, now(), &mut |_| {}).unwrap();
    step(AT_B, Some(4), "moves");
    std::fs::write(fabric.out().join("bundle/homes"), "t 4\n").unwrap();
    assert!(fabric.conflicts(&fabric.plan)[0].starts_with("bundle/homes: line 1 is not"));
    std::fs::remove_file(fabric.out().join("bundle/homes")).unwrap();
    step(AT_A, Some(5), "moves");
}

#[test]
fn a_home_is_a_broker_that_carries_the_tenant() {
    for (keys, text) in [
        ("home = \"region-a/x\"", "tenant[4].home: unknown broker 'region-a/x'"),
        ("home = \"global/broker-g\"", "tenant[4].home: broker 'global/broker-g' does not carry tenant 't'"),
        ("home = 'off'\nstreams_max = 1", "tenant[4].streams_max: has no effect without a home"),
        ("[[tenant]]\nid = \"$shared\"\nhome = \"global/broker-g\"", "shared names have no streams"),
    ] {
        let error = with(&keys.replace("$shared", TenantId::SHARED)).unwrap_err();
        assert!(error.contains(text), "{error}");
    }
    let single = "fabric = 'f'\noperator = 'o'\nregion = [{ name = 'r' }, { name = 's' }]\n\
                  node = [{ name = 'r/n', role = 'region' }]\n\
                  tenant = [{ id = 'here', regions = ['r'] }, { id = 'elsewhere', regions = ['s'] }]";
    let homes: Vec<_> = Plan::parse(single, "p").unwrap().tenants.into_iter().map(|tenant| tenant.streams).collect();
    assert_eq!(homes, [Some(StreamTerms::new(node("r/n"))), None]);
}

#[test]
fn a_default_home_stays_when_brokers_are_added() {
    let plan = |brokers: u16, tenants: &str| {
        let node = |n| format!("{{ name = 'r/n{n}', role = 'region', hosts = ['n{n}.example'] }},");
        let nodes: String = (0..brokers).rev().map(node).collect();
        let head = "fabric = 'f'\noperator = 'o'\nresigner = 'off'\nregion = [{ name = 'r' }]";
        Plan::parse(&format!("{head}\nnode = [{nodes}]\ntenant = [{tenants}]"), "p").unwrap()
    };
    let old = "{ id = 'plain', regions = ['r'] }, { id = 'quota', regions = ['r'], streams_max = 3 }";
    let fabric = Fabric { directory: tempfile::tempdir().unwrap(), plan: plan(1, old) };
    let streams = |id: &str| fabric.bundle("bundle/bundle.glocal").section(id).unwrap().streams.clone();
    fabric.apply(&fabric.plan).unwrap();
    let first = [streams("plain"), streams("quota")];
    assert_eq!(first[1].as_ref().map(|terms| terms.streams_max), Some(3));
    let notes = fabric.apply(&plan(2, old)).unwrap().0.notes;
    assert_eq!(notes, ["home: the streams of these tenants stay on r/n0: plain, quota"]);
    let later = format!("{old}, {{ id = 'later', regions = ['r'] }}");
    assert_eq!(fabric.apply(&plan(3, &later)).unwrap().0.notes, [""; 0]);
    assert!(fabric.apply(&plan(3, &later)).unwrap().0.is_unchanged());
    assert_eq!(([streams("plain"), streams("quota")], streams("later")), (first, None));

    let idle = plan(3, &later.replace("'later',", "'later', stream_bytes = 5,"));
    assert!(fabric.conflicts(&idle)[0].starts_with("p:6: tenant[2].stream_bytes: has no effect without a home"));
    fabric.apply(&plan(3, &later.replace("'plain',", "'plain', home = 'off',"))).unwrap();
    fabric.apply(&plan(3, &later)).unwrap();
    assert!(streams("plain").is_none() && streams("quota").is_some());
    let notes = fabric.apply(&plan(1, &later)).unwrap().0.notes.concat();
    assert!(notes.contains("stores streams on its disk for these tenants: plain, later"), "{notes}");
}

/// Returns a plan with four brokers in one region. `node` is added to the first one.
fn with_homes(node: &str, homes: &[&str]) -> Result<Plan, String> {
    let broker = |name| format!("[[node]]\nname = 'r/{name}'\nrole = 'region'\nhosts = ['{name}.example']\n");
    let tenant = |(number, home)| format!("[[tenant]]\nid = 't{number}'\nregions = ['r']\nhome = {home}\n");
    let others = ["b", "c", "d"].map(broker).concat();
    let tenants: String = homes.iter().enumerate().map(tenant).collect();
    let head = "fabric = 'f'\noperator = 'o'\nregion = [{ name = 'r' }]";
    Plan::parse(&format!("{head}\n{}{node}\n{others}{tenants}", broker("a")), "p").map_err(|error| error.to_string())
}

#[test]
fn the_generation_grows_with_each_other_store_but_not_with_the_brokers_of_a_cell() {
    let fabric = Fabric { directory: tempfile::tempdir().unwrap(), plan: with_homes("", &["'r/a'", "'off'"]).unwrap() };
    let section = |id| fabric.bundle("bundle/bundle.glocal").section(id).unwrap().clone();
    fabric.apply(&fabric.plan).unwrap();
    let first = [section("t0"), section("t1")];
    for (home, shown, generation, moves) in [
        ("['r/b', 'r/a']", "[r/a, r/b]", 2, true),
        ("['r/a', 'r/b', 'r/c']", "[r/a, r/b, r/c]", 2, false),
        ("['r/c']", "[r/c]", 2, false),
        ("['r/a', 'r/d']", "[r/a, r/d]", 3, true),
        ("'r/a'", "r/a", 4, true),
    ] {
        let plan = with_homes("", &[home, "'off'"]).unwrap();
        let notes = fabric.apply(&plan).unwrap().0.notes.concat();
        assert!(fabric.apply(&plan).unwrap().0.is_unchanged());
        let signed = section("t0");
        let terms = signed.streams.as_ref().unwrap();
        assert_eq!((&*terms.home.to_string(), terms.generation, notes.contains("moves")), (shown, generation, moves));
        // A broker that cannot read the cell must not go on with the section before.
        assert_eq!(signed.id() != first[0].id(), terms.home.is_cell());
        assert_eq!(signed.critical_types(), Vec::from_iter(terms.home.is_cell().then_some(CELL)));
        assert_eq!(section("t1"), first[1]);
    }
}

#[test]
fn a_broker_has_one_store() {
    const STORE: &str = "stream_store = 'postgresql://glocal@db/glocal'";
    for (node, homes, text) in [
        ("", &["[]"][..], "tenant[0].home: a cell has 1 to 8 brokers"),
        ("", &["['r/a', 'r/x']"], "tenant[0].home[1]: unknown broker 'r/x'"),
        ("", &["['r/a', 'r/a']"], "broker 'r/a' is declared twice"),
        ("", &["['r/a', 5]"], "tenant[0].home[1]: expected a string"),
        (
            "",
            &["['r/a', 'r/b']", "['r/b', 'r/c']"],
            r#"tenant[1].home: broker 'r/b' has one store, and tenant 't0' has home = ["r/a", "r/b"]"#,
        ),
        ("", &["'r/a'", "['r/a']"], "tenant[1].home: broker 'r/a' has one store"),
        ("", &["['r/a', 'r/b']\nsealed_at = ['r/a']"], "lacks 'r/b', the home"),
        (STORE, &["'r/a'"], "broker 'r/a' has stream_store, so it serves only a list"),
        ("stream_store = 'postgresql://glocal:secret@db/glocal'", &[], "must not contain a password"),
    ] {
        let error = with_homes(node, homes).unwrap_err();
        assert!(error.contains(text) && !error.contains("secret"), "{error}");
    }
    let plan = with_homes(STORE, &["['r/a', 'r/b']", "['r/b', 'r/a']", "['r/c']", "'r/d'"]).unwrap();
    let config: toml::Table = crate::node_config::render(&plan, &plan.nodes[0]).parse().unwrap();
    assert_eq!(config["stream_store"].as_str(), Some("postgresql://glocal@db/glocal"));
    assert_eq!(plan.home_at(&node("r/b")).to_string(), "[r/a, r/b]");
}
