//! Schedules one tenant's outgoing queues (*lanes*), one for each message class. They share the tenant's bandwidth by deficit round
//! robin in bytes.

use bytes::Bytes;

use super::lane::{Cut, Lane, Lost};
use super::{Backlog, DropReason, Drops, Pushed, QueuedFrame};
use crate::access::bundle::EdgeTerms;
use crate::keys::TenantKey;
use crate::limits::{PACKET_BYTES_DEFAULT, QUEUED_FRAME_OVERHEAD_BYTES};
use crate::name::Class;
use crate::time::Time;

/// Limits and weights of class lanes, indexed by class.
#[derive(Clone, Debug)]
pub struct ClassConfig {
    /// Bytes that each lane may hold, with [`QUEUED_FRAME_OVERHEAD_BYTES`] per frame. A lane with only pinned frames
    /// accepts any one frame.
    pub lane_bytes_max: [usize; 4],
    /// Weights; zero counts as one.
    pub weights: [u32; 4],
    /// Unit of a quantum and least size of a slice, at least one.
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

    pub(super) fn lane_max(&self, class: Class) -> usize {
        *class.of(&self.lane_bytes_max)
    }
}

/// Returns weight times one packet, in bytes of credit.
pub(super) fn quantum(weight: u32, packet_bytes: usize) -> i64 {
    i64::from(weight.max(1)).saturating_mul(i64::try_from(packet_bytes.max(1)).unwrap_or(i64::MAX).min(1 << 24))
}

/// Shortage outside of a lane that affects a push.
#[derive(Clone, Copy, Debug)]
pub(super) struct Pressure {
    /// Bytes that the lane must give up, if a limit for all lanes is reached.
    pub(super) excess: usize,
    /// True if memory is short. A queued frame must then not keep a larger buffer alive.
    pub(super) is_short: bool,
}

/// One slice of one lane, as in [`super::Slice`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ClassSlice {
    pub(super) class: Class,
    pub(super) bytes: usize,
    /// Number of messages that end in it.
    pub(super) contents: super::lane::Contents,
    pub(super) begins_frame: bool,
    pub(super) ends_frame: bool,
}

/// Bounded lanes of one tenant, one for each class. All tenants of one scheduler share their configuration.
#[derive(Debug, Default)]
pub(super) struct ClassQueue {
    lanes: [Lane; 4],
    credits: [i64; 4],
    ring: Ring,
    /// The tenant's own weights, if it has any.
    weights: Option<[u32; 4]>,
    /// True for each class that takes no turns now.
    resting: [bool; 4],
}

impl ClassQueue {
    pub(super) fn is_empty(&self) -> bool {
        self.lanes.iter().all(Lane::is_empty)
    }

    /// Sets the tenant's own weights, or the common ones for `None`. Each class applies its own at its next turn.
    pub(super) const fn set_weights(&mut self, weights: Option<[u32; 4]>) {
        self.weights = weights;
    }

    /// Sets the classes that take no turns. Their frames stay queued, and they neither earn nor lose credit.
    pub(super) fn set_resting(&mut self, resting: [bool; 4]) {
        self.resting = resting;
    }

    /// Returns true if a class has frames but takes no turns.
    pub(super) fn rests(&self, class: Class) -> bool {
        *class.of(&self.resting) && !self.lane(class).is_empty()
    }

    /// Returns true if a class has frames and takes turns.
    fn is_ready(&self, class: Class) -> bool {
        !class.of(&self.resting) && !self.lane(class).is_empty()
    }

    fn quantum(&self, config: &ClassConfig, class: Class) -> i64 {
        quantum(*class.of(self.weights.as_ref().unwrap_or(&config.weights)), config.packet_bytes)
    }

    /// Returns the bytes that remain of partly sent frames.
    pub(super) fn unfinished_bytes(&self) -> usize {
        self.lanes.iter().map(Lane::unfinished_bytes).sum()
    }

    pub(super) fn bytes(&self) -> usize {
        self.lanes.iter().map(Lane::bytes).sum()
    }

    /// Returns the bytes in all lanes, with the bookkeeping of every frame.
    pub(super) fn held(&self) -> usize {
        self.lanes.iter().map(Lane::held).sum()
    }

    /// Returns the state of a lane. `room` is the memory that all lanes together may hold.
    pub(super) fn backlog(&self, config: &ClassConfig, class: Class, room: usize) -> Backlog {
        let lane = self.lane(class);
        let is_full = lane.held() > config.lane_max(class) / 4 * 3 || self.held() > room / 4 * 3;
        Backlog { bytes: lane.bytes(), is_full, since: lane.since() }
    }

    /// Returns true if a frame is partly sent.
    pub(super) fn is_mid_frame(&self) -> bool {
        self.lanes.iter().any(Lane::is_mid_frame)
    }

