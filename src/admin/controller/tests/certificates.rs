use glocal_fabric::authorities;
use glocal_fabric::key_files::{open_ca, read_roots};
use glocal_fabric::pki::{Ca, LeafKind, LeafRequest};

use super::*;

#[test]
fn a_token_gives_one_key_one_certificate() {
    let fabric = Fabric::new();
    let token = fabric.token("acme/hq/press");
    let own = key();
    let chain = fabric.enrol(0, &token, &own).unwrap();
    assert_eq!(chain.name().agent, Some(label("press")));
    assert_eq!(chain.controller().unwrap().to_string(), "hq.example:32020");
    assert_eq!(fabric.enrol(2 * 3_600, &token, &own).unwrap(), chain, "also after the token's end");
    assert_refused(fabric.enrol(0, &token, &key()), "from 192.0.2.7");
    assert_refused(fabric.enrol(0, &fabric.token("acme/hq/other"), &own), "certified under another token");
    assert_refused(fabric.enrol(2 * 3_600, &fabric.token("acme/hq/late"), &key()), "expired");
}

#[test]
fn of_fifty_keys_as_many_win_as_the_token_has_uses() {
    let fabric = Fabric::new();
    for uses in [1, 7] {
        let token = fabric.token_by(0, "acme/hq/press-*", uses, None).unwrap();
        let start = std::sync::Barrier::new(50);
        let race = |key: PublicKey| {
            fabric.after(0, |issuer| {
                start.wait();
                issuer.enrol(&token.secret, &token.region, &key, "").ok().map(|(name, _)| name)
            })
        };
        let names: std::collections::BTreeSet<_> = std::thread::scope(|scope| {
            let racers: Vec<_> = (0..50).map(|_| scope.spawn(|| race(key()))).collect();
            racers.into_iter().filter_map(|racer| racer.join().unwrap()).collect()
        });
        assert_eq!(names.len(), uses as usize);
    }
}

#[test]
fn a_use_that_cannot_be_finished_stays_with_its_key() {
    let fabric = Fabric::new();
    let token = fabric.token("acme/hq/press");
    let own = key();
    // The use is stored, and the next write fails, as at a crash between the two.
    std::fs::write(fabric.directory.path("issued"), "").unwrap();
    assert!(matches!(fabric.enrol(0, &token, &own), Err(Refusal::File(_))));
    std::fs::remove_file(fabric.directory.path("issued")).unwrap();
    assert_refused(fabric.enrol(0, &token, &key()), "used with another key");
    fabric.enrol(0, &token, &own).unwrap();
    assert_refused(fabric.enrol(0, &fabric.token("acme/hq/other"), &own), "certified under another token");
}

