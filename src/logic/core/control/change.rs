//! Updates the routing state of a running broker when a newer bundle arrives, or when an *edge* (a connection to
//! another broker) may carry other tenants.
//!
//! Removed permissions are revoked in the same commit: afterwards nothing is routed, sent or accepted under the older
//! bundle. New permissions take effect edge by edge, when both ends have agreed. Unchanged tenants keep their lanes and
//! tables.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::mesh::{Carried, EdgeState, carried_edges};
use super::{Control, SubRecord};
use crate::access::bundle::Head;
use crate::deny::Deny;
use crate::keys::TenantKey;
use crate::mesh::edge::{Edge, EdgeKey, TenantSet};
use crate::mesh::routes::Brokers;
use crate::policy::Policy;
use crate::queue::session::SessionHandle;
use crate::time::Time;

/// Subscription that was removed because the newer policy refuses it.
#[derive(Debug)]
pub struct RefusedSubscription {
    /// The session.
    pub session: Arc<SessionHandle>,
    /// The client's number for the subscription.
    pub sid: u32,
    /// The subscription's filter.
    pub filter: String,
    /// Reason for refusing.
    pub reason: Deny,
}

/// Tenant that an edge no longer carries. Its queued messages for this edge must be dropped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Narrowed {
    /// The edge.
    pub edge: EdgeKey,
    /// The tenant.
    pub tenant: TenantKey,
}

impl Control {
    /// Adopts a newer bundle: its head, its brokers and tenants, and this node's current edges. `policy` has the same
    /// tenants. Every live edge is narrowed to the tenants that the bundle allows. Policy checks existing subscriptions
    /// again. Sessions get their tenant's new class weights.
    pub fn renew(
        &mut self,
        head: &Head,
        brokers: Arc<Brokers>,
        edges: Vec<Arc<Edge>>,
        policy: &Policy,
        now: Time,
    ) -> (Vec<RefusedSubscription>, Vec<Narrowed>) {
        self.adopt_carried(head, policy);
        self.mesh.topology.renew(head, brokers);
        let previous_tenants = std::mem::replace(&mut self.mesh.tables.tenants, Arc::clone(policy.tenants()));

        let mut narrowed = self.replace_edges(edges);
        let keys: Vec<_> = self.mesh.edges.keys().copied().collect();
        for key in &keys {
            narrowed.extend(self.narrow_to_bundle(*key, now));
        }
        self.note_incarnations();

        // Remove the subscriptions and the tenants that the new bundle no longer allows.
        let refused = self.reauthorize(policy);
        for tenant in previous_tenants.iter().filter(|tenant| policy.tenants().by_id(tenant.id().as_str()).is_none()) {
            self.presence.forget_tenant(tenant.key());
            self.interest.forget_tenant(tenant.key());
            self.mesh.tables.clear_tenant(tenant);
        }
        self.presence.keep_exclusions(&self.mesh.carried);

        // `released_tenants` reads the old routes, so it must run before `reroute`.
        let released = self.released_tenants();
        self.changed_paths.extend(released);
        self.reroute();
        for edge in keys {
            self.presence.announce_exclusions(&self.mesh, edge);
        }
        (refused, narrowed)
    }

    /// Adopts the edges that may carry each tenant, and records the tenants for which they have changed.
    fn adopt_carried(&mut self, head: &Head, policy: &Policy) {
        let carried = carried_edges(policy.tenants());
        let version = (head.epoch, head.version);
        if self.version != version {
            self.version = version;
            self.changed_paths.clear();
        }
        for (tenant, Carried { edges: allowed, .. }) in &carried {
            let is_unchanged = self.mesh.carried.get(tenant).is_some_and(|before| before.edges == *allowed);
            if !is_unchanged {
                self.changed_paths.insert(*tenant);
            }
        }
        self.mesh.carried = carried;
    }

    /// Changes the tenants of a live edge. The peer is known to accept `sends`; both ends allow `accepts`. Returns the
    /// tenants that are no longer sent.
    pub fn edge_change(&mut self, edge: EdgeKey, sends: TenantSet, accepts: TenantSet, now: Time) -> Vec<Narrowed> {
        let Some(handle) = self.mesh.live(edge).map(|state| Arc::clone(&state.edge)) else { return Vec::new() };
        let accepts = self.mesh.allowed(&handle, &accepts);
        let sends = sends.intersection(&accepts);
        let Some(state) = self.mesh.live_mut(edge) else { return Vec::new() };
        let sent = handle.effective();
        let accepted = handle.accepted();
        let no_longer_accepted: Vec<_> = accepted.difference(&accepts).iter().collect();
        let no_longer_sent: Vec<_> = sent.difference(&sends).iter().collect();
        let newly_accepted: Vec<_> = accepts.difference(&accepted).iter().collect();
        let newly_sent: Vec<_> = sends.difference(&sent).iter().collect();
        handle.change(sends, accepts, now);

        // Update the record of the peer's presence lists. An edge that had all lists stays complete when it loses a
        // tenant.
        if !no_longer_accepted.is_empty() {
            state.is_complete |= state.has_all_lists();
        }
        for tenant in &no_longer_accepted {
            state.finished.remove(tenant);
            state.awaited.remove(tenant);
        }
        for tenant in &newly_accepted {
            state.finished.remove(tenant);
            state.awaited.insert(*tenant);
        }

        for tenant in no_longer_accepted.iter().chain(&no_longer_sent) {
            self.presence.drop_queued(edge, Some(*tenant));
        }
        if !no_longer_accepted.is_empty() || !newly_accepted.is_empty() {
            self.reroute();
            self.presence.announce_exclusions(&self.mesh, edge);
        }
        // A full list replaces any changes that are queued for the tenant.
        for tenant in newly_sent {
            self.presence.drop_queued(edge, Some(tenant));
            self.presence.send_lists(&self.mesh, edge, tenant, true);
        }
        no_longer_sent.into_iter().map(|tenant| Narrowed { edge, tenant }).collect()
    }

