//! The private key with which this broker signs bundles if it is the *re-signer*: the broker that renews them.
//!
//! The key's certificate is verified at the start, exactly as other brokers verify it in a bundle. An invalid one is
//! therefore detected at once, and not when half of a bundle's validity has passed.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use aws_lc_rs::signature::{Ed25519KeyPair, KeyPair as _};
use bytes::Bytes;
use glocal_core::access::bundle::Head;
use glocal_core::name::Label;
use glocal_core::time::UnixTime;
use glocal_pki::{BundleKey, Roots};
use glocal_wire::bundle::{BundleCodecError, encode_head};
use parking_lot::Mutex;
use rustls_pki_types::PrivatePkcs8KeyDer;
use rustls_pki_types::pem::PemObject;

use super::credential::{CredentialError, Flaw, NamedPem, certificates, read_file};
use super::signed::UnverifiedHead;

/// Key that signs bundles, with its certificate.
pub struct BundleSigner {
    key: Mutex<CertifiedKey>,
    fabric: Label,
}

struct CertifiedKey {
    pair: Ed25519KeyPair,
    certificate: Bytes,
    epoch: u64,
}

impl std::fmt::Debug for BundleSigner {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("BundleSigner")
            .field("fabric", &self.fabric)
            .field("epoch", &self.epoch())
            .finish_non_exhaustive()
    }
}

/// Refuses a private key file that all users can access.
pub(crate) fn check_private(file: &Path) -> Result<(), CredentialError> {
    let mode = std::fs::metadata(file).map(|metadata| metadata.permissions().mode() & 0o7777);
    match mode {
        Ok(mode) if !glocal_core::access::pem::is_world_accessible(mode) => Ok(()),
        Ok(mode) => Err(Flaw::Exposed(mode).of(file.display())),
        Err(error) => Err(Flaw::KeyUnreadable(error).of(file.display())),
    }
}

impl BundleSigner {
    /// Reads the certificate from a PEM file and the key from PEM text. The certificate must be for the fabric and
    /// epoch of `head`. A later epoch is accepted, too, for a future bundle.
    ///
    /// # Errors
    /// The error, with the file name.
    pub fn load(
        certificate: &Path,
        key: NamedPem<'_>,
        roots: &Roots,
        head: &Head,
        now: UnixTime,
    ) -> Result<Self, CredentialError> {
        let file = certificate.display().to_string();
        let found = read_file(certificate).and_then(|pem| certificates(&pem)).map_err(|flaw| flaw.of(&file))?;
        let der = found.first().ok_or_else(|| Flaw::NoLeaf.of(&file))?;
        let verified = BundleKey::verify(der, roots, now).map_err(|error| Flaw::Uncertified(error).of(&file))?;

        let NamedPem { name: key_file, pem } = key;
        let pem = glocal_core::access::pem::private_key(pem)
            .map_err(|error| Flaw::KeyNotPem(error.to_string()).of(key_file))?;
        let private = PrivatePkcs8KeyDer::from_pem_slice(pem.as_bytes()).ok();
        let pair = private.and_then(|der| Ed25519KeyPair::from_pkcs8_maybe_unchecked(der.secret_pkcs8_der()).ok());
        let pair = pair.ok_or_else(|| Flaw::NotEd25519.of(key_file))?;
        // Only a signature proves that key and certificate belong together.
        let proof = b"glocal bundle key";
        if !verified.has_signed(proof, pair.sign(proof).as_ref()) {
            return Err(Flaw::KeyMismatch(file).of(key_file));
        }
        let fabric = verified.fabric.clone();
        let epoch = verified.epoch;
        if fabric != head.fabric {
            return Err(Flaw::OtherFabric { found: fabric, wanted: head.fabric.clone() }.of(file));
        }
        if epoch < head.epoch {
            return Err(Flaw::RetiredEpoch { found: epoch, wanted: head.epoch }.of(file));
        }
        Ok(Self { key: Mutex::new(CertifiedKey { pair, certificate: Bytes::copy_from_slice(der), epoch }), fabric })
    }

    /// Returns the epoch in the key's certificate.
    pub fn epoch(&self) -> u64 {
        self.key.lock().epoch
    }

    /// Adopts the key of `other` if it has a later epoch, or if it is the same key and epoch with another certificate.
    /// Returns true if anything has changed.
    pub(crate) fn adopt_if_newer(&self, other: Self) -> bool {
        let new = other.key.into_inner();
        let mut key = self.key.lock();
        let is_same_key = key.pair.public_key().as_ref() == new.pair.public_key().as_ref() && key.epoch == new.epoch;
        let is_update = new.epoch > key.epoch || (is_same_key && key.certificate != new.certificate);
        if is_update {
            *key = new;
        }
        is_update
    }

    /// Signs a head. The caller must verify the result like any other head.
    ///
    /// # Errors
    /// An error if the head cannot be encoded.
    pub fn sign(&self, head: &Head) -> Result<UnverifiedHead, BundleCodecError> {
        let head = encode_head(head)?;
        let key = self.key.lock();
        let signature = Bytes::copy_from_slice(key.pair.sign(&head).as_ref());
        Ok(UnverifiedHead { certificate: key.certificate.clone(), head: head.into(), signature })
    }
}
