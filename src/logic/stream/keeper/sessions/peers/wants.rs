//! Synchronises the MQTT subscription filters that two stores of a tenant hold for each other.
//!
//! A store charges a peer's filter to the client identity that has subscribed at the peer. The filters of one device
//! therefore cannot crowd out those of other devices at any store.

use std::ops::Bound;

use glocal_core::count::Drop as DropReason;
use glocal_core::mqtt::share::is_of_share;
use glocal_core::name::RawFilter;

use super::super::entry::{DemandLevel, Item, WantChange};
use super::super::filters::{Demand, OwnDemand, WANT_BYTES, digest_of, filter_bytes};
use super::super::scan::ScanPacing;
use super::super::{Number, Sessions};
use super::last_values::ValuesAtSite;
use super::wire::Entry;
use crate::keeper::bounds::ledger::{AccountId, Resource};
use crate::keeper::{Keeper, Progress};
use crate::limits::MQTT_STEP_ITEMS_MAX;

/// Minimum interval at which a site gets its lost values again, in milliseconds. A value that never fits its queue would
/// otherwise fill the link with the other values.
const RESEND_PAUSE_MS: u64 = 5_000;

/// Work of summarising one filter, in visits (see `Cache::visit`).
const FILTER_VISITS: usize = 4;
/// Progress of appending the list of this store's demands to a peer's queue.
#[derive(Debug, Default)]
pub(super) struct Listing {
    /// False if the list names only the filters whose retained messages this site lacks.
    is_complete: bool,
    /// Last filter that was listed.
    last: Option<RawFilter>,
    pace: ScanPacing,
}

impl Sessions {
    pub(in crate::keeper::sessions) fn load_want(&mut self, filter: &RawFilter, demand: Demand) {
        self.note_want(filter, self.demand_of(demand.peer, filter), demand);
        self.holders(filter).set_demand(demand);
    }

    /// Applies a peer's change of a demand. At the home, a new demand also starts a scan for its retained messages.
    pub(super) fn apply_want(&mut self, keeper: &mut Keeper, number: Number, change: &WantChange) {
        let WantChange { ref filter, want, needs_values, payer } = *change;
        let demand = Demand { peer: number, want, payer: payer.unwrap_or_else(|| self.account_of(number)) };
        let is_new = self.demand_of(number, filter).want == DemandLevel::Nothing;
        if is_new && want != DemandLevel::Nothing && !self.admit_want(keeper, filter, demand) {
            return;
        }
        if self.lowers_assumed_demand(filter, demand) {
            self.assume_all_topics(keeper, number, want);
        } else {
            self.set_want(keeper, filter, demand);
        }
        if want <= DemandLevel::Values && self.peers.get(&number).is_some_and(|peer| !peer.refused_payers.is_empty()) {
            // A refused filter may fit now.
            self.ready.insert(number);
        }
        let id = keeper.catalog.hash(filter.as_str()).low;
        if want != DemandLevel::Nothing
            && (is_new || needs_values)
            && keeper.site().is_none()
            && !self.has_scan(number, id)
        {
            self.begin_paid_scan(keeper, (number, demand.payer), id, std::slice::from_ref(filter));
        }
    }

    /// Returns true if there is memory for a new demand.
    fn admit_want(&mut self, keeper: &mut Keeper, filter: &RawFilter, Demand { peer, want, payer }: Demand) -> bool {
        let bytes = WANT_BYTES + if self.filters.all.contains_key(filter) { 0 } else { filter_bytes(filter) };
        if want == DemandLevel::Values {
            let is_admitted = keeper.has_spare_memory(payer, bytes);
            if !is_admitted {
                self.append_item(keeper, peer, Item::Unfollowed(filter.clone()));
            }
            return is_admitted;
        }
        let is_admitted = self.admit(keeper, payer, bytes);
        if !is_admitted {
            keeper.count_dropped(DropReason::Interest, 1);
            self.note_refused(keeper, peer, payer);
            self.assume_all_topics(keeper, peer, if is_of_share(filter) { DemandLevel::Persistent } else { want });
        }
        is_admitted
    }

    /// Remembers an account whose filter was refused. The number of remembered accounts is limited.
    fn note_refused(&mut self, keeper: &mut Keeper, number: Number, payer: AccountId) {
        let Some(payers) = self.peers.get_mut(&number).map(|peer| &mut peer.refused_payers) else { return };
        payers.insert(payer);
        if payers.len() > MQTT_STEP_ITEMS_MAX {
            // Forget the largest account: the smallest ones get memory first, and the list that they trigger names all
            // filters.
            keeper.cache.visit(payers.len());
            let largest = payers.iter().copied().max_by_key(|payer| keeper.ledger.held(*payer, Resource::Memory));
            payers.retain(|payer| Some(*payer) != largest);
        }
    }

