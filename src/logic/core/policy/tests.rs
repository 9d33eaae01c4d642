//! Tests of the policy: each of its rules, and the isolation property.

use crate::fixtures::{filter, grant, label, node, principal, section, tenant};
use proptest::prelude::*;

use super::*;
use crate::access::bundle::{AgentRule, IssuerEntry, Section};
use crate::access::identity::KeyId;
use crate::mesh::edge::{EdgeKey, TenantSet};

fn policy_with(change: impl FnOnce(&mut Section)) -> Policy {
    let mut acme = section("acme", &[]);
    change(&mut acme);
    let others = ["beta", "cresco-system"].map(|t| section(t, &[]));
    Policy::new(1, Arc::new(Tenants::new(std::iter::once(acme).chain(others).map(Arc::new))))
}

fn policy() -> Policy {
    policy_with(|_| {})
}

fn write(policy: &Policy, who: &Arc<Principal>, text: &str) -> Result<(String, Rule), Deny> {
    let own = who.tenant().clone();
    let destination = Destination::qualify(&own, Class::Live, text.as_bytes())?;
    let permit = policy.authorize(who, Write(destination))?;
    Ok((permit.tenant().unwrap().id().to_string(), permit.rule().clone()))
}

fn read(policy: &Policy, who: &Arc<Principal>, text: &str) -> Result<(Option<String>, Rule), Deny> {
    let filter = Filter::qualify(who.tenant(), text.as_bytes())?;
    let permit = policy.authorize(who, Read(filter))?;
    Ok((permit.tenant().map(|t| t.id().to_string()), permit.rule().clone()))
}

#[test]
fn a_tenant_has_its_own_subtree_and_no_other() {
    let policy = policy();
    let alice = principal("acme", "r", "alice", Role::Tenant);
    assert_eq!(write(&policy, &alice, "orders.new"), Ok(("acme".into(), Rule::Own)));
    assert_eq!(write(&policy, &alice, "T.acme.bulk.x"), Ok(("acme".into(), Rule::Own)));
    assert_eq!(write(&policy, &alice, "T.beta.live.x"), Err(Deny::CrossTenant));
    assert_eq!(write(&policy, &alice, "T.nobody.live.x"), Err(Deny::CrossTenant), "foreign and missing look alike");
    assert_eq!(read(&policy, &alice, ">"), Ok((Some("acme".into()), Rule::Own)));
    assert_eq!(read(&policy, &alice, "T.beta.>"), Err(Deny::CrossTenant));
    assert_eq!(read(&policy, &alice, "T.nobody.>"), Err(Deny::CrossTenant));
    assert_eq!(read(&policy, &alice, "T.*.>"), Err(Deny::AllTenants));
    assert_eq!(Deny::AllTenants.text("acme"), Deny::CrossTenant.text("acme"));
}

#[test]
fn a_superuser_reaches_every_tenant_but_writes_no_advisory() {
    let policy = policy();
    let root = principal("cresco-system", "r", "root", Role::Superuser);
    assert_eq!(write(&policy, &root, "T.beta.live.x"), Ok(("beta".into(), Rule::Superuser)));
    assert_eq!(read(&policy, &root, "T.acme.>"), Ok((Some("acme".into()), Rule::Superuser)));
    assert_eq!(read(&policy, &root, "T.*.>"), Ok((None, Rule::Superuser)));
    assert_eq!(read(&policy, &root, "svc"), Ok((Some("cresco-system".into()), Rule::Own)), "at home it is no observer");
    assert_eq!(write(&policy, &root, "svc"), Ok(("cresco-system".into(), Rule::Own)));
    assert_eq!(write(&policy, &root, "T.nobody.live.x"), Err(Deny::UnknownTenant));
    assert_eq!(write(&policy, &root, "T.acme.ctrl.advisory.x"), Err(Deny::CrossTenant));
    assert!(Rule::Superuser.is_observer());
}

#[test]
fn only_the_node_writes_advisories_and_only_for_the_tenant_it_names() {
    let policy = policy();
    let alice = principal("acme", "r", "alice", Role::Tenant);
    let node = Arc::new(Principal::internal(tenant("acme")));
    assert_eq!(write(&policy, &alice, "T.acme.ctrl.advisory.x"), Err(Deny::AdvisoryWrite));
    assert_eq!(write(&policy, &alice, "advisory.x"), Ok(("acme".into(), Rule::Own)), "class live");
    assert_eq!(write(&policy, &node, "T.acme.ctrl.advisory.x"), Ok(("acme".into(), Rule::Internal)));
    assert_eq!(write(&policy, &node, "T.beta.ctrl.advisory.x"), Err(Deny::CrossTenant));
}

