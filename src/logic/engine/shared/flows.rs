//! State of acknowledged delivery between brokers: sent messages that wait for acknowledgements, and received ones that
//! wait for delivery in order.
//!
//! [`crate::deliver::reliable`] connects this state to the lanes and to other brokers.
//!
//! Each tenant has one `Flow` for each of the two reliable classes. The `Outgoing` half holds messages that entered at
//! this broker, and the `Incoming` half holds messages of other origins. Each half has its own lock.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use glocal_core::delivery::reliable::Budget;
use glocal_core::delivery::reliable::incoming::{Deliverer, Incoming};
use glocal_core::delivery::reliable::outgoing::{Groups, Orphan, Outgoing, Receipt, Snapshot};
use glocal_core::keys::TenantKey;
use glocal_core::limits::RELIABLE_NODE_BYTES_MAX;
use glocal_core::mesh::routes::BrokerIndex;
use glocal_core::mqtt::stored::StoredReceivers;
use glocal_core::name::{Class, Destination, QueueGroup, RawName};
use glocal_core::queue::claims::Claims;
use glocal_core::queue::session::SessionHandle;
use glocal_core::quota::memory::{Account, MemoryLimits, Pool, Reserved};
use glocal_core::table::Match;
use glocal_core::tenant::Tenant;
use glocal_core::time::Time;
use glocal_wire::data::TailLengths;
use hashbrown::HashMap;
use parking_lot::{Mutex, RwLock};
use smallvec::SmallVec;

use crate::limits::{REQUESTS_BYTES_MAX, REQUESTS_KEPT_MAX, REQUESTS_KEPT_MS};
use crate::message::Message;
use crate::message::encoder::Scratch;
use crate::message::matches::MatchCache;
use crate::message::sender::Sender;
use crate::shared::home_queues::Queues;
use crate::shared::pullers::Pullers;

mod clean_stop;
pub(crate) mod deferred;
mod waiting;

pub use clean_stop::CleanStop;
pub(crate) use clean_stop::LastDelivered;
use deferred::Deferred;
pub(crate) use deferred::DeferredMessage;
pub(crate) use waiting::{CompositeAck, Waiting};

/// Message that is buffered (*stored*) in memory. A message from a local session is kept until its targets acknowledge
/// it. A message from another broker is kept until it can be delivered in order.
#[derive(Clone, Debug)]
pub(crate) struct StoredMessage {
    pub(crate) sender: Arc<Sender>,
    pub(crate) incarnation: u64,
    /// Name, reply subject, headers and payload.
    pub(crate) tail: Bytes,
    pub(crate) lengths: TailLengths,
    pub(crate) ttl_ms: Option<u32>,
    pub(crate) reply_token: Option<u64>,
    pub(crate) inherited: Option<BrokerIndex>,
    pub(crate) hops: u8,
    pub(crate) redelivered: bool,
    pub(crate) groups_only: bool,
    pub(crate) shown: Option<Box<str>>,
    /// Queue groups that this broker serves, for a message of another broker.
    pub(crate) groups: Groups,
    /// Brokers that were chosen for a group and had no member.
    pub(crate) tried: SmallVec<[BrokerIndex; 2]>,
    /// Local session that waits for a reply.
    pub(crate) requester: Option<Requester>,
}

/// Progress of the delivery of one message to local subscribers. [`crate::deliver::local`] advances it.
#[derive(Debug, Default)]
pub(crate) struct LocalDelivery {
    /// MQTT sessions that get the message from a session store instead. It is decided once, before the first copy.
    pub(crate) stored_receivers: StoredReceivers,
    /// Number of delivered pieces in the current list.
    pub(crate) pieces: usize,
    /// True if the session of the last piece is counted.
    pub(crate) is_counted: bool,
    /// Number of sessions that were given a copy. Observers do not count, because the observed tenant must not learn of
    /// them.
    pub(crate) sessions: usize,
}

