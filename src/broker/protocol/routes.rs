//! JSON types of the report for `glocal routes`: the links between brokers, and each tenant's routes, as one broker
//! knows them.

use serde::{Deserialize, Serialize};

use crate::cost::CostParts;

/// Edges of the fabric and routes of the tenants, as one broker knows them.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Routes {
    /// Name of the broker.
    pub node: String,
    /// All edges of the fabric.
    pub edges: Vec<KnownEdge>,
    /// Routes of each tenant.
    pub tenants: Vec<TenantRoutes>,
}

/// Routes of one tenant.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct TenantRoutes {
    /// Tenant id.
    pub tenant: String,
    /// True if the broker knows all subscribers of the tenant, so that "no responders" is certain.
    pub in_sync: bool,
    /// One entry for each other broker.
    pub brokers: Vec<Route>,
}

/// Route to one broker.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Route {
    /// Name of the target.
    pub broker: String,
    /// Next edge on the route; `null` if there is no route.
    pub edge: Option<String>,
    /// Cost of the whole route.
    pub cost: Option<u32>,
    /// Incarnation of the target; 0 if it is unknown.
    pub incarnation: u64,
}

/// Edge of the fabric.
#[derive(Clone, Debug, serde::Serialize, serde::Deserialize)]
pub struct KnownEdge {
    /// Name of the edge.
    pub name: String,
    /// Brokers at its two ends.
    pub ends: [String; 2],
    /// Cost of the edge; `null` if it is not up.
    pub cost: Option<u32>,
    /// Explanation of the cost; only for the broker's own edges.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cost_parts: Option<CostParts>,
}