#[test]
fn an_inbox_is_named_by_its_owner_only() {
    let policy = policy();
    let alice = principal("acme", "r", "alice", Role::Tenant);
    let bob = principal("acme", "r", "bob", Role::Tenant);
    let nameless = principal("acme", "r", "*", Role::Tenant);
    let beta = principal("beta", "r", "alice", Role::Tenant);
    assert!(read(&policy, &alice, "inbox.r.alice.>").is_ok());
    for (who, text) in [(&bob, "inbox.r.alice.>"), (&bob, "inbox.r.alice"), (&nameless, "inbox.r.alice.>")] {
        assert_eq!(read(&policy, who, text), Err(Deny::InboxOwner));
    }
    assert!(read(&policy, &bob, "inbox.*.alice").is_ok(), "a wider filter is accepted");
    assert!(write(&policy, &bob, "inbox.r.alice.x").is_ok(), "anyone of the tenant writes to an inbox");
    let acme = policy.tenants().by_id("acme").unwrap();
    let raw = RawName::parse(b"inbox.r.alice.x").unwrap();
    assert_eq!(acme.section().check_delivery(&alice, raw), Ok(()));
    for who in [&bob, &nameless, &beta] {
        assert_eq!(
            acme.section().check_delivery(who, raw),
            Err(Deny::InboxOwner),
            "delivery skips the inboxes of others"
        );
    }
}

#[test]
fn reply_subjects_belong_to_their_owner_where_the_tenant_says_so() {
    let policy = policy_with(|s| s.owner_only_replies = true);
    let alice = principal("acme", "r", "alice", Role::Tenant);
    let bob = principal("acme", "r", "bob", Role::Tenant);
    assert!(read(&policy, &alice, "_INBOX.r.alice.>").is_ok());
    for text in ["_INBOX.r.alice.>", "_INBOX.>", "_INBOX.*.bob.>", "_INBOX.xyz"] {
        assert_eq!(read(&policy, &bob, text), Err(Deny::ReplyOwner), "{text}");
    }
    assert!(read(&policy, &bob, ">").is_ok());
    let acme = policy.tenants().by_id("acme").unwrap();
    assert_eq!(
        acme.section().check_delivery(&bob, RawName::parse(b"_INBOX.r.alice.1").unwrap()),
        Err(Deny::ReplyOwner)
    );
    assert!(write(&policy, &bob, "_INBOX.r.alice.1").is_ok(), "responders answer");
}

#[test]
fn deny_lines_win_over_allow_lines_at_subscription_and_delivery() {
    let rule = |agent: Option<&str>, deny, write, f: &str| AgentRule {
        region: None,
        agent: agent.map(label),
        deny,
        write,
        filter: filter(f),
        fleet: Default::default(),
    };
    let policy = policy_with(|s| {
        s.rules = vec![
            rule(Some("bob"), false, true, "orders.>"),
            rule(Some("bob"), true, true, "orders.secret.>"),
            rule(None, true, false, "secret.>"),
        ];
    });
    let alice = principal("acme", "r", "alice", Role::Tenant);
    let bob = principal("acme", "r", "bob", Role::Tenant);
    let nameless = principal("acme", "r", ">", Role::Tenant);
    assert!(write(&policy, &bob, "orders.new").is_ok());
    assert_eq!(write(&policy, &bob, "orders.secret.x"), Err(Deny::DenyList));
    assert_eq!(write(&policy, &bob, "other"), Err(Deny::NotInAllowList));
    assert!(write(&policy, &alice, "other").is_ok());
    assert_eq!(write(&policy, &nameless, "orders.secret.x"), Err(Deny::DenyList), "a deny covers the nameless");
    assert_eq!(read(&policy, &alice, "secret.x"), Err(Deny::DenyList));
    assert_eq!(read(&policy, &alice, "secret.>"), Err(Deny::DenyList));
    assert!(read(&policy, &alice, ">").is_ok());
    let acme = policy.tenants().by_id("acme").unwrap();
    assert_eq!(acme.section().check_delivery(&alice, RawName::parse(b"secret.x").unwrap()), Err(Deny::DenyList));
    assert_eq!(acme.section().check_delivery(&alice, RawName::parse(b"open.x").unwrap()), Ok(()));
}

