//! Reports publishes that have missed a broker because it was unreachable, as in a network partition.
//!
//! Subscribers in reach always get the message. The publish has *failed* if it has missed its stream, or if nobody has got it. A
//! failure is reported like a refusal, with the code `unreachable`. Any other miss is an [`Event::Unreached`].

use std::fmt;

use glocal_core::deny::{Access, Deny};
use glocal_wire::control;

use crate::Client;
use crate::backlog::End;
use crate::error::Denied;
use crate::state::{Event, Inner};
use crate::sync::lock;

/// Brokers that have not got a message.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Unreached {
    /// Number of these brokers.
    pub brokers: u32,
    /// True if one of them has the stream that stores the message.
    pub stream: bool,
    /// True if the client's broker does not know whether [`Self::broker`] wants the message.
    pub presumed: bool,
    /// True if the message was sent to [`Self::broker`], which has not acknowledged it. It may have arrived.
    pub sent: bool,
    /// True if subscribers in reach have got the message.
    pub delivered: bool,
    /// Name of the home, or else of one of the brokers. The holder of a grant does not learn it.
    pub broker: Option<String>,
    /// Name of the edge that is down on the way to that broker.
    pub edge: Option<String>,
}

/// Numbers of a client's publishes that have missed a broker. Requests do not count.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct UnreachedTotals {
    /// Publishes that have [failed](Unreached::is_failure).
    pub failed: u64,
    /// Publishes that have reached only some of their subscribers.
    pub partial: u64,
    /// Highest number of brokers that one publish has missed.
    pub brokers: u32,
    /// The last failure, or else the last partial publish.
    pub last: Option<Unreached>,
}

impl Unreached {
    fn new(notice: control::Unreached) -> Self {
        let control::Unreached { brokers, stream, presumed, sent, delivered, broker, edge, .. } = notice;
        let named = |name: String| (!name.is_empty()).then_some(name);
        Self { brokers, stream, presumed, sent, delivered, broker: named(broker), edge: named(edge) }
    }

    /// Returns true if the message has missed its stream, or if nobody has got it.
    #[must_use]
    pub const fn is_failure(&self) -> bool {
        self.stream || !self.delivered
    }

    /// Joins two notices about one message. The result names the home, if one of them does.
    fn and(self, other: Self) -> Self {
        let is_same_broker = self.broker == other.broker;
        let brokers = self.brokers.saturating_add(other.brokers).saturating_sub(u32::from(is_same_broker));
        Self { brokers, ..if other.stream && !self.stream { other } else { self } }
    }

    /// Returns a sentence about the named broker, such as "the broker hub/h is out of reach: the edge e is down".
    #[must_use]
    pub fn cause(&self) -> String {
        let broker = self.broker.as_ref().map_or_else(|| "the home".to_owned(), |name| format!("the broker {name}"));
        match &self.edge {
            Some(edge) => format!("{broker} is out of reach: the edge {edge} is down"),
            None if self.sent => format!("{broker} has not acknowledged it"),
            None => format!("{broker} is out of reach, or does not serve the streams"),
        }
    }

    /// Returns the failure as a refusal.
    pub(crate) fn denied(&self, subject: &str) -> Denied {
        let code = Deny::Unreachable.code().to_owned();
        Denied { access: Access::Write, subject: subject.to_owned(), code, text: self.to_string(), retry_after: None }
    }
}

impl fmt::Display for Unreached {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let verb = if self.presumed || self.sent { "may have missed" } else { "has missed" };
        match (self.stream, self.brokers) {
            (true, _) => write!(f, "the message {verb} its stream")?,
            (false, 1) => write!(f, "the message {verb} subscribers at 1 broker")?,
            (false, brokers) => write!(f, "the message {verb} subscribers at {brokers} brokers")?,
        }
        write!(f, ", because {}", self.cause())?;
        match (self.delivered, self.stream) {
            // The holder of a grant learns nothing about the owner's subscribers.
            _ if self.broker.is_none() => Ok(()),
            (true, _) => f.write_str("; subscribers in reach have it"),
            (false, false) => f.write_str("; no other subscriber has it"),
            (false, true) => Ok(()),
        }
    }
}

impl Client {
    /// Returns the numbers of publishes that have missed a broker. They are complete after [`Client::flush`] and
    /// [`Client::acknowledged`]. Brokers before 0.6.0 report none.
    #[must_use]
    pub fn unreached(&self) -> UnreachedTotals {
        lock(&self.inner().state).unreached.clone()
    }

    /// Returns the cut that has caused the last [`crate::RequestError::NoResponders`] of this client, if it was a cut. Each one
    /// is returned once.
    #[must_use]
    pub fn take_cut_of_last_request(&self) -> Option<Unreached> {
        lock(&self.inner().state).cut_of_last_request.take()
    }
}

impl Inner {
    /// Processes a notice of the broker. One with a number precedes the answer to its publish or request.
    pub(crate) fn on_unreached(&self, notice: control::Unreached) {
        let (number, messages) = (notice.seq, notice.messages);
        let unreached = Unreached::new(notice);
        if number == 0 {
            return self.report_unreached(&unreached, messages);
        }
        let mut state = lock(&self.state);
        if let Some(request) = state.requests.get_mut(&number) {
            // A subscriber in reach keeps the broker from saying that there are no responders, but only the home may answer.
            let is_over = request.is_for_home && unreached.stream && !unreached.sent;
            request.unreached = Some(unreached);
            if is_over {
                state.end_unanswered(number);
            }
        } else if let Some(pending) = state.pending.get_mut(&number).filter(|pending| !pending.is_request) {
            pending.unreached = Some(match pending.unreached.take() {
                Some(earlier) => Box::new(earlier.and(unreached)),
                None => Box::new(unreached),
            });
        }
    }

    /// Counts publishes, and emits their event.
    pub(crate) fn report_unreached(&self, unreached: &Unreached, messages: u64) {
        let mut state = lock(&self.state);
        let totals = &mut state.unreached;
        totals.brokers = totals.brokers.max(unreached.brokers);
        let count = if unreached.is_failure() { &mut totals.failed } else { &mut totals.partial };
        *count = count.saturating_add(messages);
        if unreached.is_failure() || totals.failed == 0 {
            totals.last = Some(unreached.clone());
        }
        drop(state);

        if unreached.is_failure() {
            self.counters.denied.fetch_add(messages, std::sync::atomic::Ordering::Relaxed);
            // The client does not keep the subjects of its publishes.
            self.emit(Event::Denied(unreached.denied("")));
        } else {
            self.emit(Event::Unreached(unreached.clone()));
        }
    }
}

impl crate::state::State {
    /// Ends a request that has no responders.
    pub(crate) fn end_unanswered(&mut self, number: u64) {
        if let Some(request) = self.requests.remove(&number) {
            self.cut_of_last_request = request.unreached;
            request.queue.end(End::NoResponders);
        }
    }
}
