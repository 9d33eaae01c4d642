//! A tenant that is removed, and a new one of its name.

use glocal_core::access::bundle::{Grant, GrantAccess, TenantChanges, TenantPart};

use super::administrators::changed;
use super::*;
use crate::fixtures::filter;
use crate::safeguard::{Consent, Hazard};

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

/// Applies a plan with these lines in a further tenant `c1`. Returns the generations of that tenant's stores.
fn generations(fabric: &Fabric, lines: Option<&str>, consent: Consent) -> Result<Vec<u32>, ApplyError> {
    let c1 = lines.map(|lines| format!("\n[[tenant]]\nid = 'c1'\nregions = ['region-a', 'region-b']\n{lines}\n"));
    let plan = Plan::parse(&format!("{PLAN}{}", c1.unwrap_or_default()), "p").unwrap();
    let consent = Consent { cut_off: vec![tenant("c1")], ..consent };
    apply_at(&plan, &fabric.out(), Options { consent, ..Options::from(0) }, now(), &mut |_| {})?;
    let bundle = newest(fabric);
    Ok(bundle.section("c1").iter().flat_map(|section| section.stores()).map(|store| store.terms.generation).collect())
}

const HOME: &str = "home = 'region-a/broker-a'";
const WITH_SITE: &str = "home = 'region-a/broker-a'\n[[tenant.site]]\nname = 'plant'\nbroker = 'region-b/broker-b'";

/// Returns a fabric from which `c1` was removed, with its home and its site.
fn after_removal() -> Fabric {
    let fabric = Fabric::new();
    assert_eq!(generations(&fabric, Some(WITH_SITE), Consent::default()).unwrap(), [1, 1]);
    generations(&fabric, None, Consent::default()).unwrap();
    fabric
}

#[test]
fn a_reused_name_gets_the_old_stores_only_with_consent() {
    let fabric = after_removal();
    let restore = || Consent { restore: vec![tenant("c1")], ..Consent::default() };
    for consent in [Consent::default(), Consent { fresh: vec![tenant("c1")], ..restore() }] {
        let refused = generations(&fabric, Some(WITH_SITE), consent);
        assert!(matches!(refused, Err(ApplyError::Hazards(found)) if found.0 == [Hazard::ReusesName(tenant("c1"))]));
    }
    let elsewhere = generations(&fabric, Some("home = 'region-b/broker-b'"), restore()).unwrap_err().to_string();
    assert!(elsewhere.contains("are on region-a/broker-a"), "{elsewhere}");
    assert_eq!(generations(&fabric, Some(WITH_SITE), restore()).unwrap(), [1, 1]);
}

#[test]
fn a_fresh_tenant_gets_no_old_store_even_if_it_adds_that_store_later() {
    let fresh = || Consent { fresh: vec![tenant("c1")], ..Consent::default() };
    for first in ["home = 'off'", HOME, WITH_SITE] {
        let fabric = after_removal();
        generations(&fabric, Some(first), fresh()).unwrap();
        // Neither a repeated flag nor a later apply raises the generations again.
        for consent in [Consent::default(), fresh(), Consent::default()] {
            assert_eq!(generations(&fabric, Some(WITH_SITE), consent).unwrap(), [2, 2], "{first}");
        }
    }
}

#[test]
fn a_plan_ends_confinement_and_private_replies_only_with_consent() {
    let fabric = Fabric::new();
    generations(&fabric, Some("confine_sites = true\nowner_only_replies = true"), Consent::default()).unwrap();
    let expected = [Hazard::EndsConfinement(tenant("c1")), Hazard::SharesReplies(tenant("c1"))];
    let refused = generations(&fabric, Some(""), Consent::default());
    assert!(matches!(refused, Err(ApplyError::Hazards(found)) if found.0 == expected));
    generations(&fabric, Some(""), Consent { open: vec![tenant("c1")], ..Consent::default() }).unwrap();
}
