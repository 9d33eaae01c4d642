//! Stores published messages in streams: singly, in batches, and by schedule.

pub(super) mod atomic;
pub(super) mod confirmation;
pub(super) mod counter;
pub(super) mod directives;
pub(super) mod duplicates;
pub(super) mod fast;
pub(super) mod headers;
pub(super) mod ids;
pub(super) mod mapping;
pub(super) mod messages;
pub(super) mod publish;
pub(super) mod republish;
pub(super) mod results;
pub(super) mod room;
pub(super) mod schedule;
pub(super) mod schedule_list;
pub(super) mod subjects;
