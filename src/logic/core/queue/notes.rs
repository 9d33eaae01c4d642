//! A bounded queue of *notes*: events such as acknowledgements and refusals, which an MQTT session's state machine
//! handles itself and does not send to its client.
//!
//! The state machines of other protocols pass such events on as frames. That of MQTT must act on them, also while its
//! client reads nothing.

use bytes::Bytes;

use crate::limits::{QUEUED_FRAME_OVERHEAD_BYTES, SESSION_NOTES_BYTES_MAX};
use crate::mesh::routes::BrokerIndex;
use crate::mqtt::stored::{Enqueued, Event};

/// Event for the machine of a session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Note {
    /// All reachable brokers with subscribers have the publish with this number.
    Delivered(u64),
    /// The publish with this number has missed its stream.
    MissedStream(u64),
    /// The subscription with this number was refused, or is no longer permitted.
    Refused {
        /// Number of the subscription.
        sid: u32,
        /// True if a limit is the reason, and no rule.
        is_limit: bool,
    },
    /// Response of a store.
    Answer {
        /// Reply subject after [`crate::mqtt::REPLY_PREFIX`].
        key: Box<str>,
        /// Payload. It is empty if no stream stores the message.
        payload: Bytes,
    },
    /// The session store has committed a publish.
    Queued {
        /// Reply subject after [`crate::mqtt::REPLY_PREFIX`].
        key: Box<str>,
        /// Result.
        queued: Enqueued,
    },
    /// A session of the same agent at another broker has sent a claim of this client id, or confirms the takeover.
    Takeover {
        /// Broker of that session.
        broker: BrokerIndex,
        /// Payload.
        payload: Bytes,
    },
    /// The session store has an event for the attachment with this number. Its window limits the deliveries.
    Store(u32, Event),
    /// A new connection at this broker wants the session.
    Claimed,
}

/// Notes that a session has yet to take.
#[derive(Debug, Default)]
pub(super) struct Notes {
    list: Vec<Note>,
    bytes: usize,
}

impl Notes {
    /// Adds a note. A response or a takeover with contents is dropped if too many bytes wait; other notes are always
    /// added. Each wait for a note has a time limit, so a lost one is never taken for a success.
    pub(super) fn push(&mut self, note: Note) {
        let payload_bytes = match &note {
            Note::Queued { key, .. } => key.len(),
            Note::Answer { key, payload } => key.len() + payload.len(),
            Note::Takeover { payload, .. } => payload.len(),
            _ => 0,
        };
        if self.bytes < SESSION_NOTES_BYTES_MAX || payload_bytes == 0 {
            self.bytes += payload_bytes + QUEUED_FRAME_OVERHEAD_BYTES;
            self.list.push(note);
        }
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.list.is_empty()
    }

    pub(super) fn take(&mut self) -> Vec<Note> {
        std::mem::take(self).list
    }
}
