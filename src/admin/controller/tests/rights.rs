//! Tokens last no longer than the rights behind them.

use glocal_fabric::pki::Ca;

use super::*;
use crate::directory::tokens;
use crate::edit::{dropped_cas, removals};

/// Gives `acme` a CA of its own that was made at this time. Returns its administrator with a certificate of this CA.
fn add_own_ca(fabric: &Fabric, made: UnixTime) -> Creator {
    let ca = Ca::make(&label("own"), None, made).unwrap();
    std::fs::write(fabric.directory.path("own.pem"), pki::to_pem(ca.der())).unwrap();
    let own = NewTenant { ca: Some("own.pem".to_owned()), ..tenant("acme", &[]) };
    fabric.edit(|draft| draft.add_tenant(&own).unwrap()).unwrap();
    Creator { issuer: pki::key_id(ca.der()).unwrap().0, ..fabric.administrator("hq/admin") }
}

#[test]
fn tokens_end_for_good_with_the_ca_or_the_office_of_their_administrator() {
    for (old, new) in [(", \"own.pem\"", ""), ("hq/admin", "hq/other")] {
        let fabric = Fabric::new();
        let by = add_own_ca(&fabric, now());
        let token = fabric.token_by(0, "acme/hq/a*", 5, Some(by)).unwrap();
        let of_operator = fabric.token("acme/hq/b");
        let planted = fabric.enrol(0, &token, &key()).unwrap().name().agent.clone().unwrap();
        let ended = || fabric.after(0, |issuer| issuer.revoke_orphaned_tokens()).unwrap();
        assert_eq!(ended(), []);

        let whole = fabric.directory.edited_text().unwrap();
        fabric.apply(&whole.replace(old, new)).unwrap();
        assert_refused(fabric.enrol(0, &token, &key()), "has ended");
        let enrolled: Vec<_> = ended().into_iter().map(|token| token.enrolled).collect();
        assert_eq!(enrolled, [[format!("acme/hq/{planted}")]]);
        assert_eq!(ended(), [], "it is listed once");
        fabric.apply(&whole).unwrap();
        assert_refused(fabric.enrol(0, &token, &key()), "has ended");
        fabric.enrol(0, &of_operator, &key()).unwrap();
    }
}

#[test]
fn a_token_expires_with_the_certificate_or_the_ca_of_its_administrator() {
    let fabric = Fabric::new();
    let by = Creator { not_after: Some(now().0 + 600), ..fabric.administrator("hq/admin") };
    let token = fabric.token_by(0, "acme/hq/a*", 2, Some(by)).unwrap();
    fabric.enrol(0, &token, &key()).unwrap();
    assert_refused(fabric.enrol(600, &token, &key()), "expired");

    let sample = Ca::make(&label("own"), None, now()).unwrap();
    let lifetime = glocal_fabric::inspect::inspect(sample.der()).unwrap().not_after.0 - now().0;
    let by = add_own_ca(&fabric, UnixTime(now().0 + 600 - lifetime));
    let token = fabric.token_by(0, "acme/hq/b*", 2, Some(by)).unwrap();
    fabric.enrol(0, &token, &key()).unwrap();
    assert_refused(fabric.enrol(1_200, &token, &key()), "expired");
}

#[test]
fn a_tenant_that_comes_back_has_none_of_the_earlier_tokens() {
    let fabric = Fabric::new();
    let whole = fabric.directory.edited_text().unwrap();
    let by = |seconds| Some(Creator { not_before: now().0 + seconds, ..fabric.administrator("hq/admin") });
    let [old, _] = [(); 2].map(|()| fabric.token_by(0, "acme/hq/*", 10_000, by(0)).unwrap());
    fabric.enrol(0, &old, &key()).unwrap();
    fabric.edit(|draft| draft.remove_tenant(&id("acme"))).unwrap();
    fabric.apply(&whole).unwrap();

    let acme = id("acme");
    assert_eq!(fabric.after(5, |issuer| issuer.tokens(Some(&acme))).unwrap(), []);
    assert_refused(fabric.after(5, |issuer| issuer.delete_token(Some(&acme), &old.secret.id())), "no token");
    assert_refused(fabric.enrol(5, &old, &key()), "has ended");
    fabric.token_by(5, "acme/hq/*", 10_000, by(5)).expect("the earlier uses do not count");
    assert_eq!(fabric.after(5, |issuer| issuer.tokens(Some(&acme))).unwrap().len(), 1);
    assert_eq!(fabric.after(5, |issuer| issuer.tokens(None)).unwrap().len(), 3, "the operator keeps its record");
}

#[test]
fn a_token_that_has_ended_is_refused_without_the_lock() {
    let fabric = Fabric::new();
    let own = key();
    let [single, several] = [1, 2].map(|uses| fabric.token_by(0, "acme/hq/*", uses, None).unwrap());
    for (token, key) in [(&single, &key()), (&several, &key()), (&several, &own)] {
        fabric.enrol(0, token, key).unwrap();
    }
    // Earlier releases write no mark. The first refusal adds it.
    std::fs::remove_file(fabric.directory.path(format!("tokens/{}/used", several.secret.digest()))).unwrap();
    assert_refused(fabric.enrol(0, &several, &key()), "already used 2 times");
    let late = fabric.token_by(0, "acme/hq/*", 2, None).unwrap();

    let turn = tokens::lock_tokens(&fabric.directory).unwrap();
    let screen =
        |seconds, token: &Token, key: &PublicKey| fabric.after(seconds, |issuer| issuer.precheck(&token.secret, key));
    assert_refused(screen(0, &single, &key()), "used with another key");
    assert_refused(screen(0, &several, &key()), "already used 2 times");
    assert_refused(screen(DAY, &late, &key()), "expired");
    assert_eq!(screen(0, &several, &own).unwrap(), "acme", "its own keys may ask again");
    drop(turn);
}

#[test]
fn a_wrong_region_gets_the_existing_ones_and_an_administrator_only_those_of_its_tenant() {
    let fabric = Fabric::new();
    fabric.edit(|draft| draft.add_broker(&broker("secret/b1", "b1.example"), &[], None).unwrap()).unwrap();
    let refusal = |region: &str, by| fabric.token_by(0, &format!("acme/{region}/x"), 1, by).unwrap_err().to_string();
    assert_eq!(refusal("qh", None), "'acme' has no region 'qh', only hq; the fabric's regions are hq, secret");
    assert!(refusal("secret", None).ends_with("--regions secret' adds it"));
    let [existing, missing] = ["secret", "other"].map(|region| refusal(region, Some(fabric.administrator("hq/admin"))));
    assert_eq!(existing.replace("secret", "other"), missing);
}

#[test]
fn a_plan_that_drops_a_ca_or_an_administrator_lists_it() {
    let fabric = Fabric::new();
    add_own_ca(&fabric, now());
    let directory = &fabric.directory;
    std::fs::copy(directory.path("own.pem"), directory.path("renamed.pem")).unwrap();
    let lost = |old: &str, new: &str| {
        let plan = directory.parse(&directory.edited_text().unwrap().replace(old, new)).unwrap();
        [removals(&directory.applied().unwrap(), &plan), dropped_cas(&directory.bundle().unwrap(), &plan)].concat()
    };
    assert_eq!(lost("own.pem", "renamed.pem"), [""; 0]);
    assert!(lost(", \"own.pem\"", "").concat().starts_with("own CA '"));
    assert!(lost("\"regions\", ", "").concat().starts_with("the region CAs of tenant acme"));
    assert!(lost("hq/admin", "hq/other").concat().starts_with("administrator hq/admin of tenant acme"));
}
