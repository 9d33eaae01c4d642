//! Queues of the *inquiries*, diagnostic requests about a tenant, that wait for this broker's response. A tenant has a
//! queue only while it has such requests.
//!
//! Administrators and superusers have a separate queue, so a flooding agent cannot block the inquiries that would
//! identify it.

use std::collections::VecDeque;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use glocal_core::access::identity::Principal;
use glocal_core::count::Drop as DropReason;
use glocal_core::delivery::replies::Address;
use glocal_core::keys::TenantKey;
use glocal_core::queue::inbox::{Inbox, Lanes};
use glocal_core::quota::memory::Charge;
use glocal_core::tenant::Tenant;
use hashbrown::HashMap;

use super::home_queues::token;
use crate::limits::{INQUIRIES_WAITING_MAX, INQUIRY_BYTES_MAX};
use crate::message::Message;

/// Key that identifies a queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct QueueKey {
    /// Tenant that the inquiries are about.
    pub tenant: TenantKey,
    /// True for the queue of administrators and superusers.
    is_preferred: bool,
}

/// Request for this broker.
#[derive(Debug)]
pub struct Inquiry {
    /// Sender, as identified by the sender's broker. Its role is unknown.
    pub sender: Arc<Principal>,
    /// Address for the response.
    pub reply: Address,
    /// Request body, not yet validated.
    pub payload: Bytes,
    _charge: Charge,
}

/// Queues of all tenants.
#[derive(Debug)]
pub struct Inquiries(Inbox<Queues>);

#[derive(Debug, Default)]
struct Queues {
    waiting: HashMap<QueueKey, VecDeque<Inquiry>>,
    /// Queues that were opened since the last poll.
    opened: Vec<QueueKey>,
}

impl Lanes for Queues {
    fn is_empty(&self) -> bool {
        self.opened.is_empty()
    }
}

impl Default for Inquiries {
    fn default() -> Self {
        Self(Inbox::new(Queues::default()))
    }
}

impl Inquiries {
    /// Waits for new queues. The caller must call [`Self::take`] for each until nothing is left.
    pub fn poll_opened(&self, cx: &Context<'_>) -> Poll<Vec<QueueKey>> {
        self.0.poll_drain(cx, |queues| Some(std::mem::take(&mut queues.opened))).map(Option::unwrap_or_default)
    }

    /// Takes the next inquiry. Closes the queue if there is none.
    #[must_use]
    pub fn take(&self, key: QueueKey) -> Option<Inquiry> {
        self.0.with(|queues| {
            let next = queues.waiting.get_mut(&key)?.pop_front();
            if next.is_none() {
                queues.waiting.remove(&key);
            }
            next
        })
    }

    /// Queues a message. Returns false, and counts a drop, if the message is not a valid request or its queue is full.
    pub(crate) fn push(&self, message: &Message<'_>) -> bool {
        let pushed = self.try_push(message);
        pushed.inspect_err(|reason| message.counters().dropped(*reason, 1)).is_ok()
    }

    fn try_push(&self, message: &Message<'_>) -> Result<(), DropReason> {
        let Message { tenant, reply, payload, sender, incarnation, .. } = *message;
        // A client can trick a responder into publishing to any subject, by naming it as the reply subject. Such a
        // reply has no reply subject of its own, so requiring one prevents inquiries under a responder's identity.
        if reply.is_empty() || tenant.key().is_granted() {
            return Err(DropReason::Malformed);
        }
        let (Ok(inbox), Ok(principal)) = (std::str::from_utf8(reply), sender.principal()) else {
            return Err(DropReason::Malformed);
        };
        if payload.len() > INQUIRY_BYTES_MAX {
            return Err(DropReason::TooLarge);
        }
        let key = QueueKey { tenant: tenant.key(), is_preferred: is_preferred(tenant, principal) };

        let pushed = self.0.push_batch(|Queues { waiting, opened }| {
            let queue = waiting.entry(key).or_insert_with(|| {
                opened.push(key);
                VecDeque::new()
            });
            let held: usize = queue.iter().map(|inquiry| inquiry.payload.len()).sum();
            if queue.len() >= INQUIRIES_WAITING_MAX || held + payload.len() > INQUIRY_BYTES_MAX {
                return Err(DropReason::Rate);
            }
            let mut charge = Charge::new(Arc::clone(tenant.memory()));
            charge.set_held(payload.len());
            let token = token(sender.info.session, incarnation);
            queue.push_back(Inquiry {
                sender: Arc::clone(principal),
                reply: Address { inbox: inbox.into(), origin: sender.origin(), token },
                payload: Bytes::copy_from_slice(payload),
                _charge: charge,
            });
            Ok(())
        });
        pushed.unwrap_or(Err(DropReason::Gone))
    }
}

/// Returns true for an administrator, and for a sender of another tenant, which the policy allows only for superusers.
fn is_preferred(tenant: &Tenant, sender: &Principal) -> bool {
    sender.tenant() != tenant.id() || tenant.section().is_administrator(sender)
}
