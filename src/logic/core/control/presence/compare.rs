//! Anti-entropy for *presence*, the records of which brokers have subscribers of a tenant. Neighbours compare digests
//! to repair differences.
//!
//! The neighbours first compare one digest per edge. If these differ, they compare one digest per tenant, in the
//! tenant's lane. If these differ too, they send the tenant's full list. Flooding loses no records, and bridges start
//! with full lists. So a difference indicates a fault, and this comparison is only the last resort.
//!
//! The digest of an edge is a sum with one share for each tenant. A comparison computes only the shares that may have
//! changed.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Deref;

use super::super::mesh::{EdgeState, Mesh};
use super::{Presences, TenantPresence};
use crate::keys::TenantKey;
use crate::limits::{PRESENCE_COMPARE_MS, PRESENCE_SUMS_MAX};
use crate::mesh::edge::EdgeKey;
use crate::mesh::interest::presence::{Presence, Record, Subject};
use crate::mesh::topology::NeighbourMessage;
use crate::mesh::topology::digest::hash;

/// Presence by tenant. Every mutable access marks the tenant's share as outdated.
#[derive(Debug, Default)]
pub(super) struct TrackedPresences {
    states: BTreeMap<TenantKey, TenantPresence>,
    /// Shares as of the last comparison.
    shares: BTreeMap<TenantKey, u64>,
    outdated: BTreeSet<TenantKey>,
}

impl Deref for TrackedPresences {
    type Target = BTreeMap<TenantKey, TenantPresence>;

    fn deref(&self) -> &Self::Target {
        &self.states
    }
}

impl TrackedPresences {
    /// Returns the presence of a tenant, and creates it if there is none.
    pub(super) fn get_or_create(&mut self, tenant: TenantKey) -> &mut TenantPresence {
        self.outdated.insert(tenant);
        self.states.entry(tenant).or_default()
    }

    pub(super) fn change(&mut self, tenant: TenantKey) -> Option<&mut TenantPresence> {
        if self.states.contains_key(&tenant) { Some(self.get_or_create(tenant)) } else { None }
    }

    pub(super) fn change_all(&mut self) -> impl Iterator<Item = (&TenantKey, &mut TenantPresence)> {
        self.outdated.extend(self.states.keys());
        self.states.iter_mut()
    }
}

impl Presences {
    /// Computes the digest of all tenants that an edge carries.
    pub(in super::super) fn root(&self, mesh: &Mesh, edge: EdgeKey) -> u64 {
        mesh.carries(edge).iter().map(|tenant| self.share(mesh, tenant)).fold(0, u64::wrapping_add)
    }

    /// Returns the same as [`Self::root`], and visits only the tenants that have changed.
    fn updated_root(&mut self, mesh: &mut Mesh, edge: EdgeKey) -> u64 {
        for tenant in std::mem::take(&mut self.tenants.outdated) {
            let share = self.share(mesh, tenant);
            let previous_share = self.tenants.shares.insert(tenant, share).unwrap_or(0);
            let difference = share.wrapping_sub(previous_share);
            for state in mesh.edges.values_mut() {
                let (carried, root) = &mut state.root;
                if carried.contains(tenant) {
                    *root = root.wrapping_add(difference);
                }
            }
        }
        let Some(state) = mesh.edges.get_mut(&edge) else { return 0 };
        let carried = state.edge.effective();
        if carried != state.root.0 {
            let shares = self.tenants.shares.iter().filter(|(tenant, _)| carried.contains(**tenant));
            let root = shares.map(|(_, share)| *share).fold(0, u64::wrapping_add);
            state.root = (carried, root);
        }
        let root = state.root.1;
        debug_assert_eq!(root, self.root(mesh, edge));
        root
    }

