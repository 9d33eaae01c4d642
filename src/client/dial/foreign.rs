//! Recognises server certificates that no Glocal deployment (*fabric*) has issued. A middlebox that inspects TLS
//! presents such a certificate.

use glocal_core::access::identity::leaf_name;
use glocal_core::text::printable;

/// Maximum length of a foreign issuer's name in an error message, in bytes. An untrusted party chooses this name.
const FOREIGN_ISSUER_BYTES_MAX: usize = 200;

/// A server's certificate that no fabric has issued. The handshake has ended before the client sent a token or a
/// certificate.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "its certificate was issued by '{issuer}', so a device on the way inspects TLS, or this is another server; ask for an exemption \
     of this host from inspection. No secret was sent"
)]
pub struct Foreign {
    issuer: String,
}

impl Foreign {
    /// Describes an untrusted leaf certificate in DER. Returns `None` if the certificate is malformed, or looks as if a
    /// fabric had issued it.
    #[must_use]
    pub fn of(leaf: &[u8]) -> Option<Self> {
        let (_, certificate) = x509_parser::parse_x509_certificate(leaf).ok()?;
        let issuer = certificate.issuer();
        // TLS inspection copies the subject of the real leaf, so only the issuer distinguishes the two certificates.
        let region_ca = leaf_name(leaf).ok().and_then(|name| name.region).map(|region| format!("{region} CA"));
        let common_name = issuer.iter_common_name().next().and_then(|name| name.as_str().ok());
        if region_ca.is_some() && region_ca.as_deref() == common_name {
            return None;
        }
        let mut name = issuer.to_string().into_bytes();
        name.truncate(FOREIGN_ISSUER_BYTES_MAX);
        Some(Self { issuer: printable(&name) })
    }

    /// Returns the name of the issuer, as one printable line.
    #[must_use]
    pub fn issuer(&self) -> &str {
        &self.issuer
    }

    /// Returns the description that a handshake error contains, if there is one.
    #[doc(hidden)]
    #[must_use]
    pub fn within(error: &rustls::Error) -> Option<&Self> {
        match error {
            rustls::Error::InvalidCertificate(rustls::CertificateError::Other(other)) => other.0.downcast_ref(),
            _ => None,
        }
    }
}

impl From<Foreign> for rustls::CertificateError {
    fn from(foreign: Foreign) -> Self {
        Self::Other(rustls::OtherError(std::sync::Arc::new(foreign)))
    }
}
