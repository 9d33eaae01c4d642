//! Reports which of a tenant's brokers are reachable from this broker, and at which *edges* (links between brokers) the network is
//! partitioned.
//!
//! The tenant's routes decide which brokers are reached. The edges only explain why the others are not. A broker belongs to the
//! tenant if one of its edges allows the tenant, or if its region may have agents of the tenant. Other brokers are never named.

use std::collections::{BTreeMap, BTreeSet};

use glocal_core::access::bundle::{Head, KNOWN_EXTENSIONS, Section};
use glocal_core::name::{Class, Label, NodeId};
use glocal_core::tenant::Tenant;
use serde::{Deserialize, Serialize};

use crate::limits::{INQUIRY_TENANTS_MAX, TRACE_LISTED_MAX};
use crate::shared::Shared;

/// Brokers of a tenant, as one of them sees them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Reach {
    /// Brokers that can be asked, including this one. Brokers that only relay a sealed tenant have none of its sessions.
    pub brokers: Vec<String>,
    /// Edges that keep the tenant from further brokers.
    pub cuts: Vec<Cut>,
    /// For a superuser, the tenants with most messages at this broker.
    pub tenants: Vec<String>,
    /// Number of further tenants.
    pub more_tenants: usize,
    /// Types of the extensions of sections that this broker knows. Brokers up to 0.6.0 name none.
    pub extensions: Vec<u16>,
    /// Brokers of each store that keeps the tenant's MQTT sessions, also those out of reach. `None` from brokers up to 0.7.0.
    pub session_stores: Option<Vec<Vec<String>>>,
}

/// Edge from a reached broker to one that is not reached.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Cut {
    /// Name of the edge.
    pub edge: String,
    /// True if the edge is down, and false if it does not carry the tenant.
    pub is_down: bool,
    /// Explanation for people.
    pub text: String,
    /// Brokers of the tenant behind it.
    pub behind: Vec<String>,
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
        let stores = section.stores().filter(|_| section.mqtt().is_some());
        let stores = stores.map(|store| store.terms.home.brokers().iter().map(ToString::to_string).collect());
        let sealing = section.sealing();
        let reached = reached(shared, tenant);
        let members = reached.iter().filter(|node| sealing.as_ref().is_none_or(|keys| keys.member(node).is_some()));
        Self {
            brokers: members.map(ToString::to_string).collect(),
            cuts: cuts(shared, tenant, edges),
            extensions: KNOWN_EXTENSIONS.to_vec(),
            session_stores: Some(stores.collect()),
            ..Self::default()
        }
    }

    /// Adds the tenants that a superuser can ask about at this broker.
    #[must_use]
    pub fn with_tenants(self, shared: &Shared) -> Self {
        let messages = |tenant: &Tenant| {
            let classes = Class::ALL.map(|class| tenant.counters().class(class));
            classes.iter().map(|counters| counters.published.value() + counters.relayed_in.value()).sum::<u64>()
        };
        let all = shared.tenants();
        let open = all.iter().filter(|tenant| !tenant.id().is_shared() && tenant.seal().check_write().is_ok());
        let mut ranked: Vec<_> = open.map(|tenant| (std::cmp::Reverse(messages(tenant)), tenant.id())).collect();
        ranked.sort_unstable();
        Self {
            tenants: ranked.iter().take(INQUIRY_TENANTS_MAX).map(|(_, id)| id.to_string()).collect(),
            more_tenants: ranked.len().saturating_sub(INQUIRY_TENANTS_MAX),
            ..self
        }
    }
}