/// Session that has sent a request.
#[derive(Clone, Debug)]
pub(crate) struct Requester {
    pub(crate) session: Arc<SessionHandle>,
    /// Client's own number for the request.
    pub(crate) number: u64,
    /// Number of replies that are still possible: one for the plain subscribers of each broker, one for each queue
    /// group, and an extra one until all copies have been sent.
    pub(crate) possible_replies: Arc<AtomicUsize>,
}

impl Requester {
    pub(crate) fn new(session: &Arc<SessionHandle>, number: Option<u64>) -> Self {
        Self {
            session: Arc::clone(session),
            number: number.unwrap_or(0),
            possible_replies: Arc::new(AtomicUsize::new(1)),
        }
    }

    /// Records that a copy may have been delivered. This adds a possible reply that is never subtracted, so the request
    /// can no longer fail except by a timeout.
    pub(crate) fn keep_waiting(&self) {
        self.possible_replies.fetch_add(1, Ordering::Relaxed);
    }

    /// Subtracts `lost` possible replies. Returns true if none remains.
    pub(crate) fn lose(&self, lost: usize) -> bool {
        if lost == 0 {
            return false;
        }
        // The update fails at zero, so only one caller ever gets true, and the requester is informed once.
        let before = self.possible_replies.fetch_update(Ordering::Relaxed, Ordering::Relaxed, |left| {
            if left > 0 { Some(left.saturating_sub(lost)) } else { None }
        });
        before.is_ok_and(|left| left <= lost)
    }
}

impl StoredMessage {
    pub(crate) fn of(message: &Message<'_>, scratch: &mut Scratch) -> Self {
        // The clone comes first: its atomic operation would wait for the writes of the copy, which miss the cache.
        let sender = Arc::clone(message.sender);
        let (tail, lengths) = scratch.tail(message);
        Self {
            sender,
            incarnation: message.incarnation,
            tail,
            lengths,
            ttl_ms: message.ttl_ms,
            reply_token: message.reply_token,
            inherited: message.inherited,
            hops: message.hops,
            redelivered: message.redelivered,
            groups_only: message.groups_only,
            shown: message.shown.map(Box::from),
            groups: Groups::new(),
            tried: SmallVec::new(),
            requester: None,
        }
    }

    /// Returns the same message for another target than `tried`.
    ///
    /// It is marked `redelivered` even if the first member certainly did not get it. This is simpler and never wrong.
    pub(crate) fn redirected(&self, tried: BrokerIndex) -> Self {
        let mut redirected = Self { redelivered: true, groups_only: true, groups: Groups::new(), ..self.clone() };
        redirected.tried.push(tried);
        redirected
    }

    /// Returns the same message for another incarnation of this broker. It is marked `redelivered`, because its target
    /// may have received it from the earlier incarnation.
    pub(crate) fn in_incarnation(&self, incarnation: u64) -> Self {
        Self { incarnation, redelivered: true, groups_only: true, ..self.clone() }
    }

    /// Returns the message with a sequence number. Never returns `None`, since the name was parsed before.
    pub(crate) fn message<'p>(&'p self, tenant: &'p Arc<Tenant>, class: Class, seq: u64) -> Option<Message<'p>> {
        let (name, rest) = self.tail.split_at_checked(self.lengths.name)?;
        let (reply, rest) = rest.split_at_checked(self.lengths.reply)?;
        let (headers, payload) = rest.split_at_checked(self.lengths.headers)?;
        Some(Message {
            tenant,
            destination: Destination::of(tenant.id(), class, RawName::parse(name).ok()?),
            reply,
            headers,
            payload,
            ttl_ms: self.ttl_ms,
            sender: &self.sender,
            incarnation: self.incarnation,
            seq,
            reply_token: self.reply_token,
            inherited: self.inherited,
            hops: self.hops,
            redelivered: self.redelivered,
            groups_only: self.groups_only,
            shown: self.shown.as_deref(),
            seal: None,
        })
    }
}

