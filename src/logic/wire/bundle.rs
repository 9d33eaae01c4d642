//! Encodes and decodes the bundle: its *head* for all brokers, its *section* for each tenant, the bundle file, and
//! requests to change a section.
//!
//! Decoding returns checked names or an error. It consumes every byte, and its memory is limited in advance. Signatures
//! and digests cover the stored bytes, so nothing is encoded again for a comparison. This module verifies no signature
//! and no digest; its callers do so before they use a decoded part.

use bincode::config::{Config, Configuration, Limit, LittleEndian, Varint};
use bincode::{Decode, Encode};
use glocal_core::access::bundle::{Head, Section};
use glocal_core::format::{self, NewerFormat, UPGRADE_HINT};
use glocal_core::limits::{BUNDLE_BYTES_MAX, CERTIFICATE_BYTES_MAX, HEAD_BYTES_MAX, TENANTS_MAX};
use glocal_core::name::{NameError, TenantId};

use crate::limits::SECTION_BYTES_MAX;

mod first_layout;
mod form;
mod request;

use first_layout::{FirstHead, FirstSection};
use form::{Fault, Layout, Versioned};
pub use request::{SignedRequest, decode_answer, encode_answer};

/// First bytes of a bundle file.
pub const BUNDLE_MAGIC: &[u8; 8] = b"GLOCALB1";

/// [`BUNDLE_MAGIC`] without its version.
const MAGIC_PREFIX: &[u8] = b"GLOCALB";

/// Length of an Ed25519 signature, in bytes.
pub const SIGNATURE_BYTES: usize = 64;

/// Maximum ratio of the memory of a decoded list to its encoded size.
const MEMORY_FACTOR: usize = 4;

/// Same as [`MEMORY_FACTOR`] for a bundle file, which consists mostly of plain bytes.
const FILE_MEMORY_FACTOR: usize = 2;
/// A bundle file. Its parts are still encoded, as they were signed.
#[derive(Clone, Debug, PartialEq, Eq, Encode)]
pub struct Envelope {
    /// DER certificate of the bundle key, issued by a root.
    pub bundle_key_cert: Vec<u8>,
    /// Encoded head, see [`decode_head`].
    pub head: Vec<u8>,
    /// Ed25519 signature of the bundle key over [`Envelope::head`], [`SIGNATURE_BYTES`] long.
    pub signature: Vec<u8>,
    /// Encoded sections, see [`decode_section`]. The head contains the SHA-256 of each.
    pub sections: Vec<Vec<u8>>,
    /// Broker for which the file was made, if any. The file then has exactly the sections of this broker. The name is
    /// not signed and grants nothing: a broker may also start from another broker's file.
    pub node: Option<String>,
    /// Sections of earlier heads that a broker keeps until it receives the new versions.
    pub earlier: Vec<EarlierSections>,
}

/// Start of an [`Envelope`]. Files of the first layout end after it.
#[derive(Decode)]
struct SignedParts {
    bundle_key_cert: Vec<u8>,
    head: Vec<u8>,
    signature: Vec<u8>,
    sections: Vec<Vec<u8>>,
}

/// Sections that are still in use until new versions arrive, with the last head that listed them.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct EarlierSections {
    /// Time at which these sections expire, in seconds since 1970.
    pub until: i64,
    /// As in [`Envelope`].
    pub bundle_key_cert: Vec<u8>,
    /// As in [`Envelope`].
    pub head: Vec<u8>,
    /// As in [`Envelope`].
    pub signature: Vec<u8>,
    /// As in [`Envelope`].
    pub sections: Vec<Vec<u8>>,
}

/// Error of encoding or decoding a head, section or bundle file.
#[derive(Debug, thiserror::Error)]
pub enum BundleCodecError {
    /// The file does not begin with [`BUNDLE_MAGIC`].
    #[error("not a bundle file")]
    Magic,
    /// A later release wrote the file or one of its parts.
    #[error("the {part} {format}; {UPGRADE_HINT}")]
    Newer {
        /// Name of the part.
        part: &'static str,
        /// Its version.
        format: NewerFormat,
    },
    /// A later release wrote a section with an extension that brokers must not ignore.
    #[error("the section of '{tenant}' has the unknown critical extension {kind}; {UPGRADE_HINT}")]
    UnknownExtension {
        /// Tenant of the section.
        tenant: TenantId,
        /// Type of the extension.
        kind: u16,
    },
    /// A part is larger than its limit.
    #[error("{part} of {bytes} bytes is too large")]
    TooLarge {
        /// Name of the part.
        part: &'static str,
        /// Size in bytes.
        bytes: usize,
    },
    /// There are more sections than the maximum number of tenants.
    #[error("too many sections: {0}")]
    TooManySections(usize),
    /// The signature does not have [`SIGNATURE_BYTES`] bytes.
    #[error("the signature has {0} bytes instead of 64")]
    SignatureLength(usize),
    /// The bytes end too early.
    #[error("the {part} ends too early: it is cut short or damaged; copy it again")]
    Truncated {
        /// Name of the part.
        part: &'static str,
    },
    /// The bytes exceed the limit or contain an invalid value.
    #[error("malformed {part}")]
    Malformed {
        /// Name of the part.
        part: &'static str,
        /// Error of bincode.
        source: bincode::error::DecodeError,
    },
    /// A value cannot be encoded.
    #[error("cannot encode {part}")]
    Encode {
        /// Name of the part.
        part: &'static str,
        /// Error of bincode.
        source: bincode::error::EncodeError,
    },
    /// There are bytes after the end of the value.
    #[error("{bytes} bytes after the end of the {part}")]
    Trailing {
        /// Name of the part.
        part: &'static str,
        /// Number of extra bytes.
        bytes: usize,
    },
    /// No release has this encoding version for this part.
    #[error("unknown form {form} of the {part}")]
    UnknownForm {
        /// Name of the part.
        part: &'static str,
        /// Encoding version.
        form: u16,
    },
    /// A name is malformed.
    #[error("bad name in the {part}")]
    Name {
        /// Name of the part.
        part: &'static str,
        /// Error in the name.
        source: NameError,
    },
}

