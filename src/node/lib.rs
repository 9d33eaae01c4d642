//! The Glocal broker: all code of one node that uses sockets, files, clocks and cryptography.
//!
//! It moves bytes between connections and the machines of `glocal-engine`, which make the decisions. Sessions and bridges
//! meet only in `glocal-core`. No tenant is ever read from a message.

pub mod bridge;
pub mod config;
pub mod context;
pub mod home;
mod net;
pub mod node;
pub mod ops;
pub mod os;
pub mod reload;
mod session;
pub mod start;
mod tasks;
pub mod trust;

pub use node::Node;
pub use start::{Listening, StartError, prepare};

#[cfg(test)]
#[path = "../core/fixtures.rs"]
#[expect(dead_code, reason = "these tests need names only")]
mod fixtures;
