//! Schedules one tenant's outgoing queues (*lanes*), one for each message class. They share the tenant's bandwidth by
//! deficit round robin in bytes, see [`ClassRound`].

use bytes::Bytes;

use super::class_round::ClassRound;
use super::lane::{DroppedFrames, Expiry, Lane, SliceLimits};
use super::{Backlog, DropReason, Drops, Pushed, QueuedFrame};
use crate::access::bundle::EdgeTerms;
use crate::keys::TenantKey;
use crate::limits::{LIVE_BURST_FACTOR, PACKET_BYTES_DEFAULT, QUEUED_FRAME_OVERHEAD_BYTES};
use crate::name::Class;
use crate::time::Time;

/// Longest turn of a class while another one waits, in packets. A session's write can be far longer.
const QUANTUM_PACKETS_MAX: usize = 4;

/// Bytes that the `ctrl` lane may send out of turn for its leading frames, beyond those that the tenant has sent in
/// turn. So subscriptions take at most half of the tenant's share from its messages, and a long list delays no message
/// for long.
const LEAD_BYTES_MAX: usize = 8 * 1024;

/// Limits and weights of class lanes, indexed by class.
#[derive(Clone, Debug)]
pub struct ClassConfig {
    /// Bytes that each lane may hold, with [`QUEUED_FRAME_OVERHEAD_BYTES`] per frame. A lane with only pinned frames
    /// accepts any one frame.
    pub lane_bytes_max: [usize; 4],
    /// Weights; zero counts as one.
    pub weights: [u32; 4],
    /// Least size of a slice, at least one.
    pub packet_bytes: usize,
    /// True if another lane may continue in the middle of a frame. False for a byte stream without slices.
    pub split_frames: bool,
}

impl ClassConfig {
    /// Returns a configuration with default weights and packet size, and the same limit for every lane. Frames may be
    /// split over slices.
    #[must_use]
    pub const fn new(lane_bytes_max: usize) -> Self {
        Self {
            lane_bytes_max: [lane_bytes_max; 4],
            weights: EdgeTerms::DEFAULT.class_weights,
            packet_bytes: PACKET_BYTES_DEFAULT,
            split_frames: true,
        }
    }

    /// Returns the configuration with a `live` lane that is [`LIVE_BURST_FACTOR`] times as large as the others.
    #[must_use]
    pub fn with_bursts(&self) -> Self {
        let mut config = self.clone();
        *Class::Live.of_mut(&mut config.lane_bytes_max) = self.steady_bytes_max().saturating_mul(LIVE_BURST_FACTOR);
        config
    }

    /// Returns the limit of a lane without the capacity for bursts. Backpressure keeps steady traffic below it.
    pub(super) fn steady_bytes_max(&self) -> usize {
        self.lane_max(Class::Tele)
    }

    pub(super) fn lane_max(&self, class: Class) -> usize {
        *class.of(&self.lane_bytes_max)
    }
}

/// Shortage outside of a lane that affects a push.
#[derive(Clone, Copy, Debug)]
pub(super) struct Pressure {
    /// Bytes that the lane must give up, if a limit for all lanes is reached.
    pub(super) excess: usize,
    /// True if memory is short. A queued frame must then not keep a larger buffer alive.
    pub(super) is_memory_short: bool,
}

/// One slice of one lane, as in [`super::Slice`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ClassSlice {
    pub(super) class: Class,
    pub(super) bytes: usize,
    /// Counts of the messages in the slice.
    pub(super) contents: super::lane::Contents,
    pub(super) begins_frame: bool,
    pub(super) ends_frame: bool,
}

/// Bounded lanes of one tenant, one for each class. All tenants of one scheduler share their configuration.
#[derive(Debug, Default)]
pub(super) struct ClassQueue {
    lanes: [Lane; 4],
    round: ClassRound,
    /// The tenant's own weights, if it has any.
    weights: Option<[u32; 4]>,
    /// True for each class that is above its cap.
    throttled: [bool; 4],
    /// Bytes that each class may send, if the lanes need the credit of a line.
    credits: Option<[usize; 4]>,
    /// Bytes that were sent out of turn, less those that were sent in turn since.
    lead_bytes: usize,
}

