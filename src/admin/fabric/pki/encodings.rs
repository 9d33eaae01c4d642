//! Lists the encodings of one public key. The id of a key is the digest of its encoding, so a record of used keys must
//! know all of them.

use aws_lc_rs::encoding::AsDer as _;
use aws_lc_rs::signature::{
    ECDSA_P256_SHA256_ASN1, ECDSA_P384_SHA384_ASN1, ED25519, ParsedPublicKey, RSA_PKCS1_2048_8192_SHA256,
    VerificationAlgorithm,
};
use rcgen::{PublicKeyData, SignatureAlgorithm, SubjectPublicKeyInfo};

/// First bytes of a point on a curve (SEC 1 section 2.3.3, and ANSI X9.62). The last two add 1 if `y` is odd.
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
    // The library that verifies signatures reads several encodings, and writes one.
    let usual = ParsedPublicKey::new(kind, key.der_bytes()).ok()?.as_der().ok()?;
    let usual = SubjectPublicKeyInfo::from_der(usual.as_ref()).ok()?.der_bytes().to_vec();
    let all = if is_point { forms_of_point(usual)? } else { vec![usual] };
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
