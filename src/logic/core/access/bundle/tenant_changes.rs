//! Detects and restores the changes of tenants' administrators that a newer bundle would undo.
//!
//! An operator signs offline, so the new bundle can have an older revision of a tenant's part than the brokers hold.
//! Every broker detects this. The re-signer merges the newer part into the operator's section, and signs the result.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::{Bundle, Section, SectionDigest};
use crate::name::TenantId;

/// Section with the highest known revision, for each tenant that its administrators have changed.
#[derive(Clone, Debug, Default)]
pub struct TenantChanges {
    epoch: u64,
    sections: BTreeMap<TenantId, Arc<Section>>,
}

/// An operator's section with the changes of the tenant's administrators.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Restored {
    /// Digest of the section that it replaces.
    pub base: SectionDigest,
    /// The new section.
    pub section: Section,
}

impl TenantChanges {
    /// Records the changes in a bundle that has taken effect. Forgets tenants that were removed or replaced, or have no
    /// administrators.
    pub fn record(&mut self, bundle: &Bundle) {
        // A rekey keeps the changes that the controller has recorded. Any others may have been signed with a stolen
        // key.
        if bundle.head().epoch > self.epoch {
            *self = Self { epoch: bundle.head().epoch, sections: BTreeMap::new() };
        }
        if !self.sections.is_empty() {
            // A section with other critical extensions has another id, and may arrive after its head.
            let ids = bundle.head().sections.iter().filter_map(|entry| entry.id);
            let listed: BTreeSet<_> = ids.map(|id| id.lineage()).collect();
            self.sections.retain(|tenant, known| match bundle.section(tenant.as_str()) {
                Some(section) => !section.administrators.agents.is_empty() && !section.has_replaced(tenant, known),
                None => listed.contains(&known.id().lineage()),
            });
        }
        for section in bundle.sections().filter(|section| section.administrators.revision > 0) {
            if !self.lacks_changes(section) {
                self.sections.insert(section.tenant.clone(), Arc::clone(section));
            }
        }
    }

    /// Returns the tenants for which `bundle` lacks known changes.
    pub fn tenants_lacking_changes<'a>(&'a self, bundle: &'a Bundle) -> impl Iterator<Item = &'a TenantId> {
        self.sections
            .keys()
            .filter(|tenant| bundle.section(tenant.as_str()).is_some_and(|section| self.lacks_changes(section)))
    }

    /// Returns the sections that restore the missing changes. A section that awaits its successor is skipped until the
    /// successor arrives.
    #[must_use]
    pub fn restored(&self, bundle: &Bundle) -> Vec<Restored> {
        self.tenants_lacking_changes(bundle).filter_map(|tenant| self.restore(bundle, tenant)).collect()
    }

    /// Merges the known changes into a tenant's section. Returns `None` if the result would be invalid.
    fn restore(&self, bundle: &Bundle, tenant: &TenantId) -> Option<Restored> {
        let known = self.sections.get(tenant)?;
        let entry = bundle.tenant(tenant)?;
        // The head does not list the digest of a section that awaits its successor.
        bundle.head().section(&entry.digest)?;
        let section = entry.section.with_part_of(known, entry.section.part_from(known));
        bundle.check_section(&section).ok()?;
        Some(Restored { base: entry.digest, section })
    }

    fn lacks_changes(&self, section: &Section) -> bool {
        let known = self.sections.get(&section.tenant);
        known.is_some_and(|known| section.administrators.revision < known.administrators.revision)
    }
}
