//! Queues the messages that the broker itself publishes in a tenant: *advisories* (event notifications) about sessions
//! and streams, and the messages that streams republish.
//!
//! Advisories about sessions have the subject `T.<tenant>.ctrl.advisory.<event>[.<region>.<agent>]`.
//!
//! One such message can have as many copies as the tenant has subscriptions. So its author only queues it. An
//! [`AdvisoryPublisher`] publishes the queue in order and in the tenant's own turns, as a client would: through the
//! same policy and routing, with pauses in the middle of a large fan-out, and with backpressure. The queues are charged
//! to the tenant's memory.
//!
//! - Advisories about sessions are limited in rate and memory. The next advisory reports how many were omitted.
//! - The queue of the streams accepts every message. The home limits its size by pausing the tenant's streams while
//!   [`Advisor::unsent_bytes`] is large.

use std::collections::VecDeque;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use glocal_core::access::identity::Principal;
use glocal_core::keys::TenantKey;
use glocal_core::name::{Class, Label};
use glocal_core::queue::inbox::{Inbox, Lanes};
use glocal_core::quota::memory::{Charge, Trim as _};
use glocal_core::quota::rate::LineLimit;
use glocal_core::tenant::Tenant;
use glocal_core::time::Time;
use hashbrown::HashMap;

use crate::limits::{ADVISORIES_PER_SECOND, SESSION_ADVISORIES_BYTES_MAX};
use crate::session::client::Effects;
use crate::session::event::Event;
use crate::shared::Shared;

mod publisher;

pub use publisher::AdvisoryPublisher;
use publisher::Queued;

/// Queues of all tenants.
#[derive(Debug)]
pub struct Advisor {
    shared: Arc<Shared>,
    queues: Inbox<Queues>,
}

/// Result of a turn of an [`AdvisoryPublisher`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Next {
    /// Work is left for another turn.
    Turn,
    /// A receiver's queue is full. The next turn is due at this time, or when the publisher's session is woken.
    Wait(Time),
    /// The queue is empty. The caller must pass the publisher to [`Advisor::park`].
    Rest,
}

/// Kind of a queue. The queues are separate, so that a flood of republished messages delays no advisory about a
/// session.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum QueueKind {
    Sessions,
    Streams,
}

#[derive(Debug, Default)]
struct Queues {
    all: HashMap<(TenantKey, QueueKind), Box<Queue>>,
    /// Publishers that have received messages since the last poll.
    woken: Vec<AdvisoryPublisher>,
}

impl Lanes for Queues {
    fn is_empty(&self) -> bool {
        self.woken.is_empty()
    }
}

#[derive(Debug)]
struct Queue {
    messages: VecDeque<Queued>,
    /// Size of the queued messages and of the publisher's current message, in bytes.
    bytes: usize,
    charge: Charge,
    /// The idle publisher; `None` while the publisher is running.
    publisher: Option<AdvisoryPublisher>,
    /// Rate limiter for advisories about sessions.
    limiter: LineLimit,
    /// Number of advisories about sessions that were omitted because the queue was full, since the last queued one.
    unqueued: u64,
}

impl Queue {
    /// Admits one advisory about a session, and returns the number of advisories omitted before it. Returns `None` if
    /// this advisory must be omitted, too.
    fn admit(&mut self, now: Time) -> Option<u64> {
        if self.bytes >= SESSION_ADVISORIES_BYTES_MAX {
            self.unqueued += 1;
            return None;
        }
        if !self.limiter.allow(now) {
            return None;
        }
        Some(self.limiter.take_omitted() + std::mem::take(&mut self.unqueued))
    }

    fn set_bytes(&mut self, bytes: usize) {
        self.bytes = bytes;
        self.charge.set_held(bytes);
    }
}

impl Advisor {
    /// Returns an advisor that has not sent anything yet.
    #[must_use]
    pub fn new(shared: Arc<Shared>) -> Self {
        Self { shared, queues: Inbox::new(Queues::default()) }
    }

    /// Queues an advisory about a session for the tenant of `principal`, unless the tenant has no subscribers.
    pub fn report(&self, principal: &Principal, session: u64, event: &Event, now: Time) {
        let Some(tenant) = self.shared.tenant(principal.tenant().as_str()) else { return };
        let table = tenant.table();
        if table.filters() == 0 && table.unsynced().is_empty() {
            return;
        }
        drop(table);
        let admitted = self.queues.with(|queues| self.queue(queues, &tenant, QueueKind::Sessions, now).admit(now));
        let Some(omitted) = admitted else { return };
        let payload = payload(&self.shared, principal, session, event, omitted).to_string().into();
        let advisory = Queued { name: name(principal, event), class: Class::Ctrl, headers: Bytes::new(), payload };
        self.push(&tenant, QueueKind::Sessions, advisory, now);
    }

    /// Queues an advisory of a tenant's home.
    pub fn publish(&self, tenant: &Arc<Tenant>, name: String, payload: Bytes, now: Time) {
        self.push(tenant, QueueKind::Streams, Queued { name, class: Class::Ctrl, headers: Bytes::new(), payload }, now);
    }

