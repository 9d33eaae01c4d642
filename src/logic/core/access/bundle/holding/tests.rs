use super::*;
use crate::access::bundle::tests::head_for;
use crate::fixtures::{label, section};

const DAY: i64 = BUNDLE_AWAIT_SECONDS_MAX;
const NOW: UnixTime = UnixTime(1_000);

fn piece(tenant: &str, edges: &[&str], mark: u8) -> EncodedSection {
    let mut digest = [mark; 32];
    digest.iter_mut().zip(tenant.bytes()).for_each(|(to, from)| *to = from);
    EncodedSection {
        section: Arc::new(section(tenant, edges)),
        digest,
        bytes: Bytes::copy_from_slice(tenant.as_bytes()),
    }
}

fn signed(version: u64, pieces: &[EncodedSection]) -> SignedHead {
    let mut head = head_for(&["e1", "e2"]);
    head.version = version;
    head.set_sections(pieces.iter().map(|piece| (piece.digest, &*piece.section)));
    let mut digest = [0; 32];
    digest[0] = version.to_le_bytes()[0];
    let bytes = Bytes::from(version.to_le_bytes().to_vec());
    SignedHead { head, digest, bytes, signature: Bytes::new(), certificate: Bytes::new() }
}

fn holding(version: u64, pieces: &[EncodedSection]) -> HeldBundle {
    HeldBundle::new(signed(version, pieces), pieces.to_vec()).unwrap()
}

#[test]
fn heads_are_ordered_and_two_of_one_version_are_distinguished() {
    let held = holding(5, &[]);
    let of = |version: u64, digest: u8, epoch: u64, fabric: &str| {
        let mut head = signed(version, &[]).head;
        head.epoch = epoch;
        head.fabric = label(fabric);
        held.relation_of(&head, &{
            let mut bytes = [0; 32];
            bytes[0] = digest;
            bytes
        })
    };
    let fabric = held.signed().head.fabric.to_string();
    assert_eq!(of(6, 6, 1, &fabric), HeadRelation::Newer);
    assert_eq!(of(1, 1, 2, &fabric), HeadRelation::Newer, "the epoch comes first");
    assert_eq!(of(4, 4, 1, &fabric), HeadRelation::Older);
    assert_eq!(of(5, 5, 1, &fabric), HeadRelation::Same);
    assert_eq!(of(5, 9, 1, &fabric), HeadRelation::Equivocates);
    assert_eq!(of(6, 6, 1, "elsewhere"), HeadRelation::Foreign);
    assert_eq!(of(u64::MAX, 1, 0, &fabric), HeadRelation::Older, "a high version of an old epoch is old");
}

/// Returns the holding after a newer head has arrived without sections. Neighbours that do not carry the tenants send
/// it so.
fn with_head(held: &HeldBundle, version: u64, pieces: &[EncodedSection], now: UnixTime) -> HeldBundle {
    held.renewed(signed(version, pieces), Vec::new(), false, now).unwrap()
}

fn awaited(held: &HeldBundle) -> Vec<(&str, i64, bool)> {
    held.awaited().map(|of| (of.tenant.as_str(), of.until.0, of.ended)).collect()
}

#[test]
fn a_section_whose_successor_has_other_critical_types_stays_for_seconds() {
    let held = holding(1, &[piece("acme", &["e1"], 1), piece("beta", &["e1"], 1), piece("gone", &["e1"], 1)]);
    let mut switched = piece("acme", &["e1"], 2);
    Arc::make_mut(&mut switched.section).nonce[crate::access::bundle::LINEAGE_BYTES] ^= 1;
    let next = with_head(&held, 2, &[switched.clone(), piece("beta", &["e1"], 2)], NOW);
    let soon = NOW.0 + BUNDLE_SWITCH_SECONDS_MAX;
    assert_eq!(awaited(&next), [("beta", NOW.0 + DAY, false), ("acme", soon, false)]);
    assert!(next.bundle().section("acme").is_some() && next.bundle().section("gone").is_none());
    assert_eq!(awaited(&next.with_sections([switched]).unwrap()), [("beta", NOW.0 + DAY, false)]);

    let late = next.without_expired(UnixTime(soon)).unwrap().unwrap();
    assert!(late.bundle().section("acme").is_none() && late.bundle().section("beta").is_some());
}

