//! The Glocal broker: all code of one node that uses sockets, files, clocks and cryptography.
//!
//! It moves bytes between connections and the state machines of `glocal-engine`, which make the decisions. Sessions (connections of
//! clients) and bridges (connections between brokers) meet only in `glocal-core`. No tenant is ever read from a message.
//!
//! This crate is internal to Glocal. Each folder uses only those before it:
//!
//! | folder | contents |
//! | --- | --- |
//! | `os` | clocks, random numbers, file descriptors, and the files in `state_dir` |
//! | `net` | sockets, and the parts of QUIC and TLS that sessions and bridges share |
//! | `config` | compilation of the configuration |
//! | `trust` | certificates, signatures of bundles, and the configuration of TLS |
//! | `turns`, `control_queue` | fair shares of the processor, and of the control task |
//! | `edges`, `clients`, `streams`, `reloader`, `controller` | shared state of each of these parts |
//! | `counters`, `audit`, `page_keys`, `watch` | counters for metrics, the log of changes, logins of the web page, and the history of problems |
//! | `context` | [`context::Context`], the handles of all this state, which every task gets |
//! | `accept`, `effects` | accept loops of all ports; the execution of a client's operations |
//! | `start` | reading and checking all files, before any port is open |
//! | `reload` | updates of bundle, configuration and certificate while the node runs |
//! | `session` | connections of clients |
//! | `bridge` | connections to other brokers |
//! | `home` | task that serves streams |
//! | `usage` | records of each tenant's usage |
//! | `ops` | operators' socket, metrics, health routes, web page and logs |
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
#[path = "../core/fixtures.rs"]
#[expect(dead_code, reason = "these tests need names only")]
mod fixtures;
pub mod limits;
pub use turns::session_runtime;
