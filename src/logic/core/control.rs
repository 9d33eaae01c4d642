//! The broker's control plane, or *control half*. It owns the subscriptions, the filters of remote subscribers
//! (*interest*) and the topology, and publishes immutable routing tables.
//!
//! Everything that changes routing passes through one [`Control`]. [`Control::commit`] publishes the changed tables at
//! once and returns the records for other brokers. Records of a tenant are sent only over edges that may carry it. They
//! are accepted only from origins that can reach this node over the same edge.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::access::bundle::Head;
use crate::count::Drop;
use crate::deny::Deny;
use crate::home::{HomeGroup, push_group};
use crate::keys::TenantKey;
use crate::limits::SUBSCRIPTIONS_ENDED_MAX;
use crate::mesh::edge::{Edge, EdgeKey, TenantSet};
use crate::mesh::interest::presence::Record;
use crate::mesh::interest::stream::{Pull, Update};
use crate::mesh::routes::{BrokerIndex, Brokers};
use crate::mesh::topology::{LinkCrypto, LinkError, LinkMessage, NeighbourMessage, Topology};
use crate::name::{Class, NodeId, QueueGroup};
use crate::policy::{Permit, Read};
use crate::queue::session::{SessionHandle, Subscription};
use crate::tenant::Tenants;
use crate::time::Time;

mod change;
mod deliver_subjects;
mod homes;
mod inboxes;
mod interest;
mod mesh;
mod presence;
mod routing;
mod stream_subjects;
mod subscriptions;
mod tables;

use deliver_subjects::Announcer;
use homes::may_be_site;
use inboxes::Unannounced;
use mesh::{EdgeState, Mesh};
use presence::{PresenceChange, Presences};
use routing::Routing;
use subscriptions::{Announcement, ReachedTenants, SubRecord, Subscriptions};

pub use change::{Narrowed, RefusedSubscription};
pub use interest::{Interests, Message, RoutedControl};
pub use stream_subjects::Subjects;

/// A record to send over an edge, in the tenant's own `ctrl` lane.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outgoing {
    /// The edge.
    pub edge: EdgeKey,
    /// The tenant.
    pub tenant: TenantKey,
    /// Broker that has issued the record.
    pub origin: BrokerIndex,
    /// Incarnation of the origin.
    pub incarnation: u64,
    /// The record.
    pub record: Record,
}

/// Reason for refusing a record of a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RecordError {
    /// The edge is unknown or down.
    #[error("no bridge is up on this edge")]
    EdgeDown,
    /// The tenant is not effective on the edge.
    #[error("the tenant is not allowed on this edge")]
    Tenant,
    /// The origin is this node, or cannot reach it over this edge for this tenant.
    #[error("the origin is not behind this edge")]
    Origin,
    /// The maximum number of brokers already follows the tenant's interest.
    #[error("too many brokers request the interest of this tenant")]
    Full,
}

/// Owner of this node's routing state. It propagates changes between the parts of that state.
#[derive(Debug)]
pub struct Control {
    mesh: Mesh,
    subscriptions: Subscriptions,
    unannounced: Unannounced,
    presence: Presences,
    interest: Interests,
    routing: Routing,
    /// Epoch and version of the bundle in force.
    version: (u64, u64),
    /// Tenants whose paths the current bundle has changed. Their presence lists are sent again to peers that adopt the
    /// bundle later.
    changed_paths: BTreeSet<TenantKey>,
    /// Tenants whose routes have changed since the last call of [`Self::take_rerouted`].
    rerouted: BTreeSet<TenantKey>,
}

impl Control {
    /// Creates the control half of node `own` in this incarnation. Returns `None` if the head does not list the node.
    #[must_use]
    pub fn new(
        own: &NodeId,
        incarnation: u64,
        head: &Head,
        tenants: Arc<Tenants>,
        edges: Vec<Arc<Edge>>,
        crypto: Box<dyn LinkCrypto>,
    ) -> Option<Self> {
        let brokers = Arc::new(Brokers::new(head.nodes.iter().map(|entry| entry.node.clone()), own));
        let mut topology = Topology::new(head, brokers.own()?, incarnation, brokers, crypto);
        for edge in &edges {
            topology.add_own(edge.key(), edge.name(), edge.stated_cost());
        }
        let mut interest = Interests::default();
        interest.begin_incarnation(incarnation);
        let mut control = Self {
            mesh: Mesh::new(topology, tenants, edges),
            subscriptions: Subscriptions::default(),
            unannounced: Unannounced::new(),
            presence: Presences::default(),
            interest,
            routing: Routing::default(),
            version: (head.epoch, head.version),
            changed_paths: BTreeSet::new(),
            rerouted: BTreeSet::new(),
        };
        // A broker whose edges never come up needs routes, too: they carry its own term in a cell.
        control.reroute();
        Some(control)
    }

