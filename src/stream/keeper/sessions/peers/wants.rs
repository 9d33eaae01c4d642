//! Synchronises the MQTT subscription filters that two stores of a tenant hold for each other.

use std::ops::Bound;

use glocal_core::count::Drop as DropReason;
use glocal_core::limits::{MQTT_STEP_ITEMS_MAX, MQTT_STORED_FILTER_BYTES};
use glocal_core::name::RawFilter;

use super::super::entry::{Item, Want};
use super::super::filters::digest_of;
use super::super::scan::Pace;
use super::super::{Number, Sessions};
use crate::keeper::{Keeper, Progress};

/// Estimated memory of one demand of a peer without its filter, in bytes.
const WANT_BYTES: u64 = 64;

/// List of this store's demands on its way into a queue.
#[derive(Debug, Default)]
pub(super) struct Listing {
    /// False if it names only the filters whose retained messages this site lacks.
    is_complete: bool,
    last: Option<RawFilter>,
    pace: Pace,
}

impl Sessions {
    pub(in crate::keeper::sessions) fn load_want(&mut self, number: Number, filter: &RawFilter, want: Want) {
        self.note_want(number, filter, Want::Nothing, want);
        self.holders(filter).set_want_of(number, want);
    }

    pub(super) fn take_want(
        &mut self,
        keeper: &mut Keeper,
        number: Number,
        filter: &RawFilter,
        want: Want,
        needs_values: bool,
    ) {
        let is_new = self.want_of(number, filter) == Want::Nothing;
        if is_new && want != Want::Nothing && !self.has_memory(keeper, MQTT_STORED_FILTER_BYTES) {
            return keeper.count_dropped(DropReason::Interest, 1);
        }
        self.set_want(keeper, number, filter, want);
        if want != Want::Nothing && (is_new || needs_values) {
            self.send_values(keeper, number, filter);
        }
    }

    /// Plans to send a site the home's values for a filter, unless that is planned or under way.
    fn send_values(&mut self, keeper: &Keeper, number: Number, filter: &RawFilter) {
        let id = keeper.catalog.hash(filter.as_str()).low;
        if keeper.site().is_none() && !self.has_scan(number, id) {
            self.begin_scan(keeper, number, id, std::slice::from_ref(filter));
        }
    }

    fn want_of(&self, number: Number, filter: &RawFilter) -> Want {
        self.filters.all.get(filter).map_or(Want::Nothing, |holders| holders.want_of(number))
    }

    pub(super) fn set_want(&mut self, keeper: &mut Keeper, number: Number, filter: &RawFilter, want: Want) {
        let old = self.want_of(number, filter);
        self.note_want(number, filter, old, want);
        if old == want {
            return;
        }
        keeper.store_want(number, filter, want);
        self.change_filter(keeper, filter, |holders| holders.set_want_of(number, want));
        if want == Want::Nothing {
            // If the site asks again, it needs all values from the beginning.
            self.end_scan(number, keeper.catalog.hash(filter.as_str()).low);
        }
    }

    fn note_want(&mut self, number: Number, filter: &RawFilter, old: Want, new: Want) {
        let peer = self.peer_of_row(number);
        peer.digest ^= digest_of(filter, old) ^ digest_of(filter, new);
        peer.unlisted.remove(filter);
        if new == Want::Nothing && peer.wanted.remove(filter) {
            self.memory_bytes -= WANT_BYTES;
        } else if new != Want::Nothing && peer.wanted.insert(filter.clone()) {
            self.memory_bytes += WANT_BYTES;
        }
    }

    pub(super) fn check_wants(&mut self, keeper: &mut Keeper, number: Number, digest: u64) {
        if self.peers.get(&number).is_some_and(|peer| peer.digest != digest) {
            self.append_item(keeper, number, Item::AskList);
        }
    }

    pub(super) fn begin_their_list(&mut self, keeper: &mut Keeper, number: Number) {
        if let Some(peer) = self.peers.get_mut(&number) {
            keeper.cache.visit(peer.wanted.len());
            peer.unlisted = peer.wanted.clone();
        }
    }

