//! Shortens the list of revoked certificates in a response to a tenant's administrator, so that the response keeps to
//! its size limit.
//!
//! The operator can revoke far more certificates than fit into a response ([`TenantAnswer`]). A change only adds
//! revocations, so a response may safely omit some. The list then ends with a *marker*: a revocation by serial number
//! whose issuer is not a real key, and whose serial number is the count of omitted entries. The commands of all
//! releases can decode such a response. They send the marker back with their change, and the re-signer ignores it.

use super::{Revocation, Section, TenantAnswer, TenantPart};
use crate::access::identity::KeyId;

/// Issuer of the marker.
const MARKER_ISSUER: KeyId = KeyId(*b"revocations left out of answers.");
/// Space reserved for the marker and for the list's length prefix, in bytes.
const RESERVED_BYTES: usize = 64;

impl Revocation {
    /// Returns the entry with which an administrator's change declares its new revocations to be routine. It has the
    /// form of a marker, so no re-signer stores it as a revocation.
    #[must_use]
    pub fn routine_mark() -> Self {
        Self::Serial { issuer: MARKER_ISSUER, serial: u64::MAX.to_be_bytes().to_vec() }
    }

    /// Returns an upper bound on the revocation's size in a section, in bytes.
    #[must_use]
    pub fn encoded_bytes(&self) -> usize {
        match self {
            // The kind and the serial's length take one byte each.
            Self::Serial { issuer, serial } => 2 + issuer.0.len() + serial.len(),
            // The fixed 13 bytes hold the kind, two lengths, the flag for the agent, and the time.
            Self::IssuedBefore { region, agent, .. } => {
                13 + region.as_str().len() + agent.as_ref().map_or(0, |agent| agent.as_str().len())
            }
        }
    }

    /// Returns the count of omitted entries if this is a marker, or `None` for a real revocation.
    pub(super) fn omitted_count(&self) -> Option<u64> {
        match self {
            Self::Serial { issuer: MARKER_ISSUER, serial } => Some(u64::from_be_bytes(*serial.first_chunk()?)),
            _ => None,
        }
    }
}

impl Section {
    /// Returns the part that administrators may change, without its revocations.
    pub fn rules_part(&self) -> TenantPart {
        TenantPart {
            grants: self.grants.clone(),
            rules: self.rules.clone(),
            owner_only_replies: self.owner_only_replies,
            revocations: Vec::new(),
        }
    }

    /// Returns the revocations that fit into `capacity_bytes` of a response. If not all fit, revocations of client
    /// identities are preferred over those of serial numbers, and newer ones over older ones.
    #[must_use]
    pub fn revocations_within(&self, capacity_bytes: usize) -> Vec<Revocation> {
        let is_serial = |revocation: &&Revocation| matches!(revocation, Revocation::Serial { .. });
        let newest_first = self.revocations.iter().rev();
        let by_identity = newest_first.clone().filter(|revocation| !is_serial(revocation));
        let by_serial = newest_first.filter(is_serial);

        let mut bytes = RESERVED_BYTES;
        let mut shown = Vec::new();
        for revocation in by_identity.chain(by_serial) {
            bytes += revocation.encoded_bytes();
            if bytes > capacity_bytes {
                let left_out = (self.revocations.len() - shown.len()) as u64;
                shown.reverse();
                shown.push(Revocation::Serial { issuer: MARKER_ISSUER, serial: left_out.to_be_bytes().to_vec() });
                return shown;
            }
            shown.push(revocation.clone());
        }
        self.revocations.clone()
    }
}

impl TenantAnswer {
    /// Returns the revocations that the response lists, without the marker.
    pub fn revocations(&self) -> impl Iterator<Item = &Revocation> {
        self.part.revocations.iter().filter(|revocation| revocation.omitted_count().is_none())
    }

    /// Returns the number of further revocations that are in force but did not fit into the response.
    #[must_use]
    pub fn left_out(&self) -> u64 {
        self.part.revocations.iter().find_map(Revocation::omitted_count).unwrap_or(0)
    }
}