#[test]
fn a_grant_allows_only_the_names_in_it() {
    let grants = [("write", "in.>"), ("read", "out.*"), ("any", "desk.*")];
    let grants = grants.map(|(access, names)| grant("g", "beta", access, names));
    let policy = policy_with(|s| s.grants = grants.to_vec());
    let beta = principal("beta", "r", "b", Role::Tenant);
    let other = principal("cresco-system", "r", "c", Role::Tenant);
    assert_eq!(write(&policy, &beta, "T.acme.live.in.x"), Ok(("acme".into(), Rule::Grant("g".into()))));
    assert_eq!(write(&policy, &beta, "T.acme.live.out.x"), Err(Deny::CrossTenant));
    assert_eq!(write(&policy, &beta, "T.acme.ctrl.advisory.in"), Err(Deny::CrossTenant));
    assert!(write(&policy, &beta, "T.acme.live.desk.x").is_ok() && read(&policy, &beta, "T.acme.live.desk.*").is_ok());
    assert!(read(&policy, &beta, "T.acme.live.out.x").is_ok());
    assert!(read(&policy, &beta, "T.acme.live.out.*").is_ok());
    for text in ["T.acme.live.out.>", "T.acme.>", "T.acme.live.in.x", "T.acme.live.*.x"] {
        assert_eq!(read(&policy, &beta, text), Err(Deny::CrossTenant), "{text}");
    }
    assert_eq!(write(&policy, &other, "T.acme.live.in.x"), Err(Deny::CrossTenant));
    assert!(Rule::Grant("g".into()).is_observer());
}

#[test]
fn reply_subjects_need_the_requesters_own_permission() {
    let grant = grant("g", "beta", "write", "in.>");
    let deny = AgentRule {
        region: None,
        agent: None,
        deny: true,
        write: true,
        filter: filter("secret.>"),
        fleet: Default::default(),
    };
    let policy = policy_with(|s| {
        s.grants = vec![grant.clone()];
        s.rules = vec![deny.clone()];
        s.owner_only_replies = true;
    });
    let acme = policy.tenants().by_id("acme").unwrap();
    let check = |principal: &Arc<Principal>, rule: &Rule, reply: &str| {
        policy.check_reply(principal, acme, rule, Class::Live, reply.as_bytes())
    };
    let own = principal("acme", "r", "a", Role::Tenant);
    let granted = principal("beta", "r", "b", Role::Tenant);
    assert_eq!(check(&own, &Rule::Own, "answers.x"), Ok(()));
    assert_eq!(check(&own, &Rule::Own, "_INBOX.r.a.1"), Ok(()));
    assert_eq!(check(&own, &Rule::Own, "_INBOX.r.b.1"), Err(Deny::ReplyOwner));
    assert_eq!(check(&own, &Rule::Own, "secret.x"), Err(Deny::DenyList));
    let rule = Rule::Grant("g".into());
    assert_eq!(check(&granted, &rule, "in.answers"), Ok(()));
    for reply in ["orders.delete", "_INBOX.r.a.1", "inbox.r.a"] {
        assert_eq!(check(&granted, &rule, reply), Err(Deny::CrossTenant), "{reply}");
    }
}

#[test]
fn a_node_carries_its_lanes_tenant_while_the_edge_allows_it_and_nothing_else() {
    let policy = policy();
    let peer = node("r/broker");
    let edge = Edge::new(EdgeKey(0), label("e"), peer);
    let acme = policy.tenants().by_id("acme").unwrap();
    let beta = policy.tenants().by_id("beta").unwrap();
    edge.set_effective(TenantSet::from_iter([acme.key()]), true);
    let relay = |who: &Arc<Principal>, tenant: &Arc<Tenant>| {
        let raw = RawName::parse(b"x").unwrap();
        policy.authorize(who, Relay { tenant, edge: &edge, class: Class::Live, raw }).map(|p| p.rule().clone())
    };
    let node = principal("ops", "r", "broker", Role::Node);
    assert_eq!(relay(&node, acme), Ok(Rule::Node));
    assert_eq!(relay(&node, beta), Err(Deny::EdgeTenant));
    assert_eq!(relay(&principal("ops", "r", "other", Role::Node), acme), Err(Deny::Role), "another broker's edge");
    assert_eq!(relay(&principal("acme", "r", "broker", Role::Tenant), acme), Err(Deny::Role));
    assert_eq!(relay(&principal("cresco-system", "r", "broker", Role::Superuser), acme), Err(Deny::Role));
    assert_eq!(write(&policy, &node, "T.acme.live.x"), Err(Deny::Role), "a node is no client");
    assert_eq!(read(&policy, &node, "T.acme.>"), Err(Deny::Role));
    edge.set_effective(TenantSet::default(), false);
    assert_eq!(relay(&node, acme), Err(Deny::EdgeTenant), "nothing while the edge is down");
}

