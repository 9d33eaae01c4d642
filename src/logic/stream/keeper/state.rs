//! Holds the keeper's state, and loads, saves, repairs and audits its rows.

pub(super) mod ahead;
pub(super) mod audit;
pub(super) mod cache;
pub(super) mod catalog;
pub(super) mod damage;
pub(super) mod jumps;
pub(super) mod persist;
pub(super) mod resumption;
