//! Exchanges *presence* with neighbouring brokers: for each tenant, which brokers have subscribers, and which
//! connections between brokers exclude the tenant. The records travel in the tenant's own queues (*lanes*).

use std::collections::{BTreeMap, BTreeSet};

use super::mesh::Mesh;
use super::{Outgoing, RecordError};
use crate::keys::TenantKey;
use crate::limits::{PRESENCE_END_MS, PRESENCE_REPEAT_MS};
use crate::mesh::edge::EdgeKey;
use crate::mesh::interest::presence::{EdgeExclusion, Presence, Record, Subject, View};
use crate::mesh::routes::BrokerIndex;
use crate::name::Label;
use crate::time::{Time, Timers};

mod compare;
mod edge_exclusions;
mod incarnations;

/// Returns the record for a statement.
fn to_record(subject: &Subject, Presence { seq, present, .. }: Presence) -> Record {
    match subject {
        Subject::Subscribers(_) => Record::Presence { seq, present },
        Subject::Edge(exclusion) => Record::Exclusion { edge: exclusion.edge.clone(), seq, excluded: present },
    }
}

/// Presence of one tenant.
#[derive(Debug, Default)]
struct TenantPresence {
    /// Number of announced subscriptions here.
    subscription_count: usize,
    /// Sequence number of this broker's last statement; zero before the first one.
    seq: u64,
    /// True if this broker has announced that it has subscribers.
    is_announced: bool,
    /// Time of the last statement of this broker.
    announced_at: Time,
    /// Statements of other brokers, and this broker's statements about its edges.
    view: View,
    /// Early statements. Each names an incarnation that its broker is not yet known to be in. Only the last one about
    /// each subject is kept, with the edge over which it arrived. The bundle limits the number of subjects.
    early: BTreeMap<Subject, (EdgeKey, Presence)>,
}

impl TenantPresence {
    /// Returns the last statement of this broker.
    const fn own(&self, incarnation: u64) -> Presence {
        Presence { incarnation, seq: self.seq, present: self.is_announced }
    }

    /// Returns the last statements of all brokers. `own` and `incarnation` identify the local broker.
    fn statements(&self, own: BrokerIndex, incarnation: u64) -> impl Iterator<Item = (Subject, Presence)> {
        let local = if self.seq > 0 { Some((Subject::Subscribers(own), self.own(incarnation))) } else { None };
        self.view.iter().chain(local)
    }
}

/// Change of a broker's presence record for a tenant: a newer record has arrived, or the known one has become void.
#[derive(Clone, Copy, Debug)]
pub(super) struct PresenceChange {
    pub(super) tenant: TenantKey,
    pub(super) origin: BrokerIndex,
}

/// Presence of all tenants, and the records about it that are to be sent.
#[derive(Debug, Default)]
pub(super) struct Presences {
    tenants: compare::TrackedPresences,
    /// Incarnations of other brokers.
    incarnations: BTreeMap<BrokerIndex, u64>,
    /// Brokers whose incarnation has changed since the last call of [`Self::take_incarnations`].
    incarnations_changed: BTreeSet<BrokerIndex>,
    /// Tenants that have lost their last local subscriber, each with the time at which the loss is announced.
    pending_withdrawals: Timers<TenantKey>,
    /// Tenants whose excluded edges have changed since the last call of [`Self::take_exclusions_changed`].
    exclusions_changed: BTreeSet<TenantKey>,
    outgoing: Vec<Outgoing>,
    /// Time of the last comparison with the neighbours.
    compared_at: Time,
}

impl Presences {
    /// Adds one announced subscription here.
    pub(super) fn add_subscription(&mut self, mesh: &Mesh, tenant: TenantKey) {
        let state = self.tenants.get_or_create(tenant);
        state.subscription_count += 1;
        if !state.is_announced {
            self.announce(mesh, tenant, true);
        }
    }

