//! Commands for a move from NATS or Mosquitto.

pub(crate) mod migrate;
pub(crate) mod proxy;
