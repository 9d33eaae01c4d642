//! Reports which of a tenant's brokers are reachable from this broker, and at which *edges* (links between brokers) the
//! network is partitioned.
//!
//! The tenant's routes decide which brokers are reachable. The edges only explain why the others are not. A broker
//! belongs to the tenant if one of its edges allows the tenant, or if its region may have agents of the tenant. Other
//! brokers are never named.

use std::collections::{BTreeMap, BTreeSet};

use glocal_core::access::bundle::{Head, KNOWN_EXTENSIONS, Section, Store};
use glocal_core::mesh::exposure::Exposure;
use glocal_core::mesh::reachability::{Graph, blocked_by_confinement, brokers_of};
use glocal_core::name::{Class, Label, NodeId};
use glocal_core::tenant::Tenant;
use serde::{Deserialize, Serialize};

use crate::limits::{INQUIRY_TENANTS_MAX, TRACE_LISTED_MAX};
use crate::shared::Shared;

/// Maximum number of edges that [`cuts`] lists singly. Two more entries summarise the rest: the edges that are down,
/// and the others.
const LISTED_EDGES_MAX: usize = TRACE_LISTED_MAX - 2;

/// Brokers of a tenant, as seen from one of them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Reach {
    /// Brokers that can be queried, including this one. Brokers that only relay a sealed tenant are omitted, because
    /// they have none of its sessions.
    pub brokers: Vec<String>,
    /// Edges that separate this broker from other brokers of the tenant.
    pub cuts: Vec<Cut>,
    /// For a superuser, the tenants with the most messages at this broker.
    pub tenants: Vec<String>,
    /// Number of further tenants.
    pub more_tenants: usize,
    /// Types of section extensions that this broker supports.
    pub extensions: Vec<u16>,
    /// Brokers of each store that keeps the tenant's MQTT sessions, including unreachable ones.
    pub session_stores: Option<Vec<Vec<String>>>,
}

/// Edge from a reachable broker to an unreachable one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Cut {
    /// Name of the edge.
    pub edge: String,
    /// True if the edge is down, and false if it does not carry the tenant.
    pub is_down: bool,
    /// True if the edge allows the tenant, but leads out of a confined region.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_confined: bool,
    /// Human-readable explanation.
    pub text: String,
    /// Brokers of the tenant behind the edge.
    pub behind: Vec<String>,
}

/// Effects that `confine_sites` has or would have on a tenant's brokers, as human-readable texts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ConfinementEffects {
    /// True if the plan or the tenant's file has set `confine_sites`.
    pub is_in_force: bool,
    /// Paths that confinement removes.
    pub cut_off: Vec<String>,
    /// Warning about the brokers that remain unconfined.
    pub unconfined: Option<String>,
    /// Note about the relays, which cannot be confined.
    pub relays: Option<String>,
}

impl ConfinementEffects {
    /// Returns the effects for a tenant in a bundle.
    #[must_use]
    pub fn of(head: &Head, section: &Section) -> Self {
        let is_in_force = section.confines_sites();
        let mut section = section.clone();
        section.confine_sites();
        let cut_off = blocked_by_confinement(head, &section).iter().map(ToString::to_string).collect();
        let exposure = Exposure::of(head, &section, |_| true);
        Self { is_in_force, cut_off, unconfined: exposure.warning(), relays: exposure.note() }
    }
}

/// Reason why the tenant cannot cross an edge.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Obstacle {
    Down,
    Confinement,
    Configuration,
    Plan,
}

/// Edges of the fabric with their state.
#[derive(Clone, Copy, Debug)]
pub struct Edges<'e> {
    /// Head of the bundle in force.
    pub head: &'e Head,
    /// Names of the edges that are up.
    pub up: &'e BTreeSet<String>,
}

impl Reach {
    /// Returns the brokers of a tenant.
    #[must_use]
    pub fn of(shared: &Shared, tenant: &Tenant, edges: Edges<'_>) -> Self {
        let section = tenant.section();
        let brokers_of = |store: Store<'_>| store.terms.home.brokers().iter().map(ToString::to_string).collect();
        let session_stores = section.all_stores().map(brokers_of).collect();
        let sealing = section.sealing();
        let reached = reached(shared, tenant);
        let members = reached.iter().filter(|node| sealing.as_ref().is_none_or(|keys| keys.member(node).is_some()));
        Self {
            brokers: members.map(ToString::to_string).collect(),
            cuts: cuts(shared, tenant, edges),
            extensions: KNOWN_EXTENSIONS.to_vec(),
            session_stores: Some(session_stores),
            ..Self::default()
        }
    }

