//! A *lane*: the bounded FIFO queue of outgoing frames for one tenant and one message class.

use std::collections::VecDeque;
use std::ops::AddAssign;

use bytes::{Bytes, BytesMut};

use super::urgent::{CumulativeAck, Placement, Urgent};
use super::{Pushed, QueuedFrame};
use crate::limits::{LANE_KEEP_FRAMES, LIVE_AGE_MS_MAX, QUEUED_FRAME_OVERHEAD_BYTES, RESPONSES_PER_FRAME_BYTES_MAX};
use crate::time::Time;
use crate::usage::Volume;

/// Counts of the messages in a slice. Pinned frames do not count as messages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Contents {
    /// Number of the messages that end in the slice.
    pub(super) messages: u64,
    /// Those of them that count in the usage.
    pub(super) counted: Volume,
    /// Bytes of the slice that belong to messages.
    pub(super) message_bytes: usize,
}

/// Frames removed from a lane without being sent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct DroppedFrames {
    pub(super) frames: u64,
    pub(super) bytes: u64,
}

impl DroppedFrames {
    fn add(&mut self, frame: &QueuedFrame) {
        self.frames += u64::from(frame.frames);
        self.bytes += frame.len() as u64;
    }

    /// Returns the result of a push for which these frames were dropped.
    pub(super) const fn pushed(self) -> Pushed {
        if self.frames > 0 { Pushed::DroppedOldest { frames: self.frames, bytes: self.bytes } } else { Pushed::Queued }
    }
}

impl AddAssign for DroppedFrames {
    fn add_assign(&mut self, other: Self) {
        self.frames += other.frames;
        self.bytes += other.bytes;
    }
}

/// Reason for which frames expire.
#[derive(Clone, Copy, Debug)]
pub(super) enum Expiry {
    /// They have waited longer than their own `ttl_ms`.
    TimeToLive,
    /// They have waited longer than [`LIVE_AGE_MS_MAX`].
    Age,
}

/// Limits of a lane for one slice.
#[derive(Clone, Copy, Debug)]
pub(super) struct SliceLimits {
    /// A new frame is begun only below this many bytes.
    pub(super) begin_below: usize,
    /// The slice ends at this many bytes, even inside a frame.
    pub(super) end_at: usize,
}

/// FIFO of frames. The first one may be partly sent.
///
/// `ahead` holds pinned frames that preceded dropped ones. They are older than all of `frames`. So the frames that are
/// left stay in the order of arrival, and a drop of the oldest costs O(1) amortised.
#[derive(Debug, Default)]
pub(super) struct Lane {
    /// Unsent rest of the frame in which the last slice ended. It leaves before all other frames.
    partial: Option<QueuedFrame>,
    /// Bytes of `partial` that are sent. The receiver holds them until the frame is complete.
    partial_sent: usize,
    ahead: VecDeque<QueuedFrame>,
    frames: VecDeque<QueuedFrame>,
    /// Made for the first urgent frame or barrier. Only the `ctrl` lanes of edges have any.
    urgent: Option<Box<Urgent>>,
    /// Unsent bytes of all frames, including `partial` and the urgent ones.
    bytes: usize,
    /// Part of [`Self::held`] in pinned frames. It never includes `partial`.
    pinned_held: usize,
}

impl Lane {
    pub(super) const fn is_empty(&self) -> bool {
        self.bytes == 0
    }

    pub(super) const fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns true if the lane holds only pinned frames. It then accepts a frame of any size, so that no message is
    /// too large for a lane.
    pub(super) fn accepts_any_size(&self) -> bool {
        self.held() == self.pinned_held
    }

    pub(super) const fn pinned_held(&self) -> usize {
        self.pinned_held
    }

    /// Returns the time at which the oldest frame was queued. It may be partly sent.
    pub(super) fn oldest_queued_at(&self) -> Option<Time> {
        let fronts = self.partial.iter().chain(self.ahead.front()).chain(self.frames.front());
        fronts.chain(self.urgent_frames().next()).map(|frame| frame.queued_at).min()
    }

    /// Returns true if a frame of [`Placement::Leading`] waits, or is partly sent.
    #[inline]
    pub(super) fn has_leading(&self) -> bool {
        let Some(urgent) = &self.urgent else { return false };
        urgent.has_leading() || self.partial.as_ref().is_some_and(|frame| frame.placement == Placement::Leading)
    }

    fn urgent_frames(&self) -> impl Iterator<Item = &QueuedFrame> {
        self.urgent.iter().flat_map(|urgent| urgent.frames())
    }

    pub(super) fn first(&self) -> Option<&QueuedFrame> {
        self.partial.as_ref().or_else(|| self.ahead.front()).or_else(|| self.frames.front())
    }