#[test]
fn a_tenant_stays_on_the_mesh_until_its_new_section_arrives_and_for_a_day_at_most() {
    let old = piece("acme", &["e1"], 1);
    let new = piece("acme", &["e2"], 2);
    let steady = piece("beta", &["e1"], 1);
    let held = holding(1, &[old, steady.clone()]);
    let next = with_head(&held, 2, &[new.clone(), steady], NOW);
    assert!(next.bundle().edge_allows(&label("e1"), "acme"), "by the old section");
    assert!(next.bundle().edge_allows(&label("e1"), "beta"), "its section is unchanged");
    assert_eq!(awaited(&next), [("acme", NOW.0 + DAY, false)]);
    assert_eq!(next.awaited().next().unwrap().edges, [label("e1")], "its neighbours there may have the new one");
    assert!(next.wants(&new.digest));
    assert!(next.without_expired(UnixTime(NOW.0 + DAY - 1)).is_none());
    let late = next.without_expired(UnixTime(NOW.0 + DAY)).unwrap().unwrap();
    assert!(late.bundle().section("acme").is_none() && late.bundle().section("beta").is_some());
    assert_eq!(awaited(&late), [("acme", NOW.0 + DAY, true)], "and it is still said who is missing");
    assert!(late.without_expired(UnixTime(i64::MAX)).is_none());
    for held in [next, late] {
        let held = held.with_sections([new.clone()]).unwrap();
        assert!(held.bundle().edge_allows(&label("e2"), "acme") && !held.bundle().edge_allows(&label("e1"), "acme"));
        assert_eq!(awaited(&held), []);
    }
}

#[test]
fn a_tenant_that_the_head_has_no_more_ends_at_once() {
    let held = holding(1, &[piece("acme", &["e1"], 1), piece("beta", &["e1"], 1)]);
    let next = with_head(&held, 2, &[piece("beta", &["e1"], 2)], NOW);
    assert!(next.bundle().section("acme").is_none() && next.bundle().section("beta").is_some());
    let next = with_head(&next, 3, &[], NOW);
    assert!(next.bundle().section("beta").is_none() && awaited(&next).is_empty(), "awaited or not");
}

#[test]
fn the_day_begins_with_the_first_head_that_outdates_a_section() {
    let acme = piece("acme", &["e1"], 1);
    let beta = piece("beta", &["e1"], 1);
    let held = holding(1, &[acme.clone(), beta.clone()]);
    let second = with_head(&held, 2, &[piece("acme", &[], 2), beta], NOW);
    let later = UnixTime(NOW.0 + DAY - 1);
    let third = with_head(&second, 3, &[piece("acme", &[], 3), piece("beta", &[], 3)], later);
    assert_eq!(awaited(&third), [("acme", NOW.0 + DAY, false), ("beta", later.0 + DAY, false)]);
    let over = third.without_expired(UnixTime(NOW.0 + DAY)).unwrap().unwrap();
    assert!(over.bundle().section("acme").is_none() && over.bundle().section("beta").is_some());
    let back = with_head(&over, 4, &[acme], later);
    assert!(back.bundle().section("acme").is_some(), "a change that was taken back needs no new section");
    assert_eq!(awaited(&back), []);
}

#[test]
fn a_broker_that_has_all_its_sections_awaits_none() {
    let acme = piece("acme", &["e1"], 2);
    let beta = piece("beta", &["e2"], 2);
    let held = holding(1, &[piece("acme", &["e1"], 1), piece("beta", &["e1"], 1)]);
    let head = || signed(2, &[acme.clone(), beta.clone()]);
    let next = held.renewed(head(), vec![beta.clone()], true, NOW).unwrap();
    assert!(next.bundle().section("acme").is_none(), "it is for other brokers now");
    assert_eq!(awaited(&next), []);
    // The head arrived first, from a neighbour.
    let waiting = with_head(&held, 2, &[acme.clone(), beta.clone()], NOW);
    assert_eq!(awaited(&waiting).len(), 2);
    let next = waiting.renewed(head(), vec![beta], true, NOW).unwrap();
    assert!(next.bundle().section("acme").is_none() && awaited(&next).is_empty());
}

#[test]
fn a_file_that_a_resigner_has_overtaken_still_brings_its_sections() {
    let acme = piece("acme", &["e1"], 2);
    let beta = piece("beta", &["e2"], 2);
    let all = [acme.clone(), beta];
    let held = holding(1, &[piece("acme", &["e1"], 1), piece("beta", &["e1"], 1)]);
    let third = with_head(&with_head(&held, 2, &all, NOW), 3, &all, NOW);
    let next = third.renewed(signed(2, &all), vec![acme.clone()], true, NOW).unwrap();
    assert_eq!(next.signed().head.version, 3);
    assert!(next.section(&acme.digest).is_some() && next.bundle().section("beta").is_none());
    assert!(!next.is_same(&third) && next.is_same(&next.renewed(signed(2, &all), vec![acme], true, NOW).unwrap()));
    // A section that has changed since then is still awaited.
    let newer = piece("beta", &["e2"], 3);
    let fourth = with_head(&third, 4, &[all[0].clone(), newer], NOW);
    let next = fourth.renewed(signed(2, &all), vec![all[0].clone()], true, NOW).unwrap();
    assert_eq!(awaited(&next), [("beta", NOW.0 + DAY, false)]);
}

