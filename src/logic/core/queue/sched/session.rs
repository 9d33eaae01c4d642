//! Merges the outgoing queues of a client's session into one byte stream: first its control frames, then its messages,
//! scheduled by class.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;

use super::backpressure::Backpressure;
use super::classes::{ClassQueue, ClassSlice, Pressure};
use super::lane::Contents;
use super::lane::{DroppedFrames, Expiry};
use super::observed::{ObservedLanes, turn_bytes};
use super::{Backlog, ClassConfig, Dequeued, DropReason, Drops, Output, Pushed, QueuedFrame};
use crate::keys::TenantKey;
use crate::limits::{
    QUEUED_FRAME_OVERHEAD_BYTES, SESSION_CONTROL_QUEUE_BYTES_MAX, SESSION_CONTROL_QUEUE_BYTES_MIN,
    SESSION_LANE_BYTES_MAX, SLOW_CONSUMER_MS_MAX,
};
use crate::name::Class;
use crate::queue::inbox::Lanes;
use crate::quota::memory::{Account, Charge, Trim as _};
use crate::time::Time;
use crate::usage::Volume;

mod gapless;

use gapless::LiveMode;

/// Error for a session with too many queued control frames: its client does not read, and it must be closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the client does not read its acknowledgements")]
pub struct ControlOverflow;

/// Bounded egress of one session. Frames are never interleaved, since the stream has no slices.
#[derive(Debug)]
pub struct SessionLanes {
    control: VecDeque<Bytes>,
    /// Bytes in `control`, including the overhead of each frame.
    control_held: usize,
    /// True if the first frame in `control` is partly sent.
    control_split: bool,
    /// True once a control frame was refused. It is never reset.
    overflowed: bool,
    /// Time since which a reliable lane has been full, or responses have exceeded the session's part, without any frame
    /// of either being sent.
    full_since: Option<Time>,
    /// Time since which there are too many responses and the client has read nothing.
    owes_since: Option<Time>,
    /// The session's own tenant, and its lanes.
    own: Option<TenantKey>,
    classes: ClassQueue,
    config: ClassConfig,
    /// Lanes of other tenants, which the session observes.
    observed: ObservedLanes,
    backpressure: Backpressure,
    live_mode: LiveMode,
    /// Bytes at the tail of the `live` lane that the tenant's overdraft pays for. They are not part of `charge`.
    borrowed_bytes: u32,
    /// Charge to the session's tenant. Lanes without a tenant charge nothing.
    charge: Option<Charge>,
    /// Bytes that the session may hold before its lanes count as full, as of the last check. Each lane has its own
    /// limit, too.
    room: usize,
    /// True if frames are copied when they are queued, as of the last check.
    is_tight: bool,
    /// True if the last push dropped or refused a frame for lack of memory.
    is_short: bool,
    /// Messages that were dropped outside of a write, and are not reported yet.
    displaced: Drops,
    /// Messages that have left the lanes, and their bytes.
    sent_messages: u64,
    sent_bytes: u64,
    /// [`QueuedFrame::arrival`] of the last frame.
    last_arrival: u32,
}

impl Default for SessionLanes {
    fn default() -> Self {
        Self::new(ClassConfig::new(SESSION_LANE_BYTES_MAX))
    }
}

impl SessionLanes {
    /// Returns empty lanes. Frames are not split, even if the configuration allows it.
    #[must_use]
    pub fn new(config: ClassConfig) -> Self {
        Self {
            control: VecDeque::new(),
            control_held: 0,
            control_split: false,
            overflowed: false,
            full_since: None,
            owes_since: None,
            own: None,
            classes: ClassQueue::default(),
            config: ClassConfig { split_frames: false, ..config },
            observed: ObservedLanes::default(),
            backpressure: Backpressure::default(),
            live_mode: LiveMode::Lossy,
            borrowed_bytes: 0,
            charge: None,
            room: usize::MAX,
            is_tight: false,
            is_short: false,
            displaced: Drops::new(),
            sent_messages: 0,
            sent_bytes: 0,
            last_arrival: 0,
        }
    }