    /// Removes one of the filters that the peer's list has not named.
    pub(super) fn end_their_list(&mut self, keeper: &mut Keeper, number: Number) -> Progress {
        let Some(filter) = self.peers.get(&number).and_then(|peer| peer.unlisted.first().cloned()) else {
            return Progress::Done(());
        };
        self.set_want(keeper, number, &filter, Want::Nothing);
        Progress::More
    }

    /// Begins a list of all demands for a peer.
    pub(super) fn begin_list(&mut self, keeper: &mut Keeper, number: Number) {
        self.peers
            .entry(number)
            .and_modify(|peer| peer.listing = Some(Listing { is_complete: true, ..Listing::default() }));
        self.append_item(keeper, number, Item::ListBegin);
        self.ready.insert(number);
    }

    /// At a site, asks again for the values that have not come. The home forgets such requests at a start.
    pub(in crate::keeper::sessions) fn ask_for_values(&mut self, keeper: &Keeper, number: Number) {
        if let Some(peer) = self.peers.get_mut(&number).filter(|_| keeper.site().is_some()) {
            peer.listing.get_or_insert_default();
        }
    }

    /// Makes the sites compare their values with those of the home, after a change that no queue has.
    pub(in crate::keeper::sessions) fn compare_values(&mut self, keeper: &mut Keeper) {
        keeper.cache.visit(self.filters.all.len());
        for number in self.peers.keys().copied().collect::<Vec<_>>() {
            let demands = self
                .filters
                .all
                .iter()
                .map(|(filter, holders)| (filter.clone(), holders.own.want, holders.want_of(number)));
            for (filter, own, theirs) in demands.collect::<Vec<_>>() {
                if keeper.site().is_some() && own != Want::Nothing {
                    self.append_item(keeper, number, Item::Want(filter, own, true));
                } else if keeper.site().is_none() && theirs != Want::Nothing {
                    let id = keeper.catalog.hash(filter.as_str()).low;
                    self.begin_scan(keeper, number, id, &[filter]);
                }
            }
        }
    }

    /// Appends the next entries of a peer's list, or a check that is due. It also returns `Done` if the list must wait.
    pub(in crate::keeper::sessions) fn list_filters(&mut self, keeper: &mut Keeper, number: Number) -> Progress {
        let peer = self.peers.get_mut(&number).filter(|peer| peer.sending.is_some());
        let (Some(peer), Some(queue)) = (peer, self.queues.get(number)) else { return Progress::Done(()) };
        let Some(mut listing) = peer.listing.take_if(|listing| listing.pace.is_open(queue.cursor)) else {
            // One check at a time keeps a flapping link from filling the queue.
            if peer.listing.is_none() && peer.needs_check && queue.first >= peer.checked {
                peer.needs_check = false;
                peer.checked = queue.next + 1;
                keeper.cache.visit(4 * self.filters.all.len());
                self.append_item(keeper, number, Item::Check(self.filters.digest_toward(number)));
            }
            return Progress::Done(());
        };

        let is_site = keeper.site().is_some();
        let from = listing.last.as_ref().map_or(Bound::Unbounded, Bound::Excluded);
        let next = self.filters.all.range::<RawFilter, _>((from, Bound::Unbounded)).take(MQTT_STEP_ITEMS_MAX);
        let next: Vec<_> = next.map(|(filter, holders)| (filter.clone(), holders.summary())).collect();
        keeper.cache.visit(4 * next.len());
        if next.is_empty() {
            if listing.is_complete {
                self.append_item(keeper, number, Item::ListEnd);
            }
            return Progress::More;
        }
        for (filter, summary) in next {
            let want = summary.toward(number);
            let needs_values = is_site && !summary.own.is_synced;
            if want != Want::Nothing && (listing.is_complete || needs_values) {
                self.append_item(keeper, number, Item::Want(filter.clone(), want, needs_values));
                listing.pace.add(filter.as_str().len(), self.queues.get(number).map_or(0, |queue| queue.next));
            }
            listing.last = Some(filter);
        }
        self.peers.entry(number).and_modify(|peer| peer.listing = Some(listing));
        Progress::More
    }
}