impl ClassQueue {
    pub(super) fn is_empty(&self) -> bool {
        self.lanes.iter().all(Lane::is_empty)
    }

    /// Sets the tenant's own weights, or the common ones for `None`. They apply from the next round on.
    pub(super) fn set_weights(&mut self, weights: Option<[u32; 4]>) {
        if self.weights != weights {
            self.weights = weights;
            self.round.forgive_debts();
        }
    }

    /// Sets the classes that take no turns because they are above their caps. Their frames stay queued.
    pub(super) const fn set_throttled(&mut self, resting: [bool; 4]) {
        self.throttled = resting;
    }

    /// Returns true if a class has frames but is above its cap.
    pub(super) fn is_throttled(&self, class: Class) -> bool {
        *class.of(&self.throttled) && !self.lane(class).is_empty()
    }

    /// Sets the bytes that each class may send, or `None` for no limit.
    pub(super) const fn set_credits(&mut self, credits: Option<[usize; 4]>) {
        self.credits = credits;
    }

    /// Returns true if a class has frames, and the credit to send some of them.
    pub(super) fn can_send(&self, class: Class) -> bool {
        !self.lane(class).is_empty() && self.credit(class) > 0
    }

    fn credit(&self, class: Class) -> usize {
        self.credits.map_or(usize::MAX, |credits| *class.of(&credits))
    }

    /// Returns the bytes that remain of partly sent frames.
    pub(super) fn unfinished_bytes(&self) -> usize {
        self.lanes.iter().map(Lane::unfinished_bytes).sum()
    }

    /// Returns the bytes that are sent of partly sent frames.
    pub(super) fn begun_bytes(&self) -> usize {
        self.lanes.iter().map(Lane::begun_bytes).sum()
    }

    pub(super) fn bytes(&self) -> usize {
        self.lanes.iter().map(Lane::bytes).sum()
    }

    /// Returns the bytes in all lanes, with the bookkeeping of every frame.
    pub(super) fn held(&self) -> usize {
        self.lanes.iter().map(Lane::held).sum()
    }

    /// Returns the state of a lane. `capacity_bytes` is the memory that all lanes together may hold.
    pub(super) fn backlog(&self, config: &ClassConfig, class: Class, capacity_bytes: usize) -> Backlog {
        let lane = self.lane(class);
        let is_full = lane.held() > config.lane_max(class) / 4 * 3 || self.held() > capacity_bytes / 4 * 3;
        Backlog { bytes: lane.bytes(), is_full, since: lane.oldest_queued_at(), ..Backlog::default() }
    }

    /// Returns true if a frame is partly sent.
    pub(super) fn is_mid_frame(&self) -> bool {
        self.lanes.iter().any(Lane::is_mid_frame)
    }

    /// Queues a frame. If its lane is full, `live` drops its oldest frames (never one that is partly sent), and the
    /// other classes refuse the new frame.
    ///
    /// A frame that is part of a larger buffer keeps all of it in memory. So the frame gets its own copy if memory is
    /// short, if a `live` lane holds a burst, or if another lane is more than half full.
    pub(super) fn push(
        &mut self,
        config: &ClassConfig,
        class: Class,
        mut frame: QueuedFrame,
        Pressure { excess, is_memory_short }: Pressure,
        now: Time,
    ) -> Pushed {
        if frame.is_empty() {
            return Pushed::Queued;
        }

        // A full `live` lane drops from its head, if that can free enough. Every other full lane drops at its tail.
        let mut lost = DroppedFrames::default();
        if !frame.admitted && (excess > 0 || !self.has_capacity(config, class, frame.len())) {
            let lane = self.lane(class);
            // The frame must fit beside the frames that cannot be dropped, unless these are all pinned.
            let fits = lane.undroppable_bytes() == lane.pinned_held()
                || lane.undroppable_bytes() + frame.held() <= config.lane_max(class);
            let droppable_bytes = lane.held() - lane.undroppable_bytes();
            if class != Class::Live || !fits || droppable_bytes < excess {
                return Pushed::DroppedNewest;
            }
            lost = self.drop_until(config, class, frame.len(), lane.held().saturating_sub(excess));
        }

        let shared_bytes_max =
            if class == Class::Live { config.steady_bytes_max() } else { config.lane_max(class) / 2 };
        if is_memory_short || self.lane(class).held() > shared_bytes_max {
            frame = frame.detached();
        }
        self.append(class, frame, now);
        lost.pushed()
    }

