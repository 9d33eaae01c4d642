//! Connects a tenant's stream store to the broker's routing through an internal session, the *port*. The tenant's main
//! store (*home*) and its additional stores (*sites*) use the same kind of port.
//!
//! A port subscribes to the subjects of streams, announces the deliver subjects of consumers, sends responses, and
//! requests messages for sources and mirrors.
//!
//! The home never blocks on a full queue. Responses that cannot be sent wait in an outbox for their broker and lane, so
//! a slow broker delays no other. A consumer pauses while its deliveries wait there.
//!
//! One response can cost a search among the tenant's subscriptions, and one step of a keeper can produce thousands of
//! responses. So a port spends at most [`HOME_SEND_WORK_MAX`] in one turn of the home, and queues the rest in order.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use glocal_core::access::identity::Principal;
use glocal_core::count::Drop as DropReason;
use glocal_core::delivery::replies::Address;
use glocal_core::home::{HomeGroup, may_be_stored, push_group, subject_captures};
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
use crate::deliver::health::responds;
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

mod outbox;
mod sessions;
mod stream_copies;

use outbox::{Outbox, Receiver};
pub use stream_copies::StreamCopyRequest;

/// Divisor of a tenant's memory limit: waiting responses take at most that part.
const OUTBOX_TENANT_PARTS: usize = 4;

/// Message for one requester. A port sends both the home's responses and the responses to inquiries in this form.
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
    /// True for messages and statuses of a consumer. They are sent in `bulk`, and all other responses in `ctrl`.
    pub is_delivery: bool,
}

/// Lane of a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Lane {
    Answers,
    Deliveries,
    /// Confirmations for other tenants. They never delay the tenant's own responses.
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

/// Event that concerns the deliveries of consumers, or replication requests.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Report {
    /// No session gets the delivery with this reply subject, which may be empty.
    Undelivered(Address, String),
    /// A broker cannot receive deliveries (true), or can receive them again (false). It cannot if it has no route, is
    /// behind a silent edge, or has an outbox while the outboxes have used half of their memory.
    Congested(BrokerIndex, bool),
    /// Deliveries for an address wait in an outbox (true), or have left it (false).
    Backlogged(Address, bool),
    /// A broker has lost its route or has restarted. Its pulls must be cancelled.
    Lost(BrokerIndex),
    /// The origin store of a replication is unreachable (false), or needs a new request (true). `None` is the home.
    Reachable(Option<SiteName>, bool),
    /// The path to the origin store of a replication begins with an edge of this pace. [`Self::Reachable`] follows.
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
    /// Responses that wait for capacity.
    outboxes: BTreeMap<(BrokerIndex, Lane), Outbox>,
    /// Brokers that are reported as congested because the outboxes are short of memory.
    overfull: BTreeSet<BrokerIndex>,
    /// Size of the responses in `outboxes`, in bytes.
    outbox_bytes: usize,
    /// Responses that were deferred because the turn's work budget was spent.
    unsent: VecDeque<Response>,
    unsent_bytes: usize,
    /// True if the last [`Self::retry`] spent its work budget before it had served all outboxes.
    is_retrying: bool,
    charge: Charge,
    /// Size of the responses that the caller holds back, in bytes.
    held_bytes: usize,
    /// Other brokers that have sent pulls, each with its incarnation while it is reachable.
    origins: BTreeMap<BrokerIndex, Option<u64>>,
    /// The brokers in `origins` that are behind a silent edge.
    silent: BTreeSet<BrokerIndex>,
    /// Stores to which replication requests were sent, each with its connection while it is reachable.
    stores: BTreeMap<Option<SiteName>, Option<stream_copies::StoreConnection>>,
    reports: Vec<Report>,
}

