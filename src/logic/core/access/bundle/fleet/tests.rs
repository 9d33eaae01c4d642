use proptest::prelude::*;

use super::*;
use crate::access::bundle::Extent;
use crate::access::identity::Role;
use crate::deny::Deny;
use crate::fixtures::{filter, grant, label, principal, section};

fn rule(agent: &str, deny: bool, names: &str) -> AgentRule {
    let stem = agent.trim_end_matches('*');
    let agent_label = (!stem.is_empty()).then(|| label(stem));
    let rule = AgentRule {
        region: None,
        agent: agent_label,
        deny,
        write: false,
        filter: filter(names),
        fleet: Fleet::default(),
    };
    rule.for_fleet(stem != agent)
}

fn with_rules(rules: &[AgentRule]) -> Section {
    section("acme", &[]).with_part(TenantPart { rules: rules.to_vec(), ..TenantPart::default() }, 0)
}

fn reads(section: &Section, agent: &str, name: &str) -> Result<(), Deny> {
    let name = RawName::parse(name.as_bytes()).unwrap();
    section.check_rules(&principal("acme", "plant", agent, Role::Tenant), false, |rule| rule.matches(name))
}

#[test]
fn one_rule_gives_each_of_10_000_devices_its_own_names_and_no_others() {
    let acme = with_rules(&[rule("press-*", false, "orders.{agent}"), rule("press-*", false, "{region}.news.>")]);
    for number in 0..10_000 {
        let [own, other] = [number, number + 1].map(|number| format!("press-{number}"));
        assert_eq!(reads(&acme, &own, &format!("orders.{own}")), Ok(()));
        assert_eq!(reads(&acme, &own, "plant.news.today"), Ok(()));
        let foreign = [format!("orders.{other}"), format!("orders.{own}0"), format!("orders.{own}.x")];
        for name in foreign.iter().map(String::as_str).chain(["orders.{agent}", "orders.*", "lab.news.today"]) {
            assert_eq!(reads(&acme, &own, name), Err(Deny::NotInAllowList), "{own} {name}");
        }
    }
    for outsider in ["press", "Press-1", "app"] {
        assert_eq!(reads(&acme, outsider, "orders.press-1"), Ok(()), "{outsider} has no rules");
    }
}

#[test]
fn stored_messages_and_wide_filters_see_the_filled_rule() {
    let acme = with_rules(&[rule("", false, "orders.{agent}.>"), rule("press-*", true, "orders.*.secret")]);
    let press = principal("acme", "plant", "press-7", Role::Tenant);
    for (text, extent) in [
        ("orders.press-7.a", Extent::All),
        ("orders.press-7.>", Extent::Part),
        ("orders.*.a", Extent::Part),
        ("orders.press-8.>", Extent::Nothing),
        ("orders.{agent}.a", Extent::Nothing),
        ("$MQTT.retained.orders.press-7.a", Extent::All),
        ("$MQTT.retained.orders.press-8.a", Extent::Nothing),
    ] {
        assert_eq!(acme.extent(&press, false, &filter(text)), extent, "{text}");
        assert_eq!(acme.check_stored(&press, &filter(text)).is_ok(), extent == Extent::All, "{text}");
    }
    assert_eq!(Vec::from_iter(acme.readable_parts(&press, &filter("*.*.a"))), [filter("orders.press-7.a")]);
}

#[test]
fn a_client_without_the_name_matches_nothing() {
    let acme = with_rules(&[rule("", false, "orders.{agent}")]);
    for name in ["orders.{agent}", "orders.-", "orders"] {
        assert_eq!(reads(&acme, "", name), Err(Deny::NotInAllowList), "{name}");
    }
    assert_eq!(reads(&with_rules(&[rule("press-*", true, "secret")]), "", "secret"), Err(Deny::DenyList));
}