#[test]
fn awaited_sections_survive_a_restart_with_their_deadline() {
    let old = piece("acme", &["e1"], 1);
    let new = piece("acme", &["e2"], 2);
    let next = with_head(&holding(1, &[old]), 2, std::slice::from_ref(&new), NOW);
    let again = |at: i64| {
        let signed = SignedHead::clone(next.signed());
        let pieces = next.sections().cloned().collect();
        HeldBundle::new(signed, pieces).unwrap().restored(next.earlier().to_vec(), UnixTime(at)).unwrap()
    };
    assert!(again(NOW.0 + 5).bundle().edge_allows(&label("e1"), "acme"));
    assert_eq!(awaited(&again(NOW.0 + 5)), [("acme", NOW.0 + DAY, false)]);
    assert_eq!(awaited(&again(NOW.0 + DAY)), [("acme", NOW.0 + DAY, true)]);
    assert_eq!(awaited(&again(NOW.0 - 500)), [("acme", NOW.0 - 500 + DAY, false)], "by a clock that has gone back");
    // The file of earlier sections may be older than the rest.
    let stale = holding(2, &[new]).restored(next.earlier().to_vec(), NOW).unwrap();
    assert!(stale.bundle().edge_allows(&label("e2"), "acme") && awaited(&stale).is_empty());
}

#[test]
fn heads_that_are_kept_for_awaited_sections_have_a_limit() {
    let tenants = ["a", "b", "c"];
    let mut all: Vec<_> = tenants.iter().map(|tenant| piece(tenant, &["e1"], 1)).collect();
    let large = |version, pieces: &[EncodedSection]| {
        let mut signed = signed(version, pieces);
        signed.bytes = Bytes::from(vec![0; BUNDLE_EARLIER_BYTES_MAX / 2]);
        signed
    };
    let mut held = HeldBundle::new(large(1, &all), all.clone()).unwrap();
    for (at, version) in (0..tenants.len()).zip(2..) {
        all[at] = piece(tenants[at], &[], 2);
        held = held.renewed(large(version, &all), Vec::new(), false, NOW).unwrap();
    }
    let waiting: Vec<_> = held.awaited().map(|of| of.tenant.as_str()).collect();
    assert_eq!(waiting, ["b", "c"], "the one that has waited longest ends");
}

#[test]
fn sections_cross_the_edges_of_their_old_and_their_new_version_only() {
    let old = piece("acme", &["e1"], 1);
    let new = piece("acme", &["e2"], 2);
    let other = piece("beta", &["e2"], 1);
    let held = holding(1, &[old, other.clone()]);
    let next = held.renewed(signed(2, &[new.clone(), other]), vec![new.clone()], false, NOW).unwrap();
    let all = |_: &TenantId| true;
    assert_eq!(next.offers(&label("e1"), all), [new.digest], "whoever has it must hear that it is narrowed");
    assert_eq!(next.offers(&label("e2"), all).len(), 2);
    assert!(next.offers(&label("e2"), |tenant| tenant.as_str() == "beta").len() == 1, "configuration narrows");
    assert!(held.offers(&label("e2"), all).len() == 1);
    assert!(!held.may_cross(&section("gamma", &["e1"]), &label("e2")), "a tenant of another edge");
    assert!(held.may_cross(&section("acme", &[]), &label("e1")), "a narrowing reaches whoever has the old one");
    let waiting = held.renewed(signed(2, std::slice::from_ref(&new)), Vec::new(), false, NOW).unwrap();
    assert!(waiting.admits(&new, &label("e1"), true) && waiting.admits(&new, &label("e2"), true));
    assert!(!waiting.admits(&new, &label("e1"), false), "configuration narrows");
    assert!(!next.admits(&new, &label("e1"), true), "it is held already");
}

#[test]
fn sections_that_the_head_does_not_list_are_refused() {
    let acme = piece("acme", &["e1"], 1);
    let held = holding(1, std::slice::from_ref(&acme));
    assert!(matches!(held.with_sections([piece("beta", &["e1"], 1)]), Err(BundleError::UnlistedSection(_))));
    assert!(matches!(held.with_sections([piece("acme", &["e1"], 7)]), Err(BundleError::RepeatedSection(_))));
    assert!(!held.wants(&acme.digest) && !held.wants(&[9; 32]));
    let bad = piece("beta", &["nowhere"], 1);
    let head = signed(2, &[acme, bad.clone()]);
    assert!(held.renewed(head, vec![bad], false, NOW).is_err(), "and nothing has changed");
}