impl Port {
    /// Opens a session without subscriptions.
    #[must_use]
    pub fn open(shared: &Shared, tenant: Arc<Tenant>) -> Self {
        let id = shared.numbers.next_session(tenant.id());
        let principal = Arc::new(Principal::internal(tenant.id().clone()));
        // Messages for the home wait in its queues, not in the lanes of this session.
        let inbox = Inbox::new(SessionLanes::default());
        inbox.close();
        Self {
            sender: Sender::local(shared.numbers.next_sender(), shared.own, id, &principal),
            session: Arc::new(SessionHandle::new(id, principal, false, inbox)),
            subscribed: Vec::new(),
            announced: BTreeMap::new(),
            interests: BTreeMap::new(),
            last_sid: 0,
            has_lost_streams: false,
            outboxes: BTreeMap::new(),
            overfull: BTreeSet::new(),
            outbox_bytes: 0,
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

    /// Returns the commands that subscribe the home to exactly `filters`. `None` means that the subjects of the
    /// tenant's streams are unknown. The commands must take effect before those of the next call.
    pub fn subscribe(&mut self, shared: &Shared, filters: Option<&[RawFilter]>) -> Vec<Command> {
        let is_site = self.tenant.section().store_at(&shared.node).is_some_and(|store| store.site.is_some());
        if is_site {
            shared.reliable.home.note_site_session(self.tenant.key(), self.session.id());
        }
        let mut wanted: BTreeSet<_> =
            filters.into_iter().flatten().map(|filter| (HomeGroup::Serves, filter.clone())).collect();
        // This catch-all makes other brokers keep their cached subjects. A site that has lost streams needs none,
        // because it receives no messages from other brokers.
        if filters.is_none() || (self.has_lost_streams && !is_site) {
            wanted.extend(RawFilter::parse(b">").into_iter().map(|all| (HomeGroup::Unknown, all)));
        }
        // Filters that are already subscribed leave `wanted`, so that only the new ones remain.
        let ended: Vec<_> = self.subscribed.extract_if(.., |(known, _)| !wanted.remove(known)).collect();
        let mut commands = Vec::new();
        for (group, raw) in wanted {
            let Some(command) = self.subscribe_in_group(shared, raw.as_str(), group.name()) else { continue };
            commands.push(command);
            self.subscribed.push(((group, raw), self.last_sid));
        }
        // Old filters are removed last, so a subject that both an old and a new filter match always has a subscription.
        let session = self.session.id();
        commands.extend(ended.into_iter().map(|(_, sid)| Command::Unsubscribe { session, sid, max: None }));
        commands
    }

    /// Records whether the store has lost streams of the tenant. [`Self::subscribe`] must follow. Returns a command if
    /// the state has changed.
    pub fn set_lost_streams(&mut self, are_lost: bool) -> Option<Command> {
        let has_changed = std::mem::replace(&mut self.has_lost_streams, are_lost) != are_lost;
        if has_changed { Some(Command::SetLostStreams { tenant: self.tenant.key(), are_lost }) } else { None }
    }

    /// Returns true if only a lost stream could store a subject.
    #[must_use]
    pub fn matches_only_lost_stream(&self, subject: &str) -> bool {
        if !self.has_lost_streams {
            return false;
        }
        let Ok(name) = RawName::parse(subject.as_bytes()) else { return false };
        may_be_stored(name)
            && !self
                .subscribed
                .iter()
                .any(|((group, raw), _)| *group == HomeGroup::Serves && subject_captures(raw, name))
    }

    /// Returns the command that announces a deliver subject, or withdraws it if `is_used` is false. Returns `None` if
    /// nothing changes.
    pub fn announce(&mut self, shared: &Shared, subject: Arc<str>, is_used: bool) -> Option<Command> {
        if !is_used {
            let sid = self.announced.remove(&subject)?;
            return Some(Command::Unsubscribe { session: self.session.id(), sid, max: None });
        }
        if self.announced.contains_key(&subject) {
            return None;
        }
        let command = self.subscribe_in_group(shared, &subject, push_group())?;
        self.announced.insert(subject, self.last_sid);
        Some(command)
    }

    /// Returns the command for a subscription with the next number. Returns `None` if the tenant has left the bundle.
    fn subscribe_in_group(&mut self, shared: &Shared, filter: &str, group: &QueueGroup) -> Option<Command> {
        let filter = Filter::qualify(self.tenant.id(), filter.as_bytes()).ok()?;
        let permit = shared.policy().authorize(self.session.principal(), Read(filter)).ok()?;
        self.last_sid = self.last_sid.wrapping_add(1);
        let session = Arc::clone(&self.session);
        let queue = Some(group.clone());
        Some(Command::Subscribe { session, sid: self.last_sid, tag: Box::default(), permit, queue, local_only: false })
    }

    /// Returns true if the caller may hold back one more response until other brokers have learnt the subscriptions.
    /// The caller must then call [`Self::release`] for the same payload.
    pub const fn hold(&mut self, payload: &[u8]) -> bool {
        let has_capacity = self.held_bytes < HOME_HELD_BYTES_MAX;
        if has_capacity {
            self.held_bytes += payload.len() + HOME_MESSAGE_OVERHEAD_BYTES;
        }
        has_capacity
    }

    /// Reverses [`Self::hold`] when the response is sent.
    pub const fn release(&mut self, payload: &[u8]) {
        self.held_bytes = self.held_bytes.saturating_sub(payload.len() + HOME_MESSAGE_OVERHEAD_BYTES);
    }

    /// Returns the session as a caller, through which the permissions of the tenant's agents can be looked up.
    #[must_use]
    pub fn caller(&self) -> Caller {
        Caller::new(Arc::clone(&self.sender), Arc::clone(&self.tenant))
    }

    /// Closes the session. Returns the command that removes its subscriptions, and the deferred responses.
    pub fn close(self) -> (Command, VecDeque<Response>) {
        (Command::CloseSession { session: self.session.id() }, self.unsent)
    }

    /// Sends a response, or defers it to a later turn. The caller begins a turn with [`Batch::work`].
    pub fn send(&mut self, shared: &Shared, response: Response, now: Time, batch: &mut Batch) {
        if self.unsent.is_empty() && has_time(batch) {
            return self.send_now(shared, response, now, batch);
        }
        self.unsent_bytes += response.bytes();
        self.unsent.push_back(response);
        self.charge.set_held(self.outbox_bytes + self.unsent_bytes);
    }

    /// Sends a response, or queues it behind the waiting responses for the same broker and lane.
    fn send_now(&mut self, shared: &Shared, response: Response, now: Time, batch: &mut Batch) {
        batch.work.add(WORK_PUBLISH);
        let lane = self.lane(&response);
        let key = (response.to.origin, lane);
        let is_first = !self.outboxes.contains_key(&key);
        if is_first && let Ok(lost) = self.try_send(shared, &response, now, batch) {
            return self.finish(response, lost);
        }
        if !is_first && self.outbox_bytes + response.bytes() > self.outbox_bytes_max(lane) {
            return self.finish(response, Some(DropReason::Congested));
        }

        self.outbox_bytes += response.bytes();
        self.charge.set_held(self.outbox_bytes + self.unsent_bytes);
        let receiver = self.receiver(&response);
        let until = now.plus_millis(HOME_OUTBOX_MS_MAX);
        let backlogged = self.outboxes.entry(key).or_default().push(receiver, until, response);
        self.reports.extend(backlogged.map(|to| Report::Backlogged(to, true)));
        if lane == Lane::Deliveries {
            self.review_overfull(key.0);
        }
    }

    /// Returns the queue of a response in its outbox. All responses that are no deliveries share one.
    fn receiver(&self, response: &Response) -> Receiver {
        if !response.is_delivery {
            return Receiver::default();
        }
        let Address { inbox, token, .. } = &response.to;
        Receiver { token: *token, deliver_subject: self.announced.contains_key(inbox).then(|| Arc::clone(inbox)) }
    }

    /// Stops all deliveries to a broker with an outbox while the outboxes are short of memory, or resumes them.
    fn review_overfull(&mut self, origin: BrokerIndex) {
        let is_short = self.outbox_bytes >= self.outbox_bytes_max(Lane::Deliveries) / 2;
        let is_overfull = is_short && self.outboxes.contains_key(&(origin, Lane::Deliveries));
        let has_changed = if is_overfull { self.overfull.insert(origin) } else { self.overfull.remove(&origin) };
        if has_changed {
            self.report_congestion(origin);
        }
    }

    fn lane(&self, response: &Response) -> Lane {
        if response.is_delivery {
            Lane::Deliveries
        } else if is_granted(&self.tenant, &response.to.inbox) {
            Lane::Granted
        } else {
            Lane::Answers
        }
    }

    fn outbox_bytes_max(&self, lane: Lane) -> usize {
        let memory = self.tenant.memory();
        let bytes_max = HOME_OUTBOX_BYTES_MAX.min(memory.max() / OUTBOX_TENANT_PARTS).min(memory.messages_max());
        if lane == Lane::Granted { bytes_max / GRANTED_SHARE_DIVISOR as usize } else { bytes_max }
    }

    /// Starts tracking a broker that has sent a pull, and reports changes of its reachability. The caller must then
    /// call [`Self::follow_routes`] after every change of the routes.
    pub fn watch(&mut self, shared: &Shared, origin: BrokerIndex) {
        let incarnation = self.reachable_incarnation(origin);
        let is_silent = incarnation.is_some() && !responds(shared, &self.tenant, origin);
        let has_silence_changed = if is_silent { self.silent.insert(origin) } else { self.silent.remove(&origin) };

        let old = self.origins.insert(origin, incarnation);
        let was_reachable = old.flatten().is_some();
        let has_changed = old != Some(incarnation);
        if was_reachable && has_changed {
            self.reports.push(Report::Lost(origin));
        }
        if has_changed || has_silence_changed {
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
    fn reachable_incarnation(&self, origin: BrokerIndex) -> Option<u64> {
        let table = self.tenant.table();
        table.routes().hop(origin).map(|_| table.routes().incarnation(origin))
    }

    fn report_congestion(&mut self, origin: BrokerIndex) {
        let is_unreached = self.origins.get(&origin) == Some(&None) || self.silent.contains(&origin);
        let is_congested = is_unreached || self.overfull.contains(&origin);
        self.reports.push(Report::Congested(origin, is_congested));
    }

    /// Returns true if responses are waiting. [`Self::retry`] must then be called soon.
    pub fn is_waiting(&self) -> bool {
        !self.outboxes.is_empty() || !self.unsent.is_empty()
    }

    /// Returns true if responses wait only for processor time. [`Self::retry`] should then follow without a pause.
    pub fn is_behind(&self) -> bool {
        self.is_retrying || !self.unsent.is_empty()
    }

    /// Returns the size of the deferred responses, in bytes. The caller must limit it.
    pub const fn unsent_bytes(&self) -> usize {
        self.unsent_bytes
    }

    /// Sends waiting responses for one turn.
    pub fn retry(&mut self, shared: &Shared, now: Time, batch: &mut Batch) {
        batch.work.begin();
        let before = self.outbox_bytes;
        self.retry_outboxes(shared, now, batch);
        // Another turn follows at once only if this one made progress, and left responses for lack of time.
        self.is_retrying = !has_time(batch) && (1..before).contains(&self.outbox_bytes);

        // At least one deferred response is sent, even if the outboxes have used the whole budget.
        while let Some(response) = self.unsent.pop_front() {
            self.unsent_bytes -= response.bytes();
            self.send_now(shared, response, now, batch);
            if !has_time(batch) {
                break;
            }
        }
        self.unsent.trim();
        self.charge.set_held(self.outbox_bytes + self.unsent_bytes);
    }

    /// Sends the responses that fit now, and drops those that have waited too long.
    fn retry_outboxes(&mut self, shared: &Shared, now: Time, batch: &mut Batch) {
        for ((origin, lane), mut outbox) in std::mem::take(&mut self.outboxes) {
            while has_time(batch)
                && let Some((until, response)) = outbox.next()
            {
                batch.work.add(WORK_PUBLISH);
                let lost = match self.try_send(shared, response, now, batch) {
                    Ok(lost) => lost,
                    Err(Full) if now >= *until && !self.may_wait_longer(shared, response, *until, now) => {
                        Some(DropReason::Congested)
                    }
                    Err(Full) => break,
                };
                let Some((response, served)) = outbox.pop() else { break };
                self.outbox_bytes -= response.bytes();
                self.finish(response, lost);
                self.reports.extend(served.into_iter().map(|to| Report::Backlogged(to, false)));
            }
            if !outbox.is_empty() {
                self.outboxes.insert((origin, lane), outbox);
            }
            if lane == Lane::Deliveries {
                self.review_overfull(origin);
            }
        }
    }

    /// Returns true if a response that was due at `until` waits only for a slow path.
    fn may_wait_longer(&self, shared: &Shared, response: &Response, until: Time, now: Time) -> bool {
        // Consumers pause while their deliveries wait. Other responses keep arriving, so they need a time limit.
        let has_time_left = response.is_delivery || now < until.plus_millis(TRANSIT_WAIT_MS_MAX);
        has_time_left && shared.transit.is_delayed(self.tenant.key(), response.to.origin, now)
    }

    /// Returns the events since the last call.
    pub fn take_reports(&mut self) -> Vec<Report> {
        std::mem::take(&mut self.reports)
    }

    /// Adds the copy of a response to the batch. Returns a drop reason if the response is lost instead.
    fn try_send(
        &self,
        shared: &Shared,
        response: &Response,
        now: Time,
        batch: &mut Batch,
    ) -> Result<Option<DropReason>, Full> {
        let Response { to, shown, reply, headers, payload, .. } = response;
        // An oversized frame would make the next broker close the bridge, for all tenants.
        if payload.len() > shared.max_payload_bytes as usize || headers.len() > HEADERS_BYTES_MAX {
            return Ok(Some(DropReason::TooLarge));
        }
        let shown = shown.as_deref().unwrap_or_default();
        let are_names = [shown, reply].iter().all(|name| name.is_empty() || RawName::parse_text(name).is_ok());
        let inbox = match RawName::parse_text(&to.inbox) {
            Ok(inbox) if are_names => inbox,
            _ => return Ok(Some(DropReason::Malformed)),
        };
        let destination = Destination::of(self.tenant.id(), response.class(), inbox);
        let tenant = if self.lane(response) == Lane::Granted { self.tenant.granted() } else { &self.tenant };
        let pattern = Message::template(tenant, destination, &self.sender, shared.incarnation());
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
        // A broker that has only just become unreachable may return, so its responses are kept.
        if !routes.is_routed_or_missed(to.origin) {
            return Ok(Some(DropReason::NoRoute));
        }
        publish_to_broker(shared, &self.session, routes, TargetBroker::plain(to.origin), &message, now, batch)?;
        batch.work.add(WORK_KEPT);
        batch.work.add_bytes(payload.len());
        Ok(None)
    }

    /// Counts and reports a response if it was lost.
    fn finish(&mut self, response: Response, lost: Option<DropReason>) {
        let Some(reason) = lost else { return };
        self.tenant.counters().class(response.class()).dropped(reason, 1);
        // A message that can never be sent keeps its lease. Otherwise it would be redelivered at once, and block its
        // consumer for ever.
        if response.is_delivery && !matches!(reason, DropReason::TooLarge | DropReason::Malformed) {
            self.reports.push(Report::Undelivered(response.to, response.reply));
        }
    }
}

/// Returns true if a port may send one more response in this turn.
fn has_time(batch: &Batch) -> bool {
    batch.work.units() < HOME_SEND_WORK_MAX
}
