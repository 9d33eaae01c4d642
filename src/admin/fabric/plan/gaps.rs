//! Warns of *gaps* in a fabric's plan: brokers of a tenant that have no path to its *centre*. The centre is the broker
//! that stores its streams, or otherwise its first broker.
//!
//! A plan may split a tenant on purpose, so a gap is only a warning. The suggested repair never adds the tenant to
//! another broker. Only missing edges are considered here. A tenant file can confine regions without the plan, so the
//! apply checks confinement in the bundle.

use std::collections::{BTreeMap, BTreeSet};

use glocal_core::mesh::reachability::Graph;
use glocal_core::name::{NodeId, TenantId};

use super::{EdgePlan, Plan, TenantPlan};
use crate::words::{join, join_first_few};

/// Maximum number of gaps that get their own warning. A final warning counts the rest.
const WARNINGS_MAX: usize = 10;

/// Brokers that reach each other, but not the centre.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Gap<'p> {
    sites: Vec<&'p NodeId>,
    centre: &'p NodeId,
    /// Dialling and accepting end of an edge that would close the gap.
    repair: [&'p NodeId; 2],
}

impl Plan {
    /// Returns a warning with a repair for each group of brokers that has no path to the rest of a tenant.
    pub fn gap_warnings(&self) -> Vec<String> {
        let mut carrying: BTreeMap<&TenantId, Vec<[&NodeId; 2]>> = BTreeMap::new();
        let mut edges_at: BTreeMap<&NodeId, Vec<&EdgePlan>> = BTreeMap::new();
        for edge in &self.edges {
            let ends = [&edge.dial, &edge.accept];
            for end in ends {
                edges_at.entry(end).or_default().push(edge);
            }
            for tenant in &edge.tenants {
                carrying.entry(tenant).or_default().push(ends);
            }
        }
        let mut gaps: BTreeMap<Gap<'_>, Vec<&TenantId>> = BTreeMap::new();
        for tenant in &self.tenants {
            let graph = Graph::new(carrying.remove(&tenant.id).unwrap_or_default());
            for gap in self.gaps_of(tenant, &graph, &edges_at) {
                gaps.entry(gap).or_default().push(&tenant.id);
            }
        }
        let named = gaps.iter().take(WARNINGS_MAX);
        let mut warnings: Vec<_> = named.map(|(gap, tenants)| self.gap_warning(gap, tenants)).collect();
        if gaps.len() > WARNINGS_MAX {
            warnings.push(format!("further groups of brokers without a path: {}", gaps.len() - WARNINGS_MAX));
        }
        warnings
    }

    /// Returns the gaps of one tenant. `graph` has the edges that carry the tenant, and `edges_at` has all edges.
    fn gaps_of<'p>(
        &'p self,
        tenant: &'p TenantPlan,
        graph: &Graph<&'p NodeId>,
        edges_at: &BTreeMap<&'p NodeId, Vec<&'p EdgePlan>>,
    ) -> Vec<Gap<'p>> {
        let local = self.nodes.iter().filter(|node| node.is_site_of(tenant) && tenant.may_decrypt_at(&node.id));
        let mut in_order = tenant.home_brokers().iter().chain(local.map(|node| &node.id));
        let Some(centre) = in_order.next() else { return Vec::new() };
        let connected = graph.reachable_from(centre);
        let mut unreachable: BTreeSet<_> = in_order.filter(|site| !connected.contains(site)).collect();

        let mut gaps = Vec::new();
        while let Some(&first) = unreachable.first() {
            let group = graph.reachable_from(first);
            // Prefer an existing edge that only lacks the tenant to a new edge.
            let mut edges = group.iter().filter_map(|broker| edges_at.get(broker)).flatten();
            let existing = edges.find(|edge| connected.contains(&edge.dial) || connected.contains(&edge.accept));
            let repair = existing.map_or([first, centre], |edge| [&edge.dial, &edge.accept]);

            let mut sites = Vec::new();
            for broker in group {
                if unreachable.remove(&broker) {
                    sites.push(broker);
                }
            }
            gaps.push(Gap { sites, centre, repair });
        }
        gaps
    }

    fn gap_warning(&self, gap: &Gap<'_>, tenants: &[&TenantId]) -> String {
        let Gap { sites, centre, repair: [dial, accept] } = gap;
        let repair = if self.controller().is_some() {
            let list = join(tenants.iter()).replace(' ', "");
            format!("'glocal fabric add edge {dial} {accept} --tenants {list}' adds one")
        } else {
            format!("to add one, let an edge between {dial} and {accept} carry these tenants")
        };
        format!(
            "no path leads from {} to {centre} for {}; {repair}",
            join_first_few(sites.iter()),
            join_first_few(tenants.iter())
        )
    }
}
