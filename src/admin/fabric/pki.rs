//! Generates keys and certificates: the root, region CAs, leaves and the certificate of the bundle key.
//!
//! The bundle key is Ed25519, all other keys are ECDSA P-256. This module does not access files; [`mod@crate::apply`]
//! does.

use std::net::IpAddr;

use aws_lc_rs::rand::{SecureRandom, SystemRandom};
use aws_lc_rs::signature::{ECDSA_P256_SHA256_ASN1, UnparsedPublicKey};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use glocal_core::access::identity::{KeyId, leaf_name, put_leaf_first};
use glocal_core::access::pem::{self, PemError};
use glocal_core::name::{HostPort, Label, NodeId, TenantId};
use glocal_core::time::UnixTime;
use glocal_pki::controller;
use rcgen::{
    BasicConstraints, CertificateParams, CustomExtension, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose, PKCS_ED25519, PublicKeyData, SanType, SerialNumber, SubjectPublicKeyInfo,
};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use time::OffsetDateTime;
use x509_parser::certificate::X509Certificate;
use x509_parser::prelude::FromDer;

mod encodings;

/// Time by which the start of validity is backdated to allow for clock skew, in seconds.
pub const BACKDATE_SECONDS: i64 = 300;
/// Validity of a root, in days: ten years.
const ROOT_DAYS: u32 = 3653;
/// Validity of region CAs and bundle key certificates, in days: five years.
const CA_DAYS: u32 = 1826;
/// Length of a day, in seconds.
pub const DAY_SECONDS: i64 = 86_400;

/// Error of making or reading a key or certificate.
#[derive(Debug, thiserror::Error)]
pub enum PkiError {
    /// The certificate library returned an error.
    #[error("cannot make the certificate: {0}")]
    Certificate(#[from] rcgen::Error),
    /// The key has a form that this tool does not support.
    #[error("is not a private key in PEM form that this tool can use: {0}")]
    Key(rcgen::Error),
    /// The file is not valid PEM.
    #[error(transparent)]
    Pem(#[from] PemError),
    /// The file contains no certificate.
    #[error("holds no certificate in PEM form")]
    NoCertificate,
    /// The certificate cannot be parsed.
    #[error("holds a certificate that cannot be parsed")]
    Malformed,
    /// The key does not belong to the certificate.
    #[error("the private key does not belong to the certificate")]
    Mismatch,
    /// The certificate is not that of a CA.
    #[error("the certificate is not a CA certificate")]
    NotCa,
    /// A date is out of range.
    #[error("a date is out of range")]
    Date,
    /// The operating system did not return random bytes.
    #[error("the system has no random bytes")]
    Random,
}

/// Returns random bytes from the operating system.
///
/// # Errors
/// [`PkiError::Random`].
pub fn random<const N: usize>() -> Result<[u8; N], PkiError> {
    let mut bytes = [0; N];
    SystemRandom::new().fill(&mut bytes).map_err(|_| PkiError::Random)?;
    Ok(bytes)
}

/// Parses a certificate without any bytes after it.
///
/// # Errors
/// [`PkiError::Malformed`].
pub fn parse(der: &[u8]) -> Result<X509Certificate<'_>, PkiError> {
    match X509Certificate::from_der(der) {
        Ok(([], certificate)) => Ok(certificate),
        _ => Err(PkiError::Malformed),
    }
}

/// Returns the id of a certificate's own key.
///
/// # Errors
/// [`PkiError::Malformed`].
pub fn key_id(der: &[u8]) -> Result<KeyId, PkiError> {
    Ok(glocal_pki::key_id(parse(der)?.tbs_certificate.subject_pki.raw))
}

/// Returns the public key of a certificate.
pub(crate) fn public_key(der: &[u8]) -> Result<SubjectPublicKeyInfo, PkiError> {
    Ok(SubjectPublicKeyInfo::from_der(parse(der)?.tbs_certificate.subject_pki.raw)?)
}

/// Returns the first common name of a certificate.
pub(crate) fn common_name(der: &[u8]) -> Option<String> {
    Some(parse(der).ok()?.subject().iter_common_name().next()?.as_str().ok()?.to_owned())
}

/// Returns true if the key of `parent` has signed `child`. Supports only P-256.
#[must_use]
pub fn is_signed_by(child: &[u8], parent: &[u8]) -> bool {
    let (Ok(child), Ok(parent)) = (parse(child), parse(parent)) else { return false };
    let key = UnparsedPublicKey::new(&ECDSA_P256_SHA256_ASN1, parent.public_key().subject_public_key.data.as_ref());
    key.verify(child.tbs_certificate.as_ref(), child.signature_value.data.as_ref()).is_ok()
}

/// Returns the certificates of a PEM file, leaf first.
///
/// # Errors
/// [`PkiError::Pem`], or [`PkiError::Malformed`] if a certificate is not valid base64.
pub fn certificates(text: &[u8]) -> Result<Vec<CertificateDer<'static>>, PkiError> {
    let text = pem::certificates(text)?;
    let list: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(text.as_bytes()).collect();
    let mut list = list.map_err(|_| PkiError::Malformed)?;
    put_leaf_first(&mut list);
    Ok(list)
}

