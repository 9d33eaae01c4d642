//! Bodies of the control frames of the link-state protocol, which announce the state of the connections between brokers
//! (*edges*). The frames are sent on a connection's control stream. Peers that do not support them skip them.

use bincode::{Decode, Encode};

/// Proposed epoch of a new bridge.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct LinkPropose {
    /// Epoch; the higher proposal of both sides counts.
    pub epoch: u64,
    /// Additional cost from the sender's configuration.
    pub metric: u32,
}

/// Response to a probe in a data stream.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct PathProbeAck {
    /// Number of the probe.
    pub id: u64,
}

/// Signature with which the end with the higher node id confirms that the edge is up.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct LinkAgree {
    /// Epoch of the edge.
    pub epoch: u64,
    /// Incarnation of the signer.
    pub incarnation: u64,
    /// Signature of the state.
    pub signature: [u8; 64],
}

/// Link key of a broker for one incarnation.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct LinkKey {
    /// Node id of the broker.
    pub node: String,
    /// Incarnation of the broker.
    pub incarnation: u64,
    /// Ed25519 public key.
    pub key: [u8; 32],
    /// Certificate chain of the broker: DER, leaf first.
    pub chain: Vec<Vec<u8>>,
    /// Signature of the key by the leaf's key.
    pub signature: Vec<u8>,
}

/// Notice that an edge is up, signed by both ends.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct LinkUp {
    /// Name of the edge.
    pub edge: String,
    /// Epoch of the edge.
    pub epoch: u64,
    /// Number of changes of the cost within the epoch.
    pub revision: u32,
    /// Cost of the edge.
    pub cost: u32,
    /// Incarnations of both ends, the one with the lower node id first.
    pub incarnations: [u64; 2],
    /// Signatures of both ends, in the same order.
    pub signatures: [[u8; 64]; 2],
}

/// Notice that an edge is down, signed by one end.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct LinkDown {
    /// Name of the edge.
    pub edge: String,
    /// Epoch that has ended.
    pub epoch: u64,
    /// Signer: 0 for the end with the lower node id, 1 for the other one.
    pub by: u8,
    /// Incarnation of the signer.
    pub incarnation: u64,
    /// Signature of the state.
    pub signature: [u8; 64],
}

/// Digest of the sender's link states.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct LinkDigest {
    /// Digest of all states.
    pub root: u64,
    /// Digests of 64 parts; empty if only `root` is sent.
    pub buckets: Vec<u64>,
    /// True if this is a response to a `LinkDigest`.
    pub answer: bool,
}

/// Records that the sender already has, and that the peer need not send. It precedes each [`LinkDigest`] with buckets.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct LinkInventory {
    /// Hash of each record.
    pub hashes: Vec<u64>,
}

/// Notice that a broker has, or no longer has, an observer of all tenants.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct LinkObserver {
    /// Node id of the broker.
    pub node: String,
    /// Incarnation of the broker.
    pub incarnation: u64,
    /// Sequence number of the notice within the incarnation.
    pub seq: u64,
    /// True if there is an observer.
    pub present: bool,
    /// Signature by the broker's link key.
    pub signature: [u8; 64],
}

/// Notice that a broker of a cell is active, or stands by.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct LinkHome {
    /// Node id of the broker.
    pub node: String,
    /// Incarnation of the broker.
    pub incarnation: u64,
    /// Sequence number of the notice within the incarnation.
    pub seq: u64,
    /// Term in which the broker holds the cell's database, or 0 if it stands by.
    pub term: u64,
    /// Signature by the broker's link key.
    pub signature: [u8; 64],
}

/// Notice that an edge has become unresponsive (*silent*), or is responsive again.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct LinkSilence {
    /// Name of the edge.
    pub edge: String,
    /// Epoch in which the edge is up.
    pub epoch: u64,
    /// Signer: 0 for the end with the lower node id, 1 for the other end.
    pub by: u8,
    /// Number of the notice within the epoch. An odd number begins a silence, and an even number ends it.
    pub number: u64,
    /// Incarnation of the signer.
    pub incarnation: u64,
    /// Signature by the signer's link key.
    pub signature: [u8; 64],
}
