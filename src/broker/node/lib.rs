//! The Glocal broker: the tasks of one running node.
//!
//! This crate moves bytes between connections and the state machines of `glocal-engine`, which make the decisions.
//! Sessions (client connections) and bridges (connections between brokers) interact only through `glocal-core`. The
//! tenant is never read from a message.
//!
//! This crate is internal to Glocal. Each folder uses only the folders above it in this table:
//!
//! | folder | contents |
//! | --- | --- |
//! | `log_text`, `reasons` | escaping of error texts for the log; enums of reasons with stable codes |
//! | `state_dir` | the lock and the small files in `state_dir` |
//! | `trust` | certificates, signatures of bundles, and the configuration of TLS |
//! | `turns`, `control_queue` | fair shares of the processor, and of the control task |
//! | `audit` | the audit log |
//! | `context` | [`context::Context`], which every task gets, and the state that tasks share through it |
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
pub mod context;
pub mod control_queue;
mod effects;
pub mod home;
mod log_text;
pub mod node;
pub mod ops;
mod reasons;
pub mod reload;
mod session;
pub mod start;
pub mod state_dir;
mod tasks;
pub mod trust;
mod turns;
pub mod usage;

pub use glocal_engine::bridge::patch;
pub use node::Node;
pub use start::{Listening, StartError, prepare};

#[cfg(test)]
#[path = "../../logic/core/fixtures.rs"]
#[expect(dead_code, reason = "these tests need names only")]
mod fixtures;
pub mod limits;
pub use turns::session_runtime;
