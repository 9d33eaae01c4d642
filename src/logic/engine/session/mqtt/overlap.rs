//! Prevents loss and duplicates just after an MQTT session has moved from memory into the *session store*, which keeps
//! persistent sessions on disk.
//!
//! Other stores learn the session's filters a moment later. Until then they mark the live copies that they queue for
//! other sessions, but queue nothing for this one. So for [`MQTT_OVERLAP_MS`], the session accepts all live copies from
//! other brokers directly, which also keeps their order. A marked message then arrives live, from the store, or on both
//! paths. Its id identifies the duplicate.

use std::collections::BTreeSet;

use glocal_core::hash::fnv1a;
use glocal_core::limits::MQTT_OVERLAP_MS;
use glocal_core::mqtt::message::mark_of;
use glocal_core::time::Time;

use super::outbox::Arrival;
use crate::limits::{MQTT_REPEAT_MS_MAX, MQTT_TIMEOUT_MS_MAX};
use crate::message::record::Record;

/// Maximum number of messages that a session remembers after a takeover to detect their second copy, live or from the
/// store. Further messages may be delivered twice.
const MQTT_OVERLAP_IDS_MAX: usize = 65_536;

/// Estimated memory of one id, in bytes.
const ID_BYTES: usize = 24;

/// State of the period in which a message can arrive both live and from the store.
#[derive(Debug)]
pub(super) struct Overlap {
    /// Time until which the session accepts live copies.
    until: Time,
    /// True until the last live copy has had time to arrive.
    is_running: bool,
    /// Messages that the client has received on one path, each with true if that path was the store.
    seen: BTreeSet<(u64, bool)>,
}

impl Overlap {
    /// Begins the period of live copies. The ids of an `earlier` period are kept.
    pub(super) fn begin(earlier: Option<Box<Self>>, now: Time) -> Box<Self> {
        let seen = earlier.map(|earlier| earlier.seen).unwrap_or_default();
        Box::new(Self { until: now.plus_millis(MQTT_OVERLAP_MS), is_running: true, seen })
    }

    pub(super) const fn until(&self) -> Time {
        self.until
    }

    /// Advances the time. Returns true once the last live copy has had time to arrive.
    pub(super) fn poll_ended(&mut self, now: Time) -> bool {
        self.is_running = self.wakes_at().is_some_and(|time| now < time);
        !self.is_running
    }

    /// Returns true if the store has had time to deliver its copies of these messages to the connection that began at
    /// `connected_at`.
    pub(super) fn is_stale(&self, connected_at: Time, now: Time) -> bool {
        now >= connected_at.max(self.until).plus_millis(MQTT_REPEAT_MS_MAX)
    }

    pub(super) fn wakes_at(&self) -> Option<Time> {
        if self.is_running { Some(self.until.plus_millis(MQTT_TIMEOUT_MS_MAX)) } else { None }
    }

    pub(super) fn held_bytes(&self) -> usize {
        self.seen.len() * ID_BYTES
    }

    /// Records a message that is due for the client. Returns true if the client has already received it on the other
    /// path.
    pub(super) fn check_duplicate(&mut self, record: &Record<'_>, arrival: Arrival) -> bool {
        let id = if let Some(entry) = arrival.entry {
            entry.id
        } else if let Some(mark) = mark_of(record.headers) {
            mark.id
        } else {
            0
        };
        if id == 0 || record.share.is_some() {
            return false;
        }
        // A publisher can forge a mark. Because the key includes the subject, a forgery affects only the topics that
        // this publisher may write.
        let key = id ^ fnv1a(record.name.iter().copied());
        let is_stored = arrival.entry.is_some();
        if self.seen.remove(&(key, !is_stored)) {
            return true;
        }
        // An entry that arrives after the period needs no record, because no live copy can follow it.
        if (!is_stored || self.is_running) && self.seen.len() < MQTT_OVERLAP_IDS_MAX {
            self.seen.insert((key, is_stored));
        }
        false
    }
}
