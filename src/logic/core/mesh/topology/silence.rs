//! Routes around a neighbouring broker's connection (*edge*) that is still open, but on which the peer has stopped
//! responding.
//!
//! A stalled link often returns within seconds, and keeps its queued messages if the bridge stays. So an end announces
//! a silent edge as down only if its peer can be reached over another path. When the peer responds again, both ends
//! agree on a new epoch, on the same bridge. They do so at most once in [`LINK_RETURN_HOLD_MS`], because each change
//! floods the fabric.

use super::{LinkState, LinkStatement, OwnEdge, Topology};
use crate::limits::LINK_RETURN_HOLD_MS;
use crate::mesh::edge::EdgeKey;
use crate::mesh::routes::{self, RouteEdge};

impl Topology {
    /// Notes that the peer of an edge of this broker has fallen silent, or responds again.
    pub fn set_silent(&mut self, key: EdgeKey, is_silent: bool) {
        if is_silent {
            self.note_failure(key);
        }
        let Some(own) = self.own_edges.get_mut(&key).filter(|own| own.is_up) else { return };
        if own.is_silent && !is_silent {
            own.end_silence(self.ticked_at);
        }
        own.is_silent = is_silent;
        own.seeks_detour = true;
        self.avoid_if_silent(key);
        self.announce_silence(key, is_silent);
        if !is_silent {
            self.propose_again(key);
        }
    }

    /// Returns true if one of the ends has announced an edge of this broker as down, although its bridge is up.
    #[must_use]
    pub fn is_avoided(&self, key: EdgeKey) -> bool {
        let Some(own) = self.own_edges.get(&key) else { return false };
        own.is_avoided(self.edges.get(own.index).and_then(|edge| edge.state.as_ref()))
    }

    /// Announces a silent edge as down, if there is a detour.
    pub(super) fn avoid_if_silent(&mut self, key: EdgeKey) {
        let Some(own) = self.own_edges.get_mut(&key).filter(|own| own.is_silent && own.seeks_detour) else { return };
        own.seeks_detour = false;
        let index = own.index;
        let by = own.end;
        let Some(&LinkState::Up { epoch, .. }) = self.edges.get(index).and_then(|edge| edge.state.as_ref()) else {
            return;
        };
        if self.has_detour(index)
            && let Some(end) = self.consent(index, epoch, LinkStatement::Down)
        {
            self.adopt(index, LinkState::Down { epoch, by, end }, None);
        }
    }

    /// Notes that an edge of the fabric is about to be known as up. It may be a detour, or an avoided edge that
    /// returns.
    pub(super) fn note_up(&mut self, index: usize) {
        let state = self.edges.get(index).and_then(|edge| edge.state.as_ref());
        for own in self.own_edges.values_mut() {
            own.seeks_detour = true;
            if own.index == index && own.is_avoided(state) {
                own.returned_at = Some(self.ticked_at);
            }
        }
    }

    /// Returns true if an avoided edge must not return yet, because its last return was too short a time ago.
    pub(super) fn is_held_down(&self, key: EdgeKey) -> bool {
        let returned = self.own_edges.get(&key).and_then(|own| own.returned_at);
        self.is_avoided(key)
            && returned.is_some_and(|returned| self.ticked_at < returned.plus_millis(LINK_RETURN_HOLD_MS))
    }

    /// Returns true if other edges that are up join the ends of this one.
    fn has_detour(&self, index: usize) -> bool {
        let Some(ends) = self.edges.get(index).map(|edge| edge.ends) else { return false };
        let others = self.edges().enumerate().filter(|(other, _)| *other != index);
        let links: Vec<RouteEdge> = others
            .filter_map(|(_, (_, [a, b], cost))| Some(RouteEdge { cost: cost?, ..RouteEdge::between([a, b]) }))
            .collect();
        routes::are_connected(self.brokers.len(), ends, &links)
    }
}

impl OwnEdge {
    /// Returns true if `state` says that the edge is down in an epoch of its present bridge.
    fn is_avoided(&self, state: Option<&LinkState>) -> bool {
        matches!(state, Some(LinkState::Down { epoch, .. }) if self.first_epoch.is_some_and(|first| *epoch >= first))
    }
}
