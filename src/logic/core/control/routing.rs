//! Keeps every tenant's routes to other brokers up to date as the topology changes. Tenants that may use the same
//! connections share their routes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::mesh::{Carried, EdgeState, Mesh};
use super::presence::Presences;
use crate::guard::{Guard, off};
use crate::keys::TenantKey;
use crate::mesh::edge::{Edge, EdgeKey};
use crate::mesh::routes::{
    BrokerIndex, Confined, OriginsByEdge, PlannedEdge, RouteEdge, Routes, compute_hops, compute_origins,
};
use crate::mesh::topology::Topology;
use crate::name::Label;

/// Set of edges that determines a tenant's routes. Tenants with equal sets form a [`Group`].
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct UsableEdges {
    /// [`Carried::number`] of the edges that the bundle allows.
    allowed: usize,
    /// This node's edges that currently carry the tenant.
    own: BTreeSet<EdgeKey>,
    /// Edges from which other brokers exclude the tenant.
    excluded: BTreeSet<Label>,
    /// The tenant, if it has confined sites. Such a tenant shares its routes with no other tenant.
    confining: Option<TenantKey>,
}

/// Cost of an edge whose cost is unknown or does not matter.
const UNIT_COST: u32 = 1;

/// The tenants that may use the same edges.
#[derive(Debug)]
struct Group {
    allowed: Arc<BTreeSet<Label>>,
    behind: Arc<OriginsByEdge>,
    confined: Option<Arc<Confined>>,
    routes: Arc<Routes>,
    tenants: BTreeSet<TenantKey>,
}

impl Group {
    /// Assigns the group's routes to its tenants, and adds the tenants whose routes have changed to `rerouted`.
    fn set_routes(&self, mesh: &mut Mesh, rerouted: &mut Vec<TenantKey>) {
        for tenant in &self.tenants {
            if mesh.tables.set_routes(*tenant, &self.routes) {
                rerouted.push(*tenant);
            }
        }
    }
}

/// The routes of all tenants. Each method that changes routes returns the affected tenants.
#[derive(Debug, Default)]
pub(super) struct Routing {
    groups: BTreeMap<UsableEdges, Group>,
}

impl Routing {
    /// Computes all routes again, after the topology has changed. Tenants whose routes stay the same keep their tables.
    pub(super) fn recompute(&mut self, mesh: &mut Mesh) -> Vec<TenantKey> {
        self.recompute_groups(mesh, |_| true)
    }

    /// Updates the routes in which a broker has been unreachable for so long that messages are no longer kept or
    /// counted as lost for it. Must be called about once a second.
    pub(super) fn expire_missing_brokers(&mut self, mesh: &mut Mesh) -> Vec<TenantKey> {
        let now = mesh.now;
        self.recompute_groups(mesh, |group| group.routes.is_outdated(now))
    }

    /// Recomputes the routes of the groups for which `is_due` returns true.
    fn recompute_groups(&mut self, mesh: &mut Mesh, is_due: impl Fn(&Group) -> bool) -> Vec<TenantKey> {
        let incarnations = signed_incarnations(&mesh.topology);
        let mut rerouted = Vec::new();
        for (usable, group) in self.groups.iter_mut().filter(|(_, group)| is_due(group)) {
            let routes = routes_over(mesh, usable, group, &incarnations).after(&group.routes, mesh.now);
            if !routes.is_same(&group.routes) {
                group.routes = Arc::new(routes);
                group.set_routes(mesh, &mut rerouted);
            }
        }
        rerouted
    }

    /// Regroups all tenants by the edges that they may use, and assigns their routes. Called after an edge of this node
    /// has come up, gone down, or changed its tenants.
    pub(super) fn renew(&mut self, mesh: &mut Mesh, presences: &Presences) -> Vec<TenantKey> {
        self.groups.clear();
        let tenants = mesh.tables.tenants.iter().map(|tenant| tenant.key()).collect();
        self.assign(mesh, presences, tenants)
    }

    /// Moves tenants to the groups that match their current edges.
    pub(super) fn reassign(
        &mut self,
        mesh: &mut Mesh,
        presences: &Presences,
        tenants: BTreeSet<TenantKey>,
    ) -> Vec<TenantKey> {
        if tenants.is_empty() {
            return Vec::new();
        }
        for group in self.groups.values_mut() {
            group.tenants.retain(|tenant| !tenants.contains(tenant));
        }
        self.groups.retain(|_, group| !group.tenants.is_empty());
        self.assign(mesh, presences, tenants)
    }

