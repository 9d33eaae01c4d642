//! Tracks which parts of the bundle are in force at a running broker. These are the signed *head*, the tenants'
//! *sections* that it lists, and older sections whose new version has not arrived.
//!
//! The caller verifies signatures and digests. This module keeps the original bytes, and decides which sections are in
//! force and which may be sent over an edge.
//!
//! **A newer head can arrive without a tenant's newer section**, since neighbours that do not carry the tenant forward
//! only the head. Every version of a section has the same [`SectionId`], which the head lists. So there are four cases:
//! - The head lists the digest: the section is unchanged.
//! - The head lists the id with another digest: the section has a successor. Until the successor arrives, the old
//!   section stays in force, for at most [`BUNDLE_AWAIT_SECONDS_MAX`].
//! - The head lists only the id's lineage: the successor has other critical extensions, and this broker may be unable
//!   to read it. The old section stays for at most [`BUNDLE_SWITCH_SECONDS_MAX`], so that sessions survive the delay
//!   between the head and the section.
//! - The head lists neither: the tenant was removed, and its section is dropped at once.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;

use bytes::Bytes;

use super::{Bundle, BundleError, Head, Section, SectionDigest, SectionId};
use crate::limits::{BUNDLE_AWAIT_SECONDS_MAX, BUNDLE_EARLIER_BYTES_MAX, BUNDLE_SWITCH_SECONDS_MAX};
use crate::name::{Label, TenantId};
use crate::time::UnixTime;

/// A head with the bytes that were signed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SignedHead {
    /// Decoded contents.
    pub head: Head,
    /// SHA-256 of its bytes.
    pub digest: [u8; 32],
    /// Bytes that were signed.
    pub bytes: Bytes,
    /// Ed25519 signature over `bytes`.
    pub signature: Bytes,
    /// DER of the bundle key's certificate.
    pub certificate: Bytes,
}

/// A section with its bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EncodedSection {
    /// Decoded contents.
    pub section: Arc<Section>,
    /// SHA-256 of its bytes.
    pub digest: SectionDigest,
    /// Original bytes, to which the digest belongs.
    pub bytes: Bytes,
}

/// Relation of a head to the one that is held.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HeadRelation {
    /// The head is newer than the held one.
    Newer,
    /// The heads are identical.
    Same,
    /// The head is older than the held one.
    Older,
    /// The head has the same epoch and version but different contents: two heads were signed under one version.
    Equivocates,
    /// The head belongs to another fabric.
    Foreign,
}

/// Sections that await their successors, with the last head that listed them. This head verifies them after a restart.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SupersededSections {
    /// The last head that listed the sections.
    pub signed: Arc<SignedHead>,
    /// The time at which the sections expire if no successor has arrived.
    pub until: UnixTime,
    /// True if `until` has passed. The tenants are then unknown until their new sections arrive.
    pub is_expired: bool,
    /// The sections, by tenant.
    pub sections: BTreeMap<TenantId, EncodedSection>,
}

/// A tenant whose newer section has not arrived.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Awaited<'h> {
    /// The tenant.
    pub tenant: &'h TenantId,
    /// The edges of the old section. The peers on these edges may forward the new section.
    pub edges: &'h [Label],
    /// The time at which the old section expires.
    pub until: UnixTime,
    /// True if the old section has expired.
    pub ended: bool,
}

/// The bundle as one broker holds it.
#[derive(Clone, Debug)]
pub struct HeldBundle {
    signed: Arc<SignedHead>,
    sections: BTreeMap<TenantId, EncodedSection>,
    by_digest: BTreeMap<SectionDigest, TenantId>,
    /// Earlier sections, in the order of their heads. A tenant is in at most one group, and then not in `sections`.
    earlier: Vec<SupersededSections>,
    /// Edges of each tenant's previous section. Brokers at edges that the new section drops must receive it too.
    previous_edges: BTreeMap<TenantId, Vec<Label>>,
    bundle: Arc<Bundle>,
}