/// Encodes a certificate as PEM.
#[must_use]
pub fn to_pem(der: &[u8]) -> String {
    /// Number of bytes that fill a line of 64 base64 characters (RFC 7468).
    const LINE_BYTES: usize = 48;
    let lines: String = der.chunks(LINE_BYTES).map(|line| BASE64_STANDARD.encode(line) + "\n").collect();
    format!("-----BEGIN CERTIFICATE-----\n{lines}-----END CERTIFICATE-----\n")
}

/// Encodes certificates as the text of a PEM file.
#[must_use]
pub fn all_to_pem(certificates: &[CertificateDer<'_>]) -> String {
    certificates.iter().map(|der| to_pem(der)).collect()
}

/// Decodes a private key from PEM.
///
/// # Errors
/// [`PkiError::Pem`] or [`PkiError::Key`].
pub fn key_from_pem(bytes: &(impl AsRef<[u8]> + ?Sized)) -> Result<KeyPair, PkiError> {
    let text = pem::private_key(bytes.as_ref())?;
    KeyPair::from_pem(&text).map_err(PkiError::Key)
}

/// Makes a P-256 key.
///
/// # Errors
/// [`PkiError::Certificate`].
pub fn new_key() -> Result<KeyPair, PkiError> {
    // The default of rcgen differs between its releases.
    Ok(KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?)
}

/// Makes an Ed25519 key.
///
/// # Errors
/// [`PkiError::Certificate`].
pub fn new_bundle_key() -> Result<KeyPair, PkiError> {
    Ok(KeyPair::generate_for(&PKCS_ED25519)?)
}

/// Returns true if a key is of the kind that [`new_key`] makes.
#[must_use]
pub fn is_p256(key: &KeyPair) -> bool {
    key.algorithm() == &rcgen::PKCS_ECDSA_P256_SHA256
}

/// Returns true if the key belongs to the certificate.
#[must_use]
pub fn key_matches(key: &KeyPair, certificate: &[u8]) -> bool {
    key_id(certificate).is_ok_and(|id| id == glocal_pki::key_id(&key.subject_public_key_info()))
}

/// Works like [`key_matches`] for a key in DER.
#[must_use]
pub fn der_key_matches(key: &PrivateKeyDer<'_>, certificate: &[u8]) -> bool {
    KeyPair::try_from(key).is_ok_and(|key| key_matches(&key, certificate))
}

/// The public key of a certificate request.
#[derive(Clone, Debug)]
pub struct PublicKey(SubjectPublicKeyInfo);

impl PublicKey {
    /// Parses a `SubjectPublicKeyInfo`.
    ///
    /// # Errors
    /// [`PkiError::Certificate`] if certificates cannot have this kind of key.
    pub fn from_der(der: &[u8]) -> Result<Self, PkiError> {
        Ok(Self(SubjectPublicKeyInfo::from_der(der)?))
    }

    /// Returns the public half of a private key.
    ///
    /// # Errors
    /// As [`Self::from_der`].
    pub fn of(key: &KeyPair) -> Result<Self, PkiError> {
        Self::from_der(&key.subject_public_key_info())
    }

    /// Returns the id that the key has in a certificate.
    #[must_use]
    pub fn id(&self) -> KeyId {
        glocal_pki::key_id(&self.subject_public_key_info())
    }

    /// Returns the ids that this key has in each standard encoding, such as a compressed point. Returns `None` if the
    /// key's own encoding is not a standard one.
    #[must_use]
    pub fn ids_of_all_encodings(&self) -> Option<Vec<KeyId>> {
        let ids: Vec<_> = encodings::of(self)?.iter().map(|der| glocal_pki::key_id(der)).collect();
        if ids.contains(&self.id()) { Some(ids) } else { None }
    }
}

impl PublicKeyData for PublicKey {
    fn der_bytes(&self) -> &[u8] {
        self.0.der_bytes()
    }

    fn algorithm(&self) -> &'static rcgen::SignatureAlgorithm {
        self.0.algorithm()
    }
}

