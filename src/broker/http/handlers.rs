//! Handlers of the HTTP routes. Each turns one HTTP request into operations of the Glocal client that belongs to the
//! connection.

pub(crate) mod buckets;
pub(crate) mod keys;
pub(crate) mod messages;
pub(crate) mod objects;
pub(crate) mod plain;
pub(crate) mod publish;
mod stored;
pub(crate) mod streams;
pub(crate) mod work;
