//! The Glocal broker: all code of one node that uses sockets, files, clocks and cryptography.
//!
//! It moves bytes between connections and the machines of `glocal-engine`, which make the decisions. Sessions and bridges
//! meet only in `glocal-core`. No tenant is ever read from a message.

pub mod admin;
mod bridge;
pub mod bridge_runtime;
pub mod clock;
pub mod config;
mod congestion;
pub mod context;
pub mod control_queue;
mod control_task;
pub mod descriptors;
pub mod edge_status;
mod effects;
mod fine_timer;
mod handshakes;
mod incarnation;
mod listener;
pub mod live;
mod log_summary;
mod memory;
mod metrics;
pub mod node;
mod ops;
mod random;
mod read_ahead;
mod reasons;
mod reliable_task;
pub mod reload;
mod reports;
pub mod service;
mod session;
mod sockets;
pub mod start;
pub mod state;
pub mod streams;
pub mod telemetry;
pub mod trust;
mod turns;

pub use node::Node;
pub use start::{Listening, StartError, prepare};

#[cfg(test)]
#[path = "../core/fixtures.rs"]
#[expect(dead_code, reason = "these tests need names only")]
mod fixtures;
