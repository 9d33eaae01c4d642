//! Bundles of the operator and of the re-signer that follow one another.

use std::sync::Arc;

use bytes::Bytes;

use super::tests::head_for;
use super::*;
use crate::fixtures::{filter, label, node, section, tenant};
use crate::limits::{BUNDLE_VERSION_STEP as STEP, TENANT_CHANGES_MS_MIN};

/// Returns a piece with a digest that differs for different contents.
fn piece(section: Section) -> EncodedSection {
    use std::hash::{DefaultHasher, Hash, Hasher};
    let mut hasher = DefaultHasher::new();
    format!("{section:?}").hash(&mut hasher);
    let mut digest = [0; 32];
    digest[..8].copy_from_slice(&hasher.finish().to_le_bytes());
    EncodedSection { section: Arc::new(section), digest, bytes: Bytes::new() }
}

fn bundle(version: u64, sections: &[Section]) -> Bundle {
    let pieces: Vec<_> = sections.iter().cloned().map(piece).collect();
    let mut head = Head { version, ..head_for(&[]) };
    head.set_sections(pieces.iter().map(|piece| (piece.digest, &*piece.section)));
    Bundle::assemble(head, pieces.into_iter().map(|piece| (piece.digest, piece.section)).collect()).unwrap()
}

fn administered() -> Section {
    Section { administrators: Administrators { agents: vec![node("ra/boss")], revision: 0 }, ..section("acme", &[]) }
}

fn revoking(agent: &str, before: i64) -> Revocation {
    Revocation::IssuedBefore { region: label("ra"), agent: Some(label(agent)), before: UnixTime(before) }
}

/// Returns the section after a change by its administrator.
fn changed(section: &Section) -> Section {
    let rule = AgentRule {
        region: None,
        agent: None,
        deny: true,
        write: true,
        filter: filter("secret"),
        fleet: Default::default(),
    };
    let part = TenantPart { rules: vec![rule], revocations: vec![revoking("thief", 5)], ..TenantPart::default() };
    section.with_part(part, section.administrators.revision + 1)
}

#[test]
fn the_operators_versions_leave_room_for_renewals_whatever_the_clock_shows() {
    assert_eq!(operator_version(None, 0, UnixTime(0)), Some(1));
    for now in [i64::MIN, 0, i64::MAX].map(UnixTime) {
        let next = |last: u64, above: u64| operator_version(Some(&bundle(last, &[])), above, now);
        assert_eq!(next(1, 0), Some(STEP));
        assert_eq!(next(37, 0), Some(STEP), "after a release that counted by one");
        assert_eq!(next(STEP, 0), Some(2 * STEP));
        assert_eq!(next(1, 3 * STEP + 7), Some(4 * STEP));
        assert_eq!(next(1, STEP - 1), Some(2 * STEP), "the renewal of that version would be a whole step");
        assert_eq!(next(1, u64::MAX - STEP / 2), None);
    }
    assert!([1, STEP, 2 * STEP].into_iter().all(is_operator_version));
    assert!(![2, STEP + 1].into_iter().any(is_operator_version));
}

#[test]
fn the_operators_version_is_above_all_that_busy_administrators_can_cause() {
    let last = bundle(STEP, &[administered()]);
    for days in [-400, 0, 11, 12, 30, 3650] {
        let seconds = days * 86_400;
        let signed = u64::try_from(seconds).unwrap_or(0) * 1000 / TENANT_CHANGES_MS_MIN;
        let next = operator_version(Some(&last), 0, UnixTime(last.head().issued.0 + seconds)).unwrap();
        assert!(next >= STEP + signed + STEP / 2 && is_operator_version(next), "{days}: {next}");
    }
}

#[test]
fn changes_of_administrators_return_into_the_operators_section() {
    let mut changes = TenantChanges::default();
    let in_force = bundle(2, &[changed(&administered())]);
    changes.record(&in_force);
    assert_eq!(changes.restored(&in_force), []);

    let planned = Section { weight: 9, revocations: vec![revoking("alice", 7)], ..administered() };
    let applied = bundle(STEP, std::slice::from_ref(&planned));
    changes.record(&applied);
    assert_eq!(changes.tenants_lacking_changes(&applied).collect::<Vec<_>>(), [&tenant("acme")]);
    let [Restored { base, section }] = &changes.restored(&applied)[..] else { panic!("one section") };
    assert_eq!(Some(*base), applied.section_digest("acme"));
    assert_eq!((section.weight, section.rules.len(), section.administrators.revision), (9, 1, 1));
    assert_eq!(section.revocations, [revoking("alice", 7), revoking("thief", 5)]);

    let amended = bundle(STEP + 1, std::slice::from_ref(section));
    changes.record(&amended);
    assert_eq!(changes.tenants_lacking_changes(&amended).count(), 0);
    assert_eq!(amended.not_in_force(applied.head(), &[piece(planned)]), None, "the operator's file is in force");
}

