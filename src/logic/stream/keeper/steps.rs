//! Divides the keeper's work into short steps, and decides which comes next.

pub(super) mod agenda;
pub(super) mod aside;
pub(super) mod job;
pub(super) mod owner;
pub(super) mod progress;
