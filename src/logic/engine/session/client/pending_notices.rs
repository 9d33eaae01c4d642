//! Coalesces the notices that inform a client that its unacknowledged publishes have missed a broker.
//!
//! A flood of such publishes causes only a few frames per second.

use bytes::BytesMut;
use glocal_core::time::Time;
use glocal_wire::control::Unreached;

use crate::deliver::unreached::Missed;
use crate::message::encoder::append;

/// Minimum interval between two batches of notices, in milliseconds.
const UNREACHED_NOTICE_MS: u64 = 250;

/// Notices that have not been sent to the client yet.
#[derive(Debug, Default)]
pub(super) struct PendingNotices {
    /// One notice for each outcome. It counts all such messages, and describes the first one.
    notices: Vec<Unreached>,
    next_at: Time,
}

impl PendingNotices {
    /// Counts one message. `notice` is called only for the first message with this outcome.
    pub(super) fn add(&mut self, missed: Missed, notice: impl FnOnce() -> Unreached) {
        let is_same =
            |known: &&mut Unreached| known.stream == missed.is_stream && known.delivered == missed.is_delivered;
        match self.notices.iter_mut().find(is_same) {
            Some(known) => known.messages += 1,
            None => self.notices.push(notice()),
        }
    }

    /// Appends the notices to `out` if the interval has passed.
    pub(super) fn write_due(&mut self, now: Time, out: &mut BytesMut) {
        if now >= self.next_at {
            self.next_at = now.plus_millis(UNREACHED_NOTICE_MS);
            self.write(out);
        }
    }

    /// Appends the notices.
    pub(super) fn write(&mut self, out: &mut BytesMut) {
        for notice in self.notices.drain(..) {
            append(out, &notice.into());
        }
    }
}
