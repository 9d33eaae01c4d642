//! Applies credit-based flow control to the deliveries from consumers to a client's session. It also handles the other
//! control messages that the client's broker sends about its pull requests.
//!
//! The mesh delivers in order, so a full session would block its whole tenant on its broker. The keeper therefore sends
//! a session at most its window, and continues when the broker gives credit. The session's broker states the window in a
//! header of each pull. Only a pull with this header is limited, because only then does credit return.

use std::collections::{BTreeMap, BTreeSet};

use glocal_core::home::{CREDIT_SUBJECT, END_PREFIX, LEAVE_SUBJECT, LISTEN_SUBJECT};
use glocal_core::jetstream::StatusLine;
use glocal_core::mesh::routes::BrokerIndex;
use glocal_core::time::Time;

use super::host::{Consumers, Parts};
use super::pull::Pull;
use crate::keeper::{Address, Operation, Owner};
use crate::limits::WINDOW_IDLE_MS;

/// Session of a client, as in its [`Address`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::keeper) struct Session {
    origin: BrokerIndex,
    token: u64,
}

impl Session {
    pub(in crate::keeper) const fn of(address: &Address) -> Self {
        Self { origin: address.origin, token: address.token }
    }
}

/// Deliveries in flight to one session, for which no credit has returned yet.
#[derive(Debug)]
struct InFlight {
    bytes: u64,
    /// Window of the pull that was served last.
    window_bytes: u64,
    /// Time at which the count expires, because credit may have been lost.
    expires_at: Time,
}

/// Flow control state of a tenant: the windows of sessions, congested brokers, and pulls that must be cancelled.
#[derive(Debug, Default)]
pub(in crate::keeper) struct Flow {
    sessions: BTreeMap<Session, InFlight>,
    /// Brokers that cannot accept deliveries now.
    congested: BTreeSet<BrokerIndex>,
    /// Addresses whose earlier deliveries wait for capacity in the mesh.
    backlogged: BTreeSet<Address>,
    /// Requesters that have disconnected. Their pulls are cancelled without a status.
    gone: BTreeSet<Address>,
    /// Brokers that have lost their route or have restarted.
    lost: BTreeSet<BrokerIndex>,
    /// Sessions that have read nothing of a full window for a long time.
    stalled: BTreeSet<Session>,
}

impl Flow {
    /// Returns true if a pull may get a message now.
    pub(in crate::keeper) fn admits(&self, pull: &Pull) -> bool {
        let in_flight_bytes = self.sessions.get(&Session::of(&pull.to)).map_or(0, |in_flight| in_flight.bytes);
        // The last message may exceed the window. Otherwise a message larger than the window could never be sent.
        !self.is_congested(&pull.to) && pull.window_bytes.is_none_or(|window| in_flight_bytes < window)
    }

    /// Returns true if an address, or its whole broker, cannot accept deliveries now.
    pub(in crate::keeper) fn is_congested(&self, to: &Address) -> bool {
        self.congested.contains(&to.origin) || self.backlogged.contains(to)
    }

    /// Makes the next step cancel the pulls and listeners of an address, without a status.
    pub(in crate::keeper) fn mark_gone(&mut self, to: Address) {
        self.gone.insert(to);
    }

    /// Counts a delivery of `bytes` bytes against the window of a pull's session.
    pub(in crate::keeper) fn count_delivery(&mut self, pull: &Pull, bytes: u64, now: Time) {
        let Some(window_bytes) = pull.window_bytes else { return };
        let session = Session::of(&pull.to);
        let before = self.sessions.get(&session).map_or(0, |in_flight| in_flight.bytes);
        let bytes = before + glocal_core::home::window_bytes(bytes);
        self.sessions.insert(session, InFlight { bytes, window_bytes, expires_at: now.plus_millis(WINDOW_IDLE_MS) });
    }

    /// Resets all windows, after a failed commit has discarded deliveries.
    pub(in crate::keeper) fn forget_windows(&mut self) {
        self.sessions.clear();
    }

    /// Returns true if the next step must cancel pulls.
    pub(in crate::keeper) fn has_pulls_to_cancel(&self) -> bool {
        !self.gone.is_empty() || !self.lost.is_empty() || !self.stalled.is_empty()
    }

    /// Returns the number of sessions with a count.
    pub(in crate::keeper) fn len(&self) -> usize {
        self.sessions.len()
    }
}