    /// Returns the fabric's brokers.
    pub const fn brokers(&self) -> &Arc<Brokers> {
        self.mesh.topology.brokers()
    }

    /// Returns the state of the fabric's edges.
    pub const fn topology(&self) -> &Topology {
        &self.mesh.topology
    }

    /// Returns the state of the fabric's edges, for changes.
    pub const fn topology_mut(&mut self) -> &mut Topology {
        &mut self.mesh.topology
    }

    /// Returns the interest of all tenants.
    pub const fn interest(&self) -> &Interests {
        &self.interest
    }

    /// Begins a new incarnation of this node, whose edges must all be down. Other brokers ignore the records of the
    /// previous incarnation. New records are sent as the edges come up.
    pub fn begin_incarnation(&mut self, incarnation: u64, crypto: Box<dyn LinkCrypto>) {
        self.interest.begin_incarnation(incarnation);
        self.mesh.topology.begin_incarnation(incarnation, crypto);
        self.presence.forget_own_exclusions(self.mesh.topology.own());
    }

    /// Certifies this node's link key with its new certificate.
    pub fn certify(&mut self, certifier: &dyn crate::mesh::topology::LinkCertifier) {
        self.mesh.topology.certify(certifier);
    }

    /// Adds a subscription that the policy has permitted. `tag` is the client's identifier for the subscription, if
    /// any. A `local_only` subscription is announced to other brokers only if it is a [reply
    /// inbox](crate::mesh::inboxes).
    ///
    /// # Errors
    /// [`Deny::Limit`] if the session has too many subscriptions, or already uses this `sid`. [`Deny::Memory`] if the
    /// tenant has no memory left.
    pub fn subscribe(
        &mut self,
        session: &Arc<SessionHandle>,
        sid: u32,
        tag: Box<[u8]>,
        permit: Permit<Read>,
        queue: Option<QueueGroup>,
        local_only: bool,
    ) -> Result<(), Deny> {
        let tenants = &self.mesh.tables.tenants;
        // A site stores only the messages that enter there, so no other broker learns the subjects of its streams.
        let is_site_stream_subject = queue.as_ref().and_then(HomeGroup::of).is_some()
            && permit.tenant().is_some_and(|tenant| may_be_site(&self.mesh, tenant.key(), self.mesh.topology.own()));
        let announcement = if !local_only && !is_site_stream_subject {
            Announcement::Interest
        } else if inboxes::is_announced(&permit) {
            Announcement::Inbox
        } else {
            Announcement::None
        };

        let sub = Subscription::new(Arc::clone(session), sid, &permit.object().0, queue, permit.rule().is_observer());
        let reach = ReachedTenants::new(permit.scope(), tenants, announcement);
        let record = self.subscriptions.add(sub.tagged(tag), reach, tenants)?;
        if record.reach.is_announced_for_all_tenants() && self.interest.observe(&record.interest()) {
            self.mesh.topology.announce_observer(true);
        }
        for tenant in record.reach.tenants() {
            self.add_to_tenant(*tenant, &record);
        }
        Ok(())
    }