#[test]
fn administration_shows_a_tenant_its_own_and_a_superuser_all() {
    let policy = policy();
    let alice = principal("acme", "r", "alice", Role::Tenant);
    let root = principal("cresco-system", "r", "root", Role::Superuser);
    let ask = |who, tenant| policy.authorize(who, Administer { tenant }).map(|_| ());
    assert_eq!(ask(&alice, Some("acme")), Ok(()));
    assert_eq!(ask(&alice, Some("beta")), Err(Deny::CrossTenant));
    assert_eq!(ask(&alice, Some("nobody")), Err(Deny::CrossTenant));
    assert_eq!(ask(&alice, None), Err(Deny::CrossTenant));
    assert_eq!(ask(&root, None), Ok(()));
}

fn nasty_text() -> impl Strategy<Value = String> {
    const TOKENS: &str = "T|t|acme|beta|cresco-system|*|>|live|ctrl||a,b|x|,T|tn-x|inbox|r|advisory|_INBOX| |T.beta|\n";
    let token = prop::sample::select(TOKENS.split('|').collect::<Vec<_>>());
    prop::collection::vec(token, 0..7).prop_map(|tokens| tokens.join("."))
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(4096))]

    /// The invariant: no text gives a principal with role `Tenant` a permit for another tenant, unless there is a
    /// grant.
    #[test]
    fn no_tenant_is_permitted_outside_its_own(text in prop_oneof![nasty_text(), ".*"], qualify in any::<bool>()) {
        let policy = policy();
        let text = if qualify { format!("T.{text}") } else { text };
        for tenant in ["acme", "beta"] {
            let who = principal(tenant, "r", "alice", Role::Tenant);
            if let Ok((reached, rule)) = write(&policy, &who, &text) {
                prop_assert_eq!(&reached, tenant);
                prop_assert_eq!(rule, Rule::Own);
            }
            if let Ok((reached, rule)) = read(&policy, &who, &text) {
                prop_assert_eq!(reached.as_deref(), Some(tenant));
                prop_assert_eq!(rule, Rule::Own);
            }
        }
    }

    /// No filter of one tenant matches a destination of another.
    #[test]
    fn no_filter_of_one_tenant_meets_a_destination_of_another(
        filter in prop_oneof![nasty_text(), ".*", Just(">".to_owned()), Just("T.acme.>".to_owned())],
        name in prop_oneof![nasty_text(), ".*", Just("x".to_owned()), Just("T.beta.live.x".to_owned())],
    ) {
        let policy = policy();
let alice = principal("acme", "r", "alice", Role::Tenant);
let bob = principal("beta", "r", "bob", Role::Tenant);
        let read = Filter::qualify(alice.tenant(), filter.as_bytes()).ok().and_then(|f| policy.authorize(&alice, Read(f)).ok());
        let own = bob.tenant().clone();
        let destination = Destination::qualify(&own, Class::Live, name.as_bytes()).ok();
        let write = destination.and_then(|d| policy.authorize(&bob, Write(d)).ok());
        if let (Some(read), Some(write)) = (read, write) {
let read = read.tenant().unwrap();
let write = write.tenant().unwrap();
            prop_assert!(!Arc::ptr_eq(read, write) && read.key() != write.key());
            prop_assert_ne!(read.id(), write.id());
        }
    }

    /// A filter that covers another one matches all names that the other matches.
    #[test]
    fn covering_filters_match_every_covered_name(
        wide in "(a|b|\\*)(\\.(a|b|\\*)){0,3}(\\.>)?",
        narrow in "(a|b|\\*)(\\.(a|b|\\*)){0,3}(\\.>)?",
        name in "(a|b|c)(\\.(a|b|c)){0,4}",
    ) {
let wide = filter(&wide);
let narrow = filter(&narrow);
        let name = RawName::parse(name.as_bytes()).unwrap();
        if wide.covers(&narrow) && narrow.matches(name) { prop_assert!(wide.matches(name)); }
    }
}

