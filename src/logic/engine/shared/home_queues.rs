//! Input queues of this broker's stream store (the *home*), for messages to store, API requests and acknowledgements. A
//! tenant has a queue only while it has such messages.
//!
//! A tenant's streams block until their republished messages are published, and such a message may be addressed to
//! another stream. If it waited for capacity here, the result would be a deadlock. Republished messages may therefore
//! exceed the limit of a queue, while its other publishers wait.

use std::collections::vec_deque::Drain;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use glocal_core::access::identity::Role;
use glocal_core::count::Drop as DropReason;
use glocal_core::delivery::replies::Address;
use glocal_core::keys::TenantKey;
use glocal_core::limits::{HOME_MESSAGE_OVERHEAD_BYTES, SLOW_CONSUMER_MS_MAX};
use glocal_core::mesh::routes::BrokerIndex;
use glocal_core::mqtt::stored;
use glocal_core::name::Class;
use glocal_core::queue::inbox::{Inbox, Lanes};
use glocal_core::queue::session::SessionHandle;
use glocal_core::quota::memory::Charge;
use glocal_core::site::BucketOrigins;
use glocal_core::tenant::Tenant;
use glocal_core::time::Time;
use glocal_wire::control::Undelivered;
use hashbrown::HashMap;

use super::Shared;
use super::caller::Caller;
use crate::limits::{HOME_OVERFULL_BYTES, HOME_QUEUE_BYTES_MAX, HOME_REPUBLISHED_BYTES_MAX, HOME_TAKEN_BYTES_MAX};
use crate::message::asked::PendingRequest;
use crate::message::{Full, Message};

/// Converts a session number to its token, and back. After a broker restarts, its old tokens match no session.
#[must_use]
pub const fn token(session: u64, incarnation: u64) -> u64 {
    session ^ incarnation.rotate_left(32)
}

/// Input of the home.
#[derive(Debug)]
pub enum Arrival {
    /// Message of a client.
    Request(Request),
    /// Report that no session has received the response with this reply subject, which may be empty.
    Undelivered(Address, String),
}

impl Arrival {
    /// Returns the drop reason to count if the home does not accept this arrival. The loss of a copy for stored
    /// sessions has its own reason, because only its publisher is acknowledged without a response from the home.
    fn drop_reason(&self) -> DropReason {
        match self {
            Self::Request(Request { mqtt: Some(copy), reply: None, .. }) if !copy.is_qos0_publish() => {
                DropReason::NotQueued
            }
            _ => DropReason::Congested,
        }
    }
}

/// Message to store, request or acknowledgement.
#[derive(Debug)]
pub struct Request {
    /// Raw name.
    pub subject: Arc<str>,
    /// Header block, or empty.
    pub headers: Bytes,
    /// Payload.
    pub payload: Bytes,
    /// Requester, if the message has a reply subject.
    pub reply: Option<Address>,
    /// Authenticated sender.
    pub caller: Caller,
    /// Request for the session store. It takes the place of headers and payload.
    pub mqtt: Option<Arc<stored::Request>>,
}

/// Response of a store to a request of a source or mirror, which replicates one of the store's streams.
#[derive(Debug)]
pub struct ReplicationResponse {
    /// Tenant.
    pub tenant: TenantKey,
    /// Key of the request.
    pub key: Box<str>,
    /// Header block, or empty.
    pub headers: Bytes,
    /// Payload.
    pub payload: Bytes,
    /// Class in which the response was sent.
    pub class: Class,
    /// Broker that sent the response.
    pub(crate) origin: BrokerIndex,
    /// Token of the session to which it is addressed.
    pub(crate) token: u64,
}

impl ReplicationResponse {
    fn bytes(&self) -> usize {
        self.key.len() + self.headers.len() + self.payload.len() + HOME_MESSAGE_OVERHEAD_BYTES
    }
}

/// Events since the home's last poll.
#[derive(Debug, Default)]
pub struct HomeEvents {
    /// Tenants that have arrivals now and had none before. Call [`Queues::take`] for each until nothing is left.
    pub tenants: Vec<TenantKey>,
    /// True if routes have changed.
    pub is_rerouted: bool,
    /// The next batch of each tenant's replication responses, in order. They bypass the publishers' queues, and use
    /// none of their capacity.
    pub replication_responses: Vec<ReplicationResponse>,
}

