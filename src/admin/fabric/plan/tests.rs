use glocal_core::access::bundle::{Revocation, TenantAnswer, TenantPart};
use glocal_core::access::identity::KeyId;

use super::*;
use crate::fixtures;

mod advice;
mod forms;
mod reference;
mod rules;

/// A valid plan with every kind of entry.
const GOOD: &str = r#"fabric = "demo"
operator = "fabric-ops"
superusers = ["cresco-system"]
max_payload = "2 MiB"
region = [{ name = "global" }, { name = "region-a" }]

[[node]]
name = "global/broker-g"
role = "global"

[[node]]
name = "region-a/broker-a"
role = "region"
listen = "0.0.0.0"
hosts = ["broker-a.example", "10.0.0.7"]
bridge_port = 0

[[tenant]]
id = "tenantA"
weight = 3
regions = ["region-a"]
owner_only_replies = true

[[tenant]]
id = "team-one"
regions = ["region-a", "global"]

[[tenant]]
id = "cresco-system"
regions = ["global"]

[[agent]]
name = "alice"
region = "region-a"
tenant = "tenantA"

[[edge]]
name = "a-global"
dial = "region-a/broker-a"
accept = "global/broker-g"
tenants = ["team-*", "tenantA"]

[[grant]]
name = "weather"
from = "tenantA"
to = "team-one"
access = "read"
filter = "weather.>"

[[revocation]]
tenant = "tenantA"
region = "region-a"
agent = "mallory"
before = "2026-05-01T00:00:00Z"

[[revocation]]
tenant = "fabric-ops"
region = "global"
serial = "00:ab:cd"

[[rule]]
tenant = "tenantA"
region = "region-a"
agent = "alice"
effect = "deny"
access = "write"
filter = "secret.>"
"#;

#[test]
fn a_plan_may_be_as_large_as_its_tenants_are_many_and_no_larger() {
    let comment = "# A tenant of a large fabric takes some lines of a plan.\n";
    let large = GOOD.to_owned() + &comment.repeat(2 * glocal_core::limits::CONFIG_BYTES_MAX / comment.len());
    assert!(Plan::parse(&large, "fabric.toml").is_ok());
    let too_large = "#".repeat(glocal_core::limits::PLAN_BYTES_MAX + 1);
    let error = Plan::parse(&too_large, "fabric.toml").unwrap_err().to_string();
    assert_eq!(error, "fabric.toml:1: the file is larger than 67108864 bytes");
}

#[test]
fn a_good_plan_is_read_whole() {
    let plan = Plan::parse(GOOD, "fabric.toml").unwrap();
    assert_eq!(plan.fabric.as_str(), "demo");
    assert_eq!((plan.max_payload_bytes, plan.leaf_days, plan.bundle_days), (2 << 20, 90, 30));
    let [global, region] = plan.nodes.as_slice() else { panic!("two nodes") };
    assert_eq!(global.hosts, ["localhost", "127.0.0.1"], "loopback brokers need no hosts");
    let defaults = [(Listener::Native, 32010), (Listener::Quic, 32011), (Listener::Bridge, 32010)];
    assert_eq!(Vec::from_iter(global.ports.iter()), defaults);
    assert_eq!((region.hosts.len(), region.directory().as_str()), (2, "region-a-broker-a"));
    let [edge] = plan.edges.as_slice() else { panic!("one edge") };
    assert_eq!(edge.address, "127.0.0.1:32010");
    let carried: Vec<&str> = edge.tenants.iter().map(TenantId::as_str).collect();
    assert_eq!(carried, ["tenantA", "team-one"], "globs are spread over the declared tenants");
    assert_eq!(plan.tenants[0].weight, 3);
    assert!(matches!(&plan.revocations[1].what, Revoked::Serial(serial) if serial == &[0xab, 0xcd]));
}

#[test]
fn nats_listeners_are_only_where_the_plan_gives_a_port() {
    let text = GOOD.replacen("role = \"global\"\n", "role = \"global\"\nnats_port = 4222\nnats_ws_port = 0\n", 1);
    let plan = Plan::parse(&text, "fabric.toml").unwrap();
    let [global, region] = plan.nodes.as_slice() else { panic!("two nodes") };
    let nats = |node: &NodePlan| [Listener::Nats, Listener::NatsWs].map(|listener| node.ports.get(listener));
    assert_eq!(nats(global), [Some(4222), Some(0)]);
    assert_eq!(nats(region), [None, None]);
    let rendered = crate::node_config::render(&plan, global);
    assert!(rendered.contains("\nnats_port = 4222\nnats_ws_port = 0\nops_listen"), "{rendered}");
    assert!(!crate::node_config::render(&plan, region).contains("nats"));
}