impl HeldBundle {
    /// Creates the held bundle from a head and its sections.
    ///
    /// # Errors
    /// Fails if the head and the sections violate an invariant of [`Bundle`].
    pub fn new(signed: SignedHead, sections: Vec<EncodedSection>) -> Result<Self, BundleError> {
        let listed = sections.iter().map(|encoded| (encoded.digest, Arc::clone(&encoded.section))).collect();
        let bundle = Arc::new(Bundle::assemble(signed.head.clone(), listed)?);
        Ok(Self {
            signed: Arc::new(signed),
            by_digest: sections.iter().map(|encoded| (encoded.digest, encoded.section.tenant.clone())).collect(),
            sections: sections.into_iter().map(|encoded| (encoded.section.tenant.clone(), encoded)).collect(),
            earlier: Vec::new(),
            previous_edges: BTreeMap::new(),
            bundle,
        })
    }

    /// Adds stored sections that await successors. They expire at their stored time, but at most
    /// [`BUNDLE_AWAIT_SECONDS_MAX`] after `now`.
    ///
    /// # Errors
    /// Fails if the result violates an invariant of [`Bundle`].
    pub fn restored(mut self, earlier: Vec<SupersededSections>, now: UnixTime) -> Result<Self, BundleError> {
        self.earlier = earlier;
        for group in &mut self.earlier {
            group.until = group.until.min(await_until(now));
            group.is_expired = group.until <= now;
        }
        self.match_successors(None)
    }

    /// The head.
    pub const fn signed(&self) -> &Arc<SignedHead> {
        &self.signed
    }

    /// The bundle in force.
    pub const fn bundle(&self) -> &Arc<Bundle> {
        &self.bundle
    }

    /// The sections that the head lists, by tenant.
    pub fn sections(&self) -> impl Iterator<Item = &EncodedSection> {
        self.sections.values()
    }

    /// Returns the section with this digest if the head lists it and it is held.
    #[must_use]
    pub fn section(&self, digest: &SectionDigest) -> Option<&EncodedSection> {
        self.sections.get(self.by_digest.get(digest)?)
    }

    /// Returns a tenant's section if the head lists it and it is held.
    #[must_use]
    pub fn section_of(&self, tenant: &TenantId) -> Option<&EncodedSection> {
        self.sections.get(tenant)
    }

    /// Returns the sections that await successors. They are stored together with those that the head lists.
    pub fn earlier(&self) -> &[SupersededSections] {
        &self.earlier
    }

