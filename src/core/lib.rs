//! The decisions of the Glocal mesh, without I/O.
//!
//! This crate decides how names are parsed, which principal a certificate proves and which operations it may do. It also decides
//! which subscribers and brokers receive a message, and in which order bytes leave. Nothing is routed without a
//! [`policy::Permit`]. Everything is deterministic: the time is an argument. The crate uses no sockets, files, clocks, threads or
//! random numbers.

pub mod access;
pub mod control;
pub mod count;
pub mod delivery;
pub mod deny;
pub mod format;
pub mod guard;
pub mod headers;
pub mod home;
pub mod keys;
pub mod limits;
pub mod mesh;
pub mod name;
pub mod policy;
pub mod queue;
pub mod quota;
pub mod table;
pub mod tenant;
pub mod text;
pub mod time;

#[cfg(test)]
mod fake_link_crypto;
#[cfg(test)]
mod fixtures;

// Other crates include these files, too, which therefore use this crate by its name.
#[cfg(test)]
extern crate self as glocal_core;
