//! Tests with real brokers, by topic.

pub(crate) mod attacks;
pub(crate) mod bridges;
mod bundles;
mod limits;
mod messages;
mod operation;
mod stores;