    /// Adds a subscription to one tenant's table and interest.
    fn add_to_tenant(&mut self, tenant: TenantKey, record: &SubRecord) {
        // A subscription of the push group stands for a deliver subject, and must attract no messages.
        if record.sub.queue() == Some(push_group()) {
            let broker = self.mesh.topology.own();
            let announcer = Announcer::new(broker, may_be_site(&self.mesh, tenant, broker));
            self.mesh.tables.announce_deliver_subject(tenant, record.sub.raw(), announcer);
        } else if let Some(table) = self.mesh.tables.change(tenant) {
            table.add_local(record.sub.raw(), Arc::clone(&record.sub));
        }
        let tables = &mut self.mesh.tables;
        if record.sub.may_listen()
            && let Some(owner) = tables.tenants.by_key(tenant)
        {
            tables.deliver_subjects.subscribe(owner, &record.sub);
            self.interest.add_candidate(&mut self.mesh, &self.presence, tenant);
        }
        if record.reach.is_announced() {
            record.entries().for_each(|entry| self.interest.add(tenant, entry));
            self.presence.add_subscription(&self.mesh, tenant);
            self.announce_stream_subject(tenant, record);
        } else if record.reach.announcement() == Announcement::Inbox {
            self.add_inbox(tenant, record);
        }
    }

    /// Prompts other brokers to request the subjects of the local streams, if `record` has changed these subjects.
    fn announce_stream_subject(&mut self, tenant: TenantKey, record: &SubRecord) {
        if record.sub.queue().and_then(HomeGroup::of).is_some() {
            self.presence.announce_again(&self.mesh, tenant);
        }
    }

    /// Removes a subscription, at once or after a total of `max` deliveries. An unknown `sid` is ignored.
    pub fn unsubscribe(&mut self, session: u64, sid: u32, max: Option<u64>) {
        let Some(record) = self.subscriptions.find(session, sid) else { return };
        // `set_max` returns true if the maximum has already been reached.
        let stays = max.is_some_and(|max| !record.sub.set_max(max));
        if stays {
            // Cached matches depend on the maximum, so the tables need a new generation.
            for tenant in record.reach.tenants() {
                let _ = self.mesh.tables.change(*tenant);
            }
        } else if let Some(record) = self.subscriptions.remove(session, sid) {
            if record.sub.has_reached_max() {
                record.sub.session().end(Arc::clone(&record.sub));
            }
            self.forget(&record);
        }
    }

    /// Removes up to [`SUBSCRIPTIONS_ENDED_MAX`] subscriptions of a closed session. Returns true if none is left;
    /// otherwise the caller must call again.
    #[must_use]
    pub fn close_session(&mut self, session: u64) -> bool {
        self.interest.stop_publishing(session, self.mesh.now);
        for _ in 0..SUBSCRIPTIONS_ENDED_MAX {
            let Some(record) = self.subscriptions.pop(session) else { break };
            self.forget(&record);
        }
        !self.subscriptions.has(session)
    }

    /// Removes a subscription from the tables and the interest of all its tenants.
    fn forget(&mut self, record: &SubRecord) {
        for tenant in record.reach.tenants() {
            self.remove_from_tenant(*tenant, record);
        }
        if record.reach.is_announced_for_all_tenants() && self.interest.stop_observing(&record.interest()) {
            self.mesh.topology.announce_observer(false);
        }
    }

    /// Removes a subscription from one tenant's table and interest.
    fn remove_from_tenant(&mut self, tenant: TenantKey, record: &SubRecord) {
        let tables = &mut self.mesh.tables;
        if record.sub.queue() == Some(push_group()) {
            tables.deliver_subjects.withdraw(tenant, record.sub.raw(), self.mesh.topology.own());
        } else if let Some(table) = tables.change(tenant) {
            table.remove_local(record.sub.raw(), record.sub.session().id(), record.sub.sid());
        }
        if record.sub.may_listen() {
            tables.deliver_subjects.unsubscribe(tenant, &record.sub);
            self.interest.remove_candidate(tenant);
        }
        if record.reach.is_announced() {
            record.entries().for_each(|entry| self.interest.remove(tenant, entry));
            self.announce_stream_subject(tenant, record);
            self.presence.remove_subscription(&self.mesh, tenant);
        } else if record.reach.announcement() == Announcement::Inbox {
            self.remove_inbox(tenant, record);
        }
    }

    /// Returns the subscriptions of a session, by number.
    pub fn subscriptions_of(&self, session: u64) -> impl Iterator<Item = &Arc<Subscription>> {
        self.subscriptions.of_session(session)
    }

    /// Returns the number of subscriptions of all sessions.
    pub fn subscription_count(&self) -> usize {
        self.subscriptions.len()
    }

