//! Tests of the translation, and of the policy in each naming mode.

use std::sync::Arc;

use proptest::prelude::*;

use super::*;
use crate::access::identity::Role;
use crate::access::sink::Sink;
use crate::fixtures::{grant, label, principal, section};
use crate::name::Destination;
use crate::policy::{Policy, Read, Rule, Write};
use crate::tenant::Tenants;

fn naming(mode: NamingMode) -> Naming {
    let regions = ["region-a", "region-b", "a", "a_b"].map(label);
    Naming::new(mode, ["global.event".to_owned()], regions)
}

fn policy(mode: NamingMode) -> Policy {
    let mut beta = section("beta", &[]);
    beta.grants = vec![grant("sink", "acme", "write", "beta.public")];
    let sections = [section("acme", &[]), beta, section("root", &[]), section(TenantId::SHARED, &[])];
    Policy::new(1, Arc::new(Tenants::new(sections.map(Arc::new)))).with_naming(naming(mode))
}

/// Publishes as the client wrote it. Returns the qualified name.
fn write(policy: &Policy, who: &Arc<Principal>, text: &str) -> Result<String, Deny> {
    let translated = policy.translate(who, Some(Class::Live), text.as_bytes())?;
    let destination = Destination::qualify(who.tenant(), Class::Live, &translated.text)?;
    Ok(policy.authorize(who, Write(destination))?.object().0.to_string())
}

/// Subscribes as the client wrote it. Returns the qualified filter and the form of names.
fn read(policy: &Policy, who: &Arc<Principal>, text: &str) -> Result<(String, NameForm), Deny> {
    let filter = policy.translate(who, None, text.as_bytes())?.filter(who.tenant())?;
    let permit = policy.authorize(who, Read(filter))?;
    Ok((permit.object().0.to_string(), permit.object().0.form()))
}

fn alice() -> Arc<Principal> {
    principal("acme", "region-a", "alice", Role::Tenant)
}

const MODES: [NamingMode; 4] = [NamingMode::Namespaced, NamingMode::Flat, NamingMode::Transition, NamingMode::Strict];

#[test]
fn a_flat_fabric_has_the_rules_of_cresco() {
    let policy = policy(NamingMode::Flat);
    let alice = alice();
    let ok = |name: &str| Ok(format!("T.acme.live.{name}"));
    assert_eq!(write(&policy, &alice, "acme"), ok("acme"));
    assert_eq!(write(&policy, &alice, "acme.orders.new"), ok("acme.orders.new"));
    assert_eq!(write(&policy, &alice, "region-a_alice"), ok("inbox.region-a.alice"));
    assert_eq!(write(&policy, &alice, "region-a_bob"), ok("inbox.region-a.bob"));
    assert_eq!(write(&policy, &alice, "_INBOX.x"), ok("_INBOX.x"));
    for outside in ["region-b_bob", "orders", "acmes.x", "beta.x", "nobody.x", "inbox.region-a.alice.x"] {
        assert_eq!(write(&policy, &alice, outside), Err(Deny::OutsideTenant), "{outside}");
    }
    assert_eq!(write(&policy, &alice, "T.acme.live.orders"), ok("orders"), "with its tenant, as in Cresco");
    assert_eq!(read(&policy, &alice, "T.acme.>"), Ok(("T.acme.*.>".into(), NameForm::Qualified)));
    let flat = |name: &str| Ok((format!("T.acme.*.{name}"), NameForm::Flat));
    assert_eq!(read(&policy, &alice, "acme.>"), flat("acme.>"));
    assert_eq!(read(&policy, &alice, "region-a_alice"), flat("inbox.region-a.alice"));
    assert_eq!(read(&policy, &alice, "region-a_bob"), Err(Deny::InboxOwner));
    assert_eq!(Deny::InboxOwner.text("acme"), "read of peer inbox in region denied");
    for outside in [">", "*", "*.orders", "region-b_bob", "inbox.>", "beta.>", "nobody.>"] {
        assert_eq!(read(&policy, &alice, outside), Err(Deny::OutsideTenant), "{outside}");
    }
    assert_eq!(Deny::OutsideTenant.text("acme"), "outside tenant 'acme' namespace");
}

