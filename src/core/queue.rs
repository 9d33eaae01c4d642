//! Waiting bytes: the lanes of sessions and edges, and the order in which they are served.

pub mod claims;
pub mod inbox;
pub mod listeners;
pub mod meter;
pub mod notes;
pub mod pulls;
pub mod sched;
pub mod session;
