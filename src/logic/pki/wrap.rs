//! Encryption of a secret key for the owner of a leaf certificate.
//!
//! This is HPKE (RFC 9180) in the base mode, with DHKEM(P-256, HKDF-SHA256), HKDF-SHA256 and AES-256-GCM, and without
//! associated data. The base mode does not authenticate the sender: anybody can wrap a key, so the caller must sign or
//! trust the result. `info` binds a wrapped key to its purpose, and must begin with a label that is unique to that
//! purpose.

use std::fmt;

use aws_lc_rs::agreement::{ECDH_P256, ParsedPublicKey, PrivateKey, UnparsedPublicKey};
use aws_lc_rs::encoding::{AsBigEndian as _, EcPrivateKeyBin};
use glocal_core::access::identity::KeyId;
use rustls::crypto::aws_lc_rs::hpke::DH_KEM_P256_HKDF_SHA256_AES_256 as SUITE;
use rustls::crypto::hpke::{EncapsulatedSecret, Hpke as _, HpkePrivateKey, HpkePublicKey};
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use webpki::EndEntityCert;
use zeroize::Zeroizing;

use crate::key_id;

/// Size of a secret key.
pub const SECRET_BYTES: usize = 32;
/// Size of a public key: an uncompressed point of P-256.
pub const POINT_BYTES: usize = 65;
/// Size of an authentication tag of AES-GCM.
const TAG_BYTES: usize = 16;
/// Size of a wrapped key: HPKE's `enc`, the encrypted secret, and its tag.
pub const WRAPPED_BYTES: usize = POINT_BYTES + SECRET_BYTES + TAG_BYTES;

/// The DER of a `SubjectPublicKeyInfo` of P-256, up to its point (RFC 5480).
const SPKI_PREFIX: [u8; 26] = [
    0x30, 0x59, 0x30, 0x13, 0x06, 0x07, 0x2a, 0x86, 0x48, 0xce, 0x3d, 0x02, 0x01, 0x06, 0x08, 0x2a, 0x86, 0x48, 0xce,
    0x3d, 0x03, 0x01, 0x07, 0x03, 0x42, 0x00,
];

/// A secret key. It is erased when it is dropped.
pub type Secret = Zeroizing<[u8; SECRET_BYTES]>;

/// Failure of the cryptographic library, such as a lack of random numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the cryptographic library has failed")]
pub struct WrapError;

/// Returns a new random secret.
///
/// # Errors
/// The system's random number generator has failed.
pub fn new_secret() -> Result<Secret, WrapError> {
    let mut secret = Secret::default();
    aws_lc_rs::rand::fill(secret.as_mut_slice()).map_err(|_| WrapError)?;
    Ok(secret)
}

/// The public key of a leaf: a valid point of P-256.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct WrappingKey([u8; POINT_BYTES]);

impl WrappingKey {
    /// Returns the key of a certificate, or `None` if it is of another kind. The certificate is not verified.
    #[must_use]
    pub fn of(certificate: &CertificateDer<'_>) -> Option<Self> {
        Self::from_spki(&EndEntityCert::try_from(certificate).ok()?.subject_public_key_info())
    }

    /// Reads a DER `SubjectPublicKeyInfo`. Returns `None` for other kinds of keys.
    #[must_use]
    pub fn from_spki(spki: &[u8]) -> Option<Self> {
        Self::from_point(spki.strip_prefix(&SPKI_PREFIX)?)
    }

    /// Reads the result of [`WrappingKey::point`]. Returns `None` if the point is not on the curve.
    #[must_use]
    pub fn from_point(point: &[u8]) -> Option<Self> {
        const UNCOMPRESSED: u8 = 4;
        let point @ [UNCOMPRESSED, ..] = <[u8; POINT_BYTES]>::try_from(point).ok()? else { return None };
        ParsedPublicKey::try_from(UnparsedPublicKey::new(&ECDH_P256, &point)).ok()?;
        Some(Self(point))
    }

    /// Returns the uncompressed point.
    #[must_use]
    pub const fn point(&self) -> &[u8; POINT_BYTES] {
        &self.0
    }

    /// Returns the same id as [`key_of`](crate::key_of) does for a certificate with this key.
    #[must_use]
    pub fn id(&self) -> KeyId {
        key_id(&[SPKI_PREFIX.as_slice(), &self.0].concat())
    }

