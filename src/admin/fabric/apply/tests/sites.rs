//! Sites in plans, and their generations in bundles.

use glocal_core::access::bundle::{SITES, TenantPart};

use super::*;

/// Returns a plan in which edges carry `t` along `r/a`, `r/b`, `r/c` and `r/db`. `r/lone` has no edge, and `s/far`
/// lacks the tenant.
fn text_with(keys: &str, sites: &[(&str, &str)]) -> String {
    let site = |(name, broker): &(&str, &str)| format!("[[tenant.site]]\nname = '{name}'\nbroker = '{broker}'\n");
    let mut text = "fabric = 'f'\noperator = 'o'\nregion = [{ name = 'r' }, { name = 's' }]\n".to_owned();
    text += &format!("[[tenant]]\nid = 't'\nregions = ['r']\n{keys}\n{}", sites.iter().map(site).collect::<String>());
    for (number, name) in ["r/a", "r/b", "r/c", "r/lone", "s/far", "r/db"].iter().enumerate() {
        text += &format!("[[node]]\nname = '{name}'\nrole = 'region'\nhosts = ['n{number}.example']\n");
    }
    text += "stream_store = 'postgresql://glocal@db/glocal'\n";
    for (number, (dial, accept)) in [("r/a", "r/b"), ("r/b", "r/c"), ("r/c", "r/db")].iter().enumerate() {
        text += &format!("[[edge]]\nname = 'e{number}'\ndial = '{dial}'\naccept = '{accept}'\ntenants = ['t']\n");
    }
    text
}

fn with(keys: &str, sites: &[(&str, &str)]) -> Result<Plan, String> {
    Plan::parse(&text_with(keys, sites), "p").map_err(|error| error.to_string())
}

fn fabric(home: &str) -> Fabric {
    let fabric = Fabric { directory: tempfile::tempdir().unwrap(), plan: with(home, &[]).unwrap() };
    fabric.apply(&fabric.plan).unwrap();
    fabric
}

/// Applies a plan. Checks the generations of the home and the sites, and that each note has its part of `notes`.
#[track_caller]
fn step(fabric: &Fabric, home: &str, sites: &[(&str, &str)], generations: &[u32], notes: &[&str]) {
    let plan = with(&format!("home = '{home}'"), sites).unwrap();
    let told = fabric.apply(&plan).unwrap().0.notes;
    assert!(told.len() == notes.len() && told.iter().zip(notes).all(|(told, part)| told.contains(part)), "{told:?}");
    let again = fabric.apply(&plan).unwrap().0;
    assert!(again.is_unchanged() && again.notes.is_empty(), "{again:?}");
    let bundle = fabric.bundle("bundle/bundle.glocal");
    let stores = bundle.section("t").unwrap().stores().map(|store| store.terms.generation);
    assert_eq!(stores.collect::<Vec<_>>(), generations);
}

#[test]
fn all_mistakes_of_sites_are_reported_with_their_lines() {
    let sites = [
        ("Home", "r/b"),
        ("one", "r/a"),
        ("one", "r/c"),
        ("two", "r/c"),
        ("three", "r/x"),
        ("four", "r/lone"),
        ("five", "s/far"),
        ("six", "r/db"),
    ];
    let errors = with("home = 'r/a'", &sites).unwrap_err();
    let expected = [
        "p:9: tenant[0].site[0].name: 'Home' is reserved",
        "p:13: tenant[0].site[1].broker: broker 'r/a' is the home",
        "p:15: tenant[0].site[2].name: site 'one' is declared twice",
        "p:19: tenant[0].site[3].broker: broker 'r/c' is already a site",
        "p:22: tenant[0].site[4].broker: unknown broker 'r/x'",
        "p:28: tenant[0].site[6].broker: broker 's/far' does not serve tenant 't'",
        "p:31: tenant[0].site[7].broker: broker 'r/db' is in a cell",
    ];
    let lines: Vec<_> = errors.lines().collect();
    assert!(lines.len() == 7 && lines.iter().zip(expected).all(|(line, start)| line.starts_with(start)), "{errors}");
    for (keys, text) in [
        ("", "p:8: tenant[0].site[0]: a site needs a home"),
        ("home = 'off'", "a site needs a home"),
        ("home = 'r/a'\nsealed_at = ['r/a']", "add it to sealed_at"),
    ] {
        let error = with(keys, &[("plant", "r/c")]).unwrap_err();
        assert!(error.contains(text), "{error}");
    }
    with("home = ['r/db']\nsealed_at = ['r/db', 'r/a']", &[("plant", "r/a")]).unwrap();
}

