//! Tracks the JetStream pull requests of one session, for flow control and clean-up. The puller runs at the session's
//! broker, while the streams are at the tenant's *home* broker. It runs in the session's task, so its work is charged
//! to the tenant.
//!
//! - **Credit.** The mesh delivers in order, so one full session would block its whole tenant on this broker. Each pull
//!   therefore states a window, and the home sends more only after the session has written earlier deliveries.
//! - **Worker gone.** If an inbox loses its subscription, the puller cancels its pulls at the home.
//! - **Home lost.** If the home has restarted, reconnected or changed, the client gets status 408. A pull for one
//!   message is retransmitted instead, see [`SinglePull`].
//! - **Push consumers.** The puller reports subscriptions to deliver subjects to the home, see [`listeners`].
//!
//! Credit and cancellations travel to the home in order with the pulls.
//!
//! The puller keeps this state separately for each of a tenant's [`stores`].

use std::collections::BTreeMap;
use std::sync::Arc;

use glocal_core::count::Drop as DropReason;
use glocal_core::home::{END_PREFIX, PULL_PREFIX};
use glocal_core::limits::{PULL_OVERDUE_MS, RELIABLE_TICK_MS, TRANSIT_WAIT_MS_MAX, WORK_TABLE_NODE};
use glocal_core::name::{Class, Destination, RawName, SiteName};
use glocal_core::queue::pulls::{Amount, PendingPulls, SessionPulls, SinglePull};
use glocal_core::queue::session::SessionHandle;
use glocal_core::tenant::Tenant;
use glocal_core::time::Time;
use parking_lot::Mutex;

use crate::deliver::batch::Batch;
use crate::deliver::home::deliver;
use crate::deliver::home::pull::{Pull, retry_body, timeout, with_window};
use crate::limits::{PULL_REPEAT_MS, PULL_REVIEW_INBOXES_MAX};
use crate::message::sender::Sender;
use crate::message::{Full, Message};
use crate::shared::Shared;
use crate::shared::home_queues::token;

mod listeners;
mod stores;

use stores::StoreContact;

/// Minimum interval between two scans for overdue pulls in one session, in milliseconds.
const PULL_REVIEW_MS_MIN: u64 = 1_000;

/// Control message that the broker sends to a store on behalf of a session.
#[derive(Clone, Copy, Debug, Default)]
struct StoreMessage<'a> {
    /// Destination site, or `None` for the home.
    site: Option<&'a SiteName>,
    /// Subject in the form that the home uses, without a site prefix.
    subject: &'a str,
    /// Reply subject, from which the home learns the session.
    inbox: &'a str,
    headers: &'a [u8],
    payload: &'a [u8],
}

/// Flow control state of a session that has sent a pull or subscribed to a push consumer.
#[derive(Debug)]
pub(crate) struct Puller {
    shared: Arc<Shared>,
    tenant: Arc<Tenant>,
    session: Arc<SessionHandle>,
    sender: Arc<Sender>,
    pulls: Arc<Mutex<SessionPulls>>,
    /// Stores at which the session has pulled or listened. `None` is the home.
    stores: BTreeMap<Option<SiteName>, StoreContact>,
    /// Generation number of the newest connection to any of the stores.
    generation: u64,
    /// Last inbox that the running review has visited.
    reviewed: Option<Arc<str>>,
    /// Start of the next review.
    reviews_at: Option<Time>,
    /// Time at which all listeners are reported to the home again.
    refreshes_listeners_at: Option<Time>,
    /// A reply subject of the session. Credit needs one, because the home learns a sender's session from it.
    inbox: String,
}

impl Puller {
    pub(crate) fn new(
        shared: &Arc<Shared>,
        tenant: &Arc<Tenant>,
        session: &Arc<SessionHandle>,
        sender: &Arc<Sender>,
    ) -> Self {
        shared.reliable.pullers.add(tenant.key(), session);
        Self {
            shared: Arc::clone(shared),
            tenant: Arc::clone(tenant),
            session: Arc::clone(session),
            sender: Arc::clone(sender),
            pulls: Arc::clone(session.open_pulls(tenant.memory())),
            stores: BTreeMap::new(),
            generation: 0,
            reviewed: None,
            reviews_at: None,
            refreshes_listeners_at: None,
            inbox: String::new(),
        }
    }