/// Sequential delivery of one origin's stored messages to local sessions. A message with many subscribers takes several
/// turns.
#[derive(Debug)]
pub(crate) struct StoredDelivery {
    pub(crate) matches: MatchCache<Match>,
    /// Sequence number of the current message.
    pub(crate) seq: u64,
    /// Progress of the current message.
    pub(crate) local: LocalDelivery,
}

impl StoredDelivery {
    pub(crate) fn new(tenant: &Tenant, claims: &Arc<Claims>) -> Self {
        let matches = MatchCache::new(Some(Arc::clone(tenant.memory())), Arc::clone(claims), None);
        Self { matches, seq: 0, local: LocalDelivery::default() }
    }
}

/// One tenant's messages of one reliable class.
#[derive(Debug)]
pub(crate) struct Flow {
    pub(crate) class: Class,
    /// Memory for stored messages.
    pub(crate) budget: Budget,
    /// Messages that wait for a place in `outgoing`. It is locked before `outgoing`.
    pub(crate) deferred: Mutex<Deferred>,
    pub(crate) outgoing: Mutex<Outgoing<Arc<StoredMessage>, Waiting>>,
    pub(crate) incoming: Mutex<Incoming<Arc<StoredMessage>>>,
    /// Deliveries of messages in `incoming`, by origin and its incarnation. It is locked after `incoming`.
    pub(crate) deliveries: Mutex<HashMap<(BrokerIndex, u64), StoredDelivery>>,
    /// Queue in which these deliveries wait if the tenant has no memory for their lists of subscribers.
    pub(crate) claims: Arc<Claims>,
    /// Sessions that wait for capacity.
    pub(crate) waiters: Mutex<Vec<Arc<SessionHandle>>>,
    /// Copies for targets that have restarted or were abandoned. The next ticks find other targets for them.
    pub(crate) orphans: Mutex<VecDeque<(BrokerIndex, Orphan<Arc<StoredMessage>>)>>,
    /// Messages that wait for the filters of a broker, see [`crate::deliver::reliable::unresolved`]. The flow of `ctrl`
    /// also has those of the unacknowledged classes.
    pub(crate) unresolved: Mutex<VecDeque<Unresolved>>,
}

/// Message that may have further queue groups.
#[derive(Debug)]
pub(crate) struct Unresolved {
    pub(crate) class: Class,
    pub(crate) seq: u64,
    pub(crate) stored: StoredMessage,
    /// Size that is reserved in the flow's budget.
    pub(crate) bytes: usize,
    /// Brokers whose filters were missing at the time of the publish.
    pub(crate) brokers: Box<[BrokerIndex]>,
    /// Queue groups that were known at the time of the publish.
    pub(crate) served: BTreeSet<QueueGroup>,
    /// `None` in an unacknowledged class.
    pub(crate) receipt: Option<Receipt>,
    pub(crate) kept_at: Time,
}

impl Flow {
    pub(crate) fn new(class: Class, accounts: &[Arc<Account>]) -> Arc<Self> {
        Arc::new(Self {
            class,
            budget: Budget::new(accounts.iter().cloned()),
            deferred: Mutex::default(),
            outgoing: Mutex::default(),
            incoming: Mutex::default(),
            deliveries: Mutex::default(),
            claims: Arc::default(),
            waiters: Mutex::default(),
            orphans: Mutex::default(),
            unresolved: Mutex::default(),
        })
    }

    /// Returns true if no message is stored.
    fn is_empty(&self) -> bool {
        self.deferred.lock().is_empty()
            && self.outgoing.lock().is_idle()
            && self.incoming.lock().is_idle()
            && self.orphans.lock().is_empty()
            && self.unresolved.lock().is_empty()
    }

    /// Wakes all sessions that wait for capacity.
    pub(crate) fn wake(&self) {
        for session in std::mem::take(&mut *self.waiters.lock()) {
            session.retry();
        }
    }
}

