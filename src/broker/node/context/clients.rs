//! Keeps the broker-wide state about clients that no single connection owns.
//!
//! - `parking` limits the MQTT sessions that stay in memory while their clients are disconnected.
//! - `connections` counts the connections of each name.
//! - `polling` limits how many connections busy-poll for input at once.
//! - `relapses` finds the devices whose connections an error ends again and again.

pub(crate) mod connections;
pub mod parking;
pub(crate) mod polling;
pub mod relapses;
