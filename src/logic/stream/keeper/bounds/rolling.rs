//! Lets the logs of a home *roll*, which means to replace old messages by new ones, when the tenant's quota is reached.
//!
//! The owner of a log with `max_bytes` and `discard: old` prefers new messages to old ones. Above the quota, such a log
//! therefore deletes as much as it adds, so other streams cannot block it. Rolling never shrinks a log below half of
//! its `max_bytes`, which is its *floor*. A log below its floor refuses new messages.
//!
//! Sites do not roll, because the home may not have collected their oldest messages yet.

use glocal_core::jetstream::ApiError;
use glocal_core::limits::PROBLEM_RECENT_MS;
use glocal_core::time::Time;

use crate::config::{Discard, Retention, limit};
use crate::keeper::state::catalog::Stream;
use crate::keeper::{Keeper, StepError, StreamId};

/// Count of the messages that a tenant's logs have deleted because of the quota. The count is not stored.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::keeper) struct RollCount {
    pub(in crate::keeper) messages: u64,
    last_at: Option<Time>,
}

/// Bytes that a log has added above the quota, less those that it has deleted since. It is negative after the deletion
/// of a larger message.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::keeper) struct Debt(i64);

impl RollCount {
    pub(in crate::keeper) fn is_recent(self, now: Time) -> bool {
        self.last_at.is_some_and(|at| now < at.plus_millis(PROBLEM_RECENT_MS))
    }
}

impl Debt {
    pub(in crate::keeper) const fn is_outstanding(self) -> bool {
        self.0 > 0
    }

    /// Reduces the debt by a deleted message. Credit does not accumulate, so a purge cannot offset later growth.
    pub(in crate::keeper) fn pay(&mut self, bytes: u64) {
        self.0 = self.0.max(0).saturating_sub_unsigned(bytes);
    }
}

impl Keeper {
    /// Returns true if a stream accepts messages above the quota.
    pub(in crate::keeper) fn rolls(&self, stream: &Stream) -> bool {
        self.floor_of(stream).is_some_and(|floor| stream.limited_bytes() >= floor)
    }

    fn floor_of(&self, stream: &Stream) -> Option<u64> {
        let config = &stream.row.config;
        let is_log = config.retention == Retention::Limits && config.discard == Discard::Old;
        let may_roll = is_log && self.site().is_none() && !stream.row.is_closed() && !stream.row.is_deleted;
        if !may_roll {
            return None;
        }
        Some(limit(config.max_bytes)?.div_ceil(2))
    }

    /// Adds an appended message to its log's debt, if the log is rolling above the quota.
    #[inline]
    pub(in crate::keeper) fn note_growth(&mut self, id: StreamId, bytes: u64) -> Result<(), ApiError> {
        if self.used_bytes() > self.quota.bytes && self.rolls(self.catalog.stream(id)?) {
            let Debt(debt) = &mut self.catalog.stream_mut(id)?.debt;
            *debt = debt.saturating_add_unsigned(bytes);
        }
        Ok(())
    }

    /// Deletes the oldest message of a log with an open debt. Cancels the debt if usage is within the quota again, or
    /// if the log is at its floor.
    pub(in crate::keeper) fn roll(&mut self, id: StreamId) -> Result<(), StepError> {
        let stream = self.catalog.stream(id)?;
        let spare_bytes = match self.floor_of(stream) {
            Some(floor) if self.used_bytes() > self.quota.bytes => stream.limited_bytes().saturating_sub(floor),
            _ => 0,
        };
        if spare_bytes == 0 || self.oldest_limited(id)?.bytes > spare_bytes {
            self.catalog.stream_mut(id)?.debt = Debt::default();
            return Ok(());
        }
        let before = self.state(id)?.messages;
        self.trim(id)?;
        let deleted = before.saturating_sub(self.state(id)?.messages);
        self.rolled = RollCount { messages: self.rolled.messages + deleted, last_at: Some(self.now) };
        Ok(())
    }
}
