//! Keeps a new tenant that reuses the name of a removed one from inheriting its permissions. Such a *successor*
//! inherits nothing that tenants' administrators have signed.
//!
//! Grants identify their grantee by name, and the re-signer restores an administrator's grants into each section that
//! the operator signs. The operator may be unaware of these grants, and the re-signer may miss the bundle that removed
//! the tenant. So the operator lists each successor in the successor's section, and in all sections with
//! administrators. A change by administrators preserves this list, which thus shows whether a grant was meant for the
//! old or the new tenant.
//!
//! An entry has a hash in place of the name, because a section must not reveal other tenants.

use std::collections::BTreeMap;

use super::{Extension, SUCCESSORS, Section, SectionId, TenantPart};
use crate::hash::fnv1a;
use crate::name::TenantId;
use crate::time::UnixTime;

/// Size of each half of an entry: the hash of the name, and the time of the removal.
const HALF_BYTES: usize = 8;

impl Section {
    /// Returns the time at which the last earlier tenant of this name was removed, if the section lists one.
    #[must_use]
    pub fn predecessor_removed(&self, name: &TenantId) -> Option<UnixTime> {
        let hash = self.name_hash(name);
        let mut entries = self.extension(SUCCESSORS)?.chunks_exact(2 * HALF_BYTES);
        let time = entries.find_map(|entry| entry.strip_prefix(&hash))?;
        Some(UnixTime(i64::from_le_bytes(time.try_into().ok()?)))
    }

    /// Stores the successors that are relevant to this section, each with the time at which its predecessor was
    /// removed.
    pub fn set_successors(&mut self, successors: &BTreeMap<TenantId, UnixTime>) {
        let has_administrators = !self.administrators.agents.is_empty();
        let needed = successors.iter().filter(|(name, _)| has_administrators || **name == self.tenant);
        let mut entries: Vec<_> =
            needed.map(|(name, removed)| [self.name_hash(name), removed.0.to_le_bytes()]).collect();
        entries.sort_unstable();
        self.extensions.retain(|extension| extension.kind != SUCCESSORS);
        if entries.is_empty() {
            return;
        }
        let bytes = entries.as_flattened().as_flattened().to_vec();
        self.extensions.push(Extension { kind: SUCCESSORS, critical: false, bytes });
        self.extensions.sort_by_key(|extension| extension.kind);
    }

    /// Returns true if `name` refers to a different tenant in this section than in `earlier`, an older version of the
    /// section.
    #[must_use]
    pub fn has_replaced(&self, name: &TenantId, earlier: &Self) -> bool {
        self.predecessor_removed(name).is_some_and(|removed| earlier.predecessor_removed(name) != Some(removed))
    }

    /// Returns the tenant's part of an `earlier` section, without its grants to tenants that were replaced since.
    #[must_use]
    pub fn part_from(&self, earlier: &Self) -> TenantPart {
        let mut part = earlier.part();
        part.grants.retain(|grant| !self.has_replaced(&grant.tenant, earlier));
        part
    }

    /// Hashes a tenant's name, salted with the part of the nonce that is not published as the section's id.
    fn name_hash(&self, name: &TenantId) -> [u8; HALF_BYTES] {
        let secret = self.nonce.iter().copied().skip(size_of::<SectionId>());
        fnv1a(secret.chain(name.as_str().bytes())).to_le_bytes()
    }
}
