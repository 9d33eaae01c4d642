//! Connections between brokers, and their failures.

mod addresses;
mod cut;
mod dedicated;
mod edges;
mod half_dead;
mod incarnations;
mod metered;
pub(crate) mod single_port;
mod tunnels;
mod versions;
