//! Fast path of message delivery: frame templates, called *prepared copies*, for repeated small messages that take the
//! same route.
//!
//! A route prepares one copy for each target ([`Prepared::new`]). A *plain* message has no reply subject and no time to
//! live, and its payload is small. [`Batch::send`] writes such a message into each prepared copy without encoding
//! names, extensions or handles again.
//!
//! In a reliable class, the copies for sessions and for edges are written separately, because each needs its own
//! admission: capacity in the sessions' lanes, and a place in the sequence of each target broker.
//!
//! Sessions with equal copies form a fan-out group. A message is written once for the whole group, and the lanes of its
//! sessions share the memory.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use glocal_core::delivery::reliable::outgoing::{FirstHop, Step};
use glocal_core::limits::{BYTES_PER_WORK, QUEUED_FRAME_OVERHEAD_BYTES, TARGETS_MAX};
use glocal_core::mesh::edge::Edge;
use glocal_core::mesh::routes::BrokerIndex;
use glocal_core::name::Class;
use glocal_core::queue::sched::QueuedFrame;
use glocal_core::queue::session::{Dialect, Subscription};
use glocal_core::table::SessionTarget;
use glocal_core::tenant::Tenant;
use glocal_core::time::Time;
use glocal_wire::data::DataTemplate;
use hashbrown::HashMap;
use smallvec::SmallVec;

use super::Batch;
use super::item::{Frame, Item, append};
use super::targets::shrunk;
use crate::limits::{FANOUT_SESSIONS_MIN, PREPARED_COPIES_MAX, RUN_BYTES_MAX, SHARED_PAYLOAD_BYTES_MIN, WORK_NAMED};
use crate::message::encoder::{self, Template};
use crate::message::{Message, Plain, TargetGroups};
use crate::shared::Shared;
use crate::shared::link::{Handles, Link};

/// Work of a prepared copy for a session, in units, without its bytes.
const WORK_PREPARED_COPY: u32 = 8;

/// Number of bytes that cost as much work as the fixed part of one copy.
const COPY_WORK_BYTES: usize = WORK_PREPARED_COPY as usize * BYTES_PER_WORK;

/// Prepared copy for some subscriptions of one session.
#[derive(Debug)]
struct SessionCopy {
    template: Template,
    subs: Box<[Arc<Subscription>]>,
    /// True if at least one subscription is not an observer's.
    is_wanted: bool,
}

impl SessionCopy {
    /// Counts one delivery. Returns false, and counts nothing, if a subscription has a maximum.
    #[inline]
    fn is_taken(&self) -> bool {
        let is_endless = self.subs.iter().all(|sub| sub.is_unlimited());
        if is_endless {
            // Counted anyway, because a maximum that is set later includes earlier deliveries.
            for sub in &self.subs {
                let _ = sub.deliver(1);
            }
        }
        is_endless
    }
}

/// Sessions that get the same bytes. Each has one subscription for them.
#[derive(Debug)]
struct FanoutGroup {
    template: Template,
    subs: Vec<Arc<Subscription>>,
}

/// Prepared copy for brokers behind one edge.
#[derive(Debug)]
struct EdgeCopy {
    template: DataTemplate,
    link: Arc<Link>,
    handles: Handles,
    /// Target brokers, each with the step that the template has for it in a reliable class.
    targets: SmallVec<[(BrokerIndex, Step); 1]>,
    /// Version of the edge's tenant sets at the time of preparation.
    version: u64,
}

/// Prepared copies for the plain messages of one route.
#[derive(Debug, Default)]
pub(crate) struct Prepared {
    /// Fan-out groups. Each session is either in one group or in [`Self::sessions`].
    groups: Option<Arc<[FanoutGroup]>>,
    sessions: Vec<SessionCopy>,
    edges: Vec<EdgeCopy>,
    incarnation: u64,
    /// True if another broker has subscribers that are not observers.
    is_wanted_elsewhere: bool,
    /// True if the messages count in the usage.
    is_counted: bool,
    /// Work for the subscriptions after the first one of each copy, as a number of bytes.
    named_work_bytes: usize,
}

