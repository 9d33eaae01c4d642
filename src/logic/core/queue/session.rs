//! The handles through which routing reaches a connected client: its identity, its queue of outgoing frames, and its
//! subscriptions.

use core::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;

use crate::access::identity::{Principal, Role};
use crate::count::Counter;
use crate::limits::SUBSCRIPTION_RESERVED_BYTES;
use crate::mqtt::stored::StoredReceivers;
use crate::name::{Class, ClassSet, Filter, NameForm, QueueGroup, RawFilter, TenantPattern};
use crate::queue::inbox::Inbox;
use crate::queue::meter::Meter;
use crate::queue::notes::{Note, Notes};
use crate::queue::pulls::SessionPulls;
use crate::queue::sched::SessionLanes;
use crate::quota::memory::{Account, ClaimOutcome};

/// Format of the frames for a session.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Dialect {
    /// The native protocol.
    #[default]
    Native,
    /// The NATS text protocol.
    Nats {
        /// True if the client reads header blocks.
        headers: bool,
    },
    /// MQTT. The lanes hold records, which the session's machine turns into packets.
    Mqtt,
}

/// Connected client: its principal and its outgoing queue.
#[derive(Debug)]
pub struct SessionHandle {
    id: u64,
    principal: Arc<Principal>,
    echo: bool,
    dialect: Dialect,
    remote: Mutex<Option<SocketAddr>>,
    /// Principal of the connection that has resumed the session last. Its certificate may be newer than that of
    /// `principal`.
    resumed_by: Mutex<Option<Arc<Principal>>>,
    inbox: Inbox<SessionLanes>,
    /// Account of its tenant, which pays for its subscriptions.
    account: Option<Arc<Account>>,
    /// True if the session waits for capacity to publish.
    is_waiting: AtomicBool,
    /// Set by [`Self::retry`], and cleared by [`Self::take_retry`].
    must_retry: AtomicBool,
    /// Subscriptions that the broker has ended, and that the session has yet to remove.
    ended: Mutex<Vec<Arc<Subscription>>>,
    /// Set after each push to `ended`, so that a poll needs no lock while the list is empty.
    has_ended: AtomicBool,
    notes: Mutex<Notes>,
    /// Set by its first pull or listener.
    pulls: OnceLock<Arc<Mutex<SessionPulls>>>,
    /// Shared with the session's turns, which must not hold the session itself.
    meter: Arc<Meter>,
    is_disconnected: AtomicBool,
    is_parked: AtomicBool,
    /// Discriminant of the smallest [`StoredReceivers`] that include the session.
    receiver_group: AtomicU8,
    is_http: AtomicBool,
    client_id: OnceLock<Box<str>>,
    wants_outage_notices: AtomicBool,
    /// Number of messages for which its lanes had no capacity.
    pub lost: Counter,
}

impl SessionHandle {
    /// Returns a native session with empty lanes. With `echo`, it receives its own messages.
    #[must_use]
    pub fn new(id: u64, principal: Arc<Principal>, echo: bool, inbox: Inbox<SessionLanes>) -> Self {
        Self {
            id,
            principal,
            echo,
            dialect: Dialect::Native,
            remote: Mutex::new(None),
            resumed_by: Mutex::new(None),
            inbox,
            account: None,
            is_waiting: AtomicBool::new(false),
            must_retry: AtomicBool::new(false),
            ended: Mutex::default(),
            has_ended: AtomicBool::new(false),
            notes: Mutex::default(),
            pulls: OnceLock::new(),
            meter: Arc::default(),
            is_disconnected: AtomicBool::new(false),
            is_parked: AtomicBool::new(false),
            receiver_group: AtomicU8::new(StoredReceivers::None as u8),
            is_http: AtomicBool::new(false),
            client_id: OnceLock::new(),
            wants_outage_notices: AtomicBool::new(false),
            lost: Counter::default(),
        }
    }

    /// Sets the format of frames.
    #[must_use]
    pub fn with_dialect(self, dialect: Dialect) -> Self {
        Self { dialect, ..self }
    }

    /// Sets the account that pays for its subscriptions.
    #[must_use]
    pub fn charged_to(self, account: Option<Arc<Account>>) -> Self {
        Self { account, ..self }
    }

    /// Returns the account of its tenant.
    pub fn account(&self) -> Option<&Account> {
        self.account.as_deref()
    }

    /// Sets the client's address.
    #[must_use]
    pub fn connected_from(self, remote: Option<SocketAddr>) -> Self {
        Self { remote: Mutex::new(remote), ..self }
    }

    /// Sets the address of a client that has resumed the session.
    pub fn reconnect_from(&self, remote: Option<SocketAddr>) {
        *self.remote.lock() = remote;
    }

