//! Commands for whoever is on call.

#[cfg(feature = "bench")]
pub(crate) mod bench;
pub(crate) mod disconnect;
pub(crate) mod edges;
pub(crate) mod page;
pub(crate) mod routes;
pub(crate) mod sessions;
pub(crate) mod top;
pub(crate) mod trace;
