//! This broker's view of the network of brokers: their connections (*edges*), the graph that these form, routes, and
//! the subscriptions at other brokers.

pub mod cost;
pub mod edge;
pub mod exposure;
pub mod inboxes;
pub mod interest;
pub(crate) mod metered;
pub mod paths;
pub mod reachability;
pub mod routes;
pub mod stated_path;
pub mod topology;
