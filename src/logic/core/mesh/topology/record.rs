//! Link-state records, in which two brokers announce the state of the connection (*edge*) between them, and the exact
//! bytes that they sign.
//!
//! An edge is up if both ends have signed an up statement, and down if either end has signed a down statement. Both
//! signatures are for one epoch of the edge, which corresponds to one bridge. The *lesser* end is the broker whose name
//! sorts first. No record names a tenant.

use super::{HomeRecord, ObserverRecord, SilenceNotice};
use crate::name::{Label, NodeId};

/// An Ed25519 signature.
pub type Signature = [u8; 64];
/// An Ed25519 public key.
pub type PublicKey = [u8; 32];

/// Signature of one end of an edge.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Consent {
    /// Incarnation of the broker that signs.
    pub incarnation: u64,
    /// Signature under the link key of that incarnation.
    pub signature: Signature,
}

/// Announced state of one edge.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LinkState {
    /// Both ends have signed that the edge is up.
    Up {
        /// Number of the bridge. Newer ones have greater numbers.
        epoch: u64,
        /// Number of changes of the cost within the epoch.
        revision: u32,
        /// Routing cost of the edge.
        cost: u32,
        /// Signatures of the lesser end, which announces the cost, and of the other end.
        ends: [Consent; 2],
    },
    /// One end has signed that the edge is down.
    Down {
        /// Number of the bridge that has closed.
        epoch: u64,
        /// The end that has signed: 0 for the lesser one.
        by: usize,
        /// Signature of that end.
        end: Consent,
    },
}

impl LinkState {
    /// Returns the key that orders the states of one edge: the epoch, whether the edge is down, and the revision. The
    /// greatest state is valid, and `Down` is the last state of its epoch.
    pub const fn order(&self) -> (u64, bool, u32) {
        match self {
            Self::Up { epoch, revision, .. } => (*epoch, false, *revision),
            Self::Down { epoch, .. } => (*epoch, true, 0),
        }
    }
}

/// Record that floods over the control streams of bridges.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LinkRecord {
    /// Link key of a broker in one incarnation.
    Key(LinkKey),
    /// The state of an edge.
    State {
        /// The edge.
        edge: Label,
        /// Its state.
        state: LinkState,
    },
    /// Observers of all tenants at a broker.
    Observer(ObserverRecord),
    /// Term of a broker of a cell.
    Home(HomeRecord),
    /// Silence of an edge that is up.
    Silence(SilenceNotice),
}

/// Key with which a broker signs for its edges in one incarnation, certified by its leaf.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LinkKey {
    /// The broker.
    pub node: NodeId,
    /// Its incarnation.
    pub incarnation: u64,
    /// The key.
    pub key: PublicKey,
    /// Certificates of the broker up to a root, DER, leaf first.
    pub chain: Vec<Vec<u8>>,
    /// The leaf's signature over [`LinkKey::signed_bytes`].
    pub signature: Vec<u8>,
}

impl LinkKey {
    /// Returns the bytes that the leaf signs.
    #[must_use]
    pub fn signed_bytes(fabric: &Label, node: &NodeId, incarnation: u64, key: &PublicKey) -> Vec<u8> {
        let mut bytes = begin_signed_bytes(b"glocal link key 1", fabric);
        put_field(&mut bytes, node.to_string().as_bytes());
        bytes.extend_from_slice(&incarnation.to_le_bytes());
        bytes.extend_from_slice(key);
        bytes
    }
}

/// Statement of one end of an edge.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LinkStatement {
    /// The edge is up, and has this cost. Only the lesser end signs this.
    Cost {
        /// Number of changes of the cost.
        revision: u32,
        /// The cost.
        cost: u32,
    },
    /// The edge is up.
    Up,
    /// The edge is down.
    Down,
}

impl LinkStatement {
    /// Returns the bytes that the end signs.
    #[must_use]
    pub fn signed_bytes(self, fabric: &Label, edge: &Label, epoch: u64, incarnation: u64) -> Vec<u8> {
        let mut bytes = begin_signed_bytes(b"glocal link state 1", fabric);
        put_field(&mut bytes, edge.as_str().as_bytes());
        bytes.extend_from_slice(&epoch.to_le_bytes());
        bytes.extend_from_slice(&incarnation.to_le_bytes());
        // A tag byte distinguishes the three statements.
        match self {
            Self::Cost { revision, cost } => {
                bytes.push(0);
                bytes.extend_from_slice(&revision.to_le_bytes());
                bytes.extend_from_slice(&cost.to_le_bytes());
            }
            Self::Up => bytes.push(1),
            Self::Down => bytes.push(2),
        }
        bytes
    }
}

/// Initial capacity of the bytes to sign. It suffices for names of usual length.
const SIGNED_BYTES_TYPICAL: usize = 128;

/// Starts the bytes to sign with a domain separator and the fabric's name, so that a signature is valid for only one
/// purpose and fabric.
pub(super) fn begin_signed_bytes(purpose: &[u8], fabric: &Label) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(SIGNED_BYTES_TYPICAL);
    put_field(&mut bytes, purpose);
    put_field(&mut bytes, fabric.as_str().as_bytes());
    bytes
}

/// Appends a field with its length, so that different contents never have the same bytes.
pub(super) fn put_field(bytes: &mut Vec<u8>, value: &[u8]) {
    bytes.extend_from_slice(&u32::try_from(value.len()).unwrap_or(u32::MAX).to_le_bytes());
    bytes.extend_from_slice(value);
}

/// Cryptography for link records, implemented by the node: signatures over bytes from this module.
pub trait LinkCrypto: Send + std::fmt::Debug {
    /// Returns this broker's certified link key in this incarnation.
    fn own_key(&self) -> LinkKey;

    /// Signs with this broker's link key.
    fn sign(&self, bytes: &[u8]) -> Signature;

    /// Returns true if the fabric currently admits the key's certificate for the broker that the key names.
    fn admits(&self, key: &LinkKey) -> bool;

    /// Returns true if the leaf of the key's chain has signed `bytes`. This does not check the chain; see
    /// [`LinkCrypto::admits`].
    fn verify_key(&self, key: &LinkKey, bytes: &[u8]) -> bool;

    /// Returns true if this broker's own leaf has certified the key.
    fn is_own(&self, key: &LinkKey) -> bool {
        let leaf = key.chain.first();
        leaf.is_some() && leaf == self.own_key().chain.first()
    }

    /// Returns true if `signature` over `bytes` was made with `key`.
    fn verify(&self, key: &PublicKey, bytes: &[u8], signature: &Signature) -> bool;
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{label, node};

    /// RB-21: a signature for one edge, epoch or incarnation is not valid for another one.
    #[test]
    fn no_two_statements_have_the_same_bytes() {
        let statements = [
            LinkStatement::Up,
            LinkStatement::Down,
            LinkStatement::Cost { revision: 0, cost: 1 },
            LinkStatement::Cost { revision: 1, cost: 0 },
        ];
        let mut all: Vec<_> = statements
            .into_iter()
            .flat_map(|statement| [("f", "ab", 1, 2), ("fa", "b", 1, 2), ("f", "ab", 2, 1)].map(|at| (statement, at)))
            .map(|(statement, (fabric, edge, epoch, incarnation))| {
                statement.signed_bytes(&label(fabric), &label(edge), epoch, incarnation)
            })
            .collect();
        all.push(LinkKey::signed_bytes(&label("f"), &node("r/n"), 1, &[0; 32]));
        let count = all.len();
        all.sort();
        all.dedup();
        assert_eq!(all.len(), count);
    }
}
