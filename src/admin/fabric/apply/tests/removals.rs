//! A tenant that is removed, and a new one of its name.

use glocal_core::access::bundle::{Grant, GrantAccess, TenantChanges, TenantPart};

use super::administrators::changed;
use super::*;
use crate::fixtures::filter;

const C1: &str = "\n[[tenant]]\nid = \"c1\"\nregions = [\"region-a\"]\n\
                  \n[[agent]]\nname = \"carl\"\nregion = \"region-a\"\ntenant = \"c1\"\n";

/// Applies a plan in which tenantA has an administrator, some seconds from now.
fn apply_with(fabric: &Fabric, more: &str, above: impl Into<Options>, seconds: i64) -> Applied {
    let (text, _) = PLAN.split_once("\n[[grant]]").unwrap();
    let id = "id = \"tenantA\"\n";
    let text = text.replace(id, &format!("{id}administrators = [\"region-a/alice\"]\n"));
    let plan = Plan::parse(&format!("resigner = \"region-a/broker-a\"\n{text}{more}"), "p").unwrap();
    apply_at(&plan, &fabric.out(), above, UnixTime(now().0 + seconds), &mut |_| {}).unwrap()
}

/// Returns the re-signer's file after the administrator has given grants to c1 and tenantB.
fn granted(fabric: &Fabric, revision: u64) -> PathBuf {
    let grant = |to: &str, access: GrantAccess| Grant {
        name: label(&format!("for-{to}")),
        tenant: tenant(to),
        access,
        filter: filter("quote"),
        expires: None,
    };
    let part = TenantPart {
        grants: vec![grant("c1", GrantAccess::Request), grant("tenantB", GrantAccess::Read)],
        ..TenantPart::default()
    };
    changed(fabric, newest(fabric).head().version + 1, revision, &part)
}

fn newest(fabric: &Fabric) -> Bundle {
    fabric.bundle("bundle/bundle.glocal")
}

fn receivers(grants: &[Grant]) -> Vec<&str> {
    grants.iter().map(|grant| grant.tenant.as_str()).collect()
}

#[test]
fn a_removal_ends_and_lists_the_grants_of_administrators() {
    let fabric = Fabric::new();
    apply_with(&fabric, C1, 0, 0);
    let file = granted(&fabric, 1);
    let notes = apply_with(&fabric, "", Above::Bundle(file.clone()), 1).notes.concat();
    assert!(notes.contains("grant for-c1 of tenant tenantA (request quote by c1) has ended"), "{notes}");
    for more in ["", C1, C1] {
        apply_with(&fabric, more, Above::Bundle(file.clone()), 2);
        assert_eq!(receivers(&newest(&fabric).section("tenantA").unwrap().grants), ["tenantB"]);
    }

    // A grant to the new tenant stays.
    let file = granted(&fabric, 2);
    apply_with(&fabric, C1, Above::Bundle(file), 3);
    assert_eq!(receivers(&newest(&fabric).section("tenantA").unwrap().grants), ["c1", "tenantB"]);
    assert!(apply_with(&fabric, C1, 0, 4).is_unchanged());
}

#[test]
fn a_resigner_that_has_missed_the_removal_restores_no_grant_for_the_new_tenant() {
    let fabric = Fabric::new();
    apply_with(&fabric, C1, 0, 0);
    let mut changes = TenantChanges::default();
    changes.record(&bundle::unverified(&bundle::read(&granted(&fabric, 1)).unwrap()).unwrap());
    for (more, seconds) in [("", 1), (C1, 2), (C1, 3)] {
        apply_with(&fabric, more, 0, seconds);
    }
    let bundle = newest(&fabric);
    changes.record(&bundle);
    assert_eq!(receivers(&changes.restored(&bundle)[0].section.grants), ["tenantB"]);
}

#[test]
fn certificates_of_a_removed_tenant_are_not_those_of_the_new_one() {
    let fabric = Fabric::new();
    let stem = "agents/c1/carl@region-a";
    let verdict = || {
        let chain = fabric.chain(&format!("{stem}.pem"));
        explain(&chain, &fabric.roots(), &fabric.envelope("bundle/bundle.glocal"), UnixTime(now().0 + 9)).deny()
    };
    apply_with(&fabric, C1, 0, 0);
    assert_eq!(verdict(), None);
    apply_with(&fabric, "", 0, 0);
    let warnings = apply_with(&fabric, C1, 0, 0).warnings.concat();
    assert_eq!(verdict(), Some(Deny::CertRevoked));
    assert!(warnings.contains("move certificate and key away"), "{warnings}");

    for kind in ["pem", "key"] {
        std::fs::remove_file(fabric.out().join(format!("{stem}.{kind}"))).unwrap();
    }
    apply_with(&fabric, C1, 0, 0);
    assert_eq!(verdict(), None);
}
