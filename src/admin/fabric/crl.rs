//! Reads and verifies the certificate revocation lists (CRLs, RFC 5280 section 5) of a tenant's own CAs.
//!
//! Brokers do not read CRLs. The operator adds a CRL's serial numbers to the tenant's section, where they stay
//! permanently. The dates of a CRL are therefore ignored: an expired CRL still names revoked certificates.

use std::collections::BTreeSet;

use glocal_core::access::bundle::{Revocation, Section};
use glocal_core::access::identity::KeyId;
use glocal_core::limits::{REVOCATIONS_MAX, SERIAL_BYTES_MAX};
use glocal_core::name::TenantId;
use glocal_pki::Roots;
use rustls_pki_types::CertificateRevocationListDer;
use rustls_pki_types::pem::PemObject as _;
use x509_parser::asn1_rs::{FromDer as _, Oid, oid};
use x509_parser::revocation_list::{CertificateRevocationList, RevokedCertificate};
use x509_parser::x509::ReasonCode;

/// Extension of an entry that names another CA as the issuer of its certificate (RFC 5280 section 5.3.3).
const CERTIFICATE_ISSUER: Oid<'static> = oid!(2.5.29.29);

/// Reason to refuse a CRL. The error text is meant to follow the file's name.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CrlError {
    /// The section has no CA that could have signed the list.
    #[error("cannot be verified: tenant '{0}' has no CA of its own")]
    NoOwnCa(TenantId),
    /// The bytes are not a CRL.
    #[error("is not a certificate revocation list in PEM or DER form, or is damaged")]
    Malformed,
    /// Another key has signed the list, or it was changed.
    #[error("is not signed by an own CA of tenant '{0}'")]
    Signature(TenantId),
    /// The list is an indirect one.
    #[error("also lists certificates of other CAs than its signer; use a list of each CA")]
    Indirect,
    /// The list does not fit into a section.
    #[error("lists {0} certificates, but a tenant can have at most {REVOCATIONS_MAX} revocations")]
    TooLong(usize),
}

/// Verifies a CRL against the own CAs of a section, and returns its entries, sorted and without duplicates.
///
/// `crl` is one list in DER, or one or more in PEM. A certificate on hold counts as revoked.
///
/// # Errors
/// [`CrlError`] if any list in the file is refused.
pub fn revocations(section: &Section, crl: &[u8]) -> Result<Vec<Revocation>, CrlError> {
    let tenant = &section.tenant;
    let cas = Roots::own_cas(section).ok_or_else(|| CrlError::NoOwnCa(tenant.clone()))?;
    let mut revoked: BTreeSet<(KeyId, Vec<u8>)> = BTreeSet::new();
    for der in lists(crl)? {
        let list = parse(&der)?;
        let signer = cas.signer_of(list.tbs_cert_list.as_ref(), &list.signature_value.data);
        let signer = signer.ok_or_else(|| CrlError::Signature(tenant.clone()))?;
        for entry in list.iter_revoked_certificates() {
            if entry.find_extension(&CERTIFICATE_ISSUER).is_some() {
                return Err(CrlError::Indirect);
            }
            revoked.extend(revoked_serial(entry).map(|serial| (signer, serial)));
        }
    }
    if revoked.len() > REVOCATIONS_MAX {
        return Err(CrlError::TooLong(revoked.len()));
    }
    Ok(revoked.into_iter().map(|(issuer, serial)| Revocation::Serial { issuer, serial }).collect())
}

/// Counts the entries that put a certificate on hold, and the entries that lift a hold. [`revocations`] must have
/// verified the file.
#[must_use]
pub fn holds(crl: &[u8]) -> Holds {
    let mut holds = Holds::default();
    for der in lists(crl).unwrap_or_default() {
        let Ok(list) = parse(&der) else { continue };
        for (_, reason) in list.iter_revoked_certificates().filter_map(RevokedCertificate::reason_code) {
            holds.imposed += usize::from(reason == ReasonCode::CertificateHold);
            holds.lifted += usize::from(reason == ReasonCode::RemoveFromCRL);
        }
    }
    holds
}

/// Counts of a CRL's entries about certificate holds. A fabric cannot undo a revocation, so it treats a hold as
/// permanent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Holds {
    /// Certificates on hold.
    pub imposed: usize,
    /// Certificates whose hold was lifted.
    pub lifted: usize,
}

/// Returns the lists of a file, in DER.
fn lists(file: &[u8]) -> Result<Vec<CertificateRevocationListDer<'_>>, CrlError> {
    if parse(file).is_ok() {
        return Ok(vec![file.into()]);
    }
    let text = glocal_core::text::decode_lossy(file).text;
    let lists: Result<Vec<_>, _> = CertificateRevocationListDer::pem_slice_iter(text.as_bytes()).collect();
    let lists = lists.map_err(|_| CrlError::Malformed)?;
    // The PEM parser skips a block that is indented, joined to the previous one, or in another encoding. Count the
    // blocks, because the certificates in a skipped block would stay valid.
    let blocks = glocal_core::text::ascii_only(file).matches("BEGIN X509 CRL").count();
    if lists.is_empty() || lists.len() != blocks {
        return Err(CrlError::Malformed);
    }
    Ok(lists)
}

fn parse(der: &[u8]) -> Result<CertificateRevocationList<'_>, CrlError> {
    match CertificateRevocationList::from_der(der) {
        Ok(([], list)) => Ok(list),
        _ => Err(CrlError::Malformed),
    }
}

/// Returns the serial number without leading zeros. Returns `None` if the entry lifts a hold, or if brokers already
/// refuse every certificate with this serial number.
fn revoked_serial(entry: &RevokedCertificate<'_>) -> Option<Vec<u8>> {
    if entry.reason_code().is_some_and(|(_, reason)| reason == ReasonCode::RemoveFromCRL) {
        return None;
    }
    let serial: Vec<u8> = entry.raw_serial().iter().copied().skip_while(|byte| *byte == 0).collect();
    if (1..=SERIAL_BYTES_MAX).contains(&serial.len()) { Some(serial) } else { None }
}

#[cfg(test)]
mod tests;
