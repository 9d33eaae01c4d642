//! Verifies the certificates of clients, including those that a tenant has issued with its own CA.
//!
//! No root of the fabric certifies a tenant's CA, so [`verify`] refuses all certificates from that CA, and they can
//! never authenticate a broker. Only [`verify_client`] accepts them. It reads the tenant from the leaf's `O=`, and
//! trusts only the CAs in that tenant's section.

use glocal_core::access::bundle::{Bundle, OWN_CAS, Section};
use glocal_core::access::identity::{KeyId, leaf_name};
use glocal_core::deny::Deny;
use glocal_core::time::UnixTime;
use rustls_pki_types::CertificateDer;
use webpki::{ALL_VERIFICATION_ALGS, RawPublicKeyEntity, spki_for_anchor};

use crate::{Anchor, Roots, Usage, VerifiedChain, sha256, verify};

/// Verifies the chain of a client, leaf first. The chain must lead to one of `roots`, or to an own CA of the leaf's
/// tenant. If the chain lacks a valid certificate of its region's CA, the certificate in the tenant's section is used.
///
/// # Errors
/// Reason why no path leads to either, or why the names in the leaf are not valid.
pub fn verify_client(
    roots: &Roots,
    bundle: &Bundle,
    chain: &[CertificateDer<'_>],
    now: UnixTime,
) -> Result<VerifiedChain, Deny> {
    let mut by_roots = verify(roots, chain, Usage::Client, now);
    let may_lack_ca = matches!(by_roots, Err(Deny::CertUntrusted | Deny::CertExpired));
    if may_lack_ca && let Some(completed) = with_region_ca(bundle, chain) {
        by_roots = verify(roots, &completed, Usage::Client, now);
    }
    if by_roots.is_ok() {
        return by_roots;
    }
    match verify_by_own_ca(bundle, chain, now) {
        // The first error may be more precise, such as an expired region CA.
        Err(Deny::CertUntrusted) => by_roots,
        by_own_ca => by_own_ca,
    }
}

/// Returns a chain of the leaf and the CA of the region that it claims, or both CAs during a rekey. Returns `None` if
/// the presented chain already contains these CAs.
fn with_region_ca<'c>(bundle: &'c Bundle, chain: &'c [CertificateDer<'_>]) -> Option<Vec<CertificateDer<'c>>> {
    let leaf = chain.first()?;
    let claimed = leaf_name(leaf).ok()?;
    let wanted = claimed.region?;
    let section = bundle.section(claimed.tenant.as_str())?;
    let cas = section.region_cas().filter(|(region, _)| *region == wanted.as_str()).map(|(_, ca)| ca);
    let new = cas.filter(|ca| chain.iter().all(|presented| presented.as_ref() != *ca));
    let completed: Vec<_> = std::iter::once(leaf.as_ref()).chain(new).map(CertificateDer::from).collect();
    if completed.len() > 1 { Some(completed) } else { None }
}

fn verify_by_own_ca(bundle: &Bundle, chain: &[CertificateDer<'_>], now: UnixTime) -> Result<VerifiedChain, Deny> {
    let claimed = chain.first().and_then(|leaf| leaf_name(leaf).ok()).ok_or(Deny::CertUntrusted)?;
    let section = bundle.section(claimed.tenant.as_str()).ok_or(Deny::CertUntrusted)?;
    let own_cas = Roots::own_cas(section).ok_or(Deny::CertUntrusted)?;
    let anchor = anchor_of(section).ok_or(Deny::CertUntrusted)?;
    let verified = verify(&own_cas, chain, Usage::Client, now)?;
    // RFC 5280 section 4.1.2.2 forbids the serial number 0, and a bundle could not revoke it.
    if verified.leaf.serial.is_empty() {
        return Err(Deny::CertMalformed);
    }
    Ok(VerifiedChain { anchor, ..verified })
}

fn anchor_of(section: &Section) -> Option<Anchor> {
    section.extension(OWN_CAS).map(|certificates| Anchor::OwnCas(sha256(certificates)))
}

impl Roots {
    /// Returns the own CAs of a section's tenant, or `None` if it has none.
    #[must_use]
    pub fn own_cas(section: &Section) -> Option<Self> {
        let certificates: Vec<_> = section.own_cas().into_iter().map(CertificateDer::from).collect();
        Self::new(&certificates).ok()
    }

    /// Returns the key of the root that has signed the bytes, if any.
    #[must_use]
    pub fn signer_of(&self, bytes: &[u8], signature: &[u8]) -> Option<KeyId> {
        let signer = self.roots.iter().find(|root| {
            let spki = spki_for_anchor(&root.anchor);
            let Ok(key) = RawPublicKeyEntity::try_from(&spki) else { return false };
            ALL_VERIFICATION_ALGS.iter().any(|algorithm| key.verify_signature(*algorithm, bytes, signature).is_ok())
        });
        signer.map(|root| root.key)
    }
}

impl VerifiedChain {
    /// Returns true if the path ends at an own CA of the leaf's tenant.
    #[must_use]
    pub const fn is_by_own_ca(&self) -> bool {
        matches!(self.anchor, Anchor::OwnCas(_))
    }

    /// Like [`VerifiedChain::is_valid`], for a result of [`verify_client`]. For a chain from an own CA, returns false
    /// after any change to the tenant's own CAs.
    #[must_use]
    pub fn is_valid_for_client(&self, roots: &Roots, bundle: &Bundle, now: UnixTime) -> bool {
        if !self.is_by_own_ca() {
            return self.is_valid(roots, now);
        }
        let current = bundle.section(self.leaf.tenant.as_str()).and_then(anchor_of);
        current == Some(self.anchor) && self.is_valid_at(now)
    }
}
