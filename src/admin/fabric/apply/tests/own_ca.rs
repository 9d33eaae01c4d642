//! Applying a plan in which a tenant has its own CAs.

use glocal_core::access::bundle::{OWN_CAS, Revocation, Section};
use glocal_core::access::identity::KeyId;
use glocal_core::limits::OWN_CAS_MAX;

use super::*;
use crate::pki::Ca;

const BUNDLE: &str = "bundle/bundle.glocal";

/// Returns the text of the plan with a further tenant `acme`.
fn plan_text(keys: &str) -> String {
    format!("{PLAN}\n[[tenant]]\nid = 'acme'\nregions = ['region-b', 'region-a']\n{keys}\n")
}

impl Fabric {
    fn plan_with(&self, keys: &str) -> Plan {
        Plan::parse(&plan_text(keys), self.directory.path().join("fabric.toml").to_str().unwrap()).unwrap()
    }

    /// Applies the plan with these keys of `acme`. Returns its section and the warnings.
    fn apply_with(&self, keys: &str) -> (Section, String) {
        let (applied, _) = self.apply(&self.plan_with(keys)).unwrap();
        (self.bundle(BUNDLE).section("acme").unwrap().clone(), applied.warnings.join("\n"))
    }

    /// Writes a file beside the plan with a CA that was made some days ago. Returns its key.
    fn write_ca(&self, file: &str, age_days: i64) -> KeyId {
        let ca = Ca::make(&label("acme"), None, UnixTime(now().0 - age_days * 86_400)).unwrap();
        std::fs::write(self.directory.path().join(file), pki::to_pem(ca.der())).unwrap();
        pki::key_id(ca.der()).unwrap()
    }
}

fn issuers(section: &Section) -> Vec<KeyId> {
    section.issuers.iter().map(|issuer| issuer.key).collect()
}

#[test]
fn own_cas_replace_the_region_cas_unless_the_list_keeps_them() {
    let fabric = Fabric::new();
    let key = fabric.write_ca("ca.pem", 0);
    let (plain, _) = fabric.apply_with("");
    assert_eq!(fabric.apply_with("ca = ['regions']").0, plain);
    let (own, _) = fabric.apply_with("ca = ['ca.pem']");
    assert_eq!((issuers(&own), own.critical_types()), (vec![key], vec![OWN_CAS]));
    assert_eq!(own.issuers[0].regions, [label("region-a"), label("region-b")]);
    let (both, _) = fabric.apply_with("ca = ['ca.pem', 'regions']");
    assert_eq!(issuers(&both), [issuers(&plain), vec![key]].concat());
}

#[test]
fn order_and_repetition_of_cas_do_not_matter() {
    let fabric = Fabric::new();
    fabric.write_ca("one.pem", 0);
    fabric.write_ca("two.pem", 0);
    let (first, _) = fabric.apply_with("ca = ['one.pem', 'two.pem']");
    assert_eq!(fabric.apply_with("ca = ['two.pem', 'one.pem', './two.pem']").0, first);
}

#[test]
fn a_section_gets_another_id_and_a_warning_only_with_other_critical_types() {
    let fabric = Fabric::new();
    fabric.write_ca("one.pem", 0);
    fabric.write_ca("two.pem", 0);
    let (plain, _) = fabric.apply_with("");
    let before = fabric.bundle(BUNDLE);
    let (first, warnings) = fabric.apply_with("ca = ['one.pem']");
    assert_ne!(first.id(), plain.id());
    assert_eq!(first.id().lineage(), plain.id().lineage());
    assert!(warnings.contains("old rules of acme"), "{warnings}");
    let lines = crate::diff::diff(&before, &fabric.bundle(BUNDLE));
    let is_the_ca =
        |line: &String| line.starts_with("+ tenant acme: own CA ") && line.contains("CN=acme root, expires");
    assert!(lines.iter().any(is_the_ca), "{lines:?}");

    let (second, warnings) = fabric.apply_with("ca = ['two.pem']");
    assert_eq!((second.id(), warnings.as_str()), (first.id(), ""));
    let (again, warnings) = fabric.apply_with("");
    assert_eq!(again, plain);
    assert!(warnings.contains("old rules of acme"), "{warnings}");
}

#[test]
fn a_serial_number_is_revoked_for_each_ca_of_the_tenant() {
    let fabric = Fabric::new();
    let key = fabric.write_ca("ca.pem", 0);
    let revocation = "[[revocation]]\ntenant = 'acme'\nregion = 'region-a'\nserial = '07'";
    let (section, _) = fabric.apply_with(&format!("ca = ['ca.pem']\n{revocation}"));
    let of_region = pki::key_id(&fabric.chain("regions/region-a/ca.pem")[0]).unwrap();
    assert_eq!(section.revocations, [of_region, key].map(|issuer| Revocation::Serial { issuer, serial: vec![7] }));
}

#[test]
fn dates_of_a_ca_cause_warnings_only() {
    let fabric = Fabric::new();
    for (age_days, expected) in [(3_000, "ends at"), (4_000, "ends at"), (-2, "is not valid before")] {
        fabric.write_ca("ca.pem", age_days);
        let (_, warnings) = fabric.apply_with("ca = ['ca.pem']");
        assert!(warnings.contains(&format!("own CA 'CN=acme root' of tenant 'acme' {expected}")), "{warnings}");
    }
}

#[test]
fn a_file_without_a_usable_ca_changes_nothing() {
    let fabric = Fabric::new();
    let new_ca = |_| pki::to_pem(Ca::make(&label("acme"), None, now()).unwrap().der());
    std::fs::write(fabric.directory.path().join("many.pem"), (0..=OWN_CAS_MAX).map(new_ca).collect::<String>())
        .unwrap();
    let cases = [
        ("missing.pem", "missing.pem: "),
        ("out/regions/global/ca.key", "holds no certificate"),
        ("out/nodes/region-a-broker-a/node.pem", "is not that of a CA"),
        ("out/nodes/region-a-broker-a/root.pem", "is a CA of this fabric"),
        ("out/regions/global/ca.pem", "is a CA of this fabric"),
        ("many.pem", "at most 16 own CAs"),
    ];
    for (file, expected) in cases {
        let [conflict] = &fabric.conflicts(&fabric.plan_with(&format!("ca = ['{file}']")))[..] else {
            panic!("{file}")
        };
        assert!(conflict.contains(expected) && conflict.ends_with("(ca of tenant 'acme')"), "{conflict}");
    }
}

#[test]
fn mistakes_with_the_key_ca_are_reported() {
    let own = plan_text("ca = ['ca.pem']");
    let cases = [
        (plan_text("ca = []"), "ca: list files"),
        (plan_text("ca = ['']"), "ca[0]: is empty"),
        (plan_text("ca = ['a', 'a']"), "ca[1]: entry 'a' is declared twice"),
        (own.replace("superusers = [", "superusers = ['acme', "), "ca: a superuser tenant cannot"),
        (own.replace("'acme'", &format!("'{}'", Fabric::new().plan.operator)), "ca: the operator's tenant cannot"),
        (own.replace("['region-b', 'region-a']", "[]"), "ca: needs at least one entry in regions"),
        (format!("{own}[[agent]]\nname = 'x'\nregion = 'region-a'\ntenant = 'acme'"), "only its own CAs issue"),
    ];
    for (text, expected) in cases {
        let errors = Plan::parse(&text, "p").unwrap_err().to_string();
        assert!(errors.contains(expected) && errors.lines().count() == 1, "{errors}");
    }
}
