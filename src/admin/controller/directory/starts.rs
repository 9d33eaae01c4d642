//! Makes a revocation cover the known certificates that begin after its date.
//!
//! A revocation covers the certificates that *begin* before its date. One that was issued while the controller's clock
//! was ahead begins later, and so does a recent one if the revoker's clock is behind.

use std::collections::BTreeMap;

use glocal_core::access::bundle::Revocation;
use glocal_core::name::{NodeId, TenantId};
use glocal_core::time::UnixTime;
use glocal_fabric::Plan;
use glocal_fabric::bundle::Revocations;
use glocal_fabric::removed::Removed;

use super::agents::{self, GAIN_SECONDS};
use super::{Directory, reports};

/// Returns the revocation of all certificates that a name has so far, up to the end of this second.
pub(crate) fn revocation_of(place: &NodeId, latest_start: Option<UnixTime>, now: UnixTime) -> Revocation {
    // Renewals within a minute of the known one were not noted.
    let last = latest_start.filter(|start| *start > now).map_or(now.0, |start| start.0 + GAIN_SECONDS);
    let (region, agent) = (place.region().clone(), Some(place.agent().clone()));
    Revocation::IssuedBefore { region, agent, before: UnixTime(last + 1) }
}

impl Directory {
    /// Returns the start of an agent's known certificate that begins last.
    pub(crate) fn latest_start(&self, tenant: &TenantId, agent: &NodeId) -> Option<UnixTime> {
        // A damaged file must not prevent a revocation.
        let leaves = agents::leaves(self, tenant, agent).unwrap_or_default();
        leaves.iter().map(|leaf| leaf.name().not_before).max()
    }

    /// Returns a revocation for each agent that `revocations` name, but of which they miss a known certificate. It
    /// reads the files of each agent once.
    pub fn missed_by(&self, tenant: &TenantId, revocations: &[Revocation], now: UnixTime) -> Vec<Revocation> {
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
        let mut named = agents::known(self, tenant, &region_ends.keys().copied().collect());
        named.extend(agent_ends.keys().cloned());
        let further = |place: &NodeId| {
            let end = agent_ends.get(place).max(region_ends.get(place.region()))?;
            let start = self.latest_start(tenant, place).filter(|start| start >= end)?;
            Some(revocation_of(place, Some(start), now))
        };
        named.iter().filter_map(further).collect()
    }

    /// Returns revocations for the tenants and brokers that `new` adds again, as far as the date of their removal
    /// misses certificates. Only now is it certain that all known certificates are from before the removal.
    pub(super) fn missed_by_removals(&self, removed: &Removed, old: &Plan, new: &Plan, now: UnixTime) -> Revocations {
        let mut missed = Revocations::default();
        for tenant in new.tenants.iter().filter(|tenant| old.tenant(tenant.id.as_str()).is_none()) {
            let Some(&before) = removed.times().get(tenant.id.as_str()) else { continue };
            // The tenant may get its other regions back later.
            let whole = |region| Revocation::IssuedBefore { region, agent: None, before };
            let wholes: Vec<_> = new.regions.iter().cloned().map(whole).collect();
            missed.of_agents.insert(tenant.id.clone(), self.missed_by(&tenant.id, &wholes, now));
        }
        for node in new.nodes.iter().filter(|node| old.node(&node.id).is_none()) {
            let Some(before) = removed.times().get(&node.id.to_string()) else { continue };
            let start = reports::shown_start(self, &node.id).filter(|start| start >= before);
            missed.of_brokers.extend(start.map(|start| revocation_of(&node.id, Some(start), now)));
        }
        missed
    }
}
