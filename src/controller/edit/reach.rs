//! Brokers that a new plan cuts off from the rest of a tenant.

use std::collections::{BTreeMap, BTreeSet};

use glocal_core::name::{NodeId, TenantId};
use glocal_fabric::Plan;
use glocal_fabric::diff::some;
use glocal_fabric::plan::EdgePlan;

/// Returns a warning for each group of brokers whose clients lose the way to their tenants' home, or to their first broker.
pub(crate) fn cut_off(old: &Plan, new: &Plan) -> Vec<String> {
    let before = edges_by_tenant(old);
    let after = edges_by_tenant(new);
    let mut tenants_by_group: BTreeMap<String, Vec<&TenantId>> = BTreeMap::new();
    for tenant in &new.tenants {
        let Some(old_edges) = before.get(&tenant.id) else { continue };
        let own: Vec<_> = new.nodes.iter().filter(|node| node.is_site_of(tenant)).map(|node| &node.id).collect();
        let Some(centre) = tenant.home_brokers().first().or(own.first().copied()) else { continue };
        let reached = reachable(centre, old_edges);
        let still = reachable(centre, after.get(&tenant.id).map_or(&[], Vec::as_slice));
        let lost = some(own.iter().filter(|id| reached.contains(**id) && !still.contains(**id)));
        if !lost.is_empty() {
            tenants_by_group.entry(format!("{lost} from {centre}")).or_default().push(&tenant.id);
        }
    }
    let warning = |(group, tenants): (String, Vec<_>)| {
        format!("this cuts off {group} for {}; 'glocal fabric add edge' connects them again", some(tenants.iter()))
    };
    tenants_by_group.into_iter().map(warning).collect()
}

fn edges_by_tenant(plan: &Plan) -> BTreeMap<&TenantId, Vec<&EdgePlan>> {
    let mut edges: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for edge in &plan.edges {
        for tenant in &edge.tenants {
            edges.entry(tenant).or_default().push(edge);
        }
    }
    edges
}

fn reachable<'p>(start: &'p NodeId, edges: &[&'p EdgePlan]) -> BTreeSet<&'p NodeId> {
    let mut reached = BTreeSet::from([start]);
    loop {
        let count = reached.len();
        for edge in edges {
            if reached.contains(&edge.dial) || reached.contains(&edge.accept) {
                reached.extend([&edge.dial, &edge.accept]);
            }
        }
        if reached.len() == count {
            return reached;
        }
    }
}