#[test]
fn publish_limits_of_a_tenant_reach_its_section() {
    let keys = "weight = 3\nmessages_per_s = 500000000\n".to_owned()
        + "bytes_per_s = \"10 GiB\"\nburst_ms = 250\nlive_percent = 60\nctrl_percent = 20\n\
           session_messages_per_s = 100\nsession_bytes_per_s = 65536\n";
    let plan = Plan::parse(&GOOD.replacen("weight = 3\n", &keys, 1), "fabric.toml").unwrap();
    let limits = RateLimits {
        messages_per_s: Some(500_000_000),
        bytes_per_s: Some(10 << 30),
        burst_ms: 250,
        live_percent: 60,
        ctrl_percent: 20,
        session_messages_per_s: Some(100),
        session_bytes_per_s: Some(65_536),
    };
    assert_eq!((plan.tenants[0].limits, plan.tenants[1].limits), (limits, RateLimits::NONE));
}

#[test]
fn edge_and_memory_limits_of_a_tenant_reach_its_section() {
    let keys = "weight = 3\nclass_weights = { live = 8, bulk = 2 }\nedge_bytes_per_s = \"10 MiB\"\n\
                edge_class_bytes_per_s = { bulk = \"1 MiB\", tele = 8192 }\nmemory_bytes = \"64 MiB\"\n";
    let plan = Plan::parse(&GOOD.replacen("weight = 3\n", keys, 1), "fabric.toml").unwrap();
    let terms = EdgeTerms {
        class_weights: [8, 4, 2, 2],
        bytes_per_s: Some(10 << 20),
        class_bytes_per_s: [None, None, Some(8_192), Some(1 << 20)],
    };
    assert_eq!((plan.tenants[0].terms, plan.tenants[1].terms), (terms, EdgeTerms::DEFAULT));
    assert_eq!((plan.tenants[0].memory_bytes, plan.tenants[1].memory_bytes), (Some(64 << 20), None));
}

#[test]
fn grants_and_rules_are_read_with_all_their_keys() {
    let text = GOOD.replacen("access = \"read\"", "access = \"any\"\nexpires = \"2026-05-01\"", 1);
    let text = text + "[[rule]]\ntenant = \"team-one\"\neffect = \"allow\"\naccess = \"read\"\nfilter = \">\"\n";
    let plan = Plan::parse(&text, "fabric.toml").unwrap();
    let grants: Vec<_> = plan.grants.iter().map(|(tenant, grant)| format!("{tenant}: {grant}")).collect();
    assert_eq!(grants, ["tenantA: any weather.> by team-one until 2026-05-01T00:00:00Z"]);
    let rules: Vec<_> = plan.rules.iter().map(|(tenant, rule)| format!("{tenant}: {rule}")).collect();
    assert_eq!(rules, ["tenantA: deny write secret.> by alice in region-a", "team-one: allow read >"]);
}

#[test]
fn the_smallest_plan_is_enough() {
    let plan = Plan::parse("fabric = \"x\"\noperator = \"ops\"\n", "p").unwrap();
    assert!(plan.nodes.is_empty() && plan.tenants.is_empty());
}

/// Replaces a text in the valid plan. Returns the exact error, without the file name that begins each line.
fn error_of(from: &str, to: &str) -> String {
    assert!(GOOD.contains(from), "{from}");
    let error = Plan::parse(&GOOD.replacen(from, to, 1), "fabric.toml").unwrap_err().to_string();
    let lines: Vec<_> = error.lines().map(|line| line.strip_prefix("fabric.toml:").unwrap()).collect();
    lines.join("\n")
}

