//! New keys of the fabric: who crosses over to the new CA, and what an old key is still worth.

use glocal_core::access::bundle::Connection;
use glocal_core::deny::Deny;
use glocal_fabric::key_files::{open_ca, read_certificates};
use glocal_fabric::pki::{Ca, LeafKind, LeafRequest};
use glocal_fabric::rekey::{self, NewRoot};
use glocal_pki::succession::{is_self_signed, succession};
use glocal_pki::{Roots, Usage};

use super::*;
use crate::issuer::MissingStep;

impl Fabric {
    fn root(&self) -> Ca {
        open_ca(&self.directory.path("root/root.pem"), &self.directory.path("root/root.key")).unwrap().0
    }

    fn begin_rekey(&self, replaces_root: bool) {
        let new_root = replaces_root.then(|| NewRoot { key: pki::new_key().unwrap(), is_kept_elsewhere: false });
        let turn = self.directory.lock_for_change().unwrap();
        turn.begin_rekey(&self.root(), new_root).unwrap();
        turn.sign_rekey().unwrap();
        turn.replace_keys().unwrap();
        turn.sign_rekey().unwrap();
    }

    fn finish_rekey(&self) {
        let turn = self.directory.lock_for_change().unwrap();
        turn.finish_rekey().unwrap();
        turn.sign_rekey().unwrap();
    }

    fn joined(&self, name: &str) -> (Chain, PublicKey) {
        let key = key();
        (self.enrol(0, &self.token(name), &key).unwrap(), key)
    }

    /// Checks a client as a broker with all roots would.
    fn admits(&self, chain: &Chain) -> Result<(), Deny> {
        let bundle = self.directory.bundle().unwrap();
        let roots = Roots::new(&self.directory.all_roots().unwrap()).unwrap().listed_in(&bundle.head().roots).unwrap();
        let verified = glocal_pki::verify_client(&roots, &bundle, &chain.certificates(), now())?;
        bundle.admit_client(&verified.leaf, verified.issuer, Connection::New, now()).map(drop)
    }

    fn stragglers(&self) -> Vec<(String, MissingStep)> {
        let rekey = self.directory.rekey().unwrap().unwrap();
        self.after(0, |issuer| issuer.stragglers(&rekey))
            .unwrap()
            .into_iter()
            .map(|one| (one.name, one.missing_step))
            .collect()
    }
}

/// Returns the certificate that the thief of a CA makes for a key. It begins after all revocations.
fn forged(ca: &Ca, name: &str, key: &PublicKey) -> Chain {
    let request =
        LeafRequest { tenant: id("acme"), region: label("hq"), agent: label(name), kind: LeafKind::Agent, days: 90 };
    let controller = glocal_core::name::HostPort::parse("hq.example:32020").unwrap();
    let leaf = pki::issue_from(ca, &request, key, UnixTime(now().0 + 5), now(), Some(&controller)).unwrap();
    Chain::new(ca.chain_of(leaf)).unwrap()
}

#[test]
fn both_cas_count_in_the_overlap_and_a_recorded_key_crosses_over_at_any_time() {
    for replaces_root in [false, true] {
        let fabric = Fabric::new();
        let (early, early_key) = fabric.joined("acme/hq/early");
        let (late, late_key) = fabric.joined("acme/hq/late");
        fabric.begin_rekey(replaces_root);
        assert_eq!(fabric.directory.bundle().unwrap().head().epoch, 2);
        let renewed = fabric.renew(0, &early, &early_key).unwrap();
        assert_ne!(renewed.issuer(), early.issuer());
        assert_eq!([fabric.admits(&early), fabric.admits(&renewed)], [Ok(()); 2]);

        fabric.finish_rekey();
        assert_eq!(fabric.admits(&renewed), Ok(()));
        assert_eq!(fabric.admits(&late), Err(if replaces_root { Deny::CertUntrusted } else { Deny::IssuerBinding }));
        fabric.begin_rekey(replaces_root);
        fabric.finish_rekey();
        assert_eq!(fabric.admits(&fabric.renew(0, &late, &late_key).unwrap()), Ok(()));
    }
}

