//! State about the *controller*, the broker that enrols machines and renews certificates. The crate `glocal-controller`
//! writes it, and this crate shows it in reports and metrics.

pub mod brokers;
pub mod clock;
pub mod enroll_proxy;
pub mod enrolment;
pub mod questions;
