//! Digests with which two neighbouring brokers compare their link-state records. The records are hashed into 64
//! buckets, and only buckets that differ are sent again.
//!
//! Digests find differences between honest brokers. A broker with a false digest harms only itself.

use super::{FabricEdge, Item, LinkState, Topology};
use crate::hash::{fnv1a, mix};

/// Number of buckets in a digest.
pub const BUCKETS: usize = 64;

/// Digest of the link keys, edge states and observer records that one broker knows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Digest {
    /// Hash of all these records.
    pub root: u64,
    /// Hash of each bucket. Empty if only `root` is sent.
    pub buckets: Vec<u64>,
}

impl Topology {
    /// Returns the digest of this broker's records.
    pub(super) fn digest(&self, with_buckets: bool) -> Digest {
        let mut buckets = vec![0u64; BUCKETS];
        for (_, bucket, hash) in self.hashes() {
            if let Some(slot) = buckets.get_mut(bucket) {
                *slot ^= hash;
            }
        }
        let root = buckets.iter().fold(0, |root: u64, part| mix(root ^ *part));
        Digest { root, buckets: if with_buckets { buckets } else { Vec::new() } }
    }

    /// Returns all known items in buckets where `theirs` differs.
    pub(super) fn differing_items(&self, theirs: &Digest) -> Vec<Item> {
        let own = self.digest(true);
        let differs = |bucket: usize| own.buckets.get(bucket) != theirs.buckets.get(bucket);
        self.hashes().filter(|(_, bucket, _)| differs(*bucket)).map(|(item, ..)| item).collect()
    }

    /// Returns the item, the bucket and the hash of each record in the digest.
    pub(super) fn hashes(&self) -> impl Iterator<Item = (Item, usize, u64)> {
        let keys = self.keys.iter().filter_map(|(broker, key)| {
            let name = self.brokers.name(*broker)?.to_string();
            Some((Item::Key(*broker), bucket(&name), hash(&name, &[key.incarnation])))
        });
        let states = self.edges.iter().enumerate().filter_map(|(index, edge)| {
            let name = edge.name.as_str();
            let order = state_order(edge)?;
            Some((Item::State(index), bucket(name), hash(name, &order)))
        });
        let observers = self.observers.iter().map(|(broker, record)| {
            let name = format!("{} observes", record.node);
            let (incarnation, seq) = record.order();
            (Item::Observer(*broker), bucket(&name), hash(&name, &[incarnation, seq]))
        });
        keys.chain(states).chain(observers)
    }
}

/// Returns the order of an edge's known state, as numbers to hash.
pub(super) fn state_order(edge: &FabricEdge) -> Option<[u64; 3]> {
    let (epoch, down, revision) = edge.state.as_ref().map(LinkState::order)?;
    Some([epoch, u64::from(down), u64::from(revision)])
}

fn bucket(name: &str) -> usize {
    usize::try_from(hash(name, &[]) % BUCKETS as u64).unwrap_or(0)
}

/// FNV-1a over a name and numbers, mixed so that the exclusive or of several hashes identifies their set.
pub(crate) fn hash(name: &str, numbers: &[u64]) -> u64 {
    let bytes = name.bytes().chain([0]).chain(numbers.iter().flat_map(|number| number.to_le_bytes()));
    mix(fnv1a(bytes))
}
