//! Commands for on-call operators, who diagnose and measure a running fabric.

#[cfg(feature = "bench")]
pub(crate) mod bench;
pub(crate) mod disconnect;
pub(crate) mod edges;
pub(crate) mod page;
pub(crate) mod routes;
pub(crate) mod sessions;
pub(crate) mod top;
pub(crate) mod trace;
