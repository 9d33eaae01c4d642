//! Handshake of a *bridge*, the connection between two brokers. The ends check each other's hello, and agree on the
//! tenants that the connection may carry.
//!
//! Neither side reveals tenants that the other one may not know: allowed tenants are compared as message authentication
//! codes (MACs) under a key of the TLS connection, which the node computes. The effective set has the tenants that both
//! sides and the bundle allow.

use std::collections::HashSet;

use glocal_core::access::bundle::TenantIdForm;
use glocal_core::limits::{ALLOWED_SET_MACS_MAX, TENANTS_MAX};
use glocal_core::mesh::edge::Edge;
use glocal_core::name::NodeId;
use glocal_wire::control::{
    AllowedSet, BridgeHello, FEATURE_DEDICATED, FEATURES_REQUIRED, OLDEST_PEER_RELEASE, PROTOCOL_VERSION,
};

use crate::shared::Shared;

/// Message authentication code of one tenant under the key of one connection.
pub type Mac = [u8; 16];

/// Error code of [`HandshakeError::Mode`], which the other end recognises.
pub const EDGE_MODE_CODE: &str = "edge-mode";

/// Reason why a bridge is not opened. Each has its own state in logs, metrics and `status`.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HandshakeError {
    /// The ends have no protocol version in common.
    #[error("no protocol version in common, this broker speaks {PROTOCOL_VERSION}: upgrade glocal on the older broker")]
    Version,
    /// The peer's release is too old. The text also appears in the peer's log, so it names the broker.
    #[error("{0} is too old for this bridge, and needs release {OLDEST_PEER_RELEASE} first")]
    TooOld(NodeId),
    /// The peer belongs to another fabric.
    #[error("the peer belongs to another fabric")]
    Fabric,
    /// The hello names another node than the certificate.
    #[error("the broker names in the hello and the certificate differ")]
    Node,
    /// This side has no such edge with the peer.
    #[error("no such edge between these brokers")]
    Edge,
    /// Only one side of the edge gives each tenant its own connection.
    #[error(
        "the mode of edge '{edge}' is \"{ours}\" here and \"{theirs}\" at the other end: both ends must have the same"
    )]
    Mode {
        /// The edge.
        edge: String,
        /// Mode at the end that reports the error.
        ours: &'static str,
        /// Mode at the other end.
        theirs: &'static str,
    },
    /// One side has plain tenant ids, the other one opaque ids.
    #[error("one side has plain tenant ids, the other opaque ones")]
    TenantIdForm,
    /// The peer has sent more tenants than a fabric may have.
    #[error("the peer's allowed set is too large")]
    TooManyTenants,
    /// The peer changes its allowed set too often.
    #[error("the peer changes its allowed set too often")]
    TooManyUpdates,
}

impl HandshakeError {
    /// Returns the stable code of the error.
    pub const fn code(&self) -> &'static str {
        match self {
            Self::Version | Self::TooOld(_) => "version",
            Self::Fabric => "fabric",
            Self::Node => "node-name",
            Self::Edge => "unknown-edge",
            Self::Mode { .. } => EDGE_MODE_CODE,
            Self::TenantIdForm => "tenant-id-form",
            Self::TooManyTenants => "too-many-tenants",
            Self::TooManyUpdates => "too-many-updates",
        }
    }
}

/// Returns this side's hello for `edge`.
#[must_use]
pub fn hello(shared: &Shared, edge: &Edge, dial: u64) -> BridgeHello {
    BridgeHello {
        versions: vec![PROTOCOL_VERSION],
        features: FEATURES_REQUIRED | if edge.is_dedicated() { FEATURE_DEDICATED } else { 0 },
        fabric: shared.fabric.to_string(),
        node: shared.node.to_string(),
        incarnation: shared.incarnation(),
        edge: edge.name().to_string(),
        dial,
        max_payload: shared.max_payload_bytes,
        tenant_id_form: form_code(shared.tenant_id_form),
        bundle_epoch: shared.bundle().0,
        bundle_version: shared.bundle().1,
    }
}