    /// Returns the lanes with their memory charged to a tenant.
    #[must_use]
    pub fn charged_to(self, account: Option<Arc<Account>>) -> Self {
        Self { charge: account.map(Charge::new), ..self }
    }

    /// Returns the lanes for a session of `tenant`.
    #[must_use]
    pub fn for_tenant(self, tenant: TenantKey) -> Self {
        Self { own: Some(tenant), ..self }
    }

    /// Begins a batch of pushes: reads the memory limits of the session's tenant and of the node. The caller must then
    /// call [`Self::charge_memory`].
    pub fn refresh_limits(&mut self) {
        let Some(account) = self.charge.as_ref().map(Charge::account) else { return };
        self.room = account.holder_capacity();
        self.is_tight = account.is_tight();
    }

    /// Returns the bytes that the session may hold, as of the last [`Self::refresh_limits`].
    pub const fn capacity_bytes(&self) -> usize {
        self.room
    }

    /// Returns true if the tenant has queued messages and the broker's memory is filling up, or if the session's share
    /// is limited, as of the last [`Self::refresh_limits`].
    pub const fn is_under_pressure(&self) -> bool {
        self.is_tight || self.room != usize::MAX
    }

    /// Returns the totals of sent and queued output.
    pub fn output(&self) -> Output {
        Output { messages: self.sent_messages, bytes: self.sent_bytes, held_bytes: self.held() }
    }

    /// Returns the state of a lane of the session's own tenant.
    #[must_use]
    pub fn backlog(&self, class: Class) -> Backlog {
        let expires = self.live_mode == LiveMode::Lossy;
        let is_gapless = class == Class::Live && !expires;
        Backlog { expires, is_gapless, ..self.classes.backlog(&self.config, class, self.room) }
    }

    /// Returns the bytes that the `bulk` lane holds.
    pub fn bulk_bytes(&self) -> usize {
        self.classes.lane(Class::Bulk).held()
    }

    /// Returns the bytes that the `bulk` lane may hold now.
    pub fn bulk_bytes_max(&mut self) -> usize {
        self.refresh_limits();
        self.config.lane_max(Class::Bulk).min(self.room)
    }

    /// Charges the memory that the lanes hold now.
    pub fn charge_memory(&mut self) {
        if self.borrowed_bytes > 0 {
            // The borrowed frames are the last ones to leave the lane.
            let live_bytes = u32::try_from(self.classes.lane(Class::Live).held()).unwrap_or(u32::MAX);
            self.borrowed_bytes = self.borrowed_bytes.min(live_bytes);
        }
        let held = self.held() - self.borrowed_bytes as usize;
        if let Some(charge) = &mut self.charge {
            charge.set_held(held);
        }
    }

    /// Reduces the memory of a session if it exceeds its part and its tenant exceeds its limit. Frames of lossy
    /// lanes are dropped at once. If that is not enough, the client must read some of its reliable messages and
    /// responses within [`SLOW_CONSUMER_MS_MAX`].
    pub fn shed(&mut self, now: Time, drops: &mut Drops) {
        let held_max = self.charge.as_ref().map_or(usize::MAX, |charge| charge.account().stalled_holder_max());
        if self.held() > held_max {
            self.shed_lossy(held_max);
            // A gapless lane yields its memory through `cut`, in the order of the stalls.
            let held = self.held() - self.gapless_held();
            if self.reliable_held() + self.control_held > 0 && held > held_max {
                self.full_since.get_or_insert(now);
            }
            self.charge_memory();
        }
        drops.append(&mut self.displaced);
    }