#[test]
fn sinks_of_the_broker_give_rights_in_each_spelling() {
    let sinks = ["acme->T.beta.public.*", "acme->T.beta.live.feed:read", "*->T.beta.r_*:any"];
    let policy = policy().with_sinks(sinks.iter().map(|text| Sink::parse(text).unwrap()).collect());
    let alice = principal("acme", "r", "alice", Role::Tenant);
    let granted = |sink: &str| Ok(Rule::Grant(sink.into()));
    let write = |name: &str| write(&policy, &alice, name).map(|(_, rule)| rule);
    let read = |filter: &str| read(&policy, &alice, filter).map(|(_, rule)| rule);
    assert_eq!(write("T.beta.bulk.public.x"), granted("acme->T.beta.public.*:write"), "in every class");
    assert_eq!(read("T.beta.*.public.>"), Err(Deny::CrossTenant), "only to write");
    assert_eq!(read("T.beta.live.feed"), granted("acme->T.beta.live.feed:read"));
    assert_eq!(read("T.beta.*.feed"), Err(Deny::CrossTenant), "only one class");
    assert_eq!(write("T.beta.live.inbox.r.bob"), granted("*->T.beta.r_*:any"), "as Cresco names an inbox");
    assert_eq!(
        read("T.beta.*.live.feed"),
        Err(Deny::CrossTenant),
        "'live' is the class in the sink, not a part of the name"
    );
    assert_eq!(write("T.nobody.live.public.x"), Err(Deny::CrossTenant));
    assert_eq!(Rule::Grant("g".into()).to_string(), "cross-tenant-sink g");
    assert_eq!(
        (policy.sink_work(1000), self::policy().sink_work(1000)),
        (1500, 0),
        "a name of 1,000 bytes and three sinks"
    );
}

#[test]
fn the_widest_grant_cannot_make_a_responder_write_to_its_home() {
    let policy = policy_with(|acme| acme.grants = vec![grant("all", "beta", "any", ">")]);
    let acme = policy.tenants().by_id("acme").unwrap();
    let holder = principal("beta", "r", "b", Role::Tenant);
    let check =
        |reply: &str| policy.check_reply(&holder, acme, &Rule::Grant("all".into()), Class::Live, reply.as_bytes());
    assert_eq!(check("answers.x"), Ok(()));
    for reply in ["$JS.API.STREAM.DELETE.orders", "$JS.ACK.orders.workers.1.1.1.1.0", "$JS.FC.orders.workers.x"] {
        assert_eq!(check(reply), Err(Deny::CrossTenant), "{reply}");
    }
}

#[test]
fn rules_give_all_names_of_a_filter_a_part_or_nothing() {
    use crate::access::bundle::Extent::{All, Nothing, Part};

    let rule = |deny, text| AgentRule {
        region: None,
        agent: None,
        deny,
        write: false,
        filter: filter(text),
        fleet: Default::default(),
    };
    let mut acme = section("acme", &[]);
    acme.rules = vec![rule(false, "a.>"), rule(true, "a.secret.>")];
    let alice = principal("acme", "r", "alice", Role::Tenant);
    for (text, extent) in [
        ("a.b.*", All),
        ("a.>", Part),
        ("*.b", Part),
        ("a.secret.x", Nothing),
        ("a.secret.*", Nothing),
        ("b.>", Nothing),
    ] {
        assert_eq!(acme.extent(&alice, false, &filter(text)), extent, "{text}");
        assert_eq!(acme.check_stored(&alice, &filter(text)).is_ok(), extent == All, "{text}");
        assert_eq!(acme.extent(&alice, true, &filter(text)), All, "{text}");
    }
}

