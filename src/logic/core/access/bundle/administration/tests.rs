use std::sync::Arc;

use super::*;
use crate::access::bundle::{Head, IssuerEntry};
use crate::access::identity::KeyId;
use crate::fixtures::{filter, grant, label, node, principal, section};

const NOW: UnixTime = UnixTime(1_000);
const DIGEST: SectionDigest = [1; 32];

/// Returns a bundle in which `r/alice` is the administrator of `acme`.
fn bundle(change: impl FnOnce(&mut Section)) -> Bundle {
    let mut acme = section("acme", &[]);
    acme.administrators.agents = vec![node("r/alice")];
    acme.issuers = vec![IssuerEntry { key: KeyId([2; 32]), regions: vec![label("r")] }];
    change(&mut acme);
    let mut head = Head::empty(label("demo"), UnixTime(0), UnixTime(2_000));
    head.roots = vec![KeyId([1; 32])];
    head.set_sections([(DIGEST, &acme)]);
    Bundle::assemble(head, vec![(DIGEST, acme)]).unwrap()
}

fn alice() -> Arc<Principal> {
    principal("acme", "r", "alice", Role::Tenant)
}

fn rule(deny: bool, write: bool, names: &str) -> AgentRule {
    AgentRule { region: None, agent: None, deny, write, filter: filter(names), fleet: Default::default() }
}

fn revoked(agent: &str, before: i64) -> Revocation {
    Revocation::IssuedBefore { region: label("r"), agent: Some(label(agent)), before: UnixTime(before) }
}

fn changed(bundle: &Bundle, base: SectionDigest, part: TenantPart) -> Result<Section, TenantRefusal> {
    bundle.section_after_change(&alice(), &TenantChange { base, part }, &[], NOW)
}

#[test]
fn only_a_named_administrator_of_the_tenant_is_heard_and_only_in_time() {
    let bundle = bundle(|_| {});
    let check = |sender: &Principal, at| {
        TenantRequest { at: UnixTime(at), change: None }.check(bundle.section("acme").unwrap(), sender, NOW)
    };
    assert_eq!(check(&alice(), 1_000), Ok(()));
    assert_eq!(check(&principal("acme", "r", "alice", Role::Superuser), 700), Ok(()));
    for (id, region, agent) in
        [("acme", "r", "bob"), ("acme", "s", "alice"), ("other", "r", "alice"), ("acme", "r", "")]
    {
        let sender = principal(id, region, agent, Role::Tenant);
        assert_eq!(check(&sender, 1_000), Err(TenantRefusal::NotAdministrator), "{id} {region}/{agent}");
    }
    for at in [699, 1_301, i64::MIN, i64::MAX] {
        assert_eq!(check(&alice(), at), Err(TenantRefusal::Time(UnixTime(at))));
    }
}

#[test]
fn a_change_replaces_the_tenants_part_and_nothing_else() {
    let old = revoked("bob", 5);
    let bundle = bundle(|acme| {
        acme.weight = 7;
        acme.administrators.revision = 4;
        acme.revocations = vec![old.clone()];
        acme.rules = vec![rule(true, true, "old")];
        acme.streams = Some(crate::access::bundle::StreamTerms::new(node("r/n")));
    });
    let part = TenantPart {
        grants: vec![grant("z", "other", "read", "z"), grant("a", "nobody", "any", "a.>")],
        rules: vec![rule(true, true, "b"), rule(true, true, "a"), rule(true, true, "b")],
        owner_only_replies: true,
        revocations: vec![revoked("carl", 1_000)],
    };
    let new = changed(&bundle, DIGEST, part.clone()).unwrap();
    let expected = Section {
        grants: part.grants.iter().rev().cloned().collect(),
        rules: vec![rule(true, true, "a"), rule(true, true, "b")],
        owner_only_replies: true,
        revocations: vec![old, revoked("carl", 1_000)],
        administrators: Administrators { agents: vec![node("r/alice")], revision: 5 + (18 << 32) },
        ..bundle.section("acme").unwrap().clone()
    };
    assert_eq!(new, expected);
    assert_eq!(expected.with_part(expected.part(), expected.administrators.revision), expected);
}

#[test]
fn a_change_of_another_version_is_refused() {
    assert_eq!(changed(&bundle(|_| {}), [2; 32], TenantPart::default()), Err(TenantRefusal::Outdated));
}

#[test]
fn a_change_cannot_break_the_section_or_revoke_the_future() {
    let bundle = bundle(|acme| acme.revocations = vec![revoked("x", i64::MAX)]);
    let refused = |part| changed(&bundle, DIGEST, part).unwrap_err();
    let own = TenantPart { grants: vec![grant("own", "acme", "read", "a")], ..TenantPart::default() };
    assert!(matches!(refused(own), TenantRefusal::Contents(BundleError::GrantToSelf(..))));
    let future = TenantPart { revocations: vec![revoked("bob", 1_301)], ..TenantPart::default() };
    assert_eq!(refused(future), TenantRefusal::Future(UnixTime(1_301)));
    let known = TenantPart { revocations: vec![revoked("x", i64::MAX)], ..TenantPart::default() };
    assert!(changed(&bundle, DIGEST, known).is_ok(), "the operator has revoked it");
}