    /// Removes one announced subscription here.
    pub(super) fn remove_subscription(&mut self, mesh: &Mesh, tenant: TenantKey) {
        let Some(state) = self.tenants.change(tenant) else { return };
        state.subscription_count = state.subscription_count.saturating_sub(1);
        if state.subscription_count == 0 {
            self.pending_withdrawals.set(tenant, Some(mesh.now.plus_millis(PRESENCE_END_MS)));
        }
    }

    /// Announces again that the tenant has subscribers here, unless this was announced a short time ago.
    pub(super) fn announce_again(&mut self, mesh: &Mesh, tenant: TenantKey) {
        if let Some(state) = self.tenants.get(&tenant)
            && state.is_announced
            && mesh.now >= state.announced_at.plus_millis(PRESENCE_REPEAT_MS)
        {
            self.announce(mesh, tenant, true);
        }
    }

    /// Returns true if another broker is known to have subscribers of a tenant.
    pub(super) fn is_present(&self, tenant: TenantKey, broker: BrokerIndex) -> bool {
        let statement = self.tenants.get(&tenant).and_then(|state| state.view.of(&Subject::Subscribers(broker)));
        statement.is_some_and(|statement| statement.present)
    }

    /// Announces to all brokers of the tenant's mesh whether it has subscribers here.
    fn announce(&mut self, mesh: &Mesh, tenant: TenantKey, is_present: bool) {
        let Some(state) = self.tenants.change(tenant) else { return };
        state.is_announced = is_present;
        state.announced_at = mesh.now;
        state.seq += 1;
        let presence = state.own(mesh.topology.incarnation());
        self.flood(mesh, tenant, &Subject::Subscribers(mesh.topology.own()), presence, None);
    }

    /// Withdraws the presence of tenants that have had no subscriber for [`PRESENCE_END_MS`]. Because of the delay, a
    /// subscriber that soon reconnects causes no traffic.
    pub(super) fn announce_unsubscribed(&mut self, mesh: &Mesh) {
        while let Some(tenant) = self.pending_withdrawals.pop(mesh.now) {
            if self.tenants.get(&tenant).is_some_and(|state| state.subscription_count == 0 && state.is_announced) {
                self.announce(mesh, tenant, false);
            }
        }
    }

    /// Returns true if no withdrawal of presence is pending.
    pub(super) fn is_quiet(&self) -> bool {
        self.pending_withdrawals.first().is_none()
    }

    /// Returns the other brokers that are known to have subscribers of a tenant, sorted by index.
    pub(super) fn present(&self, tenant: TenantKey) -> Vec<BrokerIndex> {
        let present = self.tenants.get(&tenant).into_iter().flat_map(|state| state.view.present());
        present.filter(|subject| matches!(subject, Subject::Subscribers(_))).map(|subject| subject.broker()).collect()
    }

    /// Returns the excluded edges of a tenant.
    pub(super) fn excluded(&self, tenant: TenantKey) -> impl Iterator<Item = Label> {
        let present = self.tenants.get(&tenant).into_iter().flat_map(|state| state.view.present());
        present.filter_map(|subject| match subject {
            Subject::Edge(exclusion) => Some(exclusion.edge.clone()),
            Subject::Subscribers(_) => None,
        })
    }

    /// Returns the tenants whose excluded edges have changed since the last call.
    pub(super) fn take_exclusions_changed(&mut self) -> BTreeSet<TenantKey> {
        std::mem::take(&mut self.exclusions_changed)
    }

    /// Returns the records to send.
    pub(super) fn take_outgoing(&mut self) -> Vec<Outgoing> {
        std::mem::take(&mut self.outgoing)
    }

    /// Forgets a tenant that has left the bundle. Its sequence number is kept, in case the tenant is added again during
    /// this incarnation.
    pub(super) fn forget_tenant(&mut self, tenant: TenantKey) {
        if let Some(state) = self.tenants.change(tenant) {
            *state = TenantPresence { seq: state.seq, ..TenantPresence::default() };
        }
        self.outgoing.retain(|record| record.tenant != tenant);
    }

