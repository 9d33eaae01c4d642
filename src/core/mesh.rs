//! Knowledge of other brokers: edges, the graph that they form, routes, and who wants which names.

pub mod edge;
pub mod interest;
pub(crate) mod metered;
pub mod routes;
pub mod topology;
