//! Decides which root certificates may certify the signing key of the next bundle: the configured roots that the bundle
//! in force lists.
//!
//! `fabric_root` may have further roots, such as a partner's. Every bundle lists the root of its own key, so a new
//! bundle's own list proves nothing. A fabric changes its root with a bundle that the old root certifies, and that
//! lists both roots. A broker that has missed this bundle follows the old root's link instead ([`super::successors`]).
//!
//! Before the start, no bundle is in force, and any file could belong to another fabric. The root of the broker's own
//! certificate then decides.

use std::path::Path;

use glocal_core::access::bundle::{Head, SignedHead};
use glocal_core::access::identity::certificate_facts;
use glocal_core::limits::BUNDLE_BYTES_MAX;
use glocal_core::time::UnixTime;
use glocal_pki::{BundleKey, Roots, Usage};
use glocal_wire::bundle::Envelope;
use rustls_pki_types::CertificateDer;

use super::credential::{own_chain, read_file};
use super::signed::BundleFileError;

/// Checks that one of `signers` has certified the key of a head. The head's signature must already be verified.
///
/// # Errors
/// [`BundleFileError::UnlistedRoot`].
pub(crate) fn check_signer(signed: &SignedHead, signers: &Roots, now: UnixTime) -> Result<(), BundleFileError> {
    let certificate = CertificateDer::from(signed.certificate.as_ref());
    let is_certified = BundleKey::verify(&certificate, signers, now).is_ok();
    if is_certified { Ok(()) } else { Err(BundleFileError::UnlistedRoot) }
}

/// Returns the roots that may have signed the bundles of a broker that does not run yet. Expired files count, too.
pub(crate) fn first_signers(
    configured: &Roots,
    certificate: &Path,
    stored: &Path,
    file: &Path,
    now: UnixTime,
) -> Roots {
    if configured.keys().count() == 1 {
        return configured.clone();
    }
    // Without a valid certificate, the start fails anyway.
    let Some(own) = own_roots(configured, certificate, now) else { return configured.clone() };
    let heads: Vec<_> = [stored, file].into_iter().filter_map(|path| read_head(path, &own, now)).collect();

    // A file from before a rekey must not bring back a retired root.
    let epoch = heads.iter().map(|head| head.epoch).max();
    let listed: Vec<_> =
        heads.into_iter().filter(|head| Some(head.epoch) == epoch).flat_map(|head| head.roots).collect();
    if let Some(signers) = configured.listed_in(&listed) {
        return signers;
    }

    // During a change of roots, the broker's certificate may be newer than its bundles.
    let stored_roots = read_head(stored, configured, now).map(|head| head.roots).unwrap_or_default();
    configured.listed_in(&stored_roots).unwrap_or(own)
}

/// Works as [`head_signed_under`] on the file at `path`.
fn read_head(path: &Path, roots: &Roots, now: UnixTime) -> Option<Head> {
    head_signed_under(roots, &glocal_files::read(path, BUNDLE_BYTES_MAX).ok()?, now)
}

/// Returns the head of a bundle file if one of `roots` has certified its key, even if the head or the key has expired.
#[must_use]
pub fn head_signed_under(roots: &Roots, file: &[u8], now: UnixTime) -> Option<Head> {
    let Envelope { bundle_key_cert, head, signature, .. } = Envelope::decode(file).ok()?;
    let begins = certificate_facts(&bundle_key_cert).ok()?.not_before;
    let verify = |at| glocal_pki::verify_head(&bundle_key_cert, &head, &signature, roots, at).ok();
    verify(now).or_else(|| verify(begins))
}

/// Returns the roots against which the broker's certificate verifies, either now or at the start of its validity.
fn own_roots(configured: &Roots, certificate: &Path, now: UnixTime) -> Option<Roots> {
    let chain = own_chain(&read_file(certificate).ok()?).ok()?;
    let begins = chain.iter().filter_map(|der| certificate_facts(der).ok()).map(|facts| facts.not_before).max()?;
    let leads_to =
        |root: Roots| [now, begins].iter().any(|at| glocal_pki::verify(&root, &chain, Usage::Server, *at).is_ok());
    let keys: Vec<_> = configured.keys().filter(|key| configured.listed_in(&[*key]).is_some_and(leads_to)).collect();
    configured.listed_in(&keys)
}