    /// At a site, removes a filter that the home no longer follows, unless the filter has a subscriber again.
    pub(super) fn unfollow(&mut self, keeper: &mut Keeper, filter: &RawFilter) {
        if self.filters.all.get(filter).is_some_and(|holders| holders.own.want == DemandLevel::Values) {
            self.change_filter(keeper, filter, |holders| holders.own = OwnDemand::default());
        }
    }

    pub(super) fn demand_of(&self, peer: Number, filter: &RawFilter) -> Demand {
        self.filters.all.get(filter).map_or(Demand { peer, ..Demand::default() }, |holders| holders.demand_of(peer))
    }

    /// Sets a peer's demand for a filter, and updates its memory charge and its row.
    pub(in crate::keeper::sessions) fn set_want(&mut self, keeper: &mut Keeper, filter: &RawFilter, new: Demand) {
        let old = self.demand_of(new.peer, filter);
        self.note_want(filter, old, new);
        if old == new || old.want.max(new.want) == DemandLevel::Nothing {
            return;
        }
        keeper.ledger.transfer(Resource::Memory, old.charge(), new.charge());
        keeper.store_want(filter, new);
        self.change_filter(keeper, filter, |holders| holders.set_demand(new));
        if new.want == DemandLevel::Nothing {
            // If the site requests the filter again, it needs all values from the beginning.
            let id = keeper.catalog.hash(filter.as_str()).low;
            self.end_scan(keeper, new.peer, id);
        }
    }

    /// Updates the peer's set of filters, its digest and the index of unused filters.
    fn note_want(&mut self, filter: &RawFilter, old: Demand, new: Demand) {
        self.filters.unused.replace(old.unused(filter), new.unused(filter));
        let peer = self.peer_of_row(new.peer);
        peer.digest ^= digest_of(filter, old.want) ^ digest_of(filter, new.want);
        peer.unlisted.remove(filter);
        if new.want == DemandLevel::Nothing {
            peer.wanted.remove(filter);
        } else {
            peer.wanted.insert(filter.clone());
        }
    }

    /// Compares a peer's digest with that of its known demands, and requests its list if they differ.
    pub(super) fn check_wants(&mut self, keeper: &mut Keeper, number: Number, digest: u64, entry: &Entry) {
        if self.peers.get(&number).is_some_and(|peer| peer.digest != digest) {
            self.append_item(keeper, number, Item::AskList);
        } else {
            self.note_checked(keeper, number, entry);
        }
    }

    /// Handles the start of a peer's list. Each filter counts as withdrawn until the list names it.
    pub(super) fn begin_peer_list(&mut self, keeper: &mut Keeper, number: Number) {
        if let Some(peer) = self.peers.get_mut(&number) {
            keeper.cache.visit(peer.wanted.len());
            peer.unlisted = peer.wanted.clone();
        }
    }

