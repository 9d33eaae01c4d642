//! Enforces a tenant's limits on size, age, memory and rate, and reports its usage.

pub(super) mod backlog;
pub(super) mod budget;
pub(super) mod capacity;
pub(super) mod expiry;
mod intake;
pub(super) mod ledger;
pub(super) mod refusals;
pub(super) mod reservation;
pub(super) mod retention;
pub(super) mod survey;
pub(super) mod usage;
