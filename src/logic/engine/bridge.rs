//! State machines of a *bridge*, the live connection between two brokers. They cover the handshake, the forwarding of
//! messages, failure detection and reconnects.

pub mod allowance;
pub mod dedicated;
pub mod gossip;
pub mod handshake;
pub mod lane_reader;
pub mod lane_writer;
pub mod liveness;
pub mod patch;
pub mod redial;