#[test]
fn no_certificate_of_a_thief_crosses_over() {
    let fabric = Fabric::new();
    let stolen = fabric.directory.authority(&label("hq")).unwrap();
    let (_, own_key) = fabric.joined("acme/hq/press");
    let (_, revoked_key) = fabric.joined("acme/hq/revoked");
    let (exposed, exposed_key) = fabric.joined("acme/hq/exposed");
    fabric.revoke("revoked", UnixTime(now().0 + 1));
    fabric.after(0, |issuer| issuer.mark_exposed(exposed_key.id())).unwrap();
    // A renewal before the rekey puts the thief's key among the recipients, which is no record.
    let new_key = key();
    let laundered = fabric.renew(10, &forged(&stolen, "press", &new_key), &new_key).unwrap();

    fabric.begin_rekey(true);
    assert_refused(fabric.renew(10, &laundered, &new_key), "no record of its key");
    assert_refused(fabric.renew(10, &forged(&stolen, "other", &own_key), &own_key), "no record of its key");
    assert_refused(fabric.renew(10, &forged(&stolen, "revoked", &revoked_key), &revoked_key), "revoked");
    assert_refused(fabric.renew(10, &exposed, &exposed_key), "has lain on the controller's machine");
    let press = "acme/hq/press".to_owned();
    assert_eq!(fabric.stragglers(), [(press.clone(), MissingStep::Renewal), (press, MissingStep::Token)]);
    let (again, _) = fabric.joined("acme/hq/press");
    fabric.after(0, |issuer| issuer.record_rekey_progress(again.leaf(), None));
    assert!(fabric.stragglers().iter().all(|(_, lack)| *lack != MissingStep::Token), "a new token is the remedy");
}

#[test]
fn a_backup_from_the_overlap_does_not_admit_the_old_cas_again() {
    for (replaces_root, has_finished) in [(false, true), (true, true), (true, false)] {
        let fabric = Fabric::new();
        let (old, _) = fabric.joined("acme/hq/old");
        fabric.begin_rekey(replaces_root);
        let directory = fabric.directory.path("").canonicalize().unwrap();
        let backup = directory.with_file_name("backup");
        assert!(std::process::Command::new("cp").arg("-a").args([&directory, &backup]).status().unwrap().success());
        if has_finished {
            fabric.finish_rekey();
        } else {
            fabric.apply(&fabric.directory.edited_text().unwrap().replace("\"hq/admin\"", "\"hq/other\"")).unwrap();
        }
        // The controller starts from the backup, and a neighbour brings the newest bundle.
        std::fs::rename(directory.join("bundle/bundle.glocal"), directory.with_file_name("bundle.glocal")).unwrap();
        std::fs::remove_dir_all(&directory).unwrap();
        std::fs::rename(backup, directory).unwrap();
        fabric.directory.renew_stamp(&fabric.directory.applied().unwrap()).unwrap();

        fabric.directory.lock_for_change().unwrap().apply(Change { is_repair: true, ..Change::default() }).unwrap();
        assert_eq!(fabric.admits(&old).is_err(), has_finished);
        assert_eq!(fabric.directory.rekey().unwrap().unwrap().is_in_progress(), !has_finished);
    }
}