#[test]
fn rules_hold_at_every_site_and_can_keep_an_agent_from_one() {
    let policy = policy_with(|acme| {
        let rule = |deny, names| AgentRule {
            region: None,
            agent: None,
            deny,
            write: true,
            filter: filter(names),
            fleet: Default::default(),
        };
        let allowed = ["$JS.API.STREAM.>", "$KV.b.>", "$JS.ACK.plant.>", "$JS.south.API.INFO"];
        let denied = ["$JS.API.STREAM.DELETE.*", "$JS.north.>", "$JS.ACK.south.>"];
        acme.rules =
            allowed.map(|names| rule(false, names)).into_iter().chain(denied.map(|names| rule(true, names))).collect();
    });
    let alice = principal("acme", "r", "alice", Role::Tenant);
    let acme = policy.tenants().by_id("acme").unwrap();
    for (name, expected) in [
        ("$JS.south.API.STREAM.INFO.S", Ok(())),
        ("$JS.south.API.$KV.b.k", Ok(())),
        ("$JS.ACK.south._.plant.C.1.1.1.1.0", Ok(())),
        ("$JS.ACK.plant._.other.C.1.1.1.1.0", Err(Deny::NotInAllowList)),
        ("$JS.south.API.$KV.other.k", Err(Deny::NotInAllowList)),
        ("$JS.south.API.INFO", Err(Deny::NotInAllowList)),
        ("$JS.south.API.STREAM.DELETE.S", Err(Deny::DenyList)),
        ("$JS.home.API.STREAM.DELETE.S", Err(Deny::DenyList)),
        ("$JS.north.API.STREAM.INFO.S", Err(Deny::DenyList)),
    ] {
        assert_eq!(write(&policy, &alice, name).map(drop), expected, "{name}");
        assert_eq!(policy.check_reply(&alice, acme, &Rule::Own, Class::Live, name.as_bytes()), expected, "{name}");
    }
}

#[test]
fn no_client_reads_the_names_of_a_site_or_writes_those_of_copies() {
    let policy = policy_with(|acme| acme.grants.push(grant("all", "beta", "any", ">")));
    let acme = policy.tenants().by_id("acme").unwrap();
    for role in [Role::Tenant, Role::Superuser, Role::Unchecked] {
        let alice = principal("acme", "r", "alice", role);
        for names in ["$JS.plant.API.>", "$JS.plant.API.$KV.b.k", "$JS.plant.FC.>"] {
            assert_eq!(read(&policy, &alice, names), Err(Deny::HomeOnly), "{names}");
        }
        for name in ["$JS.plant.FC.CREDIT", "$JS.plant.API.GLOCAL.ASK.r.n"] {
            assert_eq!(write(&policy, &alice, name), Err(Deny::HomeOnly), "{name}");
        }
        for name in ["$JS.plant.API.GLOCAL.COPY.S", "$JS.API.GLOCAL.COPY.S", "$JS.FC.COPY.1"] {
            assert_eq!(write(&policy, &alice, name), Err(Deny::HomeOnly), "{name}");
            assert_eq!(policy.check_reply(&alice, acme, &Rule::Own, Class::Live, name.as_bytes()), Err(Deny::HomeOnly));
        }
    }
    let guest = principal("beta", "r", "bob", Role::Tenant);
    for name in ["T.acme.live.$JS.plant.API.INFO", "T.acme.live.$JS.plant.API.$KV.b.k"] {
        assert_eq!(write(&policy, &guest, name), Err(Deny::CrossTenant), "{name}");
    }
}

#[test]
fn a_closed_tenant_has_no_name_that_every_client_may_use() {
    let policy = policy_with(|acme| acme.rules = AgentRule::closing_rules());
    let alice = principal("acme", "r", "alice", Role::Tenant);
    let acme = policy.tenants().by_id("acme").unwrap().section();
    for name in [
        "$JS.FC.NOBODY",
        "$JS.plant.FC.NOBODY",
        "$MQTT.retained.$JS.FC.NOBODY",
        "$MQTT.retained.$JS.API.GLOCAL.ASK.r.n",
    ] {
        assert_eq!(write(&policy, &alice, name).map(drop), Err(Deny::NotInAllowList), "{name}");
        assert!(
            policy.authorize(&alice, Read(Filter::qualify(alice.tenant(), name.as_bytes()).unwrap())).is_err(),
            "{name}"
        );
        assert_eq!(acme.check_stored(&alice, &filter(name)), Err(Deny::NotInAllowList), "{name}");
        assert_eq!(acme.check_delivery(&alice, RawName::parse(name.as_bytes()).unwrap()), Err(Deny::NotInAllowList));
    }
    assert_eq!(acme.extent(&alice, false, &filter(">")), crate::access::bundle::Extent::Nothing);
}