    /// Returns the part of one tenant in the digest of every edge that carries it; zero if nothing is known of the
    /// tenant.
    fn share(&self, mesh: &Mesh, tenant: TenantKey) -> u64 {
        let Some(known) = mesh.tables.tenants.by_key(tenant) else { return 0 };
        match self.tenant_digest(mesh, tenant) {
            0 => 0,
            sum => hash(known.id().as_str(), &[sum]),
        }
    }

    /// Returns the digest of one tenant's statements about subscribers and excluded edges.
    fn tenant_digest(&self, mesh: &Mesh, tenant: TenantKey) -> u64 {
        let Some(state) = self.tenants.get(&tenant) else { return 0 };
        let name = |broker| mesh.topology.brokers().name(broker).map(ToString::to_string).unwrap_or_default();
        let subject_text = |subject: &Subject| match subject {
            Subject::Subscribers(broker) => name(*broker),
            Subject::Edge(exclusion) => format!("{} {}", name(exclusion.end), exclusion.edge),
        };
        // Sequence number zero marks a statement that became void when its broker began a new incarnation.
        let statements = state.statements(mesh.topology.own(), mesh.topology.incarnation());
        let known = statements.filter(|(_, statement)| statement.seq > 0);
        let hashes = known.map(|(subject, Presence { incarnation, seq, present })| {
            hash(&subject_text(&subject), &[incarnation, seq, u64::from(present)])
        });
        hashes.fold(0, u64::wrapping_add)
    }

    /// Sends each neighbour the digest of its edge, at intervals of [`PRESENCE_COMPARE_MS`].
    pub(in super::super) fn compare(&mut self, mesh: &mut Mesh) {
        if mesh.now < self.compared_at.plus_millis(PRESENCE_COMPARE_MS) {
            return;
        }
        self.compared_at = mesh.now;
        let up: Vec<EdgeKey> = mesh.edges.iter().filter(|(_, state)| state.is_up).map(|(key, _)| *key).collect();
        for edge in up {
            let root = self.updated_root(mesh, edge);
            let now = mesh.now;
            let Some(EdgeState { edge: handle, last_digest, digest_differed: differs, .. }) = mesh.live_mut(edge)
            else {
                continue;
            };
            // A metered edge skips unchanged digests. It still sends one after a mismatch, because a repair requires
            // two consecutive mismatches.
            if !handle.is_metered() || last_digest.take_due(root, now) || *differs {
                mesh.topology.send_to_neighbour(edge, NeighbourMessage::Presence { root });
            }
        }
    }

    /// Processes the digest of a neighbour. A single mismatch may be caused by statements in flight, so only the second
    /// consecutive mismatch starts a repair.
    pub(in super::super) fn on_edge_digest(&mut self, mesh: &mut Mesh, edge: EdgeKey, root: u64) {
        let differs = root != self.updated_root(mesh, edge);
        let Some(state) = mesh.live_mut(edge) else { return };
        if differs {
            state.last_digest.forget();
        }
        let differs_again = differs && state.digest_differed;
        if !differs_again {
            state.digest_differed = differs;
            return;
        }
        state.digest_differed = false;
        // Each repair compares a limited number of tenants. The next repair continues after them.
        let carried = state.edge.effective();
        let first = state.next_sum_position;
        let next = first + PRESENCE_SUMS_MAX;
        state.next_sum_position = if next < carried.len() { next } else { 0 };
        for tenant in carried.iter().skip(first).take(PRESENCE_SUMS_MAX) {
            let record = Record::Sum { digest: self.tenant_digest(mesh, tenant) };
            self.send_to_neighbour(mesh, edge, tenant, record);
        }
    }

    /// Processes a neighbour's digest of one tenant. Sends the whole list if it differs.
    pub(super) fn on_tenant_digest(&mut self, mesh: &Mesh, edge: EdgeKey, tenant: TenantKey, digest: u64) {
        if digest != self.tenant_digest(mesh, tenant) {
            self.send_lists(mesh, edge, tenant, true);
        }
    }
}
