//! Keeps MQTT messages flowing between the *sites* (further stores) of a tenant whose main store (the *home*) was
//! restored from a backup, and so lacks the filters that the sites have added since.
//!
//! The home cannot wait for these filters, because they travel behind the messages of their site. A site is *unchecked*
//! from the moment at which the home [notices](super::restore) its restore until its filters are complete, or until its
//! sessions would have expired. Meanwhile:
//!
//! - It gets the messages with QoS 1 and 2 of all other sites, and discards those that nobody wants.
//! - The other sites learn of no lower demand, because the unchecked one may have the same filter.
//!
//! After an ordinary start no site is unchecked, so nothing of this costs a link or a queue anything.

use glocal_core::count::Drop as DropReason;
use glocal_core::mqtt::message::Message;
use glocal_core::name::{Class, RawFilter};

use super::super::entry::{DemandLevel, Item, WantChange};
use super::super::fan_out::FanOut;
use super::super::filters::Holders;
use super::super::{Number, Sessions};
use super::wire::Entry;
use crate::keeper::Keeper;

/// Maximum number of ended filters that a site keeps because of sites that a restored home has not heard, for each
/// start of the home. Clients that make up a filter for each request would otherwise fill its memory.
const MQTT_WITHHELD_FILTERS_MAX: u32 = 1024;

impl Sessions {
    /// Adds the unchecked sites to the receivers of a message from another site.
    pub(in crate::keeper::sessions) fn add_unchecked(
        &self,
        keeper: &mut Keeper,
        fan_out: &FanOut,
        message: &Message<'_>,
        receivers: &mut Vec<(Number, u64)>,
    ) {
        if self.unchecked.is_empty() || message.qos == 0 || fan_out.elsewhere.is_value() {
            return;
        }
        if !self.peers.contains_key(&fan_out.source) {
            return;
        }
        // The site has sent it for some filter. If the home knows none, the message is surely owed to an unchecked
        // site. All other copies are guesses, and must leave the room to the messages that are owed.
        let is_owed = receivers.is_empty();
        let all_bytes_max = self.queues_bytes_max(keeper);
        let has_capacity = |number: Number| {
            let bytes = self.queues.get(number).map_or(0, |queue| queue.size.bytes);
            bytes < all_bytes_max.min(self.terms.backlog_bytes) / 4 && keeper.queued_bytes() < all_bytes_max / 2
        };
        let sites = self.unchecked.iter().filter(|number| **number != fan_out.source);
        let (served, full): (Vec<Number>, Vec<Number>) = sites.partition(|number| is_owed || has_capacity(**number));
        receivers.extend(served.into_iter().map(|number| (number, DemandLevel::Persistent as u64)));
        keeper.count_dropped_in(Class::Live, DropReason::Congested, full.len() as u64);
    }

    /// Returns the item that a site gets in place of one that could lower a demand of an unchecked site.
    pub(super) fn cautious_item(&mut self, number: Number, item: &Item) -> Option<Item> {
        self.unchecked.iter().find(|other| **other != number)?;
        let recovery = &mut self.peers.get_mut(&number)?.recovery;
        match item {
            Item::ListEnd => Some(Item::Nothing),
            Item::Want(WantChange { want: DemandLevel::Nothing, .. })
                if recovery.withheld >= MQTT_WITHHELD_FILTERS_MAX =>
            {
                None
            }
            Item::Want(WantChange { want: DemandLevel::Nothing, .. }) => {
                recovery.withheld += 1;
                Some(Item::Nothing)
            }
            Item::Want(change) => Some(Item::Want(WantChange { want: DemandLevel::Persistent, ..change.clone() })),
            _ => None,
        }
    }

    /// Tells the sites that know a filter already that one more site has a persistent session for it. The entry says
    /// nothing, but the position of a site after it reveals a restore that has lost this demand.
    pub(super) fn witness_want(&mut self, keeper: &mut Keeper, number: Number, filter: &RawFilter, want: DemandLevel) {
        let is_news = |holders: &&Holders| want == DemandLevel::Persistent && holders.demand_of(number).want != want;
        let Some(summary) = self.filters.all.get(filter).filter(is_news).map(Holders::summary) else { return };
        let informed = self.peers.keys().copied().filter(|other| *other != number && summary.toward(*other) == want);
        for other in informed.filter(|other| self.may_learn(keeper, *other, filter)).collect::<Vec<_>>() {
            self.append_item(keeper, other, Item::Nothing);
        }
    }

    /// Notes an entry after which the home has all filters that the site had when it made the entry.
    pub(super) fn note_checked(&mut self, keeper: &mut Keeper, number: Number, entry: &Entry) {
        let Some(peer) = self.peers.get_mut(&number) else { return };
        // Lost filters can follow an entry from before the run. Each run brings a new check. The site's clock may be a
        // little faster.
        let run_ms = peer.receiving.age_ms(keeper);
        if entry.age_ms <= run_ms + run_ms / 64 + 1 {
            peer.recovery.is_checked = true;
            self.end_unchecked(keeper, number);
        }
    }

    /// Gives up on a site that has been unchecked for as long as a session lives, or plans that.
    pub(super) fn expire_unchecked(&mut self, keeper: &mut Keeper, number: Number) {
        let Some(peer) = self.peers.get(&number).filter(|_| self.unchecked.contains(&number)) else { return };
        let life_ns = u64::from(self.terms.session_seconds) * 1_000_000_000;
        let ends_ns = peer.recovery.unchecked_ns.saturating_add(life_ns);
        if ends_ns <= keeper.clock.ns {
            self.end_unchecked(keeper, number);
        } else {
            self.timers.wake(number, keeper.clock.time_at(ends_ns));
        }
    }

    pub(super) fn end_unchecked(&mut self, keeper: &mut Keeper, number: Number) {
        if !self.unchecked.remove(&number) {
            return;
        }
        if let Some(peer) = self.peers.get_mut(&number) {
            peer.recovery.unchecked_ns = 0;
            keeper.store_peer(number, Some(peer));
        }
        if self.unchecked.is_empty() {
            // The sites may still have demands that have ended.
            self.peers.values_mut().for_each(|peer| peer.needs_check = true);
            self.ready.extend(self.peers.keys());
        }
    }
}
