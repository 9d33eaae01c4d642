//! Lists the brokers to which tenants have no path from this one, for `glocal edges`.

use std::sync::Arc;

use glocal_core::tenant::Tenant;
use glocal_engine::inquiry::reach::{Edges, cuts, unconnected};
use glocal_protocol::edges::Unreachable;
use glocal_protocol::routes::KnownEdge;

use crate::context::Context;

/// Returns the brokers that confined regions cut off from each tenant. Plans often split tenants on purpose, so an edge
/// that is missing or does not carry the tenant is reported only if the user has named that tenant (`is_named`).
pub(super) fn unreachable(
    context: &Context,
    tenants: &[Arc<Tenant>],
    is_named: bool,
    known: &[KnownEdge],
) -> Vec<Unreachable> {
    let trust = context.trust();
    let up = known.iter().filter(|edge| edge.cost.is_some()).map(|edge| edge.name.clone()).collect();
    let edges = Edges { head: trust.bundle().head(), up: &up };
    let mut found = Vec::new();
    for tenant in tenants.iter().filter(|tenant| is_named || tenant.table().routes().confined().is_some()) {
        for cut in cuts(&context.shared, tenant, edges) {
            if cut.is_confined || (is_named && !cut.is_down) {
                found.push(Unreachable { tenant: tenant.id().to_string(), brokers: cut.behind, cause: cut.text });
            }
        }
        let brokers = if is_named { unconnected(&context.shared, tenant, edges.head) } else { Vec::new() };
        if !brokers.is_empty() {
            let cause = "the plan has no edge that leads there".to_owned();
            found.push(Unreachable { tenant: tenant.id().to_string(), brokers, cause });
        }
    }
    found
}
