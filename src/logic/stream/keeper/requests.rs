//! Handles the requests that manage streams and consumers, and builds their responses.

pub(super) mod advisory;
pub(super) mod answers;
pub(super) mod api;
pub(super) mod changes;
pub(super) mod consumers;
pub(super) mod draft;
pub(super) mod keys;
pub(super) mod migration;
pub(super) mod patch;
pub(super) mod removal;
pub(super) mod streams;
pub(super) mod strict;