impl Prepared {
    /// Prepares copies for sessions. `pattern` has the fields that all messages have in common. Returns `None` if a
    /// frame cannot be encoded, if a subscription wants the sender, or if there are too many copies for one turn. In a
    /// reliable class, it also does so if a subscription may lose messages, or is that of an MQTT session.
    pub(crate) fn new<'p>(
        sessions: impl Iterator<Item = &'p SessionTarget> + Clone,
        pattern: &Message<'_>,
    ) -> Option<Self> {
        if sessions.clone().map(|target| target.subs.len()).sum::<usize>() > PREPARED_COPIES_MAX {
            return None;
        }
        let mut prepared =
            Self { incarnation: pattern.incarnation, is_counted: pattern.counts_as_usage(), ..Self::default() };
        let is_reliable = pattern.destination.class().is_reliable();
        for SessionTarget { session, form, subs } in sessions {
            if subs.iter().any(|sub| sub.wants_sender()) {
                return None;
            }
            if is_reliable && (session.dialect() == Dialect::Mqtt || subs.iter().any(|sub| !sub.needs_capacity())) {
                return None;
            }
            let encoder = encoder::of(session);
            for subs in subs.chunks(encoder.frame_subs_max()) {
                let named: SmallVec<[&Arc<Subscription>; 4]> = subs.iter().collect();
                let delivery = encoder::Delivery { session, form: *form, subs: &named, message: pattern };
                let template = encoder.template(&delivery)?;
                let is_wanted = subs.iter().any(|sub| !sub.is_observer());
                prepared.sessions.push(SessionCopy { template, subs: subs.into(), is_wanted });
            }
        }

        let named: usize = prepared.sessions.iter().map(|copy| copy.subs.len().saturating_sub(1)).sum();
        prepared.named_work_bytes = named * WORK_NAMED as usize * BYTES_PER_WORK;
        // The frames of a group bypass the account of reserved capacity, which a reliable class needs.
        if prepared.sessions.len() >= FANOUT_SESSIONS_MIN && !is_reliable {
            prepared.form_groups();
        }
        Some(prepared)
    }

    /// Moves sessions with equal copies into fan-out groups.
    fn form_groups(&mut self) {
        let id = |copy: &SessionCopy| copy.subs.first().map_or(0, |sub| sub.session().id());
        let mut copies: HashMap<u64, u32> = HashMap::new();
        for copy in &self.sessions {
            *copies.entry(id(copy)).or_default() += 1;
        }
        // A group's frames reach a session later than its own copies, so a session with several copies would lose their
        // order.
        let may_join = |copy: &SessionCopy| {
            copies.get(&id(copy)) == Some(&1)
                && matches!(&*copy.subs, [sub] if !sub.is_observer() && sub.is_unlimited())
        };

        // Checked once for each copy, because another thread may give a subscription a maximum meanwhile.
        let joining: Vec<bool> = self.sessions.iter().map(may_join).collect();
        let mut alike: HashMap<Template, Vec<Arc<Subscription>>> = HashMap::new();
        for (copy, joins) in self.sessions.iter().zip(&joining) {
            if *joins {
                alike.entry(copy.template.clone()).or_default().extend(copy.subs.iter().cloned());
            }
        }
        alike.retain(|_, subs| subs.len() >= FANOUT_SESSIONS_MIN);
        if alike.is_empty() {
            return;
        }

        let mut joining = joining.into_iter();
        self.sessions.retain(|copy| {
            let is_grouped = joining.next() == Some(true) && alike.contains_key(&copy.template);
            !is_grouped
        });
        self.groups = Some(alike.into_iter().map(|(template, subs)| FanoutGroup { template, subs }).collect());
    }

    /// Adds the copies for brokers behind one edge. Returns `None` if the edge does not carry the tenant or every plain
    /// message, if the tenant is sealed, or if a frame cannot be encoded.
    pub(crate) fn add_edge(
        &mut self,
        shared: &Shared,
        edge: &Edge,
        targets: &[TargetGroups<'_>],
        pattern: &Message<'_>,
    ) -> Option<()> {
        // Read before the tenant is checked below, so that a change in between makes the copies outdated.
        let version = edge.version();
        let link = shared.link(edge.key())?;
        if edge.max_payload_bytes() < SHARED_PAYLOAD_BYTES_MIN || pattern.tenant.seal().is_on() {
            return None;
        }
        for targets in targets.chunks(TARGETS_MAX) {
            let template = encoder::relay_template(targets, pattern)?;
            let handles = Handles::of(pattern, targets.iter().map(|target| target.broker));
            let targets = targets.iter().map(|target| (target.broker, target.step)).collect();
            self.edges.push(EdgeCopy { template, link: Arc::clone(&link), handles, targets, version });
        }
        self.is_wanted_elsewhere |= targets.iter().any(|target| target.counts);
        if edge.may_send(pattern.tenant.key()) { Some(()) } else { None }
    }

    /// Returns each target broker with its first hop, and with the step that its template has.
    pub(crate) fn brokers(&self) -> impl Iterator<Item = (BrokerIndex, FirstHop, Step)> + Clone {
        self.edges.iter().flat_map(|copy| {
            let edge = copy.link.edge();
            let way = FirstHop { edge: edge.key(), bridge: edge.ended_bridges() };
            copy.targets.iter().map(move |(broker, step)| (*broker, way, *step))
        })
    }

    /// Returns true if a subscriber that is no observer is at another broker.
    pub(crate) const fn is_wanted_elsewhere(&self) -> bool {
        self.is_wanted_elsewhere
    }

    /// Returns true if the edges and this broker's incarnation are unchanged. The caller checks the table and the
    /// policy.
    #[inline]
    pub(crate) fn is_current(&self, incarnation: u64) -> bool {
        self.edges.is_empty()
            || self.incarnation == incarnation && self.edges.iter().all(|to| to.link.edge().version() == to.version)
    }

    /// Returns true if the payload is small enough to be copied into each frame.
    #[inline]
    pub(crate) fn takes(payload: &[u8]) -> bool {
        #[cfg(test)]
        if testing::is_off() {
            return false;
        }
        payload.len() < SHARED_PAYLOAD_BYTES_MIN
    }

    /// Returns the approximate memory in bytes.
    pub(crate) fn bytes(&self) -> usize {
        /// Approximate size of one prepared copy.
        const COPY_BYTES: usize = 160;
        let groups = self.groups.iter().flat_map(|groups| groups.iter());
        let grouped = groups.map(|group| COPY_BYTES + group.subs.len() * size_of::<usize>()).sum::<usize>();
        (self.sessions.len() + self.edges.len()) * COPY_BYTES + grouped
    }
}

