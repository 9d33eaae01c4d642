//! Buffers the `bulk` messages of sessions that find a slow target's window full.
//!
//! A TCP connection delivers its bytes in order. If a session stopped reading at the full window, a later `ctrl`
//! message would wait for the whole transfer. The broker therefore accepts a limited amount beyond the window, and
//! defers forwarding it to other brokers.
//!
//! A deferred message has no sequence number yet. Each session's queue waits for the window in turn, as the session
//! itself would, so a long queue delays no other publisher. A session's later messages for the same brokers stay behind
//! its queue.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use glocal_core::delivery::reliable::outgoing::{MessageTarget, Receipt};
use glocal_core::mesh::routes::BrokerIndex;
use glocal_core::queue::session::SessionHandle;

use super::StoredMessage;

/// Limit on one client's deferred messages, in bytes. At this limit, the client's sessions wait.
pub(crate) const CLIENT_BYTES_MAX: usize = 2 * 1024 * 1024;
/// Maximum number of queues of a tenant. It limits the search in each publish. Further sessions wait for the window.
const QUEUES_MAX: usize = 64;

/// Message that waits for the windows of its targets.
#[derive(Debug)]
pub(crate) struct DeferredMessage {
    pub(crate) stored: StoredMessage,
    pub(crate) bytes: usize,
    pub(crate) wanted: Vec<MessageTarget>,
    /// Receipt that is retained for the message.
    pub(crate) receipt: Receipt,
}

/// Deferred messages of one session.
#[derive(Debug)]
pub(crate) struct Queue {
    session: Arc<SessionHandle>,
    /// Hash of the client's identity.
    client: u64,
    /// Targets of all messages since the queue was opened.
    targets: BTreeSet<BrokerIndex>,
    messages: VecDeque<DeferredMessage>,
    bytes: usize,
    /// Largest size so far. The session keeps this capacity, so it can proceed whenever its own queue drains.
    capacity_bytes: usize,
    /// True between [`Deferred::reserve`] and [`Self::push`].
    is_expecting: bool,
}

impl Queue {
    /// Returns the session number that identifies this queue among the publishers that wait for a window.
    pub(crate) fn publisher(&self) -> u64 {
        self.session.id()
    }

    pub(crate) fn targets(&self) -> impl Iterator<Item = BrokerIndex> {
        self.targets.iter().copied()
    }

    pub(crate) fn push(&mut self, message: DeferredMessage) {
        self.is_expecting = false;
        self.bytes += message.bytes;
        self.messages.push_back(message);
    }

    /// Removes the first message if `may_leave` returns true for it.
    pub(crate) fn pop_if(&mut self, may_leave: impl FnOnce(&DeferredMessage) -> bool) -> Option<DeferredMessage> {
        if !may_leave(self.messages.front()?) {
            return None;
        }
        let message = self.messages.pop_front()?;
        self.bytes -= message.bytes;
        Some(message)
    }

    fn is_closed(&self) -> bool {
        self.session.inbox().is_closed()
    }
}

/// The queues of one flow.
#[derive(Debug, Default)]
pub(crate) struct Deferred {
    queues: VecDeque<Queue>,
}

impl Deferred {
    pub(crate) fn is_empty(&self) -> bool {
        self.queues.is_empty()
    }

    /// Returns the target of each deferred copy, except those for observers and lossy subscribers.
    pub(crate) fn awaited(&self) -> impl Iterator<Item = BrokerIndex> {
        let copies = self.queues.iter().flat_map(|queue| &queue.messages).flat_map(|message| &message.wanted);
        copies.filter(|copy| copy.counts_for_receipt).map(|copy| copy.broker)
    }

    /// Returns the queue behind which a session's message for `brokers` must stay. A new session takes over such a
    /// queue from a closed session of its client, so that a reconnect keeps the order.
    pub(crate) fn ahead_of(
        &mut self,
        session: &Arc<SessionHandle>,
        brokers: impl Iterator<Item = BrokerIndex> + Clone,
    ) -> Option<&Queue> {
        let overlaps = |queue: &Queue| brokers.clone().any(|broker| queue.targets.contains(&broker));
        let is_abandoned = |queue: &Queue| queue.is_closed() && queue.client == session.principal().owner_hash();
        let inherited = || self.queues.iter().position(|queue| overlaps(queue) && is_abandoned(queue));
        let at = self.position(session).or_else(inherited)?;
        let queue = self.queues.get_mut(at)?;
        queue.session = Arc::clone(session);
        // The previous message may not have used its place, if all its copies were speculative.
        queue.is_expecting = false;
        if overlaps(queue) { Some(queue) } else { None }
    }

    /// Reserves capacity for a session's next message. Returns false if the client's limit or `tenant_bytes_max` is
    /// reached.
    pub(crate) fn reserve(
        &mut self,
        session: &Arc<SessionHandle>,
        brokers: impl Iterator<Item = BrokerIndex>,
        bytes: usize,
        tenant_bytes_max: usize,
    ) -> bool {
        let client = session.principal().owner_hash();
        let of_client = self.queues.iter().filter(|queue| queue.client == client);
        // One client may use about half of the queues that other clients do not use.
        let may_open = of_client.clone().count() < QUEUES_MAX - self.queues.len();
        let client_bytes: usize = of_client.map(|queue| queue.capacity_bytes).sum();
        let tenant_bytes: usize = self.queues.iter().map(|queue| queue.capacity_bytes).sum();
        let may_grow = client_bytes < CLIENT_BYTES_MAX && tenant_bytes + bytes <= tenant_bytes_max;
        if may_grow && may_open && self.position(session).is_none() {
            self.queues.push_back(Queue {
                session: Arc::clone(session),
                client,
                targets: BTreeSet::new(),
                messages: VecDeque::new(),
                bytes: 0,
                capacity_bytes: 0,
                is_expecting: false,
            });
        }

        let Some(queue) = self.position(session).and_then(|at| self.queues.get_mut(at)) else { return false };
        if !may_grow && queue.bytes + bytes > queue.capacity_bytes {
            return false;
        }
        queue.capacity_bytes = queue.capacity_bytes.max(queue.bytes + bytes);
        queue.targets.extend(brokers);
        queue.is_expecting = true;
        true
    }

    /// Returns the queue in which a session has reserved a place.
    pub(crate) fn reserved_by(&mut self, session: &SessionHandle) -> Option<&mut Queue> {
        let at = self.position(session)?;
        self.queues.get_mut(at).filter(|queue| queue.is_expecting)
    }

    /// Removes the finished queues, and returns the others.
    pub(crate) fn open_queues(&mut self) -> impl Iterator<Item = &mut Queue> {
        self.queues.retain(|queue| !queue.messages.is_empty() || (queue.is_expecting && !queue.is_closed()));
        self.queues.iter_mut()
    }

    fn position(&self, session: &SessionHandle) -> Option<usize> {
        self.queues.iter().position(|queue| queue.session.id() == session.id())
    }
}
