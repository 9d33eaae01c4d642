//! Collects the outgoing frames that one read buffer of input produces, grouped by the session or neighbouring broker
//! that gets them.
//!
//! Batching amortises locks and wake-ups over a burst: `Batch::push` locks each target once, appends its frames, and
//! wakes it at most once. The frames of one target keep the order in which they were collected.
//!
//! Each target has one contiguous buffer, its *chunk*. A small message is copied into the chunk of each target. A large
//! payload is copied once and shared by all targets.

use std::sync::Arc;

use glocal_core::count::Drop as DropReason;
use glocal_core::limits::QUEUED_FRAME_OVERHEAD_BYTES;
use glocal_core::mesh::routes::BrokerIndex;
use glocal_core::name::{Class, NameForm};
use glocal_core::queue::sched::Pushed;
use glocal_core::queue::session::{Dialect, SessionHandle, Subscription};
use glocal_core::quota::work::Work;
use glocal_core::tenant::Tenant;
use glocal_core::time::Time;
use smallvec::SmallVec;

use crate::deliver::{loss_report, reclaim};
use crate::limits::{
    BATCH_BYTES_MAX, CHUNK_BYTES_MAX, SHARED_PAYLOAD_BYTES_MIN, WORK_EDGE_COPY, WORK_NAMED, WORK_SESSION_COPY,
};
use crate::message::encoder::{self, Encoded, Scratch};
use crate::message::{Message, TargetGroups};
use crate::shared::Shared;
use crate::shared::flows::OwedAck;
use crate::shared::link::{Handles, Link};

mod item;
mod prepared;
mod room;
mod targets;

use item::{Frame, append};
use prepared::Open;
pub(crate) use prepared::Prepared;
#[cfg(test)]
pub(crate) use prepared::testing;
use room::FlushLosses;
use targets::{Target, Targets};

/// Interval at which a waiting publisher checks the lane again, in milliseconds: the lane does not run empty in that
/// time.
const PUBLISHER_RECHECK_MS: u64 = 1;

/// Frames collected for many targets.
#[derive(Debug, Default)]
pub struct Batch {
    /// Work done in the current turn, including that of the caller.
    pub work: Work,
    sessions: Targets<SessionHandle, ()>,
    links: Targets<Link, Handles>,
    /// Frames for fan-out groups. They are newer than the frames that `sessions` has for the same sessions, so
    /// [`Self::scatter`] must run before one of these sessions gets a later frame.
    open: Option<Open>,
    /// True while copies of a message are collected for sessions outside its fan-out groups.
    beside: bool,
    /// True if a lossy subscription has got a message of a reliable class since the last push.
    has_demoted: bool,
    /// True if the frames for sessions must stay here until the next flush.
    pub(crate) holds_sessions: bool,
    /// Memory for the copies of the current message.
    pub(crate) scratch: Scratch,
    /// Size in bytes of all collected frames, with their overhead.
    held: usize,
    /// Capacity in bytes for the chunk of the first target.
    expected: usize,
    /// Frames of reliable classes that an edge could not take.
    pub(crate) refused: Vec<Refused>,
    /// Summary of losses since the last [`Self::take_lost`].
    losses: FlushLosses,
    /// Targets of the last flush that slow publishers down.
    slow: Vec<Slow>,
    /// Acknowledgements for the origins of messages in reliable classes. They are sent when the messages are in all
    /// lanes.
    pub(crate) owed_acks: Vec<OwedAck>,
    /// Subscriptions to end after their last delivery, as session and subscription number.
    pub(crate) finished: Vec<(u64, u32)>,
}

impl Batch {
    /// Begins a message and releases the shared memory of the last one.
    pub fn begin(&mut self) {
        self.scratch.begin();
        self.beside = false;
    }

    /// Announces the size of the next input in bytes. Most of the output is for one target, so its chunk is allocated
    /// with enough capacity at once.
    pub(crate) fn reserve_for_input(&mut self, bytes: usize) {
        self.expected = (bytes + bytes / 2).min(CHUNK_BYTES_MAX);
    }

    /// Returns the size in bytes of all collected frames, with their overhead.
    #[cfg(test)]
    pub(crate) const fn held(&self) -> usize {
        self.held
    }