    /// Sends a statement over every edge that allows the tenant, except `from`, the edge on which it arrived.
    fn flood(&mut self, mesh: &Mesh, tenant: TenantKey, subject: &Subject, presence: Presence, from: Option<EdgeKey>) {
        for state in mesh.edges.values() {
            if state.is_up && Some(state.edge.key()) != from && state.edge.may_send(tenant) {
                self.send(mesh, state.edge.key(), tenant, subject, presence);
            }
        }
    }

    /// Sends a statement over one edge. Skips it if the statement's origin is reachable only through this edge, because
    /// the brokers on that side already have the statement, and would refuse it.
    fn send(&mut self, mesh: &Mesh, edge: EdgeKey, tenant: TenantKey, subject: &Subject, presence: Presence) {
        let origin = subject.broker();
        if origin == mesh.topology.own() || mesh.tables.routes(tenant).may_announce(edge, origin) {
            let record = to_record(subject, presence);
            self.outgoing.push(Outgoing { edge, tenant, origin, incarnation: presence.incarnation, record });
        }
    }

    /// Sends a record that the neighbour does not forward.
    fn send_to_neighbour(&mut self, mesh: &Mesh, edge: EdgeKey, tenant: TenantKey, record: Record) {
        let origin = mesh.topology.own();
        let incarnation = mesh.topology.incarnation();
        self.outgoing.push(Outgoing { edge, tenant, origin, incarnation, record });
    }

    /// Sends all known statements of a tenant over an edge. Returns false and sends nothing if there are none and the
    /// peer does not wait for them.
    pub(super) fn send_lists(&mut self, mesh: &Mesh, edge: EdgeKey, tenant: TenantKey, awaited: bool) -> bool {
        let own = mesh.topology.own();
        let incarnation = mesh.topology.incarnation();
        let state = self.tenants.get(&tenant);
        let known: Vec<_> = state.into_iter().flat_map(|state| state.statements(own, incarnation)).collect();
        if known.is_empty() && !awaited {
            return false;
        }
        let before = self.outgoing.len();
        for (subject, presence) in known {
            self.send(mesh, edge, tenant, &subject, presence);
        }
        let sent = u32::try_from(self.outgoing.len() - before).unwrap_or(u32::MAX);
        self.send_to_neighbour(mesh, edge, tenant, Record::End { sent });
        true
    }

    /// Drops the queued records for an edge: all of them if its bridge has closed, or those of a `tenant` that the edge
    /// no longer carries.
    pub(super) fn drop_queued(&mut self, edge: EdgeKey, tenant: Option<TenantKey>) {
        self.outgoing.retain(|record| record.edge != edge || tenant.is_some_and(|tenant| record.tenant != tenant));
    }

    /// Processes a record that arrived over an edge in a lane of the tenant.
    ///
    /// # Errors
    /// The reason for refusing the record. Nothing has changed in that case.
    pub(super) fn on_record(
        &mut self,
        mesh: &mut Mesh,
        edge: EdgeKey,
        tenant: TenantKey,
        origin: BrokerIndex,
        incarnation: u64,
        record: Record,
    ) -> Result<Option<PresenceChange>, RecordError> {
        let state = mesh.live(edge).ok_or(RecordError::EdgeDown)?;
        if !state.edge.may_receive(tenant) {
            return Err(RecordError::Tenant);
        }
        if origin == mesh.topology.own() || !mesh.tables.routes(tenant).is_behind(edge, origin) {
            return Err(RecordError::Origin);
        }
        let (subject, seq, present) = match record {
            Record::Presence { seq, present } => (Subject::Subscribers(origin), seq, present),
            Record::Exclusion { edge, seq, excluded } => {
                (Subject::Edge(EdgeExclusion { end: origin, edge }), seq, excluded)
            }
            Record::Sum { digest } => {
                self.on_tenant_digest(mesh, edge, tenant, digest);
                return Ok(None);
            }
            Record::End { .. } => {
                if let Some(state) = mesh.edges.get_mut(&edge) {
                    state.finished.insert(tenant);
                    state.awaited.remove(&tenant);
                }
                return Ok(None);
            }
        };
        self.receive(mesh, edge, tenant, subject, Presence { incarnation, seq, present })
    }
}
