//! Connects a tenant's stream store to the broker's routing through an internal session, the *port*. The tenant's main
//! store (*home*) and its further stores (*sites*) use the same kind of port.
//!
//! A port subscribes to the subjects of streams, announces the deliver subjects of consumers, sends responses, and
//! requests messages for sources and mirrors.
//!
//! The home never waits for room. Answers without room wait in an outbox for their broker and lane, so a slow broker
//! delays no other.
//!
//! One answer can cost a search among the tenant's subscriptions, and one step of a keeper can make thousands. So a
//! port sends only for [`HOME_SEND_WORK_MAX`] in one turn of the home, and keeps the rest in order.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use glocal_core::access::identity::Principal;
use glocal_core::count::Drop as DropReason;
use glocal_core::delivery::replies::Address;
use glocal_core::home::{HomeGroup, may_be_stored, push_group, subject_takes};
use glocal_core::limits::{GRANTED_SHARE_DIVISOR, HEADERS_BYTES_MAX, HOME_MESSAGE_OVERHEAD_BYTES, TRANSIT_WAIT_MS_MAX};
use glocal_core::mesh::edge::Pace;
use glocal_core::mesh::routes::BrokerIndex;
use glocal_core::name::{Class, Destination, Filter, QueueGroup, RawFilter, RawName, SiteName};
use glocal_core::policy::Read;
use glocal_core::queue::inbox::Inbox;
use glocal_core::queue::sched::SessionLanes;
use glocal_core::queue::session::SessionHandle;
use glocal_core::quota::memory::{Charge, Trim as _};
use glocal_core::tenant::Tenant;
use glocal_core::time::Time;

use crate::deliver::answer::is_granted;
use crate::deliver::batch::Batch;
use crate::deliver::home::deliver;
use crate::deliver::publish::{TargetBroker, publish_to_broker};
use crate::deliver::reliable;
use crate::driver::Command;
use crate::limits::{
    HOME_HELD_BYTES_MAX, HOME_OUTBOX_BYTES_MAX, HOME_OUTBOX_MS_MAX, HOME_SEND_WORK_MAX, WORK_KEPT, WORK_PUBLISH,
};
use crate::message::sender::Sender;
use crate::message::{Full, Message};
use crate::shared::Shared;
use crate::shared::caller::Caller;

mod sessions;
mod stream_copies;

pub use stream_copies::StreamCopyRequest;

/// Message for one requester, as a port sends it. It is the form in which a home's answers and those to inquiries enter
/// the mesh.
#[derive(Clone, Debug)]
pub struct Response {
    /// Requester.
    pub to: Address,
    /// Subject that the client sees instead of its reply subject.
    pub shown: Option<Arc<str>>,
    /// Subject for the client's acknowledgement, or empty.
    pub reply: String,
    /// Header block, or empty.
    pub headers: Bytes,
    /// Payload.
    pub payload: Bytes,
    /// True for messages and statuses of a consumer. They travel in `bulk`, all other answers in `ctrl`.
    pub is_delivery: bool,
}

/// Lane of an answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Lane {
    Answers,
    Deliveries,
    /// Confirmations for other tenants. They never delay the tenant's own answers.
    Granted,
}

impl Response {
    const fn class(&self) -> Class {
        if self.is_delivery { Class::Bulk } else { Class::Ctrl }
    }

    fn bytes(&self) -> usize {
        let names = self.to.inbox.len() + self.shown.as_deref().map_or(0, str::len) + self.reply.len();
        names + self.headers.len() + self.payload.len() + HOME_MESSAGE_OVERHEAD_BYTES
    }
}

/// Event that concerns the deliveries of consumers, or the requests of copies.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Report {
    /// No session gets the delivery with this reply subject, which may be empty.
    Undelivered(Address, String),
    /// A broker has no route, is behind a silent edge, or has no room for deliveries (true), or can take them again
    /// (false).
    Congested(BrokerIndex, bool),
    /// A broker has lost its route or has restarted. Its pulls must end.
    Lost(BrokerIndex),
    /// A store that was asked is out of reach (false), or must be asked again (true). `None` is the home.
    Reachable(Option<SiteName>, bool),
    /// The way to such a store begins with an edge of this pace. [`Self::Reachable`] follows.
    Paced(Option<SiteName>, Pace),
}

