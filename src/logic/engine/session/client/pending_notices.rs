//! Coalesces the notices that tell a client that its unacknowledged publishes have missed a broker.
//!
//! A flood of such publishes causes only a few frames per second.

use bytes::BytesMut;
use glocal_core::time::Time;
use glocal_wire::control::Unreached;

use crate::deliver::unreached::Missed;
use crate::message::encoder::append;

/// Shortest time between two notices that tell a client that its unacknowledged publishes have missed a broker, in
/// milliseconds.
const UNREACHED_NOTICE_MS: u64 = 250;

/// Notices that the client has not got yet.
#[derive(Debug, Default)]
pub(super) struct PendingNotices {
    /// One notice for each outcome. It counts all such messages, and describes the first one.
    notices: Vec<Unreached>,
    next_at: Time,
}

impl PendingNotices {
    /// Counts one message. `notice` describes it.
    pub(super) fn add(&mut self, missed: Missed, notice: impl FnOnce() -> Unreached) {
        let is_same =
            |known: &&mut Unreached| known.stream == missed.is_stream && known.delivered == missed.is_delivered;
        match self.notices.iter_mut().find(is_same) {
            Some(known) => known.messages += 1,
            None => self.notices.push(notice()),
        }
    }

    /// Appends the notices if their time has come.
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
