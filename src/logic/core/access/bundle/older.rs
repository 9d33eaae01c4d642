//! Compares an older bundle with the one in force, to find contents of the older one that do not apply.
//!
//! A broker's bundle file is usually older than its bundle in force, because the re-signer (the broker that signs it
//! again before it expires) renews only the latter. This is harmless as long as the contents of the file are in force.

use std::collections::BTreeSet;

use super::{Bundle, EncodedSection, Head, Section};

/// Contents of an older bundle that are not in force.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NotInForce {
    /// Number of its revocations that have no effect.
    pub revocations: usize,
}

impl Bundle {
    /// Compares an older bundle with this one. Returns `None` if they differ only as a re-signer changes a bundle: in
    /// version and dates, and in the parts of tenants' administrators.
    #[must_use]
    pub fn not_in_force(&self, older: &Head, older_sections: &[EncodedSection]) -> Option<NotInForce> {
        let mut differs = !is_renewal(self.head(), older);
        let mut revocations = older.revocations.iter().filter(|entry| !self.node_revocations.includes(entry)).count();
        for replaced in older_sections.iter().filter(|encoded| self.head().section(&encoded.digest).is_none()) {
            // Skip tenants whose current section has not arrived. They are reported separately, as awaited.
            let Some(held) = self.tenant(&replaced.section.tenant) else { continue };
            if self.head().section(&held.digest).is_none() {
                continue;
            }
            differs |= !is_administrators_change(&held.section, &replaced.section);
            revocations +=
                replaced.section.revocations.iter().filter(|entry| !held.revocations.includes(entry)).count();
        }
        if differs { Some(NotInForce { revocations }) } else { None }
    }
}

/// Returns true if two heads differ at most in version, dates, and the digests of their sections.
fn is_renewal(newer: &Head, older: &Head) -> bool {
    let ids = |head: &Head| head.sections.iter().map(|entry| entry.id.map(|id| id.lineage())).collect::<BTreeSet<_>>();
    let renewed = Head {
        version: newer.version,
        issued: newer.issued,
        expires: newer.expires,
        sections: newer.sections.clone(),
        ..older.clone()
    };
    renewed == *newer && older.sections.len() == newer.sections.len() && ids(older) == ids(newer)
}

/// Returns true if two sections differ only by later changes of the tenant's administrators.
fn is_administrators_change(newer: &Section, older: &Section) -> bool {
    older.administrators.revision < newer.administrators.revision && older.with_changes_of(newer) == *newer
}

impl Section {
    /// Returns this section with the parts that administrators can change taken from `newer`.
    #[must_use]
    pub fn with_changes_of(&self, newer: &Self) -> Self {
        let mut changed = self.with_part_of(newer, newer.part());
        // The fleet extension stays even after the rules that required it have been removed.
        if newer.has_fleets_extension() {
            changed.add_fleets_extension();
        }
        changed
    }
}