/// Session of the home in one tenant, with the role INTERNAL.
#[derive(Debug)]
pub struct Port {
    tenant: Arc<Tenant>,
    session: Arc<SessionHandle>,
    sender: Arc<Sender>,
    /// Subscriptions with their numbers.
    subscribed: Vec<((HomeGroup, RawFilter), u32)>,
    /// Deliver subjects with the numbers of the subscriptions that announce them.
    announced: BTreeMap<Arc<str>, u32>,
    interests: sessions::Interests,
    last_sid: u32,
    /// True if the store has lost streams of the tenant, so that its list of subjects is incomplete.
    has_lost_streams: bool,
    /// Answers that wait for room, each with the time at which it is given up.
    outboxes: BTreeMap<(BrokerIndex, Lane), VecDeque<(Time, Response)>>,
    /// Size of these answers in bytes.
    bytes: usize,
    /// Answers for which the turn had no time left.
    unsent: VecDeque<Response>,
    unsent_bytes: usize,
    /// True if the last [`Self::retry`] had no time for all outboxes.
    is_retrying: bool,
    charge: Charge,
    /// Size of the answers that the caller holds back, in bytes.
    held_bytes: usize,
    /// Other brokers from which pulls have come, each with its incarnation while a route leads to it.
    origins: BTreeMap<BrokerIndex, Option<u64>>,
    /// Those of them that are behind a silent edge.
    silent: BTreeSet<BrokerIndex>,
    /// Stores that copies have asked, each with its connection while there is one.
    stores: BTreeMap<Option<SiteName>, Option<stream_copies::StoreConnection>>,
    reports: Vec<Report>,
}

impl Port {
    /// Opens a session without subscriptions.
    #[must_use]
    pub fn open(shared: &Shared, tenant: Arc<Tenant>) -> Self {
        let id = shared.numbers.session(tenant.id());
        let principal = Arc::new(Principal::internal(tenant.id().clone()));
        // Messages for the home wait in its queues, not in the lanes of this session.
        let inbox = Inbox::new(SessionLanes::default());
        inbox.close();
        Self {
            sender: Sender::local(shared.numbers.sender(), shared.own, id, &principal),
            session: Arc::new(SessionHandle::new(id, principal, false, inbox)),
            subscribed: Vec::new(),
            announced: BTreeMap::new(),
            interests: BTreeMap::new(),
            last_sid: 0,
            has_lost_streams: false,
            outboxes: BTreeMap::new(),
            bytes: 0,
            unsent: VecDeque::new(),
            unsent_bytes: 0,
            is_retrying: false,
            held_bytes: 0,
            charge: Charge::new(Arc::clone(tenant.memory())),
            origins: BTreeMap::new(),
            silent: BTreeSet::new(),
            stores: BTreeMap::new(),
            reports: Vec::new(),
            tenant,
        }
    }

    /// Returns the commands after which the home gets exactly the names of `filters`. `None` means that the subjects of
    /// the tenant's streams are unknown. The commands must take effect before those of the next call.
    pub fn subscribe(&mut self, shared: &Shared, filters: Option<&[RawFilter]>) -> Vec<Command> {
        let is_site = self.tenant.section().store_at(&shared.node).is_some_and(|store| store.site.is_some());
        if is_site {
            shared.reliable.home.note_port(self.tenant.key(), self.session.id());
        }
        let mut wanted: BTreeSet<_> =
            filters.into_iter().flatten().map(|filter| (HomeGroup::Serves, filter.clone())).collect();
        // Other brokers then keep the subjects that they remember. A site gets no messages from them.
        if filters.is_none() || (self.has_lost_streams && !is_site) {
            wanted.extend(RawFilter::parse(b">").into_iter().map(|all| (HomeGroup::Unknown, all)));
        }
        let ended: Vec<_> = self.subscribed.extract_if(.., |(known, _)| !wanted.remove(known)).collect();
        let mut commands = Vec::new();
        for (group, raw) in wanted {
            let Some(command) = self.join(shared, raw.as_str(), group.name()) else { continue };
            commands.push(command);
            self.subscribed.push(((group, raw), self.last_sid));
        }
        // Old filters end last, so a name that an old and a new one match is never without subscription.
        let session = self.session.id();
        commands.extend(ended.into_iter().map(|(_, sid)| Command::Unsubscribe { session, sid, max: None }));
        commands
    }

