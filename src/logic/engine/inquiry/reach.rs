//! Reports which of a tenant's brokers are reachable from this broker, and at which *edges* (links between brokers) the
//! network is partitioned.
//!
//! The tenant's routes decide which brokers are reachable. The edges only explain why the others are not. A broker
//! belongs to the tenant if one of its edges allows the tenant, or if its region may have agents of the tenant. Other
//! brokers are never named.

use std::collections::{BTreeMap, BTreeSet};

use glocal_core::access::bundle::{Head, KNOWN_EXTENSIONS, Section};
use glocal_core::mesh::exposure::Exposure;
use glocal_core::mesh::reachability::{Graph, blocked_by_confinement, brokers_of};
use glocal_core::name::{Class, Label, NodeId};
use glocal_core::tenant::Tenant;
use serde::{Deserialize, Serialize};

use crate::limits::{INQUIRY_TENANTS_MAX, TRACE_LISTED_MAX};
use crate::shared::Shared;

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
    /// Types of section extensions that this broker supports. Brokers up to 0.6.0 list none.
    pub extensions: Vec<u16>,
    /// Brokers of each store that keeps the tenant's MQTT sessions, including unreachable ones. `None` from brokers up
    /// to 0.7.0.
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
        let mut session_stores: Vec<Vec<String>> = Vec::new();
        if section.mqtt().is_some() {
            for store in section.stores() {
                session_stores.push(store.terms.home.brokers().iter().map(ToString::to_string).collect());
            }
        }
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
        let open = all.iter().filter(|tenant| !tenant.id().is_shared() && tenant.seal().check_write().is_ok());
        // This broker refuses inquiries about a tenant that confines it, so such tenants are counted but not listed.
        let (confining, open): (Vec<_>, Vec<_>) =
            open.partition(|tenant| tenant.section().confined_region(shared.node.region()).is_some());
        let mut ranked: Vec<_> =
            open.into_iter().map(|tenant| (std::cmp::Reverse(messages(tenant)), tenant.id())).collect();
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
    let allowed: BTreeSet<&Label> = section.edges.iter().collect();
    let reached = reached(shared, tenant);
    let islands = Islands::of(edges.head, &reached, &brokers_of(edges.head, &section));
    let graph = Graph::of_tenant(edges.head, &section);
    let transit = graph.transit(&shared.node);

    let mut found = Vec::new();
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
            found.push((obstacle, edge, near, behind));
        }
    }
    found.sort_by_key(|(obstacle, ..)| *obstacle);

    // If a failed edge explains an island, omit the edges to it that the plan never allowed. An island is identified by
    // its first broker.
    let down = found.iter().filter(|(obstacle, ..)| *obstacle == Obstacle::Down);
    let explained: BTreeSet<_> = down.map(|(.., behind)| behind.first()).collect();
    found.retain(|(obstacle, .., behind)| *obstacle != Obstacle::Plan || !explained.contains(&behind.first()));
    let further = found.split_off(found.len().min(TRACE_LISTED_MAX - 2));

    let mut cuts = Vec::new();
    for (obstacle, edge, near, behind) in found {
        let id = tenant.id();
        let cause = match obstacle {
            Obstacle::Down => "is down".to_owned(),
            Obstacle::Confinement => {
                format!("leads out of the region {}, which is confined for '{id}' and relays nothing", near.region())
            }
            Obstacle::Configuration => {
                format!("does not carry '{id}', because the configuration of one end leaves it out")
            }
            Obstacle::Plan => format!("does not carry '{id}', because the plan does not allow it there"),
        };
        cuts.push(Cut {
            edge: edge.name.to_string(),
            is_down: obstacle == Obstacle::Down,
            is_confined: obstacle == Obstacle::Confinement,
            text: format!("the edge {} between {} and {} {cause}", edge.name, edge.a, edge.b),
            behind: behind.iter().map(ToString::to_string).collect(),
        });
    }
    for is_down in [true, false] {
        let alike = further.iter().filter(|(obstacle, ..)| (*obstacle == Obstacle::Down) == is_down);
        let Some((_, first, ..)) = alike.clone().next() else { continue };
        let state = if is_down { "that are down".to_owned() } else { format!("that do not carry '{}'", tenant.id()) };
        let text = format!("there are more edges {state}: {} in all, such as {}", alike.clone().count(), first.name);
        let is_confined = alike.clone().all(|(obstacle, ..)| *obstacle == Obstacle::Confinement);
        let behind: BTreeSet<_> = alike.flat_map(|(.., behind)| behind.iter()).collect();
        let behind = behind.into_iter().map(ToString::to_string).collect();
        cuts.push(Cut { edge: first.name.to_string(), is_down, is_confined, text, behind });
    }
    cuts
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