    /// Records that a bridge is up on `edge` and may carry the tenants in `effective`.
    ///
    /// Returns the number of tenants with full presence lists to send. The caller sends this number to the peer, so
    /// that the peer can detect when it has received all lists.
    pub fn edge_up(&mut self, edge: EdgeKey, effective: TenantSet, peer_incarnation: u64) -> u32 {
        let Some(handle) = self.mesh.edges.get(&edge).map(|state| Arc::clone(&state.edge)) else { return 0 };
        let effective = self.mesh.allowed(&handle, &effective);
        let Some(state) = self.mesh.edges.get_mut(&edge) else { return 0 };
        state.edge.set_effective(effective.clone(), true);
        state.reset(true);
        state.peer_incarnation = peer_incarnation;
        // With a connection for each tenant, lists arrive one by one or not at all. So each is awaited separately.
        let pace = state.edge.pace();
        let is_dedicated = state.edge.is_dedicated();
        if is_dedicated {
            state.is_complete = true;
            state.awaited = effective.iter().collect();
        }

        // Drops changes for the previous bridge. They are part of the full lists.
        self.presence.drop_queued(edge, None);
        self.mesh.topology.set_pace(edge, pace);
        self.mesh.topology.edge_up(edge);
        self.reroute();
        self.presence.announce_exclusions(&self.mesh, edge);
        // Drops the records that were queued in the meantime, because the full lists contain them, too.
        self.presence.drop_queued(edge, None);
        if let Some(peer) = self.brokers().index(handle.peer()) {
            self.note_incarnation(peer);
        }

        let mut lists = 0;
        for tenant in effective.iter() {
            if self.presence.send_lists(&self.mesh, edge, tenant, is_dedicated) {
                lists += 1;
            }
        }
        lists
    }

    /// Records that the bridge of `edge` has closed.
    pub fn edge_down(&mut self, edge: EdgeKey) {
        let Some(state) = self.mesh.edges.get_mut(&edge) else { return };
        state.edge.set_effective(TenantSet::default(), false);
        state.reset(false);
        let peer = self.mesh.topology.brokers().index(state.edge.peer());
        self.presence.drop_queued(edge, None);
        self.mesh.topology.edge_down(edge);
        if let Some(peer) = peer
            && self.mesh.topology.incarnation_of(peer) == 0
        {
            // The incarnation was known from the bridge only.
            self.note_incarnation(peer);
        }
        self.reroute();
    }

    /// Notes the number of full lists that the peer of `edge` will send.
    pub fn edge_ready(&mut self, edge: EdgeKey, lists: u32) {
        if let Some(state) = self.mesh.edges.get_mut(&edge) {
            state.expected_lists = Some(lists);
        }
        self.refresh_followed();
    }

    /// Ends the startup grace period in which edges are expected to come up. From now on, a tenant's view can be
    /// complete without the edges that are down.
    pub fn end_startup(&mut self) {
        if !self.mesh.is_grace_over {
            self.mesh.is_grace_over = true;
            self.refresh_followed();
        }
    }

    /// Processes a message from the control stream of an edge.
    ///
    /// # Errors
    /// The reason for refusing.
    pub fn on_link_message(&mut self, edge: EdgeKey, message: LinkMessage) -> Result<(), LinkError> {
        if let LinkMessage::Neighbour(NeighbourMessage::Presence { root }) = message {
            self.presence.on_edge_digest(&mut self.mesh, edge, root);
            return Ok(());
        }
        self.mesh.topology.on_message(edge, message)
    }

    /// Processes a record that arrived over `edge` in a lane of `tenant`.
    ///
    /// # Errors
    /// The reason for refusing. Nothing has changed in that case.
    pub fn on_record(
        &mut self,
        edge: EdgeKey,
        tenant: TenantKey,
        origin: BrokerIndex,
        incarnation: u64,
        record: Record,
    ) -> Result<(), RecordError> {
        let is_end = matches!(record, Record::End { .. });
        let has_all = |mesh: &Mesh| mesh.live(edge).is_some_and(EdgeState::has_all_lists);
        let had_all = has_all(&self.mesh);
        let changes = self.presence.on_record(&mut self.mesh, edge, tenant, origin, incarnation, record)?;
        self.on_presence_changes(changes);
        // The peer's last list also completes the view of all tenants for which the peer has sent no list.
        if has_all(&self.mesh) != had_all {
            self.refresh_followed();
        } else if is_end && self.interest.is_following(tenant) {
            self.interest.refresh(&mut self.mesh, &self.presence, tenant);
        }
        Ok(())
    }

