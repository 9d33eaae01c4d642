//! Avoids sending link-state records to neighbours that have them already. A key with its certificates has more than a
//! kilobyte, and after the restart of a hub, each of its neighbours would exchange all keys with it.
//!
//! Before a digest with buckets, a broker lists a hash of each of its records. The neighbour then leaves these out,
//! until the next list. A list that has become wrong only delays a record until the next comparison of digests.

use std::collections::BTreeSet;

use super::digest::{hash, state_order};
use super::{Item, LinkMessage, LinkState, NeighbourMessage, Topology};
use crate::hash::fnv1a;
use crate::limits::{LINK_INVENTORY_MAX, LINK_KEYS_HOLD_MS};
use crate::mesh::edge::EdgeKey;
use crate::mesh::routes::{self, BrokerIndex, RouteEdge};

impl Topology {
    /// Returns the messages with which a neighbour finds the records that this broker lacks.
    pub(super) fn comparison_messages(&self, answer: bool) -> [LinkMessage; 2] {
        let hashes = self.hashes().filter_map(|(item, ..)| self.listed_hash(item)).take(LINK_INVENTORY_MAX).collect();
        let digest = NeighbourMessage::Digest { digest: self.digest(true), answer };
        [NeighbourMessage::Inventory { hashes }, digest].map(LinkMessage::Neighbour)
    }

    pub(super) fn on_inventory(&mut self, key: EdgeKey, mut hashes: Vec<u64>) {
        hashes.sort_unstable();
        if let Some(own) = self.own_edges.get_mut(&key) {
            own.inventory = hashes;
        }
    }

    /// Returns true if the neighbour on an edge has listed the present record of an item.
    pub(super) fn is_listed(&self, key: EdgeKey, item: Item) -> bool {
        let Some(own) = self.own_edges.get(&key) else { return false };
        if own.inventory.is_empty() {
            return false;
        }
        self.listed_hash(item).is_some_and(|hash| own.inventory.binary_search(&hash).is_ok())
    }

    fn listed_hash(&self, item: Item) -> Option<u64> {
        match item {
            // A new certificate for the same key has another signature.
            Item::Key(broker) => Some(hash("", &[fnv1a(self.keys.get(&broker)?.signature.iter().copied())])),
            Item::State(index) => {
                let edge = self.edges.get(index)?;
                Some(hash(edge.name.as_str(), &state_order(edge)?))
            }
            Item::Observer(_) | Item::Home(_) | Item::Silence(..) => None,
        }
    }

    /// On a new bridge, removes the keys that sign no known state, and whose brokers lie behind the neighbour. A hub
    /// that has started gets each of these from its own broker soon. Otherwise the first neighbours would each send all
    /// of them.
    ///
    /// Also removes the notice that the previous bridge of this edge is down. It would go to all brokers just before
    /// its successor.
    pub(super) fn omit_premature(&self, key: EdgeKey, items: &mut Vec<Item>) {
        let Some(own) = self.own_edges.get(&key) else { return };
        if items.is_empty() || self.ticked_at >= own.up_since.plus_millis(LINK_KEYS_HOLD_MS) {
            return;
        }
        let Some(edge) = self.edges.get(own.index) else { return };
        let Some(&peer) = edge.ends.get(1 - own.end) else { return };

        let is_earlier = |epoch: u64| own.first_epoch.is_none_or(|first| epoch < first);
        if matches!(edge.state, Some(LinkState::Down { epoch, .. }) if is_earlier(epoch)) {
            items.retain(|item| *item != Item::State(own.index));
        }

        let others = self.edges.iter().filter(|edge| !edge.ends.contains(&peer));
        let links: Vec<_> = others.map(|edge| RouteEdge::between(edge.ends)).collect();
        let mut needed = routes::connected_brokers(self.brokers.len(), self.own, &links);
        needed.insert(peer);
        needed.extend(self.signers());
        items.retain(|item| !matches!(item, Item::Key(broker) if !needed.contains(broker)));
    }

    /// Returns the brokers that have signed a known state or observer record.
    fn signers(&self) -> BTreeSet<BrokerIndex> {
        let of_states =
            self.edges.iter().flat_map(|edge| edge.ends.into_iter().filter(|end| edge.is_signed_by(*end, |_| true)));
        of_states.chain(self.observers.keys().copied()).collect()
    }
}
