use std::sync::Arc;

use super::*;
use crate::access::bundle::tests::head_for;
use crate::access::bundle::{Bundle, Head};
use crate::access::identity::some_certificate;
use crate::fixtures::{section, tenant};

fn extended(id: &str, extensions: Vec<Extension>) -> Section {
    Section { extensions, ..section(id, &[]) }
}

fn own_ca() -> Extension {
    Extension::own_cas(&[some_certificate(true)])
}

fn unknown(kind: u16, critical: bool) -> Extension {
    Extension { kind, critical, bytes: Vec::new() }
}

fn head_with(section: &Section) -> Head {
    let mut head = head_for(&[]);
    head.set_sections([([1; 32], section)]);
    head
}

fn check(section: Section) -> Result<(), BundleError> {
    Bundle::assemble(head_with(&section), vec![([1; 32], section)]).map(drop)
}

#[test]
fn a_section_names_its_critical_types_and_own_cas() {
    let ca = some_certificate(true);
    let section = extended("acme", vec![Extension::own_cas(&[&ca, &ca]), unknown(9, false)]);
    assert_eq!(section.critical_types(), [OWN_CAS]);
    assert_eq!(section.own_cas(), [&ca, &ca]);
    assert_eq!(check(section), Ok(()));
}

#[test]
fn malformed_and_unknown_critical_extensions_are_refused() {
    let acme = || tenant("acme");
    let mut cut = own_ca();
    cut.bytes.pop();
    let too_many_cas = Extension::own_cas(&vec![some_certificate(true); OWN_CAS_MAX + 1]);
    let too_many = (2..).take(EXTENSIONS_MAX + 1).map(|kind| unknown(kind, false)).collect();
    let cases = [
        (vec![unknown(900, true)], BundleError::UnknownExtension(acme(), 900)),
        (vec![unknown(9, false), own_ca()], BundleError::ExtensionOrder(acme())),
        (vec![own_ca(), own_ca()], BundleError::ExtensionOrder(acme())),
        (too_many, BundleError::TooMany("extensions", EXTENSIONS_MAX + 1)),
        (vec![Extension { critical: false, ..own_ca() }], BundleError::OwnCas(acme())),
        (vec![unknown(OWN_CAS, true)], BundleError::OwnCas(acme())),
        (vec![cut], BundleError::OwnCas(acme())),
        (vec![Extension::own_cas(&[some_certificate(false)])], BundleError::OwnCas(acme())),
        (vec![too_many_cas], BundleError::TooMany("own CAs", OWN_CAS_MAX + 1)),
    ];
    for (extensions, error) in cases {
        assert_eq!(check(extended("acme", extensions)), Err(error));
    }
}

#[test]
fn superusers_and_the_operator_have_no_own_ca() {
    for id in ["root-org", "operator"] {
        assert_eq!(check(extended(id, vec![own_ca()])), Err(BundleError::PrivilegedOwnCa(tenant(id))));
    }
}

#[test]
fn an_old_section_with_an_own_ca_ends_when_its_tenant_becomes_a_superuser() {
    let is_in_force = |id: &str| {
        let earlier = vec![([2; 32], Arc::new(extended(id, vec![own_ca()])))];
        let bundle = Bundle::assemble_with_earlier(head_with(&section(id, &[])), Vec::new(), earlier).unwrap();
        bundle.section(id).is_some()
    };
    assert!(is_in_force("acme"));
    assert!(!is_in_force("root-org"));
}