    /// Drops the oldest frames of the lossy lanes, until the session holds at most `held_max` or they are empty.
    fn shed_lossy(&mut self, held_max: usize) {
        let drops = &mut self.displaced;
        self.observed.shed(held_max.saturating_sub(self.control_held + self.classes.held()), drops);
        let own_max = held_max.saturating_sub(self.control_held + self.observed.held());
        if self.live_mode == LiveMode::Lossy {
            self.classes.shed_class(Class::Live, own_max, None, drops);
        }
        self.classes.shed_class(Class::Tele, own_max, None, drops);
    }

    /// Returns the part of [`Self::held`] in a gapless lane.
    fn gapless_held(&self) -> usize {
        if self.live_mode == LiveMode::Lossy { 0 } else { self.classes.lane(Class::Live).held() }
    }

    /// Returns the reason for drops in the last push.
    pub const fn last_drop_reason(&self) -> DropReason {
        if self.is_short { DropReason::Memory } else { DropReason::LaneFull }
    }

    /// Returns the bytes of all queued frames, with their bookkeeping.
    fn held(&self) -> usize {
        self.classes.held() + self.observed.held() + self.control_held
    }

    /// Returns the part of [`Self::held`] in reliable lanes, which is never dropped.
    fn reliable_held(&self) -> usize {
        self.classes.lane(Class::Ctrl).held() + self.classes.lane(Class::Bulk).held()
    }

    /// Queues a control frame after other control frames and before all classes.
    ///
    /// # Errors
    /// [`ControlOverflow`] if too many are queued. All later calls fail, too.
    pub fn push_control(&mut self, frame: Bytes) -> Result<(), ControlOverflow> {
        let held = frame.len() + QUEUED_FRAME_OVERHEAD_BYTES;
        self.refresh_limits();
        let max = self.room.clamp(SESSION_CONTROL_QUEUE_BYTES_MIN, SESSION_CONTROL_QUEUE_BYTES_MAX);
        self.overflowed |= self.control_held + held > max;
        if self.overflowed {
            return Err(ControlOverflow);
        }
        if !frame.is_empty() {
            self.control_held += held;
            self.control.push_back(frame);
            self.charge_memory();
        }
        Ok(())
    }

    /// Returns true while so many responses are queued that the caller should read nothing more from the client: half
    /// of the limit, which is low while the tenant exceeds its memory limit.
    pub fn has_response_backlog(&mut self, now: Time) -> bool {
        self.refresh_limits();
        let behind_messages: usize = Class::ALL.iter().map(|class| self.classes.lane(*class).pinned_held()).sum();
        let is_backlogged = self.control_held + behind_messages > self.room.min(SESSION_CONTROL_QUEUE_BYTES_MAX) / 2;
        if !is_backlogged {
            self.owes_since = None;
        } else if self.owes_since.is_none() {
            self.owes_since = Some(now);
        }
        is_backlogged
    }

    /// Queues a response behind the messages in the lane of `class`, for protocols in which the order of responses and
    /// messages matters. If the lane is full, the response goes ahead of all messages. The next [`Self::fill`]
    /// or [`Self::clear_classes`] reports messages that were dropped for it.
    ///
    /// # Errors
    /// Same as [`Self::push_control`].
    pub fn push_response(&mut self, class: Class, response: Bytes, now: Time) -> Result<(), ControlOverflow> {
        // A response must not confirm messages that were dropped before it.
        if self.is_cut() {
            return Ok(());
        }
        let frame = QueuedFrame::new(response.clone()).pinned();
        if self.classes.lane(class).pinned_held() + frame.held() > self.config.steady_bytes_max() {
            return self.push_control(response);
        }
        self.refresh_limits();
        let pushed = if self.classes.lane_mut(class).coalesce_response(&response) {
            Pushed::Queued
        } else {
            self.push(class, frame, now)
        };
        self.charge_memory();
        match pushed {
            Pushed::Queued => Ok(()),
            Pushed::DroppedNewest => self.push_control(response),
            Pushed::DroppedOldest { frames, bytes } => {
                self.displaced.add(None, class, self.last_drop_reason(), DroppedFrames { frames, bytes });
                Ok(())
            }
        }
    }

