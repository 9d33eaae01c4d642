//! Rules for fleets, and topics of MQTT in rules and grants.

use glocal_core::access::bundle::TenantAnswer;

use crate::plan::{Plan, parse_part, render_part};

fn rule(effect: &str, keys: &str) -> String {
    format!("[[rule]]\neffect = '{effect}'\naccess = 'read'\n{keys}\n")
}

fn grant(keys: &str) -> String {
    format!("[[grant]]\nname = 'g'\nto = 'beta'\naccess = 'read'\n{keys}\n")
}

#[test]
fn prefixes_placeholders_and_topics_survive_the_file_of_a_tenant() {
    let text = [
        rule("allow", "agent = 'press-*'\ntopic = 'spBv1.0/{region}/+/{agent}/#'"),
        rule("deny", "agent = '*'\ntopic = 'inbox/a b'"),
        grant("topic = 'weather/#'"),
    ];
    let (_, part, warnings) = parse_part(&text.concat(), "p").unwrap();
    let rules: Vec<_> = part.rules.iter().map(|rule| (rule.to_string(), rule.is_for_fleet())).collect();
    let expected = [
        ("allow read spBv1//0.{region}.*.{agent} by press-*", true),
        ("allow read spBv1//0.{region}.*.{agent}.> by press-*", true),
        ("deny read %69nbox.a%20b", false),
    ];
    assert_eq!(rules, expected.map(|(text, is_for_fleet)| (text.to_owned(), is_for_fleet)));
    assert_eq!((part.grants[0].filter.as_str(), warnings), ("weather.>", vec![]));

    let shown = render_part(&TenantAnswer { version: 1, digest: [0; 32], part: part.clone() });
    assert_eq!(parse_part(&shown, "p").unwrap(), (Some([0; 32]), part, vec![]));
}

#[test]
fn a_rule_that_would_not_do_what_it_says_is_refused_with_its_line() {
    for (text, error) in [
        (rule("deny", "filter = 'a.{agent}'"), "4: rule[0].filter: a deny rule cannot have {agent}"),
        (rule("deny", "topic = '{region}/#'"), "4: rule[0].topic: a deny rule cannot have"),
        (grant("filter = 'a.{agent}'"), "5: grant[0].filter: a grant cannot have {agent}"),
        (rule("allow", "filter = 'a.x-{agent}'"), "must be whole tokens"),
        (rule("allow", "filter = 'a/{agent}'"), "must be whole tokens"),
        (rule("allow", "topic = 'a/{agent}.json'"), "must be whole tokens"),
        (rule("allow", "topic = 'a/#/b'"), "MQTT does not allow this"),
        (rule("allow", "topic = '$share/g/a'"), "belong to the broker"),
        (rule("allow", "topic = 'a'\nfilter = 'a'"), "5: rule[0].filter: set either filter or topic"),
        (rule("allow", "agent = 'a*b*'\nfilter = 'a'"), "it contains '*'"),
        (rule("allow", &format!("agent = 'a*'\nfilter = '{}'", "x".repeat(1020))), "too long"),
    ] {
        let found = parse_part(&text, "p").unwrap_err().to_string();
        assert!(found.contains(error), "{found}");
    }
}

#[test]
fn habits_from_other_brokers_cause_warnings() {
    for (keys, warning) in [
        ("filter = 'spBv1.0/+/DCMD/#'", "write 'spBv1//0.*.DCMD.>', or use the key 'topic'"),
        ("topic = 'a/%u'", "only {agent} and {region}"),
        ("filter = 'a.${clientid}'", "only {agent} and {region}"),
    ] {
        let (_, _, warnings) = parse_part(&rule("deny", keys), "p").unwrap();
        assert!(warnings[0].to_string().contains(warning), "{warnings:?}");
    }
}

#[test]
fn a_plan_that_an_earlier_release_has_applied_stays_readable() {
    let head = "fabric = 'f'\noperator = 'o'\n[[region]]\nname = 'r'\n[[node]]\nname = 'r/n'\nrole = 'region'\n\
                [[tenant]]\nid = 't'\nregions = ['r']\n";
    let text = head.to_owned() + &rule("deny", "tenant = 't'\nfilter = 'a.{agent}'");
    assert!(Plan::parse(&text, "p").is_err());
    let plan = Plan::parse_applied(&text, "p").unwrap();
    assert!(plan.rules.len() == 1 && !plan.rules[0].1.is_for_fleet());
}
