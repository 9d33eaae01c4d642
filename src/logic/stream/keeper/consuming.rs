//! Delivers stored messages to consumers, and handles their acknowledgements.
//!
//! The work is done by the methods of [`host::Consumers`]. They reach only those parts of the keeper that [`host`]
//! lists.

pub(super) mod acknowledge;
pub(super) mod consumer;
pub(super) mod dead;
pub(super) mod deliver;
pub(super) mod flow;
pub(super) mod forward;
mod host;
pub(super) mod listeners;
pub(super) mod pending;
pub(super) mod priority;
pub(super) mod pull;
pub(super) mod push;
pub(super) mod routes;