    /// Returns true if a control frame was refused. The session must then be closed.
    pub const fn has_overflowed(&self) -> bool {
        self.overflowed
    }

    /// Queues a frame in the lane of its class. A full `live` lane is cut if it is [gapless](Self::gapless), and
    /// otherwise drops its oldest frames. Other full lanes refuse the new frame, which is then dropped. The caller must
    /// check the capacity for a reliable message first, see [`Self::free_capacity`]. Copies for observers need no
    /// check.
    pub fn push(&mut self, class: Class, frame: QueuedFrame, now: Time) -> Pushed {
        // A stuck session is about to be closed, so it gets no capacity beyond its limits.
        let mut frame = if frame.admitted && self.is_stuck(now) { frame.with_admitted(false) } else { frame };
        self.last_arrival = self.last_arrival.wrapping_add(1);
        frame.arrival = self.last_arrival;
        if class == Class::Live {
            let max = self.live_max();
            self.backpressure.on_push(self.classes.lane(class).held(), frame.held(), max, now);
            if self.live_mode != LiveMode::Lossy {
                return self.push_gapless(frame, now);
            }
        }

        // The tenant's memory limit applies in addition to the limit of the lane.
        let may_be_short = self.room != usize::MAX && !frame.admitted;
        // A response in a lane has the same minimum capacity as one in the control queue.
        let capacity_bytes = if frame.pinned { self.room.max(SESSION_CONTROL_QUEUE_BYTES_MIN) } else { self.room };
        self.is_short = may_be_short && self.held() + frame.held() > capacity_bytes;
        if self.is_short {
            self.classes.push_in_place(&self.config, class, frame, now)
        } else {
            let pressure = Pressure { excess: 0, is_memory_short: may_be_short || self.is_tight };
            self.classes.push(&self.config, class, frame, pressure, now)
        }
    }

    /// Same as [`Self::push`], for a message of `tenant`. Messages of observed tenants have their own lanes.
    pub fn push_for_tenant(&mut self, tenant: TenantKey, class: Class, frame: QueuedFrame, now: Time) -> Pushed {
        if self.own.is_none_or(|own| own == tenant) {
            return self.push(class, frame, now);
        }
        // Capacity is never reserved for observers.
        let frame = frame.with_admitted(false);
        self.is_short = self.room != usize::MAX && self.held() + frame.held() > self.room;
        self.observed.push(&self.config, tenant, class, frame, self.is_short, now)
    }

    /// Returns true while publishers of the session's own tenant must wait for its `live` lane.
    #[must_use]
    pub fn slows_publishers(&self, now: Time) -> bool {
        (self.backpressure.is_active(now) && !self.is_cut()) || (self.borrowed_bytes > 0 && self.waits_for_memory(now))
    }

    /// Returns the size of the `live` lane to which backpressure refers.
    fn live_max(&self) -> usize {
        self.config.steady_bytes_max().min(self.room)
    }

    /// Returns the free capacity of a reliable lane, after `reserved` bytes that are still to come. Sizes include the
    /// overhead of each frame. A result below `bytes` counts as a refused frame, see [`Self::is_stuck`]. A stuck
    /// session reports unlimited capacity, so that no publisher waits for it.
    pub fn free_capacity(&mut self, class: Class, bytes: usize, reserved: usize, now: Time) -> usize {
        if self.is_stuck(now) {
            return usize::MAX;
        }
        let lane = self.classes.lane(class);
        let taken = reserved + if lane.accepts_any_size() { 0 } else { lane.held() };
        let free_in_lane = if taken == 0 { usize::MAX } else { self.config.lane_max(class).saturating_sub(taken) };

        // The tenant's memory limit may be tighter than the limit of the lane.
        self.refresh_limits();
        let free = match self.room {
            usize::MAX => free_in_lane,
            // `live` and `tele` do not count, because they yield their memory if the client does not read.
            capacity_bytes => free_in_lane.min(capacity_bytes.saturating_sub(self.reliable_held() + reserved)),
        };
        if free < bytes && reserved == 0 && self.has_reliable_backlog(class) {
            self.full_since.get_or_insert(now);
        }
        free
    }

