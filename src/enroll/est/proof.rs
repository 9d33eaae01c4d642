//! Verifies the signature of a certificate request, which proves that the sender holds the private key (proof of
//! possession).

use glocal_pki::controller::{OBJECT_IDENTIFIER, SEQUENCE, der};
use x509_parser::der_parser::asn1_rs::{Any, BitString};
use x509_parser::error::X509Error;
use x509_parser::oid_registry::{
    OID_EC_P256, OID_KEY_TYPE_EC_PUBLIC_KEY, OID_NIST_EC_P384, OID_PKCS1_RSASSAPSS, OID_SIG_ED25519,
};
use x509_parser::prelude::FromDer as _;
use x509_parser::public_key::PublicKey;
use x509_parser::verify::verify_signature;
use x509_parser::x509::{AlgorithmIdentifier, SubjectPublicKeyInfo};

use super::{RSA_BITS, RequestError, parts};

/// The parts of a request that are needed to verify its signature. The subject and the attributes are not parsed,
/// because devices encode them in many ways or omit them.
pub(super) struct SignedRequest<'d> {
    /// The whole request.
    pub(super) der: &'d [u8],
    /// The part that is signed.
    info: &'d [u8],
    pub(super) key: SubjectPublicKeyInfo<'d>,
    algorithm: AlgorithmIdentifier<'d>,
    signature: BitString<'d>,
}

impl<'d> SignedRequest<'d> {
    /// Parses a request in DER. Trailing NULs and white space are ignored, because devices send the rest of their
    /// buffer or a line ending.
    pub(super) fn parse(bytes: &'d [u8]) -> Option<Self> {
        if bytes.first() != Some(&SEQUENCE) {
            return None;
        }
        let (rest, _) = Any::from_der(bytes).ok()?;
        let is_padding = rest.iter().all(|byte| *byte == 0 || byte.is_ascii_whitespace());
        if !is_padding {
            return None;
        }

        let der = bytes.strip_suffix(rest)?;
        let [info, algorithm, signature] = parts(der)?[..] else { return None };
        let ([_version, _subject, key] | [_version, _subject, key, _]) = parts(info)?[..] else { return None };
        Some(Self {
            der,
            info,
            key: SubjectPublicKeyInfo::from_der(key).ok()?.1,
            algorithm: AlgorithmIdentifier::from_der(algorithm).ok()?.1,
            signature: BitString::from_der(signature).ok()?.1,
        })
    }

    /// Verifies the signature. The key type is checked first, so that an unsupported key is not reported as a wrong
    /// signature.
    pub(super) fn check(&self) -> Result<(), RequestError> {
        check_key(&self.key)?;
        match verify_signature(&self.key, &self.algorithm, &self.signature, self.info) {
            Ok(()) => Ok(()),
            Err(X509Error::SignatureUnsupportedAlgorithm) => self.check_with_rustls(),
            Err(_) if self.algorithm.algorithm == OID_PKCS1_RSASSAPSS => Err(RequestError::PssSignature),
            Err(_) => Err(RequestError::Signature),
        }
    }

    /// Verifies the signature with the algorithms of rustls, which supports more combinations of curve and hash, such
    /// as P-256 with SHA-512.
    fn check_with_rustls(&self) -> Result<(), RequestError> {
        let named = der(OBJECT_IDENTIFIER, self.algorithm.algorithm.as_bytes());
        let all = rustls::crypto::aws_lc_rs::default_provider().signature_verification_algorithms.all;
        let mut result = Err(RequestError::Algorithm);
        for algorithm in all.iter().filter(|algorithm| *algorithm.signature_alg_id() == *named) {
            if algorithm.verify_signature(&self.key.subject_public_key.data, self.info, &self.signature.data).is_ok() {
                return Ok(());
            }
            result = Err(RequestError::Signature);
        }
        result
    }
}

fn check_key(key: &SubjectPublicKeyInfo<'_>) -> Result<(), RequestError> {
    if let Ok(PublicKey::RSA(rsa)) = key.parsed() {
        return if RSA_BITS.contains(&rsa.key_size()) { Ok(()) } else { Err(RequestError::RsaSize) };
    }
    let kind = &key.algorithm;
    let curve = kind.parameters.as_ref().and_then(|parameters| parameters.as_oid().ok());
    let is_known_curve = curve.is_some_and(|curve| curve == OID_EC_P256 || curve == OID_NIST_EC_P384);
    if kind.algorithm == OID_SIG_ED25519 || (kind.algorithm == OID_KEY_TYPE_EC_PUBLIC_KEY && is_known_curve) {
        return Ok(());
    }
    Err(RequestError::KeyKind)
}