#[test]
fn records_of_the_first_version_are_read() {
    let fabric = Fabric::new();
    let token = fabric.token("acme/hq/press");
    let terms = fabric.directory.path(format!("tokens/{}/token.json", token.secret.digest()));
    let first = r#"{"broker":false,"name":"acme/hq/saved","uses":1,"created":1,"expires":99999999999,
        "by":{"name":"hq/admin","issuer":ISSUER,"serial":[1],"not_before":1}}"#;
    let first = first.replace("ISSUER", &format!("{:?}", fabric.administrator("hq/admin").issuer));
    std::fs::write(&terms, first.replacen('{', r#"{"format":2,"#, 1)).unwrap();
    assert_refused(fabric.enrol(0, &token, &key()), "has format version 2");
    std::fs::write(&terms, first).unwrap();
    assert_eq!(fabric.enrol(0, &token, &key()).unwrap().name().agent, Some(label("saved")));

    let used = terms.with_file_name("00.use");
    std::fs::write(used, r#"{"name":"acme/hq/first","at":1,"from":"192.0.2.1","certificate":""}"#).unwrap();
    assert_eq!(fabric.after(0, |issuer| issuer.tokens(None)).unwrap()[0].enrolled, ["acme/hq/first", "acme/hq/saved"]);
}

#[test]
fn a_renewal_keeps_key_and_names_until_90_days_after_the_end() {
    let fabric = Fabric::new();
    let own = key();
    let old = fabric.enrol(0, &fabric.token("acme/hq/press"), &own).unwrap();
    assert_refused(fabric.renew(DAY, &old, &key()), "keeps the key");
    let new = fabric.renew(179 * DAY, &old, &own).unwrap();
    assert_eq!((new.key(), &new.name().agent), (old.key(), &old.name().agent));
    assert!(new.ends().0 >= old.ends().0 + 179 * DAY);
    assert_refused(fabric.renew(181 * DAY, &old, &own), "too long ago");
}

#[test]
fn only_certificates_of_the_region_with_a_controller_are_renewed() {
    let fabric = Fabric::new();
    let own = key();
    let request =
        LeafRequest { tenant: id("acme"), region: label("hq"), agent: label("a"), kind: LeafKind::Agent, days: 1 };
    let controller = fabric.directory.applied().unwrap().controller_address();
    let leaf = |ca: &Ca, controller| {
        Chain::new(vec![pki::issue_from(ca, &request, &own, now(), now(), controller).unwrap()]).unwrap()
    };
    let real = fabric.directory.authority(&label("hq")).unwrap();
    fabric.renew(0, &leaf(&real, controller.as_ref()), &own).unwrap();
    assert_refused(fabric.renew(0, &leaf(&real, None), &own), "names no controller");
    let foreign = Ca::make(&label("hq"), Some(&Ca::make(&label("f"), None, now()).unwrap()), now()).unwrap();
    assert_refused(fabric.renew(0, &leaf(&foreign, controller.as_ref()), &own), "cert-untrusted");
}

#[test]
fn a_revocation_ends_certificates_renewals_and_tokens_but_not_the_name() {
    let fabric = Fabric::new();
    let own = key();
    let token = fabric.token("acme/hq/press");
    let spare = fabric.token("acme/hq/press");
    let old = fabric.enrol(0, &token, &own).unwrap();
    // The thief renews a moment after the revocation was signed, before the controller has it.
    let renewed = fabric.renew(DAY + 200, &old, &own).unwrap();
    fabric.revoke("press", UnixTime(now().0 + DAY));
    for chain in [&old, &renewed] {
        assert_refused(fabric.renew(2 * DAY, chain, &own), "cert-revoked");
    }
    assert_refused(fabric.enrol(2 * DAY, &token, &own), "cert-revoked");
    assert_refused(fabric.enrol(0, &spare, &key()), "ended with a revocation");
    assert_refused(fabric.token_by(0, "acme/hq/press", 1, None), "cert-revoked");

    let again = fabric.token_by(DAY, "acme/hq/press", 1, None).unwrap();
    let next = key();
    let chain = fabric.enrol(DAY, &again, &next).unwrap();
    fabric.renew(DAY, &chain, &next).unwrap();
}

#[test]
fn tokens_of_an_administrator_end_with_its_rights() {
    let fabric = Fabric::new();
    let by = || Some(fabric.administrator("hq/admin"));
    assert_refused(fabric.token_by(0, "acme/hq/admin", 1, by()), "only the operator");
    let [used, promoted, open] =
        ["a", "b", "c"].map(|name| fabric.token_by(0, &format!("acme/hq/{name}"), 1, by()).unwrap());
    fabric.enrol(0, &used, &key()).unwrap();
    let further = NewTenant { administrators: vec![node("hq/b")], ..tenant("acme", &[]) };
    fabric.edit(|draft| draft.add_tenant(&further).unwrap()).unwrap();
    assert_refused(fabric.enrol(0, &promoted, &key()), "has ended");
    fabric.revoke("admin", now());
    assert_refused(fabric.enrol(0, &open, &key()), "has ended");

    // Neither another tenant nor a deletion hides whom it has enrolled.
    let delete = |tenant| fabric.after(0, |issuer| issuer.delete_token(Some(&id(tenant)), &used.secret.id()));
    assert_refused(delete("acm"), "no token");
    delete("acme").unwrap();
    let listed = fabric.after(0, |issuer| issuer.tokens(Some(&id("acme")))).unwrap();
    assert!(listed.iter().any(|token| token.enrolled == ["acme/hq/a"]));
}

#[test]
fn administrators_have_a_quota_of_uses_and_old_records_go() {
    let fabric = Fabric::new();
    let by = || Some(fabric.administrator("hq/admin"));
    for _ in 0..2 {
        fabric.token_by(0, "acme/hq/*", 10_000, by()).unwrap();
    }
    assert_refused(fabric.token_by(0, "acme/hq/one", 1, by()), "uses in all");
    fabric.after(89 * DAY, |issuer| issuer.sweep_tokens()).unwrap();
    assert_eq!(fabric.after(0, |issuer| issuer.tokens(None)).unwrap().len(), 2);
    fabric.after(91 * DAY, |issuer| issuer.sweep_tokens()).unwrap();
    fabric.token_by(0, "acme/hq/one", 1, by()).unwrap();
}

#[test]
fn renewed_authorities_keep_all_certificates_valid() {
    let fabric = Fabric::new();
    let directory = fabric.directory.path("");
    let own = key();
    let old = fabric.enrol(0, &fabric.token("acme/hq/press"), &own).unwrap();
    let plan = fabric.directory.applied().unwrap();
    let before = authorities::list(&plan, &directory).unwrap();
    let (root, _) = open_ca(&directory.join("root/root.pem"), &directory.join("root/root.key")).unwrap();
    authorities::renew(&plan, &directory, &root, UnixTime(now().0 + 400 * DAY)).unwrap();
    fabric.directory.lock_for_change().unwrap().apply(Change::default()).unwrap();

    let after = authorities::list(&plan, &directory).unwrap();
    assert!(before.len() == 3 && before.iter().zip(&after).all(|(old, new)| new.ends.0 >= old.ends.0 + 400 * DAY));
    assert_eq!(fabric.directory.bundle().unwrap().head().version, 1_000_000, "a bundle with the new certificate");
    let new = fabric.renew(DAY, &old, &own).unwrap();
    assert_ne!(new.certificates()[1], old.certificates()[1]);
    let roots = read_roots(&directory.join("root/root.pem")).unwrap();
    glocal_pki::verify(&roots, &old.certificates(), glocal_pki::Usage::Client, now()).unwrap();
}

#[test]
fn the_authority_of_a_removed_region_is_renewed_for_its_return() {
    let fabric = Fabric::new();
    let directory = fabric.directory.path("");
    let open = || fabric.edit(|draft| draft.add_broker(&broker("south/b1", "south.example"), &[], None).unwrap());
    let end_of_ca = || {
        let all = authorities::list(&fabric.directory.applied().unwrap(), &directory).unwrap();
        all.into_iter().find(|one| one.path.starts_with("regions/south")).unwrap().ends
    };
    open().unwrap();
    let before = end_of_ca();
    fabric.edit(|draft| draft.remove_region(&label("south")).unwrap()).unwrap();

    let (root, _) = open_ca(&directory.join("root/root.pem"), &directory.join("root/root.key")).unwrap();
    authorities::renew(&fabric.directory.applied().unwrap(), &directory, &root, UnixTime(now().0 + 400 * DAY)).unwrap();
    open().unwrap();
    assert!(end_of_ca().0 >= before.0 + 400 * DAY);
}

#[test]
fn a_certificate_from_a_clock_that_was_ahead_is_renewed_unless_its_name_is_revoked() {
    let fabric = Fabric::new();
    let own = key();
    let first = fabric.enrol(0, &fabric.token("acme/hq/press"), &own).unwrap();
    let ahead = fabric.renew(70 * DAY, &first, &own).unwrap();
    assert!(ahead.is_due(now()));
    let repaired = fabric.renew(0, &ahead, &own).unwrap();
    assert!(repaired.name().not_before <= now() && !repaired.is_due(now()));
    fabric.revoke("press", UnixTime(now().0 + 1));
    assert_refused(fabric.renew(DAY, &ahead, &own), "cert-revoked");
}

#[test]
fn a_tenant_that_is_added_again_does_not_inherit_a_certificate_from_a_clock_that_was_ahead() {
    let fabric = Fabric::new();
    let add = || fabric.edit(|draft| draft.add_tenant(&tenant("beta", &["hq"])).unwrap()).unwrap();
    add();
    let own = key();
    let first = fabric.enrol(0, &fabric.token("beta/hq/press"), &own).unwrap();
    let ahead = fabric.renew(70 * DAY, &first, &own).unwrap();
    fabric.edit(|draft| draft.remove_tenant(&id("beta"))).unwrap();
    add();
    assert_refused(fabric.renew(71 * DAY, &ahead, &own), "cert-revoked");
    fabric.token_by(2, "beta/hq/other", 1, None).unwrap();
}

#[test]
fn a_revocation_of_a_region_is_completed_only_for_the_names_that_it_misses() {
    let fabric = Fabric::new();
    let own = key();
    let first = fabric.enrol(0, &fabric.token("acme/hq/press"), &own).unwrap();
    fabric.enrol(0, &fabric.token("acme/hq/other"), &key()).unwrap();
    let ahead = fabric.renew(70 * DAY, &first, &own).unwrap();
    fabric.renew(0, &ahead, &own).unwrap();
    let whole = Revocation::IssuedBefore { region: label("hq"), agent: None, before: UnixTime(now().0 + 1) };
    let again = Revocation::IssuedBefore { region: label("hq"), agent: Some(label("press")), before: now() };
    let invented = Revocation::IssuedBefore { region: label("nowhere"), agent: None, before: now() };
    let further = fabric.directory.missed_by(&id("acme"), &[whole, again, invented], now());
    let issuer = pki::key_id(&ahead.certificates()[1]).unwrap();
    assert!(matches!(&further[..], [only] if only.covers(ahead.name(), issuer)), "{further:?}");
}
