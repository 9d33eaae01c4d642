//! Verifies the rollover of a root CA, so that whoever trusts the old root can trust the new one.
//!
//! When a fabric replaces its root, the old root signs the key of the new one. This certificate is a *link* (RFC 4210
//! section 4.4 calls it `NewWithOld`). Whoever trusts the old root can verify it, so links may come from anybody. The
//! path length constraint of a link allows a further CA below it. That of a region's CA does not, so the thief of such
//! a CA cannot present it as a link.

use glocal_core::limits::PEM_CERTIFICATES_MAX;
use rustls_pki_types::CertificateDer;
use x509_parser::certificate::X509Certificate;
use x509_parser::prelude::FromDer as _;

use crate::{Roots, key_of};

/// Returns those of the `offered` certificates that continue `roots`: first the links, and then the roots to which they
/// lead. Links must be offered oldest first. Dates do not count, because a root may have expired while its holder was
/// off.
#[must_use]
pub fn succession(roots: &Roots, offered: &[CertificateDer<'_>]) -> Vec<CertificateDer<'static>> {
    let candidates = offered.iter().filter(|certificate| is_of_root(certificate)).take(PEM_CERTIFICATES_MAX);
    let (self_signed, links): (Vec<_>, Vec<_>) = candidates.partition(|certificate| is_self_signed(certificate));
    let mut signers = roots.clone();
    let mut found = Vec::new();
    for link in links {
        if signers.has_issued(link) {
            signers = signers.with(std::slice::from_ref(link));
            found.push(link.clone().into_owned());
        }
    }
    let linked: Vec<_> = found.iter().map(key_of).collect();
    let reached = self_signed.into_iter().filter(|root| linked.contains(&key_of(root)));
    found.extend(reached.map(|root| root.clone().into_owned()));
    found
}

/// Returns true if a certificate is a root: that of a CA, signed by its own key.
#[must_use]
pub fn is_self_signed(certificate: &CertificateDer<'_>) -> bool {
    Roots::new(std::slice::from_ref(certificate)).is_ok_and(|own| own.has_issued(certificate))
}

/// Returns true if a certificate is a root or a link.
#[must_use]
pub fn is_of_root(certificate: &CertificateDer<'_>) -> bool {
    let Ok((_, parsed)) = X509Certificate::from_der(certificate) else { return false };
    let constraints = parsed.basic_constraints().ok().flatten();
    constraints.is_some_and(|found| found.value.ca && found.value.path_len_constraint.is_some_and(|below| below > 0))
}

impl Roots {
    /// Returns these roots with those that have replaced them, as far as the `offered` certificates prove this.
    #[must_use]
    pub fn with_successors(&self, offered: &[CertificateDer<'_>]) -> Self {
        let mut successors = succession(self, offered);
        successors.retain(is_self_signed);
        self.with(&successors)
    }

    /// Returns these roots with those of `other` that have further keys.
    #[must_use]
    pub fn and(&self, other: &Self) -> Self {
        let further = other.roots.iter().filter(|root| self.keys().all(|key| key != root.key));
        Self::of(self.roots.iter().chain(further).cloned().collect()).unwrap_or_else(|| self.clone())
    }

    fn with(&self, certificates: &[CertificateDer<'_>]) -> Self {
        Self::new(certificates).map_or_else(|_| self.clone(), |other| self.and(&other))
    }

    /// Returns true if one of these keys has signed a certificate. Names and dates do not count.
    #[must_use]
    pub fn has_issued(&self, certificate: &CertificateDer<'_>) -> bool {
        let Ok((_, parsed)) = X509Certificate::from_der(certificate) else { return false };
        self.signer_of(parsed.tbs_certificate.as_ref(), &parsed.signature_value.data).is_some()
    }
}