    /// Returns true if stored messages wait for the next flush, which should follow soon.
    pub const fn is_behind(&self) -> bool {
        !self.owed_acks.is_empty()
    }

    /// Returns true if nothing was collected.
    pub fn is_empty(&self) -> bool {
        self.sessions.is_empty() && self.links.is_empty() && self.open.is_none()
    }

    /// Frees the lists that a large fan-out has grown. Otherwise every publisher would keep lists of that size.
    pub fn rest(&mut self) {
        self.sessions.rest();
        self.links.rest();
    }

    /// Collects the message for the subscriptions of one session. Returns false if all of them have ended.
    pub(crate) fn deliver<'s>(
        &mut self,
        session: &Arc<SessionHandle>,
        form: NameForm,
        subs: impl Iterator<Item = &'s Arc<Subscription>>,
        message: &Message<'_>,
    ) -> bool {
        // Frames of earlier messages for fan-out groups must stay ahead of this one.
        if !self.beside {
            self.scatter();
        }

        // A subscription with a maximum number of messages may have ended already, or may end with this message.
        let mut taking: SmallVec<[&Arc<Subscription>; 4]> = SmallVec::new();
        for sub in subs {
            let (taken, is_last) = sub.deliver(1);
            if taken > 0 {
                taking.push(sub);
            }
            if is_last {
                self.finished.push((session.id(), sub.sid()));
            }
        }
        if taking.is_empty() {
            return false;
        }

        let Some(target) = self.sessions.of(session, &mut self.expected) else { return true };
        let encoder = encoder::of(session);
        let copied = message.payload.len().min(SHARED_PAYLOAD_BYTES_MIN);

        // Reliable classes need capacity, but observers never slow a publisher. Neither do lossy subscriptions, whose
        // copies take the `live` lane. Responses of a store keep their class, so the store waits also for lossy
        // subscriptions.
        let mut class = message.destination.class();
        if class.is_reliable() && message.shown.is_none() && taking.iter().all(|sub| sub.is_lossy()) {
            class = Class::Live;
            self.has_demoted = true;
        }
        let admitted = class.is_reliable() && taking.iter().any(|sub| !sub.is_observer());

        for subs in taking.chunks(encoder.frame_subs_max()) {
            self.work.add(WORK_SESSION_COPY);
            self.work.add_many(subs.len() - 1, WORK_NAMED);
            self.work.add_bytes(copied);
            let delivery = encoder::Delivery { session, form, subs, message };
            let encoded = if subs.iter().any(|sub| sub.wants_sender()) && !message.keeps_stored_sender() {
                // This copy cannot share its payload.
                self.work.add_bytes(message.headers.len() + message.payload.len());
                self.held += message.payload.len() - copied;
                encoder::encode_with_sender(&delivery, &mut target.chunk)
            } else {
                encoder.encode(&delivery, &mut target.chunk, &mut self.scratch)
            };
            self.held += collect(target, encoded, class, admitted, message);
        }
        true
    }

    /// Collects the message for one subscription. Returns false if the subscription takes nothing more.
    pub(crate) fn deliver_to(&mut self, sub: &Arc<Subscription>, message: &Message<'_>) -> bool {
        self.deliver(sub.session(), sub.form(), std::iter::once(sub), message)
    }

    /// Collects the message for the subscriptions of one session, once for each queue group. Returns false if none
    /// takes it.
    pub(crate) fn deliver_to_each(&mut self, subs: &[&Arc<Subscription>], message: &Message<'_>) -> bool {
        let mut is_delivered = false;
        // All members are chosen before the first delivery, because a delivery changes whose turn it is.
        let chosen: SmallVec<[_; 2]> = subs.iter().filter(|sub| has_turn(sub, subs)).collect();
        for sub in chosen {
            is_delivered |= self.deliver_to(sub, message);
        }
        is_delivered
    }

    /// Returns true if the lanes of all sessions have capacity. All are checked, since each full one starts a timeout.
    pub(crate) fn all_have_capacity<'p>(
        &mut self,
        sessions: impl Iterator<Item = &'p Arc<SessionHandle>>,
        message: &Message<'_>,
        now: Time,
    ) -> bool {
        let mut all = true;
        for session in sessions {
            all &= self.has_capacity(session, message, now);
        }
        all
    }

    /// Returns true if a session's lane can take one more message in a reliable class, after the collected ones.
    fn has_capacity(&mut self, session: &Arc<SessionHandle>, message: &Message<'_>, now: Time) -> bool {
        /// Allowance for the other parts of a delivery: head, extensions, qualified name.
        const FRAMING_BYTES: usize = 512;

        let class = message.destination.class();
        let parts = message.payload.len() + message.headers.len() + message.reply.len();
        let bytes = parts + 2 * message.destination.raw().as_str().len() + FRAMING_BYTES + QUEUED_FRAME_OVERHEAD_BYTES;

        let Some(target) = self.sessions.of(session, &mut self.expected) else { return true };
        let (reserved, free) = target.reliable(class);
        // The known free space is used up first, so that a lane is not locked for every message.
        if *free < bytes {
            *free = session.inbox().with(|lanes| lanes.free_capacity(class, bytes, *reserved, now));
        }
        *free >= bytes
    }

    /// Collects the message for the brokers behind one edge. The caller has checked that the edge allows the tenant.
    pub(crate) fn relay(&mut self, link: &Arc<Link>, targets: &[TargetGroups<'_>], message: &Message<'_>) {
        self.work.add_many(targets.len(), WORK_EDGE_COPY);
        let Some(target) = self.links.of(link, &mut self.expected) else { return };
        let fits = message.payload.len() <= link.edge().max_payload_bytes();
        let encoded =
            if fits { encoder::encode_relay(targets, message, &mut target.chunk, &mut self.scratch) } else { None };
        let Some((bytes, tail)) = encoded else {
            self.refuse(targets, message, DropReason::TooLarge);
            return;
        };

        self.held += bytes + QUEUED_FRAME_OVERHEAD_BYTES;
        let handles = Handles::of(message, targets.iter().map(|target| target.broker));
        let frame = Frame { bytes, tail, ttl_ms: message.ttl_ms, seq: message.seq, ..Frame::default() };
        let class = message.destination.class();
        append(&mut target.items, frame, message.tenant, class, |last| last.are_same(&handles), || handles.clone());
    }

    /// Counts a message that can never reach `targets`. In a reliable class its origin must learn of that, or it would
    /// retransmit it.
    #[cold]
    pub(crate) fn refuse(&mut self, targets: &[TargetGroups<'_>], message: &Message<'_>, reason: DropReason) {
        message.counters().dropped(reason, 1);
        let class = message.destination.class();
        if class.is_reliable() {
            self.refused.push(Refused {
                tenant: Arc::clone(message.tenant),
                class,
                origin: message.sender.origin(),
                incarnation: message.incarnation,
                seq: message.seq,
                never: targets.iter().map(|target| target.broker).collect(),
            });
        }
    }

    /// Returns true if more than [`BATCH_BYTES_MAX`] bytes were collected.
    pub(crate) const fn is_heavy(&self) -> bool {
        self.held > BATCH_BYTES_MAX
    }

    /// Returns true if every edge has lost most of its frames since the last call, and no frame was for a session here.
    pub fn take_lost(&mut self) -> bool {
        std::mem::take(&mut self.losses).is_nowhere()
    }

    /// Appends all frames to the lanes of their targets. Each target is locked once and woken at most once.
    pub(crate) fn push(&mut self, shared: &Shared, now: Time) {
        self.begin();
        self.scatter();

        // An empty flush says nothing about the targets, so publishers keep waiting for the slow ones.
        if !self.sessions.is_empty() || !self.links.is_empty() {
            self.slow.clear();
        }
        self.losses.anywhere |= !self.sessions.is_empty();
        if !self.holds_sessions {
            self.held = 0;
            self.push_to_sessions(shared, now);
        }
        self.push_to_links(shared, now);
    }

    fn push_to_sessions(&mut self, shared: &Shared, now: Time) {
        let has_demoted = std::mem::take(&mut self.has_demoted);
        let mut under_pressure = None;
        for mut target in self.sessions.drain() {
            let (mut chunk, items) = target.take();
            for item in &items {
                item.counters().delivered.add(u64::from(item.frames));
            }

            // A closed inbox does not call the function, and the items stay here.
            let mut items = Some(items);
            let (mut is_cut, mut is_under_pressure) = (false, false);
            let pushed = target.to.inbox().push_batch(|lanes| {
                lanes.refresh_limits();
                for item in items.take().into_iter().flatten() {
                    let (class, frame, tenant) = item.into_frame(&mut chunk);
                    let frames = frame.frames;
                    let pushed = lanes.push_for_tenant(tenant.key().own(), class, frame, now);
                    target.to.lost.add(count(&tenant, class, pushed, lanes.last_drop_reason(), frames));
                }
                lanes.charge_memory();
                (is_cut, is_under_pressure) = (lanes.is_cut(), lanes.is_under_pressure());
                lanes.slows_publishers(now)
            });

            if is_cut {
                target.to.on_cut();
            }
            if is_under_pressure {
                under_pressure = Some(Arc::clone(&target.to));
            }
            if pushed == Some(true) && !(has_demoted && target.to.dialect() == Dialect::Mqtt) {
                self.slow.push(Slow::Session(target.to));
            }
            for item in items.iter().flatten() {
                item.count_dropped();
            }
        }

        // This may search all sessions of a tenant, so it happens only once for a batch.
        if let Some(session) = under_pressure {
            reclaim::for_session(shared, &session, now);
        }
    }

    fn push_to_links(&mut self, shared: &Shared, now: Time) {
        for mut target in self.links.drain() {
            let (mut chunk, items) = target.take();
            for item in &items {
                item.counters().relayed_out.add(u64::from(item.frames));
            }

            // As for sessions, the items stay here if the inbox is closed.
            let mut items = Some(items);
            let link = &target.to;
            let refused = &mut self.refused;
            let mut given = 0;
            let mut dropped = 0;
            let mut last_tenant = None;
            let mut has_backlog = false;
            let pushed = link.inbox().push_batch(|lanes| {
                for mut item in items.take().into_iter().flatten() {
                    let handles = std::mem::take(&mut item.handles);
                    let seq = item.seq;
                    let (class, frame, tenant) = item.into_frame(&mut chunk);
                    let frames = frame.frames;
                    loss_report::note(shared, &tenant, class, &handles, frames);
                    last_tenant = Some(tenant.key());
                    // Checked again under the lock, since the edge may have changed after the copy was collected.
                    if link.edge().may_send(tenant.key()) {
                        let pushed = lanes.push(tenant.key(), class, frame, &handles, &shared.brokers(), now);
                        let reason = lanes.sched().last_drop_reason();
                        let lost = count(&tenant, class, pushed, reason, frames);
                        lanes.note_lost(tenant.key(), class, reason, lost);
                        given += u64::from(frames);
                        dropped += lost;
                        if pushed != Pushed::Queued
                            && class.is_reliable()
                            && let Some(first) = Refused::first(tenant, class, &handles, seq, refused.last())
                        {
                            refused.push(first);
                        }
                    } else {
                        lanes.count_refused(link.edge(), &tenant, class, u64::from(frames));
                    }
                }
                lanes.count_drops(&shared.tenants());
                has_backlog = lanes.sched().held_bytes() > BATCH_BYTES_MAX;
                last_tenant.is_some_and(|tenant| lanes.sched().slows_publishers(tenant, now))
            });

            if has_backlog && let Some(tenant) = last_tenant {
                reclaim::for_edge(shared, tenant, now);
            }
            self.losses.add(given, dropped);
            if pushed == Some(true) {
                self.slow.push(Slow::Link(target.to));
            }
            for item in items.iter().flatten() {
                loss_report::note(shared, &item.tenant, item.class, &item.handles, item.frames);
                item.count_dropped();
            }
        }
    }

    /// Returns the time at which a publisher of `tenant` must check again, or `None` if it need not wait.
    #[inline(always)]
    pub(crate) fn must_wait(&mut self, tenant: &Tenant, now: Time) -> Option<Time> {
        if self.slow.is_empty() { None } else { self.must_wait_for_slow(tenant, now) }
    }

    fn must_wait_for_slow(&mut self, tenant: &Tenant, now: Time) -> Option<Time> {
        while let Some(slow) = self.slow.last() {
            if slow.slows(tenant, now) {
                return Some(now.plus_millis(PUBLISHER_RECHECK_MS));
            }
            self.slow.pop();
        }
        None
    }
}

/// Returns false if another one of a session's subscriptions gets the message for the same queue group. The members
/// of a group take turns (round robin).
fn has_turn(sub: &Arc<Subscription>, subs: &[&Arc<Subscription>]) -> bool {
    let Some(group) = sub.queue() else { return true };
    let members = || subs.iter().filter(|other| other.queue() == Some(group));
    // The group's own deliveries count the turns, so that messages for other subscriptions do not disturb the rotation.
    let turn: u64 = members().map(|member| member.delivered()).sum();
    let position = turn % members().count().max(1) as u64;
    members().zip(0..).any(|(member, place)| place == position && Arc::ptr_eq(member, sub))
}

/// Adds an entry for a frame in a session's chunk, or counts a message that could not be encoded. Returns the frame's
/// size in the chunk, with its overhead.
fn collect(
    target: &mut Target<SessionHandle, ()>,
    encoded: Option<Encoded>,
    class: Class,
    admitted: bool,
    message: &Message<'_>,
) -> usize {
    let Some((bytes, tail)) = encoded else {
        message.tenant.counters().class(class).dropped(DropReason::TooLarge, 1);
        return 0;
    };
    if admitted {
        let whole = bytes + tail.as_ref().map_or(0, |tail| tail.len()) + QUEUED_FRAME_OVERHEAD_BYTES;
        target.reserve(class, whole);
    }
    let (is_counted, payload_bytes) = (message.counts_as_usage(), message.payload.len());
    let frame = Frame { bytes, tail, ttl_ms: message.ttl_ms, admitted, seq: 0, is_counted, payload_bytes };
    append(&mut target.items, frame, message.tenant, class, |()| true, || ());
    bytes + QUEUED_FRAME_OVERHEAD_BYTES
}

/// Counts the messages that a push has lost and returns their number.
fn count(tenant: &Tenant, class: Class, pushed: Pushed, reason: DropReason, frames: u32) -> u64 {
    let counters = tenant.counters().class(class);
    let lost = match pushed {
        Pushed::Queued => return 0,
        Pushed::DroppedNewest => u64::from(frames),
        Pushed::DroppedOldest { frames, .. } => frames,
    };
    counters.dropped(reason, lost);
    lost
}

/// Frame for an edge in a reliable class that was not queued.
#[derive(Debug)]
pub(crate) struct Refused {
    pub(crate) tenant: Arc<Tenant>,
    pub(crate) class: Class,
    pub(crate) origin: BrokerIndex,
    pub(crate) incarnation: u64,
    pub(crate) seq: u64,
    /// Target brokers to which the message can never be sent. Empty if the lane was only full.
    pub(crate) never: SmallVec<[BrokerIndex; 1]>,
}

impl Refused {
    /// Returns the refused frame, or `None` if it follows one of the same origin: both are retransmitted together.
    pub(crate) fn first(
        tenant: Arc<Tenant>,
        class: Class,
        handles: &Handles,
        seq: u64,
        last: Option<&Self>,
    ) -> Option<Self> {
        let (origin, incarnation) = *handles.brokers.first()?;
        if let Some(last) = last
            && (last.origin, last.incarnation, last.class) == (origin, incarnation, class)
            && Arc::ptr_eq(&last.tenant, &tenant)
            && last.seq <= seq
            && last.never.is_empty()
        {
            return None;
        }
        Some(Self { tenant, class, origin, incarnation, seq, never: SmallVec::new() })
    }
}

/// Target of the last flush with a nearly full `live` lane.
#[derive(Debug)]
enum Slow {
    Session(Arc<SessionHandle>),
    Link(Arc<Link>),
}

impl Slow {
    /// Returns true while publishers of `tenant` must wait. A lane slows only publishers of its own tenant.
    fn slows(&self, tenant: &Tenant, now: Time) -> bool {
        match self {
            Self::Session(session) => {
                session.principal().tenant() == tenant.id()
                    && !session.inbox().is_closed()
                    && session.inbox().with(|lanes| lanes.slows_publishers(now))
            }
            Self::Link(link) => link.inbox().with(|lanes| lanes.sched().slows_publishers(tenant.key(), now)),
        }
    }
}
