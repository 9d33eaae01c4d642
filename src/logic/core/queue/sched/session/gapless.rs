//! Keeps the `live` messages of a session free of silent gaps.
//!
//! A *gapless* lane holds bursts, and its messages expire only by their own time to live. If the lane must drop a
//! message, it is *cut*: it drops everything that waits, accepts nothing more, and the session must be closed. The
//! client therefore gets an unbroken sequence, and then learns of the loss from the end of its connection.
//!
//! A lane is cut when it reaches its own limit. It is not cut merely for exceeding its share of the tenant's memory,
//! because one broadcast can make all healthy sessions do that. It borrows from the tenant's overdraft instead, and
//! slows its publishers. Meanwhile the broker cuts the lanes that have been stalled longest.

use super::super::lane::Expiry;
use super::super::{DropReason, Pushed, QueuedFrame};
use super::SessionLanes;
use crate::limits::SESSION_CONTROL_QUEUE_BYTES_MIN;
use crate::name::Class;
use crate::time::Time;

/// Time after the last read for which publishers wait for a lane that borrows memory, in milliseconds. A broker with
/// thousands of busy sessions serves each one in that time.
const BORROWER_WAIT_MS: u64 = 2_000;

/// Behaviour of the `live` lane of the session's own tenant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LiveMode {
    /// The lane drops its oldest messages when it is full, or when they have waited too long.
    Lossy,
    Gapless,
    /// The lane was gapless, and has dropped a message. This state is final.
    Cut,
}

impl SessionLanes {
    /// Returns the lanes with a gapless `live` lane. Their owner must close the session if [`Self::is_cut`].
    #[must_use]
    pub fn gapless(self) -> Self {
        Self { live_mode: LiveMode::Gapless, config: self.config.with_bursts(), ..self }
    }

    /// Returns true if a gapless lane has dropped a message. The session must then be closed.
    pub fn is_cut(&self) -> bool {
        self.live_mode == LiveMode::Cut
    }

    /// Drops all waiting `live` frames of a gapless lane, and refuses further ones. The next [`Self::shed`],
    /// [`Self::fill`] or [`Self::clear_classes`] reports the drops.
    pub fn cut(&mut self, reason: DropReason) {
        self.live_mode = LiveMode::Cut;
        self.is_short = reason == DropReason::Memory;
        self.classes.drop_waiting(Class::Live, reason, &mut self.displaced);
        self.charge_memory();
    }

    /// Drops the frames above `share_bytes` that leave no gap in a gapless lane. If that lane alone still exceeds the
    /// share, returns the time at which it was last read.
    pub fn shrink_to_share(&mut self, share_bytes: usize, now: Time) -> Option<Time> {
        if self.live_mode != LiveMode::Gapless {
            return None;
        }
        self.classes.expire(Expiry::TimeToLive, None, now, &mut self.displaced);
        self.shed_lossy(share_bytes);
        self.charge_memory();
        (self.classes.lane(Class::Live).held() > share_bytes).then(|| self.backpressure.read_at())
    }

    /// Returns [`Self::unfinished_bytes`], or zero if that frame's memory is borrowed and so must not be charged.
    pub fn unfinished_charged_bytes(&self) -> usize {
        let lane = self.classes.lane(Class::Live);
        let is_borrowed = self.borrowed_bytes > 0 && lane.is_mid_frame() && self.borrowed_bytes as usize >= lane.held();
        if is_borrowed { 0 } else { self.unfinished_bytes() }
    }

    /// Queues a `live` frame without a drop, or cuts the lane.
    #[inline]
    pub(super) fn push_gapless(&mut self, frame: QueuedFrame, now: Time) -> Pushed {
        let is_lane_short = self.classes.lane(Class::Live).held() + frame.held() <= self.config.steady_bytes_max();
        if !is_lane_short || self.is_under_pressure() || self.is_cut() {
            return self.push_under_pressure(frame, now);
        }
        self.borrowed_bytes = 0;
        self.classes.append(Class::Live, frame, now);
        Pushed::Queued
    }

    /// Same as [`Self::push_gapless`], for a long lane or while memory is short. A frame gets its own copy, so that it
    /// does not keep a larger buffer in memory.
    #[cold]
    fn push_under_pressure(&mut self, frame: QueuedFrame, now: Time) -> Pushed {
        if self.is_cut() {
            return Pushed::DroppedNewest;
        }

        // A response has its own limit. It never cuts the lane, and keeps its place behind earlier messages.
        if frame.pinned {
            let responses_bytes = self.control_held + self.classes.lane(Class::Live).pinned_held();
            if responses_bytes + frame.held() > self.room.max(SESSION_CONTROL_QUEUE_BYTES_MIN) {
                return Pushed::DroppedNewest;
            }
            self.classes.append(Class::Live, frame.detached(), now);
            return Pushed::Queued;
        }

        self.classes.expire(Expiry::TimeToLive, None, now, &mut self.displaced);
        if !self.classes.has_capacity(&self.config, Class::Live, frame.len()) {
            self.cut(DropReason::LaneFull);
            return Pushed::DroppedNewest;
        }

        if self.held() + frame.held() > self.room {
            self.shed_lossy(self.room.saturating_sub(frame.held()));
        }
        let frame = if self.held() + frame.held() <= self.room {
            // Borrowed frames are recognised by their place at the tail. Those before this frame count in full.
            self.borrowed_bytes = 0;
            frame.detached()
        } else if let Some(frame) = self.borrow_memory(frame) {
            frame
        } else {
            self.cut(DropReason::Memory);
            return Pushed::DroppedNewest;
        };
        self.classes.append(Class::Live, frame, now);
        Pushed::Queued
    }

    /// Returns the frame in memory of the tenant's overdraft, or `None` if that is used up.
    fn borrow_memory(&mut self, mut frame: QueuedFrame) -> Option<QueuedFrame> {
        let charge = self.charge.as_ref()?;
        frame.bytes = charge.borrow_copy(&frame.bytes)?;
        if let Some(tail) = &frame.tail {
            frame.tail = Some(charge.borrow_whole(tail)?);
        }
        self.borrowed_bytes = self.borrowed_bytes.saturating_add(u32::try_from(frame.held()).ok()?);
        Some(frame)
    }

    /// Returns true while publishers must wait because the lane borrows memory, and its client reads.
    ///
    /// So publishers follow the pace of subscribers that together need all of the memory. A single subscriber cannot
    /// set the pace, because its lane becomes long before the tenant's memory is used up.
    #[cold]
    pub(super) fn waits_for_memory(&self, now: Time) -> bool {
        now < self.backpressure.read_at().plus_millis(BORROWER_WAIT_MS)
            && self.classes.lane(Class::Live).held() <= self.config.steady_bytes_max()
            && self.charge.as_ref().is_some_and(|charge| charge.account().holder_capacity() != usize::MAX)
    }
}