/// Encodes a head. A head that was read in the first layout keeps this layout.
///
/// # Errors
/// [`BundleCodecError::TooLarge`] above [`HEAD_BYTES_MAX`].
pub fn encode_head(head: &Head) -> Result<Vec<u8>, BundleCodecError> {
    if head.sections.first().is_some_and(|entry| entry.id.is_none()) {
        return encode(&FirstHead(head.clone()), "head", HEAD_BYTES_MAX);
    }
    encode(&Versioned(head), "head", HEAD_BYTES_MAX)
}

/// Decodes a head. The caller must have verified the signature of the bytes.
///
/// # Errors
/// [`BundleCodecError`] for malformed bytes.
pub fn decode_head(bytes: &[u8]) -> Result<Head, BundleCodecError> {
    let config = limit::<{ HEAD_BYTES_MAX * MEMORY_FACTOR }>();
    // If the bytes are not in the first layout either, report the error of the current layout.
    read(bytes, "head", HEAD_BYTES_MAX, config).or_else(|error| {
        let first_layout = read(bytes, "head", HEAD_BYTES_MAX, config);
        first_layout.map(|FirstHead(head)| head).map_err(|_| error)
    })
}

/// Encodes a section: in form 1 if it has no extensions, otherwise in form 4.
///
/// # Errors
/// [`BundleCodecError::TooLarge`] above [`SECTION_BYTES_MAX`].
pub fn encode_section(section: &Section) -> Result<Vec<u8>, BundleCodecError> {
    encode(&Versioned(section), "section", SECTION_BYTES_MAX)
}

/// Decodes a section. The caller must have compared the digest of the bytes with the head.
///
/// # Errors
/// [`BundleCodecError`] for malformed bytes, or for an unknown critical extension.
pub fn decode_section(bytes: &[u8]) -> Result<Section, BundleCodecError> {
    let config = limit::<{ SECTION_BYTES_MAX * MEMORY_FACTOR }>();
    let section: Section = read(bytes, "section", SECTION_BYTES_MAX, config).or_else(|error| {
        let first_layout = read(bytes, "section", SECTION_BYTES_MAX, config);
        first_layout.map(|FirstSection(section)| section).map_err(|_| error)
    })?;
    match section.unknown_critical_type() {
        Some(kind) => Err(BundleCodecError::UnknownExtension { tenant: section.tenant, kind }),
        None => Ok(section),
    }
}

impl Envelope {
    /// Makes a bundle file from a signed head and its sections.
    #[must_use]
    pub const fn new(bundle_key_cert: Vec<u8>, head: Vec<u8>, signature: Vec<u8>, sections: Vec<Vec<u8>>) -> Self {
        Self { bundle_key_cert, head, signature, sections, node: None, earlier: Vec::new() }
    }

    /// Encodes the file, including [`BUNDLE_MAGIC`].
    ///
    /// # Errors
    /// [`BundleCodecError`] if a part exceeds its limit.
    pub fn encode(&self) -> Result<Vec<u8>, BundleCodecError> {
        self.check()?;
        let mut file = BUNDLE_MAGIC.to_vec();
        file.extend(encode(self, "bundle file", BUNDLE_BYTES_MAX - BUNDLE_MAGIC.len())?);
        Ok(file)
    }