    /// Records a pull before it is sent, because a home on this broker may respond at once. `era` is the result of
    /// [`Self::follow_store`].
    pub(crate) fn expect(&mut self, inbox: &str, pull: Pull<'_>, site: Option<SiteName>, era: u64, now: Time) {
        let expires_at = pull.expires_ms.map(|expires_ms| now.plus_millis(expires_ms));
        let overdue_at = expires_at.map(|time| time.plus_millis(PULL_OVERDUE_MS));
        let single = if pull.wanted == Amount::ONE {
            Some(SinglePull { expires_at, heartbeat_ns: pull.heartbeat_ns })
        } else {
            None
        };
        let expected = PendingPulls {
            consumer: pull.consumer.into(),
            site,
            unfilled: pull.wanted,
            overdue_at,
            connection: Some(era),
            single,
        };
        self.record(inbox, expected, self.window_bytes());
        inbox.clone_into(&mut self.inbox);
    }

    /// Adds a pull to those of its inbox, and plans a review for the time at which it is overdue.
    fn record(&mut self, inbox: &str, expected: PendingPulls, window_bytes: u64) {
        let overdue_at = expected.overdue_at;
        self.pulls.lock().add(inbox, expected, window_bytes);
        if let Some(time) = overdue_at {
            self.review_at(time);
        }
    }

    /// Returns the number of bytes that each store may have in flight to this session. The stores share half of its
    /// lane.
    pub(crate) fn window_bytes(&self) -> u64 {
        let stores = self.stores.len().max(1) as u64;
        self.session.inbox().with(|lanes| lanes.bulk_bytes_max()) as u64 / 2 / stores
    }

    /// Removes the record of a pull that was not sent.
    pub(crate) fn withdraw(&self, inbox: &str, pull: Pull<'_>) {
        self.pulls.lock().on_pull_ended(inbox, Some(pull.wanted));
    }

    /// Schedules a review of all inboxes by [`Self::tend`], at `time` or earlier.
    pub(crate) fn review_at(&mut self, time: Time) {
        self.reviews_at = Some(self.reviews_at.unwrap_or(time).min(time));
    }

    /// Sends credit, and cancels a batch of the pulls that cannot be served. Returns the time at which the next call is
    /// due.
    pub(crate) fn tend(&mut self, now: Time, batch: &mut Batch) -> Option<Time> {
        self.follow_stores(now, batch);
        self.give_credit(now, batch);
        if self.pulls.lock().take_given_up() {
            // The review is delayed, because a home that is shutting down would also abandon each retransmitted pull.
            self.review_at(now.plus_millis(PULL_REPEAT_MS));
        }
        // The empty name precedes all inboxes, so the review begins with the first one.
        if self.reviewed.is_none() && self.reviews_at.take_if(|time| *time <= now).is_some() {
            self.reviewed = Some("".into());
        }
        for _ in 0..PULL_REVIEW_INBOXES_MAX {
            let Some(last) = self.reviewed.take() else { break };
            let Some((inbox, expected)) = self.pulls.lock().next_after(&last) else { break };
            self.review(&inbox, &expected, now, batch);
            self.reviewed = Some(inbox);
        }
        let continues_at = if self.reviewed.is_some() { Some(now) } else { None };
        let credits_at = if self.owes_credit() { Some(now.plus_millis(RELIABLE_TICK_MS)) } else { None };
        let listens_at = self.tend_listeners(now, batch);
        [continues_at, credits_at, listens_at, self.reviews_at].into_iter().flatten().min()
    }

    /// Cancels the pulls of an inbox if its worker has unsubscribed, or if no response can be expected.
    fn review(&mut self, inbox: &str, expected: &PendingPulls, now: Time, batch: &mut Batch) {
        if !self.is_subscribed(inbox, batch) {
            return self.cancel(inbox, expected, now, batch);
        }
        let connection = self.stores.get(&expected.site).and_then(StoreContact::reachable_generation);
        let is_lost = connection.is_some() && expected.connection != connection;
        let is_overdue = self.is_overdue(expected, now);
        // A review visits all inboxes, so it must not follow each single expiry.
        let next_review = now.plus_millis(PULL_REVIEW_MS_MIN);
        if !is_lost && !is_overdue {
            if let Some(time) = expected.overdue_at {
                self.review_at(time.max(next_review));
            }
            return;
        }
        let retry_body = match expected.single {
            Some(single) if is_lost => retry_body(single, now),
            _ => None,
        };
        let messages = expected.unfilled.messages.saturating_sub(u64::from(retry_body.is_some()));
        if messages > 0 && self.send_timeout(inbox, Amount { messages, ..expected.unfilled }, now, batch).is_err() {
            return self.review_at(next_review);
        }
        // The home may still have the pulls, so they are cancelled before one is retransmitted.
        self.cancel(inbox, expected, now, batch);
        if let Some(body) = retry_body {
            self.retransmit(inbox, &PendingPulls { connection, ..expected.clone() }, &body, now, batch);
        }
    }

