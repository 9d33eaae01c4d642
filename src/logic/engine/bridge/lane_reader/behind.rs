//! Backlog of frames from another broker whose *lane*, the traffic of one tenant and class, has used up its time slice
//! (*turn*).
//!
//! A lane has one turn of work in each round of its reader. Frames that need more work wait here, in order, while the
//! reader continues with other lanes. If too many bytes wait, data frames are dropped by the rule of their class.
//! Control frames are never dropped, because later frames need the handles that they announce.
//!
//! A fast link can bring a burst of `live` messages much faster than the broker delivers them. So a `live` lane may
//! hold more, in its tenant's memory, unless it is [overloaded](Overload).

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use glocal_core::count::Drop as DropReason;
use glocal_core::limits::{EDGE_LANE_BYTES_MAX, LIVE_BURST_FACTOR, QUEUED_FRAME_OVERHEAD_BYTES};
use glocal_core::name::Class;
use glocal_core::queue::sched::Overload;
use glocal_core::quota::memory::{Account, Charge, Trim as _};
use glocal_core::quota::work::Work;
use glocal_core::time::Time;
use glocal_wire::frame::is_data;

use super::Lane;
use crate::limits::LANE_BEHIND_BYTES_MAX;

/// Size of the burst that a `live` lane may hold, in bytes: as much as the sending end holds.
const BURST_BYTES_MAX: usize = EDGE_LANE_BYTES_MAX * LIVE_BURST_FACTOR;

/// The turn of one lane, and the frames that wait for the next one.
#[derive(Debug, Default)]
pub(super) struct LaneBacklog {
    frames: VecDeque<Bytes>,
    /// Sum of the [`cost`] of all `frames`.
    bytes: usize,
    /// Present from the time at which a `live` lane exceeds [`LANE_BEHIND_BYTES_MAX`] until it is empty.
    burst: Option<Box<Burst>>,
    /// Start of the turn, and the work done in it.
    turn: Option<(Time, Work)>,
    /// True if the lane is in its reader's list of lanes that are behind.
    pub(super) is_listed: bool,
}

/// Part of a backlog that its tenant pays for, in place of the bridge.
#[derive(Debug)]
struct Burst {
    bytes: usize,
    charge: Charge,
    overload: Overload,
}

impl Burst {
    fn new(account: &Arc<Account>) -> Box<Self> {
        Box::new(Self { bytes: 0, charge: Charge::new(Arc::clone(account)), overload: Overload::default() })
    }

    /// Charges a frame of `bytes`. Returns false if the lane must drop frames instead.
    fn grow(&mut self, bytes: usize, now: Time) -> bool {
        self.overload.on_long_backlog(self.bytes, now);
        let bytes_max = BURST_BYTES_MAX.min(self.charge.account().holder_capacity());
        if self.overload.is_active(now) || self.bytes + bytes > bytes_max {
            self.overload.on_drop(now);
            return false;
        }
        self.bytes += bytes;
        self.charge.set_held(self.bytes);
        true
    }

    fn shrink(&mut self, bytes: usize) {
        self.bytes = self.bytes.saturating_sub(bytes);
        self.charge.set_held(self.bytes);
    }
}

impl LaneBacklog {
    /// Returns the work done so far in the turn at `now`.
    pub(super) fn turn(&self, now: Time) -> Work {
        match self.turn {
            Some((began, work)) if began == now => work,
            _ => Work::default(),
        }
    }

    /// Records the work done in the turn at `now`.
    pub(super) const fn record_work(&mut self, now: Time, work: Work) {
        self.turn = Some((now, work));
    }

    /// Allows another turn, even in the same round.
    pub(super) const fn reset_turn(&mut self) {
        self.turn = None;
    }

    pub(super) fn is_empty(&self) -> bool {
        self.frames.is_empty()
    }

    /// Returns the memory of the waiting frames that counts for the bridge, in bytes, with the overhead of each frame.
    pub(super) fn bytes(&self) -> usize {
        self.bytes - self.burst.as_ref().map_or(0, |burst| burst.bytes)
    }

    /// Appends a frame and returns the number of data frames dropped for lack of capacity. `is_scarce` is true if all
    /// lanes of the bridge together hold too much.
    pub(super) fn enqueue(
        &mut self,
        frame: Bytes,
        class: Class,
        is_scarce: bool,
        account: &Arc<Account>,
        now: Time,
    ) -> u64 {
        let is_full = is_scarce || self.bytes >= LANE_BEHIND_BYTES_MAX;
        if !is_data(&frame) {
            // A small frame must not keep the memory of the whole packet.
            self.push(Bytes::copy_from_slice(&frame));
            return 0;
        }

        // A full `live` lane drops its oldest messages. The other classes drop the new one.
        if is_full && class != Class::Live {
            return 1;
        }
        if is_full && !is_scarce && self.burst.get_or_insert_with(|| Burst::new(account)).grow(cost(&frame), now) {
            self.push(Bytes::copy_from_slice(&frame));
            return 0;
        }
        self.push(frame);
        if is_full { self.drop_older_half() } else { 0 }
    }

    fn push(&mut self, frame: Bytes) {
        self.bytes += cost(&frame);
        self.frames.push_back(frame);
    }

    /// Drops the data frames in the older half of the queue. Dropping many at once keeps the cost of each one small.
    fn drop_older_half(&mut self) -> u64 {
        let count = self.frames.len();
        let half = self.bytes / 2;
        let mut scanned = 0;
        let mut kept = 0;
        self.frames.retain(|frame| {
            scanned += cost(frame);
            let stays = scanned > half || !is_data(frame);
            if stays {
                kept += cost(frame);
            }
            stays
        });
        if let Some(burst) = &mut self.burst {
            burst.shrink(self.bytes - kept);
        }
        self.bytes = kept;
        (count - self.frames.len()) as u64
    }

    /// Removes the oldest frame.
    pub(super) fn next(&mut self) -> Option<Bytes> {
        let frame = self.frames.pop_front()?;
        self.frames.trim();
        self.bytes -= cost(&frame);
        if self.frames.is_empty() {
            self.burst = None;
        } else if let Some(burst) = &mut self.burst
            && is_data(&frame)
        {
            burst.shrink(cost(&frame));
        }
        Some(frame)
    }

    /// Drops all frames and returns the number of data frames among them.
    pub(super) fn clear(&mut self) -> u64 {
        self.bytes = 0;
        self.burst = None;
        std::mem::take(&mut self.frames).iter().filter(|frame| is_data(frame)).count() as u64
    }
}

impl Lane {
    /// Returns true if data that has arrived waits for a turn.
    pub(super) fn is_behind(&self) -> bool {
        self.unfinished.is_some() || self.is_freeing_cache || !self.backlog.is_empty()
    }

    /// Drops incomplete and waiting frames.
    pub(super) fn discard(&mut self) {
        self.buffer.discard();
        self.unfinished = None;
        let dropped = self.backlog.clear();
        if dropped > 0
            && let Some(tenant) = &self.tenant
        {
            tenant.counters().class(self.class).dropped(DropReason::Gone, dropped);
        }
    }
}

fn cost(frame: &Bytes) -> usize {
    frame.len() + QUEUED_FRAME_OVERHEAD_BYTES
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frames_that_had_their_turn_leave_no_memory_behind() {
        let mut behind = LaneBacklog::default();
        for _ in 0..10_000 {
            behind.push(Bytes::new());
        }
        while behind.next().is_some() {}
        assert!(behind.frames.capacity() <= 128, "{}", behind.frames.capacity());
    }
}