/// Arrivals of one tenant.
#[derive(Debug, Default)]
pub struct TenantArrivals {
    /// Arrivals, oldest first.
    pub arrivals: Vec<Arrival>,
    /// Time of the oldest request or acknowledgement in `arrivals`.
    pub since: Option<Time>,
    /// Time of the oldest request or acknowledgement that remains in the queue.
    pub remaining_since: Option<Time>,
    /// True if the queue is not empty yet.
    pub has_more: bool,
    /// True if republished messages have filled the queue far beyond its limit. The home must then not republish more
    /// than it consumes.
    pub is_overfull: bool,
}

/// Queues of all tenants. Sessions and bridges fill them, and the task of the home takes from them.
#[derive(Debug)]
pub struct Queues(Inbox<Tenants>);

#[derive(Debug, Default)]
struct Tenants {
    queues: HashMap<TenantKey, Queue>,
    events: HomeEvents,
    /// Queued replication responses, by tenant.
    replication_responses: BTreeMap<TenantKey, ReplicationQueue>,
    /// Latest session with which each tenant's site on this broker has subscribed to the subjects of its streams.
    site_sessions: HashMap<TenantKey, u64>,
    /// Only tenants with mirrored buckets have an entry.
    bucket_origins: HashMap<TenantKey, BucketOrigins>,
}

impl Lanes for Tenants {
    fn is_empty(&self) -> bool {
        self.events.tenants.is_empty() && !self.events.is_rerouted && self.replication_responses.is_empty()
    }
}

#[derive(Debug)]
struct ReplicationQueue {
    responses: VecDeque<ReplicationResponse>,
    bytes: usize,
    charge: Charge,
}

impl ReplicationQueue {
    /// Moves a batch of responses to `taken`. The batch has the size that [`Queues::take`] allows for both classes
    /// together.
    fn take(&mut self, taken: &mut Vec<ReplicationResponse>) {
        let rest = self.bytes.saturating_sub(2 * HOME_TAKEN_BYTES_MAX);
        while self.bytes > rest
            && let Some(answer) = self.responses.pop_front()
        {
            self.bytes -= answer.bytes();
            taken.push(answer);
        }
        self.charge.set_held(self.bytes);
    }
}

#[derive(Debug)]
struct Queue {
    ctrl: Lane,
    bulk: Lane,
    /// Number of the last arrival.
    last_number: u64,
    charge: Charge,
    /// Time since which a lane is full and the home has taken nothing.
    full_since: Option<Time>,
    /// Sessions that wait for capacity.
    waiters: Vec<Arc<SessionHandle>>,
}

impl Queue {
    fn new(tenant: &Tenant) -> Self {
        Self {
            ctrl: Lane::default(),
            bulk: Lane::default(),
            last_number: 0,
            charge: Charge::new(Arc::clone(tenant.memory())),
            full_since: None,
            waiters: Vec::new(),
        }
    }
    /// Removes a batch from both lanes, merged in the order of arrival. The lanes separate only the capacity, and give
    /// no priority.
    fn take(&mut self) -> Vec<Arrival> {
        let ctrl = self.ctrl.take();
        let mut bulk = self.bulk.take().peekable();
        let mut arrivals = Vec::with_capacity(ctrl.len() + bulk.len());
        for queued in ctrl {
            while let Some(earlier) = bulk.next_if(|other| other.number < queued.number) {
                arrivals.push(earlier.arrival);
            }
            arrivals.push(queued.arrival);
        }
        arrivals.extend(bulk.map(|queued| queued.arrival));
        arrivals
    }
}

#[derive(Debug, Default)]
struct Lane {
    arrivals: VecDeque<Queued>,
    bytes: usize,
}

impl Lane {
    fn since(&self) -> Option<Time> {
        self.arrivals.front().map(|first| first.time)
    }

