//! Verifies the rollover of a root CA, so that a party that trusts the old root can trust the new root.
//!
//! When a fabric replaces its root, the old root signs the key of the new root. This certificate is a *link* (RFC 4210
//! section 4.4 calls it `NewWithOld`). A link is verified against the old root, so it may come from an untrusted
//! source. The path length constraint of a link allows a further CA below it. The constraint of a region's CA does not,
//! so a stolen region CA cannot be presented as a link.

use glocal_core::limits::PEM_CERTIFICATES_MAX;
use rustls_pki_types::CertificateDer;
use x509_parser::certificate::X509Certificate;
use x509_parser::prelude::FromDer as _;

use crate::{Roots, key_of};

/// Returns the `offered` certificates that succeed `roots`: first the links, and then the roots to which they lead.
/// Links must be offered oldest first. Validity periods are ignored, because a root may have expired while the machine
/// that trusts it was offline.
#[must_use]
pub fn succession(roots: &Roots, offered: &[CertificateDer<'_>]) -> Vec<CertificateDer<'static>> {
    let candidates = offered.iter().filter(|certificate| is_root_or_link(certificate)).take(PEM_CERTIFICATES_MAX);
    let (self_signed, links): (Vec<_>, Vec<_>) = candidates.partition(|certificate| is_self_signed(certificate));
    let mut signers = roots.clone();
    let mut found = Vec::new();
    for link in links {
        if signers.has_issued(link) {
            signers = signers.with_certificates(std::slice::from_ref(link));
            found.push(link.clone().into_owned());
        }
    }
    let linked: Vec<_> = found.iter().map(key_of).collect();
    let reached = self_signed.into_iter().filter(|root| linked.contains(&key_of(root)));
    found.extend(reached.map(|root| root.clone().into_owned()));
    found
}

/// Returns true if a certificate is a root, which is a CA certificate signed by its own key.
#[must_use]
pub fn is_self_signed(certificate: &CertificateDer<'_>) -> bool {
    Roots::new(std::slice::from_ref(certificate)).is_ok_and(|own| own.has_issued(certificate))
}

/// Returns true if a certificate is a root or a link.
#[must_use]
pub fn is_root_or_link(certificate: &CertificateDer<'_>) -> bool {
    let Ok((_, parsed)) = X509Certificate::from_der(certificate) else { return false };
    let constraints = parsed.basic_constraints().ok().flatten();
    constraints.is_some_and(|found| found.value.ca && found.value.path_len_constraint.is_some_and(|below| below > 0))
}

impl Roots {
    /// Returns these roots, plus the successors for which the `offered` certificates prove a rollover.
    #[must_use]
    pub fn with_successors(&self, offered: &[CertificateDer<'_>]) -> Self {
        let mut successors = succession(self, offered);
        successors.retain(is_self_signed);
        self.with_certificates(&successors)
    }

    /// Returns these roots, plus the roots of `other` whose keys are new.
    #[must_use]
    pub fn union(&self, other: &Self) -> Self {
        let additional = other.roots.iter().filter(|root| self.keys().all(|key| key != root.key));
        Self::from_list(self.roots.iter().chain(additional).cloned().collect()).unwrap_or_else(|| self.clone())
    }

    /// Returns these roots plus the `certificates`. If one of them is not a CA certificate, adds none.
    fn with_certificates(&self, certificates: &[CertificateDer<'_>]) -> Self {
        match Self::new(certificates) {
            Ok(other) => self.union(&other),
            Err(_) => self.clone(),
        }
    }

    /// Returns true if the key of one of these roots has signed a certificate. Names and validity periods are ignored.
    #[must_use]
    pub fn has_issued(&self, certificate: &CertificateDer<'_>) -> bool {
        let Ok((_, parsed)) = X509Certificate::from_der(certificate) else { return false };
        self.signer_of(parsed.tbs_certificate.as_ref(), &parsed.signature_value.data).is_some()
    }
}
