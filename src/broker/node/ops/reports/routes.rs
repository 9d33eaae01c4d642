//! Builds the report for `glocal routes`: the links between brokers (*edges*) and each tenant's routes, as this broker
//! knows them.

use std::sync::Arc;

use glocal_core::mesh::routes::Brokers;
use glocal_core::name::NodeId;
use glocal_core::policy::{Administer, Permit};
use glocal_core::tenant::Tenant;
use glocal_protocol::routes::{Route, Routes, TenantRoutes};

use super::permitted_tenants;
use crate::context::Context;

/// Returns the report, limited to the tenants that `permit` covers.
pub(in crate::ops) async fn routes(context: &Context, permit: &Permit<Administer<'_>>) -> Routes {
    let edges = context.control.inspect().await.edges;
    let brokers = context.shared.brokers();
    let tenants =
        permitted_tenants(context, permit).iter().map(|tenant| tenant_routes(context, &brokers, tenant)).collect();
    Routes { node: context.shared.node.to_string(), edges, tenants }
}

/// Returns the tenant's route to each other broker.
fn tenant_routes(context: &Context, brokers: &Brokers, tenant: &Arc<Tenant>) -> TenantRoutes {
    let table = tenant.table();
    let route = |(name, index): (&NodeId, _)| {
        let hop = table.routes().hop(index);
        Route {
            broker: name.to_string(),
            edge: hop.map(|hop| hop.edge.name().to_string()),
            cost: hop.map(|hop| hop.cost),
            incarnation: table.routes().incarnation(index),
        }
    };
    let others = brokers.iter().filter(|(_, index)| *index != context.shared.own);
    TenantRoutes { tenant: tenant.id().to_string(), in_sync: table.in_sync(), brokers: others.map(route).collect() }
}
