//! Verification of certificates for brokers, clients and tools.
//!
//! [`verify`] checks that a chain leads to a root of the fabric, and reads the names in its leaf certificate.
//! [`verify_client`] also accepts the CAs that a client's tenant runs itself. [`verify_head`] checks that a root has
//! certified the key that signed a bundle.
//!
//! Sizes are checked before parsing. Only the certificates on the verified path count, and all others are ignored. This
//! crate does no I/O, and takes the time as an argument.
//!
//! A verified chain is not yet admitted. The bundle decides on admission in the next step
//! (`glocal_core::access::bundle`).

use std::time::Duration;

use aws_lc_rs::digest::{SHA256, digest};
use glocal_core::access::identity::{Fingerprint, KeyId, LeafName, certificate_facts, leaf_name};
use glocal_core::deny::Deny;
use glocal_core::limits::{CERTIFICATE_BYTES_MAX, CHAIN_CERTIFICATES_MAX};
use glocal_core::time::UnixTime;
use rustls_pki_types::{CertificateDer, ServerName, TrustAnchor};
use webpki::{
    ALL_VERIFICATION_ALGS, EndEntityCert, ExtendedKeyUsageValidator, KeyUsage, anchor_from_trusted_cert,
    spki_for_anchor,
};

mod advice;
pub mod controller;
mod head;
pub mod neighbours;
mod own_ca;
pub mod pinned;
pub mod succession;
pub mod tenant_key;
pub mod wrap;

pub use advice::{CaAdvice, OwnCaIndex};
pub use head::{BundleKey, HeadError, verify_head};
pub use own_ca::verify_client;

/// Role of the peer in the handshake. Its certificate must allow this role.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Usage {
    /// The peer dialled; its certificate must have `clientAuth`.
    Client,
    /// The peer accepted the connection; its certificate must have `serverAuth`.
    Server,
}

/// Root certificates of the fabric, or the own CAs of one tenant. Never empty.
#[derive(Clone, Debug)]
pub struct Roots {
    roots: Vec<Root>,
    anchors: Vec<TrustAnchor<'static>>,
}

#[derive(Clone, Debug)]
struct Root {
    key: KeyId,
    dates: (UnixTime, UnixTime),
    anchor: TrustAnchor<'static>,
}

impl Roots {
    /// Creates roots from CA certificates. Their validity periods are checked at each verification.
    ///
    /// # Errors
    /// [`Deny::CertMalformed`], [`Deny::CertUsage`] if a certificate is not a CA certificate, or
    /// [`Deny::NoCertificate`].
    pub fn new(certificates: &[CertificateDer<'_>]) -> Result<Self, Deny> {
        let mut roots = Vec::new();
        for certificate in certificates {
            let facts = certificate_facts(certificate)?;
            let anchor = anchor_from_trusted_cert(certificate).map_err(|_| Deny::CertMalformed)?.to_owned();
            if !facts.authority {
                return Err(Deny::CertUsage);
            }
            let key = key_id(&spki_for_anchor(&anchor));
            roots.push(Root { key, dates: (facts.not_before, facts.not_after), anchor });
        }
        Self::from_list(roots).ok_or(Deny::NoCertificate)
    }

    fn from_list(roots: Vec<Root>) -> Option<Self> {
        if roots.is_empty() {
            return None;
        }
        let anchors: Vec<_> = roots.iter().map(|root| root.anchor.clone()).collect();
        Some(Self { roots, anchors })
    }

    /// Returns the keys of the roots.
    pub fn keys(&self) -> impl Iterator<Item = KeyId> {
        self.roots.iter().map(|root| root.key)
    }

    /// Returns the start and end of validity of each root.
    pub fn dates(&self) -> impl Iterator<Item = (UnixTime, UnixTime)> {
        self.roots.iter().map(|root| root.dates)
    }

    /// Returns the roots with a key in `keys`, or `None` if there is none.
    #[must_use]
    pub fn listed_in(&self, keys: &[KeyId]) -> Option<Self> {
        Self::from_list(self.roots.iter().filter(|root| keys.contains(&root.key)).cloned().collect())
    }

    /// Returns the dates of the root with this key. If it has several certificates, the range covers all of them.
    fn dates_of(&self, key: KeyId) -> Option<(UnixTime, UnixTime)> {
        let dates = self.roots.iter().filter(|root| root.key == key).map(|root| root.dates);
        dates.reduce(|(start, end), (other_start, other_end)| (start.min(other_start), end.max(other_end)))
    }
}

/// Names and keys of a verified chain. They are valid while [`VerifiedChain::is_valid`] returns true.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VerifiedChain {
    /// Names in the leaf. `not_after` is the earliest end of validity on the path.
    pub leaf: LeafName,
    /// Key that issued the leaf.
    pub issuer: KeyId,
    /// SHA-256 of the leaf.
    pub fingerprint: Fingerprint,
    anchor: Anchor,
    /// Latest start of validity on the path.
    not_before: UnixTime,
}

