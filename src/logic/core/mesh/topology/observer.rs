//! Announces which brokers have an *observer* of all tenants: a superuser's subscription that gets copies of their
//! messages. The record is one flag per broker, and names no tenant.
//!
//! Each broker signs its own record. A broker with a publisher of a tenant pulls the interest of all observing brokers
//! that it reaches for this tenant. Details of the observed tenants travel in their own lanes only.
//!
//! A superuser's filter over all tenants is one record on the superuser's broker (`Interests::observe`). An observer
//! that does not respond delays only the first publish, and gets no messages. If a tenant has no publisher at a broker,
//! its advisories from this broker do not reach observers at other brokers.

use super::record::{begin_signed_bytes, put_field};
use super::{Consent, Item, LinkError, Topology};
use crate::mesh::edge::EdgeKey;
use crate::mesh::routes::BrokerIndex;
use crate::name::{Label, NodeId};

/// Observer record of a broker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ObserverRecord {
    /// The broker.
    pub node: NodeId,
    /// Sequence number, which grows with every change within one incarnation.
    pub seq: u64,
    /// True if it has an observer.
    pub present: bool,
    /// Its signature.
    pub end: Consent,
}

impl ObserverRecord {
    /// Returns the bytes that the broker signs.
    #[must_use]
    pub fn signed_bytes(fabric: &Label, node: &NodeId, incarnation: u64, seq: u64, present: bool) -> Vec<u8> {
        let mut bytes = begin_signed_bytes(b"glocal observer 1", fabric);
        put_field(&mut bytes, node.to_string().as_bytes());
        bytes.extend_from_slice(&incarnation.to_le_bytes());
        bytes.extend_from_slice(&seq.to_le_bytes());
        bytes.push(u8::from(present));
        bytes
    }

    pub(super) const fn order(&self) -> (u64, u64) {
        (self.end.incarnation, self.seq)
    }
}

impl Topology {
    /// Announces to all brokers whether this one has an observer of all tenants.
    pub fn announce_observer(&mut self, present: bool) {
        let Some(node) = self.brokers.name(self.own).cloned() else { return };
        let seq = self.observers.get(&self.own).map_or(1, |known| known.seq + 1);
        let bytes = ObserverRecord::signed_bytes(&self.fabric, &node, self.incarnation, seq, present);
        let end = Consent { incarnation: self.incarnation, signature: self.crypto.sign(&bytes) };
        self.observers.insert(self.own, ObserverRecord { node, seq, present, end });
        self.flood(Item::Observer(self.own), None);
    }

    /// Returns the other brokers that have an observer of all tenants, in order.
    pub fn observing(&self) -> impl Iterator<Item = BrokerIndex> {
        self.observers
            .iter()
            .filter(|(broker, record)| record.present && **broker != self.own)
            .map(|(broker, _)| *broker)
    }

    /// Returns true if an observer record of another broker has changed since the last call.
    pub(crate) const fn take_observers_changed(&mut self) -> bool {
        std::mem::replace(&mut self.changes.observers, false)
    }

    pub(super) fn on_observer(&mut self, from: EdgeKey, record: ObserverRecord) -> Result<(), LinkError> {
        let broker = self.brokers.index(&record.node).ok_or(LinkError::Unknown)?;
        if broker == self.own {
            // The record is a duplicate, or from an earlier incarnation.
            return Ok(());
        }
        let known = self.observers.get(&broker).map(ObserverRecord::order);
        if known.is_some_and(|known| record.order() <= known) {
            self.on_known_record(from, Item::Observer(broker), known == Some(record.order()));
            return Ok(());
        }

        let key = self.keys.get(&broker).ok_or(LinkError::NoKey)?;
        if key.incarnation != record.end.incarnation {
            return Err(LinkError::NoKey);
        }
        let bytes = ObserverRecord::signed_bytes(
            &self.fabric,
            &record.node,
            record.end.incarnation,
            record.seq,
            record.present,
        );
        if !self.crypto.verify(&key.key, &bytes, &record.end.signature) {
            return Err(LinkError::Signature);
        }

        self.observers.insert(broker, record);
        self.changes.observers = true;
        self.flood(Item::Observer(broker), Some(from));
        Ok(())
    }

    /// Forgets the observer record of a broker that has begun a new incarnation.
    pub(super) fn forget_observer(&mut self, broker: BrokerIndex) {
        self.changes.observers |= self.observers.remove(&broker).is_some();
    }
}