    /// Notes whether the store has lost streams of the tenant. [`Self::subscribe`] must follow. Returns the command for
    /// a change.
    pub fn set_lost_streams(&mut self, are_lost: bool) -> Option<Command> {
        let has_changed = std::mem::replace(&mut self.has_lost_streams, are_lost) != are_lost;
        has_changed.then(|| Command::SetLostStreams { tenant: self.tenant.key(), are_lost })
    }

    /// Returns true if only a lost stream could store a subject.
    #[must_use]
    pub fn is_of_lost_stream(&self, subject: &str) -> bool {
        let is_taken = |name| {
            self.subscribed.iter().any(|((group, raw), _)| *group == HomeGroup::Serves && subject_takes(raw, name))
        };
        self.has_lost_streams
            && RawName::parse(subject.as_bytes()).is_ok_and(|name| may_be_stored(name) && !is_taken(name))
    }

    /// Returns the command after which brokers know that a subject is a deliver subject, or that it is none. Returns
    /// `None` if nothing changes.
    pub fn announce(&mut self, shared: &Shared, subject: Arc<str>, is_used: bool) -> Option<Command> {
        if !is_used {
            let sid = self.announced.remove(&subject)?;
            return Some(Command::Unsubscribe { session: self.session.id(), sid, max: None });
        }
        if self.announced.contains_key(&subject) {
            return None;
        }
        let command = self.join(shared, &subject, push_group())?;
        self.announced.insert(subject, self.last_sid);
        Some(command)
    }

    /// Returns the command for a subscription with the next number. Returns `None` if the tenant has left the bundle.
    fn join(&mut self, shared: &Shared, filter: &str, group: &QueueGroup) -> Option<Command> {
        let filter = Filter::qualify(self.tenant.id(), filter.as_bytes()).ok()?;
        let permit = shared.policy().authorize(self.session.principal(), Read(filter)).ok()?;
        self.last_sid = self.last_sid.wrapping_add(1);
        let session = Arc::clone(&self.session);
        let queue = Some(group.clone());
        Some(Command::Subscribe { session, sid: self.last_sid, tag: Box::default(), permit, queue, local_only: false })
    }

    /// Returns true if the caller may hold back one more answer until other brokers know the subscriptions. It must
    /// then call [`Self::release`] for the same payload.
    pub const fn hold(&mut self, payload: &[u8]) -> bool {
        let has_capacity = self.held_bytes < HOME_HELD_BYTES_MAX;
        if has_capacity {
            self.held_bytes += payload.len() + HOME_MESSAGE_OVERHEAD_BYTES;
        }
        has_capacity
    }

    /// Ends the wait of an answer that was held back.
    pub const fn release(&mut self, payload: &[u8]) {
        self.held_bytes = self.held_bytes.saturating_sub(payload.len() + HOME_MESSAGE_OVERHEAD_BYTES);
    }

    /// Returns the session as a caller, through which the rights of the tenant's agents can be found.
    #[must_use]
    pub fn caller(&self) -> Caller {
        Caller::new(Arc::clone(&self.sender), Arc::clone(&self.tenant))
    }

    /// Ends the session. Returns the command that removes its subscriptions, and the answers for which there was no
    /// time.
    pub fn close(self) -> (Command, VecDeque<Response>) {
        (Command::CloseSession { session: self.session.id() }, self.unsent)
    }

    /// Sends an answer, or keeps it for a later turn. The caller begins a turn with [`Batch::work`].
    pub fn send(&mut self, shared: &Shared, answer: Response, now: Time, batch: &mut Batch) {
        if self.unsent.is_empty() && has_time(batch) {
            return self.send_now(shared, answer, now, batch);
        }
        self.unsent_bytes += answer.bytes();
        self.unsent.push_back(answer);
        self.charge.set_held(self.bytes + self.unsent_bytes);
    }