    /// Returns the tenants whose newer sections have not arrived.
    pub fn awaited(&self) -> impl Iterator<Item = Awaited<'_>> {
        self.earlier.iter().flat_map(|group| {
            group.sections.iter().map(|(tenant, encoded)| Awaited {
                tenant,
                edges: &encoded.section.edges,
                until: group.until,
                ended: group.is_expired,
            })
        })
    }

    /// Returns the relation of a head to the one that is held.
    #[must_use]
    pub fn relation_of(&self, head: &Head, digest: &[u8; 32]) -> HeadRelation {
        let held = &self.signed.head;
        if head.fabric != held.fabric {
            return HeadRelation::Foreign;
        }
        match (head.epoch, head.version).cmp(&(held.epoch, held.version)) {
            std::cmp::Ordering::Greater => HeadRelation::Newer,
            std::cmp::Ordering::Less => HeadRelation::Older,
            std::cmp::Ordering::Equal if *digest == self.signed.digest => HeadRelation::Same,
            std::cmp::Ordering::Equal => HeadRelation::Equivocates,
        }
    }

    /// Returns the held bundle after a head and sections have arrived together.
    ///
    /// A newer head takes effect. Sections are accepted if the head in force lists them. Missing sections stay in force
    /// as the module comment describes. If `complete` is true, `arrived` has all sections that this broker should hold.
    /// Missing sections are then dropped at once, unless they have changed since the head `signed`.
    ///
    /// # Errors
    /// Fails if the result violates an invariant of [`Bundle`].
    pub fn renewed(
        &self,
        signed: SignedHead,
        arrived: Vec<EncodedSection>,
        complete: bool,
        now: UnixTime,
    ) -> Result<Self, BundleError> {
        let mut next = self.clone();
        let complete_head = if complete { Some(signed.head.clone()) } else { None };
        if self.relation_of(&signed.head, &signed.digest) == HeadRelation::Newer {
            let signed = std::mem::replace(&mut next.signed, Arc::new(signed));
            let superseded = std::mem::take(&mut next.sections);
            next.earlier.push(SupersededSections {
                signed,
                until: await_until(now),
                is_expired: false,
                sections: superseded,
            });
            next.shorten_switch_deadlines(now);
        }
        let listed = arrived.into_iter().filter(|encoded| next.signed.head.section(&encoded.digest).is_some());
        next.sections.extend(listed.map(|encoded| (encoded.section.tenant.clone(), encoded)));
        next.match_successors(complete_head.as_ref())
    }

    /// Returns this bundle with additional sections.
    ///
    /// # Errors
    /// [`BundleError::UnlistedSection`] if the head does not list one of the sections, or another violated invariant.
    pub fn with_sections(&self, pieces: impl IntoIterator<Item = EncodedSection>) -> Result<Self, BundleError> {
        let mut next = self.clone();
        for encoded in pieces {
            let tenant = encoded.section.tenant.clone();
            if next.sections.get(&tenant).is_some_and(|known| known.digest != encoded.digest) {
                return Err(BundleError::RepeatedSection(tenant));
            }
            next.sections.insert(tenant, encoded);
        }
        next.match_successors(None)
    }

    /// Returns this bundle without the sections that have awaited a successor for too long; `None` if there are none.
    ///
    /// # Errors
    /// Fails if the result violates an invariant of [`Bundle`].
    pub fn without_expired(&self, now: UnixTime) -> Option<Result<Self, BundleError>> {
        let is_over = |group: &SupersededSections| !group.is_expired && group.until <= now;
        if !self.earlier.iter().any(is_over) {
            return None;
        }
        let mut next = self.clone();
        for group in &mut next.earlier {
            if is_over(group) {
                group.is_expired = true;
            }
        }
        Some(next.reassembled())
    }

    /// Moves the earlier sections whose ids the head does not list into groups that expire within
    /// [`BUNDLE_SWITCH_SECONDS_MAX`].
    fn shorten_switch_deadlines(&mut self, now: UnixTime) {
        let listed: HashSet<SectionId> = self.signed.head.sections.iter().filter_map(|entry| entry.id).collect();
        let soon = UnixTime(now.0.saturating_add(BUNDLE_SWITCH_SECONDS_MAX));
        for group in std::mem::take(&mut self.earlier) {
            let SupersededSections { signed, until, is_expired: ended, .. } = group;
            let (same_id, switched) =
                group.sections.into_iter().partition(|(_, encoded)| listed.contains(&encoded.section.id()));
            self.earlier.push(SupersededSections {
                signed: Arc::clone(&signed),
                until,
                is_expired: ended,
                sections: same_id,
            });
            self.earlier.push(SupersededSections {
                signed,
                until: until.min(soon),
                is_expired: ended,
                sections: switched,
            });
        }
    }

    /// Decides for each earlier section whether it is listed again, awaits its successor, or is dropped.
    ///
    /// `complete_head` is a head that arrived with all sections for this broker. A missing successor that it lists is
    /// not meant for this broker, and is therefore not awaited.
    fn match_successors(mut self, complete_head: Option<&Head>) -> Result<Self, BundleError> {
        let head = &self.signed.head;
        let successors: HashMap<_, SectionDigest> =
            head.sections.iter().filter_map(|entry| Some((entry.id?.lineage(), entry.digest))).collect();
        let awaits_successor = |old: &EncodedSection| {
            let successor = successors.get(&old.section.id().lineage());
            successor.is_some_and(|digest| complete_head.is_none_or(|complete| complete.section(digest).is_none()))
        };

        let groups = std::mem::take(&mut self.earlier);
        for mut group in groups {
            for (tenant, old) in std::mem::take(&mut group.sections) {
                match self.sections.get(&tenant) {
                    // The unchanged section has arrived again.
                    Some(new) if new.digest == old.digest => {}
                    // The head still lists the section, which is therefore current.
                    None if head.section(&old.digest).is_some() => {
                        self.sections.insert(tenant, old);
                    }
                    None if awaits_successor(&old) => {
                        group.sections.insert(tenant, old);
                    }
                    // The section was replaced or removed.
                    _ => {
                        self.previous_edges.insert(tenant, old.section.edges.clone());
                    }
                }
            }
            if !group.sections.is_empty() {
                self.earlier.push(group);
            }
        }
        self.forget_oldest();
        self.reassembled()
    }

    /// Drops the oldest groups of earlier sections if their heads take too much memory.
    fn forget_oldest(&mut self) {
        let mut bytes = 0;
        let mut surplus = self.earlier.len();
        for group in self.earlier.iter().rev() {
            bytes += group.signed.bytes.len();
            if bytes > BUNDLE_EARLIER_BYTES_MAX {
                break;
            }
            surplus -= 1;
        }
        self.earlier.drain(..surplus);
    }

    /// Rebuilds the digest index and the bundle from the sections that are in force.
    fn reassembled(mut self) -> Result<Self, BundleError> {
        let with_digest = |encoded: &EncodedSection| (encoded.digest, Arc::clone(&encoded.section));
        let listed = self.sections.values().map(with_digest).collect();
        let in_force = self.earlier.iter().filter(|group| !group.is_expired);
        let earlier = in_force.flat_map(|group| group.sections.values().map(with_digest)).collect();
        self.by_digest =
            self.sections.values().map(|encoded| (encoded.digest, encoded.section.tenant.clone())).collect();
        self.bundle = Arc::new(Bundle::assemble_with_earlier(self.signed.head.clone(), listed, earlier)?);
        Ok(self)
    }

    /// Returns true if both bundles have the same head and the same sections, including expired ones.
    #[must_use]
    pub fn is_same(&self, other: &Self) -> bool {
        self.signed.digest == other.signed.digest
            && self.by_digest == other.by_digest
            && self.earlier_digests().eq(other.earlier_digests())
    }

    fn earlier_digests(&self) -> impl Iterator<Item = SectionDigest> {
        self.earlier.iter().flat_map(|group| group.sections.values()).map(|encoded| encoded.digest)
    }

    /// Returns true if the head lists a section with this digest and it is not held.
    #[must_use]
    pub fn wants(&self, digest: &SectionDigest) -> bool {
        self.signed.head.section(digest).is_some() && self.section(digest).is_none()
    }

    /// Returns true if a section may be sent over an edge: the section, or the previous version if known here, names
    /// the edge.
    #[must_use]
    pub fn may_cross(&self, section: &Section, edge: &Label) -> bool {
        let tenant = &section.tenant;
        let superseded = self.earlier.iter().filter_map(|group| group.sections.get(tenant));
        let mut held = self.sections.get(tenant).into_iter().chain(superseded);
        section.edges.contains(edge)
            || self.previous_edges.get(tenant).is_some_and(|edges| edges.contains(edge))
            || held.any(|encoded| encoded.section.edges.contains(edge))
    }

    /// Returns true if a section that arrived over an edge is accepted. The section must be listed in the head, not yet
    /// held, and allowed on the edge. `is_configured` is true if the edge's configuration has the tenant.
    #[must_use]
    pub fn admits(&self, encoded: &EncodedSection, edge: &Label, is_configured: bool) -> bool {
        is_configured && self.wants(&encoded.digest) && self.may_cross(&encoded.section, edge)
    }

    /// Returns the held sections that may be sent over an edge. `is_configured` returns true for the tenants in the
    /// edge's configuration.
    #[must_use]
    pub fn offers(&self, edge: &Label, is_configured: impl Fn(&TenantId) -> bool) -> Vec<SectionDigest> {
        self.sections
            .values()
            .filter(|encoded| is_configured(&encoded.section.tenant) && self.may_cross(&encoded.section, edge))
            .map(|encoded| encoded.digest)
            .collect()
    }
}

/// Returns the time at which a section expires if its successor is awaited from `now` on.
const fn await_until(now: UnixTime) -> UnixTime {
    UnixTime(now.0.saturating_add(BUNDLE_AWAIT_SECONDS_MAX))
}

#[cfg(test)]
mod tests;
