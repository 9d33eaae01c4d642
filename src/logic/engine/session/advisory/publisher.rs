//! Internal session through which the broker publishes *advisories* (event notifications) and the republished messages
//! of streams in one tenant.

use std::sync::Arc;

use bytes::Bytes;
use glocal_core::access::identity::Principal;
use glocal_core::count::Drop as DropReason;
use glocal_core::deny::Deny;
use glocal_core::limits::{HOME_MESSAGE_OVERHEAD_BYTES, RELIABLE_TICK_MS};
use glocal_core::name::Class;
use glocal_core::queue::session::{Dialect, SessionHandle};
use glocal_core::tenant::Tenant;
use glocal_core::time::Time;

use super::{Next, QueueKind};
use crate::limits::WORK_OPERATION;
use crate::session::client::{Client, Effects, Identity, Outgoing, Unpublished};
use crate::shared::Shared;

/// Message that waits for its tenant's turn.
#[derive(Debug)]
pub(super) struct Queued {
    pub(super) name: String,
    pub(super) class: Class,
    pub(super) headers: Bytes,
    pub(super) payload: Bytes,
}

impl Queued {
    pub(super) const fn bytes(&self) -> usize {
        self.name.len() + self.headers.len() + self.payload.len() + HOME_MESSAGE_OVERHEAD_BYTES
    }
}

/// Session with the role INTERNAL that publishes the messages of one queue. Its owner must give it turns.
#[derive(Debug)]
pub struct AdvisoryPublisher {
    pub(super) kind: QueueKind,
    tenant: Arc<Tenant>,
    identity: Identity,
    pub(super) client: Client,
    /// Message that has left the queue, and is not published yet.
    pub(super) current: Option<Queued>,
    /// Result of the last publishing turn, deferred while lists of subscribers are being freed.
    pub(super) deferred_result: Option<Next>,
}

impl AdvisoryPublisher {
    pub(super) fn open(shared: &Arc<Shared>, tenant: &Arc<Tenant>, kind: QueueKind, now: Time) -> Self {
        let internal = Arc::new(Principal::internal(tenant.id().clone()));
        let identity = Identity::new(Arc::clone(shared), internal, None);
        let client = Client::open(&identity, Arc::clone(tenant), Dialect::Native, Class::Ctrl, true, now);
        Self { kind, tenant: Arc::clone(tenant), identity, client, current: None, deferred_result: None }
    }

    /// Returns the tenant that pays for the turns.
    #[must_use]
    pub const fn tenant(&self) -> &Arc<Tenant> {
        &self.tenant
    }

    /// Returns the session, which is woken when a full queue may have capacity again.
    #[must_use]
    pub const fn handle(&self) -> &Arc<SessionHandle> {
        self.client.handle()
    }

    /// Publishes a message, or counts it as dropped.
    ///
    /// # Errors
    /// [`Next`] says when to retry. The next call must pass the same message.
    pub(super) fn try_publish(&mut self, message: &Queued, now: Time, effects: &mut Effects) -> Result<(), Next> {
        let Queued { name, class, headers, payload } = message;
        let outgoing = Outgoing { name: name.as_bytes(), headers, payload, class: Some(*class), ..Outgoing::default() };
        effects.batch.work.add(WORK_OPERATION);
        effects.batch.work.add_bytes(message.bytes());
        let lost = match self.client.publish(&self.identity, &outgoing, false, now, effects) {
            Ok(_) => None,
            Err(Unpublished::Later) => return Err(Next::Turn),
            Err(Unpublished::Wait(until)) => {
                return Err(Next::Wait(until.unwrap_or(now.plus_millis(RELIABLE_TICK_MS))));
            }
            Err(Unpublished::Denied(_, Deny::Congested)) => Some(DropReason::Congested),
            Err(Unpublished::Denied(_, Deny::PayloadTooLarge)) => Some(DropReason::TooLarge),
            Err(Unpublished::Denied(..) | Unpublished::Over { .. }) => Some(DropReason::Malformed),
        };
        self.client.done();
        if let Some(reason) = lost {
            self.tenant.counters().class(*class).dropped(reason, 1);
        }
        Ok(())
    }
}