    /// Sends the full list of `tenant` over `edge` again, after outgoing records were lost.
    pub fn resend(&mut self, edge: EdgeKey, tenant: TenantKey) {
        self.presence.send_lists(&self.mesh, edge, tenant, true);
    }

    /// Returns the digest of the known presence of all tenants that an edge carries.
    #[must_use]
    pub fn presence_root(&self, edge: EdgeKey) -> u64 {
        self.presence.root(&self.mesh, edge)
    }

    /// Returns the other brokers that are known to have subscribers of `tenant`, in order.
    #[must_use]
    pub fn present(&self, tenant: TenantKey) -> Vec<BrokerIndex> {
        self.presence.present(tenant)
    }

    /// Returns the brokers with a new incarnation since the last call, and that incarnation.
    pub fn take_incarnations(&mut self) -> Vec<(BrokerIndex, u64)> {
        self.presence.take_incarnations()
    }

    /// Updates incarnations after link keys were added or removed.
    fn note_incarnations(&mut self) {
        for broker in self.mesh.topology.take_rekeyed() {
            self.note_incarnation(broker);
        }
    }

    fn note_incarnation(&mut self, broker: BrokerIndex) {
        if let Some(moved) = self.presence.note_incarnation(&self.mesh, broker) {
            self.interest.end_incarnation(&mut self.mesh, &self.presence, broker);
            self.on_presence_changes(moved);
        }
    }

    /// Updates the followed interest after the presence of brokers has changed.
    fn on_presence_changes(&mut self, changes: impl IntoIterator<Item = PresenceChange>) {
        for change in changes {
            self.interest.on_presence_change(&mut self.mesh, &self.presence, change);
        }
    }

    fn refresh_followed(&mut self) {
        self.interest.refresh_followed(&mut self.mesh, &self.presence);
    }

    /// Registers a session as a publisher for `tenant`, until the session is closed.
    pub fn publish_from(&mut self, session: u64, tenant: TenantKey) {
        self.interest.publish_from(&mut self.mesh, &self.presence, session, tenant);
    }

    /// Returns true if publishers of `tenant` need not wait: the interest of all reachable brokers is known, or the
    /// maximum wait is over. Publishers never wait for edges that are down.
    #[must_use]
    pub fn is_ready(&self, tenant: TenantKey) -> bool {
        self.interest.is_ready(&self.mesh, tenant)
    }

    /// Returns true if all reachable brokers with publishers of `tenant` have received the subjects of the local
    /// streams, or if the deadline `until` has passed.
    #[must_use]
    pub fn is_home_known(&self, tenant: TenantKey, until: Time) -> bool {
        self.mesh.now >= until || self.interest.is_home_known(&self.mesh, tenant)
    }

    /// Sets [`crate::table::Table::is_unopened`]. While it is true, this broker sends no interest, so other brokers
    /// forward every message to it.
    pub fn set_unopened(&mut self, tenant: TenantKey, is_unopened: bool) {
        self.mesh.tables.set_unopened(tenant, is_unopened);
        self.interest.resume(tenant);
    }

    /// Sets [`crate::table::Match::has_lost_streams`] for all names of a tenant.
    pub fn set_lost_streams(&mut self, tenant: TenantKey, has_lost_streams: bool) {
        self.mesh.tables.set_lost_streams(tenant, has_lost_streams);
    }

    /// Processes another broker's request for the local interest. Ignores the request if that broker's incarnation is
    /// not known yet; the broker will retry.
    ///
    /// # Errors
    /// [`RecordError::Origin`] if the request names this broker. [`RecordError::Full`] if there are too many followers.
    pub fn pull(
        &mut self,
        tenant: TenantKey,
        puller: BrokerIndex,
        incarnation: u64,
        pull: Pull,
    ) -> Result<(), RecordError> {
        if puller == self.mesh.topology.own() {
            return Err(RecordError::Origin);
        }
        if incarnation != self.presence.incarnation_of(puller) {
            return Ok(());
        }
        self.interest.pull(&self.mesh, tenant, puller, pull)
    }

