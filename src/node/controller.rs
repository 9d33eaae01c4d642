//! State that the crate `glocal-controller` writes, and that the node shows in its reports and metrics.

pub mod brokers;
pub mod enrolment;
pub mod health;
