//! Reports publishes that have missed a broker because it was unreachable, as in a network partition.
//!
//! Reachable subscribers always receive the message. The publish has *failed* if it missed its stream, or if no
//! subscriber received it. A failure is reported like a refusal, with the code `unreachable`. Any other miss is
//! reported as [`crate::Event::Unreached`].

use std::fmt;

use glocal_core::deny::{Access, Deny};
use glocal_wire::control;

use crate::error::Denied;

/// Report about the brokers that a message did not reach because of an outage.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Unreached {
    /// Number of unreached brokers.
    pub brokers: u32,
    /// True if an unreached broker has the stream that stores the message.
    pub stream: bool,
    /// True if the client's broker does not know whether [`Self::broker`] has a receiver for the message.
    pub presumed: bool,
    /// True if the message was sent to [`Self::broker`], which has not acknowledged it. It may have arrived.
    pub sent: bool,
    /// True if reachable subscribers received the message.
    pub delivered: bool,
    /// Name of one unreached broker. If the home is among these brokers, this is the home. A client that publishes
    /// under a grant does not learn the name.
    pub broker: Option<String>,
    /// Name of the edge that is down on the path to that broker.
    pub edge: Option<String>,
}

/// Counts of a client's publishes that missed an unreachable broker. Requests do not count.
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
    pub(crate) fn new(notice: control::Unreached) -> Self {
        let control::Unreached { brokers, stream, presumed, sent, delivered, broker, edge, .. } = notice;
        let broker = if broker.is_empty() { None } else { Some(broker) };
        let edge = if edge.is_empty() { None } else { Some(edge) };
        Self { brokers, stream, presumed, sent, delivered, broker, edge }
    }

    /// Returns true if the message missed its stream, or if nobody received it.
    #[must_use]
    pub const fn is_failure(&self) -> bool {
        self.stream || !self.delivered
    }

    /// Merges two notices about one message. If one of them names the home, so does the result.
    pub(crate) fn merge(self, other: Self) -> Self {
        let is_same_broker = self.broker == other.broker;
        let brokers = self.brokers.saturating_add(other.brokers).saturating_sub(u32::from(is_same_broker));
        let preferred = if other.stream && !self.stream { other } else { self };
        Self { brokers, ..preferred }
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