    /// Returns true if a refusal in this lane means that the client does not read: the lane has reliable frames for it.
    fn has_reliable_backlog(&self, class: Class) -> bool {
        class.is_reliable() && self.classes.lane(class).bytes() > 0
    }

    /// Returns true if a reliable lane was full, or too many responses were unread, for too long. The session must
    /// then be closed: it is losing reliable messages, or its client writes without reading.
    #[must_use]
    pub fn is_stuck(&self, now: Time) -> bool {
        let is_over = |since: &Time| now >= since.plus_millis(SLOW_CONSUMER_MS_MAX);
        self.full_since.iter().chain(&self.owes_since).any(is_over)
    }

    /// Moves up to `max_bytes` of the stream to the end of `out`, for one write. Returns their number.
    pub fn fill(&mut self, max_bytes: usize, now: Time, out: &mut Vec<Bytes>, drops: &mut Drops) -> usize {
        self.fill_parts(max_bytes, usize::MAX, now, out, drops)
    }

    /// Same as [`Self::fill`], until `out` has `max_parts` parts: thousands of tiny frames take far more memory than
    /// their bytes.
    pub fn fill_parts(
        &mut self,
        max_bytes: usize,
        max_parts: usize,
        now: Time,
        out: &mut Vec<Bytes>,
        drops: &mut Drops,
    ) -> usize {
        drops.append(&mut self.displaced);
        self.expire_lossy(now, drops);
        let mut filled = 0;
        while filled < max_bytes && out.len() < max_parts {
            let left = max_bytes - filled;

            // Control frames have priority, but must not interrupt a partly sent message.
            let is_between_frames = !self.is_mid_frame() && !self.observed.is_mid_frame();
            if is_between_frames && !self.control.is_empty() {
                let bytes = self.take_control(left, out);
                self.full_since = None;
                drops.add_taken(Dequeued { tenant: None, class: None, messages: 0, counted: Volume::default(), bytes });
                filled += bytes;
                continue;
            }

            let Some((tenant, slice)) = self.take_slice(left, now, out, drops) else { break };
            let Contents { messages, counted, .. } = slice.contents;
            drops.add_taken(Dequeued { tenant, class: Some(slice.class), messages, counted, bytes: slice.bytes });
            filled += slice.bytes;
            self.sent_messages += messages;
            self.sent_bytes += slice.bytes as u64;

            // Only progress in the session's own lanes ends backpressure, or resets the slow-consumer timer.
            if tenant.is_none() {
                self.note_progress(slice.class, now);
            }
        }
        if filled > 0 {
            self.owes_since = None;
        }
        self.charge_memory();
        filled
    }

    /// Drops the frames of a lossy `live` lane that have waited too long.
    #[inline]
    fn expire_lossy(&mut self, now: Time, drops: &mut Drops) {
        if self.live_mode == LiveMode::Lossy {
            self.classes.expire(Expiry::Age, None, now, drops);
        }
    }

    /// Moves the next slice to the end of `out`. Returns it with its tenant, if that is not the session's own.
    fn take_slice(
        &mut self,
        max_bytes: usize,
        now: Time,
        out: &mut Vec<Bytes>,
        drops: &mut Drops,
    ) -> Option<(Option<TenantKey>, ClassSlice)> {
        while !self.observed.is_empty() {
            let turn = if self.is_mid_frame() { None } else { self.observed.next(self.classes.is_empty()) };
            let Some(tenant) = turn else {
                let turn_bytes = turn_bytes(self.classes.unfinished_bytes());
                let slice = self.classes.pop_slice(&self.config, max_bytes.min(turn_bytes), None, now, out, drops);
                // All its frames may have expired.
                let Some(slice) = slice else { continue };
                self.observed.charge_own(slice.bytes);
                return Some((None, slice));
            };
            if let Some(slice) = self.observed.pop_slice(&self.config, tenant, max_bytes, now, out, drops) {
                return Some((Some(tenant), slice));
            }
        }
        self.classes.pop_slice(&self.config, max_bytes, None, now, out, drops).map(|slice| (None, slice))
    }

