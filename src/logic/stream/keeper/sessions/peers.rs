//! Forwards MQTT messages reliably between a tenant's main store (the *home*) and its further stores on other brokers
//! (*sites*). A site and the home each keep a durable queue for the other, called a *peer session*.
//!
//! Each side reads the other side's queue as a mirror reads its origin. The reader sends its committed position, and
//! gets batches in response, each of which names the position that it follows. A new position is committed together
//! with all effects of its entry. An entry therefore takes effect exactly once and in order, even if messages are lost
//! or retransmitted, or a broker crashes.
//!
//! The queue also carries the filters of its store, so a filter arrives before the later messages of its client. A
//! digest at the beginning of each run of batches detects lists of filters that differ, for example after a restore.
//! [`unchecked`] and [`unknown`] describe the behaviour until the lists agree.
//!
//! # Retained messages
//!
//! The order of arrival at the home decides, so no clock is needed. The exception is in [`super::stale`].
//!
//! - A site's write is *pending* until an entry from the home shows that the home has applied it. Values that arrive
//!   before that entry are older. Subscribers get them, but the table keeps the pending value, and finally delivers it
//!   to the subscribers again.
//! - If the home rejects a write, it sends its own value back.
//! - For a new filter of a site, the home sends all its matching values. The site deletes its other matching values.
//! - After a [`restore`] of either side, the two tables converge again.
//! - No limit drops a site's last write of a topic from its queue. The home drops a last value only if a queue has
//!   nothing else to drop, and then sends all values to the site again.

use std::collections::BTreeSet;

use glocal_core::name::{RawFilter, SiteName};
use glocal_core::time::Time;

use super::entry::{ForPeer, Item};
use super::filters::Demand;
use super::queues::Slot;
use super::{Number, Sessions};
use crate::clock::NANOS_PER_MICRO;
use crate::keeper::Keeper;
use crate::keeper::bounds::ledger::AccountId;
use crate::limits::{COPY_BATCH_BYTES, MQTT_STEP_ITEMS_MAX, MQTT_VALUES_WAIT_MS_MAX};

mod confined;
mod last_values;
mod offer;
mod receive;
mod restore;
mod send;
mod take;
mod unchecked;
mod unknown;
mod wants;
mod wire;

pub(in crate::keeper::sessions) use last_values::LastValue;
use last_values::{LastValues, ValuesAtSite};
use offer::DelayedAcks;
use receive::Receiving;
use restore::Recovery;
use send::Sending;
use take::Snapshot;
use wants::Listing;
pub(in crate::keeper) use wire::is_peer_request;

/// Last token of the reply subject of a peer session's requests.
pub(super) const PEER_KEY: &str = "mqtt";

/// Session with another store of the tenant.
#[derive(Debug, Default)]
pub(super) struct Peer {
    /// The other store; `None` for the home.
    pub(super) site: Option<SiteName>,
    /// Account that is charged for the peer's queue.
    pub(super) account: AccountId,
    /// True once the peer has sent a request or a batch.
    pub(super) has_answered: bool,
    pub(super) has_ended: bool,
    /// Number of acknowledged messages that the peer's queue has dropped since the last restart.
    pub(super) lost: u64,
    /// Number of client sessions at a site, according to its last request.
    pub(super) sessions: u64,
    is_unreachable: bool,
    /// State of the series of batches (the *run*) in which the peer reads this store's queue.
    sending: Option<Sending>,
    /// State of the run in which this store reads the peer's queue.
    receiving: Receiving,
    /// Filters that the peer has requested. `digest` is their digest.
    pub(super) wanted: BTreeSet<RawFilter>,
    pub(super) digest: u64,
    /// Filters in `wanted` that the peer has not named yet, while it sends its complete list.
    unlisted: BTreeSet<RawFilter>,
    /// Accounts whose filters were refused for lack of memory. This store requests the peer's list again when one of
    /// them has memory.
    refused_payers: BTreeSet<AccountId>,
    /// Progress of a list of this store's filters.
    listing: Option<Listing>,
    /// True if the peer must be sent a digest of this store's filters, to compare with its own copy.
    pub(super) needs_check: bool,
    /// Sequence after the last check in the queue.
    check_end_seq: u64,
    snapshot: Option<Snapshot>,
    pub(super) recovery: Recovery,
    pub(super) last_values: LastValues,
    values: ValuesAtSite,
    /// Earliest time at which lost values are sent again.
    may_resend_at: Time,
    /// Acknowledgements to publishers that wait for this peer.
    delayed_acks: DelayedAcks,
}

impl Peer {
    pub(super) fn new(site: Option<SiteName>, has_answered: bool) -> Self {
        let account = AccountId::of(&Self::name_of(site.as_ref()));
        Self { site, account, has_answered, ..Self::default() }
    }

