//! Deterministic simulation of many Glocal brokers, with an oracle.
//!
//! The simulated brokers are the engine's own state machines. These are the control plane, and the data plane with its
//! sessions, lanes, readers and writers. The simulation has no sockets, clocks or threads: bytes wait in queues, and
//! time is a number. One seeded generator makes all random decisions, so the same seed always gives the same run, byte
//! for byte.
//!
//! The oracle knows the plan and the clients' requests, but not the engine's state. It decides which clients may
//! receive a message. Once the simulation has settled, it also decides which clients must have received the message.
//! The oracle checks the bytes on the wire with its own parser.
//!
//! The simulation does not cover TLS, QUIC, certificates or real threads.
#![allow(
    clippy::indexing_slicing,
    reason = "the simulator makes its own indexes, so a wrong one is its bug, and must panic"
)]

mod act;
mod bandwidth;
mod bridge;
mod broker;
pub mod bundles;
mod check;
mod client;
mod control_stream;
pub mod converge;
mod exchange_hello;
mod fabric;
mod failover;
#[cfg(test)]
mod fairness;
#[path = "../logic/core/fake_link_crypto.rs"]
mod fake_link_crypto;
pub mod filters;
mod forge;
pub mod graph;
mod hosting;
mod liar;
mod lines;
pub mod load;
pub mod meter;
pub mod oracle;
mod plan;
pub mod random;
mod rows;
pub mod run;
pub mod stats;
mod tap;
mod truth;
mod world;

#[cfg(test)]
#[path = "../logic/pki/test_leaves.rs"]
mod test_leaves;
#[cfg(test)]
mod tests;