    /// Returns the bytes that count against limits: those in the lane, with the bookkeeping of every frame.
    pub(super) fn held(&self) -> usize {
        let urgent = self.urgent.as_ref().map_or(0, |urgent| urgent.len());
        let frames = usize::from(self.partial.is_some()) + self.ahead.len() + self.frames.len() + urgent;
        self.bytes + frames * QUEUED_FRAME_OVERHEAD_BYTES
    }

    pub(super) const fn is_mid_frame(&self) -> bool {
        self.partial.is_some()
    }

    /// Returns the bytes that remain of the partly sent frame.
    pub(super) fn unfinished_bytes(&self) -> usize {
        self.partial.as_ref().map_or(0, QueuedFrame::len)
    }

    /// Returns the bytes that are sent of the partly sent frame.
    pub(super) const fn begun_bytes(&self) -> usize {
        if self.partial.is_some() { self.partial_sent } else { 0 }
    }

    /// Returns the part of [`Self::held`] that cannot be dropped: partly sent and pinned frames.
    pub(super) fn undroppable_bytes(&self) -> usize {
        self.pinned_held + self.partial.as_ref().map_or(0, QueuedFrame::held)
    }

    pub(super) fn push(&mut self, frame: QueuedFrame) {
        self.bytes += frame.len();
        if frame.pinned {
            self.pinned_held += frame.held();
            match frame.placement {
                Placement::Fifo => {}
                Placement::Barrier => self.urgent.get_or_insert_default().note_barrier(),
                Placement::Urgent | Placement::Leading => return self.urgent.get_or_insert_default().push(frame),
            }
        }
        self.frames.push_back(frame);
    }

    /// See [`Urgent::merge_last`].
    pub(super) fn merge_last(&mut self, ack: CumulativeAck) {
        if let Some(outdated) = self.urgent.as_mut().and_then(|urgent| urgent.merge_last(ack)) {
            self.bytes -= outdated.len();
            self.pinned_held -= outdated.held();
        }
    }

    /// Coalesces a response with the last frame if that frame consists of short responses, too. Thousands of separate
    /// frames would take far more memory than their bytes. Returns false if the response does not fit.
    pub(super) fn coalesce_response(&mut self, response: &[u8]) -> bool {
        let Some(last) = self.frames.back_mut() else { return false };
        if !last.pinned || last.len() + response.len() > RESPONSES_PER_FRAME_BYTES_MAX {
            return false;
        }
        // The buffer is extended in place, unless it is shared.
        let mut responses =
            std::mem::take(&mut last.bytes).try_into_mut().unwrap_or_else(|shared| BytesMut::from(&shared[..]));
        responses.extend_from_slice(response);
        last.bytes = responses.freeze();
        self.bytes += response.len();
        self.pinned_held += response.len();
        true
    }

    /// Drops the oldest frame that is neither pinned nor partly sent, if there is one.
    pub(super) fn drop_oldest(&mut self) -> Option<DroppedFrames> {
        while let Some(frame) = self.frames.pop_front() {
            if frame.pinned {
                self.ahead.push_back(frame);
                continue;
            }
            self.bytes -= frame.len();
            let mut lost = DroppedFrames::default();
            lost.add(&frame);
            return Some(lost);
        }
        None
    }

    /// Drops the oldest frames while they have expired. Pinned and partly sent frames stay.
    pub(super) fn expire(&mut self, expiry: Expiry, now: Time) -> DroppedFrames {
        let mut lost = DroppedFrames::default();
        while let Some(frame) = self.frames.front() {
            let is_expired = match expiry {
                Expiry::TimeToLive => frame.is_expired(now),
                Expiry::Age => frame.is_older_than(LIVE_AGE_MS_MAX, now),
            };
            if !is_expired && !frame.pinned {
                break;
            }
            let Some(frame) = self.frames.pop_front() else { break };
            if frame.pinned {
                self.ahead.push_back(frame);
            } else {
                self.bytes -= frame.len();
                lost.add(&frame);
            }
        }
        lost
    }

    /// Drops all frames except a partly sent one. Pinned frames do not count as lost.
    pub(super) fn drop_waiting(&mut self) -> DroppedFrames {
        let mut lost = DroppedFrames::default();
        for frame in self.frames.iter().filter(|frame| !frame.pinned) {
            lost.add(frame);
        }
        let bytes = self.unfinished_bytes();
        *self = Self { partial: self.partial.take(), partial_sent: self.partial_sent, bytes, ..Self::default() };
        lost
    }