    /// Returns the name of a store's account. The leading `@` keeps it distinct from all client identities.
    pub(super) fn name_of(site: Option<&SiteName>) -> String {
        format!("@{}", SiteName::store_name(site))
    }

    /// Returns true if the peer is known to have no message for this store.
    pub(super) fn is_drained(&self) -> bool {
        self.is_connected() && self.receiving.is_drained()
    }

    /// Returns true if both directions have a run.
    pub(super) const fn is_connected(&self) -> bool {
        self.sending.is_some() && !self.is_unreachable
    }
}

impl Sessions {
    pub(super) fn peer_number(&self, site: Option<&SiteName>) -> Option<Number> {
        let found = self.peers.iter().find(|(_, peer)| peer.site.as_ref() == site && !peer.has_ended);
        found.map(|(number, _)| *number)
    }

    /// Begins to read the queues of the peers. A site keeps a queue for its home even before their first contact.
    pub(super) fn start_peers(&mut self, keeper: &mut Keeper) {
        // Each new run compares the lists anyway.
        self.confinement.clone_from(&keeper.sites.confinement);
        if keeper.site().is_some() && self.peer_number(None).is_none() {
            self.add_peer(keeper, None);
        }
        self.review_peers(keeper);
        for number in self.peers.keys().copied().collect::<Vec<_>>() {
            self.skip_sequences(keeper, number);
            self.begin_run(keeper, number);
            let Some(peer) = self.peers.get_mut(&number) else { continue };
            if peer.has_ended {
                continue;
            }
            let recovery = &mut peer.recovery;
            recovery.received_at_start = self.queues.get(number).map_or(0, |queue| queue.received);
            if recovery.unchecked_ns != 0 {
                self.unchecked.insert(number);
            }
        }
    }

    fn add_peer(&mut self, keeper: &mut Keeper, site: Option<SiteName>) -> Number {
        let number = self.next_number();
        let peer = Peer::new(site, false);
        keeper.store_peer(number, Some(&peer));
        self.peers.insert(number, Box::new(peer));
        self.skip_sequences(keeper, number);
        number
    }

    /// Records that a peer has sent a request or a batch.
    fn note_answer(&mut self, keeper: &mut Keeper, number: Number) {
        if let Some(peer) = self.peers.get_mut(&number).filter(|peer| !peer.has_answered) {
            peer.has_answered = true;
            keeper.store_peer(number, Some(peer));
        }
    }

    /// Advances a queue's next sequence to the current time in microseconds. Sequences therefore never repeat, even if
    /// the rows come from a backup.
    fn skip_sequences(&mut self, keeper: &mut Keeper, number: Number) {
        let micros = keeper.clock.ns / NANOS_PER_MICRO;
        let queue = self.queues.change(&mut keeper.cache, number);
        if queue.next_at_start == 0 {
            // The minimum is 1, because the peer can hold a position even for a queue that is new at this store.
            queue.next_at_start = queue.next.max(1);
        }
        queue.next = queue.next.max(micros);
    }

    /// Ends the sessions of stores that are no longer peers of this store.
    pub(super) fn review_peers(&mut self, keeper: &mut Keeper) {
        self.rename_peers(keeper);
        self.review_unknown_home(keeper);
        let has_left = |peer: &Peer| !peer.has_ended && !is_peer(keeper, peer.site.as_ref());
        let left: Vec<_> = self.peers.iter().filter(|(_, peer)| has_left(peer)).map(|(number, _)| *number).collect();
        for number in left {
            self.stop_runs(keeper, number);
            self.end_unchecked(keeper, number);
            self.peers.entry(number).and_modify(|peer| peer.has_ended = true);
            keeper.store_peer(number, None);
            self.scans.remove(&number);
            self.maintenance.ended.insert(number);
        }
        self.review_permissions(keeper);
    }

    /// Continues the session of each store that has become a site under the site's name.
    fn rename_peers(&mut self, keeper: &mut Keeper) {
        let successor = |(number, peer): (&Number, &Peer)| {
            let site = keeper.sites.successors.get(peer.site.as_ref()?)?;
            if peer.has_ended || self.peer_number(Some(site)).is_some() { None } else { Some((*number, site.clone())) }
        };
        for (number, site) in
            self.peers.iter().filter_map(|(number, peer)| successor((number, peer))).collect::<Vec<_>>()
        {
            self.stop_runs(keeper, number);
            let Some(peer) = self.peers.get_mut(&number) else { continue };
            peer.site = Some(site);
            keeper.store_peer(number, Some(peer));
            self.begin_run(keeper, number);
        }
    }

    /// Returns the session that a row belongs to. If it is missing, creates an ended session, which only deletes its
    /// rows.
    fn peer_of_row(&mut self, number: Number) -> &mut Peer {
        self.peers.entry(number).or_insert_with(|| {
            self.maintenance.ended.insert(number);
            Box::new(Peer { has_ended: true, ..Peer::default() })
        })
    }

