//! Tracks *listeners*: the client sessions that subscribe to the deliver subject of a JetStream push consumer.
//!
//! The home announces each deliver subject. When a session subscribes to exactly this subject, its broker sends
//! `$JS.FC.LISTEN`, refreshes it periodically, and sends `$JS.FC.LEAVE` at the end. The listener is *bound* to each
//! consumer with its subject and queue group, where it acts as a pull that never expires.
//!
//! Listeners are tracked separately from consumers. A listener can therefore be bound immediately to a new consumer
//! with its subject, and bound again after a failed commit.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use glocal_core::jetstream::{ApiError, StatusLine};
use glocal_core::limits::TENANT_LISTENERS_MAX;
use glocal_core::mesh::routes::BrokerIndex;
use glocal_core::time::Time;

use super::host::{Consumers, Parts};
use super::pull::{Pull, Pulls, window_bytes};
use crate::config::ConsumerConfig;
use crate::keeper::{Address, Answer, ConsumerId, Operation, Owner, Permissions};
use crate::limits::{LISTENER_SILENT_MS_MAX, PLAIN_LISTENERS_MAX, SUBJECT_CONSUMERS_MAX, TENANT_PULLS_MAX};

/// Identity of a listener. The listeners of one consumer are adjacent in the sort order.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct ListenerKey {
    subject: Arc<str>,
    /// Queue group, or empty.
    group: Arc<str>,
    origin: BrokerIndex,
    token: u64,
}

impl ListenerKey {
    fn new(to: &Address, group: &str) -> Self {
        Self { subject: Arc::clone(&to.inbox), group: group.into(), origin: to.origin, token: to.token }
    }

    /// Parses the key from a notice that a session's broker has sent.
    fn of(operation: &Operation) -> Option<Self> {
        Some(Self::new(operation.reply.as_ref()?, std::str::from_utf8(&operation.payload).ok()?))
    }

    fn address(&self) -> Address {
        Address { inbox: Arc::clone(&self.subject), origin: self.origin, token: self.token }
    }
}

struct Listener {
    permissions: Arc<dyn Permissions>,
    window_bytes: Option<u64>,
    /// Time at which the listener expires, unless its broker refreshes the notice.
    ends_at: Time,
    /// False if a consumer has refused the listener. The next notice tries again.
    is_bound: bool,
    /// True if the client has been sent the status for a missing permission.
    was_denial_sent: bool,
}

impl fmt::Debug for Listener {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "listener until {:?}", self.ends_at)
    }
}

/// Listeners and deliver subjects of a tenant.
#[derive(Debug, Default)]
pub(in crate::keeper) struct Listeners {
    all: BTreeMap<ListenerKey, Listener>,
    /// Push consumers by deliver subject.
    consumers: BTreeMap<Arc<str>, Vec<ConsumerId>>,
    /// Subjects that may have gained their first consumer or lost their last one, and are not announced yet.
    changed: BTreeSet<Arc<str>>,
}

impl Listeners {
    pub(in crate::keeper) fn len(&self) -> usize {
        self.all.len()
    }

    /// Returns true if an address belongs to a deliver subject. Push clients would mistake a status there for a
    /// message.
    pub(in crate::keeper) fn has_subject(&self, to: &Address) -> bool {
        self.consumers.contains_key(&to.inbox) || self.changed.contains(&to.inbox)
    }

    /// Clears the index of consumers, before the keeper reloads them.
    pub(in crate::keeper) fn forget_consumers(&mut self) {
        self.changed.extend(std::mem::take(&mut self.consumers).into_keys());
    }

    /// Removes the listeners whose sessions have closed. The caller must remove their pulls.
    pub(in crate::keeper) fn forget(&mut self, is_gone: impl Fn(&Address) -> bool) {
        self.all.retain(|key, _| !is_gone(&key.address()));
    }

    fn consumers_of(&self, subject: &str) -> Vec<ConsumerId> {
        self.consumers.get(subject).cloned().unwrap_or_default()
    }

    /// Returns the listeners with the subject and the group of a consumer.
    fn matching(&self, config: &ConsumerConfig) -> Vec<ListenerKey> {
        let subject = config.deliver_subject.as_str().into();
        let first =
            ListenerKey { subject, group: config.deliver_group.as_str().into(), origin: BrokerIndex(0), token: 0 };
        let keys = self.all.range(&first..).map(|(key, _)| key);
        keys.take_while(|key| key.subject == first.subject && key.group == first.group).cloned().collect()
    }

