use super::super::{Site, StreamTerms};
use super::*;

fn label(text: &str) -> Label {
    Label::parse(text).unwrap()
}

fn filter(text: &str) -> RawFilter {
    RawFilter::parse(text.as_bytes()).unwrap()
}

fn name(text: &str) -> RawName<'_> {
    RawName::parse(text.as_bytes()).unwrap()
}

/// Reads `allow write FILTER REGION AGENT`. A `-` stands for all.
fn rule(text: &str) -> AgentRule {
    let [effect, access, names, region, agent] = text.split(' ').collect::<Vec<_>>()[..] else { panic!("{text}") };
    let some = |word: &str| (word != "-").then(|| label(word.trim_end_matches('*')));
    let (deny, write) = (effect == "deny", access == "write");
    AgentRule { region: some(region), agent: some(agent), deny, write, filter: filter(names), fleet: Fleet::default() }
        .for_fleet(agent.ends_with('*'))
}

fn section(rules: &[&str]) -> Section {
    let broker = |text| NodeId::parse(text).unwrap();
    let site = |name, at| Site::new(SiteName::parse(name).unwrap(), broker(at));
    let mut section = Section::new(TenantId::parse("acme").unwrap(), [0; 32]);
    section.streams = Some(StreamTerms::new(broker("hq/b")));
    section.set_sites(vec![site("plant", "plant/b"), site("south", "south/b"), site("annex", "hq/annex")]);
    section.rules = rules.iter().map(|text| rule(text)).chain(AgentRule::confinement_marker()).collect();
    section
}

const EXAMPLE: [&str; 4] = [
    "allow write readings.{region}.{agent}.> - -",
    "allow read orders.{region}.{agent}.> - -",
    "allow write > hq admin",
    "allow read > hq admin",
];

#[test]
fn the_key_confines_the_sites_outside_the_region_of_the_home() {
    let mut section = section(&EXAMPLE);
    let confinement = section.confinement().unwrap();
    assert_eq!(["plant", "annex", "home"].map(|site| confinement.of_site(site).is_some()), [true, false, false]);
    section.rules.pop();
    assert_eq!(section.confinement(), None);
    section.confine_sites();
    assert!(section.confinement().is_some());
}

#[test]
fn a_region_has_the_rights_of_all_its_clients_and_no_others() {
    for (more, write, text, is_permitted) in [
        ("", true, "readings.plant.any.x", true),
        ("", true, "$MQTT.retained.readings.plant.any.x", true),
        ("", true, "readings.south.press.x", false),
        ("", true, "orders.plant.press.x", false),
        ("allow write _INBOX.> - -", true, "_INBOX.x", false),
        ("", true, "$JS.API.STREAM.PURGE.readings", false),
        ("", false, "orders.plant.any.x", true),
        ("", false, "orders.south.press.x", false),
        ("", false, "inbox.plant.press.$MQTT.00", true),
        ("", false, "inbox.south.press.$MQTT.00", false),
        ("allow write > - boss", true, "orders.south.press.x", true),
        ("allow write logs.{agent} - boss", true, "logs.other", false),
        ("allow write logs.{agent} - press-*", true, "logs.press-1", true),
        ("allow write logs.{agent} - press-*", true, "logs.pump-1", false),
        ("allow write {agent}.> plant shelly*", true, "shelly1.status", true),
        ("allow write {agent}.> plant shelly*", true, "orders.south.press.x", false),
        ("allow read {agent}.> plant shelly*", false, "orders.south.press.x", false),
        ("allow write {agent}.> - -", true, "$JS.API.INFO", false),
        ("deny write readings.> - press", true, "readings.plant.press.x", true),
        ("deny write readings.> plant -", true, "readings.plant.press.x", false),
        ("allow read > plant -", false, "_INBOX.x", false),
        ("allow read > plant -", false, "inbox.hq.admin", false),
    ] {
        let rules: Vec<_> = EXAMPLE.into_iter().chain([more]).filter(|text| !text.is_empty()).collect();
        let confinement = section(&rules).confinement().unwrap();
        let plant = confinement.of_site("plant").unwrap();
        let found = if write { plant.may_write(name(text)) } else { plant.may_read(name(text)) };
        assert_eq!(found, is_permitted, "{text} with '{more}'");
    }
}

#[test]
fn rules_for_some_names_leave_a_region_open() {
    let confinement = section(&["allow write readings.{agent} - press-*"]).confinement().unwrap();
    assert!(confinement.of_site("plant").unwrap().may_write(name("orders.south.x")));
}

#[test]
fn a_region_learns_only_the_filters_that_it_can_serve() {
    let confinement = section(&EXAMPLE).confinement().unwrap();
    let [plant, south] = ["plant", "south"].map(|site| confinement.of_site(site).unwrap());
    let served = [">", "readings.>", "readings.*.press.x", "advisory.>", "inbox.plant.press.$MQTT.00"];
    let hidden = ["orders.south.>", "readings.south.>", "_INBOX.x.*", "inbox.south.press.$MQTT.00"];
    assert!(served.into_iter().all(|text| plant.may_serve(&filter(text))));
    assert!(!hidden.into_iter().any(|text| plant.may_serve(&filter(text))));
    assert!(plant.may_subscribe(&filter("orders.plant.press.>")) && !plant.may_subscribe(&filter("orders.>")));
    assert!(!plant.may_reach(south));

    let shared = section(&[EXAMPLE[0], "allow read readings.plant.> south -"]).confinement().unwrap();
    assert!(shared.of_site("plant").unwrap().may_reach(shared.of_site("south").unwrap()));
}

#[test]
fn a_confined_broker_serves_only_the_clients_of_its_region() {
    let section = section(&EXAMPLE);
    let check = |broker: &str, region: Option<&str>| {
        let client = Principal::announced(section.tenant.clone(), region.map(label), Some(label("one")));
        section.check_served_at(&NodeId::parse(broker).unwrap(), &client)
    };
    assert_eq!([check("plant/other", Some("plant")), check("hq/annex", Some("plant"))], [Ok(()); 2]);
    assert_eq!([check("plant/other", Some("hq")), check("plant/b", None)], [Err(Deny::ConfinedRegion); 2]);
}

#[test]
fn a_sender_is_of_the_region_by_its_tenant_and_its_region() {
    let confinement = section(&EXAMPLE).confinement().unwrap();
    let names = ["acme/plant/press", "acme/hq/admin", "beta/plant/press", "acme", "acme/plant/a\rb"];
    assert_eq!(
        names.map(|name| confinement.of_site("plant").unwrap().has_sender(name)),
        [true, false, false, false, false]
    );
}

#[test]
fn the_prefix_of_a_fleet_also_limits_the_filters_of_its_region() {
    let fleet = ["allow write {agent}.> plant shelly*", "allow read {agent}.> plant shelly*"];
    let section = section(&[&EXAMPLE[..], &fleet].concat());
    let plant = section.confined_region(&label("plant")).unwrap();
    let filters = ["shelly1.>", "*.status", "secrets.>"].map(filter);
    assert_eq!(filters.each_ref().map(|filter| plant.may_write_some(filter)), [true, true, false]);
    assert_eq!(filters.each_ref().map(|filter| plant.may_subscribe(filter)), [true, false, false]);
}