#[test]
fn no_name_of_a_client_leads_to_names_of_the_broker() {
    let acme = with_rules(&[rule("", false, "{agent}.>"), rule("", false, "*.{agent}.>")]);
    for (agent, name) in [
        ("inbox", "inbox.plant.other"),
        ("advisory", "advisory.session"),
        ("API", "$JS.API.STREAM.DELETE.orders"),
        ("config", "$KV.config.key"),
        ("plant", "inbox.plant.other"),
        ("plant", "_INBOX.plant.other.1"),
    ] {
        assert_eq!(reads(&acme, agent, name), Err(Deny::NotInAllowList), "{agent} {name}");
        let client = principal("acme", "plant", agent, Role::Tenant);
        assert_eq!(acme.extent(&client, false, &filter(name)), Extent::Nothing, "{agent} {name}");
        assert_eq!(reads(&acme, agent, &format!("hall.{agent}.x")), Ok(()));
    }
}

#[test]
fn a_rule_of_an_earlier_release_keeps_its_literal_token() {
    let old = AgentRule { fleet: Fleet::default(), ..rule("", false, "orders.{agent}") };
    let acme = with_rules(&[old]);
    assert_eq!(
        (reads(&acme, "a", "orders.a"), reads(&acme, "a", "orders.{agent}")),
        (Err(Deny::NotInAllowList), Ok(()))
    );
    assert!(!acme.has_fleets_extension());
}

#[test]
fn the_first_rule_for_a_fleet_makes_the_section_critical_and_changes_its_id_once() {
    let plain = with_rules(&[rule("a", false, "x")]);
    let fleet = with_rules(&[rule("a*", true, "x")]);
    assert_eq!((plain.critical_types(), fleet.critical_types()), (vec![], vec![FLEETS]));
    assert!(plain.id() != fleet.id() && plain.id().lineage() == fleet.id().lineage());
    assert_eq!(fleet.with_part(fleet.part(), 0), fleet);
    assert_eq!(fleet.with_part(plain.part(), 0).id(), fleet.id());
}

#[test]
fn placeholders_are_refused_where_they_have_no_effect_unless_they_are_in_force() {
    let part = |rule: AgentRule| TenantPart { rules: vec![rule], ..TenantPart::default() };
    let granting = TenantPart { grants: vec![grant("g", "beta", "read", "a.{region}")], ..TenantPart::default() };
    for (part, error) in [
        (part(rule("", true, "a.{agent}")), PlaceholderError::InDenyRule),
        (part(rule("", false, "a.x-{agent}")), PlaceholderError::Partial),
        (granting, PlaceholderError::InGrant),
    ] {
        let empty = with_rules(&[]);
        assert_eq!(part.check_placeholders(&empty), Err(error));
        assert_eq!(part.check_placeholders(&empty.with_part(part.clone(), 1)), Ok(()));
    }
}

proptest! {
    #[test]
    fn a_rule_returns_from_its_encoding(
        agent in r"(a\*?)?",
        deny: bool,
        names in r"((a|\*|\{agent\}|\{region\})\.){0,2}(a|>|\{agent\})",
    ) {
        let rule = rule(&agent, deny, &names);
        let encoded = rule.encoded().unwrap();
        prop_assert!(!encoded.is_for_fleet());
        prop_assert_eq!(encoded == rule, !rule.is_for_fleet());
        prop_assert_eq!(encoded.decoded(), rule);
    }

    #[test]
    fn no_name_in_a_certificate_acts_as_a_wildcard(text in r"[a*>.{}$_ /+#-]{1,4}", name in r"orders(\.[a*>-]{1,2}){1,2}") {
        // Any other text leaves a certificate without a name.
        let agent = Label::parse(&text).map(|agent| agent.to_string()).unwrap_or_default();
        let acme = with_rules(&[rule("", false, "orders.{agent}")]);
        prop_assert_eq!(reads(&acme, &agent, &name).is_ok(), name == format!("orders.{agent}"));
    }
}