#[test]
fn a_marked_client_gets_only_the_answers_to_its_session_in_a_made_up_inbox() {
    let rule = |agent: &str, names: &str| AgentRule {
        region: None,
        agent: Some(label(agent)),
        deny: false,
        write: false,
        filter: filter(names),
        fleet: crate::access::bundle::Fleet::default(),
    };
    let policy = policy_with(|s| s.rules = vec![rule("alice", AgentRule::OWN_MARK), rule("bob", "orders.>")]);
    let [alice, bob] = ["alice", "bob"].map(|name| principal("acme", "r", name, Role::Tenant));
    let made_up = "_INBOX.Zr5Qq3nB8vK1xT7mW2cLd9.*";
    assert!(read(&policy, &alice, made_up).is_ok());
    assert_eq!(read(&policy, &bob, made_up), Err(Deny::NotInAllowList));
    for text in ["_INBOX.>", "_INBOX.*.*", "_INBOX.r.bob.>", ">", "Zr5Qq3nB8vK1xT7mW2cLd9.Zr5Qq3nB8vK1xT7mW2cLd9"] {
        assert_eq!(read(&policy, &alice, text), Err(Deny::NotInAllowList), "{text}");
    }

    let section = policy.tenants().by_id("acme").unwrap().section();
    let inbox = RawName::parse(b"_INBOX.Zr5Qq3nB8vK1xT7mW2cLd9.1").unwrap();
    assert_eq!(section.check_response(&alice, inbox), Ok(()));
    assert_eq!(section.check_response(&bob, inbox), Err(Deny::NotInAllowList));
    assert_eq!(section.check_delivery(&alice, inbox), Err(Deny::NotInAllowList), "it may be the reply for another");

    assert!(section.explain_refusal(&bob, false, b"orders").unwrap().contains("not 'orders' itself"));
    assert_eq!(section.explain_refusal(&bob, false, b"other"), None);
}

/// Parses a rule for one client, such as `alice allow read acme:out.>`. The part before a colon is the grantor.
fn rule_of(text: &str) -> AgentRule {
    let [agent, effect, access, names] = text.split(' ').collect::<Vec<_>>()[..] else { panic!("{text}") };
    let filter = match names.split_once(':') {
        Some((grantor, names)) => AgentRule::filter_from(&tenant(grantor), &filter(names)).unwrap(),
        None => filter(names),
    };
    let (agent, deny, write) = (Some(label(agent)), effect == "deny", access == "write");
    AgentRule { region: None, agent, deny, write, filter, fleet: Default::default() }.for_fleet(false)
}

/// Returns a policy in which `acme`, with the region `r`, grants these subjects to `beta`, which has these rules.
fn policy_of_grantee(granted: &str, rules: Vec<AgentRule>) -> Policy {
    let mut acme = section("acme", &[]);
    acme.grants = vec![grant("g", "beta", "any", granted)];
    let issuers = vec![IssuerEntry { key: KeyId([2; 32]), regions: vec![label("r")] }];
    let sections = [acme, Section { rules, ..section("beta", &[]) }];
    Policy::new(1, Arc::new(Tenants::new(sections.map(|one| Arc::new(Section { issuers: issuers.clone(), ..one })))))
}