/// Frames of fan-out groups that are not assigned to the sessions yet.
#[derive(Debug)]
pub(super) struct Open {
    groups: Arc<[FanoutGroup]>,
    tenant: Arc<Tenant>,
    class: Class,
    /// Frames of each group.
    written: Vec<Written>,
    /// Size of each payload. It is empty if the messages do not count in the usage.
    payloads: Vec<usize>,
}

/// Frames of one fan-out group.
#[derive(Debug)]
struct Written {
    chunk: BytesMut,
    /// Size of each frame in bytes.
    sizes: Vec<usize>,
}

impl Batch {
    /// Writes a plain message into the prepared copies. Returns true if a subscriber gets it that is not an observer.
    /// `whole` returns the same message for copies that need the general encoder.
    #[inline(always)]
    pub(crate) fn send<'m>(
        &mut self,
        prepared: &Prepared,
        message: &Plain<'_>,
        whole: impl Fn() -> Message<'m>,
    ) -> bool {
        let is_wanted_here = self.send_to_sessions(prepared, message, whole);
        self.send_to_edges(prepared, message);
        is_wanted_here || prepared.is_wanted_elsewhere
    }

    /// Returns true if the lanes of all sessions with a prepared copy can take a message of a reliable class.
    #[inline]
    pub(crate) fn has_capacity_for(&mut self, prepared: &Prepared, message: &Message<'_>, now: Time) -> bool {
        let sessions = prepared.sessions.iter().filter_map(|copy| copy.subs.first()).map(|sub| sub.session());
        self.all_have_capacity(sessions, message, now)
    }

    /// Does the part of [`Self::send`] for sessions here. In a reliable class, [`Self::has_capacity_for`] comes first.
    #[inline(always)]
    pub(crate) fn send_to_sessions<'m>(
        &mut self,
        prepared: &Prepared,
        message: &Plain<'_>,
        whole: impl Fn() -> Message<'m>,
    ) -> bool {
        #[cfg(test)]
        if prepared.edges.is_empty() {
            testing::sent();
        }
        self.beside = false;
        let Plain { tenant, class, body, .. } = *message;
        self.work
            .add_bytes(prepared.sessions.len() * (COPY_WORK_BYTES + body.payload.len()) + prepared.named_work_bytes);
        match &prepared.groups {
            Some(groups) => self.send_to_groups(groups, message, prepared.is_counted),
            None if self.open.is_some() => self.scatter(),
            None => {}
        }

        let mut is_wanted = prepared.groups.is_some();
        for copy in &prepared.sessions {
            if !copy.is_taken() {
                is_wanted |= self.deliver_whole(copy, &whole());
                continue;
            }
            is_wanted |= copy.is_wanted;
            let Some(target) = copy.subs.first().and_then(|sub| self.sessions.of(sub.session(), &mut self.expected))
            else {
                continue;
            };
            let bytes = copy.template.write_into(&mut target.chunk, message);
            self.held += bytes + QUEUED_FRAME_OVERHEAD_BYTES;
            let admitted = class.is_reliable();
            if admitted {
                target.reserve(class, bytes + QUEUED_FRAME_OVERHEAD_BYTES);
            }
            let is_counted = prepared.is_counted;
            let frame = Frame { bytes, admitted, is_counted, payload_bytes: body.payload.len(), ..Frame::default() };
            append(&mut target.items, frame, tenant, class, |()| true, || ());
        }
        is_wanted
    }

    /// Does the part of [`Self::send`] for other brokers.
    #[inline(always)]
    pub(crate) fn send_to_edges(&mut self, prepared: &Prepared, message: &Plain<'_>) {
        let Plain { tenant, class, seq, body } = *message;
        for copy in &prepared.edges {
            #[cfg(test)]
            testing::sent();
            self.work.add_bytes(COPY_WORK_BYTES + body.payload.len());
            let Some(target) = self.links.of(&copy.link, &mut self.expected) else { continue };
            let bytes = copy.template.write_into(&mut target.chunk, seq, body.headers, body.payload);
            self.held += bytes + QUEUED_FRAME_OVERHEAD_BYTES;
            let frame = Frame { bytes, seq, ..Frame::default() };
            let same = |last: &Handles| last.are_same(&copy.handles);
            append(&mut target.items, frame, tenant, class, same, || copy.handles.clone());
        }
    }

    /// Delivers to subscriptions of which one has a maximum. The frame names only those that have not ended. Returns
    /// true if it was delivered to a subscriber that is not an observer.
    #[cold]
    fn deliver_whole(&mut self, copy: &SessionCopy, message: &Message<'_>) -> bool {
        let Some(sub) = copy.subs.first() else { return false };
        self.deliver(sub.session(), sub.form(), copy.subs.iter(), message) && copy.is_wanted
    }

    /// Writes a message once for each group. Copies of the same message for other sessions may follow.
    fn send_to_groups(&mut self, groups: &Arc<[FanoutGroup]>, message: &Plain<'_>, is_counted: bool) {
        if self.open.as_ref().is_some_and(|open| !Arc::ptr_eq(&open.groups, groups)) {
            self.scatter();
        }
        let mut open = self.open.take().unwrap_or_else(|| {
            // Work of `scatter`, which gives each session all messages of its group at once.
            self.work.add_many(groups.iter().map(|group| group.subs.len()).sum(), WORK_PREPARED_COPY);
            let empty = || Written { chunk: BytesMut::with_capacity(self.expected), sizes: Vec::new() };
            Open {
                groups: Arc::clone(groups),
                tenant: Arc::clone(message.tenant),
                class: message.class,
                written: groups.iter().map(|_| empty()).collect(),
                payloads: Vec::new(),
            }
        });
        self.expected = 0;

        if is_counted {
            open.payloads.push(message.body.payload.len());
        }
        for (group, Written { chunk, sizes }) in groups.iter().zip(&mut open.written) {
            let bytes = group.template.write_into(chunk, message);
            self.held += bytes + QUEUED_FRAME_OVERHEAD_BYTES;
            self.work.add(WORK_PREPARED_COPY);
            self.work.add_bytes(bytes);
            sizes.push(bytes);
        }
        self.open = Some(open);
        self.beside = true;
    }

    /// Assigns the frames of fan-out groups to their sessions. Must be called before later frames are collected.
    pub(super) fn scatter(&mut self) {
        let Some(Open { groups, tenant, class, written, payloads }) = self.open.take() else { return };
        for (group, Written { chunk, sizes }) in groups.iter().zip(written) {
            let runs = runs(shrunk(chunk), &sizes, &payloads);
            for sub in &group.subs {
                // The subscription takes all frames, unless it has got a maximum in the meantime.
                let (taken, is_last) = sub.deliver(sizes.len() as u64);
                if is_last {
                    self.finished.push((sub.session().id(), sub.sid()));
                }
                let taken = usize::try_from(taken).unwrap_or(sizes.len());
                let Some(target) = self.sessions.of(sub.session(), &mut self.expected) else { continue };
                target
                    .items
                    .extend(first(&runs, &sizes, &payloads, taken).map(|frame| Item::shared(class, &tenant, frame)));
            }
        }
    }
}

