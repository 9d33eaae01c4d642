//! Commands that a new user needs first: to create or join a fabric, start and stop a broker, and exchange messages.

pub(crate) mod demo;
pub(crate) mod dev;
pub(crate) mod init;
pub(crate) mod join;
pub(crate) mod publish;
pub(crate) mod start;
pub(crate) mod status;
pub(crate) mod stop;
pub(crate) mod subscribe;
pub(crate) mod token;
