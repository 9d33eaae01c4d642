//! Reports the routes that change because of the plan's rates, metrics and drains. Round-trip times are unknown here,
//! so all edges are assumed to have the same.

use std::collections::{BTreeMap, BTreeSet};

use glocal_core::access::bundle::{Bundle, EdgeEntry};
use glocal_core::limits::BACKUP_METRIC;
use glocal_core::mesh::cost::{StatedCost, planned_cost};
use glocal_core::mesh::paths::cheapest_from;
use glocal_core::mesh::reachability::edges_of;
use glocal_core::name::{Label, NodeId, TenantId};

use super::Work;
use crate::words::{counted, join, join_first_few};

/// Maximum number of routes that an apply lists for each of its two comparisons. Further routes are only counted.
const NAMED_ROUTES_MAX: usize = 5;
/// Maximum number of brokers with alternative paths whose routes are compared. The work is quadratic in this number.
const COMPARED_BROKERS_MAX: usize = 200;
/// Factor that gives one cost precedence over another when both are combined in one number. No path costs this much.
const PRECEDENCE: u64 = 1 << 30;

type Costs<'b> = BTreeMap<&'b Label, StatedCost>;

/// A route between two brokers, before and after a change of the costs.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct MovedRoute<'b> {
    ends: [&'b NodeId; 2],
    before: Vec<&'b Label>,
    after: Vec<&'b Label>,
}

impl Work<'_> {
    /// Reports the routes that differ from those of the `last` bundle, and the routes that only the stated rates have
    /// changed.
    pub(super) fn report_route_changes(&mut self, last: Option<&Bundle>, next: &Bundle) {
        let costs = costs_of(next);
        let mut changed = BTreeMap::new();
        if let Some(last) = last {
            let mut before = costs.clone();
            before.extend(costs_of(last));
            changed = moved_routes(next, &before, &costs);
            self.list_routes("this change moves", &changed, next, &costs);
        }
        let unrated = costs.iter().map(|(edge, cost)| (*edge, StatedCost { bits_per_s: None, ..*cost })).collect();
        let mut by_rates = moved_routes(next, &unrated, &costs);
        by_rates.retain(|route, _| changed.keys().all(|named| named.ends != route.ends));
        self.list_routes("stated rates move", &by_rates, next, &costs);

        if self.plan.nodes.iter().any(|node| node.is_drained) {
            self.warn_of_drains();
        }
    }

    /// Adds a note for each of the first `routes`, and a warning for every route that becomes metered. Each line begins
    /// with `cause`.
    fn list_routes(
        &mut self,
        cause: &str,
        routes: &BTreeMap<MovedRoute<'_>, Vec<&TenantId>>,
        next: &Bundle,
        costs: &Costs<'_>,
    ) {
        let mut named = 0;
        for (MovedRoute { ends: [one, other], before, after }, tenants) in routes {
            let is_metered = |edge: &&Label| next.is_metered(edge);
            let becomes_metered = after.iter().any(is_metered) && !before.iter().any(is_metered);
            if named == NAMED_ROUTES_MAX && !becomes_metered {
                continue;
            }
            let line = format!(
                "{cause} the route of {} between {one} and {other} from {} to {}",
                join_first_few(tenants.iter()),
                join(before.iter()),
                join(after.iter())
            );
            if becomes_metered {
                let is_backup = |edge: &&Label| costs.get(edge).is_some_and(|cost| cost.metric >= BACKUP_METRIC);
                let mut warning = format!("{line}, which is metered");
                if !after.iter().any(is_backup) {
                    warning += &format!("; metric = {BACKUP_METRIC} keeps a metered edge for outages");
                }
                self.warnings.push(warning);
                continue;
            }
            named += 1;
            let has_rate = |edge: &&Label| costs.get(edge).is_some_and(|cost| cost.bits_per_s.is_some());
            let unrated: Vec<_> = after.iter().filter(|edge| !has_rate(edge)).collect();
            if before.iter().any(has_rate) && !unrated.is_empty() {
                self.notes
                    .push(format!("{line}; an edge without a stated rate counts as fast: {}", join(unrated.iter())));
            } else {
                self.notes.push(line);
            }
        }
        if named == NAMED_ROUTES_MAX && routes.len() > named {
            self.notes.push(format!("{cause} {} in all; 'glocal routes' shows them", counted(routes.len(), "route")));
        }
    }

    /// Warns about each drained broker without which a tenant's brokers would be partitioned.
    fn warn_of_drains(&mut self) {
        let drained: BTreeSet<_> = self.plan.nodes.iter().filter(|node| node.is_drained).map(|node| &node.id).collect();
        let mut single_points = self.plan.single_points_of_failure();
        for &broker in &drained {
            if let Some(tenants) = single_points.remove(broker) {
                let tenants = join_first_few(tenants.iter());
                self.warnings
                    .push(format!("{broker} is drained, but stays the only path of {tenants}; its stop splits them"));
                continue;
            }
            let others = drained.iter().copied().filter(|other| *other != broker).collect();
            if let Some(tenants) = self.plan.points_of_failure_without(&others).remove(broker) {
                let tenants = join_first_few(tenants.iter());
                self.warnings.push(format!(
                    "{broker} is drained, but so is every other path of {tenants}; drain one broker at a time"
                ));
            }
        }
    }
}

