//! Sends a head or a section as a [patch](crate::bridge::patch) against the version that the peer has had before.
//!
//! ```text
//! "glpatch1" · digest of the base [32] · patch
//! ```
//!
//! Each digest is patched only for its first request. So a peer that lacks the base asks again, and gets the whole.

use std::collections::HashSet;
use std::sync::Arc;

use bytes::Bytes;
use glocal_core::access::bundle::{EncodedSection, HeldBundle};

use super::{Arrival, Gossip, head_file};
use crate::bridge::patch;

/// Prefix of a patch. No head and no section begins like this.
const MARK: &[u8] = b"glpatch1";

/// State of the sending side.
#[derive(Debug, Default)]
pub(super) struct Patches {
    /// The last two bundles whose heads both ends have had together, newest first.
    bases: [Option<Arc<HeldBundle>>; 2],
    /// Digests of the present bundle that were requested before.
    pub(super) requested: HashSet<[u8; 32]>,
}

impl Gossip {
    /// Remembers the bundle as a base if the peer has its head. Must follow each [`Self::sync_with_bundle`].
    pub fn note_base(&mut self, holding: &Arc<HeldBundle>) {
        if !self.has_same_head(holding) {
            return;
        }
        let [newest, older] = &mut self.patches.bases;
        let replaced = newest.replace(Arc::clone(holding));
        if let Some(replaced) = replaced.filter(|base| base.signed().digest != holding.signed().digest) {
            *older = Some(replaced);
        }
    }

    /// Returns the shorter form of a head's file.
    pub(super) fn patched_head(&mut self, digest: [u8; 32], file: Bytes) -> Bytes {
        let held = self.peer.as_ref().map(|notice| notice.digest);
        let base = self.patches.bases.iter().flatten().find(|base| Some(base.signed().digest) == held);
        let base = base.and_then(|base| Some((base.signed().digest, head_file(base.signed())?)));
        self.patched(digest, file, base)
    }

    /// Returns the shorter form of a section. Its base must have been allowed on this edge, because a patch reveals
    /// something about the base.
    pub(super) fn patched_section(&mut self, piece: &EncodedSection) -> Bytes {
        let earlier = |base: &Arc<HeldBundle>| {
            let old = base.section_of(&piece.section.tenant)?;
            let fits = old.digest != piece.digest && old.section.edges.contains(&self.edge);
            fits.then(|| (old.digest, old.bytes.clone()))
        };
        let base = self.patches.bases.iter().flatten().find_map(earlier);
        self.patched(piece.digest, piece.bytes.clone(), base)
    }

    /// Returns a patch against `base` if this is the first request and the patch is shorter, and otherwise `whole`.
    fn patched(&mut self, digest: [u8; 32], whole: Bytes, base: Option<([u8; 32], Bytes)>) -> Bytes {
        let Some((base_digest, base)) = base else { return whole };
        let is_first_request = self.patches.requested.insert(digest);
        if !is_first_request {
            return whole;
        }

        let Some(patch) = patch::make(&base, &whole) else { return whole };
        let patched = [MARK, &base_digest, &patch].concat();
        if patched.len() < whole.len() { Bytes::from(patched) } else { whole }
    }

    /// Returns an arrival with its whole bytes. Returns `None` for a patch that does not fit; the next tick then asks
    /// for the whole.
    pub fn restore(&mut self, arrival: Arrival, holding: &HeldBundle) -> Option<Arrival> {
        let Some(rest) = arrival.bytes.strip_prefix(MARK) else { return Some(arrival) };
        let restored =
            rest.split_first_chunk().and_then(|(base, patch)| patch::restore(&find_base(holding, base)?, patch));
        if restored.is_none() && holding.wants(&arrival.digest) {
            self.wanted.insert(arrival.digest);
        }
        Some(Arrival { bytes: restored?.into(), ..arrival })
    }
}

/// Returns the head in force, or a section that awaits its successor.
fn find_base(holding: &HeldBundle, digest: &[u8; 32]) -> Option<Bytes> {
    if holding.signed().digest == *digest {
        return head_file(holding.signed());
    }
    let mut earlier = holding.earlier().iter().flat_map(|group| group.sections.values());
    earlier.find(|piece| piece.digest == *digest).map(|piece| piece.bytes.clone())
}