    /// Adds ungrouped tenants to their groups, and computes the routes of these groups.
    fn assign(&mut self, mesh: &mut Mesh, presences: &Presences, tenants: BTreeSet<TenantKey>) -> Vec<TenantKey> {
        let incarnations = signed_incarnations(&mesh.topology);
        let mut moved: BTreeMap<UsableEdges, (Arc<BTreeSet<Label>>, BTreeSet<TenantKey>)> = BTreeMap::new();
        for tenant in tenants {
            if let Some((usable, allowed)) = usable_edges(mesh, presences, tenant) {
                let (_, members) = moved.entry(usable).or_insert_with(|| (allowed, BTreeSet::new()));
                members.insert(tenant);
            }
        }
        let mut rerouted = Vec::new();
        for (usable, (allowed, mut tenants)) in moved {
            if let Some(known) = self.groups.remove(&usable) {
                tenants.extend(known.tenants);
            }
            let confined = usable.confining.and_then(|tenant| confined_brokers(mesh, tenant));
            let behind = Arc::new(behind_edges(mesh, &allowed, &usable.own, confined.as_deref()));
            let mut group = Group { allowed, behind, confined, routes: Arc::default(), tenants };
            let routes = routes_over(mesh, &usable, &group, &incarnations);
            group.routes = Arc::new(merge_previous_routes(mesh, &group.tenants, routes));
            group.set_routes(mesh, &mut rerouted);
            self.groups.insert(usable, group);
        }
        rerouted
    }
}

/// Adds to `routes` the brokers that count as missing, because one of the tenants has lost its route to them.
fn merge_previous_routes(mesh: &Mesh, tenants: &BTreeSet<TenantKey>, mut routes: Routes) -> Routes {
    let mut last_merged: Option<Arc<Routes>> = None;
    for previous in tenants.iter().map(|tenant| mesh.tables.routes(*tenant)) {
        // Most tenants had the same routes, which are merged only once.
        if last_merged.as_ref().is_none_or(|merged| !Arc::ptr_eq(merged, &previous)) {
            routes = routes.after(&previous, mesh.now);
            last_merged = Some(previous);
        }
    }
    routes
}

/// Returns the edges that decide the routes of a tenant now.
fn usable_edges(mesh: &Mesh, presences: &Presences, tenant: TenantKey) -> Option<(UsableEdges, Arc<BTreeSet<Label>>)> {
    let unguarded = off(Guard::EdgeSender);
    // This reads the edge's tenant set instead of calling the receiver's check, so that each guard works without the
    // other.
    let carries = |edge: &Edge| edge.accepted().contains(tenant) || unguarded;
    let own = mesh.edges.values().filter(|state| state.is_up && carries(&state.edge));
    let own = own.map(|state| state.edge.key()).collect();
    // Without the guard, every tenant may use every edge. No real set of edges has the number `usize::MAX`.
    if unguarded {
        let all = Arc::new(mesh.topology.edges().map(|(name, ..)| name.clone()).collect());
        return Some((UsableEdges { allowed: usize::MAX, own, excluded: BTreeSet::new(), confining: None }, all));
    }
    let Carried { edges, number, .. } = mesh.carried.get(&tenant)?;
    // Announced exclusions of this broker's own edges are ignored, because it knows their state directly.
    let is_own = |edge: &Label| mesh.topology.ends(edge).is_some_and(|ends| ends.contains(&mesh.topology.own()));
    let excluded = presences.excluded(tenant).filter(|edge| !is_own(edge)).collect();
    let section = mesh.tables.tenants.by_key(tenant)?.section();
    let confining = if !section.sites().is_empty() && section.confines_sites() { Some(tenant) } else { None };
    Some((UsableEdges { allowed: *number, own, excluded, confining }, Arc::clone(edges)))
}

fn confined_brokers(mesh: &Mesh, tenant: TenantKey) -> Option<Arc<Confined>> {
    let confinement = mesh.tables.tenants.by_key(tenant)?.section().confinement()?;
    Some(Arc::new(Confined::new(confinement, mesh.topology.brokers(), mesh.topology.own())))
}