    /// Queues a frame regardless of limits, unless it is empty.
    #[inline]
    pub(super) fn append(&mut self, class: Class, mut frame: QueuedFrame, now: Time) {
        if !frame.is_empty() {
            frame.queued_at = now;
            self.lane_mut(class).push(frame);
            self.round.add(class);
        }
    }

    /// Queues a frame when no more memory is available. A `live` lane drops twice as many bytes of its oldest frames,
    /// or as many as it can. Other lanes refuse the frame.
    pub(super) fn push_in_place(
        &mut self,
        config: &ClassConfig,
        class: Class,
        frame: QueuedFrame,
        now: Time,
    ) -> Pushed {
        let lane = self.lane(class);
        let excess = (lane.held() - lane.undroppable_bytes()).min(2 * frame.held());
        if class == Class::Live && excess >= frame.held() {
            self.push(config, class, frame, Pressure { excess, is_memory_short: true }, now)
        } else {
            Pushed::DroppedNewest
        }
    }

    /// Drops the oldest frames of `live` and `tele` until all lanes hold at most `held_max`, or none of these frames is
    /// left.
    pub(super) fn shed(&mut self, held_max: usize, tenant: Option<TenantKey>, drops: &mut Drops) {
        for class in [Class::Live, Class::Tele] {
            self.shed_class(class, held_max, tenant, drops);
        }
    }

    /// Same as [`Self::shed`], for one class.
    pub(super) fn shed_class(&mut self, class: Class, held_max: usize, tenant: Option<TenantKey>, drops: &mut Drops) {
        while self.held() > held_max {
            let Some(lost) = self.drop_oldest(class) else { break };
            drops.add(tenant, class, DropReason::Memory, lost);
        }
    }

    /// Drops the oldest `live` frames while they have expired. Returns true if there were any.
    pub(super) fn expire(&mut self, expiry: Expiry, tenant: Option<TenantKey>, now: Time, drops: &mut Drops) -> bool {
        let aged = self.lane_mut(Class::Live).expire(expiry, now);
        if aged.frames == 0 {
            return false;
        }
        drops.add(tenant, Class::Live, DropReason::Aged, aged);
        self.end_round_if_empty();
        true
    }

    /// Drops all frames of a lane of a session's own tenant, except a partly sent one.
    pub(super) fn drop_waiting(&mut self, class: Class, reason: DropReason, drops: &mut Drops) {
        let lost = self.lane_mut(class).drop_waiting();
        drops.add(None, class, reason, lost);
        self.end_round_if_empty();
    }

    /// Returns true if a frame of `len` bytes would be queued without a drop.
    pub(super) fn has_capacity(&self, config: &ClassConfig, class: Class, len: usize) -> bool {
        let lane = self.lane(class);
        lane.accepts_any_size() || lane.held() + len + QUEUED_FRAME_OVERHEAD_BYTES <= config.lane_max(class)
    }

    /// Drops the oldest frames until the lane holds at most `held_max` and has capacity for `len` bytes. The lane
    /// keeps its turn, since a frame follows at once.
    fn drop_until(&mut self, config: &ClassConfig, class: Class, len: usize, held_max: usize) -> DroppedFrames {
        let mut lost = DroppedFrames::default();
        while self.lane(class).held() > held_max || !self.has_capacity(config, class, len) {
            let Some(one) = self.lane_mut(class).drop_oldest() else { break };
            lost += one;
        }
        lost
    }

    /// Drops the oldest frame of `class` that is neither pinned nor partly sent.
    fn drop_oldest(&mut self, class: Class) -> Option<DroppedFrames> {
        let lost = self.lane_mut(class).drop_oldest()?;
        self.end_round_if_empty();
        Some(lost)
    }