    /// Removes one of the filters that the peer's list has not named.
    pub(super) fn end_peer_list(&mut self, keeper: &mut Keeper, number: Number) -> Progress {
        let Some(filter) = self.peers.get(&number).and_then(|peer| peer.unlisted.first().cloned()) else {
            return Progress::Done(());
        };
        self.set_want(keeper, &filter, Demand { peer: number, ..Demand::default() });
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

    /// At a site, requests the values that have not arrived again. The home loses such requests when it restarts.
    pub(in crate::keeper::sessions) fn ask_for_values(&mut self, keeper: &Keeper, number: Number) {
        if keeper.site().is_some()
            && let Some(peer) = self.peers.get_mut(&number)
        {
            peer.listing.get_or_insert_default();
        }
    }

    /// Makes the sites compare their values with those of the home, after a change that has bypassed the queues.
    pub(in crate::keeper::sessions) fn compare_values(&mut self, keeper: &mut Keeper) {
        for number in self.peers.keys().copied().collect::<Vec<_>>() {
            if keeper.site().is_none() {
                self.resend_values(keeper, number);
                continue;
            }
            keeper.cache.visit(self.filters.all.len());
            let local = self.filters.all.iter().filter(|(_, holders)| holders.own.want != DemandLevel::Nothing);
            let changes: Vec<_> =
                local.map(|(filter, holders)| holders.summary().change_for(number, filter, true)).collect();
            for change in changes {
                self.append_item(keeper, number, Item::Want(change));
            }
        }
    }

    /// At the home, plans to send a site the values of all its filters.
    fn resend_values(&mut self, keeper: &mut Keeper, number: Number) {
        let Some(peer) = self.peers.get_mut(&number).filter(|peer| !peer.has_ended) else { return };
        peer.values = ValuesAtSite::Resending;
        keeper.cache.visit(peer.wanted.len());
        self.queues.change(&mut keeper.cache, number);
        for filter in peer.wanted.clone() {
            let id = keeper.catalog.hash(filter.as_str()).low;
            self.begin_scan(keeper, number, id, &[filter]);
        }
    }

    /// Repairs the effects of limits once there is capacity again: requests a peer's refused filters, and resends its
    /// dropped retained messages.
    pub(in crate::keeper::sessions) fn repair_after_limits(&mut self, keeper: &mut Keeper, number: Number) -> Progress {
        let Some(payers) = self.peers.get(&number).map(|peer| &peer.refused_payers) else { return Progress::Done(()) };
        keeper.cache.visit(payers.len());
        let has_capacity = payers.iter().any(|payer| self.has_ample_memory(keeper, *payer));
        let Some(peer) = self.peers.get_mut(&number).filter(|peer| peer.sending.is_some()) else {
            return Progress::Done(());
        };
        let is_sent = self.queues.get(number).is_some_and(|queue| queue.cursor == queue.next);
        if has_capacity {
            peer.refused_payers.clear();
            self.append_item(keeper, number, Item::AskList);
        } else if peer.values == ValuesAtSite::Lost && is_sent && keeper.now >= peer.may_resend_at {
            peer.may_resend_at = keeper.now.plus_millis(RESEND_PAUSE_MS);
            self.resend_values(keeper, number);
        } else if peer.values == ValuesAtSite::Resending && !self.scans.contains_key(&number) {
            peer.values = ValuesAtSite::Complete;
            self.queues.change(&mut keeper.cache, number);
        } else {
            return Progress::Done(());
        }
        Progress::More
    }

    /// Appends the next entries of the list of filters for a peer, or a check that is due. Returns `Done` if nothing is
    /// left, or if the list must wait.
    pub(in crate::keeper::sessions) fn list_filters(&mut self, keeper: &mut Keeper, number: Number) -> Progress {
        let peer = self.peers.get_mut(&number).filter(|peer| peer.sending.is_some());
        let (Some(peer), Some(queue)) = (peer, self.queues.get(number)) else { return Progress::Done(()) };
        let Some(listing) = peer.listing.take_if(|listing| listing.pace.may_continue(queue)) else {
            // One check at a time keeps a flapping link from filling the queue.
            if peer.listing.is_none() && peer.needs_check && queue.first >= peer.check_end_seq {
                peer.needs_check = false;
                peer.check_end_seq = queue.next + 1;
                keeper.cache.visit(FILTER_VISITS * self.filters.all.len());
                let digest = self.filters.digest_toward(number, |filter| self.may_learn(keeper, number, filter));
                self.append_item(keeper, number, Item::Check(digest));
            }
            return Progress::Done(());
        };

        self.continue_list(keeper, number, listing);
        Progress::More
    }

    /// Appends the next filters of a list, and keeps the list for the next step unless it has ended.
    fn continue_list(&mut self, keeper: &mut Keeper, number: Number, mut listing: Listing) {
        let is_site = keeper.site().is_some();
        let from = listing.last.as_ref().map_or(Bound::Unbounded, Bound::Excluded);
        let filters = self.filters.all.range::<RawFilter, _>((from, Bound::Unbounded)).take(MQTT_STEP_ITEMS_MAX);
        let next: Vec<_> = filters.map(|(filter, holders)| (filter.clone(), holders.summary())).collect();
        keeper.cache.visit(FILTER_VISITS * next.len());
        if next.is_empty() {
            if listing.is_complete {
                self.append_item(keeper, number, Item::ListEnd);
            }
            return;
        }
        for (filter, summary) in next {
            let want = summary.demand_toward(number);
            let needs_values = is_site && !summary.own.is_synced;
            if want != DemandLevel::Nothing && (listing.is_complete || needs_values) {
                self.append_item(keeper, number, Item::Want(summary.change_for(number, &filter, needs_values)));
                listing.pace.add(
                    filter.as_str().len(),
                    self.queues.get(number).map_or(0, |queue| queue.next),
                    u64::MAX,
                );
            }
            listing.last = Some(filter);
        }
        self.peers.entry(number).and_modify(|peer| peer.listing = Some(listing));
    }
}