    /// Removes the oldest arrivals, up to about [`HOME_TAKEN_BYTES_MAX`].
    fn take(&mut self) -> Drain<'_, Queued> {
        let rest = self.bytes.saturating_sub(HOME_TAKEN_BYTES_MAX);
        let mut count = 0;
        while self.bytes > rest
            && let Some(queued) = self.arrivals.get(count)
        {
            self.bytes -= queued.bytes;
            count += 1;
        }
        self.arrivals.drain(..count)
    }
}

#[derive(Debug)]
struct Queued {
    /// Position among the arrivals of both lanes.
    number: u64,
    bytes: usize,
    time: Time,
    arrival: Arrival,
}

/// Limit of a queue for one arrival.
#[derive(Clone, Copy)]
enum QueueLimit<'r> {
    /// Limit that all publishers share. The session, if any, waits for capacity.
    Shared(Option<&'r Arc<SessionHandle>>),
    /// Limit for the broker's internal sessions, which republish the messages of the tenant's streams.
    Own(&'r Arc<SessionHandle>),
    Unlimited,
}

impl<'r> QueueLimit<'r> {
    fn of(waiter: Option<&'r Arc<SessionHandle>>) -> Self {
        match waiter {
            Some(session) if session.principal().role() == Role::Internal => Self::Own(session),
            _ => Self::Shared(waiter),
        }
    }
}

/// Wraps a request for the session store. If `asked` is set, the store responds to the caller's session.
fn session_store_arrival(
    caller: Caller,
    incarnation: u64,
    request: stored::Request,
    asked: Option<PendingRequest>,
) -> Arrival {
    let origin = caller.sender.origin();
    let token = token(caller.sender.info.session, incarnation);
    Arrival::Request(Request {
        subject: request.subject().into(),
        headers: Bytes::new(),
        payload: Bytes::new(),
        reply: asked.map(|asked| Address { inbox: asked.reply_subject().into(), origin, token }),
        caller,
        mqtt: Some(Arc::new(request)),
    })
}

impl Default for Queues {
    fn default() -> Self {
        Self(Inbox::new(Tenants::default()))
    }
}

impl Queues {
    /// Waits for events.
    pub fn poll_events(&self, cx: &Context<'_>) -> Poll<HomeEvents> {
        let take = |tenants: &mut Tenants| {
            let mut news = std::mem::take(&mut tenants.events);
            tenants.replication_responses.retain(|_, queue| {
                queue.take(&mut news.replication_responses);
                !queue.responses.is_empty()
            });
            Some(news)
        };
        self.0.poll_drain(cx, take).map(Option::unwrap_or_default)
    }

    /// Notifies the home that routes have changed.
    pub(crate) fn note_rerouted(&self) {
        self.0.push_batch(|tenants| tenants.events.is_rerouted = true);
    }

    /// Makes the home open a tenant, as a message would, because another broker waits for the subjects of its streams.
    pub(crate) fn note_wanted(&self, tenant: TenantKey) {
        self.0.push_batch(|tenants| tenants.events.tenants.push(tenant));
    }

    /// Records the session with which a tenant's site subscribes to the subjects of its streams.
    pub(crate) fn note_site_session(&self, tenant: TenantKey, session: u64) {
        self.0.with(|tenants| tenants.site_sessions.insert(tenant, session));
    }

    /// Returns the session that was last recorded for a tenant's site. The session may have closed since.
    pub(crate) fn site_session(&self, tenant: TenantKey) -> Option<u64> {
        self.0.with(|tenants| tenants.site_sessions.get(&tenant).copied())
    }

    /// Records the buckets that a tenant's site on this broker mirrors.
    pub fn note_bucket_origins(&self, tenant: TenantKey, origins: BucketOrigins) {
        self.0.with(|tenants| {
            if origins.is_empty() {
                tenants.bucket_origins.remove(&tenant);
            } else {
                tenants.bucket_origins.insert(tenant, origins);
            }
        });
    }

    /// Returns the store from which a tenant's site mirrors a key-value bucket.
    pub(crate) fn bucket_origin(&self, tenant: TenantKey, bucket: &str) -> Option<String> {
        self.0.with(|tenants| tenants.bucket_origins.get(&tenant)?.get(bucket).cloned())
    }

    /// Takes about [`HOME_TAKEN_BYTES_MAX`] of each class.
    pub fn take(&self, tenant: TenantKey) -> TenantArrivals {
        let mut taken = TenantArrivals::default();
        let mut waiters = Vec::new();
        self.0.with(|tenants| {
            let Some(queue) = tenants.queues.get_mut(&tenant) else { return };
            taken.since = queue.ctrl.since();
            taken.arrivals = queue.take();
            waiters = std::mem::take(&mut queue.waiters);
            queue.full_since = None;
            let left = queue.ctrl.bytes + queue.bulk.bytes;
            queue.charge.set_held(left);
            taken.remaining_since = queue.ctrl.since();
            taken.has_more = left > 0;
            taken.is_overfull = queue.bulk.bytes > HOME_OVERFULL_BYTES;
            if left == 0 {
                tenants.queues.remove(&tenant);
            }
        });
        for session in waiters {
            session.retry();
        }
        taken
    }

    /// Queues a message. If the queue is full, `waiter` is woken when capacity may be available.
    ///
    /// # Errors
    /// [`Full`].
    pub(crate) fn push(
        &self,
        message: &Message<'_>,
        waiter: Option<&Arc<SessionHandle>>,
        now: Time,
    ) -> Result<(), Full> {
        let Message { tenant, destination, reply, headers, payload, sender, incarnation, .. } = *message;
        let subject = destination.raw().as_str();
        let origin = sender.origin();
        let token = token(sender.info.session, incarnation);
        let request = || {
            let inbox = std::str::from_utf8(reply).ok().filter(|reply| !reply.is_empty());
            Arrival::Request(Request {
                subject: subject.into(),
                headers: Bytes::copy_from_slice(headers),
                payload: Bytes::copy_from_slice(payload),
                reply: inbox.map(|inbox| Address { inbox: inbox.into(), origin, token }),
                caller: Caller { sender: Arc::clone(sender), tenant: Arc::clone(tenant) },
                mqtt: None,
            })
        };
        let bytes = subject.len() + reply.len() + headers.len() + payload.len();
        self.add(tenant, destination.class(), bytes, QueueLimit::of(waiter), now, request)
    }

    /// Queues the copy of a message for the session store. If `asked` is set, the publisher's session gets a response.
    ///
    /// # Errors
    /// [`Full`]. `waiter` is then woken when capacity may be available.
    pub(crate) fn push_for_sessions(
        &self,
        message: &Message<'_>,
        request: stored::Request,
        asked: Option<PendingRequest>,
        waiter: Option<&Arc<SessionHandle>>,
        now: Time,
    ) -> Result<(), Full> {
        let caller = Caller { sender: Arc::clone(message.sender), tenant: Arc::clone(message.tenant) };
        let bytes = request.bytes();
        let make = || session_store_arrival(caller, message.incarnation, request, asked);
        self.add(message.tenant, Class::Bulk, bytes, QueueLimit::of(waiter), now, make)
    }

    /// Queues a control request for the session store. No limit applies, because each session has only a few such
    /// requests. A request that must follow earlier publishes uses their lane, so that it cannot overtake them.
    pub(crate) fn push_session_control(
        &self,
        shared: &Shared,
        caller: &Caller,
        request: stored::Request,
        asked: Option<PendingRequest>,
        now: Time,
    ) {
        let class = if request.follows_publishes() { Class::Bulk } else { Class::Ctrl };
        let bytes = request.bytes();
        let make = || session_store_arrival(caller.clone(), shared.incarnation(), request, asked);
        let _ = self.add(&caller.tenant, class, bytes, QueueLimit::Unlimited, now, make);
    }

    /// Queues the response to the replication request with this key. Drops the response unless it is from a store of
    /// the tenant.
    ///
    /// # Errors
    /// [`Full`]. The mesh then buffers the response, and its origin waits.
    pub(crate) fn push_replication_response(
        &self,
        shared: &Shared,
        message: &Message<'_>,
        key: &str,
    ) -> Result<(), Full> {
        let Message { tenant, destination, headers, payload, sender, reply_token, .. } = *message;
        let caller = Caller { sender: Arc::clone(sender), tenant: Arc::clone(tenant) };
        if caller.check_store(shared).is_err() && !caller.is_session_store(shared) {
            // The bundle may have changed while the response was in flight.
            message.counters().dropped(DropReason::Gone, 1);
            return Ok(());
        }
        let answer = ReplicationResponse {
            tenant: tenant.key(),
            key: key.into(),
            headers: Bytes::copy_from_slice(headers),
            payload: Bytes::copy_from_slice(payload),
            class: destination.class(),
            origin: sender.origin(),
            token: reply_token.unwrap_or(0),
        };
        let added = self.0.push_batch(|Tenants { replication_responses: copied, .. }| {
            let memory = tenant.memory();
            let queue = copied.entry(tenant.key()).or_insert_with(|| ReplicationQueue {
                responses: VecDeque::new(),
                bytes: 0,
                charge: Charge::new(Arc::clone(memory)),
            });
            if queue.bytes > 0 && queue.bytes + answer.bytes() > HOME_QUEUE_BYTES_MAX.min(memory.holder_capacity()) {
                return Err(Full);
            }
            queue.bytes += answer.bytes();
            queue.charge.set_held(queue.bytes);
            queue.responses.push_back(answer);
            Ok(())
        });
        added.unwrap_or(Ok(()))
    }

    /// Queues another broker's report of an undelivered message. If the queue is full, the report is dropped, and the
    /// message's lease expires instead.
    pub(crate) fn push_undelivered(&self, tenant: &Tenant, origin: BrokerIndex, body: Undelivered, now: Time) {
        let Undelivered { token, inbox, reply } = body;
        let bytes = inbox.len() + reply.len();
        let report = || Arrival::Undelivered(Address { inbox: inbox.into(), origin, token }, reply);
        let _ = self.add(tenant, Class::Ctrl, bytes, QueueLimit::of(None), now, report);
    }

    /// Queues the arrival that `make` builds. If its lane is full, returns [`Full`], or drops the arrival once the home
    /// has taken nothing for [`SLOW_CONSUMER_MS_MAX`].
    fn add(
        &self,
        tenant: &Tenant,
        class: Class,
        bytes: usize,
        limit: QueueLimit<'_>,
        now: Time,
        make: impl FnOnce() -> Arrival,
    ) -> Result<(), Full> {
        let key = tenant.key().own();
        let bytes = bytes + HOME_MESSAGE_OVERHEAD_BYTES;
        let (bytes_max, waiter) = match limit {
            QueueLimit::Shared(waiter) => (HOME_QUEUE_BYTES_MAX.min(tenant.memory().holder_capacity()), waiter),
            QueueLimit::Own(session) => (HOME_REPUBLISHED_BYTES_MAX, Some(session)),
            QueueLimit::Unlimited => (usize::MAX, None),
        };
        let added = self.0.push_batch(|Tenants { queues, events, .. }| {
            let queue = queues.entry(key).or_insert_with(|| {
                events.tenants.push(key);
                Queue::new(tenant)
            });
            let lane = if class == Class::Bulk { &mut queue.bulk } else { &mut queue.ctrl };
            // An empty lane accepts a message of any size, so that a large message cannot wait forever.
            if lane.bytes == 0 || lane.bytes + bytes <= bytes_max {
                queue.last_number += 1;
                lane.bytes += bytes;
                lane.arrivals.push_back(Queued { number: queue.last_number, bytes, time: now, arrival: make() });
                queue.charge.set_held(queue.ctrl.bytes + queue.bulk.bytes);
            } else if now < queue.full_since.get_or_insert(now).plus_millis(SLOW_CONSUMER_MS_MAX) {
                if let Some(session) = waiter
                    && session.wait()
                {
                    queue.waiters.push(Arc::clone(session));
                }
                return Err(Full);
            } else {
                // A stalled home must not block the other subscribers, so drop the message.
                tenant.counters().class(class).dropped(make().drop_reason(), 1);
            }
            Ok(())
        });
        added.unwrap_or(Ok(()))
    }
}
