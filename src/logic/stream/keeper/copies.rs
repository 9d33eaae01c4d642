//! Replicates streams between stores: sources and mirrors at the receiver, their origins at the sender, and streams at
//! every site. In this code, a *copy* is a source or a mirror.
//!
//! The work is done by the methods of [`host::Copies`]. They reach only those parts of the keeper that [`host`] lists.

pub(super) mod aging;
mod confined;
pub(super) mod definitions;
mod host;
mod mirror;
pub(super) mod origin;
pub(super) mod path;
pub(super) mod quarantine;
pub(super) mod source;
