//! Queues of outgoing bytes for clients' sessions and for connections to other brokers (*edges*), and their schedulers.
//!
//! Routing finds a [`session::SessionHandle`] or an edge, and pushes frames into its [`inbox::Inbox`]. The inbox is the
//! lock and the waker around a scheduler. The task that owns the connection drains the inbox, and the scheduler decides
//! which bytes leave next. Start reading at [`sched`].

pub mod claims;
pub mod inbox;
pub mod listeners;
pub mod meter;
pub mod notes;
pub mod pulls;
pub mod sched;
pub mod session;