const fn form_code(form: TenantIdForm) -> u8 {
    match form {
        TenantIdForm::Plain => 0,
        TenantIdForm::Opaque => 1,
    }
}

/// Checks the peer's hello against its certificate and this side's configuration. Returns the key of the edge that it
/// names. If `max_payload` differs, for example during a change, the edge uses the smaller value.
///
/// # Errors
/// The first mismatch.
pub fn check_hello(
    shared: &Shared,
    hello: &BridgeHello,
    peer: &NodeId,
) -> Result<glocal_core::mesh::edge::EdgeKey, HandshakeError> {
    if !hello.versions.contains(&PROTOCOL_VERSION) {
        return Err(HandshakeError::Version);
    }
    if hello.fabric != shared.fabric.as_str() {
        return Err(HandshakeError::Fabric);
    }
    if NodeId::parse(&hello.node).as_ref() != Ok(peer) {
        return Err(HandshakeError::Node);
    }
    if hello.features & FEATURES_REQUIRED != FEATURES_REQUIRED {
        return Err(HandshakeError::TooOld(peer.clone()));
    }
    if hello.tenant_id_form != form_code(shared.tenant_id_form) {
        return Err(HandshakeError::TenantIdForm);
    }

    let links = shared.links();
    let is_named = |edge: &Edge| edge.name().as_str() == hello.edge && edge.peer() == peer && !edge.is_retired();
    let link = links.iter().find(|link| is_named(link.edge())).ok_or(HandshakeError::Edge)?;
    let is_dedicated = hello.features & FEATURE_DEDICATED != 0;
    if is_dedicated != link.edge().is_dedicated() {
        let ours = mode(!is_dedicated);
        let theirs = mode(is_dedicated);
        return Err(HandshakeError::Mode { edge: link.edge().name().to_string(), ours, theirs });
    }

    link.edge().set_max_payload_bytes(hello.max_payload.min(shared.max_payload_bytes));
    Ok(link.edge().key())
}

/// Returns the value of the setting `mode`.
#[must_use]
pub const fn mode(is_dedicated: bool) -> &'static str {
    if is_dedicated { "dedicated" } else { "shared" }
}

/// Returns this side's allowed tenants as frames.
#[must_use]
pub fn allowed_frames(macs: Vec<Mac>) -> Vec<AllowedSet> {
    split_into_frames(macs, |macs, last| AllowedSet { macs, last })
}

/// Divides a set of codes into frames, at least one, and marks the last. The codes are sorted, so that their order
/// reveals nothing about the tenants.
pub(crate) fn split_into_frames<F>(mut macs: Vec<Mac>, frame: impl Fn(Vec<Mac>, bool) -> F) -> Vec<F> {
    macs.sort_unstable();
    let parts = macs.len().div_ceil(ALLOWED_SET_MACS_MAX).max(1);
    let part = |at| macs.iter().copied().skip(at * ALLOWED_SET_MACS_MAX).take(ALLOWED_SET_MACS_MAX).collect();
    (0..parts).map(|at| frame(part(at), at + 1 == parts)).collect()
}

/// Allowed set of the peer, which arrives in frames.
#[derive(Debug, Default)]
pub struct PeerSet {
    pub(crate) macs: HashSet<Mac>,
    complete: bool,
}

impl PeerSet {
    /// Adds one frame.
    ///
    /// # Errors
    /// [`HandshakeError::TooManyTenants`].
    pub fn add(&mut self, frame: AllowedSet) -> Result<(), HandshakeError> {
        self.macs.extend(frame.macs);
        self.complete |= frame.last;
        if self.macs.len() > TENANTS_MAX { Err(HandshakeError::TooManyTenants) } else { Ok(()) }
    }

    /// Returns true if the last frame has arrived.
    pub const fn is_complete(&self) -> bool {
        self.complete
    }
}
