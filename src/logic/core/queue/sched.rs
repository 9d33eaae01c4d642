//! Fair scheduling of outgoing frames among tenants and message classes, on connections to clients and to other brokers
//! (*edges*). Frames wait in *lanes*, one bounded queue for each tenant and class.
//!
//! There are two levels of deficit-weighted round robin, both in bytes. [`Hdwrr`] shares an edge among tenants by their
//! weights. `ClassQueue` shares the part of one tenant among its four classes, so a tenant does not get a larger part
//! by publishing its flood as `live`. The egress of a session is [`SessionLanes`]: control frames go first, then the
//! session's own tenant and the observed ones take turns by bytes, each with its own `ClassQueue`. A [`Line`] shares a
//! link among the lanes of several edges in the same way, and a [`Finder`] finds its rate.
//!
//! The schedulers give these guarantees:
//!
//! - A lane is FIFO, apart from urgent frames.
//! - Every pushed byte is sent, reported as dropped, or still queued.
//! - Every queue has a memory limit.
//! - Scheduling is work-conserving: the share of an idle tenant goes to the others.
//! - The cost of a slice grows only with the logarithm of the number of tenants, and an idle tenant costs nothing.
//!
//! The schedulers never read a clock, and never parse a frame. The core algorithm is in `round.rs`.

mod backpressure;
mod class_round;
mod classes;
mod credit;
mod finder;
mod flight;
mod hdwrr;
mod lane;
mod line;
mod observed;
mod overload;
mod pace;
mod round;
mod session;
mod shaper;
mod urgent;
mod window;
mod window_limit;

use bytes::Bytes;

pub use crate::count::Drop as DropReason;
pub use classes::ClassConfig;
pub use credit::CreditWindow;
pub use finder::{Congestion, EdgeSample, FINDER_TICK_MS, Finder, LineSample, PathTick};
pub use flight::Flight;
pub use hdwrr::{Hdwrr, HdwrrConfig, Slice};
pub use line::{Direction, LaneCredit, Line, Weights, wire_bytes};
pub use overload::Overload;
pub use session::{ControlOverflow, SessionLanes};
pub use urgent::{AckedFlow, CumulativeAck, Placement};
pub use window::{Delivered, SendWindow};
pub use window_limit::{PathSample, WindowLimit};

use crate::keys::TenantKey;
use crate::name::Class;
use crate::time::Time;
use crate::usage::Volume;

/// State of one lane, for reports.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Backlog {
    /// Queued bytes.
    pub bytes: usize,
    /// True if the lane holds more than three quarters of its limit. The margin keeps a single write from clearing it.
    pub is_full: bool,
    /// Time at which the oldest frame was queued.
    pub since: Option<Time>,
    /// True if the lane drops `live` frames that have waited for [`crate::limits::LIVE_AGE_MS_MAX`].
    pub expires: bool,
    /// True if the session is closed when this lane must drop a frame.
    pub is_gapless: bool,
}

/// Output of a session, for reports.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Output {
    /// Messages that have left the lanes.
    pub messages: u64,
    /// Bytes of their frames.
    pub bytes: u64,
    /// Bytes that wait in the lanes, with their bookkeeping.
    pub held_bytes: usize,
}

/// One encoded frame in a lane, or a short run of small frames that are queued, sent and dropped together.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QueuedFrame {
    /// The frame, or its first part.
    pub bytes: Bytes,
    /// Large payload shared with other targets, sent after `bytes`.
    pub tail: Option<Bytes>,
    /// Time at which it was queued. Set by the push.
    pub queued_at: Time,
    /// Sequence number of the push into a session's lanes. It wraps around.
    pub arrival: u32,
    /// Milliseconds after `queued_at` at which a `live` frame expires, if it has its own limit.
    pub ttl_ms: Option<u32>,
    /// True if later frames of the lane depend on it (an announcement of a handle). It never expires and is never
    /// dropped for another frame.
    pub pinned: bool,
    /// Position in the lane. It is [`Placement::Fifo`] unless the frame is pinned.
    pub placement: Placement,
    /// True if capacity was granted in advance. The frame is then queued even if the lane has filled up since.
    pub admitted: bool,
    /// Number of frames in the run.
    pub frames: u32,
    /// True if its messages count in the usage of their receiver.
    pub is_counted: bool,
    /// Size of their payloads.
    pub payload_bytes: u32,
}

impl QueuedFrame {
    /// Returns a frame in one piece.
    #[must_use]
    pub const fn new(bytes: Bytes) -> Self {
        Self {
            bytes,
            tail: None,
            queued_at: Time(0),
            arrival: 0,
            ttl_ms: None,
            pinned: false,
            placement: Placement::Fifo,
            admitted: false,
            frames: 1,
            is_counted: false,
            payload_bytes: 0,
        }
    }

    /// Returns the frame with its own copy of `bytes`, so that it does not keep a larger buffer in memory.
    #[must_use]
    fn detached(mut self) -> Self {
        self.bytes = Bytes::copy_from_slice(&self.bytes);
        self
    }

    /// Returns the frame with a time to live.
    #[must_use]
    pub const fn with_ttl_ms(mut self, ttl_ms: Option<u32>) -> Self {
        self.ttl_ms = ttl_ms;
        self
    }