    /// Checks that one more consumer may have the deliver subject of a configuration.
    pub(in crate::keeper) fn check_deliver_subject(&self, config: &ConsumerConfig) -> Result<(), ApiError> {
        let others = self.consumers.get(config.deliver_subject.as_str()).map_or(0, Vec::len);
        if others < SUBJECT_CONSUMERS_MAX { Ok(()) } else { Err(ApiError::too_many_consumers()) }
    }
}

impl Consumers<'_> {
    /// Returns the subjects that the home must announce (true) or withdraw (false) since the last call.
    pub(super) fn take_deliver_subjects(&mut self) -> Vec<(Arc<str>, bool)> {
        // Before the consumers are read, all subjects would seem unused.
        if !self.is_open() {
            return Vec::new();
        }
        let Listeners { consumers, changed, .. } = self.listeners_mut();
        std::mem::take(changed)
            .into_iter()
            .map(|subject| (Arc::clone(&subject), consumers.contains_key(&subject)))
            .collect()
    }

    /// Handles `$JS.FC.LISTEN`.
    pub(super) fn listen(&mut self, operation: &Operation) {
        let Some(key) = ListenerKey::of(operation) else { return };
        if self.listeners().len() >= TENANT_LISTENERS_MAX && !self.listeners().all.contains_key(&key) {
            self.count_refused_request();
            return;
        }
        let ends_at = self.now().plus_millis(LISTENER_SILENT_MS_MAX);
        let window_bytes = window_bytes(operation);
        let permissions = Arc::clone(&operation.permissions);
        let new = Listener { permissions, window_bytes, ends_at, is_bound: false, was_denial_sent: false };
        let Parts { agenda, listeners, .. } = self.parts();
        let listener = listeners.all.entry(key.clone()).or_insert(new);
        listener.ends_at = ends_at;
        agenda.wake(Owner::Tenant, ends_at);
        if listener.is_bound && listener.window_bytes == window_bytes {
            return;
        }

        listener.is_bound = true;
        listener.window_bytes = window_bytes;
        let to = key.address();
        for id in self.listeners().consumers_of(&key.subject) {
            let Some(pulls) = self.pulls_for(id, &key) else { continue };
            match pulls.queue.iter_mut().find(|pull| pull.to == to) {
                Some(pull) => pull.window_bytes = window_bytes,
                None => self.bind(id, &key),
            }
        }
    }

    /// Handles `$JS.FC.LEAVE`.
    pub(super) fn leave(&mut self, operation: &Operation) {
        if let Some(key) = ListenerKey::of(operation) {
            self.remove_listener(&key);
        }
    }

    /// Expires the listeners whose brokers have stopped refreshing them. Returns the time of the next call.
    pub(in crate::keeper) fn forget_silent_listeners(&mut self) -> Option<Time> {
        // A notice that has arrived in time may still be in the queue.
        let now = self.undecided_since().unwrap_or(self.now());
        let Parts { cache, listeners, flow, .. } = self.parts();
        cache.visit(listeners.len());
        for (key, _) in listeners.all.iter().filter(|(_, listener)| listener.ends_at <= now) {
            flow.mark_gone(key.address());
        }
        listeners.all.values().map(|listener| listener.ends_at).min()
    }

    fn remove_listener(&mut self, key: &ListenerKey) {
        if self.listeners_mut().all.remove(key).is_none() {
            return;
        }
        let to = key.address();
        for id in self.listeners().consumers_of(&key.subject) {
            let Some(pulls) = self.pulls_for(id, key) else { continue };
            let Some(index) = pulls.queue.iter().position(|pull| pull.to == to) else { continue };
            pulls.queue.remove(index);
            self.note_listeners_changed(id);
        }
    }

    /// Returns a consumer's bound listeners, if its queue group matches that of `key`. Charges the cost of searching
    /// them.
    fn pulls_for(&mut self, id: ConsumerId, key: &ListenerKey) -> Option<&mut Pulls> {
        let Parts { catalog, cache, .. } = self.parts();
        let consumer = catalog.consumer_mut(id).ok()?;
        cache.visit(1 + consumer.pulls.queue.len());
        if consumer.row.config.deliver_group == *key.group { Some(&mut consumer.pulls) } else { None }
    }

    /// Binds a listener to a consumer to which it is not bound yet, if the limits allow it and the listener may read
    /// all the consumer's messages.
    fn bind(&mut self, id: ConsumerId, key: &ListenerKey) {
        let now = self.now();
        let Some(listener) = self.listeners().all.get(key) else { return };
        let pull = Pull::for_listener(key.address(), Arc::clone(&listener.permissions), listener.window_bytes);
        let Ok(consumer) = self.catalog().consumer(id) else { return };
        let bound = consumer.pulls.queue.len();
        let is_at_limit = self.catalog().pulls >= TENANT_PULLS_MAX || !self.has_memory();
        // As with pulls, each consumer may have one listener even if the tenant is at its limit.
        if (is_at_limit && bound > 0) || (key.group.is_empty() && bound >= PLAIN_LISTENERS_MAX) {
            self.count_refused_request();
            return self.note_refused(key, None);
        }
        if self.check_permissions(id, &*pull.permissions).is_err() {
            return self.note_refused(key, Some(Answer::status(key.address(), StatusLine::PermissionDenied.line())));
        }

        let Ok(consumer) = self.catalog_mut().consumer_mut(id) else { return };
        if bound == 0 {
            // Reset flow control, because requests that were sent to earlier listeners will get no response.
            consumer.pulls = Pulls::default();
            consumer.pulls.signals.note_activity(&consumer.row.config, now);
        }
        consumer.pulls.queue.push_back(pull);
        self.note_listeners_changed(id);
    }

    /// Records that the listeners of a consumer have changed.
    fn note_listeners_changed(&mut self, id: ConsumerId) {
        let now = self.now();
        if let Ok(consumer) = self.catalog_mut().consumer_mut(id) {
            consumer.used_at = now;
        }
        self.catalog_mut().recount(id);
        self.wake(Owner::Consumer(id), now);
    }

    /// Records that a consumer has refused a listener. If a permission is missing, the client gets `denial` once.
    fn note_refused(&mut self, key: &ListenerKey, denial: Option<Answer>) {
        let Some(listener) = self.listeners_mut().all.get_mut(key) else { return };
        listener.is_bound = false;
        if !listener.was_denial_sent
            && let Some(denial) = denial
        {
            listener.was_denial_sent = true;
            self.send(denial);
        }
    }

    /// Records that the caller has removed a listener's pull from a consumer, because its next delivery failed.
    pub(super) fn note_unbound(&mut self, id: ConsumerId, pull: &Pull, denial: Option<Answer>) {
        let Ok(consumer) = self.catalog().consumer(id) else { return };
        let key = ListenerKey::new(&pull.to, &consumer.row.config.deliver_group);
        self.note_refused(&key, denial);
    }

    /// Announces the deliver subject of a consumer that has no listeners yet, and binds the known listeners. Ignores a
    /// pull consumer.
    pub(in crate::keeper) fn open_push(&mut self, id: ConsumerId) {
        let is_closed = self.catalog().stream(id.stream).is_ok_and(|stream| stream.row.is_closed());
        if is_closed {
            return;
        }
        let Some(config) = self.push_config(id) else { return };
        let subject: Arc<str> = config.deliver_subject.as_str().into();
        let known = self.listeners().matching(config);
        self.listeners_mut().consumers.entry(Arc::clone(&subject)).or_default().push(id);
        self.listeners_mut().changed.insert(subject);
        self.visit(known.len());
        for key in known {
            self.bind(id, &key);
        }
    }

    /// Unbinds all listeners of a consumer without a status, and withdraws its deliver subject. Ignores a pull
    /// consumer.
    pub(in crate::keeper) fn close_push(&mut self, id: ConsumerId) {
        let Some(config) = self.push_config(id) else { return };
        let subject: Arc<str> = config.deliver_subject.as_str().into();
        if let Some(consumers) = self.listeners_mut().consumers.get_mut(&subject) {
            consumers.retain(|other| *other != id);
            if consumers.is_empty() {
                self.listeners_mut().consumers.remove(&subject);
            }
        }
        self.listeners_mut().changed.insert(subject);
        if let Ok(consumer) = self.catalog_mut().consumer_mut(id) {
            consumer.pulls = Pulls::default();
        }
        self.note_listeners_changed(id);
    }

    /// Returns the configuration of a consumer, if it is a push consumer.
    pub(super) fn push_config(&self, id: ConsumerId) -> Option<&ConsumerConfig> {
        let config = &self.catalog().consumer(id).ok()?.row.config;
        if config.is_push() { Some(config) } else { None }
    }

    /// Returns true if the session of an address listens to a consumer.
    pub(in crate::keeper) fn is_listening(&self, id: ConsumerId, session: &Address) -> bool {
        let Some(config) = self.push_config(id) else { return false };
        let to = Address { inbox: config.deliver_subject.as_str().into(), ..*session };
        self.listeners().all.contains_key(&ListenerKey::new(&to, &config.deliver_group))
    }
}
