//! Work of a session's broker for the session's pulls. It runs in the session's task, so the tenant pays for it.
//!
//! - **Credit.** The mesh delivers in order, so one full session would block its whole tenant on this broker. Each pull therefore
//!   names a window, and the home sends more only after the session has written earlier deliveries.
//! - **A pull ends with its worker.** If an inbox loses its subscription, the home is told.
//! - **A pull ends with its home.** If the home has restarted, returned or changed, the client gets status 408. A pull for one
//!   message is repeated instead, see [`Single`].
//! - **A subscriber of a deliver subject listens.** The home is told when it comes and goes, see [`listeners`].
//!
//! Credit and ends of pulls travel to the home in order with the pulls. A home of an older release ignores them.

use std::sync::Arc;

use glocal_core::count::Drop as DropReason;
use glocal_core::home::{CREDIT_SUBJECT, END_PREFIX, HomeGroup, PULL_PREFIX};
use glocal_core::limits::{
    PULL_OVERDUE_MS, PULL_REPEAT_MS, PULL_REVIEW_INBOXES_MAX, PULL_REVIEW_MS_MIN, RELIABLE_TICK_MS, WORK_KEPT,
    WORK_TABLE_NODE,
};
use glocal_core::mesh::routes::BrokerIndex;
use glocal_core::name::{Class, Destination, RawName};
use glocal_core::queue::pulls::{Amount, Expected, SessionPulls, Single};
use glocal_core::queue::session::SessionHandle;
use glocal_core::seat::Seat;
use glocal_core::tenant::Tenant;
use glocal_core::time::Time;
use parking_lot::Mutex;

use crate::deliver::batch::Batch;
use crate::deliver::home::deliver;
use crate::deliver::home::pull::{Pull, repetition, timeout, with_window};
use crate::deliver::publish::{TargetBroker, publish_to_broker};
use crate::message::sender::Sender;
use crate::message::{Full, Message};
use crate::shared::Shared;
use crate::shared::home_queues::token;

mod listeners;

/// Connection to a home. If any part changes, the home has lost the pulls or cannot answer them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Reach {
    home: BrokerIndex,
    home_incarnation: u64,
    term: u64,
    own_incarnation: u64,
}

/// Message for the home that the broker sends in a session's name.
#[derive(Clone, Copy, Debug, Default)]
struct Note<'a> {
    subject: &'a str,
    /// Reply subject, from which the home learns the session.
    inbox: &'a str,
    headers: &'a [u8],
    payload: &'a [u8],
}