    /// Notes the principal of a connection that has resumed the session.
    pub fn resume_as(&self, principal: &Arc<Principal>) {
        *self.resumed_by.lock() = Some(Arc::clone(principal));
    }

    /// Returns the principal of the latest connection, which has the certificate that the client uses now.
    pub fn latest_principal(&self) -> Arc<Principal> {
        self.resumed_by.lock().clone().unwrap_or_else(|| Arc::clone(&self.principal))
    }

    /// Notes that the session's native frames are translated from and to HTTP.
    pub fn mark_http(&self) {
        self.is_http.store(true, Ordering::Relaxed);
    }

    /// Sets the client id of an MQTT session, once.
    pub fn set_client_id(&self, client_id: &str) {
        self.client_id.get_or_init(|| client_id.into());
    }

    /// Returns the client id of an MQTT session.
    pub fn client_id(&self) -> Option<&str> {
        self.client_id.get().map(|id| &**id)
    }

    /// Notes that the client wants to know of publishes that miss a broker.
    pub fn enable_outage_notices(&self) {
        self.wants_outage_notices.store(true, Ordering::Relaxed);
    }

    /// Returns true after [`Self::enable_outage_notices`].
    pub fn wants_outage_notices(&self) -> bool {
        self.wants_outage_notices.load(Ordering::Relaxed)
    }

    /// Returns the name of the protocol that the client speaks.
    pub fn protocol(&self) -> &'static str {
        match self.dialect {
            Dialect::Native if self.is_http.load(Ordering::Relaxed) => "http",
            Dialect::Native => "native",
            Dialect::Nats { .. } => "nats",
            Dialect::Mqtt => "mqtt",
        }
    }

    /// Returns the client's address, for log lines.
    pub fn remote(&self) -> Option<SocketAddr> {
        *self.remote.lock()
    }

    /// Returns the format of frames.
    pub const fn dialect(&self) -> Dialect {
        self.dialect
    }

    /// Returns the session's number, unique within the node's incarnation.
    pub const fn id(&self) -> u64 {
        self.id
    }

    /// Returns the principal that is connected.
    pub const fn principal(&self) -> &Arc<Principal> {
        &self.principal
    }

    /// Returns true if the session receives its own messages.
    pub const fn echo(&self) -> bool {
        self.echo
    }

    /// Records that a subscription was refused or has reached its maximum. Sessions of other protocols than NATS get a
    /// response instead.
    pub(crate) fn end(&self, sub: Arc<Subscription>) {
        if matches!(self.dialect, Dialect::Nats { .. }) {
            self.ended.lock().push(sub);
            self.has_ended.store(true, Ordering::Release);
        }
    }

    /// Returns the subscriptions that the broker has ended since the last call.
    #[must_use]
    pub fn take_ended(&self) -> Vec<Arc<Subscription>> {
        // The load spares the usual case an atomic write.
        let has_ended = self.has_ended.load(Ordering::Acquire) && self.has_ended.swap(false, Ordering::AcqRel);
        if has_ended { std::mem::take(&mut *self.ended.lock()) } else { Vec::new() }
    }

    /// Leaves a note for the session's machine, and wakes its task.
    pub fn push_note(&self, note: Note) {
        self.notes.lock().push(note);
        self.inbox.wake();
    }

    /// Returns true if [`Self::take_notes`] has any.
    pub fn has_notes(&self) -> bool {
        !self.notes.lock().is_empty()
    }

    /// Returns the notes since the last call, in order.
    #[must_use]
    pub fn take_notes(&self) -> Vec<Note> {
        self.notes.lock().take()
    }

    /// Records that the session waits for capacity to publish. Returns false if it was waiting already.
    pub fn wait(&self) -> bool {
        !self.is_waiting.swap(true, Ordering::AcqRel)
    }

    /// Wakes the session's task to try again, since there may be capacity.
    pub fn retry(&self) {
        self.is_waiting.store(false, Ordering::Release);
        self.must_retry.store(true, Ordering::Release);
        self.inbox.wake();
    }

    /// Returns true if [`Self::retry`] was called since the last call.
    #[must_use]
    pub fn take_retry(&self) -> bool {
        self.must_retry.load(Ordering::Acquire) && self.must_retry.swap(false, Ordering::AcqRel)
    }

    /// Tells the session's task to end the session.
    pub fn disconnect(&self) {
        self.is_disconnected.store(true, Ordering::Release);
        self.retry();
    }

    /// Tells the session's task that [`SessionLanes::is_cut`] has become true, so that it ends the session. A task
    /// whose client does not read notices that within a second.
    pub fn on_cut(&self) {
        self.set_parked(true);
        self.retry();
    }

    /// Returns the number of messages for the client that were dropped or have expired.
    pub fn dropped(&self) -> u64 {
        self.lost.value() + self.meter.expired.value()
    }

    /// Notes whether the session is without a connection, or about to lose it.
    pub fn set_parked(&self, is_parked: bool) {
        self.is_parked.store(is_parked, Ordering::Relaxed);
    }

    /// Returns true while the session has no connection. Queue groups then prefer their other members.
    pub fn is_parked(&self) -> bool {
        self.is_parked.load(Ordering::Relaxed)
    }

    /// Sets the smallest group of receivers that includes an MQTT session, or [`StoredReceivers::None`] if no session
    /// store knows it.
    pub fn set_receiver_group(&self, group: StoredReceivers) {
        self.receiver_group.store(group as u8, Ordering::Release);
    }

    /// Returns true if a session store gives the session the messages for `receivers`.
    #[inline]
    pub fn is_among(&self, receivers: StoredReceivers) -> bool {
        // Each group includes the smaller ones, except `None`.
        (StoredReceivers::Persistent as u8..=receivers as u8).contains(&self.receiver_group.load(Ordering::Acquire))
    }

    /// Returns true after [`Self::disconnect`].
    pub fn is_disconnected(&self) -> bool {
        self.is_disconnected.load(Ordering::Acquire)
    }

    /// Returns the session's counters.
    pub const fn meter(&self) -> &Arc<Meter> {
        &self.meter
    }

    /// Returns the session's pulls. The first call begins to count them, with memory from `account`.
    pub fn open_pulls(&self, account: &Arc<Account>) -> &Arc<Mutex<SessionPulls>> {
        self.pulls.get_or_init(|| Arc::new(Mutex::new(SessionPulls::new(Arc::clone(account)))))
    }

    /// Returns the session's pulls, or `None` if it has never pulled or listened.
    pub fn pulls(&self) -> Option<&Mutex<SessionPulls>> {
        self.pulls.get().map(Arc::as_ref)
    }

    /// Returns the credit that is due to the home, in bytes.
    #[inline]
    pub fn credit(&self) -> Option<u64> {
        let pulls = self.pulls()?;
        let queued_bytes = self.inbox.with(|lanes| lanes.bulk_bytes());
        pulls.lock().due_credit(queued_bytes as u64)
    }

    /// Returns the outgoing queue.
    pub const fn inbox(&self) -> &Inbox<SessionLanes> {
        &self.inbox
    }
}