/// Returns the next hops over edges that are allowed, not excluded, and up.
fn routes_over(mesh: &Mesh, usable: &UsableEdges, group: &Group, incarnations: &Arc<Vec<u64>>) -> Routes {
    let UsableEdges { own, excluded, .. } = usable;
    // All tenants of a group have the same edges, so the section of any one names the metered ones.
    let any_tenant = group.tenants.first().and_then(|tenant| mesh.tables.tenants.by_key(*tenant));
    let section = any_tenant.map(|tenant| tenant.section());
    let metered: BTreeSet<&str> = section.iter().flat_map(|section| section.metered_edges()).collect();
    let links = links(mesh, &group.allowed, excluded, own, &metered, |announced, own_key| match own_key {
        // An own edge is usable as soon as it is up, even before its cost is announced.
        Some(_) => announced.or(Some(UNIT_COST)),
        None => announced,
    });
    let hops = compute_hops(mesh.topology.brokers().len(), mesh.topology.own(), &links, group.confined.as_deref());
    Routes::new(hops, Arc::clone(&group.behind), Arc::clone(incarnations))
        .with_brokers(Arc::clone(mesh.topology.brokers()))
        .with_terms(mesh.topology.terms())
        .with_confined(group.confined.clone())
        .with_excluded(excluded.clone())
        .with_outages(mesh.topology.own(), planned_edges(mesh, usable, &group.allowed))
}

/// Returns the edges that would carry the tenants if they were up. Edges whose configuration excludes the tenants are
/// omitted, because their absence is not an outage.
fn planned_edges<'m>(
    mesh: &'m Mesh,
    usable: &'m UsableEdges,
    allowed: &'m BTreeSet<Label>,
) -> impl Iterator<Item = PlannedEdge<'m>> {
    // A dedicated edge also lacks a tenant while that tenant's connection is down.
    let excludes_tenants =
        |state: &&EdgeState| state.is_up && !state.edge.is_dedicated() && !usable.own.contains(&state.edge.key());
    let excluded_here: BTreeSet<&Label> =
        mesh.edges.values().filter(excludes_tenants).map(|state| state.edge.name()).collect();
    let is_planned =
        move |name: &Label| allowed.contains(name) && !usable.excluded.contains(name) && !excluded_here.contains(name);
    mesh.topology.edges().filter(move |(name, ..)| is_planned(name)).map(|(name, ends, _)| (name, ends))
}

/// Returns the brokers from which messages can arrive over each edge of this node. Edges that are down or excluded
/// count, too, because they may have been in use when a message was sent.
fn behind_edges(
    mesh: &Mesh,
    allowed: &BTreeSet<Label>,
    carrying: &BTreeSet<EdgeKey>,
    confined: Option<&Confined>,
) -> OriginsByEdge {
    let may_have_carried = |(key, state): &(&EdgeKey, &EdgeState)| !state.is_up || carrying.contains(*key);
    let own = mesh.edges.iter().filter(may_have_carried).map(|(key, _)| *key).collect();
    let links = links(mesh, allowed, &BTreeSet::new(), &own, &BTreeSet::new(), |_, _| Some(UNIT_COST));
    compute_origins(mesh.topology.brokers().len(), mesh.topology.own(), &links, confined)
}

/// Returns the usable edges with their costs. An edge of this node is included only if it is in `own`. `cost` maps an
/// edge's announced cost, and its key if the edge is local, to the cost for routing; `None` omits the edge.
fn links(
    mesh: &Mesh,
    allowed: &BTreeSet<Label>,
    excluded: &BTreeSet<Label>,
    own: &BTreeSet<EdgeKey>,
    metered: &BTreeSet<&str>,
    cost: impl Fn(Option<u32>, Option<EdgeKey>) -> Option<u32>,
) -> Vec<RouteEdge> {
    let handles: BTreeMap<&Label, &Arc<Edge>> =
        own.iter().filter_map(|key| mesh.edges.get(key)).map(|state| (state.edge.name(), &state.edge)).collect();
    let usable = mesh.topology.edges().filter(|(name, ..)| allowed.contains(*name) && !excluded.contains(*name));
    let link = |(name, [a, b], announced): (&Label, [BrokerIndex; 2], Option<u32>)| {
        let is_own = a == mesh.topology.own() || b == mesh.topology.own();
        let own = handles.get(name).map(|edge| Arc::clone(edge));
        let own_key = own.as_ref().map(|edge| edge.key());
        let cost = cost(announced, own_key)?;
        let is_metered = metered.contains(name.as_str());
        if is_own && own.is_none() {
            return None;
        }
        Some(RouteEdge { a, b, cost, own, is_metered, is_silent: mesh.topology.is_silent(name, own_key) })
    };
    usable.filter_map(link).collect()
}

/// Returns the incarnation in each broker's link key, by broker index; zero if no key is known.
fn signed_incarnations(topology: &Topology) -> Arc<Vec<u64>> {
    let mut incarnations = vec![0; topology.brokers().len()];
    for (broker, incarnation) in topology.incarnations() {
        if let Some(slot) = usize::try_from(broker.0).ok().and_then(|index| incarnations.get_mut(index)) {
            *slot = incarnation;
        }
    }
    Arc::new(incarnations)
}