/// Returns the edges that keep a tenant from some of its brokers. Those that are down come first. Every such broker is named, but many
/// edges share one entry.
pub(super) fn cuts(shared: &Shared, tenant: &Tenant, edges: Edges<'_>) -> Vec<Cut> {
    let section = tenant.section();
    let allowed: BTreeSet<&Label> = section.edges.iter().collect();
    let reached = reached(shared, tenant);
    let islands = Islands::of(edges.head, &reached, &brokers_of(&section, &allowed, edges.head));

    let mut found = Vec::new();
    for edge in &edges.head.edges {
        let far = match (reached.contains(&edge.a), reached.contains(&edge.b)) {
            (true, false) => &edge.b,
            (false, true) => &edge.a,
            _ => continue,
        };
        let behind = islands.around(far);
        if !behind.is_empty() {
            let is_down = allowed.contains(&edge.name) && !edges.up.contains(edge.name.as_str());
            found.push((is_down, edge, behind));
        }
    }
    found.sort_by_key(|(is_down, ..)| !is_down);

    // An edge that was never meant for the tenant is not to blame while one of its own is down. An island stands for its brokers.
    let explained: BTreeSet<_> =
        found.iter().filter(|(is_down, ..)| *is_down).map(|(.., behind)| behind.first()).collect();
    found.retain(|(_, edge, behind)| allowed.contains(&edge.name) || !explained.contains(&behind.first()));
    let further = found.split_off(found.len().min(TRACE_LISTED_MAX - 2));

    let mut cuts = Vec::new();
    for (is_down, edge, behind) in found {
        let cause = if is_down {
            "is down".to_owned()
        } else if allowed.contains(&edge.name) {
            format!("does not carry '{}', because the configuration of one end leaves it out", tenant.id())
        } else {
            format!("does not carry '{}', because the plan does not allow it there", tenant.id())
        };
        let text = format!("the edge {} between {} and {} {cause}", edge.name, edge.a, edge.b);
        let behind = behind.iter().map(ToString::to_string).collect();
        cuts.push(Cut { edge: edge.name.to_string(), is_down, text, behind });
    }
    for is_down in [true, false] {
        let alike = further.iter().filter(|(is_other_down, ..)| *is_other_down == is_down);
        let Some((_, first, _)) = alike.clone().next() else { continue };
        let state = if is_down { "that are down".to_owned() } else { format!("that do not carry '{}'", tenant.id()) };
        let text = format!("there are more edges {state}: {} in all, such as {}", alike.clone().count(), first.name);
        let behind: BTreeSet<_> = alike.flat_map(|(.., behind)| behind.iter()).collect();
        let behind = behind.into_iter().map(ToString::to_string).collect();
        cuts.push(Cut { edge: first.name.to_string(), is_down, text, behind });
    }
    cuts
}

/// Returns this broker, and those to which the tenant has a route.
fn reached(shared: &Shared, tenant: &Tenant) -> BTreeSet<NodeId> {
    let table = tenant.table();
    let brokers = shared.brokers();
    let reached = brokers.iter().filter(|(_, index)| *index == shared.own || table.routes().hop(*index).is_some());
    reached.map(|(node, _)| node.clone()).collect()
}

/// Returns the brokers that may have sessions of a tenant.
fn brokers_of<'h>(section: &Section, allowed: &BTreeSet<&Label>, head: &'h Head) -> BTreeSet<&'h NodeId> {
    let regions: BTreeSet<&Label> = section.issuers.iter().flat_map(|issuer| &issuer.regions).collect();
    let in_regions = head.nodes.iter().map(|entry| &entry.node).filter(|node| regions.contains(node.region()));
    let excluded = section.excluded_brokers();
    let in_regions = in_regions.filter(|node| !excluded.contains(*node));
    let at_edges = head.edges.iter().filter(|edge| allowed.contains(&edge.name)).flat_map(|edge| [&edge.a, &edge.b]);
    let sealing = section.sealing();
    // Members of a sealed tenant may be behind a relay, which is then on their island.
    in_regions.chain(at_edges).filter(|node| sealing.as_ref().is_none_or(|keys| keys.member(node).is_some())).collect()
}

/// Groups of brokers that are not reached, and that edges connect with each other.
struct Islands<'h> {
    numbers: BTreeMap<&'h NodeId, usize>,
    /// The tenant's brokers on each island.
    wanted: Vec<Vec<&'h NodeId>>,
}

impl<'h> Islands<'h> {
    fn of(head: &'h Head, reached: &BTreeSet<NodeId>, wanted: &BTreeSet<&'h NodeId>) -> Self {
        let mut neighbours: BTreeMap<&NodeId, Vec<&NodeId>> = BTreeMap::new();
        for edge in head.edges.iter().filter(|edge| !reached.contains(&edge.a) && !reached.contains(&edge.b)) {
            neighbours.entry(&edge.a).or_default().push(&edge.b);
            neighbours.entry(&edge.b).or_default().push(&edge.a);
        }

        let mut islands = Self { numbers: BTreeMap::new(), wanted: Vec::new() };
        for start in wanted.iter().filter(|node| !reached.contains(**node)) {
            let mut found = Vec::new();
            let mut stack = vec![*start];
            while let Some(node) = stack.pop() {
                if islands.numbers.contains_key(node) {
                    continue;
                }
                islands.numbers.insert(node, islands.wanted.len());
                found.extend(wanted.get(node));
                stack.extend(neighbours.get(node).into_iter().flatten());
            }
            islands.wanted.push(found);
        }
        islands
    }

    /// Returns the tenant's brokers on the island of `node`.
    fn around(&self, node: &NodeId) -> &[&'h NodeId] {
        self.numbers.get(node).and_then(|number| self.wanted.get(*number)).map_or(&[], Vec::as_slice)
    }
}
