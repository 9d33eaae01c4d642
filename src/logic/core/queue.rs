//! Queues of outgoing bytes for clients' sessions and for connections to other brokers (*edges*), and their schedulers.

pub mod claims;
pub mod inbox;
pub mod listeners;
pub mod meter;
pub mod notes;
pub mod pulls;
pub mod sched;
pub mod session;