    /// Returns true if the store should have ended the pulls, and its response is not merely delayed.
    fn is_overdue(&self, expected: &PendingPulls, now: Time) -> bool {
        let Some(overdue_at) = expected.overdue_at else { return false };
        if now < overdue_at {
            return false;
        }
        let broker = self.stores.get(&expected.site).and_then(StoreContact::broker);
        let is_delayed = broker.is_some_and(|broker| self.shared.transit.is_delayed(self.tenant.key(), broker, now));
        !is_delayed || now >= overdue_at.plus_millis(TRANSIT_WAIT_MS_MAX)
    }

    /// Cancels the pulls of an inbox, locally and at the store.
    fn cancel(&self, inbox: &str, expected: &PendingPulls, now: Time, batch: &mut Batch) {
        self.pulls.lock().remove(inbox);
        let subject = format!("{END_PREFIX}{}", expected.consumer);
        let note = StoreMessage { site: expected.site.as_ref(), subject: &subject, inbox, ..StoreMessage::default() };
        if self.send_to_store(note, now, batch).is_err() {
            // The store then cancels the pulls when its next delivery finds no subscription.
            self.tenant.counters().class(Class::Ctrl).dropped(DropReason::Unsaid, 1);
        }
    }

    /// Sends the latest pull of an inbox again.
    fn retransmit(&mut self, inbox: &str, lost: &PendingPulls, body: &str, now: Time, batch: &mut Batch) {
        let window_bytes = self.window_bytes();
        let expected = PendingPulls { unfilled: Amount::ONE, ..lost.clone() };
        self.record(inbox, expected, window_bytes);
        let subject = format!("{PULL_PREFIX}{}", lost.consumer);
        let headers = with_window(b"", window_bytes).unwrap_or_default();
        let pull = StoreMessage {
            site: lost.site.as_ref(),
            subject: &subject,
            inbox,
            headers: &headers,
            payload: body.as_bytes(),
        };
        if self.send_to_store(pull, now, batch).is_err() && self.pulls.lock().keep_for_retry(inbox) {
            self.review_at(now.plus_millis(PULL_REPEAT_MS));
        }
    }

    fn is_subscribed(&self, inbox: &str, batch: &mut Batch) -> bool {
        let Ok(name) = RawName::parse(inbox.as_bytes()) else { return false };
        let table = self.tenant.table();
        let (subs, nodes) = table.subscriptions_of(self.session.id(), Class::Bulk, name);
        batch.work.add(nodes.saturating_mul(WORK_TABLE_NODE));
        !subs.is_empty()
    }

    /// Sends the client the status that ends its pulls, behind the messages that have arrived.
    fn send_timeout(&self, inbox: &str, unfilled: Amount, now: Time, batch: &mut Batch) -> Result<(), Full> {
        let Ok(name) = RawName::parse(inbox.as_bytes()) else { return Ok(()) };
        let headers = timeout(unfilled);
        let reply_token = Some(token(self.session.id(), self.shared.incarnation()));
        let pattern = self.template(Class::Bulk, name);
        let status = Message { headers: headers.as_bytes(), reply_token, shown: Some(""), ..pattern };
        deliver(&self.shared, &status, now, batch).map(drop)
    }

    fn template<'m>(&'m self, class: Class, name: RawName<'m>) -> Message<'m> {
        let destination = Destination::of(self.tenant.id(), class, name);
        Message::template(&self.tenant, destination, &self.sender, self.shared.incarnation())
    }
}

impl Drop for Puller {
    fn drop(&mut self) {
        self.shared.reliable.pullers.remove(self.tenant.key(), &self.session);
    }
}