/// One tenant's flows, and its requests.
#[derive(Debug)]
pub(crate) struct Flows {
    pub(crate) ctrl: Arc<Flow>,
    pub(crate) bulk: Arc<Flow>,
    /// The latest requests in the classes without acknowledgements.
    pub(crate) requests: Mutex<Requests>,
}

impl Flows {
    pub(crate) fn new(accounts: &[Arc<Account>]) -> Arc<Self> {
        Arc::new(Self {
            ctrl: Flow::new(Class::Ctrl, accounts),
            bulk: Flow::new(Class::Bulk, accounts),
            requests: Mutex::default(),
        })
    }

    /// Returns the flow of a reliable class.
    pub(crate) const fn of(&self, class: Class) -> &Arc<Flow> {
        match class {
            Class::Bulk => &self.bulk,
            _ => &self.ctrl,
        }
    }

    /// Returns true if there is no periodic work.
    pub(crate) fn is_idle(&self) -> bool {
        let is_idle =
            |flow: &Arc<Flow>| flow.is_empty() && flow.deliveries.lock().is_empty() && flow.waiters.lock().is_empty();
        self.both().into_iter().all(is_idle) && self.requests.lock().order.is_empty()
    }

    pub(crate) const fn both(&self) -> [&Arc<Flow>; 2] {
        [&self.ctrl, &self.bulk]
    }
}

/// The flows of all tenants of one node.
#[derive(Debug)]
pub struct Reliable {
    pub(crate) tenants: RwLock<HashMap<TenantKey, Arc<Flows>>>,
    /// Flows that may have periodic work. It is locked after `tenants`.
    pub(crate) active: RwLock<BTreeMap<TenantKey, Arc<Flows>>>,
    /// Waker of the task that waits until `active` has an entry. This mutex is locked after `active`.
    ticker: Mutex<Option<Waker>>,
    /// Messages for the home on this broker.
    pub home: Queues,
    /// True once a stopping broker accepts no more messages of other brokers for its stores.
    pub(crate) are_stores_closed: AtomicBool,
    /// Other brokers that have closed their store of a tenant, with the incarnation in which they did so.
    pub(crate) closed_stores: RwLock<HashMap<(TenantKey, BrokerIndex), u64>>,
    /// The latest stops of this broker, oldest first. No other stop lies between or after them.
    pub clean_stops: RwLock<Vec<CleanStop>>,
    /// Sessions that must be notified when their tenant's home changes.
    pub(crate) pullers: Pullers,
    /// Known incarnations of other brokers. Control frames of all other incarnations are refused.
    pub(crate) incarnations: RwLock<HashMap<BrokerIndex, u64>>,
    /// The node's memory, in which each tenant has its account.
    pub(crate) memory: Arc<Pool>,
    /// Memory of all stored messages. When it is scarce, the tenant that uses the most is limited first.
    pub(crate) kept: Arc<Pool>,
    /// Next result of [`Self::new_deliverer`].
    pub(crate) next_deliverer: AtomicU64,
}

/// Deliverer number of the periodic tick, which delivers messages that have waited for capacity in a lane.
pub(crate) const TICK: Deliverer = Deliverer(0);

impl Reliable {
    /// Returns an empty set of flows. Their memory is charged to the tenants' accounts in `memory`.
    #[must_use]
    pub fn new(memory: Arc<Pool>) -> Self {
        let bounds = MemoryLimits { node_bytes: RELIABLE_NODE_BYTES_MAX, tenant_bytes: RELIABLE_NODE_BYTES_MAX };
        Self {
            tenants: RwLock::default(),
            active: RwLock::default(),
            ticker: Mutex::default(),
            home: Queues::default(),
            pullers: Pullers::default(),
            incarnations: RwLock::default(),
            memory,
            kept: Arc::new(Pool::new(bounds)),
            are_stores_closed: AtomicBool::new(false),
            closed_stores: RwLock::default(),
            clean_stops: RwLock::default(),
            next_deliverer: AtomicU64::new(TICK.0 + 1),
        }
    }

