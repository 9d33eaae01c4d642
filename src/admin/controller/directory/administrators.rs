//! Finds the certificates of tenants' administrators, for the [safeguard](glocal_fabric::safeguard) of closed tenants.

use std::collections::BTreeSet;

use glocal_core::access::bundle::{Bundle, Section};
use glocal_core::access::identity::LeafName;
use glocal_core::name::{NodeId, TenantId};
use glocal_fabric::Plan;
use glocal_fabric::safeguard::Protection;

use super::{Directory, agents};

impl Directory {
    /// Returns a tenant's state in a bundle, with the administrators that can act.
    pub(crate) fn protection<'s>(&self, bundle: &Bundle, section: &'s Section) -> Protection<'s> {
        let places = section.administrators.agents.iter();
        let leaves: Vec<_> = places.flat_map(|place| self.leaves_of(&section.tenant, place)).collect();
        Protection::of(bundle, section, &leaves)
    }

    /// Returns the certificates of all administrators in these plans.
    pub(super) fn leaves_of_administrators<'p>(&self, plans: impl Iterator<Item = &'p Plan>) -> Vec<LeafName> {
        let mut names = BTreeSet::new();
        for tenant in plans.flat_map(|plan| &plan.tenants) {
            names.extend(tenant.administrators.iter().map(|place| (&tenant.id, place)));
        }
        names.into_iter().flat_map(|(tenant, place)| self.leaves_of(tenant, place)).collect()
    }

    fn leaves_of(&self, tenant: &TenantId, place: &NodeId) -> Vec<LeafName> {
        // If the file is unreadable, only the revocations of the client identity are considered.
        let leaves = agents::leaves(self, tenant, place).unwrap_or_default();
        leaves.iter().map(|leaf| leaf.name().clone()).collect()
    }
}
