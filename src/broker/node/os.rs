//! Access to the operating system: clocks, random numbers, file descriptors, Unix sockets, users, and the files in
//! `state_dir`.

pub(crate) mod absence_file;
pub mod clock;
pub mod descriptors;
pub(crate) mod fine_timer;
pub mod gauge;
pub(crate) mod handoff;
pub mod last_backup;
pub mod live;
pub mod owner;
pub mod paced;
pub mod proxies;
pub(crate) mod random;
pub(crate) mod reasons;
pub(crate) mod restored_clock;
pub mod socket;
pub mod state;
pub mod user;
