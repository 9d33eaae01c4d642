//! Bridges: the protocol machines of one connection to another broker, from its handshake to its lanes.

pub mod allowance;
pub mod dedicated;
pub mod gossip;
pub mod handshake;
pub mod lane_reader;
pub mod lane_writer;
pub mod liveness;
pub mod redial;
