//! Reads certificates and keys from PEM files. Errors contain the name of the file.

use std::fmt;
use std::io;
use std::path::Path;
use std::sync::Arc;

use aws_lc_rs::hmac;
use glocal_core::access::bundle::Sealing;
use glocal_core::access::identity::{LeafName, certificate_facts, leaf_name, put_leaf_first};
use glocal_core::access::pem::PemError;
use glocal_core::deny::Deny;
use glocal_core::limits::{CERTIFICATE_BYTES_MAX, CHAIN_CERTIFICATES_MAX, PEM_BYTES_MAX, PEM_CERTIFICATES_MAX};
use glocal_core::name::{HostPort, Label, NodeId, TenantId};
use glocal_core::seal::TenantSecret;
use glocal_core::time::UnixTime;
use glocal_pki::wrap::UnwrappingKey;
use glocal_pki::{HeadError, Roots, tenant_key};
use rustls::sign::CertifiedKey;
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};

/// Error of a certificate or key file.
#[derive(Debug)]
pub struct CredentialError {
    /// File, or a name for the text.
    file: String,
    flaw: Box<Flaw>,
}

impl fmt::Display for CredentialError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.file, self.flaw)
    }
}

impl std::error::Error for CredentialError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        self.flaw.source()
    }
}

impl CredentialError {
    /// Returns the name of the file.
    pub(crate) fn file(&self) -> &str {
        &self.file
    }

    /// Returns true if the error concerns the private key and not a certificate.
    pub(crate) fn is_of_key(&self) -> bool {
        use Flaw::{Exposed, KeyMismatch, KeyNotPem, KeyUnreadable, NotEd25519, UnusableKey};
        matches!(
            *self.flaw,
            Exposed(_) | KeyMismatch(_) | KeyNotPem(_) | KeyUnreadable(_) | NotEd25519 | UnusableKey(_)
        )
    }
}