    /// Returns the same bytes as a run of `frames` frames.
    #[must_use]
    pub const fn with_frames(mut self, frames: u32) -> Self {
        self.frames = frames;
        self
    }

    /// Returns the frame with the size of its payloads, if they count in the usage.
    #[must_use]
    pub fn with_counted_payload(mut self, payload_bytes: Option<usize>) -> Self {
        self.is_counted = payload_bytes.is_some();
        self.payload_bytes = payload_bytes.and_then(|bytes| u32::try_from(bytes).ok()).unwrap_or(0);
        self
    }

    /// Returns the frame with the flag `admitted`.
    #[must_use]
    pub const fn with_admitted(mut self, admitted: bool) -> Self {
        self.admitted = admitted;
        self
    }

    /// Returns the frame as a pinned one, which never expires and is never dropped for another frame.
    #[must_use]
    pub const fn pinned(mut self) -> Self {
        self.pinned = true;
        self
    }

    /// Returns the frame as a pinned one with a rule for its position.
    #[must_use]
    pub const fn pinned_as(mut self, order: Placement) -> Self {
        self.placement = order;
        self.pinned()
    }

    /// Returns the length of both parts.
    pub fn len(&self) -> usize {
        self.bytes.len() + self.tail.as_ref().map_or(0, Bytes::len)
    }

    /// Returns true if the frame has no bytes. Such a frame is never queued.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

/// Result of a push.
#[must_use = "a dropped frame is counted, and a refused reliable one slows its publisher"]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pushed {
    /// It is queued.
    Queued,
    /// The frame was not queued, because the lane is full. A `tele` frame is dropped; the caller holds back a `ctrl` or
    /// `bulk` frame.
    DroppedNewest,
    /// The frame is queued, and older frames of its own lane, `live` or `tele`, were dropped for it. They are not in
    /// any [`Drops`].
    DroppedOldest {
        /// Dropped frames.
        frames: u64,
        /// Dropped bytes.
        bytes: u64,
    },
}

/// Frames of one lane that were lost for one reason.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DropRecord {
    /// The tenant, or `None` if the lanes belong to one session whose tenant the caller knows.
    pub tenant: Option<TenantKey>,
    /// The class.
    pub class: Class,
    /// The reason: `Aged`, `LaneFull`, `Memory` or `Gone`.
    pub reason: DropReason,
    /// Frames.
    pub frames: u64,
    /// Bytes.
    pub bytes: u64,
}

/// Part of a session's stream that was taken from its lanes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Dequeued {
    /// The tenant, if it is not the session's own.
    pub tenant: Option<TenantKey>,
    /// The class, or `None` for control frames.
    pub class: Option<Class>,
    /// Number of messages that end in it.
    pub messages: u64,
    /// Those of them that count in the usage.
    pub counted: Volume,
    /// Bytes.
    pub bytes: usize,
}

/// Drops that the caller must count. Successive records for the same lane and reason are merged.
///
/// The list also records the parts that were taken from a session's lanes, for the counters of written messages.
#[derive(Clone, Debug, Default)]
pub struct Drops {
    records: Vec<DropRecord>,
    taken: Vec<Dequeued>,
}

impl Drops {
    /// Returns an empty list.
    #[must_use]
    pub const fn new() -> Self {
        Self { records: Vec::new(), taken: Vec::new() }
    }

    /// Returns true if nothing was dropped.
    pub const fn is_empty(&self) -> bool {
        self.records.is_empty()
    }

    /// Returns the records, oldest first.
    pub fn iter(&self) -> impl Iterator<Item = &DropRecord> {
        self.records.iter()
    }

    /// Removes and returns the records, oldest first. Keeps the memory for the next use.
    pub fn drain(&mut self) -> impl Iterator<Item = DropRecord> + '_ {
        self.records.drain(..)
    }

    /// Returns the parts taken from a session's lanes since the last call, in order. Keeps the memory for the next use.
    pub fn drain_taken(&mut self) -> impl DoubleEndedIterator<Item = Dequeued> + '_ {
        self.taken.drain(..)
    }

    fn add_taken(&mut self, taken: Dequeued) {
        if let Some(last) = self.taken.last_mut()
            && (last.tenant, last.class) == (taken.tenant, taken.class)
        {
            last.messages += taken.messages;
            last.counted.add(taken.counted);
            last.bytes += taken.bytes;
            return;
        }
        self.taken.push(taken);
    }

    /// Returns the number of frames in all records.
    pub fn frames(&self) -> u64 {
        self.records.iter().map(|record| record.frames).sum()
    }

    /// Returns the number of bytes in all records.
    pub fn bytes(&self) -> u64 {
        self.records.iter().map(|record| record.bytes).sum()
    }

    /// Moves all records of `other` to the end.
    fn append(&mut self, other: &mut Self) {
        self.records.append(&mut other.records);
    }

    fn add(&mut self, tenant: Option<TenantKey>, class: Class, reason: DropReason, lost: lane::DroppedFrames) {
        if lost.frames == 0 {
            return;
        }
        if let Some(last) = self.records.last_mut()
            && (last.tenant, last.class, last.reason) == (tenant, class, reason)
        {
            last.frames += lost.frames;
            last.bytes += lost.bytes;
            return;
        }
        self.records.push(DropRecord { tenant, class, reason, frames: lost.frames, bytes: lost.bytes });
    }
}

#[cfg(test)]
mod tests;