/// A CA with its certificate and private key.
pub struct Ca {
    der: CertificateDer<'static>,
    /// Certificate of the same key by another root, during and after a change of the root.
    cross_signed: Option<CertificateDer<'static>>,
    /// During and after a change of the root: the CA's certificate from the new root, and the link in which the old
    /// root certifies the new root.
    linked: Option<[CertificateDer<'static>; 2]>,
    issuer: Issuer<'static, KeyPair>,
}

impl Ca {
    /// Makes a CA from its certificate and key.
    ///
    /// # Errors
    /// [`PkiError`] if the certificate is not that of a CA, or the key does not belong to it.
    pub fn new(der: CertificateDer<'static>, key: KeyPair) -> Result<Self, PkiError> {
        if !key_matches(&key, &der) {
            return Err(PkiError::Mismatch);
        }
        if !parse(&der)?.is_ca() {
            return Err(PkiError::NotCa);
        }
        let issuer = Issuer::from_ca_cert_der(&der, key)?;
        Ok(Self { der, cross_signed: None, linked: None, issuer })
    }

    /// Adds the cross-signed certificate of the CA's key, if `certificates` contain one. `links` lead from each root of
    /// the fabric to the next.
    pub(crate) fn with_cross_signed(
        self,
        certificates: Vec<CertificateDer<'static>>,
        links: &[CertificateDer<'static>],
    ) -> Self {
        let is_cross_signed = |other: &CertificateDer<'_>| *other != self.der && key_matches(self.issuer.key(), other);
        let cross_signed = certificates.into_iter().find(is_cross_signed);
        let linked = cross_signed.as_ref().zip(links.last()).and_then(|(other, link)| {
            let by_new_root = [&self.der, other].into_iter().find(|der| is_signed_by(der, link))?;
            Some([by_new_root.clone(), link.clone()])
        });
        Self { cross_signed, linked, ..self }
    }

    /// Returns a leaf of this CA with the certificates that follow it in a handshake.
    ///
    /// Around a change of the root, the chain must lead to either root. A broker's chain has both certificates of the
    /// CA. In a client's chain, each certificate is issued by the next one, because Java's key store accepts no other
    /// kind of chain. Only brokers can verify a client's chain against the old root: OpenSSL finds it too long for that
    /// root's path length.
    pub fn chain_of(&self, leaf: CertificateDer<'static>) -> Vec<CertificateDer<'static>> {
        let is_of_client = leaf_name(&leaf).is_ok_and(|name| name.node.is_none());
        match self.linked.clone() {
            Some([ca, link]) if is_of_client => vec![leaf, ca, link],
            _ => [leaf, self.der.clone()].into_iter().chain(self.cross_signed.clone()).collect(),
        }
    }

    /// Makes a CA with a new key: a root, or the CA of a region below `root`.
    ///
    /// # Errors
    /// [`PkiError`] from the certificate library.
    pub fn make(name: &Label, root: Option<&Self>, now: UnixTime) -> Result<Self, PkiError> {
        let key = new_key()?;
        Self::new(make_ca(name, root, &key, now)?, key)
    }

    /// Returns the CA's certificate.
    pub const fn der(&self) -> &CertificateDer<'static> {
        &self.der
    }

    pub(crate) const fn issuer(&self) -> &Issuer<'static, KeyPair> {
        &self.issuer
    }
}

/// Purpose of a leaf.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LeafKind {
    /// Agent: `clientAuth` only, no DNS or IP names.
    Agent,
    /// Broker: with its node name and its hosts.
    Node {
        /// DNS names and IP addresses that peers dial.
        hosts: Vec<String>,
        /// Hosts of the brokers from which NATS clients fail over to this one.
        neighbours: Vec<String>,
    },
}

