//! Check of a certificate request's signature, which proves that its sender has the key.

use glocal_pki::controller::{OBJECT_IDENTIFIER, der};
use x509_parser::certification_request::X509CertificationRequest;
use x509_parser::error::X509Error;
use x509_parser::oid_registry::{
    OID_EC_P256, OID_KEY_TYPE_EC_PUBLIC_KEY, OID_NIST_EC_P384, OID_PKCS1_RSASSAPSS, OID_SIG_ED25519,
};
use x509_parser::public_key::PublicKey;
use x509_parser::x509::SubjectPublicKeyInfo;

use super::{RSA_BITS, RequestError};

/// Checks the kind of the key first, so that "the signature is wrong" is said only if it is.
pub(super) fn check(request: &X509CertificationRequest<'_>) -> Result<(), RequestError> {
    check_key(&request.certification_request_info.subject_pki)?;
    match request.verify_signature() {
        Ok(()) => Ok(()),
        Err(X509Error::SignatureUnsupportedAlgorithm) => check_as_tls_does(request),
        Err(_) if request.signature_algorithm.algorithm == OID_PKCS1_RSASSAPSS => Err(RequestError::PssSignature),
        Err(_) => Err(RequestError::Signature),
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

/// The library of TLS knows further pairs of a curve and a hash, such as P-256 with SHA-512.
fn check_as_tls_does(request: &X509CertificationRequest<'_>) -> Result<(), RequestError> {
    let info = &request.certification_request_info;
    let named = der(OBJECT_IDENTIFIER, request.signature_algorithm.algorithm.as_bytes());
    let all = rustls::crypto::aws_lc_rs::default_provider().signature_verification_algorithms.all;
    let mut result = Err(RequestError::Algorithm);
    for algorithm in all.iter().filter(|algorithm| *algorithm.signature_alg_id() == *named) {
        let key = &info.subject_pki.subject_public_key.data;
        if algorithm.verify_signature(key, info.raw, &request.signature_value.data).is_ok() {
            return Ok(());
        }
        result = Err(RequestError::Signature);
    }
    result
}
