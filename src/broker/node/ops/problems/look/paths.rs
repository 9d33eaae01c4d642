//! Finds the paths on which this broker's messages wait long for their acknowledgements.

use std::collections::BTreeSet;

use glocal_core::limits::RELIABLE_WAIT_MS_MAX;
use glocal_core::mesh::paths::{Path, cheapest_from};
use glocal_core::tenant::Tenant;
use glocal_protocol::routes::KnownEdge;

use super::View;
use crate::ops::problems::facts::SlowPath;

/// Maximum number of slow paths in one inspection. Each costs a search of the mesh.
const SLOW_PATHS_MAX: usize = 32;

/// Returns the slowest path of each tenant that has a slow one.
pub(super) fn slow(view: &View<'_>, edges: &[KnownEdge]) -> Vec<SlowPath> {
    view.shown_tenants().filter_map(|tenant| slowest(view, tenant, edges)).take(SLOW_PATHS_MAX).collect()
}

/// Returns the path with the tenant's oldest unacknowledged message, if it has waited [`RELIABLE_WAIT_MS_MAX`] or more.
fn slowest(view: &View<'_>, tenant: &Tenant, edges: &[KnownEdge]) -> Option<SlowPath> {
    let shared = &view.context.shared;
    let table = tenant.table();
    let windows = tenant.key().both().into_iter().flat_map(|key| shared.reliable.windows(key, view.now));
    let in_reach = windows.filter_map(|(_, window)| Some((table.routes().hop(window.target)?, window)));
    let (hop, window) = in_reach.max_by_key(|(_, window)| window.oldest_micros)?;
    let waited_ms = window.oldest_micros / 1_000;
    if waited_ms < RELIABLE_WAIT_MS_MAX {
        return None;
    }

    let target = shared.brokers().name(window.target)?.to_string();
    let section = tenant.section();
    let allowed: BTreeSet<&str> = section.edges.iter().map(glocal_core::name::Label::as_str).collect();
    let usable = edges.iter().filter(|edge| allowed.contains(edge.name.as_str()));
    let peer = hop.edge.peer().to_string();
    let further_edges =
        cheapest_path(&peer, &target, usable).into_iter().flat_map(|path| path.edges).map(str::to_owned).collect();
    Some(SlowPath {
        tenant: tenant.id().to_string(),
        target,
        first_edge: hop.edge.name().to_string(),
        further_edges,
        waited_ms,
    })
}

/// Returns the cheapest path over those of the edges that are up.
fn cheapest_path<'e>(from: &'e str, to: &str, edges: impl Iterator<Item = &'e KnownEdge>) -> Option<Path<&'e str>> {
    let ends = |edge: &'e KnownEdge| edge.ends.each_ref().map(String::as_str);
    let up = edges.filter_map(|edge| Some((edge.name.as_str(), ends(edge), u64::from(edge.cost?))));
    cheapest_from(from, up).remove(to)
}
