//! Verifies the signature of a bundle. A root CA signs the certificate of the bundle key, and that key signs the stored
//! bytes of the *head*, the part for all brokers. The head is decoded after both are verified.

use glocal_core::access::bundle::Head;
use glocal_core::access::identity::KeyId;
use glocal_core::deny::Deny;
use glocal_core::name::Label;
use glocal_core::time::UnixTime;
use glocal_wire::bundle::{BundleCodecError, decode_head};
use rustls_pki_types::CertificateDer;
use webpki::{EndEntityCert, ExtendedKeyUsageValidator, KeyPurposeIdIter};

use crate::{Path, Roots};

/// Prefix of the URI SAN in a bundle key's certificate, before `<fabric>/<epoch>`.
const BUNDLE_KEY_URI: &str = "glocal://bundle-key/";

/// Reason to refuse the head of a bundle.
#[derive(Debug, thiserror::Error)]
pub enum HeadError {
    /// No root issued the bundle key's certificate, or it is not valid now.
    #[error("bundle key: {}", .0.template())]
    Key(Deny),
    /// The bundle key's certificate does not have exactly one URI name of the right form.
    #[error("bundle key: its certificate is not for a bundle key")]
    KeyName,
    /// The head was changed, or another key signed it.
    #[error("the bundle's signature is wrong")]
    Signature,
    /// The signed bytes are not a head.
    #[error(transparent)]
    Codec(#[from] BundleCodecError),
    /// The bundle key is certified for another fabric or epoch.
    #[error(
        "the bundle key is for fabric '{fabric}' and epoch {epoch}, but the bundle is for '{head_fabric}' and \
     {head_epoch}"
    )]
    KeyScope {
        /// Fabric of the key.
        fabric: Label,
        /// Epoch of the key.
        epoch: u64,
        /// Fabric of the head.
        head_fabric: Label,
        /// Epoch of the head.
        head_epoch: u64,
    },
    /// The root that certified the bundle key is not a root of the bundle.
    #[error("the root of the bundle key, {0}, is not in the bundle")]
    Root(KeyId),
}

/// Verifies and decodes the head of a bundle. Its version and dates are not checked.
///
/// # Errors
/// [`HeadError`] for the first failed check.
pub fn verify_head(
    certificate: &[u8],
    head: &[u8],
    signature: &[u8],
    roots: &Roots,
    now: UnixTime,
) -> Result<Head, HeadError> {
    let certificate = CertificateDer::from(certificate);
    let key = BundleKey::verify(&certificate, roots, now)?;
    if !key.has_signed(head, signature) {
        return Err(HeadError::Signature);
    }
    let head = decode_head(head)?;
    let BundleKey { root, fabric, epoch, .. } = key;
    if head.fabric != fabric || head.epoch != epoch {
        return Err(HeadError::KeyScope { fabric, epoch, head_fabric: head.fabric, head_epoch: head.epoch });
    }
    if !head.roots.contains(&root) {
        return Err(HeadError::Root(root));
    }
    Ok(head)
}

/// The verified certificate of a bundle key.
pub struct BundleKey<'c> {
    certificate: EndEntityCert<'c>,
    root: KeyId,
    /// Fabric of the bundles that the key may sign.
    pub fabric: Label,
    /// Epoch of these bundles.
    pub epoch: u64,
}

impl<'c> BundleKey<'c> {
    /// Verifies that a root itself issued the certificate and that it is valid now. Reads the fabric and epoch.
    ///
    /// # Errors
    /// [`HeadError::Key`] or [`HeadError::KeyName`].
    pub fn verify(certificate: &'c CertificateDer<'c>, roots: &Roots, now: UnixTime) -> Result<Self, HeadError> {
        // There are no intermediates, because the root itself must have issued the certificate.
        let path = Path::find(roots, std::slice::from_ref(certificate), AnyUsage, now).map_err(HeadError::Key)?;
        let (fabric, epoch) = key_scope(&path.certificate).ok_or(HeadError::KeyName)?;
        Ok(Self { certificate: path.certificate, root: path.root, fabric, epoch })
    }

    /// Returns true if the key has signed these bytes.
    #[must_use]
    pub fn has_signed(&self, bytes: &[u8], signature: &[u8]) -> bool {
        self.certificate.verify_signature(webpki::aws_lc_rs::ED25519, bytes, signature).is_ok()
    }
}

/// Returns the fabric and epoch from the only URI of a bundle key's certificate.
fn key_scope(key: &EndEntityCert<'_>) -> Option<(Label, u64)> {
    let mut uris = key.valid_uri_names();
    let uri = uris.next()?;
    if uris.next().is_some() {
        return None;
    }
    let (fabric, digits) = uri.strip_prefix(BUNDLE_KEY_URI)?.split_once('/')?;
    let epoch: u64 = digits.parse().ok()?;
    // Each epoch has one spelling: "01" and "+1" are refused.
    if epoch.to_string() != digits {
        return None;
    }
    Some((Label::parse(fabric).ok()?, epoch))
}

/// Accepts any key usage. The URI shows the purpose; there is no extended key usage for bundle keys.
struct AnyUsage;

impl ExtendedKeyUsageValidator for AnyUsage {
    fn validate(&self, _usages: KeyPurposeIdIter<'_, '_>) -> Result<(), webpki::Error> {
        Ok(())
    }
}
