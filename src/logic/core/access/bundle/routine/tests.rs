use super::*;
use crate::access::bundle::{Head, IssuerEntry, TenantChange};
use crate::access::identity::{KeyId, Principal, Role};
use crate::fixtures::{label, node, principal, section, tenant};
use crate::time::UnixTime;

const DIGEST: [u8; 32] = [1; 32];

/// Returns a revocation in the region `r`: of one client, or of all if the name is empty.
fn revoked(agent: &str, before: i64) -> Revocation {
    let agent = if agent.is_empty() { None } else { Some(label(agent)) };
    Revocation::IssuedBefore { region: label("r"), agent, before: UnixTime(before) }
}

fn acme(revocations: &[(Revocation, Occasion)]) -> Section {
    let mut acme = section("acme", &[]);
    acme.administrators.agents = vec![node("r/alice")];
    acme.issuers = vec![IssuerEntry { key: KeyId([2; 32]), regions: vec![label("r")] }];
    for (revocation, occasion) in revocations {
        acme.add_revocations([(revocation, *occasion)]);
    }
    acme
}

fn bundle(acme: Section) -> Bundle {
    let mut head = Head::empty(label("demo"), UnixTime(0), UnixTime(2_000));
    head.roots = vec![KeyId([1; 32])];
    head.set_sections([(DIGEST, &acme)]);
    Bundle::assemble(head, vec![(DIGEST, acme)]).unwrap()
}

/// Returns the standing of a certificate of `r/press` from the time 5.
fn standing(acme: Section) -> Standing {
    let press = Principal::announced(tenant("acme"), Some(label("r")), Some(label("press")));
    bundle(acme).standing(&Credential::decode(&Credential::encode(&press), UnixTime(5)).unwrap())
}

#[test]
fn a_theft_overrides_a_routine_revocation_in_either_order() {
    use Occasion::{Routine, Theft};
    assert_eq!(standing(acme(&[(revoked("other", 9), Routine), (revoked("press", 5), Theft)])), Standing::Valid);
    assert_eq!(standing(acme(&[(revoked("press", 9), Theft)])), Standing::Stolen);
    assert_eq!(standing(acme(&[(revoked("press", 5), Theft), (revoked("press", 9), Routine)])), Standing::Replaced);
    assert_eq!(standing(acme(&[(revoked("", 9), Routine)])), Standing::RegionClosed);
    let without_region = Section { issuers: Vec::new(), ..acme(&[(revoked("press", 9), Routine)]) };
    assert_eq!(standing(without_region), Standing::RegionClosed);

    for routine in [revoked("press", 9), revoked("", 9)] {
        for before in [8, 9, 10] {
            let mut both = [(routine.clone(), Routine), (revoked("press", before), Theft)];
            assert_eq!(standing(acme(&both)), Standing::Stolen, "{both:?}");
            both.reverse();
            assert_eq!(standing(acme(&both)), Standing::Stolen, "{both:?}");
        }
    }
}

#[test]
fn occasions_survive_a_merge_and_need_no_extension_without_a_routine_one() {
    let occasion = |number: i64| if number % 3 == 0 { Occasion::Routine } else { Occasion::Theft };
    let all = Vec::from_iter((1..20).map(|number| (revoked("press", number), occasion(number))));
    let listed = acme(&all);
    assert_eq!(listed.extension(ROUTINE_REVOCATIONS), Some(&[0b0010_0100, 0b0100_1001, 0b10][..]));
    assert!(listed.critical_types().is_empty());
    assert_eq!(acme(&all[..4]).with_part_of(&listed, listed.part()), listed);
    assert!(acme(&all[..2]).extensions.is_empty());
}

#[test]
fn an_administrator_marks_only_its_new_revocations_as_routine() {
    let change = |held: &Section, added: &[Revocation]| {
        let mut part = held.part();
        part.revocations.extend_from_slice(added);
        let alice = principal("acme", "r", "alice", Role::Tenant);
        bundle(held.clone())
            .section_after_change(&alice, &TenantChange { base: DIGEST, part }, &[], UnixTime(9))
            .unwrap()
    };
    let replacement = [revoked("press", 9), Revocation::routine_mark()];
    let replaced = change(&acme(&[]), &replacement);
    assert_eq!(replaced.revocations, [revoked("press", 9)]);
    assert_eq!(standing(change(&replaced, &[revoked("other", 9)])), Standing::Replaced);
    assert!(bundle(replaced.clone()).is_revoked_routinely(&tenant("acme"), &node("r/press")));

    let stolen = change(&replaced, &[revoked("press", 10)]);
    assert!(!bundle(stolen.clone()).is_revoked_routinely(&tenant("acme"), &node("r/press")));
    assert_eq!(standing(change(&stolen, &[Revocation::routine_mark()])), Standing::Stolen);
}