#[test]
fn transition_maps_flat_names_to_the_namespaced_ones_of_the_caller() {
    let policy = policy(NamingMode::Transition);
    let alice = alice();
    for name in ["region-a_bob", "inbox.region-a.bob", "T.acme.region-a_bob", "T.acme.live.inbox.region-a.bob"] {
        assert_eq!(write(&policy, &alice, name), Ok("T.acme.live.inbox.region-a.bob".into()), "{name}");
    }
    assert_eq!(write(&policy, &alice, "T.acme.orders"), Ok("T.acme.live.orders".into()));
    assert_eq!(write(&policy, &alice, "T.acme.bulk.orders"), Ok("T.acme.bulk.orders".into()));
    for unchanged in ["orders.new", "beta.x", "region-c_bob", "region-a_", "region-a_bob.x", "_INBOX.region-a_bob"] {
        assert_eq!(write(&policy, &alice, unchanged), Ok(format!("T.acme.live.{unchanged}")));
        assert_eq!(read(&policy, &alice, unchanged), Ok((format!("T.acme.*.{unchanged}"), NameForm::Raw)));
    }
    assert_eq!(
        read(&policy, &alice, "T.acme.agent.event").unwrap(),
        ("T.acme.*.agent.event".into(), NameForm::Classless)
    );
    assert_eq!(write(&policy, &alice, "T.beta.orders"), Err(Deny::CrossTenant));
    assert_eq!(write(&policy, &alice, "T.nobody.orders"), Err(Deny::CrossTenant));
}

#[test]
fn strict_mode_refuses_the_names_that_transition_maps() {
    let policy = policy(NamingMode::Strict);
    let alice = alice();
    for flat in ["region-a_bob", "region-a_alice", "beta.public"] {
        assert_eq!(write(&policy, &alice, flat), Err(Deny::FlatName), "{flat}");
    }
    assert_eq!(read(&policy, &alice, "region-a_alice"), Err(Deny::FlatName));
    assert_eq!(write(&policy, &alice, "T.acme.orders"), Err(Deny::FlatName));
    for name in ["orders.new", "inbox.region-a.bob", "acme.orders", "beta.x"] {
        assert_eq!(write(&policy, &alice, name), Ok(format!("T.acme.live.{name}")));
    }
}

#[test]
fn a_flat_name_with_two_meanings_is_refused() {
    for mode in [NamingMode::Flat, NamingMode::Transition, NamingMode::Strict] {
        let policy = policy(mode);
        assert_eq!(write(&policy, &alice(), "a_b_c"), Err(Deny::AmbiguousFlatName));
        assert_eq!(read(&policy, &alice(), "a_b_c"), Err(Deny::AmbiguousFlatName));
    }
    assert_eq!(write(&policy(NamingMode::Namespaced), &alice(), "a_b_c"), Ok("T.acme.live.a_b_c".into()));
}

#[test]
fn a_flat_name_reaches_another_tenant_only_with_a_right() {
    let alice = alice();
    let root = principal("root", "region-a", "root", Role::Superuser);
    for mode in [NamingMode::Flat, NamingMode::Transition] {
        let policy = policy(mode);
        assert_eq!(write(&policy, &alice, "beta.public"), Ok("T.beta.live.beta.public".into()));
        assert_eq!(write(&policy, &root, "beta.x"), Ok("T.beta.live.beta.x".into()));
        assert_eq!(read(&policy, &root, "beta.>"), Ok(("T.beta.*.beta.>".into(), NameForm::Flat)));
    }
    for mode in MODES {
        let filter = read(&policy(mode), &root, "*.x").map(|(filter, _)| filter);
        assert_eq!(filter, Ok("T.root.*.*.x".into()), "{mode:?}: a wildcard is no tenant");
    }
}