#[test]
fn only_new_revocations_that_reach_the_time_of_their_request_mean_all_certificates() {
    let bundle = bundle(|acme| acme.revocations = vec![revoked("x", i64::MAX)]);
    let revocations = vec![revoked("x", i64::MAX), revoked("old", 900), revoked("bob", 1_001), revoked("bob", 1_002)];
    let change = TenantChange { base: DIGEST, part: TenantPart { revocations, ..TenantPart::default() } };
    let request = TenantRequest { at: NOW, change: Some(change.clone()) };
    assert_eq!(request.revocations_until_now(bundle.section("acme").unwrap()), [revoked("bob", 1_001)]);

    let further = revoked("bob", 99_999);
    let section = bundle.section_after_change(&alice(), &change, std::slice::from_ref(&further), NOW).unwrap();
    assert!(section.revocations.contains(&further));
}

#[test]
fn invented_regions_are_not_searched_and_many_names_are_charged() {
    let bundle = bundle(|_| {});
    let section = bundle.section("acme").unwrap();
    let judge = |count: usize, region: fn(usize) -> String, agent: fn(usize) -> Option<String>| {
        let revocation = |number| Revocation::IssuedBefore {
            region: label(&region(number)),
            agent: agent(number).map(|agent| label(&agent)),
            before: NOW,
        };
        let part = TenantPart { revocations: (0..count).map(revocation).collect(), ..TenantPart::default() };
        let request = TenantRequest { at: NOW, change: Some(TenantChange { base: DIGEST, part }) };
        (request.revocations_until_now(section).len(), request.is_costly(section))
    };
    let (invented, own) = (|number| format!("r{number}"), |_| "r".to_owned());
    let named = |number| Some(format!("a{number}"));
    assert_eq!(judge(6_000, invented, |_| None), (0, true));
    assert_eq!(judge(6_000, invented, named), (0, true));
    assert_eq!(judge(101, own, named), (101, true));
    assert_eq!(judge(100, own, named), (100, false));
    assert_eq!(judge(1, own, |_| None), (1, true));
}

#[test]
fn administrators_cannot_lock_themselves_out() {
    let bundle = bundle(|_| {});
    let part = |rules: &[AgentRule], owner_only_replies| {
        let part = TenantPart { rules: rules.to_vec(), owner_only_replies, ..TenantPart::default() };
        changed(&bundle, DIGEST, part).map(drop)
    };
    let locked = |replies: &str| Err(TenantRefusal::LockOut(replies.to_owned()));
    assert_eq!(part(&[rule(true, true, "inbox.>")], false), locked("_INBOX.>"));
    assert_eq!(part(&[rule(false, true, "orders.>")], false), locked("_INBOX.>"));
    assert_eq!(part(&[rule(true, false, "_INBOX.>")], true), locked("_INBOX.r.alice.>"));
    assert_eq!(part(&[rule(false, false, "_INBOX.r.alice.>")], false), locked("_INBOX.>"));
    assert_eq!(part(&[rule(false, false, "_INBOX.r.alice.>")], true), Ok(()));
    assert_eq!(part(&[rule(true, true, "orders.>"), rule(true, false, "a")], false), Ok(()));
}

#[test]
fn a_shortened_answer_counts_the_rest_and_comes_back_without_loss() {
    let serial =
        |number: u16| Revocation::Serial { issuer: KeyId([2; 32]), serial: (number + 256).to_be_bytes().into() };
    let all: Vec<_> = std::iter::once(revoked("bob", 5)).chain((0..1_000).map(serial)).collect();
    let bundle = bundle(|acme| acme.revocations.clone_from(&all));
    let section = bundle.section("acme").unwrap();
    assert_eq!(section.revocations_within(40_000), all);

    let part = TenantPart { revocations: section.revocations_within(1_000), ..section.rules_part() };
    let mut answer = TenantAnswer { version: 1, digest: DIGEST, part };
    assert_eq!((answer.revocations().count(), answer.left_out()), (26, 975));
    assert!(answer.part.revocations.contains(&revoked("bob", 5)), "names come first");
    answer.part.revocations.extend([revoked("carl", 7), revoked("carl", 7)]);
    let new = changed(&bundle, DIGEST, answer.part).unwrap();
    assert_eq!(new.revocations, [all, vec![revoked("carl", 7)]].concat());
    assert_eq!(new.administrators.revocation_bytes(), 18, "only their own revocation counts");
}