    /// Sends an answer, after the waiting ones for the same broker and lane.
    fn send_now(&mut self, shared: &Shared, answer: Response, now: Time, batch: &mut Batch) {
        batch.work.add(WORK_PUBLISH);
        let lane = self.lane(&answer);
        let key = (answer.to.origin, lane);
        let is_first = !self.outboxes.contains_key(&key);
        if is_first && let Ok(lost) = self.try_send(shared, &answer, now, batch) {
            return self.finish(answer, lost);
        }
        if !is_first && self.bytes + answer.bytes() > self.outbox_bytes_max(lane) {
            return self.finish(answer, Some(DropReason::Congested));
        }
        if is_first && answer.is_delivery {
            self.reports.push(Report::Congested(answer.to.origin, true));
        }
        self.bytes += answer.bytes();
        self.charge.set_held(self.bytes + self.unsent_bytes);
        self.outboxes.entry(key).or_default().push_back((now.plus_millis(HOME_OUTBOX_MS_MAX), answer));
    }

    fn lane(&self, answer: &Response) -> Lane {
        if answer.is_delivery {
            Lane::Deliveries
        } else if is_granted(&self.tenant, &answer.to.inbox) {
            Lane::Granted
        } else {
            Lane::Answers
        }
    }

    fn outbox_bytes_max(&self, lane: Lane) -> usize {
        let memory = self.tenant.memory();
        let bytes_max = HOME_OUTBOX_BYTES_MAX.min(memory.max() / 4).min(memory.messages_max());
        if lane == Lane::Granted { bytes_max / GRANTED_SHARE_DIVISOR as usize } else { bytes_max }
    }

    /// Notes a pull from another broker. [`Self::follow_routes`] must then follow every change of the routes.
    pub fn watch(&mut self, shared: &Shared, origin: BrokerIndex) {
        let reach = self.reach(origin);
        let link = self.tenant.table().routes().hop(origin).and_then(|hop| shared.link(hop.edge.key()));
        let is_silent = link.is_some_and(|link| link.is_silent()) || shared.reliable.silenced.read().contains(&origin);
        let is_news = if is_silent { self.silent.insert(origin) } else { self.silent.remove(&origin) };
        let old = self.origins.insert(origin, reach);
        if old.flatten().is_some() && old != Some(reach) {
            self.reports.push(Report::Lost(origin));
        }
        if old != Some(reach) || is_news {
            self.report_congestion(origin);
        }
    }

    /// Reports the brokers with pulls whose routes have changed.
    pub fn follow_routes(&mut self, shared: &Shared) {
        for origin in self.origins.keys().copied().collect::<Vec<_>>() {
            self.watch(shared, origin);
        }
    }

    /// Returns the incarnation of a broker, if a route leads to it.
    fn reach(&self, origin: BrokerIndex) -> Option<u64> {
        let table = self.tenant.table();
        table.routes().hop(origin).map(|_| table.routes().incarnation(origin))
    }

    fn report_congestion(&mut self, origin: BrokerIndex) {
        let is_unreached = self.origins.get(&origin) == Some(&None) || self.silent.contains(&origin);
        let is_congested = is_unreached || self.outboxes.contains_key(&(origin, Lane::Deliveries));
        self.reports.push(Report::Congested(origin, is_congested));
    }

    /// Returns true if answers wait. Then [`Self::retry`] must be called soon.
    pub fn is_waiting(&self) -> bool {
        !self.outboxes.is_empty() || !self.unsent.is_empty()
    }

    /// Returns true if answers wait only for the processor. Then [`Self::retry`] should follow without a pause.
    pub fn is_behind(&self) -> bool {
        self.is_retrying || !self.unsent.is_empty()
    }

    /// Returns the size of the answers for which there was no time, in bytes. The caller must limit it.
    pub const fn unsent_bytes(&self) -> usize {
        self.unsent_bytes
    }

    /// Sends waiting answers for one turn.
    pub fn retry(&mut self, shared: &Shared, now: Time, batch: &mut Batch) {
        batch.work.begin();
        let before = self.bytes;
        self.retry_outboxes(shared, now, batch);
        self.is_retrying = !has_time(batch) && (1..before).contains(&self.bytes);
        // At least one answer leaves, however much the full outboxes have cost.
        while let Some(answer) = self.unsent.pop_front() {
            self.unsent_bytes -= answer.bytes();
            self.send_now(shared, answer, now, batch);
            if !has_time(batch) {
                break;
            }
        }
        self.unsent.trim();
        self.charge.set_held(self.bytes + self.unsent_bytes);
    }