    /// Deletes one step's worth of rows of an ended peer session, and the session once no row is left.
    pub(super) fn dismantle_peer(&mut self, keeper: &mut Keeper, number: Number) {
        for _ in 0..MQTT_STEP_ITEMS_MAX {
            let Some(peer) = self.peers.get(&number) else { return };
            if let Some(filter) = peer.wanted.first().cloned() {
                self.set_want(keeper, &filter, Demand { peer: number, ..Demand::default() });
            } else if let Some((seq, _)) = peer.last_values.first() {
                self.forget_last_value(keeper, number, seq);
            } else {
                self.peers.remove(&number);
            }
        }
    }

    pub(super) fn set_reachable(&mut self, keeper: &mut Keeper, site: Option<&SiteName>, is_reachable: bool) {
        let Some(number) = self.peer_number(site) else { return };
        self.peers.entry(number).and_modify(|peer| peer.is_unreachable = !is_reachable);
        self.stop_runs(keeper, number);
        if is_reachable {
            self.begin_run(keeper, number);
        } else {
            // New subscriptions stop waiting for the home.
            self.ready.extend(self.scans.keys());
        }
    }

    /// Stops both runs of a session, and releases the delayed acknowledgements to its publishers.
    fn stop_runs(&mut self, keeper: &mut Keeper, number: Number) {
        let Some(peer) = self.peers.get_mut(&number) else { return };
        peer.sending = None;
        peer.receiving.stop();
        peer.delayed_acks.release_all(keeper);
        self.inbound.remove(&number);
        self.queues.rewind(&mut keeper.ledger, number);
    }

    /// Does the timed work of a peer session, and sets its next time.
    pub(super) fn handle_peer_timer(&mut self, keeper: &mut Keeper, number: Number) {
        let Some(peer) = self.peers.get_mut(&number) else { return };
        peer.delayed_acks.release(keeper);
        let times =
            [peer.delayed_acks.wakes_at(), peer.receiving.asks_at, peer.sending.as_ref().and_then(Sending::probes_at)];
        for time in times.into_iter().flatten().filter(|time| *time > keeper.now) {
            self.timers.set_if_earlier(number, time);
        }
        if peer.receiving.asks_at.is_some_and(|time| time <= keeper.now) {
            self.request_batches(keeper, number);
        }
        self.ask_for_return(keeper, number);
        self.expire_unchecked(keeper, number);
        self.ready.insert(number);
    }

    /// Appends a control entry with the current time.
    pub(super) fn append_item(&mut self, keeper: &mut Keeper, number: Number, item: Item) {
        self.append_entry(keeper, number, item, keeper.clock.ns);
        self.limit_queues(keeper);
    }

    /// Appends an entry with the time `ns`. Returns `None` if the peer may not get it, or if the session has ended.
    fn append_entry(&mut self, keeper: &mut Keeper, number: Number, item: Item, ns: u64) -> Option<Slot> {
        if !self.may_queue(keeper, number, &item) {
            return None;
        }
        let peer = self.peers.get_mut(&number).filter(|peer| !peer.has_ended)?;
        let seen = self.queues.get(number).map_or(0, |queue| queue.received);
        let is_message = matches!(item, Item::Message(..));
        let value = ForPeer { seen, item }.encode(ns);
        let bytes = value.len() as u64;
        if let Some(sending) = &mut peer.sending {
            sending.note_appended(bytes, is_message, keeper.now);
            self.ready.insert(number);
        }
        Some(self.queues.append(keeper, number, peer.account, value))
    }

    /// Returns true if a peer is likely to respond to a new entry soon: it is responsive, and its backlog is short.
    pub(super) fn is_responsive(&self, keeper: &Keeper, number: Number) -> bool {
        let Some(sending) = self.peers.get(&number).and_then(|peer| peer.sending.as_ref()) else { return false };
        let backlog_bytes = self.queues.get(number).map_or(0, |queue| queue.size.bytes);
        sending.waited_ms(keeper.now) < MQTT_VALUES_WAIT_MS_MAX
            && backlog_bytes <= sending.window.max(COPY_BATCH_BYTES as u64)
    }

    /// Returns the size of the received batches that this store has not applied yet, in bytes.
    pub(super) fn inbound_bytes(&self) -> u64 {
        self.inbound.iter().filter_map(|number| self.peers.get(number)).map(|peer| peer.receiving.bytes).sum()
    }
}

/// Returns true if this store must have a peer session with `site`. `None` stands for the home.
fn is_peer(keeper: &Keeper, site: Option<&SiteName>) -> bool {
    match site {
        Some(site) => {
            keeper.site().is_none() && (keeper.sites.session_stores.contains(site) || keeper.sites.all.contains(site))
        }
        None => keeper.site().is_some(),
    }
}