/// Reason why a certificate or a private key cannot be used.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Flaw {
    #[error("cannot be read")]
    Unreadable(#[source] io::Error),
    #[error("too large")]
    TooLarge,
    #[error("{0}")]
    NotPem(String),
    #[error("too many certificates")]
    TooMany,
    #[error("not a certificate authority")]
    NotAnAuthority,
    #[error("{}", .0.template())]
    BadCertificate(Deny),
    #[error("certificate expired at {0}")]
    Expired(UnixTime),
    #[error("certificate is not valid before {0}; check the local clock")]
    NotYetValid(UnixTime),

    // Certificates of a broker.
    #[error("contains only CA certificates, and not the certificate of the broker")]
    NoLeaf,
    #[error("not a broker certificate (no URI name glocal://node/<region>/<name>)")]
    NotANode,
    #[error("the configuration is of {configured}, but the certificate is of {certified}")]
    Misconfigured { configured: NodeId, certified: NodeId },
    #[error("is of {certified}, not of this broker, {node}")]
    OtherNode { certified: NodeId, node: NodeId },
    #[error("is of tenant '{certified}', not of '{tenant}'")]
    OtherTenant { certified: TenantId, tenant: TenantId },
    #[error("the bundle does not admit this certificate: {}", .0.template())]
    NotAdmitted(Deny),

    // Certificates of a key that signs bundles.
    #[error("not certified to sign bundles")]
    Uncertified(#[source] HeadError),
    #[error("certified for fabric '{found}', the bundle is of '{wanted}'")]
    OtherFabric { found: Label, wanted: Label },
    #[error("certified for the retired epoch {found}, but the bundle has epoch {wanted}")]
    RetiredEpoch { found: u64, wanted: u64 },

    // Private keys.
    #[error("cannot be read")]
    KeyUnreadable(#[source] io::Error),
    #[error("is a private key that other users can read (mode {0:04o}); run chmod 600")]
    Exposed(u32),
    #[error("{0}")]
    KeyNotPem(String),
    #[error("private key cannot be used")]
    UnusableKey(#[source] rustls::Error),
    #[error("holds no Ed25519 private key in PEM form")]
    NotEd25519,
    /// The key does not match the certificate in this file.
    #[error("key does not match certificate {0}")]
    KeyMismatch(String),
}

impl Flaw {
    /// Returns the error of a file with this flaw.
    pub(crate) fn of(self, file: impl fmt::Display) -> CredentialError {
        CredentialError { file: file.to_string(), flaw: Box::new(self) }
    }
}

/// Reads the fabric's roots from a PEM file.
///
/// # Errors
/// The first error, with the file name.
pub fn load_roots(file: &Path, now: UnixTime) -> Result<Roots, CredentialError> {
    load_roots_with(file, &[], now)
}

/// Works as [`load_roots`], and adds the roots that have replaced those of the file.
///
/// # Errors
/// As [`load_roots`].
pub fn load_roots_with(
    file: &Path,
    successors: &[CertificateDer<'_>],
    now: UnixTime,
) -> Result<Roots, CredentialError> {
    read_file(file).and_then(|pem| roots_with(&pem, successors, now)).map_err(|flaw| flaw.of(file.display()))
}

/// Reads the fabric's roots from PEM text.
pub(super) fn roots_from_pem(pem: &[u8], now: UnixTime) -> Result<Roots, Flaw> {
    roots_with(pem, &[], now)
}

/// Parses the roots, and adds their successors. During a change of roots, one may have expired and another may not be
/// valid yet, so only one root must be valid.
fn roots_with(pem: &[u8], successors: &[CertificateDer<'_>], now: UnixTime) -> Result<Roots, Flaw> {
    let roots = Roots::new(&certificates(pem)?).map_err(|reason| match reason {
        Deny::CertUsage => Flaw::NotAnAuthority,
        reason => Flaw::BadCertificate(reason),
    })?;
    let roots = roots.with_successors(successors);
    check_any_valid(&roots, now)?;
    Ok(roots)
}

/// Checks that at least one of the roots is valid at `now`.
pub(super) fn check_any_valid(roots: &Roots, now: UnixTime) -> Result<(), Flaw> {
    roots.dates().map(|(from, until)| check_dates(from, until, now)).reduce(Result::or).transpose()?;
    Ok(())
}

/// PEM text, with its name for use in errors. `Debug` hides the text, which may contain a private key.
#[derive(Clone, Copy)]
pub struct NamedPem<'a> {
    /// File, or another name for the text.
    pub name: &'a str,
    /// The text.
    pub pem: &'a [u8],
}

impl fmt::Debug for NamedPem<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NamedPem").field("name", &self.name).finish_non_exhaustive()
    }
}

/// Certificate chain and private key of this node.
#[derive(Clone, Debug)]
pub struct NodeIdentity {
    node: NodeId,
    key: Arc<CertifiedKey>,
    /// Key from which other secrets are derived. It depends on the private key alone.
    secrets: hmac::Key,
    /// Private key that decrypts this node's copies of tenant keys. `None` unless the key is on the curve P-256.
    unwrapping: Option<Arc<UnwrappingKey>>,
    not_before: UnixTime,
    not_after: UnixTime,
}

impl NodeIdentity {
    /// Reads the chain and the key from PEM files. The leaf may be first or last.
    ///
    /// # Errors
    /// The error, with the file name.
    pub fn load(certificate: &Path, key: &Path, now: UnixTime) -> Result<Self, CredentialError> {
        let key_pem = read_file(key).map_err(|flaw| flaw.of(key.display()))?;
        Self::load_with_key(certificate, NamedPem { name: &key.display().to_string(), pem: &key_pem }, now)
    }

    /// Reads the chain from a PEM file and the key from PEM text.
    ///
    /// # Errors
    /// The error, with the file name.
    pub fn load_with_key(certificate: &Path, key: NamedPem<'_>, now: UnixTime) -> Result<Self, CredentialError> {
        let name = certificate.display().to_string();
        let pem = read_file(certificate).map_err(|flaw| flaw.of(&name))?;
        Self::from_pem(NamedPem { name: &name, pem: &pem }, key, now)
    }

    /// Reads chain and key from PEM texts.
    ///
    /// # Errors
    /// The error, with its name.
    pub fn from_pem(certificate: NamedPem<'_>, key: NamedPem<'_>, now: UnixTime) -> Result<Self, CredentialError> {
        let NamedPem { name: file, pem } = certificate;
        let NamedPem { name: key_file, pem: key_pem } = key;
        let BrokerChain { chain, leaf, node } = broker_chain(pem, now).map_err(|flaw| flaw.of(file))?;
        let private = private_key(key_pem).map_err(|flaw| flaw.of(key_file))?;
        let secrets = hmac::Key::new(hmac::HMAC_SHA256, private.secret_der());
        let unwrapping = UnwrappingKey::new(&private).map(Arc::new);
        let key = certified_key(chain, file, private).map_err(|flaw| flaw.of(key_file))?;
        let LeafName { not_before, not_after, .. } = leaf;
        Ok(Self { node, key: Arc::new(key), secrets, unwrapping, not_before, not_after })
    }

    /// Returns the broker to which the certificate belongs.
    pub const fn node(&self) -> &NodeId {
        &self.node
    }

    /// Returns the chain, leaf first.
    pub fn chain(&self) -> &[CertificateDer<'static>] {
        &self.key.cert
    }

    /// Returns the controller's address in the leaf. A certificate that no controller renews has none.
    pub fn controller(&self) -> Option<HostPort> {
        glocal_pki::controller::from_certificate(self.chain().first()?)
    }

    /// Returns the expiry of the leaf.
    pub const fn not_after(&self) -> UnixTime {
        self.not_after
    }

    /// Returns the total validity of the leaf, in seconds.
    pub(super) const fn validity_seconds(&self) -> i64 {
        self.not_after.0.saturating_sub(self.not_before.0)
    }

    /// Returns true if a PEM file contains this chain.
    ///
    /// # Errors
    /// The error of the file, with its name.
    pub fn is_in(&self, certificate: &Path) -> Result<bool, CredentialError> {
        let chain = read_file(certificate).and_then(|pem| own_chain(&pem));
        chain.map(|chain| chain == self.key.cert).map_err(|flaw| flaw.of(certificate.display()))
    }

    /// Returns a secret for one purpose. It is the same after a restart, and reveals nothing about the private key.
    pub(super) fn derive(&self, purpose: &str) -> hmac::Tag {
        hmac::sign(&self.secrets, purpose.as_bytes())
    }

    /// Decrypts this node's copy of a tenant key.
    pub(super) fn unwrap_key(
        &self,
        fabric: &Label,
        tenant: &TenantId,
        sealing: &Sealing,
    ) -> Option<Box<dyn TenantSecret>> {
        tenant_key::unwrap(fabric, tenant, sealing, &self.node, self.unwrapping.as_ref()?)
    }

    pub(super) fn certified_key(&self) -> Arc<CertifiedKey> {
        self.key.clone()
    }
}

/// Reads a whole PEM file. Refuses files that are too large.
pub(super) fn read_file(file: &Path) -> Result<Vec<u8>, Flaw> {
    glocal_files::read(file, PEM_BYTES_MAX).map_err(|error| match error.kind() {
        std::io::ErrorKind::FileTooLarge => Flaw::TooLarge,
        _ => Flaw::Unreadable(error),
    })
}

/// Returns the certificates of a PEM text, leaf first.
pub(super) fn own_chain(pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, Flaw> {
    let mut chain = certificates(pem)?;
    put_leaf_first(&mut chain);
    Ok(chain)
}

/// Certificate chain of a broker, leaf first, with the names in the leaf.
struct BrokerChain {
    chain: Vec<CertificateDer<'static>>,
    leaf: LeafName,
    node: NodeId,
}

/// Parses a broker's chain, and checks the form and the dates of its leaf.
fn broker_chain(pem: &[u8], now: UnixTime) -> Result<BrokerChain, Flaw> {
    let chain = own_chain(pem)?;
    if chain.len() > CHAIN_CERTIFICATES_MAX {
        return Err(Flaw::TooMany);
    }
    let der = chain.first().ok_or(Flaw::NoLeaf)?;
    if certificate_facts(der).is_ok_and(|facts| facts.authority) {
        return Err(Flaw::NoLeaf);
    }
    let leaf = leaf_name(der).map_err(Flaw::BadCertificate)?;
    let node = leaf.node.clone().ok_or(Flaw::NotANode)?;
    check_dates(leaf.not_before, leaf.not_after, now)?;
    Ok(BrokerChain { chain, leaf, node })
}

pub(super) fn private_key(pem: &[u8]) -> Result<PrivateKeyDer<'static>, Flaw> {
    let pem = glocal_core::access::pem::private_key(pem).map_err(|error| Flaw::KeyNotPem(error.to_string()))?;
    PrivateKeyDer::from_pem_slice(pem.as_bytes()).map_err(|error| Flaw::KeyNotPem(format!("is damaged: {error}")))
}

/// Combines the chain in `file` with its private key.
fn certified_key(
    chain: Vec<CertificateDer<'static>>,
    file: &str,
    key: PrivateKeyDer<'static>,
) -> Result<CertifiedKey, Flaw> {
    CertifiedKey::from_der(chain, key, &super::provider::provider()).map_err(|error| match error {
        rustls::Error::InconsistentKeys(_) => Flaw::KeyMismatch(file.to_owned()),
        error => Flaw::UnusableKey(error),
    })
}

/// Returns all certificates of a PEM text, at least one.
pub(super) fn certificates(pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, Flaw> {
    let pem = glocal_core::access::pem::certificates(pem).map_err(|error| Flaw::NotPem(error.to_string()))?;
    let mut found = Vec::new();
    for certificate in CertificateDer::pem_slice_iter(pem.as_bytes()) {
        let certificate = certificate.map_err(|error| Flaw::NotPem(format!("is damaged: {error}")))?;
        if certificate.len() > CERTIFICATE_BYTES_MAX {
            return Err(Flaw::BadCertificate(Deny::Limit));
        }
        if found.len() >= PEM_CERTIFICATES_MAX {
            return Err(Flaw::TooMany);
        }
        found.push(certificate);
    }
    if found.is_empty() {
        return Err(Flaw::NotPem(PemError::Missing("certificate").to_string()));
    }
    Ok(found)
}

pub(super) fn check_dates(not_before: UnixTime, not_after: UnixTime, now: UnixTime) -> Result<(), Flaw> {
    if now < not_before {
        Err(Flaw::NotYetValid(not_before))
    } else if now > not_after {
        Err(Flaw::Expired(not_after))
    } else {
        Ok(())
    }
}