/// Subscription of a session.
#[derive(Debug)]
pub struct Subscription {
    session: Arc<SessionHandle>,
    sid: u32,
    tag: Box<[u8]>,
    raw: RawFilter,
    classes: ClassSet,
    form: NameForm,
    observer: bool,
    wants_sender: bool,
    /// Present if its memory is reserved.
    reserved: Option<ClaimOutcome>,
    /// Tenants of the filter, unless it is the session's own tenant. This is rare, so they are allocated separately.
    tenants: Option<Box<TenantPattern>>,
    queue: Option<QueueGroup>,
    max: AtomicU64,
    delivered: AtomicU64,
}

impl Subscription {
    /// Returns a subscription without a maximum. An observer joins no queue group.
    #[must_use]
    pub fn new(
        session: Arc<SessionHandle>,
        sid: u32,
        filter: &Filter,
        queue: Option<QueueGroup>,
        observer: bool,
    ) -> Self {
        let is_own = matches!(filter.tenant(), TenantPattern::One(id) if id == session.principal.tenant());
        Self {
            session,
            sid,
            tag: Box::default(),
            raw: filter.raw().clone(),
            classes: filter.classes(),
            form: filter.form(),
            observer,
            wants_sender: filter.wants_sender(),
            reserved: None,
            tenants: if is_own { None } else { Some(Box::new(filter.tenant().clone())) },
            queue: if observer { None } else { queue },
            max: AtomicU64::new(u64::MAX),
            delivered: AtomicU64::new(0),
        }
    }

    /// The session.
    pub const fn session(&self) -> &Arc<SessionHandle> {
        &self.session
    }

    /// Returns the number that the client gave the subscription.
    pub const fn sid(&self) -> u32 {
        self.sid
    }

    /// Returns true if its messages get the header with their [sender](crate::sender).
    pub const fn wants_sender(&self) -> bool {
        self.wants_sender
    }

    /// Sets the text by which the client knows the subscription, if that is not a number.
    #[must_use]
    pub(crate) fn tagged(mut self, tag: Box<[u8]>) -> Self {
        self.tag = tag;
        self
    }

