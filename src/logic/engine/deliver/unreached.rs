//! Records the unreachable brokers that a message has missed, as in a network partition (*cut*), and builds the notice
//! that tells its publisher.
//!
//! A partition never makes a publish fail: reachable subscribers get the message, and every other copy is counted as a
//! drop. Only clients that opt in get a notice, because other clients would treat the frame as an error.

use glocal_core::mesh::routes::{BrokerIndex, Routes};
use glocal_core::table::{FarStreams, Match};
use glocal_core::tenant::Tenant;
use glocal_wire::control::Unreached;

use crate::deliver::home::HomeCopy;
use crate::message::queued::Queued;
use crate::shared::Shared;

/// Brokers that have not got one message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Missed {
    /// Number of these brokers.
    pub(crate) brokers: u32,
    /// The home, or else one of them. `None` if the publisher must not learn it.
    pub(crate) named: Option<BrokerIndex>,
    /// True if the message has missed its stream.
    pub(crate) is_stream: bool,
    /// True if it is not known whether the named broker wants the message.
    pub(crate) is_presumed: bool,
    /// True if the message was sent to the named broker, which has not acknowledged it.
    pub(crate) is_sent: bool,
    /// True if reachable subscribers have the message.
    pub(crate) is_delivered: bool,
}

impl Missed {
    const fn one(broker: BrokerIndex) -> Self {
        Self {
            brokers: 1,
            named: Some(broker),
            is_stream: false,
            is_presumed: false,
            is_sent: false,
            is_delivered: false,
        }
    }

    /// Returns the brokers that are unreachable when a message is published. For a reply, `requester` is the broker of
    /// the request, if that broker is unreachable.
    pub(crate) fn at_origin(found: &Match, home: Option<&HomeCopy>, requester: Option<BrokerIndex>) -> Option<Self> {
        let home = home.filter(|home| home.is_unavailable);
        let subscribed = found.unreached.as_deref();
        let is_subscribed = |broker| subscribed.is_some_and(|unreached| unreached.contains(broker));
        let known = subscribed.into_iter().flat_map(|unreached| &unreached.known).copied();
        let presumed = subscribed.into_iter().flat_map(|unreached| &unreached.presumed).copied();
        let others = home.map(|home| home.broker).into_iter().chain(requester).filter(|broker| !is_subscribed(*broker));
        let brokers = known.clone().count() + presumed.clone().count() + others.count();

        // The notice names one broker: the home, or else one that certainly wants the message, or else a presumed one.
        let named = match (home, known.chain(requester).next()) {
            (Some(home), _) => Self { is_stream: true, is_presumed: home.is_presumed, ..Self::one(home.broker) },
            (None, Some(broker)) => Self::one(broker),
            (None, None) => Self { is_presumed: true, ..Self::one(presumed.min()?) },
        };
        Some(Self { brokers: u32::try_from(brokers).unwrap_or(u32::MAX), ..named })
    }

    /// Returns all that the holder of a grant may learn: that the owner's streams are unreachable. The result does not
    /// depend on the subject, so it tells nothing about the owner's subscribers, nor about the subjects of its streams.
    pub(crate) fn under_grant(shared: &Shared, tenant: &Tenant, routes: &Routes) -> Option<Self> {
        let is_away =
            tenant.table().far_streams() != FarStreams::Absent && HomeCopy::is_cut_off(shared, tenant, routes);
        if is_away { Some(Self::stream_under_grant(shared)) } else { None }
    }

    /// Returns a stream that the holder of a grant may have missed.
    pub(crate) const fn stream_under_grant(shared: &Shared) -> Self {
        Self { is_stream: true, ..Self::one(shared.own) }.anonymous()
    }

    /// Returns a broker that was given up before it acknowledged the message.
    pub(crate) const fn given_up(broker: BrokerIndex, is_stream: bool) -> Self {
        Self { is_stream, is_sent: true, ..Self::one(broker) }
    }

    /// Accounts for the copy that a session store has queued. It may reach all subscribers behind the partition later,
    /// so their loss is only presumed.
    pub(crate) fn queued(self, queued: Queued) -> Self {
        let is_presumed = self.is_presumed || (queued.is_for_other_stores() && !self.is_stream);
        Self { is_delivered: self.is_delivered || queued.is_wanted(), is_presumed, ..self }
    }

    /// Removes the facts that the holder of a grant must not learn.
    pub(crate) const fn anonymous(self) -> Self {
        Self { named: None, is_presumed: true, ..self }
    }

    /// Returns the notice for the publish with the client's number `seq`.
    pub(crate) fn notice(self, shared: &Shared, routes: &Routes, seq: u64) -> Unreached {
        let brokers = shared.brokers();
        let broker = self.named.and_then(|broker| brokers.name(broker));
        let edge = self.named.and_then(|broker| routes.outages().edge(broker));
        Unreached {
            seq,
            messages: 1,
            brokers: self.brokers,
            stream: self.is_stream,
            presumed: self.is_presumed,
            sent: self.is_sent,
            delivered: self.is_delivered,
            broker: broker.map(ToString::to_string).unwrap_or_default(),
            edge: edge.map(ToString::to_string).unwrap_or_default(),
        }
    }
}