#[test]
fn a_client_needs_a_rule_of_its_own_tenant_to_use_a_grant() {
    let mut rules = AgentRule::closing_rules();
    for access in ["read", "write"] {
        let texts = [
            "own allow ACCESS desk.>",
            "own allow ACCESS $JS.>",
            "own allow ACCESS gamma:desk.>",
            "fleet allow ACCESS acme:desk.{agent}",
            "admin allow ACCESS >",
            "most allow ACCESS >",
            "most deny ACCESS acme:desk.secret",
            "most deny ACCESS desk.fleet",
        ];
        rules.extend(texts.map(|text| rule_of(&text.replace("ACCESS", access))));
    }
    let policy = policy_of_grantee("desk.>", rules);
    let client = |name| principal("beta", "r", name, Role::Tenant);
    for (name, subject, expected) in [
        ("unlisted", "T.acme.live.desk.fleet", Err(Deny::NotInAllowList)),
        ("own", "T.acme.live.desk.fleet", Err(Deny::NotInAllowList)),
        ("fleet", "T.acme.live.desk.fleet", Ok(())),
        ("fleet", "T.acme.live.desk.other", Err(Deny::NotInAllowList)),
        ("fleet", "desk.fleet", Err(Deny::NotInAllowList)),
        ("admin", "T.acme.live.desk.secret", Ok(())),
        ("admin", "T.acme.live.other", Err(Deny::CrossTenant)),
        ("most", "T.acme.live.desk.secret", Err(Deny::DenyList)),
        ("most", "T.acme.live.desk.fleet", Ok(())),
        ("most", "desk.secret", Ok(())),
    ] {
        assert_eq!(write(&policy, &client(name), subject).map(drop), expected, "{name} writes {subject}");
        assert_eq!(read(&policy, &client(name), subject).map(drop), expected, "{name} reads {subject}");
    }
    assert_eq!(read(&policy, &client("most"), "T.acme.*.desk.>"), Err(Deny::DenyList));
    let [acme, beta] = ["acme", "beta"].map(|id| policy.tenants().by_id(id).unwrap());
    assert_eq!(beta.section().check_stored(&client("most"), &filter("*.secret")), Ok(()));

    let granted = Rule::Grant("g".into());
    let reply = |name: &str| policy.check_reply(&client("fleet"), acme, &granted, Class::Live, name.as_bytes());
    assert_eq!([reply("desk.fleet"), reply("desk.other")], [Ok(()), Err(Deny::NotInAllowList)]);

    let open = policy_of_grantee("desk.>", Vec::new());
    assert!(write(&open, &client("unlisted"), "T.acme.live.desk.x").is_ok());
}

#[test]
fn a_rule_or_grant_for_replies_permits_only_one_inbox_at_a_time() {
    let rules = [
        "partner allow read _INBOX.>",
        "partner allow read *.*.*",
        "partner allow read $JS.FC.OWN",
        "monitor allow read >",
        "regional allow read _INBOX.r.>",
    ];
    let policy = policy_of_grantee("_INBOX.>", rules.map(rule_of).to_vec());
    let [partner, monitor, regional, open] =
        ["partner", "monitor", "regional", "open"].map(|name| principal("beta", "r", name, Role::Tenant));
    for inbox in ["_INBOX.x", "_INBOX.x.*", "_INBOX.Zr5Qq3nB8vK1xT7mW2cLd9.>", "_INBOX.r.partner.>"] {
        assert!(read(&policy, &partner, inbox).is_ok(), "{inbox}");
    }
    assert!(read(&policy, &open, "T.acme.*._INBOX.x.*").is_ok());
    for wide in ["_INBOX.>", "_INBOX.*", "_INBOX.*.>", "_INBOX.*.1", "_INBOX.r.>", "_INBOX.r.bob.>", "_INBOX.$grant.>"]
    {
        assert_eq!(read(&policy, &partner, wide), Err(Deny::NotInAllowList), "{wide}");
        assert_eq!(read(&policy, &open, &format!("T.acme.*.{wide}")), Err(Deny::CrossTenant), "{wide}");
        assert!(read(&policy, &monitor, wide).is_ok() && read(&policy, &open, wide).is_ok(), "{wide}");
    }
    assert!(read(&policy, &regional, "_INBOX.r.>").is_ok());

    let [acme, beta] = ["acme", "beta"].map(|id| policy.tenants().by_id(id).unwrap().section());
    assert!(beta.explain_refusal(&partner, false, b"_INBOX.>").unwrap().contains("spans the inboxes"));
    let (stars, reply) = (filter("*.*.*"), RawName::parse(b"_INBOX.x.1").unwrap());
    assert_eq!(beta.check_subscriber(&partner, &stars, reply), Err(Deny::NotInAllowList));
    assert_eq!(acme.check_subscriber(&partner, &stars, reply), Err(Deny::CrossTenant));
    assert_eq!(beta.check_subscriber(&partner, &stars, RawName::parse(b"a.b.c").unwrap()), Ok(()));
    assert_eq!(beta.check_subscriber(&partner, &filter("_INBOX.x.*"), reply), Ok(()));
    assert_eq!([&monitor, &open].map(|client| beta.check_subscriber(client, &stars, reply)), [Ok(()); 2]);
}