    /// Drops all frames, including a partly sent one.
    pub(super) fn clear(&mut self) -> DroppedFrames {
        let mut lost = DroppedFrames::default();
        for frame in self.partial.take().iter().chain(&self.ahead).chain(&self.frames).chain(self.urgent_frames()) {
            lost.add(frame);
        }
        self.bytes = 0;
        self.pinned_held = 0;
        self.urgent = None;
        self.ahead.clear();
        self.frames.clear();
        self.shrink();
        lost
    }

    /// Moves one slice to `out`. Returns its length and the number of messages that end in it. If `expires`, expired
    /// frames are added to `aged` instead.
    pub(super) fn take(
        &mut self,
        limits: SliceLimits,
        expires: bool,
        now: Time,
        out: &mut Vec<Bytes>,
        aged: &mut DroppedFrames,
    ) -> (usize, Contents) {
        let mut taken = 0;
        let mut contents = Contents::default();
        let mut begun = self.begun_bytes();
        while let Some(mut frame) = self.next_frame(taken < limits.begin_below, expires, now, aged) {
            let bytes = frame.split_to(limits.end_at.saturating_sub(taken), out);
            taken += bytes;
            if !frame.pinned {
                contents.message_bytes += bytes;
            }
            if !frame.is_empty() {
                // The slice ends inside this frame.
                self.partial = Some(frame);
                self.partial_sent = begun + bytes;
                break;
            }

            // A message is counted in the slice that carries its last byte.
            begun = 0;
            if !frame.pinned {
                contents.messages += u64::from(frame.frames);
            }
            if frame.is_counted {
                contents.counted.add(Volume { messages: frame.frames.into(), bytes: frame.payload_bytes.into() });
            }
        }
        self.bytes -= taken;
        if self.bytes == 0 {
            self.shrink();
        }
        (taken, contents)
    }

    /// Removes the first frame as a whole. If `expires`, expired frames are added to `aged` instead.
    pub(super) fn pop(&mut self, expires: bool, now: Time, aged: &mut DroppedFrames) -> Option<QueuedFrame> {
        let may_begin = true;
        let frame = self.next_frame(may_begin, expires, now, aged);
        if let Some(frame) = &frame {
            self.bytes -= frame.len();
        }
        if self.bytes == 0 {
            self.shrink();
        }
        frame
    }

    /// Removes the partly sent frame or, if `may_begin` is true, the next frame that has not expired. The caller
    /// subtracts the bytes that it takes from `self.bytes`.
    #[inline]
    fn next_frame(
        &mut self,
        may_begin: bool,
        expires: bool,
        now: Time,
        aged: &mut DroppedFrames,
    ) -> Option<QueuedFrame> {
        if let Some(frame) = self.partial.take() {
            return Some(frame);
        }
        if !may_begin {
            return None;
        }
        while let Some(frame) = self.pop_front() {
            if frame.pinned {
                self.pinned_held -= frame.held();
                return Some(frame);
            }
            if !(expires && frame.is_expired(now)) {
                return Some(frame);
            }
            self.bytes -= frame.len();
            aged.add(&frame);
        }
        None
    }

    #[inline]
    fn pop_front(&mut self) -> Option<QueuedFrame> {
        if let Some(urgent) = &mut self.urgent
            && let Some(frame) = urgent.pop_before(self.ahead.front().or_else(|| self.frames.front()))
        {
            return Some(frame);
        }
        self.ahead.pop_front().or_else(|| self.frames.pop_front())
    }

    /// Frees the spare capacity that a burst has left in the queues.
    fn shrink(&mut self) {
        if let Some(urgent) = &mut self.urgent {
            urgent.shrink_to(LANE_KEEP_FRAMES);
        }
        for queue in [&mut self.ahead, &mut self.frames] {
            if queue.capacity() > LANE_KEEP_FRAMES {
                queue.shrink_to(LANE_KEEP_FRAMES);
            }
        }
    }
}

impl QueuedFrame {
    /// Returns the bytes that count against limits.
    pub(super) fn held(&self) -> usize {
        self.len() + QUEUED_FRAME_OVERHEAD_BYTES
    }

    fn is_expired(&self, now: Time) -> bool {
        self.ttl_ms.is_some_and(|ttl_ms| self.is_older_than(u64::from(ttl_ms), now))
    }

    fn is_older_than(&self, millis: u64, now: Time) -> bool {
        now.micros_since(self.queued_at) > millis * 1000
    }

    /// Moves up to `max` bytes from the front to `out`. Returns their number.
    pub(super) fn split_to(&mut self, max: usize, out: &mut Vec<Bytes>) -> usize {
        let mut taken = 0;
        for part in std::iter::once(&mut self.bytes).chain(&mut self.tail) {
            let size = part.len().min(max - taken);
            if size > 0 {
                out.push(part.split_to(size));
                taken += size;
            }
        }
        taken
    }
}