/// Session that has pulled or listened.
#[derive(Debug)]
pub(crate) struct Puller {
    shared: Arc<Shared>,
    tenant: Arc<Tenant>,
    session: Arc<SessionHandle>,
    sender: Arc<Sender>,
    pulls: Arc<Mutex<SessionPulls>>,
    /// `None` while no route leads to the home, or no broker of its cell is active.
    reach: Option<Reach>,
    /// Number of changes of `reach`.
    era: u64,
    /// Last inbox that the running review has visited.
    reviewed: Option<Arc<str>>,
    /// Start of the next review.
    reviews_at: Option<Time>,
    /// Time at which the home is told again of all listeners.
    repeats_at: Option<Time>,
    /// Credit that has found no room in the mesh yet.
    credit_bytes: u64,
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
            reach: None,
            era: 0,
            reviewed: None,
            reviews_at: None,
            repeats_at: None,
            credit_bytes: 0,
            inbox: String::new(),
        }
    }

    /// Notes a pull before it is sent, because a home on this broker may answer at once.
    pub(crate) fn expect(&mut self, inbox: &str, pull: Pull<'_>, now: Time) {
        self.follow_home(now);
        let expires_at = pull.expires_ms.map(|expires_ms| now.plus_millis(expires_ms));
        let overdue_at = expires_at.map(|time| time.plus_millis(PULL_OVERDUE_MS));
        let single = (pull.wanted == Amount::ONE).then_some(Single { expires_at, heartbeat_ns: pull.heartbeat_ns });
        let expected =
            Expected { consumer: pull.consumer.into(), rest: pull.wanted, overdue_at, era: Some(self.era), single };
        self.record(inbox, expected, self.window_bytes());
        inbox.clone_into(&mut self.inbox);
    }

    /// Adds a pull to those of its inbox, and plans a review for the time at which it is overdue.
    fn record(&mut self, inbox: &str, expected: Expected, window_bytes: u64) {
        let overdue_at = expected.overdue_at;
        self.pulls.lock().add(inbox, expected, window_bytes);
        if let Some(time) = overdue_at {
            self.review_at(time);
        }
    }

    /// Returns the size of the deliveries that the home may have under way to this session.
    pub(crate) fn window_bytes(&self) -> u64 {
        self.session.inbox().with(|lanes| lanes.bulk_bytes_max()) as u64 / 2
    }

    /// Takes back a pull that was not sent.
    pub(crate) fn withdraw(&self, inbox: &str, pull: Pull<'_>) {
        self.pulls.lock().ended(inbox, Some(pull.wanted));
    }

    /// Makes [`Self::tend`] look at every inbox, at `time` or earlier.
    pub(crate) fn review_at(&mut self, time: Time) {
        self.reviews_at = Some(self.reviews_at.map_or(time, |other| other.min(time)));
    }

    /// Gives credit, and ends some of the pulls that cannot be answered. Returns the time of the next call, unless the session
    /// is woken before.
    pub(crate) fn tend(&mut self, now: Time, batch: &mut Batch) -> Option<Time> {
        self.follow_home(now);
        self.give_credit(now, batch);
        if self.pulls.lock().take_given_up() {
            // A home that is stopping gives up each repetition, too.
            self.review_at(now.plus_millis(PULL_REPEAT_MS));
        }
        if self.reviewed.is_none() && self.reviews_at.take_if(|time| *time <= now).is_some() {
            self.reviewed = Some("".into());
        }
        for _ in 0..PULL_REVIEW_INBOXES_MAX {
            let Some(last) = self.reviewed.take() else { break };
            let Some((inbox, expected)) = self.pulls.lock().after(&last) else { break };
            self.review(&inbox, &expected, now, batch);
            self.reviewed = Some(inbox);
        }
        let continues_at = self.reviewed.as_ref().map(|_| now);
        let credits_at = (self.credit_bytes > 0).then(|| now.plus_millis(RELIABLE_TICK_MS));
        let listens_at = self.tend_listeners(now, batch);
        [continues_at, credits_at, listens_at, self.reviews_at].into_iter().flatten().min()
    }

    fn follow_home(&mut self, now: Time) {
        let reach = self.find_home();
        if reach != self.reach {
            self.reach = reach;
            self.era += 1;
            self.repeats_at = Some(now);
            self.review_at(now);
        }
    }

    fn find_home(&self) -> Option<Reach> {
        let table = self.tenant.table();
        let routes = table.routes();
        let seat = Seat::find(&self.tenant.section().streams.as_ref()?.home, &self.shared.brokers(), routes)?;
        let home = seat.broker;
        let term = seat.term?;
        let is_reached = home == self.shared.own || routes.hop(home).is_some();
        let own_incarnation = self.shared.incarnation();
        is_reached.then(|| Reach { home, home_incarnation: routes.incarnation(home), term, own_incarnation })
    }

    fn give_credit(&mut self, now: Time, batch: &mut Batch) {
        if let Some(bytes) = self.session.credit() {
            self.pulls.lock().credited(bytes);
            self.credit_bytes += bytes;
        }
        if self.credit_bytes == 0 {
            return;
        }
        let bytes = self.credit_bytes.to_string();
        let credit = Note { subject: CREDIT_SUBJECT, inbox: &self.inbox, payload: bytes.as_bytes(), ..Note::default() };
        if self.tell_home(credit, now, batch).is_ok() {
            self.credit_bytes = 0;
        }
    }

    /// Ends the pulls of an inbox if its worker has gone, or if no answer will come.
    fn review(&mut self, inbox: &str, expected: &Expected, now: Time, batch: &mut Batch) {
        if !self.is_subscribed(inbox, batch) {
            return self.end(inbox, expected, now, batch);
        }
        let is_lost = expected.era != Some(self.era) && self.reach.is_some();
        let is_overdue = expected.overdue_at.is_some_and(|time| time <= now);
        // A review visits all inboxes, so it must not follow each single expiry.
        let next_review = now.plus_millis(PULL_REVIEW_MS_MIN);
        if !is_lost && !is_overdue {
            if let Some(time) = expected.overdue_at {
                self.review_at(time.max(next_review));
            }
            return;
        }
        let repeated = expected.single.filter(|_| is_lost).and_then(|single| repetition(single, now));
        let messages = expected.rest.messages.saturating_sub(u64::from(repeated.is_some()));
        if messages > 0 && self.tell_client(inbox, Amount { messages, ..expected.rest }, now, batch).is_err() {
            return self.review_at(next_review);
        }
        // The home may still have the pulls, so they end before one is repeated.
        self.end(inbox, expected, now, batch);
        if let Some(body) = repeated {
            self.repeat(inbox, expected, &body, now, batch);
        }
    }

    /// Forgets the pulls of an inbox, here and at the home.
    fn end(&self, inbox: &str, expected: &Expected, now: Time, batch: &mut Batch) {
        self.pulls.lock().remove(inbox);
        let subject = format!("{END_PREFIX}{}", expected.consumer);
        if self.tell_home(Note { subject: &subject, inbox, ..Note::default() }, now, batch).is_err() {
            // The pulls end with the next delivery that finds no subscription.
            self.tenant.counters().class(Class::Ctrl).dropped(DropReason::Unsaid, 1);
        }
    }

    /// Sends the latest pull of an inbox again.
    fn repeat(&mut self, inbox: &str, lost: &Expected, body: &str, now: Time, batch: &mut Batch) {
        let window_bytes = self.window_bytes();
        let expected = Expected { rest: Amount::ONE, era: Some(self.era), ..lost.clone() };
        self.record(inbox, expected, window_bytes);
        let subject = format!("{PULL_PREFIX}{}", lost.consumer);
        let headers = with_window(b"", window_bytes).unwrap_or_default();
        let pull = Note { subject: &subject, inbox, headers: &headers, payload: body.as_bytes() };
        if self.tell_home(pull, now, batch).is_err() && self.pulls.lock().keep_for_repeat(inbox) {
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
    fn tell_client(&self, inbox: &str, unfilled: Amount, now: Time, batch: &mut Batch) -> Result<(), Full> {
        let Ok(name) = RawName::parse(inbox.as_bytes()) else { return Ok(()) };
        let headers = timeout(unfilled);
        let reply_token = Some(token(self.session.id(), self.shared.incarnation()));
        let pattern = self.pattern(Class::Bulk, name);
        let status = Message { headers: headers.as_bytes(), reply_token, shown: Some(""), ..pattern };
        deliver(&self.shared, &status, now, batch).map(drop)
    }

    /// Sends the home a message in the session's name, without rules and rate limits. Sends nothing if the home is out
    /// of reach, because the home then ends the pulls itself.
    fn tell_home(&self, note: Note<'_>, now: Time, batch: &mut Batch) -> Result<(), Full> {
        let Note { subject, inbox, headers, payload } = note;
        let (Some(reach), Ok(name)) = (self.reach, RawName::parse(subject.as_bytes())) else { return Ok(()) };
        let shared = &*self.shared;
        let pattern = self.pattern(Class::Ctrl, name);
        let reply_token = Some(self.session.id());
        let message = Message { reply: inbox.as_bytes(), headers, payload, reply_token, groups_only: true, ..pattern };
        batch.work.add(WORK_KEPT);
        if reach.home == shared.own {
            return shared.reliable.home.push(&message, None, now);
        }
        let home = TargetBroker::home(reach.home, HomeGroup::Serves);
        publish_to_broker(shared, &self.session, self.tenant.table().routes(), home, &message, now, batch)
    }

    fn pattern<'m>(&'m self, class: Class, name: RawName<'m>) -> Message<'m> {
        let destination = Destination::of(self.tenant.id(), class, name);
        Message::pattern(&self.tenant, destination, &self.sender, self.shared.incarnation())
    }
}

impl Drop for Puller {
    fn drop(&mut self) {
        self.shared.reliable.pullers.remove(self.tenant.key(), &self.session);
    }
}