#[test]
fn sites_are_signed_as_a_critical_extension_that_administrators_keep() {
    let fabric = fabric("home = 'r/a'");
    let before = fabric.bundle("bundle/bundle.glocal");
    assert!(!fabric.out().join("bundle/stores").exists());
    let quotas = "home = 'r/a'\nstreams_max = 5\n[[tenant.site]]\nname = 'z'\nbroker = 'r/b'\nstream_bytes = '2 KiB'";
    let warnings = fabric.apply(&with(quotas, &[("plant", "r/c")]).unwrap()).unwrap().0.warnings;
    assert!(warnings[0].starts_with("a broker keeps the old rules of t"), "{warnings:?}");
    let after = fabric.bundle("nodes/r-c/bundle.glocal");
    let added = [
        "+ tenant t: site plant: on r/c (generation 1), at most 1073741824 bytes, 1000 streams, 10000 consumers",
        "+ tenant t: site z: on r/b (generation 1), at most 2048 bytes, 1000 streams, 10000 consumers",
    ];
    assert_eq!(crate::diff::diff(&before, &after)[1..], added);
    let section = after.section("t").unwrap();
    assert_eq!(section.critical_types(), [SITES]);
    assert_ne!(section.id(), before.section("t").unwrap().id(), "an older broker must end the old section");
    assert_eq!(section.with_part(TenantPart::default(), 1).sites(), section.sites());
    crate::sign::resign(&fabric.out(), None, 0, now()).unwrap();
    assert_eq!(fabric.bundle("nodes/r-c/bundle.glocal").section("t"), Some(section));
}

#[test]
fn no_broker_serves_the_streams_of_one_store_as_those_of_another() {
    let fabric = fabric("home = 'r/a'");
    step(&fabric, "r/a", &[("plant", "r/b")], &[1, 1], &[]);
    step(&fabric, "r/a", &[], &[1], &["site 'plant' ends"]);
    step(&fabric, "r/a", &[("plant", "r/b")], &[1, 1], &["earlier quotas are forgotten"]);
    step(&fabric, "r/a", &[("plant", "r/c")], &[1, 2], &["site 'plant' moves"]);
    step(&fabric, "r/a", &[("plant", "r/b")], &[1, 3], &["site 'plant' moves", "r/b may still have"]);
    step(
        &fabric,
        "r/a",
        &[("hall", "r/b")],
        &[1, 4],
        &["'plant' ends", "streams of site 'plant', so site 'hall' waits"],
    );
    let swapped = ["its home moves", "r/b may still have the streams of site 'hall'", "'hall' ends", "of the home"];
    step(&fabric, "r/b", &[("hq", "r/a")], &[5, 2], &swapped);

    std::fs::write(fabric.out().join("bundle/stores"), "t home 4\n").unwrap();
    assert!(fabric.conflicts(&fabric.plan)[0].starts_with("bundle/stores: line 1 is not"));
}

#[test]
fn a_site_waits_on_any_broker_that_may_have_been_the_home() {
    let fabric = fabric("home = 'r/a'");
    step(&fabric, "r/b", &[], &[2], &["its home moves"]);
    step(&fabric, "r/b", &[("lab", "r/c")], &[2, 1], &[]);
    // Release 0.5.0 has not written this file.
    std::fs::remove_file(fabric.out().join("bundle/stores")).unwrap();
    step(&fabric, "r/b", &[("hq", "r/a"), ("lab", "r/c")], &[2, 2, 1], &["an earlier home"]);
}

#[test]
fn stores_compress_unless_their_tenant_is_sealed_or_switches_it_off() {
    let fabric = fabric("home = 'r/a'");
    for (keys, compresses) in [
        ("", true),
        ("compress = false", false),
        ("sealed_at = ['r/a', 'r/c']", false),
        ("sealed_at = ['r/a', 'r/c']\ncompress = true", true),
    ] {
        fabric.apply(&with(&format!("home = 'r/a'\n{keys}"), &[("plant", "r/c")]).unwrap()).unwrap();
        assert_eq!(fabric.bundle("bundle/bundle.glocal").section("t").unwrap().compresses(), compresses, "{keys}");
    }
}

