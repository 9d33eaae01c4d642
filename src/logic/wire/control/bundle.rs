//! Bodies of the control frames with which neighbouring brokers distribute and apply a new bundle. The frames are sent
//! on the connection's control stream. Peers that do not support them skip them.

use bincode::{Decode, Encode};

/// Part of the sender's allowed tenants for this edge after a change, as HMAC codes with a key from the TLS exporter.
/// The peer responds with [`AllowedApplied`].
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct AllowedUpdate {
    /// Number of the set; it increases with every set on this bridge.
    pub generation: u64,
    /// Epoch of the bundle on which the set is based.
    pub epoch: u64,
    /// Version of that bundle.
    pub version: u64,
    /// Codes of the tenants.
    pub macs: Vec<[u8; 16]>,
    /// True in the last part.
    pub last: bool,
}

/// Confirmation that the sender applies the peer's allowed set: it accepts tenants that are in both sets.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct AllowedApplied {
    /// Generation of the set.
    pub generation: u64,
}

/// Bundle version that the sender uses.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct BundleNotice {
    /// Epoch of the bundle.
    pub epoch: u64,
    /// Version of the bundle.
    pub version: u64,
    /// SHA-256 of the encoded head.
    pub digest: [u8; 32],
}

/// Sections that the sender has and that may cross this edge.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct SectionOffer {
    /// SHA-256 of each encoded section.
    pub digests: Vec<[u8; 32]>,
}

/// Request for a head or for sections that the peer has announced.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct BundleGet {
    /// SHA-256 of each encoded head or section.
    pub digests: Vec<[u8; 32]>,
}

/// Part of a requested section, or of a bundle file without sections for a requested head. Parts arrive in order.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct BundlePart {
    /// Digest from the request.
    pub digest: [u8; 32],
    /// Length of the whole in bytes; 0 if the sender does not have it or may not send it.
    pub total: u32,
    /// Offset of this part in bytes.
    pub offset: u32,
    /// Bytes of this part.
    pub bytes: Vec<u8>,
}
