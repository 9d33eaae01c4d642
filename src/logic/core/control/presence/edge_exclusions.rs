//! Announces the *edges* (connections between brokers) that a tenant cannot use although the signed rules allow it,
//! because the configuration of one end excludes the tenant.
//!
//! Bundle and link state do not contain this. So the end announces it in the tenant's own lanes, and every broker of
//! the tenant's mesh removes the edge from the tenant's routes. The statements are kept and sent like presence. A
//! broker ignores statements about its own end.

use std::collections::BTreeMap;

use super::super::RecordError;
use super::super::mesh::{Carried, Mesh};
use super::Presences;
use crate::keys::TenantKey;
use crate::mesh::edge::EdgeKey;
use crate::mesh::interest::presence::{EdgeExclusion, Presence, Subject};
use crate::mesh::routes::BrokerIndex;

impl Presences {
    /// Announces the tenants for which this end excludes an edge, if that has changed since the last statement.
    pub(in super::super) fn announce_exclusions(&mut self, mesh: &Mesh, edge: EdgeKey) {
        let Some(state) = mesh.live(edge) else { return };
        let name = state.edge.name();
        let accepted = state.edge.accepted();
        for (tenant, _) in mesh.carried.iter().filter(|(_, carried)| carried.edges.contains(name)) {
            let excluded = !accepted.contains(*tenant);
            let subject = Subject::Edge(EdgeExclusion { end: mesh.topology.own(), edge: name.clone() });
            let known = self.tenants.get(tenant).and_then(|state| state.view.of(&subject));
            if known.map_or(!excluded, |known| known.present == excluded) {
                continue;
            }
            let seq = known.map_or(1, |known| known.seq + 1);
            let presence = Presence { incarnation: mesh.topology.incarnation(), seq, present: excluded };
            self.tenants.open(*tenant).view.update(subject.clone(), presence);
            self.flood(mesh, *tenant, &subject, presence, None);
        }
    }

    /// Returns true if an edge may carry a tenant and has the named end. Returns false if the bundle here lacks the
    /// edge, or does not allow the tenant on it.
    ///
    /// # Errors
    /// [`RecordError::Origin`] if the edge has other ends.
    pub(super) fn is_end(mesh: &Mesh, tenant: TenantKey, of: &EdgeExclusion) -> Result<bool, RecordError> {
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

    /// Keeps the statements about edges that a newer bundle allows.
    pub(in super::super) fn keep_exclusions(&mut self, carried: &BTreeMap<TenantKey, Carried>) {
        for (key, state) in self.tenants.change_all() {
            let allows = |exclusion: &EdgeExclusion| {
                carried.get(key).is_some_and(|carried| carried.edges.contains(&exclusion.edge))
            };
            state.view.forget(|subject, _| matches!(subject, Subject::Edge(exclusion) if !allows(exclusion)));
        }
    }
}