/// Replaced text of the valid plan, its replacement, and the exact error from its line number on.
const MISTAKES: &[(&str, &str, &str)] = &[
    ("fabric = \"demo\"\n", "", "1: fabric: missing"),
    (
        "\"demo\"",
        "\"de mo\"",
        "1: fabric: 'de mo' is not a valid name: it contains ' '; use only the letters a to z and A to Z, digits, '_' and '-'",
    ),
    ("\"fabric-ops\"", "7", "2: operator: expected a string, found the integer 7"),
    (
        "\"fabric-ops\"",
        "\"a,b\"",
        "2: operator: 'a,b' is not a valid name: it contains ','; use only the letters a to z and A to Z, digits, '_' and '-'",
    ),
    (
        "[\"cresco-system\"]",
        "[\"tn-x\"]",
        "3: superusers[0]: 'tn-x' is not a valid name: ids that begin with 'tn-' are reserved",
    ),
    (
        "[\"cresco-system\"]",
        "[\"nobody\"]",
        "3: superusers[0]: unknown tenant 'nobody'; declared: cresco-system, team-one, tenantA",
    ),
    (
        "\"2 MiB\"",
        "\"9 MiB\"",
        "4: max_payload: expected a size from 1024 to 8388608 bytes, such as \"1 MiB\", found the string \"9 MiB\"",
    ),
    (
        "\"2 MiB\"",
        "12",
        "4: max_payload: expected a size from 1024 to 8388608 bytes, such as \"1 MiB\", found the integer 12",
    ),
    ("max_payload", "max_paylod", "4: max_paylod: unknown key; did you mean max_payload?"),
    (
        "operator = \"fabric-ops\"\n",
        "operator = \"fabric-ops\"\nfabric = \"two\"\n",
        "3: fabric: duplicate key, first given on line 1",
    ),
    ("weight = 3\n", "weight = 3\nweight = 4\n", "21: tenant[0].weight: duplicate key, first given on line 20"),
    ("weight = 3", "weight = 0", "20: tenant[0].weight: expected an integer from 1 to 1000000, found the integer 0"),
    ("weight = 3", "wieght = 3", "20: tenant[0].wieght: unknown key; did you mean weight?"),
    (
        "weight = 3",
        "memory_bytes = \"1 KiB\"",
        "20: tenant[0].memory_bytes: expected a size from 1048576 to 17592186044416 bytes, such as \"1 MiB\", found the string \"1 KiB\"",
    ),
    ("weight = 3", "class_weights = 3", "20: tenant[0].class_weights: expected a table, found the integer 3"),
    (
        "weight = 3",
        "class_weights = { live = 0 }",
        "20: tenant[0].class_weights.live: expected an integer from 1 to 100, found the integer 0",
    ),
    ("weight = 3", "class_weights = { life = 1 }", "20: tenant[0].class_weights.life: unknown key; did you mean live?"),
    (
        "weight = 3",
        "edge_bytes_per_s = 8191",
        "20: tenant[0].edge_bytes_per_s: expected a size from 8192 to 125000000000 bytes, such as \"1 MiB\", found the integer 8191",
    ),
    (
        "weight = 3",
        "edge_class_bytes_per_s = { live = \"1 KiB\" }",
        "20: tenant[0].edge_class_bytes_per_s.live: expected a size from 8192 to 125000000000 bytes, such as \"1 MiB\", found the string \"1 KiB\"",
    ),
    (
        "weight = 3",
        "messages_per_s = 0",
        "20: tenant[0].messages_per_s: expected an integer from 1 to 1000000000, found the integer 0",
    ),
    (
        "weight = 3",
        "bytes_per_s = \"1 Mbit/s\"",
        "20: tenant[0].bytes_per_s: expected a size from 1 to 125000000000 bytes, such as \"1 MiB\", found the string \"1 Mbit/s\"",
    ),
    (
        "weight = 3",
        "live_percent = 101",
        "20: tenant[0].live_percent: expected an integer from 1 to 100, found the integer 101",
    ),
    (
        "weight = 3",
        "burst_ms = 60001",
        "20: tenant[0].burst_ms: expected an integer from 1 to 60000, or as much time with a unit, found the integer 60001",
    ),
    (
        "owner_only_replies = true",
        "owner_only_replies = 1",
        "22: tenant[0].owner_only_replies: expected true or false, found the integer 1",
    ),
    (
        "{ name = \"region-a\" }",
        "{ name = \"region-a\" }, { name = \"global\" }",
        "5: region[2].name: region 'global' is declared twice",
    ),
    (
        "{ name = \"region-a\" }",
        "{ name = \"region-a\", ca = 1 }",
        "5: region[1].ca: unknown key; the keys here are: name",
    ),
    (
        "\"global/broker-g\"\nrole",
        "\"broker-g\"\nrole",
        "8: node[0].name: 'broker-g' lacks its region; write <region>/<name>",
    ),
    ("role = \"global\"", "role = \"boss\"", "9: node[0].role: 'boss' is none of global, region, agent"),
    (
        "role = \"global\"\n",
        "role = \"global\"\nbridge_port = 32011\n",
        "7: node[0].bridge_port: UDP port 32011 is also this broker's quic_port",
    ),
    (
        "role = \"global\"\n",
        "role = \"global\"\nnats_port = 32010\n",
        "7: node[0].nats_port: TCP port 32010 is also this broker's broker_port",
    ),
    (
        "role = \"global\"\n",
        "role = \"global\"\nnats_port = 4222\nnats_ws_port = 4222\n",
        "7: node[0].nats_ws_port: TCP port 4222 is also this broker's nats_port",
    ),
    (
        "role = \"global\"\n",
        "role = \"global\"\nnats_port = -1\n",
        "10: node[0].nats_port: expected an integer from 0 to 65535, found the integer -1",
    ),
    (
        "role = \"global\"\n",
        "role = \"global\"\nbroker_port = 70000\n",
        "10: node[0].broker_port: expected an integer from 0 to 65535, found the integer 70000",
    ),
    (
        "role = \"global\"\n",
        "role = \"global\"\nops_listen = \"9000\"\n",
        "10: node[0].ops_listen: is neither <address>:<port> nor \"off\"",
    ),
    ("\"0.0.0.0\"", "\"everywhere\"", "14: node[1].listen: is not an IP address"),
    (
        "hosts = [\"broker-a.example\", \"10.0.0.7\"]\n",
        "",
        "11: node[1].hosts: missing; list the host names and addresses that clients dial",
    ),
    ("\"10.0.0.7\"", "\"*.example\"", "15: node[1].hosts[1]: '*.example' is neither a host name nor an IP address"),
    (
        "\"team-one\"\nregions = [\"region-a\", \"global\"]",
        "\"team-one\"\nregions = [\"region-x\"]",
        "26: tenant[1].regions[0]: unknown region 'region-x'; declared: global, region-a",
    ),
    (
        "\"team-one\"\nregions",
        "\"tenantA\"\nregions",
        "25: tenant[1].id: tenant 'tenantA' is declared twice\n\
             41: edge[0].tenants[0]: no tenant matches 'team-*'; declared: tenantA, cresco-system\n\
             46: grant[0].to: unknown tenant 'team-one'; declared: cresco-system, tenantA",
    ),
    (
        "region = \"region-a\"\ntenant",
        "region = \"global\"\ntenant",
        "34: agent[0].region: region 'global' is not among the regions of tenant 'tenantA'",
    ),
    (
        "accept = \"global/broker-g\"",
        "accept = \"region-a/broker-a\"",
        "37: edge[0].accept: an edge joins two different brokers",
    ),
    (
        "accept = \"global/broker-g\"",
        "accept = \"region-a/broker-a\" # dialled",
        "37: edge[0].accept: an edge joins two different brokers",
    ),
    (
        "dial = \"region-a/broker-a\"",
        "dial = \"region-a/broker-z\"",
        "39: edge[0].dial: unknown broker 'region-a/broker-z'; declared: global/broker-g, \
             region-a/broker-a",
    ),
    ("\"team-*\", ", "\"t*m\", ", "41: edge[0].tenants[0]: 't*m' has '*' elsewhere than at its end"),
    (
        "\"team-*\", ",
        "\"nobody\", ",
        "41: edge[0].tenants[0]: unknown tenant 'nobody'; declared: tenantA, team-one, cresco-system",
    ),
    (
        "tenants = [\"team-*\", \"tenantA\"]",
        "tenants = [\"*\"]\naddress = \"host\"",
        "42: edge[0].address: is not <host>:<port> with a port from 1 to 65535",
    ),
    ("tenants = [\"team-*\", \"tenantA\"]\n", "", "37: edge[0].tenants: missing; list tenants, or [\"*\"] for all"),
    ("access = \"read\"", "access = \"all\"", "47: grant[0].access: 'all' is none of read, write, any, request"),
    ("to = \"team-one\"", "to = \"tenantA\"", "46: grant[0].to: a tenant does not need a grant for its own names"),
    ("\"weather.>\"", "\"T.tenantB.live.x\"", "48: grant[0].filter: qualified name inside a qualified name"),
    (
        "access = \"read\"",
        "access = \"read\"\nexpires = \"2026-02-30\"",
        "48: grant[0].expires: expected a date such as 2026-05-01 or a time such as 2026-05-01T08:00:00Z, found the string \"2026-02-30\"",
    ),
    ("effect = \"deny\"", "effect = \"refuse\"", "65: rule[0].effect: 'refuse' is none of allow, deny"),
    ("access = \"write\"", "access = \"any\"", "66: rule[0].access: 'any' is none of read, write"),
    ("\"secret.>\"", "\"secret.>.x\"", "67: rule[0].filter: '>' is only allowed as the last token of a filter"),
    ("filter = \"secret.>\"\n", "", "61: rule[0].filter: missing"),
    (
        "region = \"region-a\"\nagent = \"alice\"",
        "region = \"global\"\nagent = \"alice\"",
        "63: rule[0].region: region 'global' is not among the regions of tenant 'tenantA'",
    ),
    (
        "weight = 3",
        "administrators = [\"alice\"]",
        "20: tenant[0].administrators[0]: 'alice' lacks its region; write <region>/<name>",
    ),
    (
        "\"2026-05-01T00:00:00Z\"",
        "\"May\"",
        "54: revocation[0].before: expected a date such as 2026-05-01 or a time such as 2026-05-01T08:00:00Z, found the string \"May\"",
    ),
    (
        "serial = \"00:ab:cd\"",
        "agent = \"a\"",
        "56: revocation[1].serial: set either serial, or before with or without agent",
    ),
    (
        "\"00:ab:cd\"",
        "\"xyz\"",
        "59: revocation[1].serial: is not a serial number in hex digits, as 'glocal pki show' prints it",
    ),
];

