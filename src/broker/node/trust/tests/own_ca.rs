//! Tests that a tenant's own CA can issue agents of this tenant, and nothing else.

use glocal_core::access::bundle::Extension;

use super::agreement::Judges;
use super::*;

pub(super) fn new_ca(name: &str) -> Authority {
    CertifiedIssuer::self_signed(authority_params(name), KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap())
        .unwrap()
}

fn issuer(ca: &Authority) -> IssuerEntry {
    IssuerEntry { key: authority_key(ca), regions: vec![label("region-a")] }
}

/// Replaces the region CAs of a section by own CAs, for `region-a`.
fn set_cas(section: &mut Section, cas: &[&Authority]) {
    let certificates: Vec<_> = cas.iter().map(|ca| ca.der()).collect();
    section.extensions = vec![Extension::own_cas(&certificates)];
    section.issuers = cas.iter().map(|ca| issuer(ca)).collect();
}

/// Returns the broker `region-a/a1` of a fabric in which `acme` has these CAs.
pub(super) fn judges(fabric: &Fabric, cas: &[&Authority]) -> Judges {
    Judges::new(fabric, fabric.roots(), |_, sections| set_cas(&mut sections[0], cas))
}

/// Returns the next trust epoch, after a change of the section of `acme`.
fn next(fabric: &Fabric, trust: &Trust, change: impl FnOnce(&mut Section)) -> Trust {
    let bundle = fabric.bundle(|head, sections| {
        head.version = 2;
        change(&mut sections[0]);
    });
    renew(trust, bundle).unwrap()
}

#[test]
fn an_own_ca_issues_the_agents_of_its_tenant() {
    let fabric = Fabric::new();
    let ca = new_ca("acme CA");
    let judges = judges(&fabric, &[&new_ca("other CA"), &ca]);
    let leaf = issue(&agent("acme", "region-a", "x"), &ca);
    let principal = judges.verdict(&leaf.chain, unix_now()).unwrap();
    assert_eq!((principal.tenant().as_str(), principal.role()), ("acme", Role::Tenant));
    assert_eq!(principal.issuer(), Some(authority_key(&ca)));
    assert_eq!(judges.verdict(&leaf.chain[..1], unix_now()), Ok(principal), "the file need not contain the CA");

    let mut bare = agent("acme", "region-a", "x");
    bare.extended_key_usages.clear();
    bare.distinguished_name.remove(DnType::OrganizationalUnitName);
    assert_eq!(judges.verdict(&issue(&bare, &ca).chain, unix_now()).unwrap().named(), None);
}

#[test]
fn an_own_ca_issues_no_other_client() {
    let fabric = Fabric::new();
    let ca = new_ca("acme CA");
    let of_beta = new_ca("beta CA");
    let judges = Judges::new(&fabric, fabric.roots(), |_, sections| {
        set_cas(&mut sections[0], &[&ca]);
        set_cas(&mut sections[1], &[&of_beta]);
        // Even a section that lists the key does not get the certificates of another section.
        for section in &mut sections[1..] {
            section.issuers.push(issuer(&ca));
        }
    });
    let honest = agent("acme", "region-a", "x");
    let below = CertifiedIssuer::signed_by(
        authority_params("below"),
        KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap(),
        &ca,
    )
    .unwrap();
    let mut server = honest.clone();
    server.extended_key_usages = vec![rcgen::ExtendedKeyUsagePurpose::ServerAuth];
    let mut unnumbered = honest.clone();
    unnumbered.serial_number = Some(0.into());
    let cases = [
        ("a tenant with another CA", issue(&agent("beta", "region-a", "x"), &ca), Deny::CertUntrusted),
        ("a tenant without a CA", issue(&agent("public", "region-a", "x"), &ca), Deny::CertUntrusted),
        ("a superuser", issue(&agent("cresco-system", "region-a", "x"), &ca), Deny::CertUntrusted),
        ("an unknown tenant", issue(&agent("gamma", "region-a", "x"), &ca), Deny::CertUntrusted),
        ("another tenant's CA", issue(&honest, &of_beta), Deny::CertUntrusted),
        ("a CA of the same name", issue(&honest, &new_ca("acme CA")), Deny::CertUntrusted),
        ("another region", issue(&agent("acme", "region-b", "x"), &ca), Deny::IssuerBinding),
        ("a CA below the listed one", issue(&honest, &below), Deny::IssuerBinding),
        ("the replaced region CA", fabric.agent("acme", "region-a", "x"), Deny::IssuerBinding),
        ("a server's usage", issue(&server, &ca), Deny::CertUsage),
        ("the serial number 0", issue(&unnumbered, &ca), Deny::CertMalformed),
    ];
    for (what, leaf, reason) in cases {
        assert_eq!(judges.verdict(&leaf.chain, unix_now()), Err(reason), "{what}");
    }
}

