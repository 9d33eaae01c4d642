//! Shared state of this broker's edges. The tasks of `bridge` write it; reloads, reports and the controller use it, too.

pub mod attach;
pub mod dial_requests;
pub mod duplicates;
pub mod later_incarnation;
pub mod status;
pub mod tunnels;
