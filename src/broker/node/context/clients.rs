//! Keeps the broker-wide state about clients that no single connection owns.
//!
//! - `parking` limits the MQTT sessions that stay in memory while their clients are disconnected.
//! - `connections` counts the connections of each client identity.
//! - `polling` limits how many connections busy-poll for input at once.
//! - `relapses` finds the clients that are repeatedly disconnected by an error.

pub(crate) mod connections;
pub mod parking;
pub(crate) mod polling;
pub mod relapses;
