//! Load generators and measurements for message brokers: the shared part of `glocal bench` and of the programs in `tests/bench`.
//!
//! Rates are open loop: a latency counts from the moment a message was due, even if it was sent later. Every published message is
//! counted as arrived, lost, repeated or out of order. Messages that this side drops are counted separately. [`watch`] detects if
//! the load program itself was too slow for useful results.
//!
//! The crate parses no command line. Only [`mesh`] connects to brokers of this project. Programs for other brokers disable that
//! feature.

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
