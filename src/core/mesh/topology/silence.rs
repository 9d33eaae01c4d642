//! Routes around an edge whose bridge is up, but whose peer does not answer.
//!
//! A stalled link often returns within seconds, and keeps its queued messages if the bridge stays. So an end announces a
//! silent edge as down only if its peer can be reached in another way. When the peer answers again, both ends agree on a
//! new epoch, on the same bridge.

use std::collections::{BTreeMap, BTreeSet};

use super::{LinkState, LinkStatement, Topology};
use crate::mesh::edge::EdgeKey;
use crate::mesh::routes::BrokerIndex;

impl Topology {
    /// Notes that the peer of an edge of this broker has fallen silent, or answers again.
    pub fn set_silent(&mut self, key: EdgeKey, is_silent: bool) {
        let Some(own) = self.own_edges.get_mut(&key).filter(|own| own.up) else { return };
        own.is_silent = is_silent;
        self.avoid_if_silent(key);
        if !is_silent {
            self.propose_again(key);
        }
    }

    /// Returns true if one of the ends has announced an edge of this broker as down, although its bridge is up.
    #[must_use]
    pub fn is_avoided(&self, key: EdgeKey) -> bool {
        let Some(own) = self.own_edges.get(&key) else { return false };
        let state = self.edges.get(own.place).and_then(|edge| edge.state.as_ref());
        matches!(state, Some(LinkState::Down { epoch, .. }) if own.first_epoch.is_some_and(|first| *epoch >= first))
    }

    /// Announces a silent edge as down, if there is a way around it.
    pub(super) fn avoid_if_silent(&mut self, key: EdgeKey) {
        let Some(own) = self.own_edges.get(&key).filter(|own| own.is_silent) else { return };
        let place = own.place;
        let by = own.end;
        let Some(&LinkState::Up { epoch, .. }) = self.edges.get(place).and_then(|edge| edge.state.as_ref()) else {
            return;
        };
        if self.has_detour(place)
            && let Some(end) = self.consent(place, epoch, LinkStatement::Down)
        {
            self.adopt(place, LinkState::Down { epoch, by, end }, None);
        }
    }

    /// Returns true if other edges that are up join the ends of this one.
    fn has_detour(&self, place: usize) -> bool {
        let Some([from, to]) = self.edges.get(place).map(|edge| edge.ends) else { return false };
        let mut neighbours: BTreeMap<BrokerIndex, Vec<BrokerIndex>> = BTreeMap::new();
        for (other, edge) in self.edges.iter().enumerate() {
            if other != place && matches!(edge.state, Some(LinkState::Up { .. })) {
                let [a, b] = edge.ends;
                neighbours.entry(a).or_default().push(b);
                neighbours.entry(b).or_default().push(a);
            }
        }
        let mut reached = BTreeSet::new();
        let mut open = vec![from];
        while let Some(broker) = open.pop() {
            if reached.insert(broker) {
                open.extend(neighbours.get(&broker).into_iter().flatten());
            }
        }
        reached.contains(&to)
    }
}