    /// Encrypts a secret for the owner of this key.
    ///
    /// # Errors
    /// The system's random number generator has failed.
    pub fn wrap(&self, info: &[u8], secret: &[u8; SECRET_BYTES]) -> Result<[u8; WRAPPED_BYTES], WrapError> {
        let (enc, encrypted) = SUITE.seal(info, &[], secret, &HpkePublicKey(self.0.to_vec())).map_err(|_| WrapError)?;
        [enc.0, encrypted].concat().try_into().map_err(|_| WrapError)
    }
}

/// The private key of a leaf. It is erased when it is dropped.
pub struct UnwrappingKey {
    private: HpkePrivateKey,
    public: WrappingKey,
}

impl UnwrappingKey {
    /// Reads a key in PKCS #8 or SEC 1. Returns `None` if it is not of P-256.
    #[must_use]
    pub fn new(key: &PrivateKeyDer<'_>) -> Option<Self> {
        let key = PrivateKey::from_private_key_der(&ECDH_P256, key.secret_der()).ok()?;
        let public = WrappingKey::from_point(key.compute_public_key().ok()?.as_ref())?;
        let scalar: EcPrivateKeyBin<'_> = key.as_be_bytes().ok()?;
        Some(Self { private: scalar.as_ref().to_vec().into(), public })
    }

    /// Returns the public half.
    #[must_use]
    pub const fn public(&self) -> &WrappingKey {
        &self.public
    }

    /// Decrypts a secret. Returns `None` if it was wrapped for another key or another `info`, or was changed.
    #[must_use]
    pub fn open(&self, info: &[u8], wrapped: &[u8]) -> Option<Secret> {
        let (enc, encrypted) = wrapped.split_at_checked(POINT_BYTES)?;
        let opened = SUITE.open(&EncapsulatedSecret(enc.to_vec()), info, &[], encrypted, &self.private).ok()?;
        let opened = Zeroizing::new(opened);
        opened.as_slice().try_into().ok().map(Secret::new)
    }
}

impl fmt::Debug for UnwrappingKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("UnwrappingKey").field(&self.public.id()).finish()
    }
}

#[cfg(test)]
mod tests {
    use aws_lc_rs::agreement::{Algorithm, ECDH_P384};
    use aws_lc_rs::encoding::{AsDer, EcPrivateKeyRfc5915Der, Pkcs8V1Der, PublicKeyX509Der};

    use super::*;

    fn read(key: &PrivateKey) -> Option<UnwrappingKey> {
        let der: Pkcs8V1Der<'_> = key.as_der().unwrap();
        UnwrappingKey::new(&PrivateKeyDer::Pkcs8(der.as_ref().into()))
    }

    fn generate(curve: &'static Algorithm) -> (PrivateKey, Vec<u8>) {
        let key = PrivateKey::generate(curve).unwrap();
        let spki: PublicKeyX509Der<'_> = key.compute_public_key().unwrap().as_der().unwrap();
        (key, spki.as_ref().to_vec())
    }

    #[test]
    fn only_the_owner_opens_a_secret_and_only_unchanged_and_for_its_purpose() {
        let owner = read(&generate(&ECDH_P256).0).unwrap();
        let other = read(&generate(&ECDH_P256).0).unwrap();
        let secret = new_secret().unwrap();
        let wrapped = owner.public().wrap(b"purpose", &secret).unwrap();
        assert_eq!(owner.open(b"purpose", &wrapped), Some(secret));
        assert_eq!(owner.open(b"another", &wrapped), None);
        assert_eq!(other.open(b"purpose", &wrapped), None);
        for at in 0..WRAPPED_BYTES {
            let mut changed = wrapped;
            changed[at] ^= 1;
            assert_eq!(owner.open(b"purpose", &changed), None);
            assert_eq!(owner.open(b"purpose", &wrapped[..at]), None);
        }
    }

    #[test]
    fn keys_are_of_p256_in_any_usual_form() {
        let (key, spki) = generate(&ECDH_P256);
        let public = WrappingKey::from_spki(&spki).unwrap();
        assert_eq!(public.id(), key_id(&spki));
        assert_eq!(read(&key).unwrap().public(), &public);
        let sec1: EcPrivateKeyRfc5915Der<'_> = key.as_der().unwrap();
        assert_eq!(UnwrappingKey::new(&PrivateKeyDer::Sec1(sec1.as_ref().into())).unwrap().public(), &public);

        let mut off_curve = *public.point();
        off_curve[POINT_BYTES - 1] ^= 1;
        assert_eq!(WrappingKey::from_point(&off_curve), None);
        let (key, spki) = generate(&ECDH_P384);
        assert!(read(&key).is_none());
        assert_eq!(WrappingKey::from_spki(&spki), None);
    }
}
