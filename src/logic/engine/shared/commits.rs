//! Table of the native protocol's publishes whose acknowledgement waits until the store of persistent MQTT sessions has
//! committed them.
//!
//! Each publish has a *ticket*, which the store's response carries. An MQTT session tracks its publishes itself.
//!
//! A message that the store has queued for other brokers' stores survives a network partition. Its acknowledgement
//! therefore waits only briefly for the direct delivery to other brokers.

use std::collections::BTreeMap;
use std::task::{Context, Poll, Waker};

use glocal_core::deny::{Access, Deny};
use glocal_core::keys::TenantKey;
use glocal_core::time::Time;
use glocal_wire::control::{Ack, Denied};
use parking_lot::Mutex;

use super::flows::Waiting;
use crate::limits::{MQTT_COMMIT_MS_MAX, MQTT_QUEUED_ACK_MS_MAX};
use crate::message::encoder;

/// Publishes that wait for a commit. The capacity of the home's queues limits their number.
#[derive(Debug, Default)]
pub(crate) struct Commits(Mutex<Table>);

#[derive(Debug, Default)]
struct Table {
    last_ticket: u64,
    /// Publishes that await the store's response, by ticket.
    waiting: BTreeMap<u64, Publish>,
    /// Committed publishes that still wait briefly for other brokers, by ticket.
    committed: BTreeMap<u64, Publish>,
    /// Task that waits until `committed` has an entry.
    ticker: Option<Waker>,
}

#[derive(Debug)]
struct Publish {
    waiting: Waiting,
    since: Time,
    /// The publish's tenant, if the wait for other brokers may be cut short.
    short_wait_tenant: Option<TenantKey>,
}

/// Result of a publish at the session store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    Queued,
    /// Stored sessions were just disabled, so there is no commit to wait for.
    NoStore,
    Refused,
}

impl Commits {
    /// Adds a publish, and returns its ticket. Also removes the publishes for which the store's response is overdue.
    pub(crate) fn add(&self, waiting: Waiting, short_wait_tenant: Option<TenantKey>, now: Time) -> u64 {
        let mut table = self.0.lock();
        while pop_older(&mut table.waiting, MQTT_COMMIT_MS_MAX, now).is_some() {}
        table.last_ticket += 1;
        let ticket = table.last_ticket;
        table.waiting.insert(ticket, Publish { waiting, since: now, short_wait_tenant });
        ticket
    }

    /// Removes a publish that was not passed to the store.
    pub(crate) fn withdraw(&self, ticket: u64) {
        let removed = self.0.lock().waiting.remove(&ticket);
        if let Some(Publish { waiting, .. }) = removed {
            // The publish itself is still an open part, so no acknowledgement is due.
            let _ = waiting.finish(0);
        }
    }

    /// Passes the store's response to the publisher. A client can choose any reply subject, so a ticket is accepted
    /// only from the session that owns it.
    pub(crate) fn answer(&self, session: u64, ticket: u64, outcome: Outcome) {
        let mut table = self.0.lock();
        let is_own = table.waiting.get(&ticket).is_some_and(|publish| publish.waiting.session.id() == session);
        if !is_own {
            return;
        }
        let Some(publish) = table.waiting.remove(&ticket) else { return };
        drop(table);
        let waiting = &publish.waiting;

        if outcome == Outcome::Refused {
            return encoder::answer(&waiting.session, &refusal(waiting.number).into());
        }
        if let Some(targets) = waiting.finish(0) {
            encoder::answer(&waiting.session, &Ack { seq: waiting.number, targets }.into());
        } else if publish.short_wait_tenant.is_some() && outcome == Outcome::Queued {
            self.add_committed(ticket, publish);
        }
    }

    fn add_committed(&self, ticket: u64, publish: Publish) {
        let mut table = self.0.lock();
        table.committed.insert(ticket, publish);
        let ticker = table.ticker.take();
        drop(table);
        if let Some(ticker) = ticker {
            ticker.wake();
        }
    }

    /// Waits until there is a committed publish that can time out. Only one task may wait.
    pub(crate) fn poll_committed(&self, cx: &Context<'_>) -> Poll<()> {
        let mut table = self.0.lock();
        if !table.committed.is_empty() {
            return Poll::Ready(());
        }
        table.ticker = Some(cx.waker().clone());
        Poll::Pending
    }

    /// Removes a committed publish that has waited too long for other brokers, and returns it with its tenant.
    pub(crate) fn take_late(&self, now: Time) -> Option<(Waiting, TenantKey)> {
        let publish = pop_older(&mut self.0.lock().committed, MQTT_QUEUED_ACK_MS_MAX, now)?;
        Some((publish.waiting, publish.short_wait_tenant?))
    }
}

/// Removes the oldest publish, if it has waited for at least `millis`.
fn pop_older(publishes: &mut BTreeMap<u64, Publish>, millis: u64, now: Time) -> Option<Publish> {
    let first = publishes.first_entry()?;
    if now < first.get().since.plus_millis(millis) {
        return None;
    }
    Some(first.remove())
}

fn refusal(number: u64) -> Denied {
    Denied {
        access: Access::Write as u8,
        id: number,
        subject: String::new(),
        code: Deny::Congested.code().to_owned(),
        text: "the store could not queue the message for MQTT sessions; other subscribers have it".to_owned(),
        retry_after_ms: None,
    }
}