    /// Decodes a file, including [`BUNDLE_MAGIC`]. Does not verify any content.
    ///
    /// # Errors
    /// [`BundleCodecError`] for malformed bytes.
    pub fn decode(file: &[u8]) -> Result<Self, BundleCodecError> {
        let part = "bundle file";
        format::check_magic(file, MAGIC_PREFIX, format::FIRST)
            .map_err(|format| BundleCodecError::Newer { part, format })?;
        let body = file.strip_prefix(BUNDLE_MAGIC).ok_or(BundleCodecError::Magic)?;
        let config = limit::<{ BUNDLE_BYTES_MAX * FILE_MEMORY_FACTOR }>();
        let (signed, rest): (SignedParts, _) = decode(body, part, BUNDLE_BYTES_MAX, config)?;
        let mut envelope = Self::new(signed.bundle_key_cert, signed.head, signed.signature, signed.sections);
        // A file of the second layout must continue. If it were truncated here, it would silently lose its earlier
        // sections.
        if !rest.is_empty() || !has_first_layout(&envelope.head) {
            let ((node, earlier), rest) = decode(rest, part, BUNDLE_BYTES_MAX, config)?;
            check_end(part, rest)?;
            envelope.node = node;
            envelope.earlier = earlier;
        }
        envelope.check()?;
        Ok(envelope)
    }

    /// Checks the sizes of all parts.
    fn check(&self) -> Result<(), BundleCodecError> {
        check_parts(&self.bundle_key_cert, &self.head, &self.signature, &self.sections)?;
        let check = |of: &EarlierSections| check_parts(&of.bundle_key_cert, &of.head, &of.signature, &of.sections);
        self.earlier.iter().try_for_each(check)
    }
}

fn has_first_layout(head: &[u8]) -> bool {
    let config = limit::<{ HEAD_BYTES_MAX * MEMORY_FACTOR }>();
    read::<FirstHead>(head, "head", HEAD_BYTES_MAX, config).is_ok()
}

fn check_parts(
    certificate: &[u8],
    head: &[u8],
    signature: &[u8],
    sections: &[Vec<u8>],
) -> Result<(), BundleCodecError> {
    check_size("bundle key certificate", certificate.len(), CERTIFICATE_BYTES_MAX)?;
    check_size("head", head.len(), HEAD_BYTES_MAX)?;
    if signature.len() != SIGNATURE_BYTES {
        return Err(BundleCodecError::SignatureLength(signature.len()));
    }
    if sections.len() > TENANTS_MAX {
        return Err(BundleCodecError::TooManySections(sections.len()));
    }
    sections.iter().try_for_each(|section| check_size("section", section.len(), SECTION_BYTES_MAX))
}

type Limited<const N: usize> = Configuration<LittleEndian, Varint, Limit<N>>;

/// Returns a bincode configuration with a memory limit. Without it, a forged length would abort the process.
const fn limit<const N: usize>() -> Limited<N> {
    bincode::config::standard().with_limit::<N>()
}

const fn check_size(part: &'static str, bytes: usize, max: usize) -> Result<(), BundleCodecError> {
    if bytes > max { Err(BundleCodecError::TooLarge { part, bytes }) } else { Ok(()) }
}

fn encode<T: Encode>(value: &T, part: &'static str, bytes_max: usize) -> Result<Vec<u8>, BundleCodecError> {
    let bytes = bincode::encode_to_vec(value, bincode::config::standard())
        .map_err(|source| BundleCodecError::Encode { part, source })?;
    check_size(part, bytes.len(), bytes_max)?;
    Ok(bytes)
}

/// Decodes a head or section.
fn read<T: Layout>(
    bytes: &[u8],
    part: &'static str,
    bytes_max: usize,
    config: impl Config,
) -> Result<T, BundleCodecError> {
    let (Versioned(value), rest) = decode(bytes, part, bytes_max, config)?;
    let value = value.map_err(|fault| match fault {
        Fault::Bytes(source) => malformed(part, source),
        Fault::Name(source) => BundleCodecError::Name { part, source },
        Fault::Form(form) if form > T::NEWEST => {
            BundleCodecError::Newer { part, format: NewerFormat { found: form.into(), known: T::NEWEST.into() } }
        }
        Fault::Form(form) => BundleCodecError::UnknownForm { part, form },
    })?;
    check_end(part, rest)?;
    Ok(value)
}

/// Decodes a value. Also returns the bytes after it.
fn decode<'b, T: Decode<()>>(
    bytes: &'b [u8],
    part: &'static str,
    bytes_max: usize,
    config: impl Config,
) -> Result<(T, &'b [u8]), BundleCodecError> {
    check_size(part, bytes.len(), bytes_max)?;
    let (value, read) = bincode::decode_from_slice(bytes, config).map_err(|source| malformed(part, source))?;
    Ok((value, bytes.get(read..).unwrap_or_default()))
}

fn malformed(part: &'static str, source: bincode::error::DecodeError) -> BundleCodecError {
    match source {
        // bincode's text for this error is Rust debug syntax, so it gets its own variant.
        bincode::error::DecodeError::UnexpectedEnd { .. } => BundleCodecError::Truncated { part },
        source => BundleCodecError::Malformed { part, source },
    }
}

const fn check_end(part: &'static str, rest: &[u8]) -> Result<(), BundleCodecError> {
    if rest.is_empty() { Ok(()) } else { Err(BundleCodecError::Trailing { part, bytes: rest.len() }) }
}

#[cfg(test)]
mod tests;