    /// Queues a message that a stream has stored, for the class `bulk`.
    pub fn republish(&self, tenant: &Arc<Tenant>, name: &str, headers: Bytes, payload: Bytes, now: Time) {
        // The subject is qualified, because a raw name could be mistaken for one that tenants share.
        let name = format!("T.{}.bulk.{name}", tenant.id());
        self.push(tenant, QueueKind::Streams, Queued { name, class: Class::Bulk, headers, payload }, now);
    }

    /// Returns the size of the messages of a tenant's streams that are not published yet, in bytes.
    #[must_use]
    pub fn unsent_bytes(&self, tenant: TenantKey) -> usize {
        self.queues.with(|queues| queues.all.get(&(tenant, QueueKind::Streams)).map_or(0, |queue| queue.bytes))
    }

    /// Waits for publishers that have received messages. The caller must give each of them [turns](Self::turn).
    pub fn poll_woken(&self, cx: &Context<'_>) -> Poll<Vec<AdvisoryPublisher>> {
        self.queues.poll_drain(cx, |queues| Some(std::mem::take(&mut queues.woken))).map(Option::unwrap_or_default)
    }

    /// Publishes messages for one turn. The caller must flush `effects`, and apply their commands.
    pub fn turn(&self, publisher: &mut AdvisoryPublisher, now: Time, effects: &mut Effects) -> Next {
        effects.begin(0);
        let next = publisher.deferred_result.take().unwrap_or_else(|| self.publish_queue(publisher, now, effects));
        // A waiting or idle publisher must not keep an uncharged list of subscribers, so it first needs turns to free
        // the list.
        if publisher.client.settle(&mut effects.batch.work) {
            publisher.deferred_result = Some(next);
            return Next::Turn;
        }
        next
    }

    /// Parks a publisher whose queue was empty. It is woken again at once if a message has arrived since its last turn.
    pub fn park(&self, publisher: AdvisoryPublisher) {
        self.queues.push_batch(|queues| match queues.all.get_mut(&(publisher.tenant().key(), publisher.kind)) {
            Some(queue) if queue.messages.is_empty() => queue.publisher = Some(publisher),
            _ => queues.woken.push(publisher),
        });
    }

    fn push(&self, tenant: &Arc<Tenant>, kind: QueueKind, message: Queued, now: Time) {
        self.queues.push_batch(|queues| {
            let queue = self.queue(queues, tenant, kind, now);
            queue.set_bytes(queue.bytes + message.bytes());
            queue.messages.push_back(message);
            let parked = queue.publisher.take();
            queues.woken.extend(parked);
        });
    }

    /// Returns a tenant's queue, which is created at its first use.
    fn queue<'q>(&self, queues: &'q mut Queues, tenant: &Arc<Tenant>, kind: QueueKind, now: Time) -> &'q mut Queue {
        queues.all.entry((tenant.key(), kind)).or_insert_with(|| {
            Box::new(Queue {
                messages: VecDeque::new(),
                bytes: 0,
                charge: Charge::new(Arc::clone(tenant.memory())),
                publisher: Some(AdvisoryPublisher::open(&self.shared, tenant, kind, now)),
                limiter: LineLimit::new(ADVISORIES_PER_SECOND),
                unqueued: 0,
            })
        })
    }

    fn publish_queue(&self, publisher: &mut AdvisoryPublisher, now: Time, effects: &mut Effects) -> Next {
        let mut next = publisher.current.take().or_else(|| self.take(publisher, 0));
        while let Some(message) = next {
            let published =
                if effects.ends_turn() { Err(Next::Turn) } else { publisher.try_publish(&message, now, effects) };
            if let Err(pause) = published {
                publisher.current = Some(message);
                return pause;
            }
            next = self.take(publisher, message.bytes());
        }
        Next::Rest
    }

    /// Frees the charge for a publisher's last message, and takes its next one.
    fn take(&self, publisher: &AdvisoryPublisher, published_bytes: usize) -> Option<Queued> {
        self.queues.with(|queues| {
            let queue = queues.all.get_mut(&(publisher.tenant().key(), publisher.kind))?;
            queue.set_bytes(queue.bytes - published_bytes);
            queue.messages.trim();
            queue.messages.pop_front()
        })
    }
}

fn name(principal: &Principal, event: &Event) -> String {
    let head = format!("T.{}.ctrl.advisory.{}", principal.tenant(), event.token());
    match principal.named() {
        Some((region, agent)) => format!("{head}.{region}.{agent}"),
        None => head,
    }
}

fn payload(shared: &Shared, principal: &Principal, session: u64, event: &Event, omitted: u64) -> serde_json::Value {
    let mut body = serde_json::json!({
        "event": event.token(),
        "node": shared.node.to_string(),
        "session": session,
        "region": principal.region().map(Label::as_str),
        "agent": principal.agent().map(Label::as_str),
        "uid": principal.uid(),
    });
    let more = match event {
        Event::Connect => serde_json::json!({}),
        Event::Disconnect { reason } => serde_json::json!({ "reason": reason }),
        Event::Denied { access, subject, code } => {
            serde_json::json!({ "access": access, "subject": subject, "code": code })
        }
        Event::SlowConsumer { dropped } => serde_json::json!({ "dropped": dropped }),
    };
    if let (Some(body), serde_json::Value::Object(more)) = (body.as_object_mut(), more) {
        body.extend(more);
        if omitted > 0 {
            body.insert("left_out".to_owned(), omitted.into());
        }
    }
    body
}

#[cfg(test)]
mod tests;