    /// Queues a frame. If its lane is full, `live` drops its oldest frames (never one that is partly sent), and the
    /// other classes refuse the new frame.
    ///
    /// A frame that is part of a larger buffer keeps all of it in memory. So the frame gets its own copy if memory is
    /// short, or if a lane that refuses new frames is more than half full.
    pub(super) fn push(
        &mut self,
        config: &ClassConfig,
        class: Class,
        mut frame: QueuedFrame,
        Pressure { excess, is_short }: Pressure,
        now: Time,
    ) -> Pushed {
        if frame.is_empty() {
            return Pushed::Queued;
        }
        let mut lost = Lost::default();
        if !frame.admitted && (excess > 0 || !self.has_room(config, class, frame.len())) {
            let lane = self.lane(class);
            let fits = lane.kept() == lane.pinned_held() || lane.kept() + frame.held() <= config.lane_max(class);
            if class != Class::Live || !fits || lane.held() - lane.kept() < excess {
                return Pushed::DroppedNewest;
            }
            lost = self.drop_until(config, class, frame.len(), lane.held().saturating_sub(excess));
        }
        if is_short || class != Class::Live && self.lane(class).held() > config.lane_max(class) / 2 {
            frame = frame.detached();
        }
        frame.queued = now;
        self.lane_mut(class).push(frame);
        if !self.ring.contains(class) {
            self.ring.push_back(class);
            *self.credit_mut(class) = self.quantum(config, class);
        }
        lost.pushed()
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
        let excess = (lane.held() - lane.kept()).min(2 * frame.held());
        if class == Class::Live && excess >= frame.held() {
            self.push(config, class, frame, Pressure { excess, is_short: true }, now)
        } else {
            Pushed::DroppedNewest
        }
    }

    /// Drops the oldest frames of `live` and `tele` until all lanes hold at most `held_max`, or none of these frames is
    /// left.
    pub(super) fn shed(&mut self, held_max: usize, tenant: Option<TenantKey>, drops: &mut Drops) {
        for class in [Class::Live, Class::Tele] {
            while self.held() > held_max {
                let Some(lost) = self.drop_oldest(class) else { break };
                drops.add(tenant, class, DropReason::Memory, lost);
            }
        }
    }

    /// Returns true if a frame of `len` bytes would be queued without a drop.
    pub(super) fn has_room(&self, config: &ClassConfig, class: Class, len: usize) -> bool {
        let lane = self.lane(class);
        lane.takes_any() || lane.held() + len + QUEUED_FRAME_OVERHEAD_BYTES <= config.lane_max(class)
    }

    /// Drops the oldest frames until the lane holds at most `held_max` and has room. The lane keeps its turn, since a
    /// frame follows at once.
    fn drop_until(&mut self, config: &ClassConfig, class: Class, len: usize, held_max: usize) -> Lost {
        let mut lost = Lost::default();
        while self.lane(class).held() > held_max || !self.has_room(config, class, len) {
            let Some(one) = self.lane_mut(class).drop_oldest() else { break };
            lost += one;
        }
        lost
    }

    /// Drops the oldest frame of `class` that is neither pinned nor partly sent.
    fn drop_oldest(&mut self, class: Class) -> Option<Lost> {
        let lost = self.lane_mut(class).drop_oldest()?;
        if self.is_empty() {
            self.ring = Ring::default();
        } else if self.lane(class).is_empty() && self.credit(class) > 0 {
            self.ring.remove(class);
        }
        Some(lost)
    }

    /// Drops one frame to make room for another tenant: from the longer of the lossy lanes, else of the reliable ones.
    pub(super) fn drop_for_other_tenant(&mut self) -> Option<(Class, Lost)> {
        for [first, second] in [[Class::Live, Class::Tele], [Class::Bulk, Class::Ctrl]] {
            let swap = self.lane(first).bytes() < self.lane(second).bytes();
            for class in if swap { [second, first] } else { [first, second] } {
                if let Some(lost) = self.drop_oldest(class) {
                    return Some((class, lost));
                }
            }
        }
        None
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
        while max_bytes > 0 && Class::ALL.iter().any(|class| self.is_ready(*class)) {
            let class = self.next_class(config)?;
            let alone = self.is_alone();
            let budget = if alone { max_bytes } else { self.budget(config, class).min(max_bytes) };
            let cut = Cut { begin_below: budget, end_at: if config.split_frames { budget } else { max_bytes } };
            let lane = self.lane_mut(class);
            let mut aged = Lost::default();
            let begins_frame = !lane.is_mid_frame();
            let (bytes, contents) = lane.take(cut, class == Class::Live, now, out, &mut aged);
            let ends_frame = !lane.is_mid_frame();
            let emptied = lane.is_empty();
            drops.add(tenant, class, DropReason::Aged, aged);
            self.spend(class, bytes, emptied);
            if bytes > 0 {
                return Some(ClassSlice { class, bytes, contents, begins_frame, ends_frame });
            }
        }
        None
    }

    /// Removes the first frame of a lane, out of turn. Adds expired frames to `drops`.
    pub(super) fn pop_frame(&mut self, class: Class, now: Time, drops: &mut Drops) -> Option<QueuedFrame> {
        let mut aged = Lost::default();
        let frame = self.lane_mut(class).pop(class == Class::Live, now, &mut aged);
        drops.add(None, class, DropReason::Aged, aged);
        if self.is_empty() {
            self.ring = Ring::default();
        }
        frame
    }

