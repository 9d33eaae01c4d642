//! This broker's view of the network: edges, the graph that they form, routes, and the subscriptions of other brokers.

pub mod edge;
pub mod interest;
pub(crate) mod metered;
pub mod routes;
pub mod topology;