    /// Records that the peer of `edge` now has the same bundle. Retransmits the presence lists that the peer could not
    /// use before.
    pub fn peer_has_bundle(&mut self, edge: EdgeKey) {
        // An edge that is down carries no tenant.
        let sends = self.mesh.carries(edge);
        for tenant in self.changed_paths.iter().filter(|tenant| sends.contains(**tenant)) {
            self.presence.send_lists(&self.mesh, edge, *tenant, false);
        }
    }

    /// Returns the tenants whose current routes confine a region that is no longer confined in their new section. Paths
    /// through that region open, as with a new edge.
    fn released_tenants(&self) -> Vec<TenantKey> {
        let mut released = Vec::new();
        for tenant in self.mesh.tables.tenants.iter() {
            let routes = self.mesh.tables.routes(tenant.key());
            let Some(before) = routes.confined() else { continue };
            let section = tenant.section();
            let after = section.confined_regions();
            if before.regions().values().any(|region| !after.contains(region)) {
                released.push(tenant.key());
            }
        }
        released
    }

    /// Adds new edges and takes down removed ones.
    fn replace_edges(&mut self, edges: Vec<Arc<Edge>>) -> Vec<Narrowed> {
        let kept: BTreeSet<_> = edges.iter().map(|edge| edge.key()).collect();
        let removed: Vec<_> = self.mesh.edges.keys().copied().filter(|key| !kept.contains(key)).collect();
        let mut narrowed = Vec::new();
        for key in removed {
            narrowed.extend(self.mesh.carries(key).iter().map(|tenant| Narrowed { edge: key, tenant }));
            self.edge_down(key);
            self.mesh.edges.remove(&key);
            self.mesh.topology.remove_own(key);
        }
        for edge in edges {
            self.mesh.topology.add_own(edge.key(), edge.name(), edge.stated_cost());
            self.mesh.edges.entry(edge.key()).or_insert_with(|| EdgeState::new(edge));
        }
        narrowed
    }

    /// Restricts a live edge to the tenants that the bundle allows. Returns the tenants that are no longer sent.
    fn narrow_to_bundle(&mut self, key: EdgeKey, now: Time) -> Vec<Narrowed> {
        let Some(state) = self.mesh.live(key) else { return Vec::new() };
        let sent = state.edge.effective();
        let accepted = state.edge.accepted();
        let sends = self.mesh.allowed(&state.edge, &sent);
        let accepts = self.mesh.allowed(&state.edge, &accepted);
        if accepted.difference(&accepts).is_empty() && sent.difference(&sends).is_empty() {
            // The peer may still have the older bundle.
            state.edge.begin_grace_period(now);
            return Vec::new();
        }
        self.edge_change(key, sends, accepts, now)
    }

    /// Checks every existing subscription against the policy, and removes the refused ones.
    fn reauthorize(&mut self, policy: &Policy) -> Vec<RefusedSubscription> {
        let mut refused = Vec::new();
        for (record, decision) in self.subscriptions.reauthorize(policy) {
            match decision {
                Ok(reach) => self.rescope(&record, reach.tenants()),
                Err(reason) => {
                    let session = Arc::clone(record.sub.session());
                    let filter = record.sub.filter().to_string();
                    self.forget(&record);
                    refused.push(RefusedSubscription { session, sid: record.sub.sid(), filter, reason });
                }
            }
        }
        refused
    }

    /// Moves a subscription from the tenants in its record to `tenants`.
    fn rescope(&mut self, record: &SubRecord, tenants: &[TenantKey]) {
        let before: BTreeSet<_> = record.reach.tenants().iter().collect();
        let after: BTreeSet<_> = tenants.iter().collect();
        for tenant in before.difference(&after) {
            self.remove_from_tenant(**tenant, record);
        }
        for tenant in after.difference(&before) {
            self.add_to_tenant(**tenant, record);
        }
    }
}
