//! Routing between brokers. The *mesh* is the graph of the brokers and their connections (*edges*).
//!
//! Routing answers two questions for each message:
//!
//! - Which brokers have subscribers? [`interest`] replicates subject filters between brokers, and [`inboxes`] limits
//!   the replication of reply subscriptions.
//! - Which edge leads to each of these brokers? [`topology`] is a link-state protocol that floods the state and the
//!   [`cost`] of every edge. [`routes`] computes the next hops from these states with Dijkstra's algorithm.
//!
//! Each tenant may use only some of the edges. [`edge`] holds the set of tenants that an edge carries, and
//! [`reachability`] defines which paths a tenant may use.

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
