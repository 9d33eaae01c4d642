//! Fan-out of a message: to sessions of this broker, to other brokers, and to the store of its streams. The copies
//! collect in a [`batch`].
//!
//! `publish` is the path of a message from a session of this broker, and the best place to begin reading.

pub(crate) mod answer;
pub mod batch;
pub(crate) mod confined;
pub(crate) mod device;
pub mod drain;
pub(crate) mod forward;
pub(crate) mod health;
pub(crate) mod home;
pub(crate) mod local;
pub mod loss_report;
pub(crate) mod publish;
pub(crate) mod queued;
pub mod reliable;
pub mod routed;
pub(crate) mod transit;
pub(crate) mod unreached;
