//! Queues of outgoing bytes for sessions and edges, and their schedulers.

pub mod claims;
pub mod inbox;
pub mod listeners;
pub mod meter;
pub mod notes;
pub mod pulls;
pub mod sched;
pub mod session;
