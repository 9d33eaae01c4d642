//! Checks whether the fabric's signed rules revoke a certificate, with an index by serial number and by name.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use super::{Bundle, BundleError, Revocation, Section};
use crate::access::identity::{KeyId, LeafName};
use crate::limits::SERIAL_BYTES_MAX;
use crate::name::{Label, TenantId};
use crate::text::hex;
use crate::time::UnixTime;

/// Serial number in the revocation of a whole CA. No certificate of the fabric has it.
const WHOLE_CA_SERIAL: &[u8] = b"stolen";

impl Revocation {
    /// Returns the entry that marks a retired CA as stolen, see [`Bundle::is_stolen`].
    #[must_use]
    pub fn of_stolen_ca(issuer: KeyId) -> Self {
        Self::Serial { issuer, serial: WHOLE_CA_SERIAL.to_vec() }
    }

    /// Returns the key in an entry of [`Self::of_stolen_ca`].
    #[must_use]
    pub fn stolen_ca(&self) -> Option<KeyId> {
        match self {
            Self::Serial { issuer, serial } if serial == WHOLE_CA_SERIAL => Some(*issuer),
            _ => None,
        }
    }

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
            Self::Serial { issuer, .. } if self.stolen_ca().is_some() => write!(f, "the stolen CA {issuer}"),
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

    /// Returns the earliest start of validity with which a leaf of this identity is not revoked. Returns `None` if no
    /// revocation by date applies.
    #[must_use]
    pub fn revoked_before(&self, tenant: &TenantId, region: &Label, agent: &Label, is_node: bool) -> Option<UnixTime> {
        self.revocations_of(tenant, is_node).filter_map(|index| index.revoked_before(region, Some(agent))).max()
    }

    /// Works as [`Self::revoked_before`], without the revocations of whole regions.
    #[must_use]
    pub fn revoked_by_name_before(&self, leaf: &LeafName) -> Option<UnixTime> {
        let (Some(region), Some(_)) = (&leaf.region, &leaf.agent) else { return None };
        let date = |index: &RevocationIndex| index.issued_before.get(&leaf.agent)?.get(region).copied();
        self.revocations_of(&leaf.tenant, leaf.node.is_some()).filter_map(date).max()
    }

    /// Returns true if this CA of a tenant may be compromised. No state that was created with its certificates may take
    /// effect. The holders of those certificates are not revoked: they can still get a certificate from the new CA.
    #[must_use]
    pub fn is_stolen(&self, tenant: &TenantId, issuer: KeyId) -> bool {
        self.tenant(tenant).is_some_and(|entry| entry.revocations.has_serial(issuer, WHOLE_CA_SERIAL))
    }

    /// Returns true if a client is refused only because a rekey has replaced the CA of its region.
    #[must_use]
    pub fn has_retired_issuer(&self, leaf: &LeafName, issuer: KeyId) -> bool {
        let (Some(section), Some(region)) = (self.section(leaf.tenant.as_str()), &leaf.region) else { return false };
        let is_replaced = section.issuers.iter().all(|ca| ca.key != issuer)
            && section.issuers.iter().any(|ca| ca.regions.contains(region));
        let has_had_rekey = self.head().epoch > super::Head::FIRST_EPOCH;
        has_had_rekey && is_replaced && !self.revokes(leaf, issuer) && !self.is_stolen(&leaf.tenant, issuer)
    }

    /// Returns true if the bundle revokes anything.
    #[must_use]
    pub fn has_revocations(&self) -> bool {
        !self.head().revocations.is_empty() || self.sections().any(|section| !section.revocations.is_empty())
    }

    /// Returns true if this bundle has a revocation that `other` lacks, for a broker or for a client of a tenant that
    /// is in both bundles.
    #[must_use]
    pub fn revokes_more_than(&self, other: &Self) -> bool {
        let has_more_in_section = |section: &Section| {
            let Some(entry) = other.tenant(&section.tenant) else { return false };
            !entry.section.has_replaced(&section.tenant, section)
                && !entry.revocations.includes_all(&section.revocations)
        };
        !other.node_revocations.includes_all(&self.head().revocations)
            || self.sections().any(|section| has_more_in_section(section))
    }

    /// Returns the indexes that apply to a leaf: the one of its tenant and, for a broker, the one of the head.
    fn revocations_of(&self, tenant: &TenantId, is_node: bool) -> impl Iterator<Item = &RevocationIndex> {
        let of_tenant = self.tenant(tenant).map(|entry| &entry.revocations);
        let of_nodes = if is_node { Some(&self.node_revocations) } else { None };
        of_tenant.into_iter().chain(of_nodes)
    }
}

/// Revocations by serial number and by agent.
#[derive(Clone, Debug, Default)]
pub(super) struct RevocationIndex {
    serials: BTreeMap<KeyId, BTreeSet<Vec<u8>>>,
    /// Date by agent (`None` for all agents), then by region: certificates issued before it are revoked.
    issued_before: BTreeMap<Option<Label>, BTreeMap<Label, UnixTime>>,
}

impl RevocationIndex {
    /// Builds the index. `owner` returns the name of the list's owner for error messages.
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
                    let dates = index.issued_before.entry(agent.clone()).or_default();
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
            Revocation::IssuedBefore { region, agent, before } => {
                self.revoked_before(region, agent.as_ref()) >= Some(*before)
            }
        }
    }

    fn includes_all(&self, revocations: &[Revocation]) -> bool {
        revocations.iter().all(|revocation| self.includes(revocation))
    }

    /// Returns the date before which the certificates of one agent, or of all agents, of a region are revoked.
    pub(super) fn revoked_before(&self, region: &Label, agent: Option<&Label>) -> Option<UnixTime> {
        let date = |agent: Option<&Label>| self.issued_before.get(&agent.cloned())?.get(region).copied();
        date(None).max(date(agent))
    }

    fn has_serial(&self, issuer: KeyId, serial: &[u8]) -> bool {
        self.serials.range(issuer.candidates()).any(|(_, serials)| serials.contains(serial))
    }

    /// Returns true if the leaf is revoked. A leaf without a region counts as one of every region.
    pub(super) fn covers(&self, leaf: &LeafName, issuer: KeyId) -> bool {
        if self.has_serial(issuer, &leaf.serial) {
            return true;
        }
        let issued_before = |agent: &Option<Label>| {
            self.issued_before.get(agent).is_some_and(|dates| match &leaf.region {
                Some(region) => dates.get(region).is_some_and(|date| leaf.not_before < *date),
                None => dates.values().any(|date| leaf.not_before < *date),
            })
        };
        issued_before(&None) || (leaf.agent.is_some() && issued_before(&leaf.agent))
    }
}
