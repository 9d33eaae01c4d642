//! Keeps MQTT messages flowing between a tenant's *sites* after its main store (the *home*) was restored from a backup.
//! The restored home lacks the filters that the sites have added since the backup.
//!
//! The home cannot wait for these filters, because they are queued behind the messages of their site. A site is
//! *unchecked* from the moment at which the home [detects](super::restore) its restore until the site's filters are
//! complete, or until its sessions would have expired. Meanwhile:
//!
//! - The unchecked site gets the QoS 1 and 2 messages of all other sites, and discards those without a subscriber.
//! - The other sites are not sent any lower demand, because the unchecked site may have the same filter.
//!
//! After an ordinary restart no site is unchecked, so this module causes no traffic and no queueing.

use glocal_core::count::Drop as DropReason;
use glocal_core::mqtt::message::Message;
use glocal_core::name::{Class, RawFilter};

use super::super::entry::{DemandLevel, Item, WantChange};
use super::super::fan_out::FanOut;
use super::super::filters::Holders;
use super::super::{Number, Sessions};
use super::wire::Entry;
use crate::clock::NANOS_PER_SECOND;
use crate::keeper::Keeper;

/// Maximum number of filter withdrawals that a restored home withholds from one site, per start of the home. Without a
/// limit, clients that use a new filter for each request would fill the site's memory.
const MQTT_WITHHELD_FILTERS_MAX: u32 = 1024;

/// A site's clock may run fast by the elapsed time divided by this number.
const CLOCK_DRIFT_DIVISOR: u64 = 64;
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
        // The source has sent the message for some filter. If the home has no matching filter, an unchecked site must
        // have it. Otherwise, the extra copies are speculative, and must leave capacity for the required messages.
        let is_required = receivers.is_empty();
        let all_bytes_max = self.queues_bytes_max(keeper);
        // Speculative copies may fill a quarter of one queue, and half of the space of all queues.
        let has_capacity = |number: Number| {
            let bytes = self.queues.get(number).map_or(0, |queue| queue.size.bytes);
            bytes < self.peer_queue_bytes(keeper) / 4 && keeper.queued_bytes() < all_bytes_max / 2
        };

        let sites = self.unchecked.iter().filter(|number| **number != fan_out.source);
        let (served, full): (Vec<Number>, Vec<Number>) =
            sites.partition(|number| is_required || has_capacity(**number));
        receivers.extend(served.into_iter().map(|number| (number, DemandLevel::Persistent as u64)));
        keeper.count_dropped_in(Class::Live, DropReason::Congested, full.len() as u64);
    }

    /// Returns a replacement for an item that could withdraw a demand which an unchecked site still has. Returns `None`
    /// if the item can be sent unchanged.
    pub(super) fn withhold_withdrawal(&mut self, number: Number, item: &Item) -> Option<Item> {
        if !self.unchecked.iter().any(|other| *other != number) {
            return None;
        }
        let recovery = &mut self.peers.get_mut(&number)?.recovery;
        match item {
            // The end of a list withdraws all filters that the list has not named.
            Item::ListEnd => Some(Item::Nothing),
            Item::Want(WantChange { want: DemandLevel::Nothing, .. }) => {
                if recovery.withheld >= MQTT_WITHHELD_FILTERS_MAX {
                    return None;
                }
                recovery.withheld += 1;
                Some(Item::Nothing)
            }
            // Any other level could be lower than that of the unchecked site.
            Item::Want(change) => Some(Item::Want(WantChange { want: DemandLevel::Persistent, ..change.clone() })),
            _ => None,
        }
    }

    /// Appends an empty entry for the sites that already have a filter, when one more site gets a persistent session
    /// for it. If a restore later loses this demand, a site's position after the empty entry reveals the restore.
    pub(super) fn witness_want(&mut self, keeper: &mut Keeper, number: Number, filter: &RawFilter, want: DemandLevel) {
        let is_news = |holders: &&Holders| want == DemandLevel::Persistent && holders.demand_of(number).want != want;
        let Some(summary) = self.filters.all.get(filter).filter(is_news).map(Holders::summary) else { return };
        let informed =
            self.peers.keys().copied().filter(|other| *other != number && summary.demand_toward(*other) == want);
        for other in informed.filter(|other| self.may_learn(keeper, *other, filter)).collect::<Vec<_>>() {
            self.append_item(keeper, other, Item::Nothing);
        }
    }

    /// Handles an entry which proves that the home has all filters that the site had when it created the entry. A
    /// recent enough entry makes the site checked.
    pub(super) fn note_checked(&mut self, keeper: &mut Keeper, number: Number, entry: &Entry) {
        let Some(peer) = self.peers.get_mut(&number) else { return };
        // An entry from before the run does not count, because lost filters can follow it. Each run brings a new check.
        // The margin allows for a site whose clock runs slightly fast, and for rounding.
        let run_ms = peer.receiving.age_ms(keeper);
        if entry.age_ms <= run_ms + run_ms / CLOCK_DRIFT_DIVISOR + 1 {
            peer.recovery.is_checked = true;
            self.end_unchecked(keeper, number);
        }
    }

    /// Stops waiting for a site that has been unchecked for the lifetime of a session, or sets a timer for that time.
    pub(super) fn expire_unchecked(&mut self, keeper: &mut Keeper, number: Number) {
        if !self.unchecked.contains(&number) {
            return;
        }
        let Some(peer) = self.peers.get(&number) else { return };
        let life_ns = u64::from(self.terms.session_seconds) * NANOS_PER_SECOND;
        let ends_ns = peer.recovery.unchecked_ns.saturating_add(life_ns);
        if ends_ns <= keeper.clock.ns {
            self.end_unchecked(keeper, number);
        } else {
            self.timers.set_if_earlier(number, keeper.clock.time_at(ends_ns));
        }
    }

    /// Makes a site checked. After the last site, all peers compare their filters again.
    pub(super) fn end_unchecked(&mut self, keeper: &mut Keeper, number: Number) {
        if !self.unchecked.remove(&number) {
            return;
        }
        if let Some(peer) = self.peers.get_mut(&number) {
            peer.recovery.unchecked_ns = 0;
            keeper.store_peer(number, Some(peer));
        }
        if self.unchecked.is_empty() {
            // The sites may still hold demands whose withdrawals were withheld.
            self.peers.values_mut().for_each(|peer| peer.needs_check = true);
            self.ready.extend(self.peers.keys());
        }
    }
}