#[test]
fn a_sink_with_a_flat_name_is_for_the_tenant_in_this_name() {
    let policy = policy(NamingMode::Flat).with_sinks(vec![Sink::parse("acme->beta.in.*").unwrap()]);
    assert_eq!(write(&policy, &alice(), "beta.in.x"), Ok("T.beta.live.beta.in.x".into()));
    assert_eq!(write(&policy, &alice(), "T.root.live.beta.in.x"), Err(Deny::CrossTenant));
}

#[test]
fn all_tenants_share_the_listed_names_in_every_mode() {
    let bob = principal("beta", "region-a", "bob", Role::Tenant);
    for mode in MODES {
        let policy = policy(mode);
        for who in [&alice(), &bob] {
            for name in ["global.event", "global.event.3"] {
                assert_eq!(write(&policy, who, name), Ok(format!("T.tn-shared.live.{name}")));
            }
            let shared = Ok(("T.tn-shared.*.global.event.>".to_owned(), NameForm::Raw));
            assert_eq!(read(&policy, who, "global.event.>"), shared);
            assert_eq!(read(&policy, who, "T.tn-shared.>"), Err(Deny::CrossTenant));
            assert_eq!(write(&policy, who, "T.tn-shared.live.other"), Err(Deny::CrossTenant));
        }
        let text = policy.translate(&bob, Some(Class::Ctrl), b"global.event").unwrap().text;
        let destination = Destination::qualify(bob.tenant(), Class::Ctrl, &text).unwrap();
        assert_eq!(policy.authorize(&bob, Write(destination)).unwrap_err(), Deny::SharedClass);
        assert_ne!(write(&policy, &bob, "global.events"), Ok("T.tn-shared.live.global.events".into()));
    }
}

#[test]
fn names_with_an_owner_cannot_be_shared() {
    let shared = ["global.event", "acme", "beta.x", "region-a_alice.x", "a_b_c", "region-c_alice"].map(str::to_owned);
    let mut naming = Naming::new(NamingMode::Flat, shared, ["region-a", "a", "a_b"].map(label));
    assert_eq!(
        naming.remove_owned_shared_names(|id| ["acme", "beta"].contains(&id)),
        ["a_b_c", "acme", "beta.x", "region-a_alice.x"]
    );
    assert!(naming.shares("global.event") && naming.shares("region-c_alice") && !naming.shares("acme"));
}

#[test]
fn a_responder_cannot_be_sent_to_a_name_that_the_sender_may_not_write() {
    let flat = policy(NamingMode::Flat);
    let alice = alice();
    let own = Arc::clone(flat.tenants().by_id("acme").unwrap());
    let check = |rule: &Rule, reply: &str| flat.check_reply(&alice, &own, rule, Class::Live, reply.as_bytes());
    for good in ["region-a_alice", "region-a_bob", "acme.answers", "_INBOX.1", "global.event"] {
        assert_eq!(check(&Rule::Own, good), Ok(()), "{good}");
    }
    assert_eq!(check(&Rule::Own, "orders"), Err(Deny::OutsideTenant));
    let root = principal("root", "region-a", "root", Role::Superuser);
    let tenants = flat.tenants();
    assert_eq!(write(&flat, &root, "orders"), Ok("T.root.live.orders".into()));
    let of_root = flat.check_reply(&root, tenants.by_id("root").unwrap(), &Rule::Own, Class::Live, b"orders");
    assert_eq!(of_root, Ok(()), "a superuser may write there");
    assert_eq!(check(&Rule::Own, "T.acme.live.x"), Err(Deny::CrossTenant));
    assert_eq!(check(&Rule::Shared, "global.event.answers"), Ok(()));
    assert_eq!(check(&Rule::Shared, "_INBOX.1"), Err(Deny::CrossTenant), "another tenant would answer to its own");
}