    /// Sends the answers that have room now, and gives up those that have waited too long.
    fn retry_outboxes(&mut self, shared: &Shared, now: Time, batch: &mut Batch) {
        for ((origin, lane), mut outbox) in std::mem::take(&mut self.outboxes) {
            while has_time(batch)
                && let Some((until, answer)) = outbox.pop_front()
            {
                batch.work.add(WORK_PUBLISH);
                let lost = match self.try_send(shared, &answer, now, batch) {
                    Ok(lost) => lost,
                    Err(Full) if now >= until && !self.may_wait_longer(shared, &answer, until, now) => {
                        Some(DropReason::Congested)
                    }
                    Err(Full) => {
                        outbox.push_front((until, answer));
                        break;
                    }
                };
                self.bytes -= answer.bytes();
                self.finish(answer, lost);
            }
            if !outbox.is_empty() {
                self.outboxes.insert((origin, lane), outbox);
            } else if lane == Lane::Deliveries {
                self.report_congestion(origin);
            }
        }
    }

    /// Returns true if a response that was due at `until` waits only for a slow path.
    fn may_wait_longer(&self, shared: &Shared, answer: &Response, until: Time, now: Time) -> bool {
        // Consumers stop while their deliveries wait. Other responses keep coming, so they need a time limit.
        let has_time_left = answer.is_delivery || now < until.plus_millis(TRANSIT_WAIT_MS_MAX);
        has_time_left && shared.transit.is_delayed(self.tenant.key(), answer.to.origin, now)
    }

    /// Returns the events since the last call.
    pub fn take_reports(&mut self) -> Vec<Report> {
        std::mem::take(&mut self.reports)
    }

    /// Collects the copy of an answer. Returns a reason if the answer is lost instead.
    fn try_send(
        &self,
        shared: &Shared,
        answer: &Response,
        now: Time,
        batch: &mut Batch,
    ) -> Result<Option<DropReason>, Full> {
        let Response { to, shown, reply, headers, payload, .. } = answer;
        // The next broker would close the bridge, for all tenants.
        if payload.len() > shared.max_payload_bytes as usize || headers.len() > HEADERS_BYTES_MAX {
            return Ok(Some(DropReason::TooLarge));
        }
        let shown = shown.as_deref().unwrap_or_default();
        let are_names = [shown, reply].iter().all(|name| name.is_empty() || RawName::parse_text(name).is_ok());
        let Some(inbox) = RawName::parse_text(&to.inbox).ok().filter(|_| are_names) else {
            return Ok(Some(DropReason::Malformed));
        };
        let destination = Destination::of(self.tenant.id(), answer.class(), inbox);
        let tenant = if self.lane(answer) == Lane::Granted { self.tenant.granted() } else { &self.tenant };
        let pattern = Message::pattern(tenant, destination, &self.sender, shared.incarnation());
        let message = Message {
            reply: reply.as_bytes(),
            headers,
            payload,
            reply_token: Some(to.token),
            shown: Some(shown),
            ..pattern
        };
        reliable::flush_if_large(batch, shared, now);
        if to.origin == shared.own {
            let is_delivered = deliver(shared, &message, now, batch)?;
            batch.work.add_bytes(payload.len());
            return Ok(if is_delivered { None } else { Some(DropReason::Gone) });
        }
        let table = self.tenant.table();
        let routes = table.routes();
        // A broker that was lost a short time ago may return, so its answers are stored.
        if !routes.is_routed_or_missed(to.origin) {
            return Ok(Some(DropReason::NoRoute));
        }
        publish_to_broker(shared, &self.session, routes, TargetBroker::plain(to.origin), &message, now, batch)?;
        batch.work.add(WORK_KEPT);
        batch.work.add_bytes(payload.len());
        Ok(None)
    }

    /// Counts and reports an answer if it was lost.
    fn finish(&mut self, answer: Response, lost: Option<DropReason>) {
        let Some(reason) = lost else { return };
        self.tenant.counters().class(answer.class()).dropped(reason, 1);
        // A message that can never be sent keeps its lease. Otherwise it would be the next message of its consumer for
        // ever.
        if answer.is_delivery && !matches!(reason, DropReason::TooLarge | DropReason::Malformed) {
            self.reports.push(Report::Undelivered(answer.to, answer.reply));
        }
    }
}

/// Returns true if a port may send one more answer in this turn.
fn has_time(batch: &Batch) -> bool {
    batch.work.units() < HOME_SEND_WORK_MAX
}