impl LeafKind {
    /// Returns the kind for a broker that names only its own hosts.
    #[must_use]
    pub const fn node(hosts: Vec<String>) -> Self {
        Self::Node { hosts, neighbours: Vec::new() }
    }
}

/// Parameters for issuing a leaf.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeafRequest {
    /// Tenant, the `O=`.
    pub tenant: TenantId,
    /// Region, the `OU=`.
    pub region: Label,
    /// Agent name, the `CN=`.
    pub agent: Label,
    /// Purpose of the leaf.
    pub kind: LeafKind,
    /// Validity, in days.
    pub days: u32,
}

/// Makes the certificate of a CA: of a self-signed root, `CN=<name> root`, or of a region below `root`, `CN=<name> CA`.
///
/// # Errors
/// [`PkiError`] from the certificate library.
pub fn make_ca(
    name: &Label,
    root: Option<&Ca>,
    key: &KeyPair,
    now: UnixTime,
) -> Result<CertificateDer<'static>, PkiError> {
    let params = ca_params(name, root.is_none(), 1, now)?;
    Ok(match root {
        Some(root) => params.signed_by(key, root.issuer())?.into(),
        None => params.self_signed(key)?.into(),
    })
}

/// Returns the parameters of a CA's certificate. After a rekey, the subject includes the epoch, because small TLS
/// libraries find an issuer by its name alone.
pub(crate) fn ca_params(name: &Label, is_root: bool, epoch: u64, now: UnixTime) -> Result<CertificateParams, PkiError> {
    let (days, title, path_length) = if is_root { (ROOT_DAYS, "root", 1) } else { (CA_DAYS, "CA", 0) };
    let mut params = base_params(now, days)?;
    params.distinguished_name.push(DnType::CommonName, format!("{name} {title}"));
    if epoch > 1 {
        params.distinguished_name.push(DnType::OrganizationalUnitName, format!("epoch {epoch}"));
    }
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(path_length));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign, KeyUsagePurpose::DigitalSignature];
    params.use_authority_key_identifier_extension = !is_root;
    Ok(params)
}

/// Adapts the parameters of a root so that another root can sign them.
pub(crate) const fn with_authority_key(mut params: CertificateParams) -> CertificateParams {
    params.use_authority_key_identifier_extension = true;
    params
}

/// Makes the certificate with which the root certifies a bundle key.
///
/// # Errors
/// [`PkiError`] from the certificate library.
pub fn make_bundle_certificate(
    root: &Ca,
    fabric: &Label,
    epoch: u64,
    key: &KeyPair,
    now: UnixTime,
) -> Result<CertificateDer<'static>, PkiError> {
    Ok(bundle_key_params(fabric, epoch, now)?.signed_by(key, root.issuer())?.into())
}

pub(crate) fn bundle_key_params(fabric: &Label, epoch: u64, now: UnixTime) -> Result<CertificateParams, PkiError> {
    let mut params = base_params(now, CA_DAYS)?;
    params.distinguished_name.push(DnType::CommonName, "glocal bundle key");
    params.subject_alt_names.push(SanType::URI(format!("glocal://bundle-key/{fabric}/{epoch}").try_into()?));
    params.is_ca = IsCa::ExplicitNoCa;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.use_authority_key_identifier_extension = true;
    Ok(params)
}

/// Signs a certificate with the key, the organisational unit and the start of validity of an `old` certificate.
pub(crate) fn certify_again(
    mut params: CertificateParams,
    old: &[u8],
    root: &Ca,
) -> Result<CertificateDer<'static>, PkiError> {
    let parsed = parse(old)?;
    params.not_before = parsed.validity().not_before.to_datetime();
    if let Some(unit) = parsed.subject().iter_organizational_unit().find_map(|unit| unit.as_str().ok()) {
        params.distinguished_name.push(DnType::OrganizationalUnitName, unit);
    }
    Ok(params.signed_by(&public_key(old)?, root.issuer())?.into())
}