/// Trust anchor of a verified path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Anchor {
    /// The root with this key.
    Root(KeyId),
    /// One of the own CAs of the leaf's tenant. Contains the SHA-256 of all their certificates.
    OwnCas([u8; 32]),
}

impl VerifiedChain {
    /// Returns true if the chain's root is one of `roots` and all certificates of the path are valid now.
    #[must_use]
    pub fn is_valid(&self, roots: &Roots, now: UnixTime) -> bool {
        roots.keys().any(|key| self.anchor == Anchor::Root(key)) && self.is_valid_at(now)
    }

    fn is_valid_at(&self, now: UnixTime) -> bool {
        self.not_before <= now && now <= self.leaf.not_after
    }
}

/// Verifies a presented chain, leaf first.
///
/// # Errors
/// Reason why no path leads to a root, or why the names in the leaf are not valid.
pub fn verify(roots: &Roots, chain: &[CertificateDer<'_>], usage: Usage, now: UnixTime) -> Result<VerifiedChain, Deny> {
    let usage = match usage {
        Usage::Client => KeyUsage::client_auth(),
        Usage::Server => KeyUsage::server_auth(),
    };
    let path = Path::find(roots, chain, usage, now)?;
    let leaf = leaf_name(path.leaf)?;
    Ok(VerifiedChain {
        issuer: path.issuer,
        fingerprint: fingerprint(path.leaf),
        anchor: Anchor::Root(path.root),
        not_before: path.not_before.max(leaf.not_before),
        leaf: LeafName { not_after: path.not_after.min(leaf.not_after), ..leaf },
    })
}

/// Verifies the chain of a server outside the fabric, such as a database. The caller must also check [`names_host`].
///
/// # Errors
/// Reason why no path leads to a root.
pub fn verify_foreign_server(roots: &Roots, chain: &[CertificateDer<'_>], now: UnixTime) -> Result<(), Deny> {
    Path::find(roots, chain, KeyUsage::server_auth(), now).map(drop)
}

/// A currently valid path from a certificate to a root. The dates cover the authorities only.
struct Path<'c> {
    leaf: &'c CertificateDer<'c>,
    certificate: EndEntityCert<'c>,
    issuer: KeyId,
    root: KeyId,
    not_before: UnixTime,
    not_after: UnixTime,
}

impl<'c> Path<'c> {
    fn find(
        roots: &Roots,
        chain: &'c [CertificateDer<'c>],
        usage: impl ExtendedKeyUsageValidator,
        now: UnixTime,
    ) -> Result<Self, Deny> {
        let [leaf, intermediates @ ..] = chain else { return Err(Deny::NoCertificate) };
        let is_large = chain.iter().any(|certificate| certificate.len() > CERTIFICATE_BYTES_MAX);
        if chain.len() > CHAIN_CERTIFICATES_MAX || is_large {
            return Err(Deny::Limit);
        }
        let certificate = EndEntityCert::try_from(leaf).map_err(deny_reason)?;
        let seconds = Duration::from_secs(u64::try_from(now.0).unwrap_or_default());
        let time = rustls_pki_types::UnixTime::since_unix_epoch(seconds);
        let path = certificate
            .verify_for_usage(ALL_VERIFICATION_ALGS, &roots.anchors, intermediates, time, usage, None, None)
            .map_err(deny_reason)?;
        // webpki does not check the dates of trust anchors, and does not return the dates of a path.
        let root = key_id(&spki_for_anchor(path.anchor()));
        let (mut not_before, mut not_after) = roots.dates_of(root).ok_or(Deny::CertUntrusted)?;
        for intermediate in path.intermediate_certificates() {
            let facts = certificate_facts(&intermediate.der())?;
            not_before = not_before.max(facts.not_before);
            not_after = not_after.min(facts.not_after);
        }
        if now < not_before {
            return Err(Deny::CertNotYetValid);
        }
        if now > not_after {
            return Err(Deny::CertExpired);
        }
        let issuer = key_id(&path.issuer_spki());
        Ok(Self { leaf, certificate, issuer, root, not_before, not_after })
    }
}