#[test]
fn an_own_ca_issues_no_broker() {
    let fabric = Fabric::new();
    let ca = new_ca("acme CA");
    let judges = Judges::new(&fabric, fabric.roots(), |head, sections| {
        set_cas(&mut sections[0], &[&ca]);
        // Only the missing path to a root refuses the certificates then.
        head.nodes[0].issuers.push(authority_key(&ca));
    });
    let trust = &judges.trust;
    let mut for_tenant = broker("global/g1");
    for_tenant.distinguished_name.push(DnType::OrganizationName, "acme");
    for (params, as_client) in [(broker("global/g1"), Deny::CertUntrusted), (for_tenant, Deny::NodeOnClientPort)] {
        let chain = issue(&params, &ca).chain;
        // The client port comes first, because it puts the chain into the cache.
        assert_eq!(judges.verdict(&chain, unix_now()), Err(as_client));
        assert_eq!(trust.identify_dialler(&chain, unix_now()), Err(Deny::CertUntrusted));
        for usage in [Usage::Client, Usage::Server] {
            assert_eq!(trust.identify_node(&chain, usage, unix_now()), Err(Deny::CertUntrusted));
            assert_eq!(trust.identify_tenant_leaf(&chain, usage, unix_now()), Err(Deny::CertUntrusted));
            assert_eq!(trust.admit_broker(&chain, usage, unix_now()), Err(Deny::CertUntrusted));
        }
    }
}

#[test]
fn the_cache_notices_a_removed_ca() {
    let fabric = Fabric::new();
    let kept = new_ca("new CA");
    let removed = new_ca("old CA");
    let trust = judges(&fabric, &[&kept, &removed]).trust;
    let stays = issue(&agent("acme", "region-a", "x"), &kept).chain;
    let goes = issue(&agent("acme", "region-a", "y"), &removed).chain;
    let principal = trust.identify_client(&stays, unix_now()).unwrap();
    assert!(trust.identify_client(&goes, unix_now()).is_ok());
    let without_one = next(&fabric, &trust, |section| {
        set_cas(section, &[&kept]);
        section.issuers.push(issuer(&removed));
    });
    assert_eq!(without_one.retain_client(&stays, unix_now()), Ok(principal));
    assert_eq!(without_one.retain_client(&goes, unix_now()), Err(Deny::CertUntrusted));
    let without_all = next(&fabric, &trust, |section| section.issuers.push(issuer(&kept)));
    assert_eq!(without_all.retain_client(&stays, unix_now()), Err(Deny::CertUntrusted));
}

#[test]
fn agents_end_with_their_ca_unless_it_is_renewed() {
    let fabric = Fabric::new();
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap().serialize_pem();
    let [short, long] = [1_000, 50_000].map(|seconds| {
        let params = valid(authority_params("acme CA"), -60, seconds);
        CertifiedIssuer::self_signed(params, KeyPair::from_pem(&key).unwrap()).unwrap()
    });
    let trust = judges(&fabric, &[&short]).trust;
    let chain = issue(&agent("acme", "region-a", "x"), &short).chain;
    let principal = trust.identify_client(&chain, unix_now()).unwrap();
    assert_eq!(trust.retain_client(&chain, UnixTime(unix_now().0 - 1_000)), Err(Deny::CertNotYetValid));
    let later = UnixTime(unix_now().0 + 2_000);
    assert_eq!(trust.retain_client(&chain, later), Err(Deny::CertExpired));
    let renewed = next(&fabric, &trust, |section| set_cas(section, &[&long]));
    assert!(renewed.retain_client(&chain, later).unwrap().is_same_but_for_expiry(&principal));
}

#[test]
fn a_file_with_an_unknown_critical_extension_is_of_a_later_release() {
    let fabric = Fabric::new();
    let extension = Extension { kind: 999, critical: true, bytes: Vec::new() };
    let file = fabric.envelope(|_, sections| sections[0].extensions.push(extension)).encode().unwrap();
    assert!(load_bundle(&file, &fabric.roots(), 0, unix_now()).unwrap_err().is_newer_format());
}
