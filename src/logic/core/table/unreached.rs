//! The part of a routing result that lists the subscribers and streams that match a subject, but are at unreachable
//! brokers.

use std::collections::BTreeSet;

use crate::mesh::routes::BrokerIndex;

/// Unreachable subscribers of one subject. Observers do not count, nor do known subscribers for which the message is
/// buffered.
#[derive(Debug, Default)]
pub struct Unreached {
    /// Number of copies that each message loses: one for the plain subscribers of each broker, and one for each queue
    /// group without a reachable member.
    pub copies: usize,
    /// Brokers that are known to have a matching subscriber.
    pub known: BTreeSet<BrokerIndex>,
    /// Brokers that have subscribers whose filters are not known here.
    pub presumed: Vec<BrokerIndex>,
}

impl Unreached {
    /// Returns true if `broker` loses a copy.
    #[must_use]
    pub fn contains(&self, broker: BrokerIndex) -> bool {
        self.known.contains(&broker) || self.presumed.contains(&broker)
    }
}

/// Knowledge about the streams of a tenant whose home is another broker.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum FarStreams {
    /// Any subject may be stored: this broker has never reached the home, or has not received its latest subjects.
    #[default]
    Unknown,
    /// No subject is stored.
    Absent,
    /// The table has the stored subjects.
    Listed,
}