fn costs_of(bundle: &Bundle) -> Costs<'_> {
    let (traffic, lines) = (bundle.edge_traffic(), bundle.lines());
    let edges = bundle.head().edges.iter();
    edges.map(|edge| (&edge.name, planned_cost(&traffic, &lines, &edge.name, [&edge.a, &edge.b]))).collect()
}

/// Returns the routes that differ between the `before` and `after` costs, each with its tenants.
fn moved_routes<'b>(
    bundle: &'b Bundle,
    before: &Costs<'_>,
    after: &Costs<'_>,
) -> BTreeMap<MovedRoute<'b>, Vec<&'b TenantId>> {
    let mut routes: BTreeMap<_, Vec<_>> = BTreeMap::new();
    if before == after {
        return routes;
    }
    // Tenants with the same edges share one comparison.
    let mut alike: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for section in bundle.sections() {
        alike.entry((&section.edges, section.confined_regions())).or_default().push(section);
    }
    for ((_, confined), sections) in alike {
        let Some(first) = sections.first() else { continue };
        let edges = without_dead_ends(edges_of(bundle.head(), first).collect());
        for route in compare(&edges, &confined, before, after) {
            routes.entry(route).or_default().extend(sections.iter().map(|section| &section.tenant));
        }
    }
    routes
}

/// Repeatedly removes the edges to leaf brokers. Only the part of the mesh with alternative paths remains.
fn without_dead_ends(mut edges: Vec<&EdgeEntry>) -> Vec<&EdgeEntry> {
    loop {
        let mut degrees: BTreeMap<&NodeId, usize> = BTreeMap::new();
        for end in edges.iter().flat_map(|edge| [&edge.a, &edge.b]) {
            *degrees.entry(end).or_default() += 1;
        }
        let count = edges.len();
        edges.retain(|edge| [&edge.a, &edge.b].iter().all(|end| degrees.get(end).is_some_and(|degree| *degree > 1)));
        if edges.len() == count {
            return edges;
        }
    }
}

/// Returns the routes over `edges` whose cheapest path under the `before` costs is no longer the cheapest.
fn compare<'b>(
    edges: &[&'b EdgeEntry],
    confined: &BTreeSet<&Label>,
    before: &Costs<'_>,
    after: &Costs<'_>,
) -> Vec<MovedRoute<'b>> {
    let cost = |costs: &Costs<'_>, edge: &Label| 1 + u64::from(costs.get(edge).map_or(0, StatedCost::sum));
    let brokers: BTreeSet<&NodeId> = edges.iter().flat_map(|edge| [&edge.a, &edge.b]).collect();
    let mut moved = Vec::new();
    for &start in brokers.iter().take(COMPARED_BROKERS_MAX) {
        // A confined region relays nothing, so only the routes that begin there use its edges.
        let is_usable = |end: &NodeId| end.region() == start.region() || !confined.contains(end.region());
        let paths = |weight: &dyn Fn(&Label) -> u64| {
            let usable = edges.iter().filter(|edge| is_usable(&edge.a) && is_usable(&edge.b));
            cheapest_from(start, usable.map(|edge| (&edge.name, [&edge.a, &edge.b], weight(&edge.name))))
        };
        // Among the paths that were equally cheap, assume the worst case: the one that costs the most now.
        let mut old = paths(&|edge| cost(before, edge) * PRECEDENCE - cost(after, edge));
        for (end, new) in paths(&|edge| cost(after, edge)) {
            // Each pair is counted once, from its lower end. A route from a confined region is found only from there.
            let is_counted_here = start < end || confined.contains(start.region());
            if !is_counted_here {
                continue;
            }
            let Some(old) = old.remove(end) else { continue };
            if old.edges.iter().map(|edge| cost(after, edge)).sum::<u64>() > new.cost {
                moved.push(MovedRoute { ends: [start, end], before: old.edges, after: new.edges });
            }
        }
    }
    moved
}
