//! Bodies of EST (RFC 7030, RFC 8951): a request in PKCS #10, and certificates in PKCS #7, both in base64.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use glocal_core::name::Label;
use glocal_pki::controller::{OBJECT_IDENTIFIER, SEQUENCE, der};
use rustls_pki_types::CertificateDer;
use x509_parser::der_parser::asn1_rs::Any;
use x509_parser::prelude::FromDer as _;

mod proof;

/// Start of all paths of EST.
pub const PREFIX: &str = "/.well-known/est/";
/// Operation that returns the CAs.
pub const CA_CERTIFICATES: &str = "cacerts";
/// Operation that issues a first certificate.
pub const ENROL: &str = "simpleenroll";
/// Operation that renews a certificate.
pub const RENEW: &str = "simplereenroll";
/// Content type of a request.
pub const REQUEST_TYPE: &str = "application/pkcs10";
/// Content type of certificates.
pub const CERTIFICATES_TYPE: &str = "application/pkcs7-mime; smime-type=certs-only";

/// DER tag of a SET.
const SET: u8 = 0x31;
/// DER tag `[0]`: context-specific and constructed.
const CONTEXT_TAG_0: u8 = 0xa0;
/// Object identifier `id-data`, 1.2.840.113549.1.7.1 (RFC 5652, section 4).
const DATA: [u8; 9] = [0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 7, 1];
/// Object identifier `id-signedData`, 1.2.840.113549.1.7.2 (RFC 5652, section 5.1).
const SIGNED_DATA: [u8; 9] = [0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 7, 2];
/// Accepted sizes of an RSA key, in bits. Brokers refuse other sizes in handshakes.
const RSA_BITS: std::ops::RangeInclusive<usize> = 2048..=8192;

/// Returns the path of an operation.
#[must_use]
pub fn path(region: &Label, operation: &str) -> String {
    format!("{PREFIX}{region}/{operation}")
}

/// Reason to refuse a certificate request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RequestError {
    /// The body is not a certificate request.
    #[error("the body is not a certificate request (PKCS #10) in base64")]
    Malformed,
    /// The sender has not proved that it has the key.
    #[error("the signature of the certificate request is wrong")]
    Signature,
    /// As [`Self::Signature`], or the salt has a length that cannot be verified.
    #[error("the RSA-PSS signature of the certificate request is wrong, or its salt is not as long as its hash")]
    PssSignature,
    /// The signature cannot be verified.
    #[error("the certificate request is signed with an unsupported hash; use SHA-256, SHA-384 or SHA-512")]
    Algorithm,
    /// The key is of another kind.
    #[error("the key of the certificate request is not P-256, P-384, Ed25519 or RSA")]
    KeyKind,
    /// The key is too short or too long.
    #[error("an RSA key needs at least {} bits, and at most {}", RSA_BITS.start(), RSA_BITS.end())]
    RsaSize,
}

/// Returns the public key of a request, as a `SubjectPublicKeyInfo` in DER. Names and extensions in the request are
/// never read.
///
/// # Errors
/// [`RequestError`].
pub fn requested_key(body: &[u8]) -> Result<Vec<u8>, RequestError> {
    let bytes = decode_base64(body).ok_or(RequestError::Malformed)?;
    let request = proof::SignedRequest::parse(&bytes).ok_or(RequestError::Malformed)?;
    request.check()?;
    Ok(request.key.raw.to_vec())
}

/// Returns the request at the front of a file in DER.
pub(crate) fn request_in(file: &[u8]) -> Option<&[u8]> {
    proof::SignedRequest::parse(file).map(|request| request.der)
}

/// Splits the body of a renewal for another machine into its request, and the old certificate that follows in PEM form.
#[must_use]
pub fn split_renewal(body: &[u8]) -> Option<(&[u8], CertificateDer<'static>)> {
    let text = str::from_utf8(body).ok()?;
    let (request, certificate) = body.split_at(text.find("-----BEGIN CERTIFICATE-----")?);
    Some((request, decode_base64(certificate)?.into()))
}

/// Returns a request for a key. It has no names, because the controller would ignore them.
pub(crate) fn request(key: &rcgen::KeyPair) -> Result<String, rcgen::Error> {
    let mut params = rcgen::CertificateParams::default();
    params.distinguished_name = rcgen::DistinguishedName::new();
    Ok(encode_base64(params.serialize_request(key)?.der()))
}