    /// Returns an unused deliverer number.
    pub fn new_deliverer(&self) -> Deliverer {
        Deliverer(self.next_deliverer.fetch_add(1, Ordering::Relaxed))
    }

    /// Returns true if no message is stored.
    pub fn is_idle(&self) -> bool {
        self.tenants.read().values().flat_map(|flows| flows.both()).all(|flow| flow.is_empty())
    }

    /// Returns the size in bytes of all stored messages.
    pub fn kept_bytes(&self) -> usize {
        self.tenants.read().values().flat_map(|flows| flows.both()).map(|flow| flow.budget.used()).sum()
    }

    /// Returns the windows towards brokers that have not acknowledged all messages of a tenant.
    #[must_use]
    pub fn windows(&self, tenant: TenantKey, now: Time) -> Vec<(Class, Snapshot)> {
        let Some(flows) = self.existing_flows(tenant) else { return Vec::new() };
        let mut windows = Vec::new();
        for flow in flows.both() {
            windows.extend(flow.outgoing.lock().snapshots(now).map(|snapshot| (flow.class, snapshot)));
        }
        windows
    }

    /// Returns true if a copy that was accepted at or before `until` still waits to be sent to a reachable broker.
    pub(crate) fn holds_back(&self, tenant: TenantKey, class: Class, until: Time) -> bool {
        let Some(flows) = self.existing_flows(tenant) else { return false };
        class.is_reliable() && flows.of(class).outgoing.lock().has_unsent_copies(until)
    }

    /// Returns the incarnation of another broker, or zero if it is unknown.
    pub(crate) fn incarnation(&self, broker: BrokerIndex) -> u64 {
        self.incarnations.read().get(&broker).copied().unwrap_or(0)
    }

    /// Returns true if another broker is stopping, and has closed its store of a tenant.
    pub(crate) fn is_store_closed(&self, tenant: TenantKey, broker: BrokerIndex) -> bool {
        let closed_in = self.closed_stores.read().get(&(tenant.own(), broker)).copied();
        closed_in == Some(self.incarnation(broker))
    }

    /// Returns the flows for one key of a tenant, and marks them as active. The first call creates them. The tenant's
    /// own key and its key for granted messages use the same memory accounts.
    pub(crate) fn flows(&self, tenant: TenantKey) -> Arc<Flows> {
        if let Some(flows) = self.active.read().get(&tenant) {
            return Arc::clone(flows);
        }
        let accounts = || -> Vec<_> {
            let kept = self.kept.account(tenant).unwrap_or_else(|| self.kept.open(tenant));
            self.memory.account(tenant).into_iter().chain([kept]).collect()
        };
        let flows = Arc::clone(self.tenants.write().entry(tenant).or_insert_with(|| Flows::new(&accounts())));
        self.active.write().insert(tenant, Arc::clone(&flows));
        let ticker = self.ticker.lock().take();
        if let Some(ticker) = ticker {
            ticker.wake();
        }
        flows
    }

    /// Waits until some flows may have periodic work. Only one task may wait.
    pub(crate) fn poll_active(&self, cx: &Context<'_>) -> Poll<()> {
        let active = self.active.read();
        if !active.is_empty() {
            return Poll::Ready(());
        }
        *self.ticker.lock() = Some(cx.waker().clone());
        Poll::Pending
    }

    /// Stops the periodic processing of a tenant's flows if they are idle. [`Self::flows`] resumes it.
    pub(crate) fn deactivate(&self, tenant: TenantKey) {
        let _tenants = self.tenants.write();
        let mut active = self.active.write();
        // A task that holds a reference, besides those of the two maps, may be about to add work.
        let is_unused = |flows: &Arc<Flows>| {
            Arc::strong_count(flows) == 2 && flows.both().iter().all(|flow| Arc::strong_count(flow) == 1)
        };
        if active.get(&tenant).is_some_and(|flows| is_unused(flows) && flows.is_idle()) {
            active.remove(&tenant);
        }
    }

