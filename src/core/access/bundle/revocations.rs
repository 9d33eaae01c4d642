//! Checks whether the fabric's signed rules revoke a certificate, with an index by serial number and by name.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use super::{Bundle, BundleError, Revocation};
use crate::access::identity::{KeyId, LeafName};
use crate::limits::SERIAL_BYTES_MAX;
use crate::name::{Label, TenantId};
use crate::text::hex;
use crate::time::UnixTime;

impl Revocation {
    /// Returns true if this revocation covers the leaf. The caller compares the tenant.
    #[must_use]
    pub fn covers(&self, leaf: &LeafName, issuer: KeyId) -> bool {
        RevocationIndex::build(std::slice::from_ref(self), String::new).is_ok_and(|index| index.covers(leaf, issuer))
    }
}

impl fmt::Display for Revocation {
    /// Writes the certificates that it covers.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Serial { serial, .. } => write!(f, "serial {}", hex(serial)),
            Self::IssuedBefore { region, agent, before } => {
                write!(f, "{region}/{} issued before {before}", agent.as_ref().map_or("*", |agent| agent.as_str()))
            }
        }
    }
}

impl Bundle {
    /// Returns true if the bundle revokes the leaf of an agent or a broker.
    #[must_use]
    pub fn revokes(&self, leaf: &LeafName, issuer: KeyId) -> bool {
        self.revocations_of(&leaf.tenant, leaf.node.is_some()).any(|index| index.covers(leaf, issuer))
    }

    /// Returns the earliest start of validity with which a leaf of this name is not revoked. Returns `None` if any start will do.
    #[must_use]
    pub fn revoked_before(&self, tenant: &TenantId, region: &Label, agent: &Label, is_node: bool) -> Option<UnixTime> {
        self.revocations_of(tenant, is_node).filter_map(|index| index.date(region, Some(agent))).max()
    }

    fn revocations_of(&self, tenant: &TenantId, is_node: bool) -> impl Iterator<Item = &RevocationIndex> {
        let of_tenant = self.tenant(tenant).map(|entry| &entry.revocations);
        of_tenant.into_iter().chain(is_node.then_some(&self.node_revocations))
    }
}

/// Revocations by serial number and by agent.
#[derive(Clone, Debug, Default)]
pub(super) struct RevocationIndex {
    serials: BTreeMap<KeyId, BTreeSet<Vec<u8>>>,
    /// Date by agent (`None` for all agents), then by region: certificates issued before it are revoked.
    before: BTreeMap<Option<Label>, BTreeMap<Label, UnixTime>>,
}

impl RevocationIndex {
    /// Indexes revocations of `owner`, which errors name.
    ///
    /// # Errors
    /// [`BundleError::Serial`] if a serial number has leading zeros, is empty or is too long.
    pub(super) fn build(revocations: &[Revocation], owner: impl Fn() -> String) -> Result<Self, BundleError> {
        let mut index = Self::default();
        for revocation in revocations {
            match revocation {
                Revocation::Serial { issuer, serial } => {
                    // Serial numbers of leaves are compared without leading zeros, so any other form would never match.
                    if serial.len() > SERIAL_BYTES_MAX || serial.first().is_none_or(|first| *first == 0) {
                        return Err(BundleError::Serial(owner()));
                    }
                    index.serials.entry(*issuer).or_default().insert(serial.clone());
                }
                Revocation::IssuedBefore { region, agent, before } => {
                    let dates = index.before.entry(agent.clone()).or_default();
                    let date = dates.entry(region.clone()).or_insert(*before);
                    *date = (*date).max(*before);
                }
            }
        }
        Ok(index)
    }

    /// Returns true if all certificates that `revocation` covers are revoked.
    pub(super) fn includes(&self, revocation: &Revocation) -> bool {
        match revocation {
            Revocation::Serial { issuer, serial } => self.serials.get(issuer).is_some_and(|all| all.contains(serial)),
            Revocation::IssuedBefore { region, agent, before } => self.date(region, agent.as_ref()) >= Some(*before),
        }
    }

    /// Returns the date before which the certificates of one agent, or of all agents, of a region are revoked.
    fn date(&self, region: &Label, agent: Option<&Label>) -> Option<UnixTime> {
        let date = |agent: Option<&Label>| self.before.get(&agent.cloned())?.get(region).copied();
        date(None).max(date(agent))
    }

    /// Returns true if the leaf is revoked. A leaf without a region counts as one of every region.
    pub(super) fn covers(&self, leaf: &LeafName, issuer: KeyId) -> bool {
        if self.serials.range(issuer.candidates()).any(|(_, serials)| serials.contains(leaf.serial.as_slice())) {
            return true;
        }
        let issued_before = |agent: &Option<Label>| {
            self.before.get(agent).is_some_and(|dates| match &leaf.region {
                Some(region) => dates.get(region).is_some_and(|date| leaf.not_before < *date),
                None => dates.values().any(|date| leaf.not_before < *date),
            })
        };
        issued_before(&None) || (leaf.agent.is_some() && issued_before(&leaf.agent))
    }
}