#[test]
fn the_keys_in_the_directory_are_replaced_and_a_key_that_was_taken_away_stays() {
    let fabric = Fabric::new();
    let agent = |name| format!("[[agent]]\nname = \"{name}\"\nregion = \"hq\"\ntenant = \"acme\"\n");
    fabric.apply(&(fabric.directory.edited_text().unwrap() + &agent("here") + &agent("away"))).unwrap();
    let file = |name: &str| fabric.directory.path(format!("agents/acme/{name}"));
    let holder = |name: &str| {
        let key = pki::key_from_pem(&std::fs::read(file(&format!("{name}@hq.key"))).unwrap()).unwrap();
        (
            Chain::new(read_certificates(&file(&format!("{name}@hq.pem"))).unwrap()).unwrap(),
            PublicKey::of(&key).unwrap(),
        )
    };
    let [(here, here_key), (away, away_key)] = ["here", "away"].map(holder);
    std::fs::remove_file(file("away@hq.key")).unwrap();

    fabric.begin_rekey(true);
    let replaced = fabric.directory.rekey().unwrap().unwrap().replaced;
    assert_eq!(replaced, ["agents/acme/here@hq.key", "nodes/hq-broker/node.key"].map(std::path::PathBuf::from));
    assert_refused(fabric.renew(0, &here, &here_key), "copy the new files");
    let renewed = fabric.renew(0, &away, &away_key).unwrap();
    assert_eq!(
        fabric.stragglers(),
        [("acme/hq/away".to_owned(), MissingStep::Renewal), ("acme/hq/here".to_owned(), MissingStep::Files)]
    );
    fabric.after(0, |issuer| issuer.record_rekey_progress(renewed.leaf(), Some("0011223344556677")));
    assert_eq!(fabric.stragglers()[0].1, MissingStep::Root);

    fabric.finish_rekey();
    let (copied, copied_key) = holder("here");
    assert_ne!(copied_key.id(), here_key.id());
    assert_eq!(fabric.admits(&copied), Ok(()));
}

#[test]
fn a_region_that_has_left_the_plan_does_not_come_back_with_its_old_ca() {
    let fabric = Fabric::new();
    let plain = fabric.directory.edited_text().unwrap();
    let with_lab = plain.clone() + "[[region]]\nname = \"lab\"\n";
    let ca = || pki::key_id(fabric.directory.authority(&label("lab")).unwrap().der()).unwrap();
    fabric.apply(&with_lab).unwrap();
    let stolen = ca();
    fabric.apply(&plain).unwrap();
    fabric.begin_rekey(false);
    fabric.finish_rekey();
    fabric.apply(&with_lab).unwrap();
    assert_ne!(ca(), stolen);
}

#[test]
fn only_a_root_can_name_its_successor() {
    let fabric = Fabric::new();
    let first = Roots::new(std::slice::from_ref(fabric.root().der())).unwrap();
    let stolen = fabric.directory.authority(&label("hq")).unwrap();
    let stolen_key = pki::key_from_pem(&std::fs::read(fabric.directory.path("regions/hq/ca.key")).unwrap()).unwrap();
    // The old root has signed this key, and it has signed itself as a root.
    let pretender = pki::make_ca(&label("f"), None, &stolen_key, now()).unwrap();
    assert!(succession(&first, &[stolen.der().clone(), pretender]).is_empty());

    for _ in 0..2 {
        fabric.begin_rekey(true);
        fabric.finish_rekey();
    }
    let served = fabric.after(0, |issuer| issuer.authorities(&label("hq"))).unwrap();
    let reached: Vec<_> = succession(&first, &served).into_iter().filter(is_self_signed).collect();
    assert_eq!(reached, [fabric.root().der().clone()]);
    let third = Roots::new(&reached).unwrap();
    let all = [fabric.directory.all_roots().unwrap(), rekey::links(&fabric.directory.path("")).unwrap()].concat();
    assert!(succession(&third, &all).is_empty(), "no link leads back");
    let own = read_certificates(&fabric.directory.path("nodes/hq-broker/node.pem")).unwrap();
    glocal_pki::verify(&third, &own, Usage::Server, now()).unwrap();
}

#[test]
fn nothing_is_taken_from_a_bundle_of_the_old_key() {
    let fabric = Fabric::new();
    let (press, _) = fabric.joined("acme/hq/press");
    let thief = Fabric::new();
    std::fs::remove_dir_all(thief.directory.path("")).unwrap();
    let copy =
        std::process::Command::new("cp").arg("-a").args([&fabric, &thief].map(|one| one.directory.path(""))).status();
    assert!(copy.unwrap().success());
    fabric.begin_rekey(false);
    thief.revoke("press", UnixTime(now().0 + 1));
    glocal_fabric::sign::resign(&thief.directory.path(""), None, 900_000_000, now()).unwrap();
    std::fs::copy(thief.directory.path("bundle/bundle.glocal"), fabric.directory.path("../bundle.glocal")).unwrap();
    fabric.directory.lock_for_change().unwrap().apply(Change::default()).unwrap();
    assert_eq!(fabric.admits(&press), Ok(()));
}
