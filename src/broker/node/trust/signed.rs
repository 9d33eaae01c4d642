//! Verifies and decodes a file with a bundle. A bundle has a *head* for all brokers, and a *section* for each tenant.
//!
//! The order of the steps is fixed. A root verifies the certificate of the bundle key, and this key verifies the stored
//! bytes of the head. Only then is the head decoded. A section is decoded after its digest was checked. Except for the
//! envelope, no unsigned data is decoded.

use std::io;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use glocal_core::access::bundle::{BundleError, EncodedSection, Head, SignedHead, SupersededSections};
use glocal_core::limits::BUNDLE_BYTES_MAX;
use glocal_core::name::NodeId;
use glocal_core::time::UnixTime;
use glocal_pki::{HeadError, Roots, sha256};
use glocal_wire::bundle::{BundleCodecError, EarlierSections, Envelope, decode_section};

/// Reason why a bundle file is refused.
#[derive(Debug, thiserror::Error)]
pub enum BundleFileError {
    /// The file cannot be read.
    #[error("cannot be read")]
    Unreadable(#[source] io::Error),
    /// The bytes are not a bundle.
    #[error(transparent)]
    Codec(#[from] BundleCodecError),
    /// The bundle key, its signature or the head is invalid.
    #[error(transparent)]
    Head(#[from] HeadError),
    /// A configured root has certified the bundle key, but that root is not one of the fabric's.
    #[error(
        "its key is certified by a root in fabric_root that the fabric's bundle does not list; use a bundle of this broker's own fabric"
    )]
    UnlistedRoot,
    /// A section was changed, or belongs to another bundle.
    #[error("section {index} of the bundle file is not one the head lists")]
    SectionDigest {
        /// Index of the section in the file, from 0.
        index: usize,
    },
    /// The contents violate an invariant.
    #[error(transparent)]
    Contents(#[from] BundleError),
    /// The bundle is older than the local configuration allows.
    #[error("bundle version {version} is below the configured minimum {minimum}")]
    BelowMinimum {
        /// Version of the bundle.
        version: u64,
        /// Configured minimum.
        minimum: u64,
    },
    /// The bundle has expired.
    #[error("the bundle expired at {0}")]
    Expired(UnixTime),
}

impl BundleFileError {
    /// Returns true if a later release wrote the file.
    pub(crate) const fn is_newer_format(&self) -> bool {
        matches!(
            self,
            Self::Codec(BundleCodecError::Newer { .. } | BundleCodecError::UnknownExtension { .. })
                | Self::Head(HeadError::Codec(BundleCodecError::Newer { .. }))
        )
    }
}

/// Error of a bundle file.
#[derive(Debug, thiserror::Error)]
#[error("{file}: bundle refused")]
pub struct BundleLoadError {
    /// File name.
    pub file: String,
    /// Cause.
    pub source: BundleFileError,
}

/// Contents of a bundle file. All signatures and digests are verified.
#[derive(Clone, Debug)]
pub struct BundleFile {
    /// Signed head.
    pub signed: SignedHead,
    /// Sections that the head lists.
    pub pieces: Vec<EncodedSection>,
    /// Broker for which the file was made. It should have exactly these sections.
    pub node: Option<String>,
    /// Older sections that await their successors.
    pub earlier: Vec<SupersededSections>,
}

/// Reads a bundle file, and verifies its head and sections. Does not check that they are consistent.
///
/// # Errors
/// The first error, with the file name.
pub fn read_bundle_file(
    file: &Path,
    roots: &Roots,
    minimum_version: u64,
    now: UnixTime,
) -> Result<BundleFile, BundleLoadError> {
    glocal_files::read(file, BUNDLE_BYTES_MAX)
        .map_err(BundleFileError::Unreadable)
        .and_then(|bytes| read_bundle(&bytes, roots, minimum_version, now))
        .map_err(|source| BundleLoadError { file: file.display().to_string(), source })
}

/// Works as [`read_bundle_file`] on the contents of a file.
///
/// # Errors
/// The first error.
pub fn read_bundle(
    file: &[u8],
    roots: &Roots,
    minimum_version: u64,
    now: UnixTime,
) -> Result<BundleFile, BundleFileError> {
    let Envelope { bundle_key_cert, head, signature, sections, node, earlier } = Envelope::decode(file)?;
    let unverified =
        UnverifiedHead { certificate: bundle_key_cert.into(), head: head.into(), signature: signature.into() };
    let signed = verify_head(unverified, roots, minimum_version, now)?;
    let pieces = listed_pieces(&signed.head, sections)?;
    let earlier = earlier.into_iter().map(|sections| read_earlier(sections, roots, now)).collect::<Result<_, _>>()?;
    Ok(BundleFile { signed, pieces, node, earlier })
}

/// Decodes the sections of a file. Fails if `head` does not list one of them.
fn listed_pieces(head: &Head, sections: Vec<Vec<u8>>) -> Result<Vec<EncodedSection>, BundleFileError> {
    let mut pieces = Vec::new();
    for (index, bytes) in sections.into_iter().enumerate() {
        let piece = section_piece(head, bytes.into())?.ok_or(BundleFileError::SectionDigest { index })?;
        pieces.push(piece);
    }
    Ok(pieces)
}

/// Verifies older sections that await their successors. Their head may have expired, because the current one still
/// lists their ids.
fn read_earlier(earlier: EarlierSections, roots: &Roots, now: UnixTime) -> Result<SupersededSections, BundleFileError> {
    let EarlierSections { until, bundle_key_cert, head, signature, sections } = earlier;
    let unverified =
        UnverifiedHead { certificate: bundle_key_cert.into(), head: head.into(), signature: signature.into() };
    let head = unverified.verify(roots, now)?;
    let pieces = listed_pieces(&head, sections)?;
    let pieces = pieces.into_iter().map(|piece| (piece.section.tenant.clone(), piece)).collect();
    Ok(SupersededSections {
        signed: Arc::new(unverified.signed(head)),
        until: UnixTime(until),
        is_expired: false,
        sections: pieces,
    })
}

impl BundleFile {
    /// Returns true if the file was made for this broker, so that it needs no other sections.
    pub(crate) fn is_for(&self, node: &NodeId) -> bool {
        self.node.as_deref().is_some_and(|named| NodeId::parse(named).as_ref() == Ok(node))
    }
}

/// Head whose signature was not verified yet.
#[derive(Clone, Debug)]
pub struct UnverifiedHead {
    /// Certificate of the bundle key, in DER.
    pub certificate: Bytes,
    /// Bytes of the head.
    pub head: Bytes,
    /// Signature over the head.
    pub signature: Bytes,
}

impl UnverifiedHead {
    fn verify(&self, roots: &Roots, now: UnixTime) -> Result<Head, HeadError> {
        glocal_pki::verify_head(&self.certificate, &self.head, &self.signature, roots, now)
    }

    /// Combines the bytes with their decoded head. The signature must have been verified.
    fn signed(self, head: Head) -> SignedHead {
        let Self { certificate, head: bytes, signature } = self;
        SignedHead { digest: sha256(&bytes), head, bytes, signature, certificate }
    }
}

/// Verifies a head like at the start: bundle key, signature, name and epoch of the key, minimum version, and expiry.
///
/// # Errors
/// The first error.
pub fn verify_head(
    unverified: UnverifiedHead,
    roots: &Roots,
    minimum_version: u64,
    now: UnixTime,
) -> Result<SignedHead, BundleFileError> {
    let head = unverified.verify(roots, now)?;
    if head.version < minimum_version {
        return Err(BundleFileError::BelowMinimum { version: head.version, minimum: minimum_version });
    }
    if now >= head.expires {
        return Err(BundleFileError::Expired(head.expires));
    }
    Ok(unverified.signed(head))
}

/// Decodes a section of `head`. Returns `None` without decoding if the head does not list its digest.
///
/// # Errors
/// The error of the decoder.
pub fn section_piece(head: &Head, bytes: Bytes) -> Result<Option<EncodedSection>, BundleFileError> {
    let digest = sha256(&bytes);
    if head.section(&digest).is_none() {
        return Ok(None);
    }
    let section = Arc::new(decode_section(&bytes)?);
    Ok(Some(EncodedSection { section, digest, bytes }))
}
