//! Records that tell all brokers of a tenant where its messages are wanted and may travel. A *presence* record says
//! whether a broker has any subscriber of the tenant. An *exclusion* record says that one end of a connection between
//! brokers refuses the tenant, although the signed rules allow it.
//!
//! Only the broker itself issues its records, with its incarnation and a growing sequence number. The newest record
//! wins on any path, and only new records are passed on. A broker that receives an older record than it knows responds
//! with the newer one. So two brokers that exchange their records converge.

use std::collections::BTreeMap;

use crate::mesh::routes::BrokerIndex;
use crate::name::Label;

/// Last record of one broker for one tenant: whether it has subscribers, or whether one of its edges is excluded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Presence {
    /// Incarnation of the broker.
    pub(crate) incarnation: u64,
    /// Sequence number, which grows with every change in that incarnation.
    pub(crate) seq: u64,
    /// True if the broker has any subscriber, or if the edge is excluded.
    pub(crate) present: bool,
}

/// End of an edge that excludes a tenant there by its own or its peer's configuration, although the bundle allows it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct EdgeExclusion {
    /// The end that announces the exclusion.
    pub(crate) end: BrokerIndex,
    /// The edge.
    pub(crate) edge: Label,
}

/// Record of an origin, as neighbours pass it on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Record {
    /// Presence of subscribers.
    Presence {
        /// Sequence number.
        seq: u64,
        /// True if the origin has any subscriber.
        present: bool,
    },
    /// Exclusion of one of the origin's edges for the tenant.
    Exclusion {
        /// The edge.
        edge: Label,
        /// Sequence number.
        seq: u64,
        /// True if the edge is excluded.
        excluded: bool,
    },
    /// Digest of all the neighbour's records of the tenant.
    Sum {
        /// The digest.
        digest: u64,
    },
    /// End of the neighbour's records of the tenant.
    End {
        /// Number of records sent.
        sent: u32,
    },
}

/// Result of a received record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Freshness {
    /// It is newer than the known record, and must be passed on.
    New,
    /// It is known.
    Repeat,
    /// It is older than this known record.
    Stale(Presence),
}

/// Subject of a record: the subscribers of a broker, or one of its edges.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Subject {
    /// Presence of subscribers at the broker.
    Subscribers(BrokerIndex),
    /// Exclusion of one of its edges.
    Edge(EdgeExclusion),
}

impl Subject {
    pub(crate) const fn broker(&self) -> BrokerIndex {
        match self {
            Self::Subscribers(broker) => *broker,
            Self::Edge(exclusion) => exclusion.end,
        }
    }
}

/// Last records for one tenant.
#[derive(Debug, Default)]
pub(crate) struct View(BTreeMap<Subject, Presence>);

impl View {
    /// Stores a record if it is newer than the known one.
    pub(crate) fn update(&mut self, subject: Subject, presence: Presence) -> Freshness {
        let version = |presence: &Presence| (presence.incarnation, presence.seq);
        match self.0.get(&subject) {
            Some(known) if version(known) > version(&presence) => Freshness::Stale(*known),
            Some(known) if version(known) == version(&presence) => Freshness::Repeat,
            _ => {
                self.0.insert(subject, presence);
                Freshness::New
            }
        }
    }

    /// Returns the last record about a subject.
    pub(crate) fn of(&self, subject: &Subject) -> Option<Presence> {
        self.0.get(subject).copied()
    }

    /// Returns all records, in order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (Subject, Presence)> {
        self.0.iter().map(|(subject, presence)| (subject.clone(), *presence))
    }

    /// Returns the subjects of all records that are present, in order.
    pub(crate) fn present(&self) -> impl Iterator<Item = &Subject> {
        self.0.iter().filter(|(_, presence)| presence.present).map(|(subject, _)| subject)
    }

    /// Notes the current incarnation of a broker, which makes its records of earlier ones void. Returns the subjects
    /// that were present.
    pub(crate) fn begin_incarnation(&mut self, broker: BrokerIndex, incarnation: u64) -> Vec<Subject> {
        let subscribers = Subject::Subscribers(broker);
        let is_known = self.0.contains_key(&subscribers);
        let lost = self.forget(|subject, known| subject.broker() == broker && known.incarnation < incarnation);
        if is_known {
            // Sequence number zero marks the record as void.
            self.0.entry(subscribers).or_insert(Presence { incarnation, seq: 0, present: false });
        }
        lost
    }

    /// Removes records. Returns the subjects that were present.
    pub(crate) fn forget(&mut self, should_remove: impl Fn(&Subject, &Presence) -> bool) -> Vec<Subject> {
        let mut lost = Vec::new();
        self.0.retain(|subject, known| {
            let stays = !should_remove(subject, known);
            if !stays && known.present {
                lost.push(subject.clone());
            }
            stays
        });
        lost
    }
}
