//! Detects that a tenant's main store (the *home*) or an additional store (a *site*) was restored from a backup, and
//! reconciles their retained MQTT messages. [`super::unchecked`] handles the filters that a home has lost.
//!
//! A store detects its own restore from a peer's first request. Either the peer confirms entries that the store has no
//! record of sending, or it reports that the store once confirmed entries that the store has no record of applying. A
//! home therefore applies no entry of a site before that site's first request.
//!
//! Each site then *owes* the restored home all values that it has stored since the home last heard from it. The home
//! accepts each value unless its own value was published later. Until the last value has arrived, the home sends that
//! site no values from its table, because they could replace newer ones. The home repeats its request if the site
//! restarts or stops sending. Whichever side was restored, the site finally requests all values of its filters.

use glocal_core::name::RawFilter;
use glocal_core::time::Time;

use super::super::entry::{DemandLevel, Item};
use super::super::table::Value;
use super::super::{Number, Sessions};
use super::wire::Request;
use crate::clock::NANOS_PER_MILLI;
use crate::keeper::Keeper;
use crate::limits::MQTT_PEER_IDLE_MS_MAX;

/// Margin that a site adds to the period that the home requests, in milliseconds. The ages of entries do not include
/// their time on the link.
const RETURN_MARGIN_MS: u64 = 2_000;

/// Work of looking up the scan of one filter, in visits (see `Cache::visit`).
const FILTER_VISITS: usize = 4;
/// Id of the scan with which a site returns its values. Other scans of a peer have the hash of their filter.
const RETURN_SCAN_ID: u64 = 0;

/// Positions of the [`Item::Restored`] entries that this store has queued since its start.
#[derive(Clone, Copy, Debug)]
struct ReturnRequests {
    /// Sequence after the first request.
    first_end: u64,
    /// Sequence after the latest request.
    latest_end: u64,
}
/// State of a peer session that concerns restores. Only the first two fields are stored.
#[derive(Debug, Default)]
pub(in crate::keeper::sessions) struct Recovery {
    /// Time since which the site's filters are unchecked, or 0.
    pub(in crate::keeper::sessions) unchecked_ns: u64,
    /// True until the site has returned its values.
    pub(in crate::keeper::sessions) owes_values: bool,
    /// Position in the peer's queue when this store started.
    pub(super) received_at_start: u64,
    /// True once this store has detected its own restore, and has started the recovery with this peer.
    has_detected_restore: bool,
    /// True if the site's filters were found to be complete since the start.
    pub(super) is_checked: bool,
    /// Number of filter withdrawals that were not sent to the site.
    pub(super) withheld: u32,
    /// Requests for the site's values, or `None` if there was none since the start.
    asked: Option<ReturnRequests>,
    /// Time at which [`Item::Restored`] is sent again.
    pub(super) asks_at: Time,
    /// Time of the oldest value that this site returns. The home does not use it.
    returns_since_ns: u64,
}

impl Sessions {
    /// Detects a restore of this store, by comparing a peer's request with the rows that were loaded at the start.
    pub(super) fn check_restored(&mut self, keeper: &mut Keeper, number: Number, request: &Request<'_>) {
        let mut has_sent_more = false;
        if self.awaits_request(number) {
            let queue = self.queues.change(&mut keeper.cache, number);
            has_sent_more = request.position > std::mem::take(&mut queue.next_at_start);
            // Batches may have overtaken the request.
            self.inbound.insert(number);
        }
        let Some(recovery) = self.peers.get_mut(&number).map(|peer| &mut peer.recovery) else { return };
        let has_taken_more = request.lost_until > recovery.received_at_start && !recovery.owes_values;
        if recovery.has_detected_restore || !(has_sent_more || has_taken_more) {
            return;
        }
        if keeper.site().is_some() {
            recovery.has_detected_restore = true;
            self.mark_values_unsynced(keeper);
            self.ask_for_values(keeper, number);
        } else {
            self.recover_home(keeper);
        }
    }

    /// Returns true if a peer has sent no request since this store started.
    pub(super) fn awaits_request(&self, number: Number) -> bool {
        self.queues.get(number).is_some_and(|queue| queue.next_at_start != 0)
    }

    /// Starts the recovery from a restore with all sites, including those that are unreachable or missing from the
    /// backup.
    fn recover_home(&mut self, keeper: &mut Keeper) {
        for site in Vec::from_iter(keeper.sites.all.iter().chain(&keeper.sites.session_stores).cloned()) {
            keeper.cache.visit(self.peers.len());
            let number = self.peer_number(Some(&site)).unwrap_or_else(|| self.add_peer(keeper, Some(site)));
            let Some(peer) = self.peers.get_mut(&number).filter(|peer| !peer.recovery.has_detected_restore) else {
                continue;
            };
            peer.recovery.has_detected_restore = true;
            peer.recovery.owes_values = true;
            peer.recovery.asked = None;
            if !peer.recovery.is_checked {
                peer.recovery.unchecked_ns = keeper.clock.ns;
                self.unchecked.insert(number);
            }
            keeper.store_peer(number, Some(peer));
            self.timers.set_if_earlier(number, keeper.now);
            if self.awaits_request(number) {
                // After another restart, the site's first request must not trigger the same recovery again.
                let queue = self.queues.change(&mut keeper.cache, number);
                queue.next_at_start = queue.next;
            }
        }
    }

