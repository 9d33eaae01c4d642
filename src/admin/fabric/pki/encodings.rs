//! Lists the encodings of one public key. A key's id is the digest of its encoding, so a check for a reused key must
//! consider all encodings.

use aws_lc_rs::encoding::AsDer as _;
use aws_lc_rs::signature::{
    ECDSA_P256_SHA256_ASN1, ECDSA_P384_SHA384_ASN1, ED25519, ParsedPublicKey, RSA_PKCS1_2048_8192_SHA256,
    VerificationAlgorithm,
};
use rcgen::{PublicKeyData, SignatureAlgorithm, SubjectPublicKeyInfo};

/// Prefix bytes of an encoded curve point (SEC 1 section 2.3.3, and ANSI X9.62). `COMPRESSED` and `HYBRID` are
/// increased by 1 if `y` is odd.
const UNCOMPRESSED: u8 = 4;
const COMPRESSED: u8 = 2;
const HYBRID: u8 = 6;

struct Encoded {
    bytes: Vec<u8>,
    algorithm: &'static SignatureAlgorithm,
}

impl PublicKeyData for Encoded {
    fn der_bytes(&self) -> &[u8] {
        &self.bytes
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        self.algorithm
    }
}

/// Returns each standard `SubjectPublicKeyInfo` of a key, in DER. Returns `None` for an invalid key.
pub(super) fn of(key: &impl PublicKeyData) -> Option<Vec<Vec<u8>>> {
    let algorithm = key.algorithm();
    let (kind, is_point): (&'static dyn VerificationAlgorithm, _) = if algorithm == &rcgen::PKCS_ECDSA_P256_SHA256 {
        (&ECDSA_P256_SHA256_ASN1, true)
    } else if algorithm == &rcgen::PKCS_ECDSA_P384_SHA384 {
        (&ECDSA_P384_SHA384_ASN1, true)
    } else if algorithm == &rcgen::PKCS_ED25519 {
        (&ED25519, false)
    } else {
        (&RSA_PKCS1_2048_8192_SHA256, false)
    };
    // The signature library accepts several encodings but writes only one, so a round trip normalises the key.
    let canonical = ParsedPublicKey::new(kind, key.der_bytes()).ok()?.as_der().ok()?;
    let canonical = SubjectPublicKeyInfo::from_der(canonical.as_ref()).ok()?.der_bytes().to_vec();
    let all = if is_point { forms_of_point(canonical)? } else { vec![canonical] };
    Some(all.into_iter().map(|bytes| Encoded { bytes, algorithm }.subject_public_key_info()).collect())
}

fn forms_of_point(uncompressed: Vec<u8>) -> Option<Vec<Vec<u8>>> {
    let coordinates = uncompressed.strip_prefix(&[UNCOMPRESSED])?;
    let (x, y) = coordinates.split_at(coordinates.len() / 2);
    let parity = y.last()? & 1;
    let compressed = [&[COMPRESSED | parity], x].concat();
    let hybrid = [&[HYBRID | parity], coordinates].concat();
    Some(vec![uncompressed, compressed, hybrid])
}