    /// Returns a tenant's flows, if there are any.
    pub(crate) fn existing_flows(&self, tenant: TenantKey) -> Option<Arc<Flows>> {
        self.tenants.read().get(&tenant).cloned()
    }
}

impl fmt::Display for Reliable {
    /// Writes the numbers of stored messages, for diagnosis.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let tenants = self.tenants.read();
        let mut keys: Vec<_> = tenants.keys().copied().collect();
        keys.sort_unstable();
        for (key, flows) in keys.iter().filter_map(|key| Some((key, tenants.get(key)?))) {
            for flow in flows.both() {
                let outgoing = flow.outgoing.lock();
                let incoming = flow.incoming.lock();
                if !outgoing.is_idle() || !incoming.is_idle() {
                    write!(f, "[tenant {} {}: {outgoing} {incoming}]", key.0, flow.class.as_str())?;
                }
            }
        }
        Ok(())
    }
}

/// Acknowledgement that one origin gets once the messages of a batch are in the lanes.
#[derive(Debug)]
pub(crate) struct OwedAck {
    pub(crate) flow: Arc<Flow>,
    pub(crate) tenant: Arc<Tenant>,
    pub(crate) origin: BrokerIndex,
    pub(crate) deliverer: Deliverer,
    /// True if messages have arrived or were delivered since the last acknowledgement.
    pub(crate) is_due: bool,
    /// Incarnation of the origin, if the origin has not learned this broker's incarnation yet.
    pub(crate) unaware_origin: Option<u64>,
}

/// Key of a stored request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct RequestKey {
    /// Code of the class.
    pub(crate) class: u8,
    /// Session of the requester.
    pub(crate) session: u64,
    /// Sequence number among that session's messages.
    pub(crate) seq: u64,
}

/// Broker that was sent a request.
#[derive(Debug)]
pub(crate) struct RequestTarget {
    pub(crate) broker: BrokerIndex,
    /// True if the broker has plain subscribers.
    pub(crate) plain: bool,
    /// Queue groups that the broker serves.
    pub(crate) groups: Groups,
}

/// A request with its targets.
#[derive(Debug)]
pub(crate) struct KeptRequest {
    pub(crate) stored: Arc<StoredMessage>,
    pub(crate) targets: SmallVec<[RequestTarget; 2]>,
    pub(crate) bytes: usize,
}

/// The latest requests of one tenant.
#[derive(Debug, Default)]
pub(crate) struct Requests {
    pub(crate) kept: HashMap<RequestKey, KeptRequest>,
    pub(crate) order: VecDeque<(Time, RequestKey)>,
    pub(crate) bytes: usize,
    /// Memory reserved for the requests in the tenant's account.
    memory: Option<Reserved>,
}

impl Requests {
    /// Reserves memory for the requests plus `more` bytes. Returns false if the tenant has too little free memory.
    pub(crate) fn reserve(&mut self, tenant: &Tenant, more: usize) -> bool {
        let memory = self.memory.get_or_insert_with(|| Reserved::new(Arc::clone(tenant.memory())));
        memory.resize_in_steps(self.bytes + more)
    }

    /// Removes expired requests.
    pub(crate) fn sweep(&mut self, now: Time) {
        self.shrink(REQUESTS_KEPT_MAX, REQUESTS_BYTES_MAX, now);
        if self.order.is_empty() {
            // This also frees the memory that a burst has taken.
            *self = Self::default();
        }
    }

    /// Removes expired requests, and then the oldest requests until at most `max` requests and `bytes_max` bytes
    /// remain.
    pub(crate) fn shrink(&mut self, max: usize, bytes_max: usize, now: Time) {
        while let Some((since, key)) = self.order.front().copied() {
            let is_expired = now >= since.plus_millis(REQUESTS_KEPT_MS);
            if !is_expired && self.order.len() <= max && self.bytes <= bytes_max {
                return;
            }
            self.order.pop_front();
            if let Some(kept) = self.kept.remove(&key) {
                self.bytes -= kept.bytes;
            }
        }
    }
}