    /// Moves the next slice, of one lane and at most `max_bytes`, to the end of `out`. Adds expired frames to `drops`.
    /// Returns `None` if nothing is left (or `max_bytes` is zero).
    pub(super) fn pop_slice(
        &mut self,
        config: &ClassConfig,
        max_bytes: usize,
        tenant: Option<TenantKey>,
        now: Time,
        out: &mut Vec<Bytes>,
        drops: &mut Drops,
    ) -> Option<ClassSlice> {
        if max_bytes == 0 {
            return None;
        }
        // The loop repeats if all frames of the chosen lane have expired.
        loop {
            let leads = self.is_ctrl_leading();
            let (class, budget) = if leads {
                (Class::Ctrl, config.packet_bytes.clamp(1, max_bytes))
            } else {
                self.next_class(config, max_bytes)?
            };

            let limits =
                SliceLimits { begin_below: budget, end_at: if config.split_frames { budget } else { max_bytes } };
            let lane = self.lane_mut(class);
            let mut aged = DroppedFrames::default();
            let begins_frame = !lane.is_mid_frame();
            let (bytes, contents) = lane.take(limits, class == Class::Live, now, out, &mut aged);
            let ends_frame = !lane.is_mid_frame();
            drops.add(tenant, class, DropReason::Aged, aged);

            // Bytes that are sent out of turn have their own budget, which bytes sent in turn replenish.
            if leads {
                self.lead_bytes += bytes;
            } else {
                self.lead_bytes = self.lead_bytes.saturating_sub(bytes);
                self.round.charge(class, bytes);
            }
            self.end_round_if_empty();
            if bytes > 0 {
                return Some(ClassSlice { class, bytes, contents, begins_frame, ends_frame });
            }
        }
    }

    /// Removes the first frame of a lane, out of turn. Adds expired frames to `drops`.
    pub(super) fn pop_frame(&mut self, class: Class, now: Time, drops: &mut Drops) -> Option<QueuedFrame> {
        let mut aged = DroppedFrames::default();
        let frame = self.lane_mut(class).pop(class == Class::Live, now, &mut aged);
        drops.add(None, class, DropReason::Aged, aged);
        self.end_round_if_empty();
        frame
    }

    /// Drops all frames, including partly sent ones, and reports them as `Gone`.
    pub(super) fn clear(&mut self, tenant: Option<TenantKey>, drops: &mut Drops) {
        for class in Class::ALL {
            let lost = self.lane_mut(class).clear();
            drops.add(tenant, class, DropReason::Gone, lost);
        }
        self.round.clear();
    }

    pub(super) fn lane(&self, class: Class) -> &Lane {
        class.of(&self.lanes)
    }

    pub(super) fn lane_mut(&mut self, class: Class) -> &mut Lane {
        class.of_mut(&mut self.lanes)
    }

    /// Returns true if the `ctrl` lane goes out of turn, because a message of another class could overtake a leading
    /// frame. It needs no credit for that: a line charges the bytes afterwards.
    #[inline]
    fn is_ctrl_leading(&self) -> bool {
        self.lane(Class::Ctrl).has_leading()
            && self.lead_bytes < LEAD_BYTES_MAX
            && !Class::Ctrl.of(&self.throttled)
            && Class::ALL.into_iter().any(|class| class != Class::Ctrl && self.can_send(class))
    }

    /// Returns the class that has its turn, and the size of its slice. If frames must not be split, a class with a
    /// partly sent frame continues.
    fn next_class(&mut self, config: &ClassConfig, max_bytes: usize) -> Option<(Class, usize)> {
        if !config.split_frames
            && let Some(class) = Class::ALL.into_iter().find(|class| self.lane(*class).is_mid_frame())
        {
            return Some((class, config.packet_bytes.clamp(1, max_bytes)));
        }
        let weights = self.weights.unwrap_or(config.weights);
        let is_ready = Class::ALL.map(|class| self.can_send(class) && !class.of(&self.throttled));
        let quantum = max_bytes.min(QUANTUM_PACKETS_MAX * config.packet_bytes);
        let turn = self.round.next(quantum, |class| class.of(&is_ready).then_some(*class.of(&weights)))?;
        // At least one packet is taken. The part above the credit becomes a debt.
        let budget = turn.bytes.max(config.packet_bytes).min(max_bytes);
        Some((turn.key, budget.min(self.credit(turn.key))))
    }

    fn end_round_if_empty(&mut self) {
        if self.is_empty() {
            self.lead_bytes = 0;
            self.round.clear();
        }
    }
}