    /// Adds the tenants that a superuser can query at this broker.
    #[must_use]
    pub fn with_tenants(self, shared: &Shared) -> Self {
        let messages = |tenant: &Tenant| {
            let classes = Class::ALL.map(|class| tenant.counters().class(class));
            classes.iter().map(|counters| counters.published.value() + counters.relayed_in.value()).sum::<u64>()
        };
        let all = shared.tenants();
        let writable = all.iter().filter(|tenant| !tenant.id().is_shared() && tenant.seal().check_write().is_ok());
        // This broker refuses inquiries about a tenant that confines it, so such tenants are counted but not listed.
        let (confining, listable): (Vec<_>, Vec<_>) =
            writable.partition(|tenant| tenant.section().confined_region(shared.node.region()).is_some());
        let mut ranked: Vec<_> =
            listable.into_iter().map(|tenant| (std::cmp::Reverse(messages(tenant)), tenant.id())).collect();
        ranked.sort_unstable();
        Self {
            tenants: ranked.iter().take(INQUIRY_TENANTS_MAX).map(|(_, id)| id.to_string()).collect(),
            more_tenants: ranked.len().saturating_sub(INQUIRY_TENANTS_MAX) + confining.len(),
            ..self
        }
    }
}

/// Returns the edges that separate this broker from other brokers of a tenant. Edges that are down come first. Every
/// unreachable broker is named, but edges beyond the limit of the list share one entry.
#[must_use]
pub fn cuts(shared: &Shared, tenant: &Tenant, edges: Edges<'_>) -> Vec<Cut> {
    let section = tenant.section();
    let reached = reached(shared, tenant);
    let islands = Islands::of(edges.head, &reached, &brokers_of(edges.head, &section));
    let mut blocked = blocked_edges(shared, &section, edges, &reached, &islands);
    blocked.sort_by_key(|edge| edge.obstacle);

    // If a failed edge explains an island, omit the edges to it that the plan never allowed. An island is identified by
    // its first broker.
    let down = blocked.iter().filter(|edge| edge.is_down());
    let explained: BTreeSet<_> = down.map(|edge| edge.behind.first().copied()).collect();
    blocked.retain(|edge| edge.obstacle != Obstacle::Plan || !explained.contains(&edge.behind.first().copied()));

    let further = blocked.split_off(blocked.len().min(LISTED_EDGES_MAX));
    let (down, others): (Vec<_>, Vec<_>) = further.into_iter().partition(BlockedEdge::is_down);
    let mut cuts: Vec<_> = blocked.iter().map(|edge| edge.describe(tenant)).collect();
    cuts.extend(summarise(&down, tenant));
    cuts.extend(summarise(&others, tenant));
    cuts
}

/// Edge that the tenant cannot cross, and behind which it has brokers.
struct BlockedEdge<'e> {
    obstacle: Obstacle,
    name: &'e Label,
    /// Both ends, in the order of the plan.
    ends: [&'e NodeId; 2],
    /// The reachable end.
    near: &'e NodeId,
    /// Brokers of the tenant behind the edge.
    behind: &'e [&'e NodeId],
}

impl BlockedEdge<'_> {
    fn is_down(&self) -> bool {
        self.obstacle == Obstacle::Down
    }

    fn describe(&self, tenant: &Tenant) -> Cut {
        let id = tenant.id();
        let cause = match self.obstacle {
            Obstacle::Down => "is down".to_owned(),
            Obstacle::Confinement => {
                format!(
                    "leads out of the region {}, which is confined for '{id}' and relays nothing",
                    self.near.region()
                )
            }
            Obstacle::Configuration => {
                format!("does not carry '{id}', because the configuration of one end leaves it out")
            }
            Obstacle::Plan => format!("does not carry '{id}', because the plan does not allow it there"),
        };
        let [one, other] = self.ends;
        Cut {
            edge: self.name.to_string(),
            is_down: self.is_down(),
            is_confined: self.obstacle == Obstacle::Confinement,
            text: format!("the edge {} between {} and {} {cause}", self.name, one, other),
            behind: self.behind.iter().map(ToString::to_string).collect(),
        }
    }
}

