//! Durable streams: every decision about stored messages, without I/O.
//!
//! The *home* of a tenant is the broker that stores its streams. The home keeps rows with encrypted values in a
//! [`store::Store`].

pub mod check;
mod clock;
mod codec;
pub mod config;
mod cron;
pub mod home;
pub mod keeper;
pub mod key;
pub mod limits;
pub mod load;
pub mod protocol;
mod rows;
pub mod store;
mod summary;

pub use clock::Now;
