//! Checks records about other brokers' subscribers against these brokers' *incarnations*, numbers that grow with every
//! start. Records of earlier incarnations are discarded.
//!
//! A broker signs its incarnation with its link key, and sends it to its neighbours when a bridge comes up. Statements
//! in the lanes of a tenant are not signed, so a broker on the path could name another incarnation. A statement
//! therefore counts only for the known incarnation of its broker. Lanes are often faster than link keys, so statements
//! for other incarnations are kept until the key arrives.

use super::super::RecordError;
use super::super::mesh::Mesh;
use super::{PresenceChange, Presences};
use crate::keys::TenantKey;
use crate::mesh::edge::EdgeKey;
use crate::mesh::interest::presence::{Freshness, Presence, Subject};
use crate::mesh::routes::BrokerIndex;

impl Presences {
    /// Returns the incarnation of another broker; zero if none is known.
    pub(in super::super) fn incarnation_of(&self, broker: BrokerIndex) -> u64 {
        self.incarnations.get(&broker).copied().unwrap_or(0)
    }

    /// Returns the brokers whose incarnation has changed since the last call, each with its current incarnation.
    pub(in super::super) fn take_incarnations(&mut self) -> Vec<(BrokerIndex, u64)> {
        let changed = std::mem::take(&mut self.incarnations_changed).into_iter();
        changed.map(|broker| (broker, self.incarnation_of(broker))).collect()
    }

    /// Records a broker's current incarnation. Returns `None` if it is unchanged. Otherwise, the statements of the
    /// previous incarnation become void, and the result lists every tenant for which the broker's presence has changed.
    pub(in super::super) fn note_incarnation(
        &mut self,
        mesh: &Mesh,
        broker: BrokerIndex,
    ) -> Option<Vec<PresenceChange>> {
        let incarnation = mesh.incarnation_of(broker);
        let before = self.incarnations.insert(broker, incarnation).unwrap_or(0);
        if incarnation == before {
            return None;
        }
        self.incarnations_changed.insert(broker);
        let tenants: Vec<_> = self.tenants.keys().copied().collect();
        let newer_incarnation = if incarnation > before { Some(incarnation) } else { None };
        let mut changes = Vec::new();
        for tenant in tenants {
            changes.extend(self.end_incarnation(tenant, broker, newer_incarnation));
            changes.extend(self.process_early(mesh, tenant, broker, incarnation));
        }
        Some(changes)
    }

    /// Forgets a broker's statements from before the incarnation `newer`. `None` means that the known incarnation has
    /// decreased, because it was wrong or the broker's key is unknown. All the broker's statements are then forgotten.
    fn end_incarnation(
        &mut self,
        tenant: TenantKey,
        origin: BrokerIndex,
        newer: Option<u64>,
    ) -> Option<PresenceChange> {
        let state = self.tenants.change(tenant)?;
        let ended = match newer {
            Some(newer) => state.view.begin_incarnation(origin, newer),
            None => state.view.forget(|subject, _| subject.broker() == origin),
        };
        if ended.iter().any(|subject| matches!(subject, Subject::Edge(_))) {
            self.exclusions_changed.insert(tenant);
        }
        if ended.contains(&Subject::Subscribers(origin)) { Some(PresenceChange { tenant, origin }) } else { None }
    }

    /// Processes a statement from the lanes of a tenant. Defers the statement if its incarnation is not the known
    /// incarnation of its broker.
    ///
    /// # Errors
    /// [`RecordError::Origin`] if the broker is not an endpoint of the named edge.
    pub(super) fn receive(
        &mut self,
        mesh: &Mesh,
        edge: EdgeKey,
        tenant: TenantKey,
        subject: Subject,
        presence: Presence,
    ) -> Result<Option<PresenceChange>, RecordError> {
        if let Subject::Edge(exclusion) = &subject
            && !Self::check_exclusion(mesh, tenant, exclusion)?
        {
            return Ok(None);
        }
        if presence.incarnation != self.incarnation_of(subject.broker()) {
            self.tenants.get_or_create(tenant).early.insert(subject, (edge, presence));
            return Ok(None);
        }
        let state = self.tenants.get_or_create(tenant);
        let before = state.view.of(&subject);
        match state.view.update(subject.clone(), presence) {
            Freshness::New => self.flood(mesh, tenant, &subject, presence, Some(edge)),
            Freshness::Repeat => return Ok(None),
            // The neighbour is behind, so it gets the newer statement.
            Freshness::Stale(known) => {
                self.send(mesh, edge, tenant, &subject, known);
                return Ok(None);
            }
        }
        if let Subject::Subscribers(origin) = subject {
            return Ok(Some(PresenceChange { tenant, origin }));
        }
        if before.is_some_and(|before| before.present) != presence.present {
            self.exclusions_changed.insert(tenant);
        }
        Ok(None)
    }

    /// Processes the early statements of a broker, once its incarnation is known.
    fn process_early(
        &mut self,
        mesh: &Mesh,
        tenant: TenantKey,
        broker: BrokerIndex,
        incarnation: u64,
    ) -> Option<PresenceChange> {
        // Keep the statements of later incarnations, drop those of earlier ones, and take out the current ones.
        let mut of_incarnation = Vec::new();
        self.tenants.change(tenant)?.early.retain(|subject, (edge, presence)| {
            if subject.broker() != broker || presence.incarnation > incarnation {
                return true;
            }
            if presence.incarnation == incarnation {
                of_incarnation.push((subject.clone(), *edge, *presence));
            }
            false
        });
        // The statements were validated on arrival. At most one of them is about subscribers.
        let mut change = None;
        for (subject, edge, presence) in of_incarnation {
            if let Ok(Some(received)) = self.receive(mesh, edge, tenant, subject, presence) {
                change = Some(received);
            }
        }
        change
    }
}