#[test]
fn the_limits_of_mqtt_reach_the_section_whatever_an_old_plan_says_about_storing() {
    for (keys, percent) in [
        ("", 25),
        ("mqtt = { retained_percent = 60 }", 60),
        ("mqtt = { stored = true, retained_percent = 60 }", 60),
        ("mqtt = { stored = false, retained_percent = 60 }", 60),
    ] {
        let bundle = fabric(&format!("home = 'r/a'\n{keys}")).bundle("bundle/bundle.glocal");
        assert_eq!(bundle.section("t").unwrap().mqtt().retained_percent, percent, "{keys}");
    }
}

/// Returns the plan of [`with`], with an MQTT port at some brokers.
fn with_ports(keys: &str, sites: &[(&str, &str)], brokers: &[&str]) -> Plan {
    let add_port = |text: String, broker| {
        text.replace(&format!("name = '{broker}'\n"), &format!("name = '{broker}'\nmqtt_port = 8883\n"))
    };
    Plan::parse(&brokers.iter().fold(text_with(keys, sites), add_port), "p").unwrap()
}

/// Applies a plan, and returns the name, the broker and the generation of each store.
fn stores_after(fabric: &Fabric, plan: &Plan) -> Vec<String> {
    fabric.apply(plan).unwrap();
    let bundle = fabric.bundle("bundle/bundle.glocal");
    let stores = bundle.section("t").unwrap().all_stores();
    stores.map(|store| format!("{} {} {}", store.name(), store.terms.home, store.terms.generation)).collect()
}

#[test]
fn an_mqtt_port_gives_its_broker_a_store_and_its_tenant_a_home() {
    let brokers = ["r/b", "r/lone", "s/far"];
    let fabric = fabric("");
    assert_eq!(stores_after(&fabric, &with_ports("home = 'off'", &[], &brokers)), [""; 0]);
    assert_eq!(stores_after(&fabric, &with_ports("", &[], &brokers)), ["home r/a 1", "r_b r/b 1", "r_lone r/lone 1"]);
    let bundle = fabric.bundle("bundle/bundle.glocal");
    let section = bundle.section("t").unwrap();
    assert_eq!(section.session_stores.iter().map(|store| store.is_isolated).collect::<Vec<_>>(), [false, true]);
    assert!(section.sites().is_empty() && section.confined_regions().is_empty());
}

#[test]
fn a_default_home_is_within_reach_of_the_mqtt_ports() {
    assert_eq!(stores_after(&fabric(""), &with_ports("", &[], &["r/lone"])), ["home r/lone 1"]);
}

#[test]
fn a_store_keeps_its_generation_when_it_becomes_a_site_and_its_name_when_the_site_ends() {
    let fabric = fabric("home = 'r/a'");
    let stores = |sites| stores_after(&fabric, &with_ports("home = 'r/a'", sites, &["r/b"]));
    assert_eq!(stores(&[]), ["home r/a 1", "r_b r/b 1"]);
    assert_eq!(stores(&[("plant", "r/b")]), ["home r/a 1", "plant r/b 1"]);
    assert_eq!(stores(&[]), ["home r/a 1", "plant r/b 1"]);
}

#[test]
fn a_tenant_without_stores_switches_compression_off_too() {
    assert!(!fabric("compress = false").bundle("bundle/bundle.glocal").section("t").unwrap().compresses());
}

#[test]
fn a_new_site_needs_a_path_to_its_home() {
    let plan = with("home = 'r/a'", &[("lone", "r/lone")]).unwrap();
    let refusal = fabric("home = 'r/a'").apply(&plan).unwrap_err().to_string();
    assert_eq!(refusal, "no path would lead from the site r/lone of 't' to its home r/a");

    // Each broker of a cell can become the active one.
    let cell = "home = ['r/db', 'r/lone']";
    let refusal = fabric(cell).apply(&with(cell, &[("plant", "r/c")]).unwrap()).unwrap_err().to_string();
    assert_eq!(refusal, "no path would lead from the site r/c of 't' to its home r/lone");
}
