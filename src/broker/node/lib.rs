//! The Glocal broker: all code of one node that uses sockets, files, clocks and cryptography.
//!
//! This crate moves bytes between connections and the state machines of `glocal-engine`, which make the decisions.
//! Sessions (client connections) and bridges (connections between brokers) interact only through `glocal-core`. The
//! tenant is never read from a message.
//!
//! This crate is internal to Glocal. Each folder uses only the folders above it in this table:
//!
//! | folder | contents |
//! | --- | --- |
//! | `os` | clocks, random numbers, file descriptors, and the files in `state_dir` |
//! | `log_text` | escaping of error texts for the log |
//! | `net` | sockets, and the parts of QUIC and TLS that sessions and bridges share |
//! | `config` | compilation of the configuration |
//! | `trust` | certificates, signatures of bundles, and the configuration of TLS |
//! | `turns`, `control_queue` | fair shares of the processor, and of the control task |
//! | `edges`, `clients`, `streams`, `reloader`, `controller` | shared state of each of these parts |
//! | `counters`, `audit`, `page_keys`, `watch` | counters for metrics, the audit log, dashboard logins, and the history of problems |
//! | `context` | [`context::Context`], the handles of all this state, which every task gets |
//! | `accept`, `effects` | accept loops of all ports; the execution of a client's operations |
//! | `start` | reading and checking all files, before any port is open |
//! | `reload` | updates of bundle, configuration and certificate while the node runs |
//! | `session` | connections of clients |
//! | `bridge` | connections to other brokers |
//! | `home` | task that serves streams |
//! | `usage` | usage records of each tenant |
//! | `ops` | the operator's socket, metrics, health checks, the dashboard and logs |
//! | `tasks` | control task and periodic tasks |
//! | `node` | [`Node`], which opens the ports and starts all tasks |

pub mod accept;
pub mod audit;
pub mod bridge;
pub mod clients;
pub mod config;
pub mod context;
pub mod control_queue;
pub mod controller;
pub mod counters;
pub mod edges;
mod effects;
pub mod home;
mod log_text;
pub mod net;
pub mod node;
pub mod ops;
pub mod os;
pub mod page_keys;
pub mod reload;
pub mod reloader;
mod session;
pub mod start;
pub mod streams;
mod tasks;
pub mod trust;
mod turns;
pub mod usage;
mod watch;

pub use glocal_engine::bridge::patch;
pub use node::Node;
pub use start::{Listening, StartError, prepare};

#[cfg(test)]
#[path = "../../logic/core/fixtures.rs"]
#[expect(dead_code, reason = "these tests need names only")]
mod fixtures;
pub mod limits;
pub use turns::session_runtime;