#[test]
fn subscriptions_with_mapped_names_end_with_the_mapping() {
    let alice = alice();
    let flat = policy(NamingMode::Flat);
    let subscribe = |text: &str| flat.translate(&alice, None, text.as_bytes()).unwrap().filter(alice.tenant()).unwrap();
    let inbox = subscribe("region-a_alice");
    let orders = subscribe("acme.orders");
    for (mode, result) in [
        (NamingMode::Transition, Ok(())),
        (NamingMode::Strict, Err(Deny::FlatName)),
        (NamingMode::Namespaced, Err(Deny::FlatNameUnmapped)),
    ] {
        let later = policy(mode);
        assert_eq!(later.authorize(&alice, Read(inbox.clone())).map(drop), result);
        assert_eq!(later.authorize(&alice, Read(orders.clone())).map(drop), Ok(()));
    }
}

proptest! {
    /// Whatever a client writes in whatever mode, it stays in its own tenant or is shared.
    #[test]
    fn no_name_leaves_the_tenant(mode in 0..4usize, text in "(T\\.)?(acme|beta|root|tn-shared|global|region-a|\\*|>|live|event|_|\\.|x){1,8}") {
        let policy = policy(MODES[mode]);
        let alice = alice();
        if let Ok(name) = write(&policy, &alice, &text) {
            let is_granted = name == "T.beta.live.beta.public";
            prop_assert!(name.starts_with("T.acme.") || name.starts_with("T.tn-shared.live.global.event") || is_granted);
        }
        if let Ok((filter, _)) = read(&policy, &alice, &text) {
            prop_assert!(filter.starts_with("T.acme.") || filter.starts_with("T.tn-shared.*.global.event"));
        }
    }

    /// A client reads the name that it wrote.
    #[test]
    fn flat_names_stay_the_same(text in "(acme(\\.[a-z_]{1,5}){0,3}|region-a_[a-z]{1,5})") {
let policy = policy(NamingMode::Flat);
let alice = alice();
        let qualified = write(&policy, &alice, &text).unwrap();
        prop_assert_eq!(Destination::parse(qualified.as_bytes()).unwrap().text(NameForm::Flat), text);
    }
}

proptest! {
    #[test]
    fn a_name_of_streams_is_recognised_in_every_spelling(
        text in r"(T\.)?((acme|beta|ctrl|live|a_b|global|event|T|\$JS)\.){0,3}(\$JS\.)?(FC\.CREDIT|API\.INFO|x)",
    ) {
        let alice = alice();
        for mode in MODES {
            let Ok(translated) = policy(mode).translate(&alice, Some(Class::Live), text.as_bytes()) else { continue };
            let Ok(destination) = Destination::qualify(alice.tenant(), Class::Live, &translated.text) else { continue };
            let parsed = destination.raw().as_str().as_bytes();
            let written = written_raw(text.as_bytes());
            if parsed.starts_with(b"$JS.") || written.starts_with(b"$JS.") {
                prop_assert_eq!(parsed, written, "{:?}", mode);
            }
        }
    }
}

#[test]
fn no_spelling_lets_a_client_write_the_names_of_its_broker() {
    for mode in MODES {
        let maps = matches!(mode, NamingMode::Flat | NamingMode::Transition);
        let starts = ["", "T.acme.ctrl.", "T.acme.live."].into_iter().chain(maps.then_some("T.acme."));
        for start in starts {
            for name in ["$JS.FC.CREDIT", "$JS.FC.LISTEN", "$JS.FC.LEAVE"] {
                let text = format!("{start}{name}");
                assert_eq!(write(&policy(mode), &alice(), &text), Err(Deny::HomeOnly), "{text} in {mode:?}");
            }
            assert!(write(&policy(mode), &alice(), &format!("{start}$JS.FC.CREDIT.consumer.token")).is_ok());
        }
    }
}
