//! Lets frames share a packet on a *metered edge*, a link to another broker that is paid by the byte.
//!
//! A packet and its acknowledgement cost more than a small message, and another frame often follows a moment later: a
//! stored copy follows its live copy, and a response follows the receipt of its request. So the first frame after a
//! pause is delayed briefly. Frames of a busy edge are never delayed, so a publisher that awaits each acknowledgement
//! keeps its rate.

use glocal_core::limits::{METERED_PACKET_LINGER_MS, METERED_PAUSE_MS};
use glocal_core::time::Time;

/// Decides when the queued frames of an edge are sent.
#[derive(Clone, Copy, Debug, Default)]
pub(super) enum Linger {
    /// The last write has not emptied the lanes, or there was no write yet.
    #[default]
    Busy,
    /// The last write has emptied the lanes at this time.
    IdleSince(Time),
    /// The first frame after a pause waits until this time.
    Until(Time),
}

impl Linger {
    /// Returns the time until which the queued frames wait, or `None` if they can be sent now.
    pub(super) fn waits_until(&mut self, now: Time) -> Option<Time> {
        if let Self::IdleSince(since) = *self
            && now >= since.plus_millis(METERED_PAUSE_MS)
        {
            *self = Self::Until(now.plus_millis(METERED_PACKET_LINGER_MS));
        }
        match *self {
            Self::Until(until) if now < until => Some(until),
            _ => None,
        }
    }

    /// Notes a write. `is_drained` is true if the write has emptied the lanes.
    pub(super) const fn wrote(&mut self, is_drained: bool, now: Time) {
        *self = if is_drained { Self::IdleSince(now) } else { Self::Busy };
    }
}