    /// Charges a slice. Unused credit ends with the backlog. A lane in debt keeps its place in the ring until later
    /// rounds have paid the debt. Otherwise it could get any share by sending one large frame at a time.
    fn spend(&mut self, class: Class, bytes: usize, emptied: bool) {
        let spent = i64::try_from(bytes).unwrap_or(i64::MAX);
        let credit = self.credit(class).saturating_sub(spent);
        // A lane that is alone has no debt: the next lane to get a frame is served at once anyway.
        let others = self.ring.iter().filter(|other| *other != class && !self.rests(*other)).count();
        *self.credit_mut(class) = if others == 0 { 0 } else { credit };
        if self.is_empty() {
            self.ring = Ring::default();
        } else if emptied && credit > 0 {
            self.ring.remove(class);
        }
    }

    /// Drops all frames, including partly sent ones, and reports them as `Gone`.
    pub(super) fn clear(&mut self, tenant: Option<TenantKey>, drops: &mut Drops) {
        for class in Class::ALL {
            let lost = self.lane_mut(class).clear();
            drops.add(tenant, class, DropReason::Gone, lost);
        }
        self.ring = Ring::default();
    }

    pub(super) fn lane(&self, class: Class) -> &Lane {
        class.of(&self.lanes)
    }

    pub(super) fn lane_mut(&mut self, class: Class) -> &mut Lane {
        class.of_mut(&mut self.lanes)
    }

    const fn credit_mut(&mut self, class: Class) -> &mut i64 {
        class.of_mut(&mut self.credits)
    }

    fn credit(&self, class: Class) -> i64 {
        *class.of(&self.credits)
    }

    fn is_alone(&self) -> bool {
        Class::ALL.iter().filter(|class| self.is_ready(**class)).count() == 1
    }

    /// Returns the class that has its turn. If frames must not be split, this is one with a partly sent frame.
    /// Otherwise it is the first one with credit.
    fn next_class(&mut self, config: &ClassConfig) -> Option<Class> {
        if !config.split_frames
            && let Some(class) = self.ring.iter().find(|class| self.lane(*class).is_mid_frame())
        {
            return Some(class);
        }
        self.skip_empty_rounds(config);
        // After that, some class has credit after at most one pass.
        for _ in 0..3 * Class::ALL.len() {
            let class = self.ring.front()?;
            match (self.credit(class) > 0, self.lane(class).is_empty()) {
                _ if self.rests(class) => self.ring.rotate(),
                (true, true) => self.ring.remove(class),
                (true, false) => return Some(class),
                (false, _) => {
                    *self.credit_mut(class) += self.quantum(config, class);
                    self.ring.rotate();
                }
            }
        }
        self.ring.iter().find(|class| self.is_ready(*class))
    }

    /// Skips the rounds in which no class would have credit, and grants their quanta at once. There are many of them
    /// after a frame far larger than a quantum.
    fn skip_empty_rounds(&mut self, config: &ClassConfig) {
        let ring = self.ring;
        let rounds = ring
            .iter()
            .filter(|class| self.is_ready(*class))
            .map(|class| rounds_to_credit(self.credit(class), self.quantum(config, class)))
            .min();
        let skipped = rounds.unwrap_or(0).saturating_sub(1);
        if skipped > 0 {
            for class in ring.iter() {
                let quantum = if self.rests(class) { 0 } else { self.quantum(config, class) };
                *self.credit_mut(class) = self.credit(class).saturating_add(quantum.saturating_mul(skipped));
            }
        }
    }

    fn budget(&self, config: &ClassConfig, class: Class) -> usize {
        usize::try_from(self.credit(class)).unwrap_or(0).max(config.packet_bytes.max(1))
    }
}

/// Returns the number of quanta until the credit is positive; zero if it is.
const fn rounds_to_credit(credit: i64, quantum: i64) -> i64 {
    if credit > 0 { 0 } else { credit.saturating_neg() / quantum + 1 }
}

/// Classes with a backlog or a debt, in the order of their turns.
#[derive(Clone, Copy, Debug)]
struct Ring {
    turns: [Class; 4],
    len: usize,
}

impl Default for Ring {
    fn default() -> Self {
        Self { turns: Class::ALL, len: 0 }
    }
}

impl Ring {
    fn iter(&self) -> impl Iterator<Item = Class> {
        self.turns.into_iter().take(self.len)
    }

    fn front(&self) -> Option<Class> {
        self.iter().next()
    }

    fn contains(&self, class: Class) -> bool {
        self.iter().any(|other| other == class)
    }

    fn push_back(&mut self, class: Class) {
        if let Some(turn) = self.turns.get_mut(self.len) {
            *turn = class;
            self.len += 1;
        }
    }

    fn rotate(&mut self) {
        if let Some(turns) = self.turns.get_mut(..self.len)
            && !turns.is_empty()
        {
            turns.rotate_left(1);
        }
    }

    fn remove(&mut self, class: Class) {
        let before = *self;
        self.len = 0;
        for other in before.iter().filter(|other| *other != class) {
            self.push_back(other);
        }
    }
}
