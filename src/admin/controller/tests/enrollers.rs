//! The record of a key: who has enrolled it, and that it never joins twice.

use rcgen::PublicKeyData as _;

use super::*;

impl Fabric {
    /// Returns the clients of the administrator `hq/admin`, and those of an unknown enroller.
    fn of_admin(&self, seconds: i64) -> (Vec<String>, Vec<String>) {
        let found = self.after(seconds, |issuer| issuer.enrolled(&id("acme"), Some(&node("hq/admin")))).unwrap();
        (found.names, found.unknown)
    }

    fn enrol_by_admin(&self, name: &str, key: &PublicKey) -> Chain {
        let token = self.token_by(0, name, 1, Some(self.administrator("hq/admin"))).unwrap();
        self.enrol(0, &token, key).unwrap()
    }

    /// Makes the records of all keys those of release 0.8.0.
    fn forget_enrollers(&self) {
        for entry in std::fs::read_dir(self.directory.path("issued")).unwrap().map(Result::unwrap) {
            let text = std::fs::read_to_string(entry.path()).unwrap();
            std::fs::write(entry.path(), &text[text.find("-----").unwrap()..]).unwrap();
        }
    }

    fn sweep(&self, seconds: i64) {
        self.after(seconds, |issuer| issuer.sweep_tokens()).unwrap();
        assert_eq!(self.after(seconds, |issuer| issuer.tokens(None)).unwrap(), []);
    }
}

fn names(names: &[&str]) -> Vec<String> {
    names.iter().map(|name| format!("acme/hq/{name}")).collect()
}

#[test]
fn the_enroller_lasts_through_renewals_and_new_keys_until_its_key_is_revoked() {
    let fabric = Fabric::new();
    let own = key();
    let first = fabric.enrol_by_admin("acme/hq/renewed", &own);
    for name in ["acme/hq/doubled", "acme/hq/replaced"] {
        fabric.enrol_by_admin(name, &key());
    }
    fabric.revoke("replaced", UnixTime(now().0 + 1));
    for name in ["acme/hq/doubled", "acme/hq/replaced", "acme/hq/other"] {
        fabric.enrol(5, &fabric.token_by(5, name, 1, None).unwrap(), &key()).unwrap();
    }
    fabric.renew(70 * DAY, &first, &own).unwrap();
    fabric.sweep(100 * DAY);
    assert_eq!(fabric.of_admin(100 * DAY), (names(&["doubled", "renewed"]), names(&[])));
}

#[test]
fn an_older_record_gets_its_enroller_from_its_token_or_is_named_while_it_can_renew() {
    let fabric = Fabric::new();
    fabric.enrol_by_admin("acme/hq/lost", &key());
    std::fs::remove_dir_all(fabric.directory.path("tokens")).unwrap();
    fabric.enrol_by_admin("acme/hq/kept", &key());
    fabric.forget_enrollers();
    assert_eq!(fabric.of_admin(0), (names(&["kept"]), names(&["lost"])));
    fabric.sweep(100 * DAY);
    assert_eq!(fabric.of_admin(100 * DAY), (names(&["kept"]), names(&["lost"])));
    assert_eq!(fabric.of_admin(181 * DAY), (names(&["kept"]), names(&[])));
}

#[test]
fn a_restore_keeps_the_enrollers_and_says_how_long_later_clients_can_hide() {
    let fabric = Fabric::new();
    fabric.enrol_by_admin("acme/hq/before", &key());
    let temporary = tempfile::tempdir().unwrap();
    let mut copy = std::process::Command::new("cp");
    assert!(
        copy.arg("-a").arg(fabric.directory.path("")).arg(temporary.path().join("fabric")).status().unwrap().success()
    );
    let own = key();
    let later = fabric.enrol_by_admin("acme/hq/after", &own);

    let directory = Directory::new(temporary.path().join("fabric"), temporary.path().to_owned());
    let restored = Fabric { directory, _temporary: temporary };
    restored.apply(&restored.directory.edited_text().unwrap()).unwrap();
    let has_gap = |fabric: &Fabric, days: i64| {
        fabric.after(days * DAY, |issuer| issuer.enrolled(&id("acme"), None)).unwrap().unrecorded_until.is_some()
    };
    assert_eq!([has_gap(&fabric, 0), has_gap(&restored, 179), has_gap(&restored, 181)], [false, true, false]);
    restored.renew(70 * DAY, &later, &own).unwrap();
    assert_eq!(restored.of_admin(70 * DAY), (names(&["before"]), names(&["after"])));
}

/// Returns a key with other bytes in the place of its point.
fn encoded_as(key: &PublicKey, bytes: &[u8]) -> PublicKey {
    struct Other<'o>(&'o PublicKey, &'o [u8]);
    impl rcgen::PublicKeyData for Other<'_> {
        fn der_bytes(&self) -> &[u8] {
            self.1
        }
        fn algorithm(&self) -> &'static rcgen::SignatureAlgorithm {
            self.0.algorithm()
        }
    }
    PublicKey::from_der(&Other(key, bytes).subject_public_key_info()).unwrap()
}

#[test]
fn a_key_does_not_come_back_in_another_encoding() {
    let fabric = Fabric::new();
    let enrol = |key: &PublicKey| fabric.enrol(0, &fabric.token("acme/hq/press"), key);
    let new_key = |kind| PublicKey::of(&rcgen::KeyPair::generate_for(kind).unwrap()).unwrap();
    for kind in [&rcgen::PKCS_ECDSA_P256_SHA256, &rcgen::PKCS_ECDSA_P384_SHA384] {
        for first in 0..3 {
            let usual = new_key(kind);
            let point = &usual.der_bytes()[1..];
            let parity = point.last().unwrap() & 1;
            let compressed = encoded_as(&usual, &[&[2 + parity], &point[..point.len() / 2]].concat());
            let hybrid = encoded_as(&usual, &[&[6 + parity], point].concat());
            let forms = [usual.clone(), compressed, hybrid];
            // No library needs to read the hybrid form.
            if enrol(&forms[first]).is_err() {
                assert_eq!(first, 2);
                continue;
            }
            for form in &forms {
                assert!(enrol(form).is_err());
            }
            assert_refused(enrol(&forms[1]), "make a new key");
        }
    }
    // The library that verifies signatures also takes a whole `SubjectPublicKeyInfo` for a key.
    for kind in [&rcgen::PKCS_ECDSA_P256_SHA256, &rcgen::PKCS_ED25519, &rcgen::PKCS_RSA_SHA256] {
        let usual = new_key(kind);
        enrol(&usual).unwrap();
        for bytes in [usual.subject_public_key_info(), [usual.der_bytes(), &[0]].concat()] {
            assert_refused(enrol(&encoded_as(&usual, &bytes)), "no standard encoding");
        }
    }
}