/// Encodes certificates as signed data without a signer (RFC 5652 section 5.2).
#[must_use]
pub fn encode_certificates(certificates: &[CertificateDer<'_>]) -> String {
    // The DER encoding of the INTEGER 1.
    let version = [0x02, 1, 1].to_vec();
    let no_content = der(SEQUENCE, &der(OBJECT_IDENTIFIER, &DATA));
    let certificates: Vec<u8> = certificates.iter().flat_map(|certificate| certificate.iter().copied()).collect();
    let fields = [version, der(SET, &[]), no_content, der(CONTEXT_TAG_0, &certificates), der(SET, &[])];
    let content = der(CONTEXT_TAG_0, &der(SEQUENCE, &fields.concat()));
    encode_base64(&der(SEQUENCE, &[der(OBJECT_IDENTIFIER, &SIGNED_DATA), content].concat()))
}

/// Decodes the result of [`encode_certificates`]. Does not parse the certificates.
#[must_use]
pub fn decode_certificates(body: &[u8]) -> Option<Vec<CertificateDer<'static>>> {
    let bytes = decode_base64(body)?;
    let content = *parts(&bytes)?.get(1)?;
    let signed_data = *parts(content)?.first()?;
    let certificates = parts(signed_data)?.into_iter().find(|field| field.first() == Some(&CONTEXT_TAG_0))?;
    Some(parts(certificates)?.into_iter().map(|der| CertificateDer::from(der.to_vec())).collect())
}

/// Returns the encoded elements of a constructed DER value.
fn parts(value: &[u8]) -> Option<Vec<&[u8]>> {
    let (_, outer) = Any::from_der(value).ok()?;
    let mut rest = outer.data;
    let mut parts = Vec::new();
    while !rest.is_empty() {
        let (after, _) = Any::from_der(rest).ok()?;
        parts.push(rest.get(..rest.len() - after.len())?);
        rest = after;
    }
    Some(parts)
}

/// Encodes bytes as base64 in lines of 64 characters, because `openssl base64` cannot read longer lines.
pub(crate) fn encode_base64(bytes: &[u8]) -> String {
    const BYTES_PER_LINE: usize = 48;
    bytes.chunks(BYTES_PER_LINE).map(|line| BASE64_STANDARD.encode(line) + "\n").collect()
}

/// Decodes base64 that may contain white space (RFC 8951). Also skips PEM's `BEGIN` and `END` lines, which users send
/// by mistake, and the terminating NUL of a C string.
pub(crate) fn decode_base64(body: &[u8]) -> Option<Vec<u8>> {
    let lines = body.split(|byte| *byte == b'\n').filter(|line| !line.starts_with(b"-----"));
    let text: Vec<u8> = lines.flatten().copied().filter(|byte| *byte != 0 && !byte.is_ascii_whitespace()).collect();
    BASE64_STANDARD.decode(text).ok()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use rcgen::PublicKeyData as _;

    use super::*;

    #[test]
    fn a_request_gives_its_key_in_base64_and_in_pem() {
        let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let body = request(&key).unwrap();
        let pem = format!("-----BEGIN CERTIFICATE REQUEST-----\n{body}-----END CERTIFICATE REQUEST-----\n");
        for body in [body.clone(), body.replace('\n', ""), pem.replace('\n', "\r\n")] {
            assert_eq!(requested_key(body.as_bytes()), Ok(key.subject_public_key_info()));
        }
    }

    #[test]
    fn no_changed_request_gives_another_key() {
        let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let bytes = decode_base64(request(&key).unwrap().as_bytes()).unwrap();
        for bit in 0..bytes.len() * 8 {
            let mut changed = bytes.clone();
            changed[bit / 8] ^= 1 << (bit % 8);
            if let Ok(found) = requested_key(encode_base64(&changed).as_bytes()) {
                assert_eq!(found, key.subject_public_key_info(), "bit {bit}");
            }
        }
    }

    proptest! {
        #[test]
        fn certificates_are_read_back(contents in prop::collection::vec(prop::collection::vec(any::<u8>(), 0..700), 0..4)) {
            let certificates: Vec<_> = contents.iter().map(|bytes| CertificateDer::from(der(SEQUENCE, bytes))).collect();
            prop_assert_eq!(decode_certificates(encode_certificates(&certificates).as_bytes()), Some(certificates));
        }

        #[test]
        fn damaged_bodies_cause_no_panic(at in 0..200usize, cut in 0..40usize, bytes in prop::collection::vec(any::<u8>(), 0..8)) {
            let certificates = encode_certificates(&[der(SEQUENCE, &[5; 200]).into()]);
            for body in [request(&rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap()).unwrap(), certificates] {
                let whole = decode_base64(body.as_bytes()).unwrap();
                let changed = [&whole[..at.min(whole.len())], &bytes, whole.get(at + cut..).unwrap_or_default()].concat();
                let _ = requested_key(encode_base64(&changed).as_bytes());
                let _ = decode_certificates(encode_base64(&changed).as_bytes());
            }
            prop_assert!(requested_key(&bytes).is_err());
        }
    }
}
