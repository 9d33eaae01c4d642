//! State that all parts of the control plane read: this broker's *edges* (connections to other brokers), the topology,
//! the routing tables and the current time.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};

use super::tables::Tables;
use crate::keys::TenantKey;
use crate::mesh::edge::{Edge, EdgeKey, Pace, TenantSet};
use crate::mesh::inboxes::InboxScope;
use crate::mesh::interest::Visibility;
use crate::mesh::metered::LastDigest;
use crate::mesh::routes::BrokerIndex;
use crate::mesh::topology::Topology;
use crate::name::Label;
use crate::tenant::{Tenant, Tenants};
use crate::time::Time;

/// One edge of this broker.
#[derive(Debug)]
pub(super) struct EdgeState {
    pub(super) edge: Arc<Edge>,
    pub(super) is_up: bool,
    /// The incarnation in the peer's hello; zero while the bridge is down.
    pub(super) peer_incarnation: u64,
    /// Number of tenants for which the peer will send full presence lists.
    pub(super) expected_lists: Option<u32>,
    /// Tenants for which the peer has sent the full list.
    pub(super) finished: BTreeSet<TenantKey>,
    /// True if the peer has sent all lists that it had when the bridge came up, even if the edge was narrowed since.
    pub(super) is_complete: bool,
    /// Tenants that were added to the edge while the bridge was up, and whose lists the peer has not sent yet.
    pub(super) awaited: BTreeSet<TenantKey>,
    /// True if the peer's digest of presence differed at the last comparison.
    pub(super) digest_differed: bool,
    /// Last digest of presence that was sent to the peer, if the bridge is metered.
    pub(super) last_digest: LastDigest,
    /// Position among the edge's tenants at which the next exchange of their digests begins.
    pub(super) next_sum_position: usize,
    /// Tenants that the edge carried at the last comparison, and the sum of their shares in its digest.
    pub(super) root: (Arc<TenantSet>, u64),
}

impl EdgeState {
    pub(super) fn new(edge: Arc<Edge>) -> Self {
        Self {
            edge,
            is_up: false,
            peer_incarnation: 0,
            expected_lists: None,
            finished: BTreeSet::new(),
            is_complete: false,
            awaited: BTreeSet::new(),
            digest_differed: false,
            last_digest: LastDigest::default(),
            next_sum_position: 0,
            root: Default::default(),
        }
    }

    pub(super) fn reset(&mut self, is_up: bool) {
        *self = Self { is_up, ..Self::new(Arc::clone(&self.edge)) };
    }

    /// Returns true if the peer has sent all lists that it had when the bridge came up.
    pub(super) fn has_all_lists(&self) -> bool {
        self.is_complete || self.expected_lists.is_some_and(|lists| self.finished.len() >= lists as usize)
    }

    fn in_sync(&self, tenant: TenantKey) -> bool {
        !self.awaited.contains(&tenant) && (self.has_all_lists() || self.finished.contains(&tenant))
    }
}

/// The edges that a tenant's section names.
#[derive(Debug)]
pub(super) struct Carried {
    pub(super) edges: Arc<BTreeSet<Label>>,
    /// Identifier of the set of edges. Tenants with the same edges have the same number.
    pub(super) number: usize,
    /// Brokers with which the tenant's reply inboxes are exchanged. Computed lazily, because most tenants are idle.
    inboxes: OnceLock<Arc<InboxScope>>,
}

/// Returns the edges of all tenants. Tenants with the same edges share them.
pub(super) fn carried_edges(tenants: &Tenants) -> BTreeMap<TenantKey, Carried> {
    let mut sets: BTreeMap<BTreeSet<Label>, (usize, Arc<BTreeSet<Label>>)> = BTreeMap::new();
    let carried = |tenant: &Arc<Tenant>| {
        let edges: BTreeSet<Label> = tenant.section().edges.iter().cloned().collect();
        let number = sets.len();
        let (number, edges) = sets.entry(edges.clone()).or_insert_with(|| (number, Arc::new(edges))).clone();
        (tenant.key(), Carried { edges, number, inboxes: OnceLock::new() })
    };
    tenants.iter().map(carried).collect()
}

/// The mesh around this broker.
#[derive(Debug)]
pub(super) struct Mesh {
    pub(super) topology: Topology,
    pub(super) edges: BTreeMap<EdgeKey, EdgeState>,
    /// The edges of each tenant, as of the bundle in force.
    pub(super) carried: BTreeMap<TenantKey, Carried>,
    pub(super) tables: Tables,
    pub(super) now: Time,
    /// True once the startup grace period for edges to come up is over.
    pub(super) is_grace_over: bool,
}

