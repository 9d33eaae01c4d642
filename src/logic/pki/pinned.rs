//! Reads pinned server certificates in the forms that OpenSSL makes by default, and that webpki does not accept:
//! without a subjectAltName, or of X.509 version 1. Nothing here verifies a certificate.

use rustls_pki_types::SubjectPublicKeyInfoDer;
use x509_parser::parse_x509_certificate;

/// Returns true if a certificate has no subjectAltName, and the host as its common name. libpq accepts that, too.
#[must_use]
pub fn has_common_name(certificate: &[u8], host: &str) -> bool {
    let Ok((_, parsed)) = parse_x509_certificate(certificate) else { return false };
    let name = parsed.subject().iter_common_name().next().and_then(|name| name.as_str().ok());
    matches!(parsed.subject_alternative_name(), Ok(None)) && name.is_some_and(|name| name.eq_ignore_ascii_case(host))
}

/// Returns the public key of a certificate of any version.
#[must_use]
pub fn public_key(certificate: &[u8]) -> Option<SubjectPublicKeyInfoDer<'static>> {
    let (_, parsed) = parse_x509_certificate(certificate).ok()?;
    Some(parsed.public_key().raw.to_vec().into())
}