fn deny_reason(error: webpki::Error) -> Deny {
    use webpki::Error;
    match error {
        Error::CertExpired { .. } => Deny::CertExpired,
        Error::CertNotValidYet { .. } => Deny::CertNotYetValid,
        Error::CertRevoked => Deny::CertRevoked,
        Error::RequiredEkuNotFoundContext(_)
        | Error::EmptyEkuExtension
        | Error::CaUsedAsEndEntity
        | Error::EndEntityUsedAsCa => Deny::CertUsage,
        Error::BadDer
        | Error::BadDerTime
        | Error::InvalidSerialNumber
        | Error::InvalidCertValidity
        | Error::ExtensionValueInvalid
        | Error::MalformedExtensions
        | Error::TrailingData(_)
        | Error::UnsupportedCertVersion => Deny::CertMalformed,
        _ => Deny::CertUntrusted,
    }
}

/// Returns an explanation of a refused chain for the owner of the certificate.
#[must_use]
pub const fn refusal_text(reason: Deny) -> &'static str {
    match reason {
        Deny::Limit => "there are too many certificates in the chain, or one is too large",
        Deny::CertExpired => "it, or a CA above it, has expired",
        Deny::CertNotYetValid => "it, or a CA above it, is not valid yet; check the local clock",
        Deny::CertUntrusted => "no path to the root: the region CA is missing, or it is of another fabric",
        Deny::CertUsage => "it is not for this use, for example a client's certificate on a server",
        other => other.template(),
    }
}

/// Returns the id of a key from its DER `SubjectPublicKeyInfo`.
#[must_use]
pub fn key_id(spki: &[u8]) -> KeyId {
    KeyId(sha256(spki))
}

/// Returns the id of a certificate's own key, or `None` if the certificate is malformed.
#[must_use]
pub fn key_of(certificate: &CertificateDer<'_>) -> Option<KeyId> {
    Some(key_id(&EndEntityCert::try_from(certificate).ok()?.subject_public_key_info()))
}

/// Returns true if the key of the certificate has signed these bytes.
#[must_use]
pub fn has_signed(certificate: &CertificateDer<'_>, bytes: &[u8], signature: &[u8]) -> bool {
    let Ok(certificate) = EndEntityCert::try_from(certificate) else { return false };
    ALL_VERIFICATION_ALGS.iter().any(|algorithm| certificate.verify_signature(*algorithm, bytes, signature).is_ok())
}

/// Returns true if the certificate is valid for this host name or address, and does not mark it as [a
/// neighbour's](neighbours).
#[must_use]
pub fn names_host(certificate: &CertificateDer<'_>, host: &ServerName<'_>) -> bool {
    let is_host = |other: &String| ServerName::try_from(other.as_str()).is_ok_and(|other| other == *host);
    EndEntityCert::try_from(certificate).is_ok_and(|leaf| leaf.verify_is_valid_for_subject_name(host).is_ok())
        && !neighbours::from_certificate(certificate).iter().any(is_host)
}

/// Returns the fingerprint of a certificate.
#[must_use]
pub fn fingerprint(certificate: &[u8]) -> Fingerprint {
    Fingerprint(sha256(certificate))
}

/// Returns the SHA-256 of bytes.
#[must_use]
pub fn sha256(bytes: &[u8]) -> [u8; 32] {
    let mut out = [0; 32];
    out.copy_from_slice(digest(&SHA256, bytes).as_ref());
    out
}
