//! Shared state of this broker's *edges*, its configured links to other brokers. The tasks of `bridge`, which run the
//! connections, write it. Reloads, reports and the controller use it, too.

pub mod attach;
pub mod dial_requests;
pub mod duplicates;
pub mod later_incarnation;
pub mod link_state_window;
pub mod status;
pub mod tunnels;