/// Divides consecutive frames into queue entries of at most [`RUN_BYTES_MAX`] bytes. Only a larger frame exceeds that.
fn runs(mut chunk: Bytes, sizes: &[usize], payloads: &[usize]) -> Vec<QueuedFrame> {
    let mut runs = Vec::new();
    let mut bytes = 0;
    let mut start = 0;
    for (index, size) in sizes.iter().enumerate() {
        if index > start && bytes + size > RUN_BYTES_MAX {
            runs.push(run(chunk.split_to(bytes), start..index, payloads));
            bytes = 0;
            start = index;
        }
        bytes += size;
    }
    if start < sizes.len() {
        runs.push(run(chunk, start..sizes.len(), payloads));
    }
    runs
}

fn run(bytes: Bytes, frames: std::ops::Range<usize>, payloads: &[usize]) -> QueuedFrame {
    let count = u32::try_from(frames.len()).unwrap_or(u32::MAX);
    QueuedFrame::new(bytes)
        .with_frames(count)
        .with_counted_payload(payloads.get(frames).map(|sizes| sizes.iter().sum()))
}

/// Returns the first `taken` frames of some runs.
fn first<'r>(
    runs: &'r [QueuedFrame],
    sizes: &'r [usize],
    payloads: &'r [usize],
    taken: usize,
) -> impl Iterator<Item = QueuedFrame> + 'r {
    let mut next = 0;
    runs.iter().map_while(move |run| {
        if next >= taken {
            return None;
        }
        let start = next;
        next = start.saturating_add(usize::try_from(run.frames).unwrap_or(usize::MAX));
        if next <= taken {
            return Some(run.clone());
        }

        // The subscription ends within this run.
        let bytes: usize = sizes.iter().take(taken).skip(start).sum();
        Some(self::run(run.bytes.slice(..bytes.min(run.bytes.len())), start..taken, payloads))
    })
}

