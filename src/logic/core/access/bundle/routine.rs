//! Distinguishes the *routine* revocations of a section, which replace a device or close a region, from those that
//! answer a theft. Both refuse the certificates. But the messages that a routinely revoked client has published are
//! still delivered.
//!
//! The extension has one bit for each entry of [`Section::revocations`], the lowest bit of the first byte first, without
//! trailing zero bytes. That list only grows at its end. A signer that does not know the extension either keeps it with
//! the list, or drops it, and then no revocation is routine.
//!
//! Every doubt is decided against the client. An entry stays routine only while nobody adds it as a theft, and a
//! certificate counts as stolen if any entry for a theft covers it.

use std::collections::HashMap;

use super::extensions::ROUTINE_REVOCATIONS;
use super::{Bundle, Extension, Revocation, Section, TenantPart};
use crate::access::identity::Credential;
use crate::name::{NodeId, TenantId};

/// Occasion of a revocation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Occasion {
    /// A key may be in the wrong hands, so nothing that it has published may be delivered any more.
    Theft,
    /// A device is replaced, or a region closes.
    Routine,
}

/// Effect of a bundle's revocations on the certificate of a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Standing {
    /// The certificate is not revoked.
    Valid,
    /// The certificate is revoked, because another device takes its name.
    Replaced,
    /// The certificate is revoked, because its region has closed.
    RegionClosed,
    /// The certificate or its CA may be stolen.
    Stolen,
}

impl Bundle {
    /// Returns the standing of a client's certificate.
    #[must_use]
    pub fn standing(&self, Credential { leaf, issuer }: &Credential) -> Standing {
        let Some(entry) = self.tenant(&leaf.tenant) else { return Standing::Valid };
        if self.is_stolen(&leaf.tenant, *issuer) {
            return Standing::Stolen;
        }
        if !entry.revocations.covers(leaf, *issuer) {
            return Standing::Valid;
        }
        if entry.thefts.as_ref().is_none_or(|thefts| thefts.covers(leaf, *issuer)) {
            return Standing::Stolen;
        }
        // The clients of a tenant with its own CA are revoked one by one, even if their region closes.
        let is_closed = leaf.region.as_ref().is_some_and(|region| {
            !entry.section.has_region(region.as_str())
                || entry.revocations.revoked_before(region, None).is_some_and(|date| leaf.not_before < date)
        });
        if is_closed { Standing::RegionClosed } else { Standing::Replaced }
    }

    /// Returns true if the latest revocation of a client is routine, so that revoking it again has an effect.
    #[must_use]
    pub fn is_revoked_routinely(&self, tenant: &TenantId, client: &NodeId) -> bool {
        let Some(entry) = self.tenant(tenant) else { return false };
        let (region, agent) = (client.region(), Some(client.agent()));
        let latest = entry.revocations.revoked_before(region, agent);
        entry.thefts.as_ref().is_some_and(|thefts| thefts.revoked_before(region, agent) < latest)
    }
}

impl Section {
    /// Returns each revocation with its occasion.
    pub fn revocations_with_occasions(&self) -> impl Iterator<Item = (&Revocation, Occasion)> {
        let bits = self.extension(ROUTINE_REVOCATIONS).unwrap_or_default();
        self.revocations.iter().enumerate().map(move |(position, revocation)| {
            let is_routine = bits.get(position / 8).is_some_and(|byte| byte & (1 << (position % 8)) != 0);
            (revocation, if is_routine { Occasion::Routine } else { Occasion::Theft })
        })
    }

    /// Appends the revocations that the section lacks. An existing entry stops being routine if it is added as a theft.
    pub fn add_revocations<'r>(&mut self, added: impl IntoIterator<Item = (&'r Revocation, Occasion)>) {
        let mut added = added.into_iter().peekable();
        if added.peek().is_none() {
            return;
        }
        // Use a map, because a list from a CRL can have thousands of entries.
        let mut occasions: HashMap<_, _> =
            self.revocations_with_occasions().map(|(revocation, occasion)| (revocation.clone(), occasion)).collect();
        for (revocation, occasion) in added {
            match occasions.get_mut(revocation) {
                Some(known) if occasion == Occasion::Theft => *known = occasion,
                Some(_) => {}
                None => {
                    occasions.insert(revocation.clone(), occasion);
                    self.revocations.push(revocation.clone());
                }
            }
        }

        let byte_of = |eight: &[Revocation]| {
            let is_routine = |revocation: &Revocation| occasions.get(revocation) == Some(&Occasion::Routine);
            eight.iter().rev().fold(0_u8, |byte, revocation| (byte << 1) | u8::from(is_routine(revocation)))
        };
        let mut bytes: Vec<u8> = self.revocations.chunks(8).map(byte_of).collect();
        while bytes.last() == Some(&0) {
            bytes.pop();
        }
        self.extensions.retain(|extension| extension.kind != ROUTINE_REVOCATIONS);
        if !bytes.is_empty() {
            self.extensions.push(Extension { kind: ROUTINE_REVOCATIONS, critical: false, bytes });
            self.extensions.sort_by_key(|extension| extension.kind);
        }
    }

    /// Works as [`Self::with_part`] for a part that was taken from `other`. The revocations keep their occasions.
    #[must_use]
    pub fn with_part_of(&self, other: &Self, part: TenantPart) -> Self {
        let mut section = self.clone();
        section.add_revocations(other.revocations_with_occasions());
        section.with_part(part, other.administrators.revision)
    }

    /// Returns the revocations that are not routine, or `None` if that holds for all.
    pub(super) fn thefts(&self) -> Option<Vec<Revocation>> {
        self.extension(ROUTINE_REVOCATIONS)?;
        let thefts = self.revocations_with_occasions().filter(|(_, occasion)| *occasion == Occasion::Theft);
        Some(thefts.map(|(revocation, _)| revocation.clone()).collect())
    }
}

#[cfg(test)]
mod tests;