impl Consumers<'_> {
    /// Handles a flow control message under `$JS.FC.`. A broker's messages affect only the session for which they are
    /// sent, so they need no permission.
    pub(in crate::keeper) fn control_flow(&mut self, operation: &Operation) {
        let ended = operation.subject.strip_prefix(END_PREFIX);
        match (&*operation.subject, &operation.reply, ended) {
            (CREDIT_SUBJECT, Some(from), _) => {
                let bytes = std::str::from_utf8(&operation.payload).ok().and_then(|text| text.parse().ok());
                self.credit(Session::of(from), bytes.unwrap_or(0));
            }
            (LISTEN_SUBJECT, ..) => self.listen(operation),
            (LEAVE_SUBJECT, ..) => self.leave(operation),
            (_, Some(from), Some(names)) => self.end_pulls_of(from, names),
            // A client's response to flow control has no reply subject. It therefore reaches this arm even if its
            // stream is named `END`, and a refusal can be ignored.
            _ => drop(self.on_flow_control_response(operation)),
        }
    }

    fn credit(&mut self, session: Session, bytes: u64) {
        let now = self.now();
        let Some(in_flight) = self.flow_mut().sessions.get_mut(&session) else { return };
        // Credit can arrive for deliveries whose count has expired.
        in_flight.bytes = in_flight.bytes.saturating_sub(bytes);
        in_flight.expires_at = now.plus_millis(WINDOW_IDLE_MS);
        self.wake_blocked();
    }

    /// Cancels the pulls with one reply subject at the consumer `<stream>.<consumer>`.
    fn end_pulls_of(&mut self, from: &Address, names: &str) {
        let Parts { catalog, cache, agenda, now, .. } = self.parts();
        let Some((stream, consumer)) = names.split_once('.') else { return };
        let Ok(id) = catalog.consumer_id(stream, consumer) else { return };
        let Ok(consumer) = catalog.consumer_mut(id) else { return };
        if consumer.row.config.is_push() {
            return;
        }
        let before = consumer.pulls.queue.len();
        cache.visit(before);
        consumer.pulls.queue.retain(|pull| pull.to != *from);
        if consumer.pulls.queue.len() < before {
            consumer.used_at = now;
            agenda.wake(Owner::Consumer(consumer.id), now);
        }
    }

    /// Stops or resumes deliveries to a broker.
    pub(super) fn set_congested(&mut self, origin: BrokerIndex, is_congested: bool) {
        if is_congested {
            self.flow_mut().congested.insert(origin);
        } else if self.flow_mut().congested.remove(&origin) {
            self.wake_blocked();
        }
    }

    /// Stops or resumes deliveries to one address. The time in which they wait is no idle time of the session's window.
    pub(super) fn set_backlogged(&mut self, to: Address, is_backlogged: bool) {
        if is_backlogged {
            self.flow_mut().backlogged.insert(to);
        } else if self.flow_mut().backlogged.remove(&to) {
            self.credit(Session::of(&to), 0);
            self.wake_blocked();
        }
    }

    /// Makes the next step cancel the pulls from a lost broker. Their statuses arrive only if the broker reconnects
    /// soon.
    pub(super) fn lose_origin(&mut self, origin: BrokerIndex) {
        self.flow_mut().lost.insert(origin);
    }

    /// Makes the next step cancel the pulls of a requester that has not received a delivery.
    pub(super) fn lose_requester(&mut self, to: &Address) {
        self.flow_mut().mark_gone(to.clone());
        // No credit will be returned for that delivery, so the window is reset.
        if self.flow_mut().sessions.remove(&Session::of(to)).is_some() {
            self.wake_blocked();
        }
    }

    fn wake_blocked(&mut self) {
        self.visit(self.agenda().blocked.len());
        for id in std::mem::take(&mut self.agenda_mut().blocked) {
            self.wake(Owner::Consumer(id), self.now());
        }
    }

    /// Removes the counts of idle sessions, and cancels their pulls if their windows were full. Returns the time of the
    /// next call.
    pub(in crate::keeper) fn forget_idle_windows(&mut self) -> Option<Time> {
        let Parts { cache, flow, now, .. } = self.parts();
        let Flow { sessions, stalled, backlogged, .. } = flow;
        cache.visit(sessions.len() + backlogged.len());
        for to in backlogged.iter() {
            sessions
                .entry(Session::of(to))
                .and_modify(|in_flight| in_flight.expires_at = now.plus_millis(WINDOW_IDLE_MS));
        }
        sessions.retain(|session, in_flight| {
            let is_idle = in_flight.expires_at <= now;
            if is_idle && in_flight.bytes >= in_flight.window_bytes {
                stalled.insert(*session);
            }
            !is_idle
        });
        sessions.values().map(|in_flight| in_flight.expires_at).min()
    }

    /// Cancels the pulls of requesters, brokers and sessions that no longer accept deliveries.
    pub(in crate::keeper) fn end_dead_pulls(&mut self) {
        if !self.flow().has_pulls_to_cancel() {
            return;
        }
        let gone = std::mem::take(&mut self.flow_mut().gone);
        let lost = std::mem::take(&mut self.flow_mut().lost);
        let stalled = std::mem::take(&mut self.flow_mut().stalled);
        self.flow_mut().sessions.retain(|session, _| !lost.contains(&session.origin));
        self.listeners_mut().forget(|to| lost.contains(&to.origin) || gone.contains(to));
        self.visit(self.catalog().consumers.len() + self.catalog().pulls + self.flow().len() + self.listeners().len());
        if !stalled.is_empty() {
            // The listeners of stalled sessions stay, and continue with a new window.
            self.wake_blocked();
        }

        let Parts { catalog, agenda, output, now, .. } = self.parts();
        for consumer in catalog.consumers.values_mut() {
            // A source or mirror sends a new request when it has a new route, or after a timeout.
            if let Some(run) = consumer.run.take_if(|run| lost.contains(&run.to.origin) || gone.contains(&run.to)) {
                if run.may_idle_long() {
                    // This requester's timeout would be long, so notify it now.
                    output.answers.extend(run.interruption());
                }
                // The consumer's next step releases the memory that is charged for the run.
                agenda.wake(Owner::Consumer(consumer.id), now);
            }
            let before = consumer.pulls.queue.len();
            let is_push = consumer.row.config.is_push();
            consumer.pulls.queue.retain(|pull| {
                let is_lost = lost.contains(&pull.to.origin);
                let gets_status = !is_push && (is_lost || stalled.contains(&Session::of(&pull.to)));
                if gets_status {
                    output.answers.push(pull.end(StatusLine::RequestTimeout));
                }
                !gets_status && !is_lost && !gone.contains(&pull.to)
            });
            if consumer.pulls.queue.len() < before {
                consumer.used_at = now;
                agenda.wake(Owner::Consumer(consumer.id), now);
            }
        }
    }
}
