//! Hands a tenant's own QUIC connection to the task of the *bridge*, the main connection between two brokers, which
//! admits or refuses it. Only *dedicated edges*, links with a connection for each tenant, need this.
//!
//! The task that accepts a connection finds the `AttachPoint` in the state of the edge, and requests admission from the
//! bridge's task.

pub(crate) mod queues;

use std::sync::Arc;

use glocal_core::access::identity::{KeyId, Principal};
use glocal_core::keys::TenantKey;
use glocal_core::name::HostPort;
use tokio::sync::{Notify, mpsc, oneshot};
use tokio_util::sync::CancellationToken;
use tokio_util::task::task_tracker::TaskTrackerToken;

use self::queues::TenantQueues;
use crate::reasons::reasons;

/// Identifier of the dial that made a bridge. Of two dials by one node, the later one is greater.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct DialId {
    /// Incarnation of the dialler.
    pub incarnation: u64,
    /// Number of the dial.
    pub number: u64,
}

reasons! {
    /// Reason why the connection of a tenant is refused.
    pub(crate) enum AttachRefusal {
        /// No bridge of a dedicated edge to this peer is up, or the frame names another bridge.
        NoBridge = "no-bridge",
        /// The peer of this connection does not hold the bridge.
        Proof = "proof",
        /// The edge does not carry this tenant. The response is the same if the tenant does not exist.
        Tenant = "edge-tenant",
        /// The certificate is neither the certificate of the bridge nor one of the tenant.
        Certificate = "certificate",
        /// A connection that was dialled later exists.
        Older = "older",
        /// The tenant has opened too many connections within a minute.
        TooOften = "too-often",
    }
}

impl AttachRefusal {
    pub(crate) const fn text(self) -> &'static str {
        match self {
            Self::NoBridge => "no bridge of a dedicated edge has this number",
            Self::Proof => "the connection does not prove that it belongs to the bridge",
            Self::Tenant => "the tenant is not allowed on this edge",
            Self::Certificate => "the certificate is neither that of the bridge nor one of the tenant",
            Self::Older => "the tenant has a newer connection",
            Self::TooOften => "the tenant's connection is replaced too often",
        }
    }
}

/// The bridge that tenants' connections belong to.
#[derive(Clone, Debug)]
pub(crate) struct AttachPoint {
    pub(crate) dial: DialId,
    pub(crate) connection: quinn::Connection,
    /// True if this side dialled the bridge.
    pub(crate) dialled: bool,
    /// Address of the bridge's tunnel, if this side dialled one.
    pub(crate) tunnel: Option<HostPort>,
    /// Key in the peer's certificate on the bridge.
    pub(crate) key: Option<KeyId>,
    pub(crate) peer: Arc<Principal>,
    pub(crate) events: mpsc::Sender<Event>,
    /// Notified after each event.
    pub(crate) wake: Arc<Notify>,
    pub(crate) queues: Arc<TenantQueues>,
}

impl AttachPoint {
    /// Sends an event to the bridge's task. Waits while the queue is full.
    pub(crate) async fn send(&self, event: Event) {
        if self.events.send(event).await.is_ok() {
            self.wake.notify_one();
        }
    }

    /// Waits until the bridge admits a connection. The bridge responds to every request, unless it has closed.
    pub(crate) async fn admit(&self, tenant: TenantKey, number: u64) -> Result<Admission, AttachRefusal> {
        let (answer, admitted) = oneshot::channel();
        self.send(Event::Attach(Attach { tenant, number, answer })).await;
        admitted.await.unwrap_or(Err(AttachRefusal::NoBridge))
    }
}

/// Event from a tenant's connection for the task of the bridge.
#[derive(Debug)]
pub(crate) enum Event {
    /// Request to admit a connection.
    Attach(Attach),
    /// The connection with this tenant and number has ended, and reads no more data.
    Ended(TenantKey, u64),
}

#[derive(Debug)]
pub(crate) struct Attach {
    pub(crate) tenant: TenantKey,
    /// Number of the connection. A higher number is newer.
    pub(crate) number: u64,
    pub(crate) answer: oneshot::Sender<Result<Admission, AttachRefusal>>,
}

/// Admission of a connection.
#[derive(Debug)]
pub(crate) struct Admission {
    /// Token that closes the connection when it is cancelled.
    pub(crate) cancel: CancellationToken,
    /// Held until the connection reads no more data.
    pub(crate) _token: TaskTrackerToken,
}
