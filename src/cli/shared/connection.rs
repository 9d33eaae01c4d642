//! A client's connection to a broker, with its contexts, keys and certificates.

pub(crate) mod connect;
pub(crate) mod context_store;
pub(crate) mod forms;
pub(crate) mod http_proxy;
pub(crate) mod inquire;
pub(crate) mod join_lock;
pub(crate) mod keys;
pub(crate) mod renewal;
pub(crate) mod retry;
pub(crate) mod spare;
pub(crate) mod used_context;