    /// Returns the time at which the first frame in a lane of the session's own tenant was queued, or `None` if the
    /// lane is empty.
    pub fn oldest_queued_at(&self, class: Class) -> Option<Time> {
        self.classes.lane(class).oldest_queued_at()
    }

    /// Returns the one of these lanes whose first frame has arrived first. Times cannot tell that: all frames of a
    /// batch have the same one, and each task reads the clock before it takes the lock.
    pub fn first_arrived(&self, classes: impl Iterator<Item = Class>) -> Option<Class> {
        let later_pushes = |class| Some(self.last_arrival.wrapping_sub(self.classes.lane(class).first()?.arrival));
        classes.filter_map(|class| Some((later_pushes(class)?, class))).max().map(|(_, class)| class)
    }

    /// Removes the first frame of a lane of the session's own tenant. This is for a state machine that translates
    /// frames, and so chooses among the lanes itself. The caller must then call [`Self::charge_memory`].
    pub fn pop_frame(&mut self, class: Class, now: Time, drops: &mut Drops) -> Option<QueuedFrame> {
        if class == Class::Live {
            self.expire_lossy(now, drops);
        }
        let frame = self.classes.pop_frame(class, now, drops)?;
        self.sent_messages += u64::from(frame.frames);
        self.sent_bytes += frame.len() as u64;
        self.note_progress(class, now);
        Some(frame)
    }

    /// Updates the backpressure or the slow-consumer timer, after bytes have left a lane of the session's own
    /// tenant.
    #[inline]
    fn note_progress(&mut self, class: Class, now: Time) {
        match class {
            Class::Live => self.backpressure.on_read(self.classes.lane(Class::Live).held(), self.live_max(), now),
            Class::Tele => {}
            Class::Ctrl | Class::Bulk => self.full_since = None,
        }
    }

    /// Returns the bytes that remain of the frame in which the last write ended; zero between frames.
    pub fn unfinished_bytes(&self) -> usize {
        let control = match self.control.front() {
            Some(frame) if self.control_split => frame.len(),
            _ => 0,
        };
        control + self.classes.unfinished_bytes() + self.observed.unfinished_bytes()
    }

    /// Returns true if the last slice of the session's own tenant ended inside a frame. Only its rest may follow.
    fn is_mid_frame(&self) -> bool {
        self.classes.is_mid_frame()
    }

    /// Changes the weights of the classes.
    pub(crate) const fn set_weights(&mut self, weights: [u32; 4]) {
        self.config.weights = weights;
    }

    /// Drops all frames of the class lanes and reports them as `Gone`. Control frames stay.
    pub fn clear_classes(&mut self, drops: &mut Drops) {
        drops.append(&mut self.displaced);
        self.classes.clear(None, drops);
        self.observed.clear(drops);
        self.charge_memory();
    }

    /// Moves one control frame to `out`, or the part of it that fits into the write.
    fn take_control(&mut self, max_bytes: usize, out: &mut Vec<Bytes>) -> usize {
        let Some(frame) = self.control.front_mut() else { return 0 };
        let part = frame.split_to(frame.len().min(max_bytes));
        let taken = part.len();
        out.push(part);
        self.control_held -= taken;
        self.control_split = !frame.is_empty();
        if frame.is_empty() {
            self.control_held -= QUEUED_FRAME_OVERHEAD_BYTES;
            self.control.pop_front();
            self.control.trim();
        }
        taken
    }
}

impl Lanes for SessionLanes {
    fn is_empty(&self) -> bool {
        self.control.is_empty() && self.classes.is_empty() && self.observed.is_empty()
    }
}

#[cfg(test)]
mod tests;
