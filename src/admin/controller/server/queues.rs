//! Shares the *controller*, the broker that issues certificates, fairly among the callers of its HTTP API. Each tenant
//! and each broker has its own FIFO queues, and each queue runs one request at a time. So a flood in one queue takes at
//! most one thread from the others.
//!
//! A request waits in its connection's task, and leaves the queue when the connection closes. A disconnected sender
//! therefore leaves no backlog. A sender enters a tenant's queue only after it has proved that it belongs to the
//! tenant.

use std::collections::BTreeMap;
use std::sync::Arc;

use glocal_core::name::{NodeId, TenantId};
use parking_lot::Mutex;
use tokio::sync::OwnedMutexGuard;

use crate::issuer::Refusal;
use crate::limits::ENROLL_CONNECTIONS_MAX;

/// Maximum number of requests in one queue, such as the enrolments or the renewals of one tenant. A tenant therefore
/// holds only a part of the connections, and the last request in a queue completes within its timeout.
const ENROLL_QUEUE_REQUESTS_MAX: usize = 64;

/// Name of a queue. A tenant has several, so that a leaked token stops neither its renewals nor its administrators.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Queue {
    /// Unauthenticated senders. Each decision in this queue must cost about as little as the TLS handshake before it.
    UnverifiedClients,
    /// Uses of the tokens of one tenant, or of one broker.
    Enrolments(String),
    /// Renewals of a tenant's agents.
    Renewals(TenantId),
    /// Lookups of a tenant's agents.
    Lookups(TenantId),
    /// Reports and renewals of a broker.
    Broker(NodeId),
    /// Usage records of a broker.
    Usage(NodeId),
    /// Health reports of a broker.
    Health(NodeId),
    /// A broker's results for the operator's queries.
    Answers(NodeId),
    /// Bundles that a broker uploads to a restored controller.
    Returns(NodeId),
    /// Open requests of one administrator. Each stays in the queue until its response is read.
    Administrator(TenantId, NodeId),
    /// The pauses that limit the rate of a tenant's administrators.
    Pauses(TenantId),
    /// Work on a tenant's records of tokens, and its list of clients.
    Tokens(TenantId),
}

impl Queue {
    const fn requests_max(&self) -> usize {
        match self {
            // The connection pool already shares its slots between networks. A lower limit would let one
            // unauthenticated peer block all enrolments.
            Self::UnverifiedClients => ENROLL_CONNECTIONS_MAX,
            _ => ENROLL_QUEUE_REQUESTS_MAX,
        }
    }
}

/// The queues that have requests.
#[derive(Clone, Debug, Default)]
pub(super) struct Queues(Arc<Mutex<BTreeMap<Queue, WaitQueue>>>);

#[derive(Debug, Default)]
struct WaitQueue {
    requests: usize,
    /// Lock of the request at the front. Tokio's mutex is granted in FIFO order.
    first: Arc<tokio::sync::Mutex<()>>,
}

/// The front position of a queue. The next request gets it when this value is dropped.
#[derive(Debug)]
pub(super) struct QueueHead {
    _first: OwnedMutexGuard<()>,
    _place: QueueGuard,
}

/// Membership in a queue. Dropping the last one removes the queue.
#[derive(Debug)]
struct QueueGuard {
    queues: Queues,
    queue: Queue,
}

impl Queues {
    /// Waits for the front position of a queue. Fails immediately if the queue is full.
    pub(super) async fn wait_for_head(&self, queue: Queue) -> Result<QueueHead, Refusal> {
        let first = self.enter(&queue)?;
        let place = QueueGuard { queues: self.clone(), queue };
        Ok(QueueHead { _first: first.lock_owned().await, _place: place })
    }

    fn enter(&self, queue: &Queue) -> Result<Arc<tokio::sync::Mutex<()>>, Refusal> {
        let mut queues = self.0.lock();
        let waiting = queues.entry(queue.clone()).or_default();
        if waiting.requests >= queue.requests_max() {
            return Err(Refusal::NotReady(format!("{} such requests are waiting; try again", waiting.requests)));
        }
        waiting.requests += 1;
        Ok(Arc::clone(&waiting.first))
    }
}

impl Drop for QueueGuard {
    fn drop(&mut self) {
        let mut queues = self.queues.0.lock();
        let Some(waiting) = queues.get_mut(&self.queue) else { return };
        waiting.requests -= 1;
        if waiting.requests == 0 {
            queues.remove(&self.queue);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::Pin;
    use std::task::{Context, Poll, Waker};

    use super::*;

    fn poll<F: Future>(future: &mut Pin<Box<F>>) -> Poll<F::Output> {
        future.as_mut().poll(&mut Context::from_waker(Waker::noop()))
    }

    #[test]
    fn a_full_queue_delays_no_other_and_senders_that_leave_take_their_requests() {
        let queues = Queues::default();
        let request = |tenant: &str| Box::pin(queues.wait_for_head(Queue::Enrolments(tenant.to_owned())));
        let Poll::Ready(Ok(running)) = poll(&mut request("flood")) else { panic!("the queue is empty") };
        let mut waiting: Vec<_> = (1..ENROLL_QUEUE_REQUESTS_MAX).map(|_| request("flood")).collect();
        assert!(waiting.iter_mut().all(|one| poll(one).is_pending()));
        assert!(matches!(poll(&mut request("flood")), Poll::Ready(Err(Refusal::NotReady(_)))));
        assert!(matches!(poll(&mut request("honest")), Poll::Ready(Ok(_))));

        let mut last = waiting.pop().unwrap();
        waiting.truncate(1);
        drop(running);
        assert!(poll(&mut last).is_pending(), "an earlier request is first");
        waiting.clear();
        assert!(matches!(poll(&mut last), Poll::Ready(Ok(_))));
        assert!(queues.0.lock().is_empty());
    }
}
