//! Simulates the signing of new versions of the bundle. It sometimes signs two bundles with the same version.

use std::sync::Arc;

use bytes::Bytes;
use glocal_core::access::bundle::{EncodedSection, Section, SignedHead};
use glocal_core::access::identity::KeyId;
use glocal_core::name::NodeId;
use glocal_core::time::UnixTime;
use glocal_wire::bundle::{encode_head, encode_section};

use super::{World, digest, edge_name, signature};
use crate::fabric;

impl World {
    /// Builds and signs a head that lists `pieces` as its sections.
    pub(super) fn head(
        nodes: &[NodeId],
        ends: &[[usize; 2]],
        version: u64,
        pieces: &[EncodedSection],
    ) -> Option<SignedHead> {
        let edges = ends.iter().enumerate().map(|(number, ends)| (edge_name(number), *ends));
        let mut head = fabric::head("sim", nodes, edges)?;
        head.version = version;
        head.expires = UnixTime(1_000_000);
        head.roots = vec![KeyId([2; 32])];
        head.nodes.iter_mut().for_each(|node| node.issuers.push(KeyId([1; 32])));
        head.set_sections(pieces.iter().map(|piece| (piece.digest, &*piece.section)));
        let bytes = Bytes::from(encode_head(&head).ok()?);
        let digest = digest(&bytes);
        let signature = signature(&bytes);
        Some(SignedHead { head, digest, bytes, signature, certificate: Bytes::from_static(b"bundle key") })
    }

    /// Returns the newest sections.
    pub(super) fn newest_sections(&self) -> Vec<EncodedSection> {
        self.newest.head.sections.iter().filter_map(|entry| self.sections.get(&entry.digest).cloned()).collect()
    }

    /// Signs the next version, in which some tenants have other edges. With `twin`, signs a second head with the last
    /// version.
    pub(super) fn sign(&mut self, twin: bool) {
        let ends: Vec<[usize; 2]> = self.edges.iter().map(|edge| edge.ends).collect();
        let last = self.newest.clone();
        if self.sign_for(&ends).is_some() && twin {
            let pieces = self.newest_sections();
            let version = last.head.version;
            // Only the second head is kept. The next version is signed later.
            self.heads.remove(&self.newest.digest);
            if let Some(other) = Self::head(&self.nodes, &ends, version, &pieces) {
                self.heads.insert(other.digest, other);
            }
            self.newest = last;
        }
    }

    /// Signs the next version for the edges `ends`. Each tenant randomly leaves, keeps its section or gets a new one.
    pub(super) fn sign_for(&mut self, ends: &[[usize; 2]]) -> Option<()> {
        let old = self.newest_sections();
        let mut pieces = Vec::new();
        for (number, tenant) in self.tenants.clone().into_iter().enumerate() {
            let known = old.iter().find(|piece| piece.section.tenant == tenant);
            // The first tenant is on every edge in every version. Only its weight changes.
            let is_steady = number == 0;
            if self.random.chance(10) && !ends.is_empty() && known.is_some() && !is_steady {
                // The tenant leaves the fabric.
                continue;
            }
            if let Some(known) = known
                && self.random.chance(50)
            {
                pieces.push(known.clone());
                continue;
            }
            let nonce = digest(tenant.as_str().as_bytes());
            let mut section = Section::new(tenant, nonce);
            section.weight = 1 + u32::from(self.random.byte());
            section.edges = (0..ends.len()).filter(|_| is_steady || self.random.chance(60)).map(edge_name).collect();
            self.named_edges.entry(number).or_default().extend(section.edges.iter().cloned());
            let bytes = Bytes::from(encode_section(&section).ok()?);
            let piece = EncodedSection { section: Arc::new(section), digest: digest(&bytes), bytes };
            self.sections.insert(piece.digest, piece.clone());
            pieces.push(piece);
        }
        self.newest = Self::head(&self.nodes, ends, self.newest.head.version + 1, &pieces)?;
        self.heads.insert(self.newest.digest, self.newest.clone());
        self.statistics.signed += 1;
        Some(())
    }
}
