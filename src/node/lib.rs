//! The Glocal broker: all code of one node that uses sockets, files, clocks and cryptography.
//!
//! It moves bytes between connections and the machines of `glocal-engine`, which make the decisions. Sessions and bridges
//! meet only in `glocal-core`. No tenant is ever read from a message.
//!
//! This crate is internal to Glocal. Each folder uses only those before it:
//!
//! | folder | contents |
//! | --- | --- |
//! | `os` | clocks, random numbers, file descriptors, and the files in `state_dir` |
//! | `net` | sockets, and the parts of QUIC and TLS that sessions and bridges share |
//! | `config` | compilation of the configuration |
//! | `trust` | certificates, signatures of bundles, and the configuration of TLS |
//! | `context` | state that all tasks share, and the queues between them |
//! | `start` | reading and checking all files, before any port is open |
//! | `reload` | updates of bundle, configuration and certificate while the node runs |
//! | `session` | connections of clients |
//! | `bridge` | connections to other brokers |
//! | `home` | task that serves streams |
//! | `ops` | operators' socket, metrics, health routes, web page and logs |
//! | `tasks` | control task and periodic tasks |
//! | `node` | [`Node`], which opens the ports and starts all tasks |

pub mod bridge;
pub mod config;
pub mod context;
pub mod home;
pub mod net;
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
