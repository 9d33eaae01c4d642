//! The decisions of the Glocal mesh, without I/O.
//!
//! This crate decides how names are parsed, which principal a certificate proves and which operations it may do. It also decides
//! which subscribers and brokers receive a message, and in which order bytes leave. Nothing is routed without a
//! [`policy::Permit`]. Everything is deterministic: the time is an argument. The crate uses no sockets, files, clocks, threads or
//! random numbers.

pub mod bundle;
pub mod busy_poll;
pub mod claims;
pub mod control;
pub mod count;
pub mod deny;
pub mod edge;
pub mod format;
pub mod guard;
pub mod handshakes;
pub mod headers;
pub mod home;
pub mod identity;
pub mod inbox;
pub mod interest;
pub mod keys;
pub mod limits;
pub mod loss_report;
pub mod memory;
pub mod name;
pub mod naming;
pub mod pem;
pub mod places;
pub mod policy;
pub mod port;
pub mod pulls;
pub mod rate;
pub mod reliable;
pub mod replies;
pub mod routes;
pub mod sched;
pub mod sink;
pub mod table;
pub mod tenant;
pub mod text;
pub mod time;
pub mod topology;
pub mod turns;
pub mod work;

#[cfg(test)]
mod fake_link_crypto;
#[cfg(test)]
mod fixtures;

// Other crates include these files, too, which therefore use this crate by its name.
#[cfg(test)]
extern crate self as glocal_core;
