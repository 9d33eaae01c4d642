//! Messages that wait for the home on this broker. A tenant has a queue only while it has such messages.

use std::collections::VecDeque;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use glocal_core::count::Drop as DropReason;
use glocal_core::inbox::{Inbox, Lanes};
use glocal_core::keys::TenantKey;
use glocal_core::limits::{
    HOME_MESSAGE_OVERHEAD_BYTES, HOME_QUEUE_BYTES_MAX, HOME_TAKEN_BYTES_MAX, SLOW_CONSUMER_MS_MAX,
};
use glocal_core::memory::Charge;
use glocal_core::name::Class;
use glocal_core::port::SessionHandle;
use glocal_core::routes::BrokerIndex;
use glocal_core::tenant::Tenant;
use glocal_core::time::Time;
use glocal_wire::control::Undelivered;
use hashbrown::HashMap;

use super::{Address, Caller, token};
use crate::message::Message;
use crate::reliable::Full;

/// Input of the home.
#[derive(Debug)]
pub enum Arrival {
    /// Message of a client.
    Request(Request),
    /// No session has received the answer with this reply subject, which may be empty.
    Undelivered(Address, String),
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
    /// True sender.
    pub caller: Caller,
}

/// Queues of all tenants. Sessions and bridges fill them, and the task of the home takes from them.
#[derive(Debug)]
pub struct Queues(Inbox<Tenants>);

#[derive(Debug, Default)]
struct Tenants {
    queues: HashMap<TenantKey, Queue>,
    /// Tenants whose queues have begun since the home last looked.
    new: Vec<TenantKey>,
}

impl Lanes for Tenants {
    fn is_empty(&self) -> bool {
        self.new.is_empty()
    }
}

#[derive(Debug)]
struct Queue {
    ctrl: Lane,
    bulk: Lane,
    /// Number of the last arrival.
    newest: u64,
    charge: Charge,
    /// Time since which a lane is full and the home has taken nothing.
    full_since: Option<Time>,
    /// Sessions that wait for room.
    waiters: Vec<Arc<SessionHandle>>,
}

#[derive(Debug, Default)]
struct Lane {
    /// Arrivals, each with its number and its size in bytes.
    arrivals: VecDeque<(u64, usize, Arrival)>,
    bytes: usize,
}

impl Default for Queues {
    fn default() -> Self {
        Self(Inbox::new(Tenants::default()))
    }
}

impl Queues {
    /// Returns the tenants that have arrivals now and had none before. Call [`Self::take`] for each until nothing is left.
    pub fn poll_tenants(&self, cx: &Context<'_>) -> Poll<Vec<TenantKey>> {
        self.0.poll_drain(cx, |tenants| Some(std::mem::take(&mut tenants.new))).map(Option::unwrap_or_default)
    }

    /// Takes about [`HOME_TAKEN_BYTES_MAX`] of each class, in the order of their arrival. Also returns true if more is left.
    pub fn take(&self, tenant: TenantKey) -> (impl Iterator<Item = Arrival> + use<>, bool) {
        let (mut taken, mut waiters) = (Vec::new(), Vec::new());
        let is_left = self.0.with(|tenants| {
            let Some(queue) = tenants.queues.get_mut(&tenant) else { return false };
            for lane in [&mut queue.ctrl, &mut queue.bulk] {
                let rest = lane.bytes.saturating_sub(HOME_TAKEN_BYTES_MAX);
                while lane.bytes > rest
                    && let Some((number, bytes, arrival)) = lane.arrivals.pop_front()
                {
                    lane.bytes -= bytes;
                    taken.push((number, arrival));
                }
            }
            (waiters, queue.full_since) = (std::mem::take(&mut queue.waiters), None);
            let left = queue.ctrl.bytes + queue.bulk.bytes;
            queue.charge.set_held(left);
            if left == 0 {
                tenants.queues.remove(&tenant);
            }
            left > 0
        });
        waiters.iter().for_each(|port| port.retry());
        taken.sort_by_key(|(number, _)| *number);
        (taken.into_iter().map(|(_, arrival)| arrival), is_left)
    }

    /// Queues a message. Without room, `waiter` is woken when there may be some.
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
        let (subject, origin, token) =
            (destination.raw().as_str(), sender.origin(), token(sender.info.session, incarnation));
        let request = || {
            let inbox = std::str::from_utf8(reply).ok().filter(|reply| !reply.is_empty());
            Arrival::Request(Request {
                subject: subject.into(),
                headers: Bytes::copy_from_slice(headers),
                payload: Bytes::copy_from_slice(payload),
                reply: inbox.map(|inbox| Address { inbox: inbox.into(), origin, token }),
                caller: Caller { sender: Arc::clone(sender), tenant: Arc::clone(tenant) },
            })
        };
        let bytes = subject.len() + reply.len() + headers.len() + payload.len();
        self.add(tenant, (destination.class(), bytes), waiter, now, request)
    }

    /// Queues the report of another broker. Without room it is dropped, and the lease expires.
    pub(crate) fn push_undelivered(&self, tenant: &Tenant, origin: BrokerIndex, body: Undelivered, now: Time) {
        let Undelivered { token, inbox, reply } = body;
        let bytes = inbox.len() + reply.len();
        let report = || Arrival::Undelivered(Address { inbox: inbox.into(), origin, token }, reply);
        let _ = self.add(tenant, (Class::Ctrl, bytes), None, now, report);
    }

    fn add(
        &self,
        tenant: &Tenant,
        (class, bytes): (Class, usize),
        waiter: Option<&Arc<SessionHandle>>,
        now: Time,
        make: impl FnOnce() -> Arrival,
    ) -> Result<(), Full> {
        let (key, bytes) = (tenant.key().own(), bytes + HOME_MESSAGE_OVERHEAD_BYTES);
        let added = self.0.push_batch(|Tenants { queues, new }| {
            let queue = queues.entry(key).or_insert_with(|| {
                new.push(key);
                let (ctrl, bulk, charge) = (Lane::default(), Lane::default(), Charge::new(Arc::clone(tenant.memory())));
                Queue { ctrl, bulk, newest: 0, charge, full_since: None, waiters: Vec::new() }
            });
            let lane = if class == Class::Bulk { &mut queue.bulk } else { &mut queue.ctrl };
            if lane.bytes == 0 || lane.bytes + bytes <= HOME_QUEUE_BYTES_MAX.min(tenant.memory().room()) {
                queue.newest += 1;
                lane.bytes += bytes;
                lane.arrivals.push_back((queue.newest, bytes, make()));
                queue.charge.set_held(queue.ctrl.bytes + queue.bulk.bytes);
            } else if now < queue.full_since.get_or_insert(now).plus_millis(SLOW_CONSUMER_MS_MAX) {
                queue.waiters.extend(waiter.filter(|port| port.wait()).cloned());
                return Err(Full);
            } else {
                // A home that takes nothing must not stop the other subscribers.
                tenant.counters().class(class).dropped(DropReason::Congested, 1);
            }
            Ok(())
        });
        added.unwrap_or(Ok(()))
    }
}