    /// Processes an interest update from another broker. Ignores updates that this node has not requested.
    pub fn update(&mut self, tenant: TenantKey, origin: BrokerIndex, incarnation: u64, update: Update) {
        if incarnation == self.presence.incarnation_of(origin) {
            self.interest.update(&mut self.mesh, &self.presence, tenant, origin, update);
        }
    }

    /// Notes that another broker, which has a store of `tenant`, has closed its sessions and is about to stop.
    pub fn note_stop(&mut self, tenant: TenantKey, store: BrokerIndex, incarnation: u64) {
        if incarnation == self.presence.incarnation_of(store) {
            self.interest.note_stop(&self.mesh, tenant, store, incarnation);
        }
    }

    /// Advances the clock.
    pub fn advance_clock(&mut self, now: Time) {
        self.mesh.now = self.mesh.now.max(now);
    }

    /// Advances the clock and does all work that is due.
    pub fn tick(&mut self, now: Time) {
        self.advance_clock(now);
        self.presence.announce_unsubscribed(&self.mesh);
        let rerouted = self.routing.expire_missing_brokers(&mut self.mesh);
        self.on_rerouted(rerouted);
        self.presence.compare(&mut self.mesh);
        self.announce_due_inboxes();
        self.interest.tick(&mut self.mesh, &self.presence);
    }

    /// Computes new routes if the topology has changed since the last call. Tenants with unchanged routes keep their
    /// tables. [`Self::commit`] calls this first.
    pub fn follow_topology(&mut self) {
        if self.mesh.topology.take_observers_changed() {
            self.refresh_followed();
        }
        if self.mesh.topology.take_changed() {
            self.note_incarnations();
            let rerouted = self.routing.recompute(&mut self.mesh);
            self.on_rerouted(rerouted);
        }
        let changed_exclusions = self.presence.take_exclusions_changed();
        let rerouted = self.routing.reassign(&mut self.mesh, &self.presence, changed_exclusions);
        self.on_rerouted(rerouted);
    }

    /// Computes the routes of all tenants, after an edge of this node has changed its state or its tenants.
    fn reroute(&mut self) {
        // All routes are computed below, so `follow_topology` need not see these changes again.
        self.mesh.topology.take_changed();
        self.note_incarnations();
        self.presence.take_exclusions_changed();
        let rerouted = self.routing.renew(&mut self.mesh, &self.presence);
        self.on_rerouted(rerouted);
        self.refresh_followed();
    }

    fn on_rerouted(&mut self, tenants: Vec<TenantKey>) {
        for tenant in tenants {
            self.interest.on_rerouted(&mut self.mesh, &self.presence, tenant);
            self.rerouted.insert(tenant);
        }
    }

    /// Returns the tenants whose routes have changed since the last call.
    pub fn take_rerouted(&mut self) -> Vec<TenantKey> {
        std::mem::take(&mut self.rerouted).into_iter().collect()
    }

    /// Counts a drop for a tenant and class.
    pub fn count_drop(&self, tenant: TenantKey, class: Class, reason: Drop) {
        self.mesh.tables.count_drop(tenant, class, reason);
    }

    /// Publishes all changed tables, and returns the records to send.
    pub fn commit(&mut self) -> Vec<Outgoing> {
        self.follow_topology();
        self.mesh.tables.publish();
        self.presence.take_outgoing()
    }

    /// Returns true if the tables still have entries of replaced or withdrawn (*void*) interest lists. The next
    /// [`Self::commit`] is then due at once.
    pub fn has_void(&self) -> bool {
        self.mesh.tables.has_void()
    }

    /// Returns the messages for brokers of the mesh. Call this after the tables are published.
    pub fn take_routed(&mut self) -> Vec<RoutedControl> {
        self.interest.take_routed(&mut self.mesh, &self.presence)
    }

    /// Returns true if no request, response or acknowledgement is outstanding.
    pub fn is_quiet(&self) -> bool {
        self.presence.is_quiet() && self.interest.is_quiet() && self.unannounced.is_empty()
    }
}

#[cfg(test)]
mod tests;
