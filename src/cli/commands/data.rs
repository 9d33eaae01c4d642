//! Commands for requests and stored data.

pub(crate) mod archive;
pub(crate) mod forward;
pub(crate) mod kv;
pub(crate) mod object;
pub(crate) mod reply;
pub(crate) mod request;
pub(crate) mod seal;
pub(crate) mod stream;