    /// Returns true if a site has yet to return its values to this home.
    pub(super) fn owes_values(&self, number: Number) -> bool {
        self.peers.get(&number).is_some_and(|peer| peer.recovery.owes_values)
    }

    /// Returns true if a peer may have newer values than this store, which a scan must not replace.
    pub(in crate::keeper::sessions) fn may_owe_values(&self, number: Number) -> bool {
        self.owes_values(number) || self.awaits_request(number)
    }

    /// Requests the values that a connected site owes, if a request is due.
    pub(super) fn ask_for_return(&mut self, keeper: &mut Keeper, number: Number) {
        let peer = self.peers.get_mut(&number).filter(|peer| peer.recovery.owes_values);
        let (Some(peer), Some(queue)) = (peer, self.queues.get(number)) else { return };
        let Some(sending) = &peer.sending else { return };
        let recovery = &mut peer.recovery;
        let is_due = recovery.asks_at <= keeper.now;
        if is_due {
            recovery.asks_at = keeper.now.plus_millis(MQTT_PEER_IDLE_MS_MAX);
        }
        self.timers.set_if_earlier(number, recovery.asks_at);
        // Do not repeat a request that is still in the queue.
        let is_queued = recovery.asked.is_some_and(|asked| queue.first.max(sending.confirmed) < asked.latest_end);
        if is_due && !is_queued {
            let latest_end = queue.next + 1;
            let first_end = recovery.asked.map_or(latest_end, |asked| asked.first_end);
            recovery.asked = Some(ReturnRequests { first_end, latest_end });
            let lost_ms = keeper.clock.ns.saturating_sub(queue.heard_ns) / NANOS_PER_MILLI;
            self.append_item(keeper, number, Item::Restored(lost_ms));
        }
    }

    /// Records that a site is returning its values, and postpones the retransmission of the request.
    pub(super) fn note_returned(&mut self, keeper: &Keeper, number: Number) {
        if let Some(peer) = self.peers.get_mut(&number) {
            peer.recovery.asks_at = keeper.now.plus_millis(MQTT_PEER_IDLE_MS_MAX);
        }
    }

    /// Handles the end of a site's returned values. `seen` shows whether they respond to a request since the last
    /// start. Responses to earlier requests are ignored.
    pub(super) fn end_return(&mut self, keeper: &mut Keeper, number: Number, seen: u64) {
        let Some(peer) = self.peers.get_mut(&number) else { return };
        let is_response = peer.recovery.owes_values && peer.recovery.asked.is_some_and(|asked| asked.first_end <= seen);
        if !is_response {
            return;
        }
        peer.recovery.owes_values = false;
        keeper.store_peer(number, Some(peer));
        // Restart the running scans, which would miss the values that were returned after they began.
        keeper.cache.visit(FILTER_VISITS * peer.wanted.len());
        for filter in peer.wanted.clone() {
            let id = keeper.catalog.hash(filter.as_str()).low;
            if self.has_scan(number, id) {
                self.begin_scan(keeper, number, id, &[filter]);
            }
        }
    }

    /// At a site, begins to return the values of the last `lost_ms` to the home.
    pub(super) fn return_values(&mut self, keeper: &mut Keeper, number: Number, lost_ms: u64) {
        self.mark_values_unsynced(keeper);
        let period_ns = lost_ms.saturating_add(RETURN_MARGIN_MS).saturating_mul(NANOS_PER_MILLI);
        let since_ns = keeper.clock.ns.saturating_sub(period_ns);
        self.peers.entry(number).and_modify(|peer| peer.recovery.returns_since_ns = since_ns);
        self.begin_scan(keeper, number, RETURN_SCAN_ID, &Vec::from_iter(RawFilter::parse(b">").ok()));
    }

    /// Returns true if a scan must send a value of the table to a peer. A site skips the values that the home already
    /// has, or that are still queued for it.
    pub(in crate::keeper::sessions) fn must_send_value(&self, keeper: &Keeper, number: Number, value: &Value) -> bool {
        if keeper.site().is_none() {
            return true;
        }
        let Some(peer) = self.peers.get(&number) else { return true };
        let first = self.queues.get(number).map_or(0, |queue| queue.first);
        match peer.last_values.seq_of(&value.name) {
            // A pending write has left the queue if the home confirmed it before the restore.
            Some(seq) => seq < first,
            None => value.ns >= peer.recovery.returns_since_ns,
        }
    }

    /// Records that the site must fetch the values of all its filters again, even if it restarts before requesting
    /// them.
    fn mark_values_unsynced(&mut self, keeper: &mut Keeper) {
        keeper.cache.visit(self.filters.all.len());
        let local = self.filters.all.iter().filter(|(_, holders)| holders.own.want != DemandLevel::Nothing);
        for filter in local.map(|(filter, _)| filter.clone()).collect::<Vec<_>>() {
            self.change_filter(keeper, &filter, |holders| holders.own.is_synced = false);
        }
    }
}
