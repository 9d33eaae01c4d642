//! Load generators and measurements for message brokers: the shared part of `glocal bench` and of the programs in
//! `tests/bench`.
//!
//! The load is open loop: latency is measured from the moment that a message was due, even if it was sent later. Every
//! published message is counted as arrived, lost, duplicated or out of order. Messages that the load generator itself
//! drops are counted separately. [`watch`] detects whether the load generator was too slow to give useful results.
//!
//! The crate parses no command line. Only [`mesh`] connects to Glocal brokers. Load generators for other brokers
//! disable that feature.

pub mod cpu;
pub mod flood_process;
pub mod head;
pub mod latency;
pub mod limits;
#[cfg(feature = "mesh")]
pub mod mesh;
pub mod pace;
pub mod report;
pub mod spread;
pub mod victim;
pub mod watch;

/// Callback for progress: a text, the number of finished steps, and their total.
pub type Progress<'a> = &'a mut dyn FnMut(&str, u64, u64);
