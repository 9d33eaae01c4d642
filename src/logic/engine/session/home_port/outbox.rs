//! Holds a store's responses for one broker and lane while the send window is full, and shares that window fairly.
//!
//! The mesh delivers in order, so a download of megabytes would hold up each job and heartbeat behind it. An outbox
//! therefore has a queue for each [`Receiver`], and serves these queues by self-clocked fair queueing (Golestani, 1994).
//! A small response waits only for what is in the window already.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use glocal_core::delivery::replies::Address;
use glocal_core::time::Time;

use super::Response;

/// Receiver whose responses must stay in order.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Receiver {
    /// Reply token of the session.
    pub(super) token: u64,
    /// Deliver subject of a push consumer. The pulls of a session share one queue, because successive pulls at one
    /// consumer may have different inboxes.
    pub(super) deliver_subject: Option<Arc<str>>,
}

#[derive(Debug, Default)]
struct Queue {
    /// Responses, each with its deadline.
    responses: VecDeque<(Time, Response)>,
    /// Addresses that have had a delivery here since the queue was last empty.
    addresses: BTreeSet<Address>,
}

/// Waiting responses for one broker and lane.
#[derive(Debug, Default)]
pub(super) struct Outbox {
    queues: BTreeMap<Receiver, Queue>,
    /// Each queue under the virtual finish time of its first response, in bytes.
    turns: BTreeSet<(u64, Receiver)>,
    /// Virtual finish time of the response that has left last.
    served_bytes: u64,
}

impl Outbox {
    pub(super) fn is_empty(&self) -> bool {
        self.turns.is_empty()
    }

    /// Appends a response. Returns its address if that has had no delivery here so far.
    pub(super) fn push(&mut self, receiver: Receiver, until: Time, response: Response) -> Option<Address> {
        let queue = self.queues.entry(receiver.clone()).or_default();
        if queue.responses.is_empty() {
            self.turns.insert((self.served_bytes + response.bytes() as u64, receiver));
        }
        let is_new = response.is_delivery && !queue.addresses.contains(&response.to);
        let address = if is_new { Some(response.to.clone()) } else { None };
        queue.addresses.extend(address.clone());
        queue.responses.push_back((until, response));
        address
    }

    /// Returns the response whose turn it is, with its deadline.
    pub(super) fn next(&self) -> Option<&(Time, Response)> {
        let (_, receiver) = self.turns.first()?;
        self.queues.get(receiver)?.responses.front()
    }

    /// Removes the response whose turn it is. Also returns the addresses for which nothing waits any more.
    pub(super) fn pop(&mut self) -> Option<(Response, BTreeSet<Address>)> {
        let (finish, receiver) = self.turns.pop_first()?;
        self.served_bytes = finish;
        let queue = self.queues.get_mut(&receiver)?;
        let (_, response) = queue.responses.pop_front()?;
        let Some((_, following)) = queue.responses.front() else {
            return Some((response, self.queues.remove(&receiver)?.addresses));
        };
        self.turns.insert((finish + following.bytes() as u64, receiver));
        Some((response, BTreeSet::new()))
    }
}