impl Mesh {
    pub(super) fn new(topology: Topology, tenants: Arc<Tenants>, edges: Vec<Arc<Edge>>) -> Self {
        Self {
            topology,
            edges: edges.into_iter().map(|edge| (edge.key(), EdgeState::new(edge))).collect(),
            carried: carried_edges(&tenants),
            tables: Tables::new(tenants),
            now: Time::default(),
            is_grace_over: false,
        }
    }

    /// Returns the state of an edge that is up.
    pub(super) fn live(&self, edge: EdgeKey) -> Option<&EdgeState> {
        self.edges.get(&edge).filter(|state| state.is_up)
    }

    /// Returns the state of an edge that is up.
    pub(super) fn live_mut(&mut self, edge: EdgeKey) -> Option<&mut EdgeState> {
        self.edges.get_mut(&edge).filter(|state| state.is_up)
    }

    /// Returns the metered edges to a broker. Only such an edge proves that the broker supports the long intervals of
    /// metered edges.
    pub(super) fn metered_edges(&self, broker: BrokerIndex) -> impl Iterator<Item = &EdgeState> {
        let name = self.topology.brokers().name(broker);
        self.edges.values().filter(move |state| state.edge.is_metered() && Some(state.edge.peer()) == name)
    }

    /// Returns true if this broker or `other` is an endpoint of a metered edge of the tenant.
    pub(super) fn has_metered_edge(&self, tenant: TenantKey, other: BrokerIndex) -> bool {
        let Some(tenant) = self.tables.tenants.by_key(tenant) else { return false };
        let section = tenant.section();
        let names = section.metered_edges().filter_map(|name| Label::parse(name).ok());
        let mut ends = names.filter_map(|name| self.topology.ends(&name)).flatten();
        ends.any(|end| end == other || end == self.topology.own())
    }

    /// Returns the brokers with which this one exchanges a tenant's reply inboxes.
    pub(super) fn inbox_scope(&self, tenant: TenantKey) -> Arc<InboxScope> {
        let (Some(carried), Some(tenant)) = (self.carried.get(&tenant), self.tables.tenants.by_key(tenant)) else {
            return Arc::default();
        };
        Arc::clone(carried.inboxes.get_or_init(|| {
            let topology = &self.topology;
            let edges: Vec<_> = carried.edges.iter().filter_map(|name| Some((name, topology.ends(name)?))).collect();
            Arc::new(InboxScope::new(&tenant.section(), topology.brokers(), topology.own(), &edges))
        }))
    }

    /// Returns the rules that decide which of a tenant's filters other brokers get.
    pub(super) fn visibility(&self, tenant: TenantKey) -> Visibility {
        Visibility { confined: self.tables.routes(tenant).confined().cloned(), inboxes: self.inbox_scope(tenant) }
    }

    /// Returns true if this broker's only edge is calm.
    pub(super) fn is_calm(&self) -> bool {
        let mut edges = self.edges.values();
        edges.len() == 1 && edges.all(|state| state.edge.pace() == Pace::Calm)
    }

    /// Returns the tenants that an edge carries now.
    pub(super) fn carries(&self, edge: EdgeKey) -> Arc<TenantSet> {
        self.edges.get(&edge).map(|state| state.edge.effective()).unwrap_or_default()
    }

    /// Reduces a set to the tenants that the bundle in force allows on an edge. The set may come from an older bundle.
    pub(super) fn allowed(&self, edge: &Edge, set: &TenantSet) -> TenantSet {
        let tenants = &self.tables.tenants;
        let allows = |tenant: &TenantKey| {
            let Some(tenant) = tenants.by_key(*tenant) else { return false };
            let is_in_bundle = tenants.by_id(tenant.id().as_str()).is_some();
            is_in_bundle && tenant.section().edges.contains(edge.name())
        };
        set.iter().filter(allows).collect()
    }

    /// Returns a broker's current incarnation: the later of the incarnations in its link key and in its hello.
    pub(super) fn incarnation_of(&self, broker: BrokerIndex) -> u64 {
        let is_broker = |peer| self.topology.brokers().index(peer) == Some(broker);
        let in_hellos =
            self.edges.values().filter(|state| is_broker(state.edge.peer())).map(|state| state.peer_incarnation);
        in_hellos.fold(self.topology.incarnation_of(broker), u64::max)
    }

    /// Returns true if all neighbours have sent the known presence of a tenant.
    pub(super) fn is_presence_complete(&self, tenant: TenantKey) -> bool {
        self.edges.values().all(|state| !state.is_up || !state.edge.may_receive(tenant) || state.in_sync(tenant))
    }

    /// Returns true if the startup grace period is over, or all edges are up.
    pub(super) fn is_started(&self) -> bool {
        self.is_grace_over || self.edges.values().all(|state| state.is_up)
    }
}
