//! Announces which broker is active in a *cell*, a group of brokers that store streams in one database. A *home record*
//! has the broker's *term*, the number of its takeover, and names no tenant.
//!
//! Each broker signs its own record. The records are in no digest. Instead, every broker sends the known records to a
//! new neighbour, and repeats them with each digest.

use super::record::{begin_signed_bytes, put_field};
use super::{Consent, Item, LinkError, Topology};
use crate::mesh::edge::EdgeKey;
use crate::mesh::routes::BrokerIndex;
use crate::name::{Label, NodeId};

/// Home record of a broker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HomeRecord {
    /// The broker.
    pub node: NodeId,
    /// Sequence number, which grows with every change within one incarnation.
    pub seq: u64,
    /// Term in which it holds its cell's database, or 0 if it stands by.
    pub term: u64,
    /// Its signature.
    pub end: Consent,
}

impl HomeRecord {
    /// Returns the bytes that the broker signs.
    #[must_use]
    pub fn signed_bytes(fabric: &Label, node: &NodeId, incarnation: u64, seq: u64, term: u64) -> Vec<u8> {
        let mut bytes = begin_signed_bytes(b"glocal home 1", fabric);
        put_field(&mut bytes, node.to_string().as_bytes());
        bytes.extend_from_slice(&incarnation.to_le_bytes());
        bytes.extend_from_slice(&seq.to_le_bytes());
        bytes.extend_from_slice(&term.to_le_bytes());
        bytes
    }

    const fn order(&self) -> (u64, u64) {
        (self.end.incarnation, self.seq)
    }
}

impl Topology {
    /// Announces to all brokers the term in which this one is active, or with 0 that it stands by.
    pub fn announce_term(&mut self, term: u64) {
        let Some(node) = self.brokers.name(self.own).cloned() else { return };
        let seq = self.homes.get(&self.own).map_or(1, |known| known.seq + 1);
        let bytes = HomeRecord::signed_bytes(&self.fabric, &node, self.incarnation, seq, term);
        let end = Consent { incarnation: self.incarnation, signature: self.crypto.sign(&bytes) };
        self.adopt_home(self.own, HomeRecord { node, seq, term, end }, None);
    }

    /// Returns the brokers that say that they are active, with their terms.
    pub fn terms(&self) -> impl Iterator<Item = (BrokerIndex, u64)> {
        self.homes.iter().map(|(broker, record)| (*broker, record.term)).filter(|(_, term)| *term > 0)
    }

    pub(super) fn on_home(&mut self, from: EdgeKey, record: HomeRecord) -> Result<(), LinkError> {
        let broker = self.brokers.index(&record.node).ok_or(LinkError::Unknown)?;
        if broker == self.own {
            // The record is a duplicate, or from an earlier incarnation.
            return Ok(());
        }
        let known = self.homes.get(&broker).map(HomeRecord::order);
        if known.is_some_and(|known| record.order() <= known) {
            self.on_known_record(from, Item::Home(broker), known == Some(record.order()));
            return Ok(());
        }

        let HomeRecord { node, seq, term, end } = &record;
        let key = self.keys.get(&broker).filter(|key| key.incarnation == end.incarnation).ok_or(LinkError::NoKey)?;
        let bytes = HomeRecord::signed_bytes(&self.fabric, node, end.incarnation, *seq, *term);
        if !self.crypto.verify(&key.key, &bytes, &end.signature) {
            return Err(LinkError::Signature);
        }
        self.adopt_home(broker, record, Some(from));
        Ok(())
    }

    fn adopt_home(&mut self, broker: BrokerIndex, record: HomeRecord, from: Option<EdgeKey>) {
        self.homes.insert(broker, record);
        // The routes contain the terms.
        self.changes.edges = true;
        self.flood(Item::Home(broker), from);
    }

    /// Sends all home records to a new neighbour, behind the keys that it needs for them.
    pub(super) fn introduce_homes(&mut self, key: EdgeKey) {
        if let Some(own) = self.own_edges.get_mut(&key) {
            own.unsent.extend(self.homes.keys().flat_map(|broker| [Item::Key(*broker), Item::Home(*broker)]));
        }
    }
}
