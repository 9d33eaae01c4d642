//! Extends a revocation to the known certificates whose validity starts after the revocation's date.
//!
//! A revocation covers the certificates whose validity *starts* before its date. A certificate starts later than that
//! date if the controller's clock was ahead when it was issued, or if it is recent and the revoker's clock is behind.

use std::collections::BTreeMap;

use glocal_core::access::bundle::{Occasion, Revocation};
use glocal_core::name::{NodeId, TenantId};
use glocal_core::time::UnixTime;
use glocal_fabric::Plan;
use glocal_fabric::bundle::Revocations;
use glocal_fabric::removed::Removed;

use super::agents::{self, LIFETIME_GAIN_SECONDS_MIN};
use super::{Directory, reports};

/// Returns a revocation of all certificates that were issued to `place`, up to the end of the current second.
pub(crate) fn revocation_of(place: &NodeId, latest_start: Option<UnixTime>, now: UnixTime) -> Revocation {
    // Renewals within `LIFETIME_GAIN_SECONDS_MIN` of the known certificate were not stored, and must be covered too.
    let last = match latest_start {
        Some(start) if start > now => start.0 + LIFETIME_GAIN_SECONDS_MIN,
        _ => now.0,
    };
    let (region, agent) = (place.region().clone(), Some(place.agent().clone()));
    Revocation::IssuedBefore { region, agent, before: UnixTime(last + 1) }
}

impl Directory {
    /// Returns the latest start of validity among an agent's known certificates.
    pub(crate) fn latest_start(&self, tenant: &TenantId, agent: &NodeId) -> Option<UnixTime> {
        // A damaged file must not prevent a revocation.
        let leaves = agents::leaves(self, tenant, agent).unwrap_or_default();
        leaves.iter().map(|leaf| leaf.name().not_before).max()
    }

    /// Returns an additional revocation for each agent that `revocations` name, if they do not cover all of its known
    /// certificates. The files of each agent are read once.
    pub fn missed_by(&self, tenant: &TenantId, revocations: &[Revocation], now: UnixTime) -> Vec<Revocation> {
        // Find the latest date up to which each region and each single agent is revoked.
        let mut region_ends = BTreeMap::new();
        let mut agent_ends = BTreeMap::new();
        for revocation in revocations {
            let Revocation::IssuedBefore { region, agent, before } = revocation else { continue };
            let end = match agent {
                Some(agent) => agent_ends.entry(NodeId::new(region.clone(), agent.clone())).or_insert(*before),
                None => region_ends.entry(region).or_insert(*before),
            };
            *end = (*end).max(*before);
        }
        let mut named = agents::with_any_certificate(self, tenant, &region_ends.keys().copied().collect());
        named.extend(agent_ends.keys().cloned());
        let further = |place: &NodeId| {
            let end = agent_ends.get(place).max(region_ends.get(place.region()))?;
            let start = self.latest_start(tenant, place).filter(|start| start >= end)?;
            Some(revocation_of(place, Some(start), now))
        };
        named.iter().filter_map(further).collect()
    }

    /// Returns revocations for the tenants and brokers that `new` adds again, if the date of their removal does not
    /// cover all of their certificates. Only at this point is it certain that all known certificates predate the
    /// removal.
    pub(super) fn revocations_for_readded(
        &self,
        removed: &Removed,
        old: &Plan,
        new: &Plan,
        now: UnixTime,
    ) -> Revocations {
        let mut missed = Revocations::default();
        for tenant in new.tenants.iter().filter(|tenant| old.tenant(tenant.id.as_str()).is_none()) {
            let Some(&before) = removed.times().get(tenant.id.as_str()) else { continue };
            // The tenant may get its other regions back later.
            let revoke_region = |region| Revocation::IssuedBefore { region, agent: None, before };
            let of_regions: Vec<_> = new.regions.iter().cloned().map(revoke_region).collect();
            missed.add_clients(&tenant.id, self.missed_by(&tenant.id, &of_regions, now), Occasion::Theft);
        }
        for node in new.nodes.iter().filter(|node| old.node(&node.id).is_none()) {
            let Some(before) = removed.times().get(&node.id.to_string()) else { continue };
            let start = reports::presented_start(self, &node.id).filter(|start| start >= before);
            missed.of_brokers.extend(start.map(|start| revocation_of(&node.id, Some(start), now)));
        }
        missed
    }
}
