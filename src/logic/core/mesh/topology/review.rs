//! Checks accepted link-state records again, and removes those whose certificate or date is no longer acceptable.
//!
//! A link key is accepted because of its certificate, and a record because of the key that signed it. The certificate
//! can be revoked or expire later, and the clock that was used for a check of a date can turn out to be wrong. Then all
//! records of that broker are removed. Otherwise a thief of its key could use such a late incarnation or epoch that the
//! records of the broker itself would be refused afterwards.

use super::{LinkError, LinkKey, Topology};
use crate::limits::INCARNATION_AHEAD_MS_MAX;
use crate::mesh::routes::BrokerIndex;

impl Topology {
    /// Forgets every broker whose certificate is no longer admitted, and every incarnation and epoch that is dated too
    /// far ahead.
    pub(super) fn review(&mut self) {
        let mut invalid = Vec::new();
        for (broker, key) in &self.keys {
            if *broker != self.own && !self.is_still_valid(key) {
                invalid.push(*broker);
            }
        }
        for broker in invalid {
            self.forget_broker(broker);
        }

        let latest = self.unix_ms.saturating_add(INCARNATION_AHEAD_MS_MAX);
        for edge in &mut self.edges {
            if edge.state.as_ref().is_some_and(|state| state.order().0 > latest) {
                edge.state = None;
                self.changes.edges = true;
            }
        }

        // Each proposal exceeds the last one, so the neighbour would refuse all further ones, too.
        for own in self.own_edges.values_mut().filter(|own| own.proposed > latest) {
            own.proposed = 0;
        }
    }

    /// Returns true if the broker of a key is in the bundle, and its date and its certificate are still acceptable.
    fn is_still_valid(&self, key: &LinkKey) -> bool {
        self.brokers.index(&key.node).is_some() && self.check_date(key.incarnation).is_ok() && self.crypto.admits(key)
    }

    /// Forgets all records that a broker has signed, and all states of its edges: the other ends signed them for the
    /// same bridges.
    fn forget_broker(&mut self, broker: BrokerIndex) {
        self.keys.remove(&broker);
        self.forget_observer(broker);
        self.homes.remove(&broker);
        for edge in &mut self.edges {
            if edge.ends.contains(&broker) {
                edge.state = None;
            }
        }
        self.changes.edges = true;
        self.changes.keys.insert(broker);
        // The next tick compares digests, because neighbours may have valid records of that broker by now.
        self.compared_at = None;
    }

    /// Refuses an incarnation or epoch that is dated too far ahead of the clock. Otherwise a peer could send the
    /// greatest number, which no later record could replace.
    pub(super) const fn check_date(&self, number: u64) -> Result<(), LinkError> {
        if number > self.unix_ms.saturating_add(INCARNATION_AHEAD_MS_MAX) {
            Err(LinkError::Ahead(number))
        } else {
            Ok(())
        }
    }
}