/// Returns the edges from a `reached` broker to an island with brokers of the tenant.
fn blocked_edges<'e>(
    shared: &Shared,
    section: &Section,
    edges: Edges<'e>,
    reached: &BTreeSet<NodeId>,
    islands: &'e Islands<'e>,
) -> Vec<BlockedEdge<'e>> {
    let allowed: BTreeSet<&Label> = section.edges.iter().collect();
    let graph = Graph::of_tenant(edges.head, section);
    let transit = graph.transit(&shared.node);
    let mut blocked = Vec::new();
    for edge in &edges.head.edges {
        let (near, far) = match (reached.contains(&edge.a), reached.contains(&edge.b)) {
            (true, false) => (&edge.a, &edge.b),
            (false, true) => (&edge.b, &edge.a),
            _ => continue,
        };
        let obstacle = if !allowed.contains(&edge.name) {
            Obstacle::Plan
        } else if !transit.allows(near, far) && section.confined_region(near.region()).is_some() {
            Obstacle::Confinement
        } else if edges.up.contains(edge.name.as_str()) {
            Obstacle::Configuration
        } else {
            Obstacle::Down
        };
        let behind = islands.around(far);
        if !behind.is_empty() {
            blocked.push(BlockedEdge { obstacle, name: &edge.name, ends: [&edge.a, &edge.b], near, behind });
        }
    }
    blocked
}

/// Returns one entry for several edges, of which either all or none are down. Returns `None` for no edges.
fn summarise(edges: &[BlockedEdge<'_>], tenant: &Tenant) -> Option<Cut> {
    let first = edges.first()?;
    let is_down = first.is_down();
    let state = if is_down { "that are down".to_owned() } else { format!("that do not carry '{}'", tenant.id()) };
    let behind: BTreeSet<_> = edges.iter().flat_map(|edge| edge.behind.iter()).collect();
    Some(Cut {
        edge: first.name.to_string(),
        is_down,
        is_confined: edges.iter().all(|edge| edge.obstacle == Obstacle::Confinement),
        text: format!("there are more edges {state}: {} in all, such as {}", edges.len(), first.name),
        behind: behind.into_iter().map(ToString::to_string).collect(),
    })
}

/// Returns the brokers of a tenant that no path of edges connects with this broker. [`cuts`] cannot report them.
#[must_use]
pub fn unconnected(shared: &Shared, tenant: &Tenant, head: &Head) -> Vec<String> {
    let graph = Graph::new(head.edges.iter().map(|edge| [&edge.a, &edge.b]));
    let connected = graph.reachable_from(&shared.node);
    brokers_of(head, &tenant.section()).difference(&connected).map(ToString::to_string).collect()
}

/// Returns this broker, and those to which the tenant has a route.
fn reached(shared: &Shared, tenant: &Tenant) -> BTreeSet<NodeId> {
    let table = tenant.table();
    let brokers = shared.brokers();
    let reached = brokers.iter().filter(|(_, index)| *index == shared.own || table.routes().hop(*index).is_some());
    reached.map(|(node, _)| node.clone()).collect()
}

/// *Islands*: the connected components of the unreachable brokers.
struct Islands<'h> {
    /// Index of each broker's island.
    numbers: BTreeMap<&'h NodeId, usize>,
    /// The tenant's brokers on each island.
    wanted: Vec<Vec<&'h NodeId>>,
}

impl<'h> Islands<'h> {
    fn of(head: &'h Head, reached: &BTreeSet<NodeId>, wanted: &BTreeSet<&'h NodeId>) -> Self {
        let beyond = head.edges.iter().filter(|edge| !reached.contains(&edge.a) && !reached.contains(&edge.b));
        let graph = Graph::new(beyond.map(|edge| [&edge.a, &edge.b]));

        let mut islands = Self { numbers: BTreeMap::new(), wanted: Vec::new() };
        for &start in wanted {
            if reached.contains(start) || islands.numbers.contains_key(start) {
                continue;
            }
            let island = graph.reachable_from(start);
            let number = islands.wanted.len();
            islands.numbers.extend(island.iter().map(|node| (*node, number)));
            islands.wanted.push(island.intersection(wanted).copied().collect());
        }
        islands
    }

    /// Returns the tenant's brokers on the island of `node`.
    fn around(&self, node: &NodeId) -> &[&'h NodeId] {
        let island = self.numbers.get(node).and_then(|number| self.wanted.get(*number));
        island.map(Vec::as_slice).unwrap_or_default()
    }
}
