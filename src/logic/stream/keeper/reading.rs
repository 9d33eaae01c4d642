//! Searches a stream, and serves reads that need no consumer.

pub(super) mod batch;
pub(super) mod count;
pub(super) mod get;
pub(super) mod held_gets;
pub(super) mod latest;
pub(super) mod overdue;
pub(super) mod search;
pub(super) mod spans;
pub(super) mod walk;
