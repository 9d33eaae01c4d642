use glocal_core::access::bundle::Extension;
use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, CertifiedIssuer, IsCa, KeyIdMethod, KeyPair,
    RevocationReason, RevokedCertParams, SerialNumber, SigningKey as _, date_time_ymd,
};

use super::*;
use crate::fixtures::{section, tenant};

type Authority = CertifiedIssuer<'static, KeyPair>;

fn new_ca() -> Authority {
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    CertifiedIssuer::self_signed(params, KeyPair::generate_for(&rcgen::PKCS_ED25519).unwrap()).unwrap()
}

fn section_with(cas: &[&Authority]) -> Section {
    let certificates: Vec<_> = cas.iter().map(|ca| ca.der()).collect();
    Section { extensions: vec![Extension::own_cas(&certificates)], ..section("acme", &[]) }
}

/// Returns a list that has been overdue for years.
fn list(ca: &Authority, entries: &[(&[u8], RevocationReason)]) -> rcgen::CertificateRevocationList {
    let entry = |(serial, reason): &(&[u8], _)| RevokedCertParams {
        serial_number: SerialNumber::from_slice(serial),
        revocation_time: date_time_ymd(2020, 1, 1),
        reason_code: Some(*reason),
        invalidity_date: Some(date_time_ymd(2020, 1, 1)),
    };
    let params = CertificateRevocationListParams {
        this_update: date_time_ymd(2020, 1, 1),
        next_update: date_time_ymd(2020, 2, 1),
        crl_number: 1.into(),
        issuing_distribution_point: None,
        revoked_certs: entries.iter().map(entry).collect(),
        key_identifier_method: KeyIdMethod::Sha256,
    };
    params.signed_by(ca).unwrap()
}

fn one(ca: &Authority, serial: u8) -> rcgen::CertificateRevocationList {
    list(ca, &[(&[serial], RevocationReason::KeyCompromise)])
}

fn revoked(ca: &Authority, serial: u8) -> Revocation {
    Revocation::Serial { issuer: crate::pki::key_id(ca.der()).unwrap(), serial: vec![serial] }
}

#[test]
fn an_overdue_list_gives_its_serial_numbers_in_every_encoding() {
    let ca = new_ca();
    let section = section_with(&[&new_ca(), &ca]);
    let entries: [(&[u8], _); 6] = [
        (&[0x99], RevocationReason::KeyCompromise),
        (&[7], RevocationReason::CertificateHold),
        (&[7], RevocationReason::Superseded),
        (&[8], RevocationReason::RemoveFromCrl),
        (&[0], RevocationReason::Superseded),
        (&[1; SERIAL_BYTES_MAX + 1], RevocationReason::Superseded),
    ];
    let crl = list(&ca, &entries);
    let pem = crl.pem().unwrap();
    let windows = format!("\u{feff}{}", pem.replace('\n', "\r\n"));
    let utf16: Vec<u8> = windows.encode_utf16().flat_map(u16::to_le_bytes).collect();
    let after_text = format!("Certificate Revocation List (CRL):\n{}{pem}", ca.pem());
    for file in [crl.der().as_ref(), pem.as_bytes(), windows.as_bytes(), &utf16, after_text.as_bytes()] {
        assert_eq!(revocations(&section, file), Ok(vec![revoked(&ca, 7), revoked(&ca, 0x99)]));
    }
    assert_eq!(revocations(&section, list(&ca, &[]).der()), Ok(Vec::new()));
    assert_eq!(holds(pem.as_bytes()), Holds { imposed: 1, lifted: 1 });
}

#[test]
fn each_list_of_a_file_counts_for_its_own_ca() {
    let [first, second] = [new_ca(), new_ca()];
    let section = section_with(&[&first, &second]);
    let file = one(&first, 1).pem().unwrap() + &one(&second, 2).pem().unwrap();
    let found = revocations(&section, file.as_bytes()).unwrap();
    assert!(found.len() == 2 && found.contains(&revoked(&first, 1)) && found.contains(&revoked(&second, 2)));
    let indented = one(&first, 1).pem().unwrap() + " " + &one(&second, 2).pem().unwrap();
    assert_eq!(revocations(&section, indented.as_bytes()), Err(CrlError::Malformed));
    let marked = format!("\u{feff}{}", one(&first, 1).pem().unwrap());
    let mixed = marked.encode_utf16().flat_map(u16::to_le_bytes).chain(one(&second, 2).pem().unwrap().into_bytes());
    assert_eq!(revocations(&section, &Vec::from_iter(mixed)), Err(CrlError::Malformed));
}

#[test]
fn foreign_and_damaged_lists_are_refused() {
    let ca = new_ca();
    let own = section_with(&[&ca]);
    let crl = one(&ca, 1);
    assert_eq!(revocations(&section("acme", &[]), crl.der()), Err(CrlError::NoOwnCa(tenant("acme"))));
    assert_eq!(revocations(&own, one(&new_ca(), 1).der()), Err(CrlError::Signature(tenant("acme"))));
    let pem = crl.pem().unwrap();
    for file in [&[][..], ca.der(), ca.pem().as_bytes(), &pem.as_bytes()[..pem.len() - 30]] {
        assert_eq!(revocations(&own, file), Err(CrlError::Malformed));
    }
    for at in 0..crl.der().len() {
        let mut changed = crl.der().to_vec();
        changed[at] ^= 2;
        // Some bytes outside of the signed part have no effect.
        assert!(revocations(&own, &changed).map_or(true, |found| found == [revoked(&ca, 1)]), "{at}");
    }
}

#[test]
fn an_indirect_list_is_refused() {
    let ca = new_ca();
    let mut der = one(&ca, 1).der().to_vec();
    // rcgen writes no certificateIssuer, so the extension invalidityDate gets its identifier.
    let at = der.windows(5).position(|bytes| bytes == [6, 3, 0x55, 0x1d, 24]).unwrap();
    der[at + 4] = 29;
    let signature = ca.key().sign(parse(&der).unwrap().tbs_cert_list.as_ref()).unwrap();
    der.truncate(der.len() - signature.len());
    der.extend(signature);
    assert_eq!(revocations(&section_with(&[&ca]), &der), Err(CrlError::Indirect));
}
