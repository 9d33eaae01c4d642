//! Access to the operating system: clocks, timers, random numbers, file descriptors, Unix sockets and users. The crate
//! contains no broker logic.
//!
//! The crate is internal to Glocal, and its API may change in any release.

pub mod clock;
pub mod descriptors;
pub mod fine_timer;
pub mod gauge;
pub mod handoff;
pub mod live;
pub mod owner;
pub mod paced;
pub mod random;
pub mod socket;
pub mod user;