/// Switch and counter for tests that compare prepared copies with the general encoder.
#[cfg(test)]
pub(crate) mod testing {
    use std::cell::Cell;

    thread_local! {
        static OFF: Cell<bool> = const { Cell::new(false) };
        static SENT: Cell<usize> = const { Cell::new(0) };
    }

    pub(super) fn is_off() -> bool {
        OFF.get()
    }

    pub(super) fn sent() {
        SENT.set(SENT.get() + 1);
    }

    /// Number of messages of this thread that were written into prepared copies.
    pub(crate) fn sent_prepared() -> usize {
        SENT.get()
    }

    /// Runs a function without the use of prepared copies.
    pub(crate) fn without_prepared<T>(run: impl FnOnce() -> T) -> T {
        OFF.set(true);
        let result = run();
        OFF.set(false);
        result
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn runs_have_whole_frames_and_end_with_a_subscription() {
        let sizes = [1_000, 2_000, 1_096, 4_200, 10, 20];
        let chunk = Bytes::from((0..sizes.iter().sum()).map(|at: usize| at.to_le_bytes()[0]).collect::<Vec<_>>());
        let runs = runs(chunk.clone(), &sizes, &[2; 6]);
        let shape = |runs: &[QueuedFrame]| runs.iter().map(|run| (run.bytes.len(), run.frames)).collect::<Vec<_>>();
        assert_eq!(shape(&runs), [(4_096, 3), (4_200, 1), (30, 2)]);
        for taken in 0..=sizes.len() {
            let part: Vec<_> = first(&runs, &sizes, &[2; 6], taken).collect();
            let bytes = part.iter().flat_map(|run| run.bytes.to_vec()).collect::<Vec<_>>();
            assert_eq!(bytes, chunk[..sizes[..taken].iter().sum()], "{taken}");
            assert_eq!(part.iter().map(|run| run.frames as usize).sum::<usize>(), taken);
            assert_eq!(part.iter().map(|run| run.payload_bytes as usize).sum::<usize>(), 2 * taken);
        }
    }
}