#[test]
fn every_mistake_has_its_line_key_and_text() {
    let wrong: Vec<String> = MISTAKES
        .iter()
        .map(|(from, to, expected)| (from, to, expected, error_of(from, to)))
        .filter(|(_, _, expected, found)| *expected != found)
        .map(|(from, to, expected, found)| format!("{from:?} -> {to:?}\n  wanted {expected}\n  found  {found}"))
        .collect();
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn the_re_signer_is_a_broker_of_the_plan() {
    assert_eq!(Plan::parse(GOOD, "p").unwrap().resigner, Some(fixtures::node("global/broker-g")));
    let off = format!("resigner = 'off'\n{GOOD}").replace("weight = 3", "administrators = ['region-a/alice']");
    let expected = "p:21: tenant[0].administrators[0]: needs a resigner, the broker that signs their changes";
    assert_eq!(Plan::parse(&off, "p").unwrap_err().to_string(), expected);
    let named = |name: &str| Plan::parse(&format!("resigner = \"{name}\"\n{GOOD}"), "p");
    assert_eq!(named("region-a/broker-a").unwrap().resigner, NodeId::parse("region-a/broker-a").ok());
    let error = named("region-a/nobody").unwrap_err().to_string();
    let expected = "p:1: resigner: unknown broker 'region-a/nobody'; declared: ";
    assert!(error.starts_with(expected), "{error}");
    assert!(named("broker-a").unwrap_err().to_string().starts_with("p:1: resigner: "));
}

#[test]
fn broken_toml_is_one_clear_line() {
    let text = Plan::parse("fabric = \n", "x.toml").unwrap_err().to_string();
    assert!(text.starts_with("x.toml:1: ") && !text.contains('\n'), "{text}");
}

#[test]
fn many_mistakes_come_at_once_in_order() {
    let text = "operator = 1\nleaf_days = 0\n[[tenant]]\nid = \"a b\"\n[[edge]]\nname = \"e\"\n";
    let error = Plan::parse(text, "p").unwrap_err();
    let lines: Vec<_> = error.problems().iter().map(|p| (p.location.line_number().unwrap(), p.path.as_str())).collect();
    let expected = [
        (1, "fabric"),
        (1, "operator"),
        (2, "leaf_days"),
        (3, "tenant[0].regions"),
        (4, "tenant[0].id"),
        (5, "edge[0].dial"),
        (5, "edge[0].accept"),
        (5, "edge[0].tenants"),
    ];
    assert_eq!(lines.len(), expected.len(), "{error}");
    for wanted in expected {
        assert!(lines.contains(&wanted), "{wanted:?} in {error}");
    }
}

#[test]
fn two_brokers_of_one_machine_need_different_ports() {
    let text = "fabric = \"f\"\noperator = \"o\"\n[[region]]\nname = \"r\"\n\
                [[node]]\nname = \"r/a\"\nrole = \"region\"\n[[node]]\nname = \"r/b\"\nrole = \"global\"\n";
    let error = Plan::parse(text, "p").unwrap_err().to_string();
    let expected = "p:8: node[1].bridge_port: port 32010 on 127.0.0.1 is also bridge_port of broker 'r/a'\n\
                    p:8: node[1].broker_port: port 32010 on 127.0.0.1 is also broker_port of broker 'r/a'\n\
                    p:8: node[1].quic_port: port 32011 on 127.0.0.1 is also quic_port of broker 'r/a'";
    assert_eq!(error, expected);
    let free = text.replace("role = \"global\"", "role = \"global\"\nbroker_port = 0\nquic_port = 0\nbridge_port = 0");
    assert!(Plan::parse(&free, "p").is_ok());
}

#[test]
fn directories_of_nodes_are_unambiguous() {
    let text = "fabric = \"f\"\noperator = \"o\"\nregion = [{ name = \"a\" }, { name = \"a-b\" }]\n\
                [[node]]\nname = \"a/b-c\"\nrole = \"region\"\n\
                [[node]]\nname = \"a-b/c\"\nrole = \"region\"\nbroker_port = 0\nquic_port = 0\nbridge_port = 0\n";
    let error = Plan::parse(text, "p").unwrap_err().to_string();
    assert_eq!(error, "p:7: node[1].name: its directory 'nodes/a-b-c' is also that of broker 'a/b-c'; rename one");
}

proptest::proptest! {
    /// Parsing a damaged plan never panics, and all reported lines exist.
    #[test]
    fn damaged_plans_never_panic(at in 0..GOOD.len(), cut in 0..40usize, put in "[\\PC\n]{0,12}") {
        let end = (at + cut).min(GOOD.len());
        let text = format!("{}{put}{}", &GOOD[..at], &GOOD[end..]);
        let lines = text.lines().count() + 1;
        if let Err(error) = Plan::parse(&text, "p") {
            proptest::prop_assert!(!error.problems().is_empty());
            proptest::prop_assert!(error.problems().iter().all(|p| (1..=lines).contains(&p.location.line_number().unwrap())), "{}", error);
        }
    }
}

#[test]
fn a_tenants_part_survives_its_file_which_can_say_nothing_else() {
    let plan = Plan::parse(GOOD, "fabric.toml").unwrap();
    let grants = vec![plan.grants[0].1.clone()];
    let rules = vec![plan.rules[0].1.clone()];
    let mut part = TenantPart { grants, rules, owner_only_replies: true, revocations: Vec::new() };
    part.grants[0].expires = Some(UnixTime(1_777_593_600));
    part.rules[0].filter = fixtures::filter("quo\"ted\\.>");
    for agent in [None, Some(fixtures::label("carl"))] {
        let region = fixtures::label("region-a");
        let before = UnixTime(1_777_593_601);
        part.revocations.push(Revocation::IssuedBefore { region, agent, before });
    }
    let mut answer = TenantAnswer { version: 7, digest: [0xa5; 32], part: part.clone() };
    let text = render_part(&answer);
    assert_eq!(parse_part(&text, "rules.toml").unwrap(), (Some([0xa5; 32]), part.clone(), vec![]), "{text}");
    answer.part.revocations.push(Revocation::Serial { issuer: KeyId([1; 32]), serial: vec![1, 2] });
    assert_eq!(parse_part(&render_part(&answer), "rules.toml").unwrap().1, part);
    assert_eq!(parse_part("", "rules.toml").unwrap(), (None, TenantPart::default(), vec![]));
    for (wrong, error) in [
        ("weight = 5", "1: weight: unknown key; the keys here are: "),
        (
            "[[rule]]\ntenant = \"other\"\neffect = \"deny\"\naccess = \"read\"\nfilter = \"a\"",
            "2: rule[0].tenant: unknown key",
        ),
        ("base = \"a5\"", "1: base: is not the base that was shown"),
        ("[[revocation]]\nregion = \"r\"", "1: revocation[0].before: missing"),
    ] {
        let text = parse_part(wrong, "rules.toml").unwrap_err().to_string();
        assert!(text.contains(error), "{text}");
    }
}
