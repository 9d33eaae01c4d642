//! Handlers of the routes. Each turns one call into requests of the session's client.

pub(crate) mod buckets;
pub(crate) mod keys;
pub(crate) mod messages;
pub(crate) mod objects;
pub(crate) mod plain;
pub(crate) mod publish;
mod stored;
pub(crate) mod streams;
pub(crate) mod work;
