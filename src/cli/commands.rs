//! The commands, in the groups of `glocal --help`. No command imports another; they share [`crate::shared`].

pub(crate) mod data;
pub(crate) mod first_hour;
pub(crate) mod identity;
pub(crate) mod migration;
pub(crate) mod on_call;
pub(crate) mod operators;
pub(crate) mod shell;
