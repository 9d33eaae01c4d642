//! Fake signatures for the brokers' link-state records, in tests and in the simulation. They are deterministic and
//! never valid by accident, but not secure.
//!
//! The tests of other crates and the simulation include this file by its path, because it is not part of the library.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use glocal_core::hash::fnv1a;
use glocal_core::mesh::topology::{LinkCrypto, LinkKey, PublicKey, Signature};
use glocal_core::name::NodeId;

/// Certificates that one broker does not admit, by node and serial number.
pub(crate) type RevokedCertificates = Arc<Mutex<BTreeSet<(NodeId, u8)>>>;

/// Link key of one broker in one incarnation.
#[derive(Debug)]
pub(crate) struct FakeLinkCrypto {
    pub(crate) node: NodeId,
    pub(crate) incarnation: u64,
    /// Serial number of the broker's certificate.
    pub(crate) serial: u8,
    pub(crate) revoked: RevokedCertificates,
}

impl FakeLinkCrypto {
    pub(crate) fn new(node: &NodeId, incarnation: u64) -> Self {
        Self { node: node.clone(), incarnation, serial: 1, revoked: RevokedCertificates::default() }
    }

    pub(crate) fn boxed(node: &NodeId, incarnation: u64) -> Box<dyn LinkCrypto> {
        Box::new(Self::new(node, incarnation))
    }
}

/// Returns the FNV-1a hash of some bytes, padded with zeros.
fn hash<const N: usize>(bytes: impl Iterator<Item = u8>) -> [u8; N] {
    let mut out = [0; N];
    for (slot, byte) in out.iter_mut().zip(fnv1a(bytes).to_le_bytes()) {
        *slot = byte;
    }
    out
}

fn key(node: &NodeId, incarnation: u64) -> PublicKey {
    hash(format!("{incarnation}:{node}").bytes())
}

fn sign(key: &PublicKey, bytes: &[u8]) -> Signature {
    hash(key.iter().chain(bytes).copied())
}

impl LinkCrypto for FakeLinkCrypto {
    fn own_key(&self) -> LinkKey {
        let key = key(&self.node, self.incarnation);
        LinkKey {
            node: self.node.clone(),
            incarnation: self.incarnation,
            key,
            chain: vec![vec![self.serial]],
            signature: key.to_vec(),
        }
    }

    fn sign(&self, bytes: &[u8]) -> Signature {
        sign(&key(&self.node, self.incarnation), bytes)
    }

    fn admits(&self, key: &LinkKey) -> bool {
        let serial = key.chain.first().and_then(|certificate| certificate.first()).copied().unwrap_or(0);
        self.revoked.lock().is_ok_and(|revoked| !revoked.contains(&(key.node.clone(), serial)))
    }

    fn verify_key(&self, link_key: &LinkKey, _: &[u8]) -> bool {
        link_key.signature == key(&link_key.node, link_key.incarnation)
    }

    fn verify(&self, key: &PublicKey, bytes: &[u8], signature: &Signature) -> bool {
        sign(key, bytes) == *signature
    }
}