/// Issues a leaf for a key.
///
/// # Errors
/// [`PkiError`] if a host is neither a name nor an address, or from the certificate library.
pub fn issue(
    ca: &Ca,
    request: &LeafRequest,
    key: &KeyPair,
    now: UnixTime,
) -> Result<CertificateDer<'static>, PkiError> {
    let mut params = leaf_params(request, now)?;
    allow_key_agreement(&mut params, request, key);
    Ok(params.signed_by(key, ca.issuer())?.into())
}

/// Issues a leaf that is valid from `start`, for a public key. A leaf with a `controller` can be renewed there.
///
/// # Errors
/// As [`issue`].
pub fn issue_from(
    ca: &Ca,
    request: &LeafRequest,
    key: &impl PublicKeyData,
    start: UnixTime,
    now: UnixTime,
    controller: Option<&HostPort>,
) -> Result<CertificateDer<'static>, PkiError> {
    let mut params = leaf_params(request, now)?;
    allow_key_agreement(&mut params, request, key);
    params.not_before = OffsetDateTime::from_unix_timestamp(start.0).map_err(|_| PkiError::Date)?;
    if let Some(address) = controller {
        let contents = controller::extension(address, &request.region);
        params.custom_extensions.push(CustomExtension::from_oid_content(&controller::EXTENSION, contents));
    }
    Ok(params.signed_by(key, ca.issuer())?.into())
}

/// Adds the key usage that lets senders seal messages for an agent. Ed25519 and RSA keys do not get it, because RFC
/// 8410 and RFC 3279 forbid that.
fn allow_key_agreement(params: &mut CertificateParams, request: &LeafRequest, key: &impl PublicKeyData) {
    if request.kind == LeafKind::Agent && glocal_pki::wrap::WrappingKey::from_point(key.der_bytes()).is_some() {
        params.key_usages.push(KeyUsagePurpose::KeyAgreement);
    }
}

/// Returns the unsigned parameters of a leaf. [`crate::testing`] modifies them.
pub(crate) fn leaf_params(request: &LeafRequest, now: UnixTime) -> Result<CertificateParams, PkiError> {
    let mut params = base_params(now, request.days)?;
    params.distinguished_name.push(DnType::CommonName, request.agent.as_str());
    params.distinguished_name.push(DnType::OrganizationalUnitName, request.region.as_str());
    params.distinguished_name.push(DnType::OrganizationName, request.tenant.as_str());
    params.is_ca = IsCa::ExplicitNoCa;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.use_authority_key_identifier_extension = true;
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    if let LeafKind::Node { hosts, neighbours } = &request.kind {
        params.extended_key_usages.push(ExtendedKeyUsagePurpose::ServerAuth);
        let node = NodeId::new(request.region.clone(), request.agent.clone());
        params.subject_alt_names.push(SanType::URI(format!("glocal://node/{node}").try_into()?));
        for host in neighbours {
            params.subject_alt_names.push(SanType::URI(glocal_pki::neighbours::uri(host).try_into()?));
        }
        for host in hosts.iter().chain(neighbours) {
            params.subject_alt_names.push(match host.parse::<IpAddr>() {
                Ok(ip) => SanType::IpAddress(ip),
                Err(_) => SanType::DnsName(host.as_str().try_into()?),
            });
        }
    }
    Ok(params)
}

/// Returns parameters with an empty subject, a random serial number and a validity of `days`.
fn base_params(now: UnixTime, days: u32) -> Result<CertificateParams, PkiError> {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    let date = |seconds: i64| OffsetDateTime::from_unix_timestamp(seconds).map_err(|_| PkiError::Date);
    params.not_before = date(now.0.saturating_sub(BACKDATE_SECONDS))?;
    params.not_after = date(now.0.saturating_add(i64::from(days).saturating_mul(DAY_SECONDS)))?;
    params.serial_number = Some(serial()?);
    Ok(params)
}

/// Returns a random serial number of 128 bits. It has no leading zeros, so all tools print it in the same way.
fn serial() -> Result<SerialNumber, PkiError> {
    loop {
        let bytes: [u8; 16] = random()?;
        if bytes.first().is_some_and(|first| *first != 0) {
            return Ok(SerialNumber::from_slice(&bytes));
        }
    }
}