#[test]
fn changes_end_with_the_administrators_or_the_tenant() {
    for between in [vec![section("acme", &[])], Vec::new()] {
        let mut changes = TenantChanges::default();
        changes.record(&bundle(2, &[changed(&administered())]));
        changes.record(&bundle(STEP, &between));
        let again = bundle(2 * STEP, &[administered()]);
        changes.record(&again);
        assert_eq!(changes.tenants_lacking_changes(&again).count(), 0);
    }
}

#[test]
fn changes_outlast_a_new_id_whose_head_comes_first() {
    let mut changes = TenantChanges::default();
    changes.record(&bundle(2, &[changed(&administered())]));
    let mut planned = administered();
    planned.nonce[LINEAGE_BYTES] ^= 1;
    let applied = bundle(STEP, &[planned.clone()]);
    changes.record(&Bundle::assemble(applied.head().clone(), Vec::<(_, Section)>::new()).unwrap());
    changes.record(&applied);
    let [Restored { section, .. }] = &changes.restored(&applied)[..] else { panic!("one section") };
    assert_eq!(*section, changed(&planned));
}

#[test]
fn unknown_extensions_outlast_changes_of_administrators() {
    let extensions = vec![Extension { kind: 999, critical: false, bytes: vec![1, 2] }];
    let planned = Section { extensions: extensions.clone(), ..administered() };
    assert_eq!(changed(&planned).extensions, extensions);

    let mut changes = TenantChanges::default();
    changes.record(&bundle(2, &[changed(&administered())]));
    let applied = bundle(STEP, &[planned]);
    changes.record(&applied);
    assert_eq!(changes.restored(&applied)[0].section.extensions, extensions);
}

#[test]
fn an_older_bundle_is_compared_by_its_contents() {
    let revokes = |revocations: &[Revocation]| Section { revocations: revocations.to_vec(), ..section("acme", &[]) };
    let in_force = bundle(5, &[revokes(&[revoking("alice", 7)])]);
    let lacks = |sections: &[Section]| {
        let pieces: Vec<_> = sections.iter().cloned().map(piece).collect();
        in_force.not_in_force(bundle(2, sections).head(), &pieces).map(|lacking| lacking.revocations)
    };
    assert_eq!(lacks(&[revokes(&[revoking("alice", 7)])]), None);
    assert_eq!(lacks(&[revokes(&[revoking("alice", 6)])]), Some(0), "the later date includes the earlier one");
    assert_eq!(lacks(&[revokes(&[revoking("alice", 8), revoking("bob", 1)])]), Some(2));
    assert_eq!(lacks(&[]), Some(0), "the older one removes the tenant");
}

fn granting(section: &Section, receivers: &[&str]) -> Section {
    let grant = |to: &&str| Grant {
        name: label(to),
        tenant: tenant(to),
        access: GrantAccess::Request,
        filter: filter("quote"),
        expires: None,
    };
    let part = TenantPart { grants: receivers.iter().map(grant).collect(), ..TenantPart::default() };
    section.with_part(part, section.administrators.revision + 1)
}

/// Returns the operator's section after a tenant was removed at this time, and added again.
fn with_successor(name: &str, removed: i64) -> Section {
    let mut section = administered();
    section.set_successors(&[(tenant(name), UnixTime(removed))].into());
    section
}

#[test]
fn a_grant_returns_only_for_the_tenant_that_it_was_given_to() {
    let receivers = |given_in: &Section, planned: Section| {
        let mut changes = TenantChanges::default();
        changes.record(&bundle(2, &[granting(given_in, &["c1", "c2"])]));
        let applied = bundle(STEP, &[planned]);
        changes.record(&applied);
        let grants = changes.restored(&applied).remove(0).section.grants;
        grants.iter().map(|grant| grant.tenant.to_string()).collect::<Vec<_>>()
    };
    assert_eq!(receivers(&administered(), with_successor("c1", 50)), ["c2"]);
    assert_eq!(receivers(&with_successor("c1", 50), with_successor("c1", 50)), ["c1", "c2"]);
    assert_eq!(receivers(&with_successor("c1", 50), with_successor("c1", 40)), ["c2"], "whatever the clock shows");
}

#[test]
fn a_successor_gets_no_changes_of_its_predecessor_even_if_the_removal_was_missed() {
    let mut changes = TenantChanges::default();
    changes.record(&bundle(2, &[changed(&administered())]));
    let again = bundle(2 * STEP, &[with_successor("acme", 50)]);
    changes.record(&again);
    assert_eq!(changes.tenants_lacking_changes(&again).count(), 0);
}
