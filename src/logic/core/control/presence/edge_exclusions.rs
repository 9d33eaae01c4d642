//! Announces the *edges* (connections between brokers) that a tenant cannot use although the signed rules allow it,
//! because the configuration of one end excludes the tenant.
//!
//! Neither the bundle nor the link state has this information. So the excluding broker announces it in the tenant's
//! lanes, and every broker of the tenant's mesh removes the edge from the tenant's routes. The statements are stored
//! and flooded like presence. A broker ignores statements about its own edges.

use std::collections::BTreeMap;

use super::super::RecordError;
use super::super::mesh::{Carried, Mesh};
use super::Presences;
use crate::keys::TenantKey;
use crate::mesh::edge::EdgeKey;
use crate::mesh::interest::presence::{EdgeExclusion, Presence, Subject};
use crate::mesh::routes::BrokerIndex;

impl Presences {
    /// Announces the tenants that this broker excludes from an edge, if that has changed since the last statement.
    pub(in super::super) fn announce_exclusions(&mut self, mesh: &Mesh, edge: EdgeKey) {
        let Some(state) = mesh.live(edge) else { return };
        let name = state.edge.name();
        let accepted = state.edge.accepted();
        for (tenant, _) in mesh.carried.iter().filter(|(_, carried)| carried.edges.contains(name)) {
            let excluded = !accepted.contains(*tenant);
            let subject = Subject::Edge(EdgeExclusion { end: mesh.topology.own(), edge: name.clone() });
            let known = self.tenants.get(tenant).and_then(|state| state.view.of(&subject));
            let was_excluded = known.is_some_and(|known| known.present);
            if excluded == was_excluded {
                continue;
            }
            let seq = match known {
                Some(known) => known.seq + 1,
                None => 1,
            };
            let presence = Presence { incarnation: mesh.topology.incarnation(), seq, present: excluded };
            self.tenants.get_or_create(*tenant).view.update(subject.clone(), presence);
            self.flood(mesh, *tenant, &subject, presence, None);
        }
    }

    /// Returns true if the exclusion's edge may carry the tenant, and the excluding broker is one of its endpoints.
    /// Returns false if the local bundle lacks the edge, or does not allow the tenant on it.
    ///
    /// # Errors
    /// [`RecordError::Origin`] if the edge has other endpoints.
    pub(super) fn check_exclusion(mesh: &Mesh, tenant: TenantKey, of: &EdgeExclusion) -> Result<bool, RecordError> {
        match mesh.topology.ends(&of.edge) {
            Some(ends) if !ends.contains(&of.end) => Err(RecordError::Origin),
            Some(_) => Ok(mesh.carried.get(&tenant).is_some_and(|carried| carried.edges.contains(&of.edge))),
            None => Ok(false),
        }
    }

    /// Forgets the statements of this broker, because it begins another incarnation.
    pub(in super::super) fn forget_own_exclusions(&mut self, own: BrokerIndex) {
        for (_, state) in self.tenants.change_all() {
            state.view.forget(|subject, _| subject.broker() == own);
        }
    }

    /// Drops the statements about edges that a newer bundle no longer allows for their tenant.
    pub(in super::super) fn keep_exclusions(&mut self, carried: &BTreeMap<TenantKey, Carried>) {
        for (key, state) in self.tenants.change_all() {
            let allows = |exclusion: &EdgeExclusion| {
                carried.get(key).is_some_and(|carried| carried.edges.contains(&exclusion.edge))
            };
            state.view.forget(|subject, _| matches!(subject, Subject::Edge(exclusion) if !allows(exclusion)));
        }
    }
}
