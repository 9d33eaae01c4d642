//! Copies of a message: for sessions here, for other brokers, and for the home. They collect in a [`batch`].

pub mod batch;
pub(crate) mod forward;
pub(crate) mod home;
pub(crate) mod local;
pub mod loss_report;
pub mod reliable;
pub mod routed;
