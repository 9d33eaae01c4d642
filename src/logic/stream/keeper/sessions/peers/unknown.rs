//! Queues every message for a peer whose filters this store may lack, so that it acknowledges no message that an outage
//! could then lose. A new site knows no filters of its home, and any store may have no memory for a filter.
//!
//! The store records a demand for `>` in the peer's name. Like a real demand, it is stored, reaches the broker's routing
//! table, and is passed on to the other sites. The peer's digest does not include it, so the store requests the peer's
//! list of filters, and the first list without a refusal withdraws the demand.

use glocal_core::name::RawFilter;

use super::super::entry::DemandLevel;
use super::super::filters::{Demand, is_hidden};
use super::super::{Number, Sessions};
use crate::keeper::Keeper;

const ALL_TOPICS: &str = ">";

impl Sessions {
    /// At a site that has never reached its home, assumes that the home wants all topics. An isolated store would only
    /// fill its queue.
    pub(super) fn review_unknown_home(&mut self, keeper: &mut Keeper) {
        let is_unknown = |home: &Number| self.peers.get(home).is_some_and(|peer| !peer.has_answered);
        let Some(home) = self.home_queue(keeper).filter(is_unknown) else { return };
        if !keeper.sites.is_isolated {
            self.assume_all_topics(keeper, home, DemandLevel::Persistent);
        } else if let Ok(all) = RawFilter::parse(ALL_TOPICS.as_bytes()) {
            self.set_want(keeper, &all, Demand { peer: home, ..Demand::default() });
        }
    }

    /// Assumes that a peer has a demand of at least this level for all topics. Its memory needs no admission, because
    /// each peer has one such demand at most.
    pub(super) fn assume_all_topics(&mut self, keeper: &mut Keeper, peer: Number, want: DemandLevel) {
        let Ok(all) = RawFilter::parse(ALL_TOPICS.as_bytes()) else { return };
        let want = want.max(self.demand_of(peer, &all).want);
        self.set_want(keeper, &all, Demand { peer, want, payer: self.account_of(peer) });
    }

    /// Returns true if a peer's new demand would replace a higher one that stands in for its refused filters.
    pub(super) fn lowers_assumed_demand(&self, filter: &RawFilter, new: Demand) -> bool {
        filter.as_str() == ALL_TOPICS
            && self.peers.get(&new.peer).is_some_and(|peer| !peer.refused_payers.is_empty())
            && new.want < self.demand_of(new.peer, filter).want
    }

    /// Returns the demands that may stand in for a filter of a topic that begins with `$`. MQTT hides these topics from
    /// `>`, so the search of the filters does not find them.
    pub(in crate::keeper::sessions) fn assumed_for_hidden(&self, name: &str) -> &[Demand] {
        match self.filters.all.get_key_value(ALL_TOPICS) {
            Some((all, holders)) if is_hidden(all, name) => &holders.peers,
            _ => &[],
        }
    }
}
