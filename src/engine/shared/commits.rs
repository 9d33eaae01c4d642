//! Publishes of the native protocol whose acknowledgement waits for the commit of a session store.
//!
//! Each has a *ticket*, which the store's answer names. An MQTT session keeps such a list itself.

use std::collections::BTreeMap;

use glocal_core::deny::{Access, Deny};
use glocal_core::limits::MQTT_COMMIT_MS_MAX;
use glocal_core::mqtt::stored::QUEUED;
use glocal_core::time::Time;
use glocal_wire::control::{Ack, Denied};
use parking_lot::Mutex;

use super::flows::Waiting;
use crate::message::encoder;

/// Table of these publishes. The queues of the home bound its size.
#[derive(Debug, Default)]
pub(crate) struct Commits(Mutex<Table>);

#[derive(Debug, Default)]
struct Table {
    last_ticket: u64,
    /// Publishes by their tickets, each with the time after which its answer counts as lost.
    waiting: BTreeMap<u64, (Time, Waiting)>,
}

impl Commits {
    /// Adds a publish, and returns its ticket. Forgets those whose store has ended without an answer.
    pub(crate) fn add(&self, waiting: Waiting, now: Time) -> u64 {
        let mut table = self.0.lock();
        while let Some(oldest) = table.waiting.first_entry().filter(|oldest| oldest.get().0 <= now) {
            oldest.remove();
        }
        table.last_ticket += 1;
        let ticket = table.last_ticket;
        table.waiting.insert(ticket, (now.plus_millis(MQTT_COMMIT_MS_MAX), waiting));
        ticket
    }

    /// Takes back a publish that the store has not been given.
    pub(crate) fn withdraw(&self, ticket: u64) {
        let removed = self.0.lock().waiting.remove(&ticket);
        if let Some((_, waiting)) = removed {
            // The publish itself is still an open part, so no acknowledgement is due.
            let _ = waiting.finish(0);
        }
    }

    /// Passes the store's answer to the publisher. A client chooses its reply subjects, so only its own tickets count.
    pub(crate) fn answer(&self, session: u64, ticket: u64, payload: &[u8]) {
        let mut table = self.0.lock();
        let is_own = table.waiting.get(&ticket).is_some_and(|(_, waiting)| waiting.session.id() == session);
        let Some((_, waiting)) = is_own.then(|| table.waiting.remove(&ticket)).flatten() else { return };
        drop(table);

        // A store whose sessions were just switched off answers with nothing.
        if payload != QUEUED && !payload.is_empty() {
            return encoder::answer(&waiting.session, &refusal(waiting.number).into());
        }
        if let Some(targets) = waiting.finish(0) {
            encoder::answer(&waiting.session, &Ack { seq: waiting.number, targets }.into());
        }
    }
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
