//! Copies streams between stores: sources and mirrors at the receiver, their origins at the sender, and streams at every site.

pub(super) mod aging;
mod confined;
pub(super) mod definitions;
pub(super) mod domain;
mod intake;
pub(super) mod mirror;
pub(super) mod origin;
pub(super) mod path;
pub(super) mod source;
