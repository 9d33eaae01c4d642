//! Validation errors of a bundle. Each names the invariant that the contents break.

use crate::access::identity::KeyId;
use crate::name::{Label, NodeId, TenantId};

/// Invariant that a head or section breaks, with the entry that breaks it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BundleError {
    /// Epochs and versions count from 1, so that zero can mean "none yet".
    #[error("epoch and version must be at least 1")]
    ZeroVersion,
    /// The bundle expires before it is issued.
    #[error("the bundle expires before it is issued")]
    Dates,
    /// The payload limit is zero or above the ceiling.
    #[error("max_payload of {0} bytes is not between 1 and the ceiling")]
    MaxPayload(u32),
    /// Opaque tenant ids need keyed hashes, which this release cannot compute.
    #[error("opaque tenant ids are not yet supported")]
    OpaqueTenantIds,
    /// A fabric needs at least one root.
    #[error("the head lists no root")]
    NoRoot,
    /// A list is longer than its limit.
    #[error("too many {0}: {1}")]
    TooMany(&'static str, usize),
    /// A root key is listed twice.
    #[error("root {0} is listed twice")]
    RepeatedRoot(KeyId),
    /// A superuser tenant is listed twice.
    #[error("superuser '{0}' is listed twice")]
    RepeatedSuperuser(TenantId),
    /// A broker is listed twice.
    #[error("broker {0} is listed twice")]
    RepeatedNode(NodeId),
    /// A broker has no issuer, so it could never connect.
    #[error("broker {0} has no issuer")]
    NodeWithoutIssuer(NodeId),
    /// An issuer of a broker is listed twice.
    #[error("broker {0} lists issuer {1} twice")]
    RepeatedNodeIssuer(NodeId, KeyId),
    /// The re-signer is not a broker of the fabric.
    #[error("re-signer {0} is not a broker of the fabric")]
    UnknownResigner(NodeId),
    /// An edge is listed twice.
    #[error("edge '{0}' is listed twice")]
    RepeatedEdge(Label),
    /// The ends of an edge are not in ascending order, or are the same broker.
    #[error("ends of edge '{0}' are not in ascending order")]
    EdgeOrder(Label),
    /// An edge ends at a broker that is not listed.
    #[error("edge '{0}' ends at {1}, which is not a broker of the fabric")]
    UnknownEdgeEnd(Label, NodeId),
    /// The head's digests are not strictly ascending.
    #[error("section digests of the head are not strictly ascending")]
    DigestOrder,
    /// Two sections of the head have the same id.
    #[error("two sections of the head have the same id")]
    RepeatedSectionId,
    /// The head lists the section under a different id.
    #[error("the head lists the section of '{0}' under another id")]
    OtherSectionId(TenantId),
    /// The head does not list the section's digest.
    #[error("the head does not list the section of '{0}'")]
    UnlistedSection(TenantId),
    /// There are two sections of one tenant.
    #[error("tenant '{0}' has two sections")]
    RepeatedSection(TenantId),
    /// Two sections have the same digest.
    #[error("the digest of the section of '{0}' is used twice")]
    RepeatedDigest(TenantId),
    /// A rate limit of the tenant is out of range.
    #[error("a rate limit of tenant '{0}' is out of range")]
    Limits(TenantId),
    /// A class weight or a bandwidth cap of the tenant is out of range.
    #[error("a class weight or a cap of tenant '{0}' on edges is out of range")]
    Terms(TenantId),
    /// The generation or a quota of the tenant's streams is zero.
    #[error("the generation or a quota of the streams of tenant '{0}' is zero")]
    Streams(TenantId),
    /// The tenant's memory limit is out of range.
    #[error("{1} bytes of memory of tenant '{0}' are out of range")]
    Memory(TenantId, u64),
    /// The tenant's weight is zero or above the limit.
    #[error("weight {1} of tenant '{0}' is zero or too large")]
    Weight(TenantId, u32),
    /// The section names an edge that the head does not list.
    #[error("section of '{0}' names unknown edge '{1}'")]
    UnknownEdge(TenantId, Label),
    /// The section names an edge twice.
    #[error("section of '{0}' names edge '{1}' twice")]
    RepeatedSectionEdge(TenantId, Label),
    /// An issuer of the tenant is listed twice.
    #[error("section of '{0}' lists issuer {1} twice")]
    RepeatedIssuer(TenantId, KeyId),
    /// An issuer of the tenant has no region, so it could not issue any leaf.
    #[error("issuer {1} of tenant '{0}' has no region")]
    IssuerWithoutRegion(TenantId, KeyId),
    /// Two grants of one section have the same name.
    #[error("section of '{0}' has two grants named '{1}'")]
    RepeatedGrant(TenantId, Label),
    /// A grant to the tenant itself.
    #[error("grant '{1}' of tenant '{0}' is to itself")]
    GrantToSelf(TenantId, Label),
    /// The section's extensions are not strictly ascending.
    #[error("the extensions of the section of '{0}' are not strictly ascending")]
    ExtensionOrder(TenantId),
    /// The section has a critical extension of a later release.
    #[error("section of '{0}' has the unknown critical extension {1}")]
    UnknownExtension(TenantId, u16),
    /// The extension with the tenant's own CAs is not critical, or contains anything but certificates of CAs.
    #[error("the own CAs of tenant '{0}' are malformed")]
    OwnCas(TenantId),
    /// The extension of a sealed tenant is not critical, or cannot be decoded.
    #[error("the members of the sealed tenant '{0}' are malformed")]
    Sealing(TenantId),
    /// The extension of a cell is not critical, cannot be decoded, or does not begin with the section's home.
    #[error("the cell of tenant '{0}' is malformed")]
    Cell(TenantId),
    /// The home of a sealed tenant could not read the messages that it must store.
    #[error("the home of the sealed tenant '{0}' is {1}, which is not in its sealed_at")]
    SealedHome(TenantId, NodeId),
    /// The extension with the sites is not critical or cannot be decoded, a quota is zero, or the tenant has no home.
    #[error("the sites of tenant '{0}' are malformed, or the tenant has no home")]
    Sites(TenantId),
    /// A broker has one store for each tenant.
    #[error("{1} cannot be a site of tenant '{0}': it is already its home or another site")]
    SiteBroker(TenantId, NodeId),
    /// A site of a sealed tenant could not read the messages that it must store.
    #[error("a site of the sealed tenant '{0}' is on {1}, which is not in its sealed_at")]
    SealedSite(TenantId, NodeId),
    /// A superuser tenant or the operator has its own CA.
    #[error("tenant '{0}' is a superuser or the operator, so it cannot have its own CA")]
    PrivilegedOwnCa(TenantId),
    /// A serial number that no certificate can have, so the revocation would have no effect.
    /// Contains `nodes`, or the tenant in quotes.
    #[error("a revoked serial number of {0} is empty, too long or has leading zeros")]
    Serial(String),
}