    /// Reserves its memory in the tenant's account until it is dropped. Returns false if the tenant or its client has
    /// reached its limit.
    #[must_use]
    pub(crate) fn reserve(&mut self) -> bool {
        let Some(account) = &self.session.account else { return true };
        let name = self.session.principal.name_hash();
        let bytes = self.held_bytes();
        let Some(claim) = account.claim(name, bytes) else { return false };
        if !account.reserve(bytes) {
            account.unclaim(claim, name, bytes);
            return false;
        }
        self.session.meter.reserve(bytes);
        self.reserved = Some(claim);
        true
    }

    /// Returns its memory in all tables together, in bytes.
    fn held_bytes(&self) -> usize {
        // The id is stored in the session and in the subscription, the filter in the session and in the tables.
        SUBSCRIPTION_RESERVED_BYTES + 2 * (self.raw.as_str().len() + self.tag.len())
    }

    /// Returns the text by which the client knows the subscription; empty if that is a number.
    pub const fn tag(&self) -> &[u8] {
        &self.tag
    }

    /// Returns the filter as the client sent it.
    pub fn filter(&self) -> Filter {
        let tenants = match &self.tenants {
            Some(tenants) => TenantPattern::clone(tenants),
            None => TenantPattern::One(self.session.principal.tenant().clone()),
        };
        Filter::of(tenants, self.classes, self.raw.clone(), self.form)
    }

    /// Returns the filter without tenant and class.
    pub const fn raw(&self) -> &RawFilter {
        &self.raw
    }

    /// Returns the classes of the filter.
    pub const fn classes(&self) -> ClassSet {
        self.classes
    }

    /// The queue group.
    pub const fn queue(&self) -> Option<&QueueGroup> {
        self.queue.as_ref()
    }

    /// Returns the form in which the client expects names.
    pub const fn form(&self) -> NameForm {
        self.form
    }

    /// Returns true if the subscription only observes.
    pub const fn is_observer(&self) -> bool {
        self.observer
    }

    /// Returns true for a subscription of MQTT with QoS 0. It loses messages of reliable classes rather than slow their
    /// publisher.
    #[inline]
    pub fn is_lossy(&self) -> bool {
        // The tag of an MQTT subscription begins with its options, whose two lowest bits are the QoS.
        const QOS_MASK: u8 = 0b11;
        self.tag.first().is_some_and(|options| options & QOS_MASK == 0) && self.session.dialect == Dialect::Mqtt
    }

    /// Returns true if a message of a reliable class waits for capacity in the session's lane.
    #[inline]
    pub fn needs_capacity(&self) -> bool {
        !self.observer && !self.is_lossy()
    }

    /// Returns true if the subscription gets the messages of a push consumer that has its filter as deliver subject.
    pub(crate) fn may_listen(&self) -> bool {
        let is_of_client = self.session.principal.role() != Role::Internal;
        is_of_client && !self.observer && self.classes.contains(Class::Bulk) && self.raw.is_literal()
    }

    /// Ends the subscription after `max` deliveries in total. Returns true if this number was already reached.
    pub fn set_max(&self, max: u64) -> bool {
        self.max.store(max, Ordering::Relaxed);
        self.delivered.load(Ordering::Relaxed) >= max
    }

    /// Returns true if the maximum was reached. The subscription then receives nothing and must not be chosen for its
    /// group.
    pub fn has_reached_max(&self) -> bool {
        self.delivered.load(Ordering::Relaxed) >= self.max.load(Ordering::Relaxed)
    }

    /// Returns the number of messages that it has got.
    pub fn delivered(&self) -> u64 {
        self.delivered.load(Ordering::Relaxed)
    }

    /// Returns true if there is no maximum.
    pub fn is_unlimited(&self) -> bool {
        self.max.load(Ordering::Relaxed) == u64::MAX
    }

    /// Counts `count` deliveries. Returns how many of them are within the maximum, and true if the last possible one is
    /// among them.
    #[must_use]
    pub fn deliver(&self, count: u64) -> (u64, bool) {
        let max = self.max.load(Ordering::Relaxed);
        let before = self.delivered.fetch_add(count, Ordering::Relaxed);
        let taken = max.saturating_sub(before).min(count);
        (taken, taken > 0 && before + taken == max)
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        if let Some((account, claim)) = self.session.account.as_ref().zip(self.reserved) {
            account.unclaim(claim, self.session.principal.name_hash(), self.held_bytes());
            account.release(self.held_bytes());
            self.session.meter.release(self.held_bytes());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A broker may hold a million subscriptions.
    #[test]
    fn a_subscription_is_small() {
        assert!(size_of::<Subscription>() <= 88);
    }
}
